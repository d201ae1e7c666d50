//! The SASL mechanism GSSAPI (RFC 4752), without a security layer. All calls may block.
//!
//! ```text
//!  initiator: AP-REQ ─▶ acceptor: [AP-REP ─▶ initiator: empty ─▶ acceptor:] offer ─▶ initiator: choice
//! ```

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::LazyLock;

use rustix::fs::{MemfdFlags, memfd_create};

use super::gssapi::{self, Context, Credential, Usage};
pub use super::gssapi::{KerberosError, check_installed};

/// The maximum length of a token. Tickets of Active Directory list the user's groups, and reach 48,000 bytes.
pub const TOKEN_BYTES_MAX: usize = 1 << 16;

/// The bit for "no security layer" in the first byte of the offer and of the choice.
const NO_LAYER: u8 = 1;

/// A principal, and where its keys or tickets are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Login {
    /// `None` means the principal of the ticket cache.
    pub principal: Option<String>,
    /// The keytab. It is read at each use, so its keys can be rotated. Tickets from it are renewed when needed.
    pub keytab: Option<String>,
    /// The ticket cache of an initiator without a keytab. `None` means the user's default.
    pub cache: Option<String>,
}

impl Login {
    /// Checks that the keytab has a key of the principal. This needs no KDC.
    ///
    /// # Errors
    /// If it has none, or cannot be read.
    pub fn check_keytab(&self) -> Result<(), KerberosError> {
        self.keys().map(drop)
    }

    /// The seconds until the login's tickets expire.
    ///
    /// # Errors
    /// If it has none.
    pub fn lifetime(&self) -> Result<u32, KerberosError> {
        self.tickets()?.lifetime()
    }

    fn keys(&self) -> Result<Credential, KerberosError> {
        let acquire = |replay_cache: Option<&str>| {
            let keytab = self.keytab.as_deref().map(|keytab| (c"keytab", keytab));
            let store: Vec<_> = keytab.into_iter().chain(replay_cache.map(|name| (c"rcache", name))).collect();
            Credential::acquire(self.principal.as_deref(), Usage::Accept, &store)
        };
        // Before version 1.18, the library lacks this kind of cache.
        acquire(replay_cache()).or_else(|_| acquire(None))
    }

    fn tickets(&self) -> Result<Credential, KerberosError> {
        let principal = self.principal.as_deref();
        let Some(keytab) = self.keytab.as_deref() else {
            let store = self.cache.as_deref().map(|cache| (c"ccache", cache));
            return Credential::acquire(principal, Usage::Initiate, store.as_slice());
        };
        // The cache outlives the credential, so its tickets bridge an outage of the KDC.
        let cache = format!("MEMORY:zoo-{}", principal.unwrap_or_default());
        Credential::acquire(principal, Usage::Initiate, &[(c"client_keytab", keytab), (c"ccache", &cache)])
    }
}

/// The name of a replay cache in this process's memory, as Java has. The library's own needs a writable `/var/tmp`, which
/// a container with a read-only root lacks. `None` without `/proc`.
fn replay_cache() -> Option<&'static str> {
    static CACHE: LazyLock<Option<(OwnedFd, String)>> = LazyLock::new(|| {
        let file = memfd_create("kerberos-replays", MemfdFlags::CLOEXEC).ok()?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        File::open(&path).ok()?;
        Some((file, format!("file2:{path}")))
    });
    CACHE.as_ref().map(|(_, name)| name.as_str())
}

/// The default realm of the Kerberos configuration. `None` if it has none, or if Kerberos is not installed.
pub fn default_realm() -> Option<String> {
    let principal = gssapi::canonicalize("any").ok()?;
    principal.split_once('@').map(|(_, realm)| realm.to_owned())
}

/// The side that has sent its ticket, and waits for the offer.
pub struct Initiator(Context);

impl Initiator {
    /// Gets a ticket for `service`, and returns the first token. A service without a realm is in the login's realm.
    ///
    /// # Errors
    /// If there is no ticket, and the KDC gives none.
    pub fn start(login: &Login, service: &str) -> Result<(Self, Vec<u8>), KerberosError> {
        let tickets = login.tickets()?;
        let service = match tickets.principal()?.rsplit_once('@') {
            Some((_, realm)) if !service.contains('@') => format!("{service}@{realm}"),
            _ => service.to_owned(),
        };
        Context::initiate(&tickets, &service).map(|(context, token)| (Self(context), token))
    }

    /// Verifies the offer, which proves that the acceptor has the service's key. Returns the last token. Never blocks.
    ///
    /// # Errors
    /// If the offer is forged, or demands a security layer.
    pub fn choose(self, offer: &[u8]) -> Result<Vec<u8>, KerberosError> {
        match self.0.verify(offer)?[..] {
            [layers, _, _, _] if layers & NO_LAYER != 0 => self.0.wrap(&[NO_LAYER, 0, 0, 0]),
            _ => Err(KerberosError("expected an offer without a security layer, found another".to_owned())),
        }
    }
}

/// The side that checks a ticket. The default value waits for the first token.
#[derive(Debug, Default)]
pub struct Acceptor(Option<Established>);

#[derive(Debug)]
struct Established {
    context: Context,
    principal: String,
    has_offered: bool,
}

/// The result of a token.
pub enum Accepted {
    /// Send this token, and give the answer to this acceptor.
    Challenge(Acceptor, Vec<u8>),
    /// The peer has proved to be `principal`.
    Proved {
        /// The full principal of the ticket.
        principal: String,
        /// The identity that the peer asks for. Nothing proves it, so it must never select an identity.
        authzid: Vec<u8>,
    },
}

impl Acceptor {
    /// Processes the peer's next token.
    ///
    /// # Errors
    /// If the token is invalid, replayed, or for another principal than that of `login`.
    pub fn step(self, login: &Login, token: &[u8]) -> Result<Accepted, KerberosError> {
        let mut state = match self.0 {
            Some(state) => state,
            None if token.is_empty() => {
                return Err(KerberosError("expected a Kerberos ticket, found the start of DIGEST-MD5".to_owned()));
            }
            None => {
                let (context, principal, reply) = Context::accept(&login.keys()?, token)?;
                let state = Established { context, principal, has_offered: false };
                if !reply.is_empty() {
                    return Ok(Accepted::Challenge(Self(Some(state)), reply));
                }
                state
            }
        };
        if !state.has_offered {
            state.has_offered = true;
            // Java's offer has a buffer size of 65536, although no layer uses it.
            let offer = state.context.wrap(&[NO_LAYER, 1, 0, 0])?;
            return Ok(Accepted::Challenge(Self(Some(state)), offer));
        }
        match &state.context.verify(token)?[..] {
            [NO_LAYER, _, _, _, authzid @ ..] => {
                Ok(Accepted::Proved { principal: state.principal, authzid: authzid.to_vec() })
            }
            _ => Err(KerberosError("expected the choice of no security layer, found another".to_owned())),
        }
    }
}
