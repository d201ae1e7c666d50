//! Incremental writer for the body of Apache's snapshot.

use std::sync::Arc;

use super::{END_OF_ZNODES, OPEN_LIST, SIGNATURE};
use crate::ids::SessionId;
use crate::storage::image::Replaced;
use crate::tree::{AclEntry, AclId, Descent, Version, Znode};
use crate::wire::jute::Put;

/// Serializes a version of the tree and its sessions in Apache's format. The output is encoded on demand, one piece at
/// a time.
pub struct SnapWriter {
    sessions: std::vec::IntoIter<(SessionId, i32)>,
    lists: std::vec::IntoIter<(AclId, Arc<AclEntry>)>,
    znodes: Descent,
    section: WriteSection,
    /// Whether the body ends with the signature "BenWasHere".
    is_signed: bool,
    replaced: Option<Replaced>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WriteSection {
    SessionCount,
    Sessions,
    ListCount,
    Lists,
    Znodes,
    End,
    Done,
}

impl SnapWriter {
    /// Creates a writer for the snapshot body that follows a SNAP packet. `sessions` lists the sessions that exist at
    /// the zxid of `version`, with their timeouts in milliseconds.
    pub fn new(version: Version, sessions: Vec<(SessionId, i32)>) -> Self {
        Self { is_signed: true, ..Self::unsigned(version, sessions) }
    }

    /// Creates a writer for the body of a snapshot file. Unlike the body after a SNAP packet, it does not end with the
    /// signature "BenWasHere".
    pub fn unsigned(version: Version, sessions: Vec<(SessionId, i32)>) -> Self {
        let lists = version.saved_acls();
        Self {
            sessions: sessions.into_iter(),
            lists: lists.into_iter(),
            znodes: Descent::new(version),
            section: WriteSection::SessionCount,
            is_signed: false,
            replaced: None,
        }
    }

    /// Gives one znode other data.
    pub fn replacing(self, replaced: Option<Replaced>) -> Self {
        Self { replaced, ..self }
    }

    /// Appends records to `out` until `out` holds `budget` bytes, and returns whether more records remain. A record is
    /// never split, so `out` may end up longer than `budget`.
    pub fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> bool {
        while self.section != WriteSection::Done && out.len() < budget {
            self.section = match self.section {
                WriteSection::SessionCount => {
                    out.put_len(self.sessions.len());
                    WriteSection::Sessions
                }
                WriteSection::Sessions => match self.sessions.next() {
                    Some((session, timeout_ms)) => {
                        out.put_i64(session.0);
                        out.put_i32(timeout_ms);
                        WriteSection::Sessions
                    }
                    None => WriteSection::ListCount,
                },
                WriteSection::ListCount => {
                    out.put_len(self.lists.len());
                    WriteSection::Lists
                }
                WriteSection::Lists => match self.lists.next() {
                    Some((id, entry)) => {
                        out.put_i64(number_of(id));
                        entry.list.encode(out);
                        WriteSection::Lists
                    }
                    None => WriteSection::Znodes,
                },
                WriteSection::Znodes => {
                    let replaced = self.replaced.as_ref();
                    let is_all = self.znodes.visit(|znode| {
                        let own = replaced.filter(|(path, _)| *path == &**znode.path());
                        put_znode(out, znode, own.map_or_else(|| znode.data(), |(_, data)| Some(data)));
                        out.len() < budget
                    });
                    if is_all { WriteSection::End } else { WriteSection::Znodes }
                }
                WriteSection::End => {
                    out.put_ustring(END_OF_ZNODES);
                    if self.is_signed {
                        out.put_ustring(SIGNATURE);
                    }
                    WriteSection::Done
                }
                WriteSection::Done => WriteSection::Done,
            };
        }
        self.section != WriteSection::Done
    }
}

/// Converts an ACL id to its number in Apache's files. Apache numbers ACLs from 1, and uses -1 for the open ACL.
fn number_of(id: AclId) -> i64 {
    if id == AclId::OPEN { OPEN_LIST } else { i64::from(id.0) + 1 }
}

fn put_znode(out: &mut Vec<u8>, znode: &Znode, data: Option<&[u8]>) {
    let path: &str = znode.path();
    out.put_ustring(if path == "/" { "" } else { path });
    out.put_buffer(data);
    out.put_i64(number_of(znode.acl_id()));
    let stat = znode.persisted();
    out.put_i64(stat.czxid.0);
    out.put_i64(stat.mzxid.0);
    out.put_i64(stat.ctime.0);
    out.put_i64(stat.mtime.0);
    out.put_i32(stat.version);
    out.put_i32(stat.cversion);
    out.put_i32(stat.aversion);
    out.put_i64(stat.ephemeral_owner);
    out.put_i64(stat.pzxid.0);
}
