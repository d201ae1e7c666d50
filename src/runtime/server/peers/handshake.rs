//! TLS handshakes between servers. Signatures and certificate chains take milliseconds, so helper threads process them.
//! Dialing has its own thread, which a flood of incoming handshakes cannot occupy.

use std::io::{self, ErrorKind};
use std::rc::Rc;

use zoo_core::quorum::HostPort;

use super::channel::Channel;
use super::host_check::HostCheck;
use super::view::PeerView;
use crate::os::executor::timeout;
use crate::os::executor::workers::Workers;
use crate::os::net::resolver::Resolver;
use crate::server::peer_tls::{NameChecks, PeerTls};
use crate::tls::trust::naming_certificate;
use crate::tls::{Session, TLS_HANDSHAKE};

pub(super) struct Handshakes {
    options: PeerTls,
    hosts: HostCheck,
    dialing: Rc<Workers>,
    accepting: Rc<Workers>,
}

impl Handshakes {
    pub(super) fn new(options: PeerTls, view: Rc<PeerView>, resolver: Rc<Resolver>) -> Self {
        Self {
            hosts: HostCheck::new(view, resolver, options.allows_reverse_lookup),
            options,
            dialing: Workers::new("zoo-tls-dial", 1),
            accepting: Workers::new("zoo-tls-accept", 1),
        }
    }

    /// Secures a connection that this server has opened to `host`, if it dials with TLS.
    pub(super) async fn dial(&self, channel: &mut Channel, host: &HostPort) -> io::Result<()> {
        if !self.options.mode.dials_with_tls() {
            return Ok(());
        }
        let session = Session::connect(&self.options.connector, &host.host).map_err(rejected)?;
        let (session, received) = exchange(&self.dialing, session, channel).await?;
        if self.options.name_checks != NameChecks::None {
            self.hosts.check(&session, channel.peer(), Some(host)).await.map_err(|problem| {
                rejected(format!("{problem}; fix the certificate, or set ssl.quorum.hostnameVerification=false"))
            })?;
        }
        channel.secure(session);
        channel.unread(received);
        Ok(())
    }

    /// Whether the dialer begins with TLS. Its first byte tells, and stays in `channel`. Fails if TLS is required, and
    /// the dialer does not begin with it.
    pub(super) async fn is_requested(&self, channel: &Channel) -> io::Result<bool> {
        let mut bytes = Vec::new();
        let read = timeout(self.options.detection_timeout, channel.read(&mut bytes)).await.transpose()?;
        let first = bytes.first().copied();
        channel.unread(bytes);
        match (first, read) {
            (Some(TLS_HANDSHAKE), _) => Ok(true),
            (None, Some(_)) => Err(ErrorKind::UnexpectedEof.into()),
            _ if self.options.mode.accepts_plaintext() => Ok(false),
            (None, None) => Err(ErrorKind::TimedOut.into()),
            (Some(_), _) => Err(rejected("expected TLS, found plaintext; set sslQuorum=true on the peer".to_owned())),
        }
    }

    /// Secures a connection that a peer has opened.
    pub(super) async fn accept(&self, channel: &mut Channel) -> io::Result<()> {
        let (session, received) = exchange(&self.accepting, Session::new(&self.options.acceptor), channel).await?;
        // Without a certificate, the handshake succeeds only if `ssl.quorum.clientAuth` allows that.
        if self.options.name_checks == NameChecks::Both && session.peer_certificate().is_some() {
            self.hosts.check(&session, channel.peer(), None).await.map_err(|problem| {
                rejected(format!(
                    "{problem}; fix the certificate or DNS, or set ssl.quorum.clientHostnameVerification=false \
                     (ssl.quorum.hostnameVerification=false turns off both directions)"
                ))
            })?;
        }
        channel.secure(session);
        channel.unread(received);
        Ok(())
    }
}

/// Completes a handshake over a plaintext channel. Also returns the data that came with the peer's last message.
async fn exchange(workers: &Workers, mut session: Session, channel: &Channel) -> io::Result<(Session, Vec<u8>)> {
    let (mut plaintext, mut outcome) = (Vec::new(), Ok(()));
    loop {
        // After a failure, these records tell the peer why.
        let mut records = Vec::new();
        session.unsent(&mut records);
        let written = channel.write_all(&records).await;
        outcome.map_err(rejected).and(written)?;
        if !session.is_handshaking() {
            return Ok((session, plaintext));
        }
        records.clear();
        if channel.read(&mut records).await? == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the peer ended the TLS handshake: see its log"));
        }
        let step = move || {
            let outcome = naming_certificate(|| session.decrypt(&records, &mut plaintext)).map(drop);
            (session, plaintext, outcome)
        };
        let stepped = workers.run(step).await?;
        session = stepped.0;
        plaintext = stepped.1;
        outcome = stepped.2;
    }
}

fn rejected(problem: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, problem)
}
