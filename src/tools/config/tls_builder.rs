//! The public way to configure TLS for a client. `zoo_server::client` exports it.

use std::fmt;
use std::path::{Path, PathBuf};

use zoo_runtime::tls::Connector;

use super::client_login::ClientSettings;
use super::error::{ConfigError, Location};
use super::tls::client::{ClientSource, PRIVATE_KEY};

/// Loads certificates and keys, and builds the [`Connector`] of a client.
///
/// ```no_run
/// # mod zoo_server { pub mod client { pub use zoo_runtime::client::Client; pub use zoo_tools::config::TlsBuilder; } }
/// use zoo_server::client::{Client, TlsBuilder};
///
/// let tls = TlsBuilder::new().ca_file("ca.pem").certificate_file("client.pem").key_file("client.key").build()?;
/// let client = Client::builder("zk1:2281").tls(tls).connect()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// JKS and PKCS#12 stores, protocol versions and cipher suites are set with a [`property`](Self::property).
#[derive(Clone, Default)]
#[must_use = "a builder does nothing until `build` is called"]
pub struct TlsBuilder {
    file: Option<PathBuf>,
    /// A later property overrides an earlier one.
    properties: Vec<(String, String)>,
}

impl TlsBuilder {
    /// Starts with the defaults: trust the system's CA certificates, verify host names, and present no certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only the certificates in this PEM file.
    pub fn ca_file(self, path: impl AsRef<Path>) -> Self {
        self.path("ssl.trustStore.location", path.as_ref()).property("ssl.trustStore.type", "PEM")
    }

    /// Presents the certificate in this PEM file. Without a [`key_file`](Self::key_file), it must also hold the private key.
    pub fn certificate_file(self, path: impl AsRef<Path>) -> Self {
        // That store would win, and it may come from the environment.
        let only = self.property("ssl.client.keyStore.location", "");
        only.path("ssl.keyStore.location", path.as_ref()).property("ssl.keyStore.type", "PEM")
    }

    /// Reads the private key from this PEM file. The property `ssl.keyStore.password` decrypts it.
    pub fn key_file(self, path: impl AsRef<Path>) -> Self {
        self.path(PRIVATE_KEY.name, path.as_ref())
    }

    /// Sets a property of Apache's client, such as `ssl.trustStore.location` or `ssl.hostnameVerification`. The prefix
    /// `zookeeper.` is optional.
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.push((key.into(), value.into()));
        self
    }

    /// Reads properties from a file in the format of zkCli's `-client-configuration`. The other methods override them.
    pub fn properties_file(mut self, path: impl AsRef<Path>) -> Self {
        self.file = Some(path.as_ref().to_owned());
        self
    }

    /// Reads the files. The connector always uses TLS, whatever the property `client.secure` says.
    ///
    /// # Errors
    /// If a file cannot be read or used, or a property is invalid.
    pub fn build(self) -> Result<Connector, TlsConfigError> {
        let connector = self.secure().settings(&[]).and_then(|mut all| all.connector()).map_err(|error| {
            // The caller has set these properties, and knows of no command line.
            TlsConfigError(ConfigError { place: error.place.filter(|place| *place != Location::CommandLine), ..error })
        })?;
        Ok(connector.expect("client.secure is set last"))
    }

    pub(crate) fn secure(self) -> Self {
        self.property("client.secure", "true")
    }

    /// All properties. `java_flags` holds further ones, with the lowest priority.
    pub(crate) fn settings(&self, java_flags: &[(&str, String)]) -> Result<ClientSettings, ConfigError> {
        ClientSettings::read(ClientSource { java_flags, file: self.file.as_deref(), settings: &self.properties })
    }

    fn path(self, key: &str, path: &Path) -> Self {
        self.property(key, path.to_string_lossy())
    }
}

/// Omits the values, which may be passwords.
impl fmt::Debug for TlsBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.properties.iter().map(|(key, _)| key).collect();
        f.debug_struct("TlsBuilder").field("file", &self.file).field("properties", &keys).finish()
    }
}

/// The error of [`TlsBuilder::build`]. Its message names the property, the problem and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsConfigError(ConfigError);
