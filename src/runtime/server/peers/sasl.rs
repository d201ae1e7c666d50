//! SASL between servers, like Apache's `SaslQuorumAuthLearner` and `SaslQuorumAuthServer`. It only authenticates: later
//! traffic is neither signed nor encrypted.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;

use zoo_core::pipeline::auth::digest_md5::{self, DigestMd5, NONCE_BYTES, Service, Step, Users};
use zoo_core::time::Instant;

use super::channel::Channel;
use super::view::PeerView;
use crate::os::executor::workers::Workers;
use crate::os::executor::{sleep, timeout};
use crate::os::net::kerberos::{Accepted, Acceptor, Initiator, Login, TOKEN_BYTES_MAX};
use crate::os::{clock, process};
use crate::server::guesses::{Attempt, Guesses};
use crate::server::peer_sasl::{Check, PeerSasl, Proof, authorize, with_host};

/// A `QuorumAuthPacket` has this magic, a status, the length of its token and the token.
const MAGIC: [u8; 8] = [0x5f, 0x24, 0x35, 0x01, 0x35, 0x01, 0xed, 0xcc];
const HEADER_LEN: usize = 16;
const IN_PROGRESS: i32 = 0;
const SUCCESS: i32 = 1;
const ERROR: i32 = -1;

pub(super) struct Sasl {
    options: PeerSasl,
    view: Rc<PeerView>,
    /// Separate threads, so that a KDC that hangs does not delay the dialers that already have a ticket.
    dialing: Rc<Workers>,
    accepting: Rc<Workers>,
    /// Separate limits, so that no guesser at another address delays a member, not even one in its IPv6 network.
    member_guesses: Arc<Guesses>,
    other_guesses: Arc<Guesses>,
}

impl Sasl {
    pub(super) fn new(options: PeerSasl, view: Rc<PeerView>) -> Self {
        let (dialing, accepting) = (Workers::new("zoo-kdc", 1), Workers::new("zoo-kerberos", 1));
        Self { options, view, dialing, accepting, member_guesses: Arc::default(), other_guesses: Arc::default() }
    }

    /// The dialer's part. It succeeds only if the acceptor has proved its identity too.
    pub(super) async fn prove(&self, channel: &Channel, host: &str) -> io::Result<()> {
        match &self.options.proof {
            None => Ok(()),
            Some(Proof::Password(account)) => {
                let account = account.get();
                let who = format!("the user {:?}", account.user);
                let challenge = ask(channel, &[], IN_PROGRESS, &who).await?;
                let (response, proof) =
                    account.respond(Service::QUORUM, &challenge, process::random_bytes()).map_err(denied)?;
                if ask(channel, &response, SUCCESS, &who).await? == proof {
                    return Ok(());
                }
                Err(denied(format!("expected proof that the peer knows the password of {who}, found a wrong rspauth")))
            }
            Some(Proof::Ticket { login, service }) => {
                let (login, service) = (login.clone(), with_host(service, &self.principal_host(host)));
                let who = format!("the ticket for {service}");
                let started = self.dialing.run(move || Initiator::start(&login, &service)).await?;
                let (initiator, token) = started.map_err(|error| denied(format!("cannot get {who}: {error}")))?;
                let offer = ask(channel, &token, IN_PROGRESS, &who).await?;
                ask(channel, &initiator.choose(&offer).map_err(denied)?, SUCCESS, &who).await.map(drop)
            }
        }
    }

    /// The host in the principal of the member at `host`. Apache takes the last of a member's addresses.
    fn principal_host(&self, host: &str) -> String {
        let mut members = self.view.members().into_iter().filter_map(|id| self.view.member(id));
        let member = members.find(|member| member.addresses.iter().any(|address| address.quorum.host == host));
        member.as_ref().and_then(|member| member.addresses.last()).map_or(host, |last| &last.quorum.host).to_lowercase()
    }

    /// The acceptor's part. `is_at_member` says whether the dialer has a member's address.
    pub(super) async fn check(&self, channel: &Channel, is_at_member: bool, deadline: Instant) -> io::Result<()> {
        if !self.options.is_required && !is_requested(channel, deadline).await {
            return Ok(());
        }
        let guesses = if is_at_member { &self.member_guesses } else { &self.other_guesses };
        let result = match &self.options.check {
            Check::Password(users) => check_password(channel, &users.get(), guesses, deadline).await,
            Check::Ticket { login, own } => self.check_ticket(channel, login, own).await,
        };
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            // The rejection matters more than a failure to report it.
            let _ = send(channel, ERROR, Some(&[])).await;
        }
        result
    }

    async fn check_ticket(&self, channel: &Channel, login: &Login, own: &[String]) -> io::Result<()> {
        let mut acceptor = Acceptor::default();
        loop {
            let (token, keys) = (receive(channel).await?.1, login.clone());
            let step = self.accepting.run(move || acceptor.step(&keys, &token)).await?;
            let service = login.principal.as_deref().unwrap_or_default();
            match step.map_err(|error| denied(format!("expected a valid ticket for {service}, found: {error}")))? {
                Accepted::Challenge(next, challenge) => {
                    acceptor = next;
                    send(channel, IN_PROGRESS, Some(&challenge)).await?;
                }
                Accepted::Proved { principal, authzid } => {
                    if !authzid.is_empty() && authzid != principal.as_bytes() {
                        let found = String::from_utf8_lossy(&authzid[..authzid.len().min(256)]);
                        return Err(denied(format!("expected the authzid {principal:?}, found {found:?}")));
                    }
                    authorize(&principal, own, &self.view.hosts()).map_err(denied)?;
                    return send(channel, SUCCESS, None).await;
                }
            }
        }
    }
}

/// Whether the dialer starts SASL. Its first byte tells. A dialer without SASL may also close or stay silent.
async fn is_requested(channel: &Channel, deadline: Instant) -> bool {
    let mut bytes = Vec::new();
    // A failed connection fails again at the next read.
    let _ = timeout(deadline.since(clock::now()) / 2, channel.read(&mut bytes)).await;
    let is_sasl = bytes.first() == MAGIC.first();
    channel.unread(bytes);
    is_sasl
}

async fn check_password(channel: &Channel, users: &Users, guesses: &Arc<Guesses>, deadline: Instant) -> io::Result<()> {
    let (mut exchange, mut ticket) = (DigestMd5::default(), None);
    loop {
        let token = receive(channel).await?.1;
        if matches!(exchange, DigestMd5::Challenged(_)) {
            // The other half of the time is left for the rest of the handshake, whose deadline the dialer has too.
            let now = clock::now();
            let place = guesses.admit(channel.peer().ip(), &Attempt::peer(), now, deadline.since(now) / 2);
            let wait = ticket.insert(place.ok_or_else(|| io::Error::other("too many passwords tried"))?).wait(now);
            if !wait.is_zero() {
                sleep(wait).await;
            }
        }
        match exchange.evaluate_for(Service::QUORUM, &token, users, process::random_bytes::<NONCE_BYTES>) {
            Ok(Step::Challenge(challenge)) => send(channel, IN_PROGRESS, Some(&challenge)).await?,
            Ok(Step::Proved { token, .. }) => {
                if let Some(ticket) = ticket {
                    ticket.succeeded();
                }
                return send(channel, SUCCESS, Some(&token)).await;
            }
            Err(refused) => {
                let user = digest_md5::claimed_user(&token).unwrap_or_default();
                return Err(denied(format!(
                    "expected the password of one of the users {users}, found the user {user:?}: {refused}"
                )));
            }
        }
    }
}

/// Sends the dialer's token, and returns the token of the answer, which must have the status `expected`.
async fn ask(channel: &Channel, token: &[u8], expected: i32, who: &str) -> io::Result<Vec<u8>> {
    send(channel, IN_PROGRESS, Some(token)).await?;
    match receive(channel).await {
        Ok((status, token)) if status == expected => Ok(token),
        Ok((ERROR, _)) => Err(denied(format!("the peer has rejected {who}; its log says why"))),
        Ok((status, _)) => Err(denied(format!("expected the SASL status {expected}, found {status}"))),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
            Err(denied("expected a SASL answer, found a closed connection; check the peer's quorum.auth.enableSasl"))
        }
        Err(error) => Err(error),
    }
}

async fn send(channel: &Channel, status: i32, token: Option<&[u8]>) -> io::Result<()> {
    let len = token.map_or(-1, |token| token.len() as i32);
    let packet = [&MAGIC[..], &status.to_be_bytes(), &len.to_be_bytes(), token.unwrap_or_default()].concat();
    channel.write_all(&packet).await
}

/// Returns the status and the token of the next packet. Later bytes stay in `channel`.
async fn receive(channel: &Channel) -> io::Result<(i32, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        if channel.read(&mut bytes).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if !bytes.iter().zip(MAGIC).all(|(byte, magic)| *byte == magic) {
            return Err(denied("expected SASL, found another message; check the peer's quorum.auth.* settings"));
        }
        let Some(header) = bytes.first_chunk::<HEADER_LEN>() else { continue };
        let [status, len] = [2, 3].map(|field| i32::from_be_bytes(header.as_chunks().0[field]));
        let len = usize::try_from(len).unwrap_or(0);
        if len > TOKEN_BYTES_MAX {
            return Err(denied(format!("expected a SASL token of at most {TOKEN_BYTES_MAX} bytes, found {len}")));
        }
        if bytes.len() >= HEADER_LEN + len {
            channel.unread(bytes.split_off(HEADER_LEN + len));
            return Ok((status, bytes.split_off(HEADER_LEN)));
        }
    }
}

fn denied(problem: impl Display) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, problem.to_string())
}
