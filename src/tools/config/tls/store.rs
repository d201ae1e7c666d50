//! The settings that locate and unlock a key store or trust store.

use std::fs;
use std::path::Path;

use crate::config::error::ConfigError;
use crate::config::secret::Secret;
use crate::config::settings::{Setting, Settings};
use crate::config::stores::{self, Purpose, Store, StoreType};

/// The keys of a store: `location`, `password`, `passwordPath` and `type`.
pub(in crate::config) type StoreKeys = [&'static str; 4];

/// The settings of a key store or trust store.
pub(in crate::config) struct StoreSettings {
    /// The name of the configuration key that sets `location`, for error messages.
    pub(super) location_key: &'static str,
    pub(in crate::config) location: Option<Setting>,
    password: Option<Setting>,
    password_path: Option<Setting>,
    kind: Option<Setting>,
}

impl StoreSettings {
    pub(in crate::config) fn read(
        settings: &mut Settings,
        [location, password, password_path, kind]: StoreKeys,
    ) -> Self {
        let mut given = |key| settings.text(key).filter(|setting| !setting.value.is_empty());
        Self {
            location_key: location,
            location: given(location),
            password: given(password),
            password_path: given(password_path),
            kind: given(kind),
        }
    }

    /// The files that [`load`](Self::load) reads.
    pub(super) fn files(&self) -> impl Iterator<Item = &Path> {
        self.location.iter().chain(&self.password_path).map(|setting| Path::new(&setting.value))
    }

    pub(in crate::config) fn load(&self, location: &Setting, purpose: Purpose) -> Result<Store, ConfigError> {
        let kind =
            StoreType::of(self.kind.as_ref().map(|kind| kind.value.as_str()), &location.value).map_err(|problem| {
                self.kind.as_ref().unwrap_or(location).refuse(problem, "set the store type: JKS, PEM or PKCS12")
            })?;
        let password = self.password()?;
        stores::read(Path::new(&location.value), kind, &password.0, purpose).map_err(|error| {
            location.refuse(format!("{}: {error}", location.value), "fix the store, or use another one")
        })
    }

    /// Returns the store's password. A password file takes precedence over a password given directly in the
    /// configuration (`X509Util.getPasswordFromConfigPropertyOrFile`).
    pub(in crate::config) fn password(&self) -> Result<Secret, ConfigError> {
        let Some(path) = &self.password_path else {
            return Ok(Secret(self.password.as_ref().map(|setting| setting.value.clone()).unwrap_or_default()));
        };
        let text = fs::read_to_string(&path.value).map_err(|error| {
            path.refuse(format!("{} cannot be read: {error}", path.value), "use a file that contains only the password")
        })?;
        Ok(Secret(text.strip_suffix('\n').map_or(text.as_str(), |text| text).to_owned()))
    }
}
