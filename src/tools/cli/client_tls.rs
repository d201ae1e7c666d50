//! The TLS options of `shell` and `bench`.

use std::path::PathBuf;

use clap::Args;
use zoo_runtime::tls::Connector;

use super::setting::parse_setting;
use crate::config::TlsBuilder;

/// How to reach servers on a TLS port. The TLS properties have the same names as in zkCli.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "TLS")]
pub(super) struct TlsArgs {
    /// Connect with TLS. Implied by --cacert, --cert and --key.
    #[arg(long)]
    pub(super) tls: bool,

    /// PEM file with the trusted CA certificates (default: those that the system trusts).
    #[arg(long, value_name = "FILE")]
    pub(super) cacert: Option<PathBuf>,

    /// PEM file with the client's certificate. It must also hold the private key, unless --key is given.
    #[arg(long, value_name = "FILE")]
    pub(super) cert: Option<PathBuf>,

    /// PEM file with the private key.
    #[arg(long, value_name = "FILE")]
    pub(super) key: Option<PathBuf>,

    /// Accept a trusted certificate that is for another host name.
    #[arg(long)]
    pub(super) no_hostname_check: bool,

    /// A properties file in the format of zkCli's -client-configuration, with keys such as zookeeper.client.secure and
    /// zookeeper.ssl.trustStore.location.
    #[arg(long, value_name = "FILE")]
    pub(super) client_configuration: Option<PathBuf>,

    /// Set one zkCli property, for example zookeeper.ssl.keyStore.password=secret.
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub(super) properties: Vec<(String, String)>,
}

impl TlsArgs {
    /// Builds the TLS connector, or returns `None` for plaintext.
    ///
    /// # Errors
    /// If a setting is invalid or one of its files cannot be used. The message describes the problem.
    pub(super) fn connector(&self) -> Result<Option<Connector>, String> {
        // zkCli.sh passes these variables to Java, so they may hold TLS properties.
        let flags = ["CLIENT_JVMFLAGS", "JVMFLAGS"].map(|name| std::env::var(name).unwrap_or_default()).join(" ");
        self.builder().build_if_secure(&flags).map_err(|error| error.to_string())
    }

    fn builder(&self) -> TlsBuilder {
        let mut tls = self.properties.iter().fold(TlsBuilder::new(), |tls, (key, value)| tls.property(key, value));
        if let Some(file) = &self.client_configuration {
            tls = tls.properties_file(file);
        }
        if let Some(file) = &self.cacert {
            tls = tls.ca_file(file);
        }
        if let Some(file) = &self.cert {
            tls = tls.certificate_file(file);
        }
        if let Some(file) = &self.key {
            tls = tls.key_file(file);
        }
        if self.no_hostname_check {
            tls = tls.property("ssl.hostnameVerification", "false");
        }
        if self.tls || self.cacert.is_some() || self.cert.is_some() || self.key.is_some() { tls.secure() } else { tls }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_files_switch_tls_on() {
        let store =
            |name: &str| Some(PathBuf::from(format!("{}/../../tests/stores/{name}", env!("CARGO_MANIFEST_DIR"))));
        assert!(TlsArgs::default().connector().expect("no TLS").is_none());
        let args = TlsArgs { cacert: store("ca.pem"), cert: store("client.pem"), ..TlsArgs::default() };
        assert!(args.connector().expect("good files").is_some());
        let error = TlsArgs { cacert: store("none.pem"), ..args }.connector().expect_err("no such file");
        assert!(error.contains("none.pem"), "{error}");
    }
}
