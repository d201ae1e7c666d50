//! The user names of each connection (Apache's `AuthUtil.getUsers`).
//!
//! Each audit line lists the connection's user names, but only up to a size limit. A name that does not fit is still
//! logged once: in the first line after the client adds that name.
//!
//! The size limit is needed because a connection may have 128 KiB of identities. If every line repeated them all, tiny
//! requests could fill the disk. But every name must be logged at least once. Otherwise a client could hide its real
//! name by adding many other names first.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use zoo_core::pipeline::auth::digest_user;
use zoo_core::replica::message::{ConnectionId, Write};
use zoo_core::wire::acl::Id;

use super::schema::Client;

/// The maximum length, in bytes, of the list of user names that is repeated in every audit line of a connection.
pub(super) const REPEATED_BYTES_MAX: usize = 512;

/// Appended to a list of user names to show that some names were left out.
const OMITTED: &str = "...";

/// Remembers, per connection, which user names have already appeared in the audit log. The map's key is the
/// connection's shard and slot number. When a new connection reuses a slot, it overwrites the old entry, so the map
/// needs no cleanup.
#[derive(Default)]
pub(super) struct Clients(HashMap<(u8, u32), Entry>);

struct Entry {
    connection: ConnectionId,
    /// The identities that have already appeared in an audit line for this connection.
    identities: Arc<[Id<'static>]>,
    client: Arc<Client>,
}

/// The sender of a request, as the audit log shows it.
pub(super) struct Sender {
    /// Describes the client in the first audit line of the request. This description includes every user name of the
    /// client that has not been logged yet.
    pub(super) first: Arc<Client>,
    /// The client's description for the second and later audit lines of a `multi`. It lists only the user names that
    /// fit into `REPEATED_BYTES_MAX`.
    pub(super) further: Arc<Client>,
}

impl Sender {
    /// Describes the sender of a request that might not produce an audit line. The description has only the user names
    /// that fit into `REPEATED_BYTES_MAX`.
    ///
    /// This function does not mark any name as logged, so a name that it leaves out can still appear in a later line.
    pub(super) fn abbreviated(write: &Write) -> Self {
        Self::repeating(describe(write, |_| false))
    }

    fn repeating(client: Arc<Client>) -> Self {
        Self { first: client.clone(), further: client }
    }
}

impl Clients {
    /// Describes the sender of a request that will produce at least one audit line.
    pub(super) fn sender(&mut self, write: &Write) -> Sender {
        let Write { connection, identities, .. } = write;
        let slot = (connection.shard, connection.slot);
        let known = self.0.get(&slot).filter(|known| known.connection == *connection);
        if let Some(known) = known.filter(|known| Arc::ptr_eq(&known.identities, identities)) {
            return Sender::repeating(known.client.clone());
        }
        let logged: BTreeSet<_> = known.iter().flat_map(|known| known.identities.iter()).collect();
        let (first, further) = (describe(write, |id| !logged.contains(id)), describe(write, |_| false));
        self.0.insert(slot, Entry { connection: *connection, identities: identities.clone(), client: further.clone() });
        Sender { first, further }
    }
}

/// Builds the client's description for an audit line. It lists as many user names as fit into [`REPEATED_BYTES_MAX`]. A
/// name for which `is_new` returns true is listed even if it does not fit.
fn describe(write: &Write, is_new: impl Fn(&Id<'static>) -> bool) -> Arc<Client> {
    let (mut names, mut space, mut is_complete) = (Vec::new(), REPEATED_BYTES_MAX, true);
    for (id, claimed) in write.identities.iter().filter_map(|id| Some((id, claimed_name(id)?))) {
        if let Some(rest) = space.checked_sub(claimed.len() + 1) {
            space = rest;
        } else if !is_new(id) {
            is_complete = false;
            continue;
        }
        names.extend(user_name(id));
    }
    if !is_complete {
        names.push(OMITTED);
    }
    let address = write.identities.iter().find(|id| id.scheme == "ip").and_then(|id| id.id.parse().ok());
    Arc::new(Client { session: write.session, address, users: names.join(",") })
}

/// The name, unless it is a secret. Finding that out takes a hash, so ask only for the names that fit.
pub(super) fn user_name<'i>(id: &'i Id<'_>) -> Option<&'i str> {
    claimed_name(id).filter(|_| id.scheme != "digest" || digest_user(&id.id).is_some())
}

fn claimed_name<'i>(id: &'i Id<'_>) -> Option<&'i str> {
    let name = match &*id.scheme {
        // Leave the `super` identity out of the audit record. The record already lists the identity with which the
        // super user logged in.
        "super" => return None,
        // Log only the user name. The part after the colon is the hash of the password.
        "digest" => id.id.split(':').next()?,
        _ => &id.id,
    };
    (!name.is_empty()).then_some(name)
}
