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
use serde_json::{Value, json};
use zoo_runtime::os::fs::{files, owner};
use zoo_runtime::tls::Names;
use zoo_runtime::tls::certificate::Certificate;

use super::EXIT_FAILED;
use super::failure::Failure;
use crate::common::logging::print_error;
use crate::common::output::Output;
use crate::common::units::parse_duration;
use crate::text_file::{self, Charset};

const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 3650;
const DAYS_DEFAULT: u32 = 730;
const INSTALL_DIR_DEFAULT: &str = "/etc/zookeeper/tls";

/// The folder that keeps each certificate without its key, so that one can be revoked after its renewal.
const ISSUED: &str = "issued";

/// The value of `--crl` for no list.
const NO_LIST: &str = "none";

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

/// Options of `certs`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "A renewal keeps the names, --valid-for, --crl and --install-dir of the earlier run, unless you give new ones. HOST,HOST drops the further names."
)]
pub(super) struct CertsArgs {
    /// Each member's host, as in its server.N line. Separate further names or addresses of one member with commas.
    #[arg(value_name = "HOST", required = true, value_parser = parse_member)]
    members: Vec<String>,

    /// The folder for the files. If it has a CA already, that CA signs, and the hosts' certificates are replaced.
    #[arg(short, long, value_name = "PATH", default_value = "certs", value_hint = ValueHint::DirPath)]
    out: PathBuf,

    /// The folder in which each member will keep its files. The lines for zoo.cfg name it. Default: /etc/zookeeper/tls.
    #[arg(long, value_name = "FOLDER", value_hint = ValueHint::DirPath)]
    install_dir: Option<PathBuf>,

    /// How long the members' certificates are valid. Default: 730d. A new CA is valid for ten years.
    #[arg(long, value_name = "DURATION", value_parser = parse_validity)]
    valid_for: Option<Duration>,

    /// The http, https or file URL of the CA's revocation list, or none. Only certificates that name one can be revoked.
    #[arg(long, value_name = "URL", value_parser = parse_url, value_hint = ValueHint::Url)]
    crl: Option<String>,

    #[command(flatten)]
    output: Output,
}

fn parse_validity(text: &str) -> Result<Duration, String> {
    let is_valid = |period: &Duration| (1..=CA_DAYS).any(|days| DAY * days == *period);
    Some(parse_duration(text)?).filter(is_valid).ok_or_else(|| format!("expected whole days from 1d to {CA_DAYS}d"))
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let is_known = ["http://", "https://", "file:/"].iter().any(|start| text.starts_with(start));
    if is_known && text.is_ascii() || text == NO_LIST {
        Ok(text.to_owned())
    } else {
        Err("write http://HOST/PATH or file:/PATH in ASCII")
    }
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
        Failure::new(EXIT_FAILED, problem, None, Some("fix the folder. Another folder with --out gets a new CA"))
    })
}

fn write_all(args: &CertsArgs) -> Result<()> {
    owner::create_folders(&args.out)?;
    let (issuer, name) = authority(&args.out, args.output)?;
    let trusted =
        text_file::read(&args.out.join("ca.pem"), Charset::Utf8).map_err(|error| format!("ca.pem: {error}"))?;
    let members: Vec<Vec<_>> = args.members.iter().map(|names| names.split(',').map(str::to_owned).collect()).collect();
    members.iter().try_for_each(|names| check_is_ours(&args.out.join(&names[0]), &name))?;
    let earlier = issued(&args.out, &name);
    owner::create_folders(&args.out.join(ISSUED))?;
    let mut written = Vec::new();
    for (names, number) in members.into_iter().zip(earlier.len() + 1..) {
        let folder = args.out.join(&names[0]);
        let key = new_key()?;
        let copy = args.out.join(ISSUED).join(format!("{number:04}-{}.pem", names[0]));
        let params = parameters(names, args, &earlier)?;
        let (certificate, until) = (params.signed_by(&key, &issuer)?, params.not_after.date());
        let list = params.crl_distribution_points.first().map(|point| point.uris[0].as_str());
        let hosts = Names::of(certificate.der()).unwrap_or_default();
        written.push(json!({ "folder": folder.to_string_lossy(), "valid_until": until.to_string(), "crl": list }));
        let list = list.unwrap_or("no revocation list");
        args.output.text(&format!("# {}: for {hosts}, valid until {until}, names {list}\n", folder.display()));
        let certificate = certificate.pem();
        if !copy.exists() {
            replace(&copy, &certificate, 0o644)?;
        }
        owner::create_folders(&folder)?;
        replace(&folder.join("member.pem"), &(key.serialize_pem() + &certificate), 0o600)?;
        if !folder.join("ca.pem").exists() {
            replace(&folder.join("ca.pem"), &trusted, 0o644)?;
        }
    }
    write_lines(args, &written)
}

/// Fails if a host's folder has files of another CA.
fn check_is_ours(folder: &Path, authority: &str) -> Result<()> {
    let mut files = ["member.pem", "ca.pem"].map(|name| folder.join(name)).into_iter();
    match files.find(|file| fs::symlink_metadata(file).is_ok() && issued_in(file, authority).next().is_none()) {
        Some(file) => Err(format!("{} is not from this CA, and would be overwritten", file.display()).into()),
        None => Ok(()),
    }
}

fn issued_in(file: &Path, authority: &str) -> impl Iterator<Item = Certificate> {
    let text = text_file::read(file, Charset::Latin1).unwrap_or_default();
    let all: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
    all.into_iter()
        .flat_map(|der| Certificate::parse(&der))
        .filter(move |it| it.issuer_text().is_ok_and(|issuer| issuer == authority))
}

/// The certificates of earlier runs, oldest first. Earlier releases kept them only in the hosts' folders.
fn issued(out: &Path, authority: &str) -> Vec<Certificate> {
    let list = |folder: &Path| {
        let mut paths: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path()).collect();
        paths.sort();
        paths
    };
    let read = |file: PathBuf| issued_in(&file, authority).next();
    let kept: Vec<_> = list(&out.join(ISSUED)).into_iter().filter_map(read).collect();
    let others = list(out).into_iter().filter_map(|folder| read(folder.join("member.pem")));
    others
        .filter(|other| kept.iter().all(|certificate| certificate.serial != other.serial))
        .chain(kept.clone())
        .collect()
}

/// What the options leave open comes from the host's last certificate. A new host is like the last of any.
fn parameters(mut names: Vec<String>, args: &CertsArgs, earlier: &[Certificate]) -> Result<CertificateParams> {
    let own = earlier.iter().rfind(|it| it.common_names().is_ok_and(|common| common.first() == names.first()));
    let (like, name) = (own.or_else(|| earlier.last()), names[0].clone());
    if let Some(own) = own.filter(|_| names.len() == 1) {
        names = own.dns_names.iter().cloned().chain(own.ip_addresses.iter().map(ToString::to_string)).collect();
    }
    // The validity began a day early.
    let days = like.and_then(|it| u32::try_from((it.valid.1 - it.valid.0) / DAY.as_secs() as i64 - 1).ok());
    let asked = args.valid_for.map(|period| (period.as_secs() / DAY.as_secs()) as u32);
    let mut params = valid_for(CertificateParams::new(names)?, &name, asked.or(days).unwrap_or(DAYS_DEFAULT));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // A member both accepts and opens connections.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let listed = own.or_else(|| earlier.iter().rfind(|it| !it.distribution_points.is_empty()));
    let url = args.crl.clone().or_else(|| listed?.distribution_points.first().cloned()).filter(|url| url != NO_LIST);
    params.crl_distribution_points.extend(url.map(|url| CrlDistributionPoint { uris: vec![url] }));
    Ok(params)
}

fn lines_for(installed: &str) -> String {
    format!(
        "sslQuorum=true\nsslQuorumReloadCertFiles=true\nssl.quorum.keyStore.location={installed}/member.pem\n\
         ssl.quorum.trustStore.location={installed}/ca.pem\n"
    )
}

/// Prints the lines for zoo.cfg. Also saves them, unless the operator has a file of that name.
fn write_lines(args: &CertsArgs, members: &[Value]) -> Result<()> {
    let (file, out) = (args.out.join("zoo.cfg"), args.out.display());
    let text = text_file::read(&file, Charset::Utf8).unwrap_or_default();
    let folder = text.rsplit_once('=').and_then(|(_, path)| path.strip_suffix("/ca.pem\n"));
    let earlier = folder.filter(|folder| text == lines_for(folder));
    let chosen = args.install_dir.as_ref().map(|folder| folder.display().to_string());
    let installed = chosen.as_deref().or(earlier).unwrap_or(INSTALL_DIR_DEFAULT);
    let lines = lines_for(installed);
    if earlier.is_some() || fs::symlink_metadata(&file).is_err() {
        replace(&file, &lines, 0o644)?;
    } else {
        print_error(format_args!("zoo-server: {} is your own file, and stays as it is", file.display()));
    }
    args.output.json(&json!({ "members": members, "config": Vec::from_iter(lines.lines()) }));
    args.output.text(&format!(
        "# If this CA is for members, copy the files in {out}/HOST to {installed} on each, and add these lines to its zoo.cfg.\n\
         # A revocation list also needs ssl.quorum.crl=true. Never use these lines for a CA that signs clients.\n\
         # Keep {out}/ca.key secret. A running ensemble needs the TLS guide's rolling upgrade.\n{lines}"
    ));
    Ok(())
}

/// Loads the CA in `folder`, or creates it. Also returns its subject.
fn authority(folder: &Path, output: Output) -> Result<(Issuer<'static, KeyPair>, String)> {
    let (key_file, certificate_file) = (folder.join("ca.key"), folder.join("ca.pem"));
    let is_new = !certificate_file.try_exists()?;
    let key = match text_file::read(&key_file, Charset::Utf8) {
        Ok(text) => KeyPair::from_pem(&text).map_err(|error| format!("ca.key: {error}"))?,
        Err(error) if is_new && error.kind() == io::ErrorKind::NotFound => new_key()?,
        Err(error) => return Err(format!("ca.key: {error}; put the CA's key back, because it must sign").into()),
    };
    // The name follows from the key, so that a later run knows it, and two CAs have different names.
    let id = CertificateParams::default().key_identifier(&key);
    let name = id.iter().take(8).fold("zoo-server CA ".to_owned(), |name, byte| format!("{name}{byte:02x}"));
    let mut params = valid_for(CertificateParams::default(), &name, CA_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let subject = format!("CN={name}");
    if is_new {
        if !key_file.exists() {
            replace(&key_file, &key.serialize_pem(), 0o600)?;
        }
        replace(&certificate_file, &params.self_signed(&key)?.pem(), 0o644)?;
        output.text(&format!("# Created a new CA in {}. No running server trusts it yet.\n", folder.display()));
    } else if issued_in(&certificate_file, &subject).next().is_none() {
        return Err("ca.pem and ca.key are not a CA that this command has created".into());
    }
    Ok((Issuer::new(params, key), subject))
}

/// P-256 is as strong as the key exchange. A handshake with P-384 takes several times as long.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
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
