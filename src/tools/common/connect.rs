//! The options of all commands that connect to a server: its address, TLS, passwords, JAAS files and Kerberos.

use std::path::PathBuf;

use clap::Args;
use zoo_core::pipeline::auth::digest_md5::Account;
use zoo_runtime::client::sasl::Sasl;
use zoo_runtime::client::{Builder, Client, HostPort};
use zoo_runtime::os::net::kerberos::Login;
use zoo_runtime::os::process::variables;
use zoo_runtime::tls::Connector;

use super::setting::parse_setting;
use super::{election, restart};
use crate::config::{self, CLIENT_VARIABLES, ClientSettings, ConfigError, Notices, OwnPort, TlsBuilder};

const AUTH_USAGE: &str = "use digest:USER:PASSWORD, sasl:USER:PASSWORD, x509 or ip";

/// The servers that a command connects to.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerArgs {
    /// The servers, as in an application's connect string (default: the variable ZOO_CONNECT, or else 127.0.0.1:2181).
    #[arg(long, value_name = "HOST[:PORT],...")]
    pub(crate) server: Option<String>,
}

impl ServerArgs {
    /// The connect string that the option or the variable gives.
    pub(crate) fn named(&self) -> Option<String> {
        self.server.clone().or_else(|| variables::lossy("ZOO_CONNECT"))
    }

    /// The connect string to use. It may end with a chroot.
    pub(crate) fn connect_string(&self) -> String {
        self.named().unwrap_or_else(|| "127.0.0.1:2181".to_owned())
    }
}

/// How to reach a secured server. The properties have the same names as in zkCli.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "TLS and login (CLIENT_JVMFLAGS works as in zkCli)")]
pub(crate) struct ConnectArgs {
    /// Connect with TLS. Implied by --cacert, --cert and --key.
    #[arg(long)]
    pub(crate) tls: bool,

    /// PEM file with the trusted CA certificates (default: those that the system trusts).
    #[arg(long, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,

    /// PEM file with the client's certificate. It must also hold the private key, unless --key is given.
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,

    /// PEM file with the private key.
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,

    /// Accept a trusted certificate that is for another host name.
    #[arg(long)]
    pub(crate) no_hostname_check: bool,

    /// Log in with digest:USER:PASSWORD, sasl:USER:PASSWORD, x509 or ip. The variable ZOO_AUTH keeps a password out of the
    /// process list.
    #[arg(long, value_name = "SCHEME[:CREDENTIALS]")]
    pub(crate) auth: Option<String>,

    /// Log in with the section Client of this JAAS file, which has a password or a Kerberos principal.
    #[arg(long, value_name = "FILE")]
    pub(crate) jaas: Option<String>,

    /// Log in with the ticket from kinit, to the service zookeeper/HOST.
    #[arg(long, conflicts_with = "jaas")]
    pub(crate) kerberos: bool,

    /// The same with another service, or with a whole principal such as zk/_HOST@REALM. With --jaas, it only names the service.
    #[arg(long, value_name = "NAME")]
    pub(crate) kerberos_service: Option<String>,

    /// A properties file in the format of zkCli's -client-configuration, with keys such as zookeeper.client.secure and
    /// zookeeper.ssl.trustStore.location.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_configuration: Option<PathBuf>,

    /// Set one zkCli property, for example zookeeper.ssl.keyStore.password=secret.
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub(crate) properties: Vec<(String, String)>,
}

/// What a command shows to the servers.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    /// `None` for plaintext.
    pub(crate) tls: Option<Connector>,
    /// The SASL login, and whether a server without SASL will do.
    pub(crate) sasl: Option<(Sasl, bool)>,
    /// The scheme and the credentials from `--auth`.
    auth: Option<(String, String)>,
    has_certificate: bool,
}

/// Omits the passwords.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials(..)")
    }
}

impl Credentials {
    /// A client for these servers, which waits for an election.
    pub(crate) fn client(&self, servers: &str) -> Builder {
        let builder = election::patient(Client::builder(servers), || election::WAIT_MAX)
            .tls(self.tls.clone())
            .login(self.sasl.clone());
        self.digest().into_iter().fold(builder, |builder, credentials| builder.auth("digest", credentials))
    }

    /// For a port without TLS. An operator who has asked for TLS does not expect a password on the wire.
    pub(crate) fn for_plaintext(self) -> Self {
        Self { auth: self.auth.filter(|_| self.tls.is_none()), tls: None, ..self }
    }

    /// `user:password` for the scheme `digest`.
    pub(crate) fn digest(&self) -> Option<&str> {
        self.auth.as_ref().filter(|(scheme, _)| scheme == "digest").map(|(_, credentials)| credentials.as_str())
    }

    /// The header `Authorization` for an admin port. With `is_needed`, the certificate or the address stands in for a login.
    pub(crate) fn authorization(&self, is_needed: bool) -> Result<Option<String>, String> {
        let (scheme, credentials) = match (&self.auth, &self.sasl) {
            (Some((scheme, credentials)), _) => (scheme.as_str(), credentials.clone()),
            // DIGEST-MD5 never sends the password, so the operator does not expect it in plaintext.
            (_, Some((Sasl::Password(Account { user, password }), _))) if self.tls.is_some() => {
                ("sasl", format!("{user}:{password}"))
            }
            _ if !is_needed => return Ok(None),
            _ => (if self.has_certificate && self.tls.is_some() { "x509" } else { "ip" }, String::new()),
        };
        if credentials.contains(|letter: char| letter == ' ' || letter.is_control()) {
            return Err("the admin port accepts no credentials with spaces or control characters".to_owned());
        }
        Ok(Some(format!("{scheme} {credentials}").trim_end().to_owned()))
    }
}

fn java_flags() -> [(&'static str, String); CLIENT_VARIABLES.len()] {
    CLIENT_VARIABLES.map(|name| (name, variables::lossy(name).unwrap_or_default()))
}

impl ConnectArgs {
    /// Reads the files. The error describes the problem.
    pub(crate) fn credentials(&self) -> Result<Credentials, String> {
        self.load(&java_flags(), ClientSettings::connector)
    }

    /// Like [`Self::credentials`], with the flags from the scripts that `zkCli.sh` has found.
    pub(crate) fn zkcli_credentials(&self) -> Result<Credentials, String> {
        let mut notices = Notices::default();
        let flags = config::zkcli_flags(&config::environment(), &mut notices.0).map_err(|error| error.to_string())?;
        notices.lines().iter().for_each(|line| tracing::warn!(target: "client", "{line}"));
        self.load(&flags, ClientSettings::connector)
    }

    /// The address of this machine's own server, and the credentials for it. The kind of its port decides on TLS, and the
    /// server's own stores are the defaults.
    pub(crate) fn for_own(&self, OwnPort { listen, stores }: &OwnPort) -> Result<(HostPort, Credentials), String> {
        let host = match listen.host {
            None => "localhost".to_owned(),
            Some(host) if host.zone == 0 => host.ip.to_string(),
            Some(host) => format!("{}%{}", host.ip, host.zone),
        };
        let credentials = self
            .load(&java_flags(), |settings| stores.as_ref().map(|stores| settings.own_connector(stores)).transpose())?;
        Ok((HostPort { host, port: listen.port }, credentials))
    }

    fn load(
        &self,
        flags: &[(&str, String)],
        connector: impl FnOnce(&mut ClientSettings) -> Result<Option<Connector>, ConfigError>,
    ) -> Result<Credentials, String> {
        let mut settings = self.builder().settings(flags).map_err(|error| error.to_string())?;
        let (tls, auth) = (connector(&mut settings).map_err(|error| error.to_string())?, self.auth()?);
        let password = auth.as_ref().filter(|(scheme, _)| scheme == "sasl").and_then(|(_, both)| both.split_once(':'));
        if tls.is_none() && self.no_hostname_check {
            return Err("--no-hostname-check has no effect without TLS: add --tls or --cacert".to_owned());
        }
        if password.is_some() && (self.kerberos || self.kerberos_service.is_some() || self.jaas.is_some()) {
            return Err(
                "choose one SASL login: a password in --auth or ZOO_AUTH, or else --jaas or --kerberos".to_owned()
            );
        }
        let sasl = if let Some((user, password)) = password {
            Some((Sasl::Password(Account { user: user.to_owned(), password: password.to_owned() }), false))
        } else if self.kerberos || self.kerberos_service.is_some() && self.jaas.is_none() {
            Some((Sasl::Ticket { login: Login::default(), service: settings.service() }, false))
        } else {
            settings.jaas_login().map_err(|error| error.to_string())?.map(|(sasl, is_asked_for)| (sasl, !is_asked_for))
        };
        if matches!(sasl, Some((Sasl::Ticket { .. }, _)))
            && let Some(path) = settings.pending_krb5_conf()
        {
            return Err(restart::with_krb5_conf(&path));
        }
        settings.warn_of_unused(&self.properties);
        Ok(Credentials { tls, sasl, auth, has_certificate: settings.has_certificate() })
    }

    /// clap does not parse this, because its errors would repeat the password.
    fn auth(&self) -> Result<Option<(String, String)>, String> {
        let auth = if self.auth.is_some() { self.auth.clone() } else { variables::text("ZOO_AUTH")? };
        match auth.as_deref().map(|auth| auth.split_once(':').unwrap_or((auth, ""))) {
            None => Ok(None),
            Some((scheme @ ("ip" | "x509"), "")) => Ok(Some((scheme.to_owned(), String::new()))),
            Some((scheme @ ("digest" | "sasl"), both)) if both.contains(':') => Ok(Some((scheme.into(), both.into()))),
            Some(_) => Err(format!("{}: {AUTH_USAGE}", if self.auth.is_some() { "--auth" } else { "ZOO_AUTH" })),
        }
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
        if let Some(file) = &self.jaas {
            tls = tls.property("java.security.auth.login.config", file);
        }
        if let Some(name) = &self.kerberos_service {
            tls =
                tls.property(if name.contains(['/', '@']) { "server.principal" } else { "sasl.client.username" }, name);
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
            |name: &str| Some(PathBuf::from(format!("{}/../../tests/data/stores/{name}", env!("CARGO_MANIFEST_DIR"))));
        assert!(ConnectArgs::default().credentials().expect("no TLS").tls.is_none());
        let args = ConnectArgs { cacert: store("ca.pem"), cert: store("client.pem"), ..ConnectArgs::default() };
        assert!(args.credentials().expect("good files").tls.is_some());
        let error = ConnectArgs { cacert: store("none.pem"), ..args }.credentials().expect_err("no such file");
        assert!(error.contains("none.pem"), "{error}");
    }

    #[test]
    fn a_password_that_was_meant_for_tls_never_goes_to_a_plain_port() {
        let cacert = Some(PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/stores/ca.pem")));
        let tls = ConnectArgs { cacert, ..ConnectArgs::default() }.credentials().expect("a good file").tls;
        let plain = Credentials { auth: Some(("digest".into(), "jack:secret".into())), ..Credentials::default() };
        assert_eq!(Credentials { tls, ..plain.clone() }.for_plaintext().digest(), None);
        assert_eq!(plain.for_plaintext().digest(), Some("jack:secret"));
    }
}
