//! TLS for the built-in clients (`shell`, `bench`), configured with zkCli's properties.
//!
//! The properties follow Apache's `ZKClientConfig`, `ClientX509Util` and `X509Util`. Settings come from zkCli's JVM
//! flags (`CLIENT_JVMFLAGS`, `JVMFLAGS`), the `-client-configuration` file and the command line. A later source in this
//! list overrides an earlier one.

use std::path::Path;

use zoo_runtime::tls::{Connector, HostNames, Keys, TlsError};

use super::keys::NAMES;
use super::store::system_trust;
use super::stores::{self, Purpose};
use super::{CLIENT, StoreSettings, protocols, suites};
use crate::config::key::{Key, key};
use crate::config::properties_file::read_properties;
use crate::config::settings::{Setting, Settings};
use crate::config::{ConfigError, ErrorKind, Location, flag_words};

/// The setting that names a PEM file with the private key. It is needed if the file in `ssl.keyStore.location` contains
/// only the certificate. Apache ZooKeeper has no such setting.
pub(in crate::config) const PRIVATE_KEY: Key = key("zoo.ssl.privateKey.location");

pub(in crate::config) const SECURE: Key = key("client.secure").or("false");

/// Where a client's settings come from.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::config) struct ClientSource<'a> {
    /// The variables with JVM flags, and their values.
    pub(in crate::config) java_flags: &'a [(&'a str, String)],
    /// The path of a settings file in Java's properties format.
    pub(in crate::config) file: Option<&'a Path>,
    /// Key-value pairs from the command line.
    pub(in crate::config) settings: &'a [(String, String)],
}

/// Builds the client's TLS connector. Returns `None` unless `client.secure` is set to `true`.
///
/// # Errors
/// If a file cannot be read or used.
pub(in crate::config) fn connector(settings: &mut Settings) -> Result<Option<Connector>, ConfigError> {
    // Java reads every other word as false, which would turn a protection off.
    if settings.get(SECURE).value.is_empty() || !settings.boolean(SECURE)? {
        return Ok(None);
    }
    let by = settings.get(SECURE);
    let names = if settings.boolean(NAMES)? { HostNames::Checked } else { HostNames::Ignored };
    let (keys, trusted) = (keys(settings)?, trusted(settings, &by)?);
    build(settings, keys, trusted, names).map(Some)
}

/// Builds the connector for this machine's own server, whose certificate names the machine and not its local address.
/// The certificate in the server's `key_store` is trusted too, because its trust store may have only the clients' CA.
pub(in crate::config) fn own_connector(
    settings: &mut Settings,
    key_store: &[(String, String)],
) -> Result<Connector, ConfigError> {
    let store =
        StoreSettings::read(&mut read(ClientSource { settings: key_store, ..Default::default() })?, CLIENT.key_store);
    let own = store.location.as_ref().and_then(|location| store.load(location, Purpose::Trust).ok());
    let by = settings.get(SECURE);
    let mut trusted = trusted(settings, &by).or_else(|error| own.as_ref().map(|_| (Vec::new(), by)).ok_or(error))?;
    trusted.0.extend(own.into_iter().flat_map(|stores| stores.trusted));
    let keys = keys(settings)?;
    build(settings, keys, trusted, HostNames::Ignored)
}

fn build(
    settings: &mut Settings,
    keys: Option<Keys>,
    (trusted, store): (Certificates, Setting),
    names: HostNames,
) -> Result<Connector, ConfigError> {
    let (protocols, suites) = (protocols(settings, CLIENT.versions)?, suites(settings, CLIENT.versions)?);
    Connector::new(keys, trusted, names, &protocols, suites.as_deref()).map_err(|error| refuse(&store, &error))
}

fn refuse(store: &Setting, error: &TlsError) -> ConfigError {
    store.refuse(format!("{}: {error}", store.value), "fix the file, or use another one")
}

pub(in crate::config) fn read(source: ClientSource<'_>) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    for flag in source.java_flags.iter().flat_map(|(variable, text)| flag_words::words(text, variable)) {
        if let Some(damage) = flag_words::damage(&flag) {
            let error = ConfigError::new(ErrorKind::Syntax, format!("a flag {damage}"), "retype it");
            return Err(error.at(Some(Location::ClientEnvironment)));
        }
        if let Some((key, value)) = flag.strip_prefix("-D").and_then(|flag| flag.split_once('=')) {
            settings.add(key, value, Location::ClientEnvironment);
            settings.properties.insert(key.to_owned(), value.to_owned());
        }
    }
    if let Some(file) = source.file {
        for entry in read_properties(file)?.0 {
            settings.add(&entry.key, &entry.value, Location::Line { file: file.to_owned(), line: entry.line });
        }
    }
    for (key, value) in source.settings {
        settings.add(key, value, Location::CommandLine);
    }
    Ok(settings)
}

/// The store with the client's own certificate. As in Apache 3.10, the one for outgoing connections comes first.
pub(in crate::config) fn key_store(settings: &mut Settings) -> StoreSettings {
    let outgoing = StoreSettings::read_optional(settings, CLIENT.outgoing_key_store);
    outgoing.unwrap_or_else(|| StoreSettings::read(settings, CLIENT.key_store))
}

/// Loads the client's own certificate and private key. Returns `None` if no key store is configured.
fn keys(settings: &mut Settings) -> Result<Option<Keys>, ConfigError> {
    let store = key_store(settings);
    let key = settings.text(PRIVATE_KEY);
    let Some(location) = &store.location else {
        return match key {
            Some(key) => {
                Err(key.refuse("a private key without a certificate", "also set the certificate: --cert FILE"))
            }
            None => Ok(None),
        };
    };
    let identities = match &key {
        None => store.load(location, Purpose::Keys)?.keys,
        Some(key) => {
            let files = [Path::new(&location.value), Path::new(&key.value)];
            let store = stores::read_pem_pair(files, &store.password()?).map_err(|error| {
                key.refuse(format!("{} and {}: {error}", location.value, key.value), "use PEM files")
            })?;
            store.keys
        }
    };
    let (keys, _) = Keys::load(identities).map_err(|error| refuse(location, &error))?;
    Ok(Some(keys))
}

type Certificates = Vec<rustls::pki_types::CertificateDer<'static>>;

/// Returns the trusted certificates: those of the trust store if one is configured, otherwise those of the system. Also
/// returns the setting that an error message should cite if they are unusable.
fn trusted(settings: &mut Settings, by: &Setting) -> Result<(Certificates, Setting), ConfigError> {
    let store = StoreSettings::read(settings, CLIENT.trust_store);
    if let Some(location) = store.location.clone() {
        return Ok((store.load(&location, Purpose::Trust)?.trusted, location));
    }
    if settings.properties.contains_key("javax.net.ssl.trustStore") {
        return Err(
            by.refuse("javax.net.ssl.trustStore has no effect", "set ssl.trustStore.location, or --cacert FILE")
        );
    }
    if let Some((certificates, path)) = system_trust() {
        return Ok((certificates, Setting { value: path.to_owned(), ..by.clone() }));
    }
    Err(by.refuse(
        "there is no trust store, and the system has none",
        "set the CA certificate of the servers: --cacert FILE, or ssl.trustStore.location",
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn store(name: &str) -> String {
        format!("{}/../../tests/data/stores/{name}", env!("CARGO_MANIFEST_DIR"))
    }

    fn client_tls(source: ClientSource<'_>) -> Result<Option<Connector>, ConfigError> {
        connector(&mut read(source)?)
    }

    fn with(pairs: &[(&str, &str)]) -> Result<Option<Connector>, String> {
        let settings: Vec<_> = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        client_tls(ClientSource { settings: &settings, ..ClientSource::default() }).map_err(|error| error.to_string())
    }

    #[test]
    fn the_properties_of_zkcli_set_up_tls() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("client.properties");
        let text = format!(
            "zookeeper.client.secure=true\nzookeeper.ssl.keyStore.location={}\nzookeeper.ssl.keyStore.password=apassword\n\
             zookeeper.ssl.trustStore.location={}\nzookeeper.ssl.trustStore.password=apassword\n",
            store("server_keytool.jks"),
            store("trust.p12"),
        );
        fs::write(&file, text).expect("written");
        let source = ClientSource { file: Some(&file), ..ClientSource::default() };
        assert!(client_tls(source).expect("good stores").is_some());
        let switched_off = [("client.secure".to_owned(), "false".to_owned())];
        assert!(client_tls(ClientSource { settings: &switched_off, ..source }).expect("no TLS").is_none());
        assert!(with(&[]).expect("no TLS").is_none());
        let flags = "-Xmx1g -Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location=/none.jks";
        let java_flags = &[("JVMFLAGS", flags.to_owned())];
        let error = client_tls(ClientSource { java_flags, ..ClientSource::default() }).expect_err("no such file");
        assert!(error.to_string().starts_with("CLIENT_JVMFLAGS or JVMFLAGS: "), "{error}");
    }

    #[test]
    fn key_and_certificate_may_have_files_of_their_own() {
        let (trust, both, other) = (store("ca.pem"), store("client.pem"), store("untrusted.pem"));
        let secure = [("client.secure", "true"), ("ssl.trustStore.location", trust.as_str())];
        let certificate = ("ssl.keyStore.location", both.as_str());
        let pair = |key| with(&[secure[0], secure[1], certificate, (PRIVATE_KEY.name, key)]);
        assert!(with(&[secure[0], secure[1], certificate]).expect("one file").is_some());
        // A key in the certificate file takes precedence over the key in the separate key file.
        assert!(pair(&other).expect("two files").is_some());
        assert!(pair("/none").expect_err("no such file").contains("/none"));
        let lone = with(&[secure[0], secure[1], (PRIVATE_KEY.name, both.as_str())]);
        assert!(lone.expect_err("no certificate").contains("--cert"));
        let key_store = with(&[secure[0], secure[1], ("ssl.keyStore.location", trust.as_str())]);
        assert!(key_store.expect_err("no key").contains("it holds no private key"));
    }
}
