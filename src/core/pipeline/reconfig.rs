//! Turns a `reconfig` request into the transaction that changes the ensemble's membership.
//!
//! A `reconfig` is a normal write to `/zookeeper/config`, except that its zxid becomes the configuration version.
//! Before the pipeline processes the request, the replica tells it the current members and which servers are in sync
//! ([`Pipeline::set_quorum`]). Afterwards, the replica fetches the new configuration from the pipeline
//! ([`Pipeline::take_reconfigured`]).
//!
//! The pipeline runs its checks in the same order as Apache's `PrepRequestProcessor`, because that order determines
//! which error a client sees.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::path::CONFIG_PATH;
use super::prep::Prep;
use super::{Done, Pipeline, Request, Sink, stat_of};
use crate::ids::{ServerId, Zxid};
use crate::quorum::{Change, ChangeRefused, ChangeRules, Membership};
use crate::text;
use crate::time::WallTime;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::{Put, Reader};
use crate::wire::op::OpCode;
use crate::wire::request::ReconfigRequest;
use crate::wire::response::{put_header_reply, put_reply};
use crate::wire::txn::Txn;

/// The leader's view of the ensemble at the time of a `reconfig` request.
#[derive(Clone, Debug)]
pub struct QuorumView {
    /// The newest configuration that was proposed.
    pub newest: Arc<Membership>,
    /// Whether `newest` is still uncommitted.
    pub is_pending: bool,
    /// The servers that would acknowledge a proposal now, including the leader.
    pub synced: BTreeSet<ServerId>,
    /// The constraints on any new configuration.
    pub rules: ChangeRules,
}

impl Pipeline {
    /// Gives the pipeline the leader's current view of the ensemble. The leader must call this before it processes a
    /// `reconfig`.
    pub fn set_quorum(&mut self, view: QuorumView) {
        self.quorum = Some(view);
    }

    /// The configuration that the last transaction proposes, if it was a `reconfig`.
    pub const fn take_reconfigured(&mut self) -> Option<Arc<Membership>> {
        self.reconfigured.take()
    }

    /// The configuration that the last request has asked for, if it has failed only because too few of its servers are
    /// synchronized.
    pub const fn take_premature(&mut self) -> Option<Box<Membership>> {
        self.premature.take()
    }

    /// See [`Tree::take_replaced_acl`](crate::tree::Tree::take_replaced_acl).
    #[inline]
    pub const fn take_replaced_acl(&mut self) -> Option<crate::tree::ReplacedAcl> {
        self.tree.take_replaced_acl()
    }

    /// See [`Tree::has_had_closed_acl`](crate::tree::Tree::has_had_closed_acl).
    pub const fn has_had_closed_acl(&self) -> bool {
        self.tree.has_had_closed_acl()
    }

    pub(super) fn reconfig(
        &mut self,
        now: WallTime,
        request: &Request<'_>,
        is_awaited: bool,
        sink: &mut Sink<'_>,
    ) -> Done {
        let Ok(wish) = ReconfigRequest::decode(&mut Reader::new(request.body)) else {
            if is_awaited {
                let header = self.next_header(now, request.session, request.xid.0, request.op);
                return self.commit_error_and_reply(header, ErrorCode::MARSHALLING_ERROR, request.xid, sink);
            }
            put_header_reply(sink.reply, request.xid, self.tree.view().zxid(), ErrorCode::MARSHALLING_ERROR);
            return self.unlogged(ErrorCode::MARSHALLING_ERROR);
        };
        let state = self.session_state(request);
        let quorum = self.quorum.take();
        let prep = Prep::new(self.tree.view(), &self.options, request.identities, request.session, state);
        let header = (request.session, request.xid.0);
        let prepared = match (prep.check_reconfig_allowed(), self.ensemble.is_some()) {
            (Err(err), _) => Err((err, None)),
            // A standalone server has nothing to reconfigure.
            (Ok(()), false) => Err((ErrorCode::UNIMPLEMENTED, None)),
            (Ok(()), true) => {
                let quorum = quorum.expect("the leader provides its quorum view before a reconfig is processed");
                // The new configuration's version is the zxid that this transaction will get.
                changed(&quorum, &wish, Zxid(self.zxid.0 + 1)).and_then(|changed| {
                    let access = prep.check_config_acl();
                    if let Err(rejection) = check_synced(&quorum, &changed) {
                        self.premature = access.is_ok().then(|| Box::new(changed));
                        return Err(rejection);
                    }
                    access.map(|()| changed).map_err(|err| (err, None))
                })
            }
        };
        let prepared = prepared.map(|membership| (membership.to_text(), membership)).and_then(|(text, membership)| {
            let is_short = text.len() + CONFIG_PATH.len() + 64 <= self.options.txn_bytes_max;
            if is_short { Ok((text, membership)) } else { Err((ErrorCode::BAD_ARGUMENTS, None)) }
        });
        let header = self.next_header(now, header.0, header.1, OpCode::RECONFIG);
        let (text, membership) = match prepared {
            Ok(prepared) => prepared,
            Err((err, why)) => {
                // The details may quote the request.
                let why = why.as_deref().map(|why| &why[..why.floor_char_boundary(512)]);
                tracing::info!(target: "client", session = %request.session, error = %err, why, "reconfiguration rejected");
                return self.commit_error_and_reply(header, err, request.xid, sink);
            }
        };
        let txn = Txn::SetData { path: CONFIG_PATH.into(), data: Some(text.as_bytes()), version: -1 };
        let applied = self.commit(header, &txn, sink);
        put_reply(sink.reply, request.xid, header.zxid, |out| {
            out.put_buffer(Some(text.as_bytes()));
            stat_of(applied.stat).encode(out);
        });
        self.reconfigured = Some(Arc::new(membership));
        self.logged(header, ErrorCode::OK)
    }
}

/// The error for the client, and any details for the log.
type Rejection = (ErrorCode, Option<String>);

/// Returns the requested configuration if it is valid, and no other change is under way.
fn changed(quorum: &QuorumView, wish: &ReconfigRequest<'_>, zxid: Zxid) -> Result<Membership, Rejection> {
    if quorum.is_pending {
        return Err((ErrorCode::RECONFIG_IN_PROGRESS, None));
    }
    if wish.from_version != -1 && wish.from_version != quorum.newest.version {
        return Err((ErrorCode::BAD_VERSION, None));
    }
    let change = match &wish.members {
        Some(members) => Change::All(members),
        None => Change::Some { joining: wish.joining.as_deref(), leaving: wish.leaving.as_deref() },
    };
    quorum.newest.changed(&change, zxid.0, quorum.rules).map_err(|refused| match refused {
        ChangeRefused::Arguments(why) => (ErrorCode::BAD_ARGUMENTS, Some(why)),
        ChangeRefused::Number(why) => (ErrorCode::MARSHALLING_ERROR, Some(why)),
    })
}

fn check_synced(quorum: &QuorumView, changed: &Membership) -> Result<(), Rejection> {
    if !changed.contains_quorum(quorum.synced.iter().copied()) {
        let synced = text::list(quorum.synced.iter().map(|server| server.0));
        let why = format!(
            "the synced servers ({synced}) are not a quorum of the new configuration; try again once its new servers serve"
        );
        return Err((ErrorCode::NEW_CONFIG_NO_QUORUM, Some(why)));
    }
    Ok(())
}
