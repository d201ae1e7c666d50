//! The state of a client's SASL exchange.

use zoo_core::pipeline::auth::digest_md5::DigestMd5;
use zoo_core::wire::header::Xid;

use crate::rt::kerberos::Acceptor;

#[derive(Debug)]
pub(super) enum Exchange {
    Digest(DigestMd5),
    /// GSSAPI waits for the client's next token.
    Kerberos(Acceptor),
    /// The token of this request waits for a helper thread.
    Pending(Acceptor, Xid, Vec<u8>),
    /// A connection gets only one attempt.
    Over,
}
