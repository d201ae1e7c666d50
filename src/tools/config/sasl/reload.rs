//! Keeps the passwords of the JAAS file up to date. They apply to new logins.
//!
//! The clients' section and the members' sections are reloaded separately, so that a slip in one does not keep a leaked
//! password of the other alive.

use std::fs;
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_core::time::Instant;
use zoo_runtime::admin::credentials::CredentialStatus;
use zoo_runtime::server::options::{Options, SaslOptions};
use zoo_runtime::server::peer_sasl::{Check, PeerSasl, Proof, check_own_password};

use super::{JAAS_FILE, Jaas, clients, java_path, peers};
use crate::config::credentials::{Credential, Monitors};
use crate::config::error::ConfigError;
use crate::config::settings::Settings;

/// The hash of the file's contents, or `None` if it cannot be read.
type Fingerprint = Option<[u8; 32]>;

/// Why a part of the file is not in use.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    #[error("{0}")]
    Inconsistent(String),
    #[error("a section was added or removed, or its Kerberos login has changed, which needs a restart")]
    NeedsRestart,
}

struct Reloader {
    settings: Settings,
    path: PathBuf,
    clients: Option<SaslOptions>,
    peers: Option<PeerSasl>,
    /// The file at the last attempt to load it. There is none at first, because the file may have changed since the start.
    tried: Option<Fingerprint>,
    /// The file at the last poll.
    seen: Option<Fingerprint>,
    is_refused: bool,
}

/// Call this after [`read`](super::read).
pub(in crate::config) fn watch_passwords(settings: &mut Settings, options: &Options, monitors: &mut Monitors) {
    let clients = options.shard.sasl.clone();
    let peers = options.ensemble.as_ref().and_then(|ensemble| ensemble.peers.sasl.clone());
    let Some(file) = settings.text(JAAS_FILE).filter(|_| clients.is_some() || peers.is_some()) else { return };
    let path = java_path(&file.value);
    let reloader =
        Reloader { settings: settings.clone(), path, clients, peers, tried: None, seen: None, is_refused: false };
    monitors.add("jaas", false, reloader);
}

impl Reloader {
    fn load(&self) -> Vec<Result<bool, Refusal>> {
        let settings = &mut self.settings.clone();
        match Jaas::read(settings, false) {
            Ok(jaas) => vec![self.load_clients(settings, jaas.as_ref()), self.load_peers(settings, jaas.as_ref())],
            Err(error) => vec![Err(error.into())],
        }
    }

    /// Returns whether a password has changed.
    fn load_clients(&self, settings: &mut Settings, jaas: Option<&Jaas>) -> Result<bool, Refusal> {
        let Some(current) = &self.clients else { return Ok(false) };
        match (clients(settings, jaas)?, &current.kerberos) {
            ((Some(passwords), _), None) => {
                let users = Users::new(passwords);
                let has_changed = users != current.users.get();
                current.users.set(users);
                Ok(has_changed)
            }
            ((_, Some(login)), Some(before)) if login == *before => Ok(false),
            _ => Err(Refusal::NeedsRestart),
        }
    }

    /// Returns whether a password has changed.
    fn load_peers(&self, settings: &mut Settings, jaas: Option<&Jaas>) -> Result<bool, Refusal> {
        let Some(current) = &self.peers else { return Ok(false) };
        let newer = peers(settings, jaas, true)?.expect("the settings that turn it on have not changed");
        let accounts = match (&current.proof, &newer.proof) {
            (Some(Proof::Password(current)), Some(Proof::Password(newer))) => Some((current, newer.get())),
            (Some(Proof::Ticket { login, .. }), Some(Proof::Ticket { login: newer, .. })) if login == newer => None,
            (None, None) => None,
            _ => return Err(Refusal::NeedsRestart),
        };
        let users = match (&current.check, &newer.check) {
            (Check::Password(current), Check::Password(newer)) => Some((current, newer.get())),
            (Check::Ticket { login, .. }, Check::Ticket { login: newer, .. }) if login == newer => None,
            _ => return Err(Refusal::NeedsRestart),
        };
        if let (Some((_, account)), Some((_, users))) = (&accounts, &users) {
            check_own_password(account, users).map_err(Refusal::Inconsistent)?;
        }
        let mut has_changed = false;
        if let Some((current, newer)) = accounts {
            has_changed |= current.get() != newer;
            current.set(newer);
        }
        if let Some((current, newer)) = users {
            has_changed |= current.get() != newer;
            current.set(newer);
        }
        Ok(has_changed)
    }
}

impl Credential for Reloader {
    fn refresh(&mut self, _: Instant) -> CredentialStatus {
        let file = Some(fs::read(&self.path).ok().map(|bytes| Sha256::digest(bytes).into()));
        // The file counts only if two polls agree. A half-written one may be valid, and lack a section.
        let is_settled = std::mem::replace(&mut self.seen, file) == file;
        if is_settled && std::mem::replace(&mut self.tried, file) != file {
            let results = self.load();
            let path = self.path.display();
            if results.iter().any(|result| matches!(result, Ok(true))) {
                tracing::info!(target: "server", file = %path, "reloaded passwords");
            }
            for error in results.iter().filter_map(|result| result.as_ref().err()) {
                tracing::warn!(target: "server", file = %path, %error, "cannot reload passwords, keeping the old ones");
            }
            self.is_refused = results.iter().any(Result::is_err);
        }
        CredentialStatus { is_reload_refused: self.is_refused, ..CredentialStatus::default() }
    }
}
