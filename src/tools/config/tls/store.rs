//! The settings that locate and unlock a key store or trust store.

use std::path::Path;

use rustls::pki_types::CertificateDer;

use super::stores::{self, Purpose, Store, StoreError, StoreType};
use crate::config::error::ConfigError;
use crate::config::key::Key;
use crate::config::notices::NoticeKind;
use crate::config::settings::{Setting, Settings};
use crate::text_file::{self, Charset};

/// The files that hold the system's trusted certificates on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_TRUST: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The system's trusted certificates, and their file. They stand in for Java's default trust store.
pub(super) fn system_trust() -> Option<(Vec<CertificateDer<'static>>, &'static str)> {
    let read = |path| Some((stores::read(Path::new(path), StoreType::Pem, "", Purpose::Trust).ok()?.trusted, path));
    SYSTEM_TRUST.into_iter().find_map(read)
}

/// The keys of a store.
#[derive(Clone, Copy)]
pub(in crate::config) struct StoreKeys {
    pub(in crate::config) location: Key,
    pub(super) password: Key,
    pub(super) password_path: Key,
    pub(super) kind: Key,
}

impl StoreKeys {
    pub(super) const fn all(self) -> [Key; 4] {
        [self.location, self.password, self.password_path, self.kind]
    }
}

/// The settings of a key store or trust store.
#[derive(Clone)]
pub(in crate::config) struct StoreSettings {
    /// The name of the configuration key that sets `location`, for error messages.
    pub(super) location_key: &'static str,
    pub(in crate::config) location: Option<Setting>,
    password: Option<Setting>,
    password_path: Option<Setting>,
    kind: Option<Setting>,
}

impl StoreSettings {
    pub(in crate::config) fn read(settings: &mut Settings, keys: StoreKeys) -> Self {
        let [location, password, password_path, kind] =
            keys.all().map(|key| settings.text(key).filter(|setting| !setting.value.is_empty()));
        Self { location_key: keys.location.name, location, password, password_path, kind }
    }

    /// Reads a store that only replaces another one. Without a location, its other keys have no effect.
    pub(super) fn read_optional(settings: &mut Settings, keys: StoreKeys) -> Option<Self> {
        let store = Self::read(settings, keys);
        if store.location.is_some() {
            return Some(store);
        }
        for setting in [&store.password, &store.password_path, &store.kind].into_iter().flatten() {
            // Several ports read the same keys.
            settings.notices.retain(|notice| notice.key != setting.key);
            settings.notice(NoticeKind::Different, setting, format!("ignored without {}", store.location_key));
        }
        None
    }

    /// The files that [`load`](Self::load) reads.
    pub(super) fn files(&self) -> impl Iterator<Item = &Path> {
        self.location.iter().chain(&self.password_path).map(|setting| Path::new(&setting.value))
    }

    pub(super) fn load(&self, location: &Setting, purpose: Purpose) -> Result<Store, ConfigError> {
        let kind =
            StoreType::of(self.kind.as_ref().map(|kind| kind.value.as_str()), &location.value).map_err(|problem| {
                self.kind.as_ref().unwrap_or(location).refuse(problem, "set the store type: JKS, PEM or PKCS12")
            })?;
        let password = self.password()?;
        stores::read(Path::new(&location.value), kind, &password, purpose).map_err(|error| {
            let advice = match (&error, text_file::slip(&password)) {
                (StoreError::Password, Some(slip)) => format!("check the password, which has {slip}"),
                _ => "fix the store, or use another one".to_owned(),
            };
            location.refuse(format!("{}: {error}", location.value), advice)
        })
    }

    /// Returns the store's password. A password file takes precedence over a password given directly in the
    /// configuration (`X509Util.getPasswordFromConfigPropertyOrFile`).
    pub(in crate::config) fn password(&self) -> Result<String, ConfigError> {
        let Some(path) = &self.password_path else {
            return Ok(self.password.as_ref().map(|setting| setting.value.clone()).unwrap_or_default());
        };
        let text = text_file::read(Path::new(&path.value), Charset::Utf8).map_err(|error| {
            // The operator may have written the password itself.
            let file = if path.value.starts_with('/') { &path.value } else { "the file" };
            path.refuse(format!("{file} cannot be read: {error}"), "use a file that contains only the password")
        })?;
        Ok(text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(&text).to_owned())
    }
}
