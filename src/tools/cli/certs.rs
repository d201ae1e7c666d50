//! `zoo-server certs`: creates a CA and the members' certificates for TLS between servers.

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueHint};
use rcgen::{
    BasicConstraints, CertificateParams, CrlDistributionPoint, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use zoo_runtime::rt::{files, owner};

use super::EXIT_FAILED;
use super::failure::Failure;
use super::logging::print_text;

const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 3650;

/// Options of `certs`.
#[derive(Args, Clone, Debug)]
pub(super) struct CertsArgs {
    /// Each member's host, as in its server.N line. Separate further names or addresses of one member with commas.
    #[arg(value_name = "HOST", required = true, value_parser = parse_member)]
    members: Vec<String>,

    /// The folder for the files. If it has a CA already, that CA signs, and the hosts' certificates are replaced.
    #[arg(long, value_name = "FOLDER", default_value = "certs", value_hint = ValueHint::DirPath)]
    out: PathBuf,

    /// The folder in which each member will keep its files. The lines for zoo.cfg name it.
    #[arg(long, value_name = "FOLDER", default_value = "/etc/zookeeper/tls", value_hint = ValueHint::DirPath)]
    install_dir: PathBuf,

    /// How long the members' certificates are valid. A new CA is valid for ten years.
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=i64::from(CA_DAYS)))]
    days: u32,

    /// The http, https or file URL of the CA's revocation list. Only certificates that name one can be revoked.
    #[arg(long, value_name = "URL", value_parser = parse_url, value_hint = ValueHint::Url)]
    crl: Option<String>,
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let is_known = ["http://", "https://", "file:/"].iter().any(|start| text.starts_with(start));
    if is_known && text.is_ascii() { Ok(text.to_owned()) } else { Err("write http://HOST/PATH or file:/PATH in ASCII") }
}

fn parse_member(text: &str) -> Result<String, String> {
    match text.split(',').find(|name| ServerName::try_from(*name).is_err()) {
        Some(name) => Err(format!("{name:?} is neither a host name nor an IP address")),
        None => Ok(text.to_owned()),
    }
}

pub(super) fn run(args: &CertsArgs) -> Result<(), Failure> {
    write_all(args).map_err(|error| {
        let problem = format!("cannot create certificates in {}: {error}", args.out.display());
        Failure::new(EXIT_FAILED, problem, None, Some("fix the folder, or choose another one with --out"))
    })
}

fn write_all(args: &CertsArgs) -> Result<(), Box<dyn Error>> {
    owner::create_folders(&args.out)?;
    let issuer = authority(&args.out)?;
    let trusted = fs::read_to_string(args.out.join("ca.pem")).map_err(|error| format!("ca.pem: {error}"))?;
    for member in &args.members {
        let names: Vec<_> = member.split(',').map(str::to_owned).collect();
        let folder = args.out.join(&names[0]);
        let mut params = valid_for(CertificateParams::new(names.clone())?, &names[0], args.days);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // A member both accepts and opens connections.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.crl_distribution_points.extend(args.crl.clone().map(|url| CrlDistributionPoint { uris: vec![url] }));
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &issuer)?;
        owner::create_folders(&folder)?;
        replace(&folder.join("member.pem"), &(key.serialize_pem() + &certificate.pem()), 0o600)?;
        replace(&folder.join("ca.pem"), &trusted, 0o644)?;
    }
    let (out, installed) = (args.out.display(), args.install_dir.display());
    let lines = format!(
        "sslQuorum=true\nsslQuorumReloadCertFiles=true\nssl.quorum.keyStore.location={installed}/member.pem\n\
         ssl.quorum.trustStore.location={installed}/ca.pem\n"
    );
    replace(&args.out.join("zoo.cfg"), &lines, 0o644)?;
    print_text(&format!(
        "# Copy the files in {out}/HOST to {installed} on each member, and add these lines to its zoo.cfg.\n\
         # Keep {out}/ca.key secret. A running ensemble needs the security guide's rolling upgrade.\n{}",
        lines.trim_end()
    ));
    Ok(())
}

/// Loads the CA in `folder`, or creates it.
fn authority(folder: &Path) -> Result<Issuer<'static, KeyPair>, Box<dyn Error>> {
    let (key_file, certificate_file) = (folder.join("ca.key"), folder.join("ca.pem"));
    let is_new = !certificate_file.try_exists()?;
    let key = match fs::read_to_string(&key_file) {
        Ok(text) => KeyPair::from_pem(&text).map_err(|error| format!("ca.key: {error}"))?,
        Err(error) if is_new && error.kind() == io::ErrorKind::NotFound => KeyPair::generate()?,
        Err(error) => return Err(format!("ca.key: {error}").into()),
    };
    // The name follows from the key, so that a later run knows it, and two CAs have different names.
    let id = CertificateParams::default().key_identifier(&key);
    let name = id.iter().take(8).fold("zoo-server CA ".to_owned(), |name, byte| format!("{name}{byte:02x}"));
    let mut params = valid_for(CertificateParams::default(), &name, CA_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if is_new {
        replace(&key_file, &key.serialize_pem(), 0o600)?;
        replace(&certificate_file, &params.self_signed(&key)?.pem(), 0o644)?;
    } else if !is_certificate_of(&certificate_file, &name) {
        return Err("ca.pem and ca.key are not a CA that this command has created".into());
    }
    Ok(Issuer::new(params, key))
}

fn is_certificate_of(file: &Path, name: &str) -> bool {
    let mut all = CertificateDer::pem_file_iter(file).into_iter().flatten().flatten();
    all.any(|certificate| zoo_runtime::tls::subject(&certificate) == Some(format!("CN={name}")))
}

fn valid_for(mut params: CertificateParams, name: &str, days: u32) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    // Another machine's clock may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Replaces a file in one step, because a running server may read it.
fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    files::replace(path, text.as_bytes(), mode, || Ok(()))
}
