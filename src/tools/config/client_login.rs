//! How the built-in clients reach a secured server, configured with zkCli's properties.

use std::path::PathBuf;

use zoo_runtime::client::sasl::Sasl;
use zoo_runtime::tls::Connector;

use super::error::{ConfigError, ErrorKind, Location};
use super::key::{Key, key};
use super::keys::{self, Effect};
use super::notices::NoticeKind;
use super::sasl::{self, JAAS_FILE};
use super::settings::Settings;
use super::spelling;
use super::tls::CLIENT;
use super::tls::client::{self, ClientSource};

const USES_SASL: Key = key("sasl.client").or("true");
const SECTION: Key = key("sasl.clientconfig").or("Client");
const SERVICE: Key = key("sasl.client.username").or("zookeeper");
const PRINCIPAL: Key = key("server.principal");

/// Properties of Java's client that protect nothing, and have no effect here.
const JAVA_ONLY: [&str; 5] = [
    "hostProvider.dnsSrvRefreshIntervalMs",
    "javax.security.auth.useSubjectCredsOnly",
    "sasl.client.allowReverseDnsLookup",
    "shuffleDnsResponse",
    "sun.security.jgss.native",
];

/// A client's properties from all sources.
pub(crate) struct ClientSettings(Settings);

impl ClientSettings {
    pub(super) fn read(source: ClientSource<'_>) -> Result<Self, ConfigError> {
        let settings = client::read(source)?;
        for (name, setting) in settings.iter().filter(|(name, _)| !JAVA_ONLY.contains(name)) {
            if keys::effect(name) != Effect::None(NoticeKind::Unknown) || name == client::PRIVATE_KEY.name {
                continue;
            }
            // Flags may be meant for other programs. A key that resembles no known one may be a stray password.
            let meant = spelling::nearest(name);
            if matches!(setting.place, Location::Line { .. }) || meant.as_deref() == Some(client::SECURE.name) {
                let problem =
                    format!("{} is no property of ZooKeeper's client", if meant.is_some() { name } else { "a key" });
                let advice = meant.map_or_else(|| "remove it".to_owned(), |meant| format!("did you mean {meant}?"));
                let error = ConfigError::new(ErrorKind::Syntax, problem, advice);
                return Err(error.at(Some(setting.place.clone())));
            }
        }
        Ok(Self(settings))
    }

    /// `None` unless `client.secure` is true.
    pub(crate) fn connector(&mut self) -> Result<Option<Connector>, ConfigError> {
        client::connector(&mut self.0)
    }

    /// Connects to a port of this machine's own server. Its `stores` fill in for those that the operator does not name.
    pub(crate) fn own_connector(&mut self, stores: &[Vec<(String, String)>; 2]) -> Result<Connector, ConfigError> {
        let named = [self.has_certificate(), self.0.text(CLIENT.trust_store.location).is_some()];
        for (is_named, own) in named.into_iter().zip(stores) {
            if !is_named {
                own.iter().for_each(|(key, value)| self.0.add(key, value, Location::Default));
            }
        }
        client::own_connector(&mut self.0, &stores[0])
    }

    /// Whether the client presents a certificate.
    pub(crate) fn has_certificate(&mut self) -> bool {
        client::key_store(&mut self.0).location.is_some()
    }

    /// The servers' Kerberos principal. `_HOST` stands for a server's name.
    pub(crate) fn service(&mut self) -> String {
        let principal = self.0.text(PRINCIPAL).map(|setting| setting.value);
        let principal = principal.unwrap_or_else(|| format!("{}/_HOST", self.0.get(SERVICE).value));
        sasl::with_realm(&mut self.0, principal)
    }

    /// The login in the JAAS file, and whether the command line asks for it.
    ///
    /// A file from the environment may be meant for the server. So as in zkCli, it is no error if that one is unusable.
    pub(crate) fn jaas_login(&mut self) -> Result<Option<(Sasl, bool)>, ConfigError> {
        let Some(file) = self.0.text(JAAS_FILE).filter(|_| self.0.flag(USES_SASL)) else { return Ok(None) };
        let (section, service) = (self.0.get(SECTION).value, self.service());
        let is_asked_for = file.place != Location::ClientEnvironment;
        match sasl::client_login(&mut self.0, &section, service) {
            Ok(None) if is_asked_for => Err(file.refuse(
                format!("{} has no section {section}", file.value),
                "add it, or name another with -D sasl.clientconfig=NAME",
            )),
            Err(error) if !is_asked_for => {
                tracing::warn!(target: "client", %error, "cannot use the JAAS file, connecting without SASL");
                Ok(None)
            }
            login => Ok(login?.map(|login| (login, is_asked_for))),
        }
    }

    /// Call this last. It only warns, because zkCli needs properties that mean nothing here.
    pub(crate) fn warn_of_unused(&self, properties: &[(String, String)]) {
        if let Some(setting) = self.0.unused(properties) {
            tracing::warn!(target: "client", key = %setting.key, "the property is unknown, or does not apply");
        }
    }

    /// `java.security.krb5.conf`, if the process must start again to use it.
    pub(crate) fn pending_krb5_conf(&mut self) -> Option<PathBuf> {
        sasl::pending_krb5_conf(&mut self.0)
    }
}
