//! Chooses a server's key exchange: the hybrid post-quantum one if the client lists it, and else the client's first.
//!
//! A client sends a key share for its first group, so that choice needs no second hello. rustls by itself would rank
//! P-384 above X25519, and has no setting for that. But it shows each hello to the resolver of certificates, and then asks
//! each group whether it is usable, within one call. So the resolver notes the choice, and the other groups decline.

use std::cell::Cell;
use std::sync::{Arc, LazyLock};

use rustls::crypto::{ActiveKeyExchange, SupportedKxGroup};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{Error, NamedGroup, ProtocolVersion};

use super::crypto;

const HYBRID: NamedGroup = NamedGroup::X25519MLKEM768;

thread_local! {
    /// The first curve that we support in the hello that this thread is processing.
    static FIRST_CURVE: Cell<Option<NamedGroup>> = const { Cell::new(None) };
}

/// The groups of a server whose resolver is [`NotingChoice`].
pub(super) fn server_groups() -> &'static [&'static dyn SupportedKxGroup] {
    static GROUPS: LazyLock<Vec<&dyn SupportedKxGroup>> = LazyLock::new(|| {
        let for_server = |group: &'static dyn SupportedKxGroup| -> &'static dyn SupportedKxGroup {
            if group.name() == HYBRID { group } else { Box::leak(Box::new(Curve(group))) }
        };
        crypto::provider().kx_groups.into_iter().map(for_server).collect()
    });
    &GROUPS
}

/// A resolver of certificates that also notes the client's first curve.
#[derive(Debug)]
pub(super) struct NotingChoice<R>(pub(super) R);

impl<R: ResolvesServerCert> ResolvesServerCert for NotingChoice<R> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_curve = |name: &NamedGroup| *name != HYBRID && server_groups().iter().any(|it| it.name() == *name);
        FIRST_CURVE.set(hello.named_groups().unwrap_or_default().iter().copied().find(is_curve));
        self.0.resolve(hello)
    }
}

/// A group that is usable only as the client's first curve.
#[derive(Debug)]
struct Curve(&'static dyn SupportedKxGroup);

impl SupportedKxGroup for Curve {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        self.0.start()
    }

    fn name(&self) -> NamedGroup {
        self.0.name()
    }

    fn usable_for_version(&self, _: ProtocolVersion) -> bool {
        FIRST_CURVE.get().is_none_or(|first| first == self.name())
    }
}
