//! Writes that apply only to the very znode that the caller has read.

use zoo_core::wire::acl::AclList;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::{DecodeError, Put, Reader};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{PathVersionRequest, SameZnode, SetAclRequest, SetDataRequest};
use zoo_core::wire::stat::Stat;

use super::error::{Error, ErrorKind};
use super::handle::Client;
use super::ops::decode_acl;

/// # Writes after a read
///
/// A version begins at 0 again if a znode is deleted and created, so an `expected_version` can match another client's new
/// znode. These methods take the stat that you have `read`, and fail with [`ErrorCode::BAD_VERSION`] in that case too.
///
/// They need three requests, and READ or ADMIN on the znode. Our leader checks and writes in one step. With Apache's, the
/// znode can still be replaced during the last round trip.
impl Client {
    /// Like [`set`](Self::set), if the znode and its data are still those that you have read.
    pub fn set_if_unchanged(&self, path: &str, data: impl AsRef<[u8]>, read: &Stat) -> Result<Stat, Error> {
        self.on_path("set", path, |at| {
            let request = SetDataRequest { path: at.into(), data: Some(data.as_ref()), version: read.version };
            self.write_same(OpCode::SET_DATA, &request.path, read, |out| request.encode(out), Stat::decode)
        })
    }

    /// Like [`delete`](Self::delete), if the znode and its data are still those that you have read.
    pub fn delete_if_unchanged(&self, path: &str, read: &Stat) -> Result<(), Error> {
        self.on_path("delete", path, |at| {
            let request = PathVersionRequest { path: at.into(), version: read.version };
            self.write_same(OpCode::DELETE, &request.path, read, |out| request.encode(out), |_| Ok(()))
        })
    }

    /// Like [`set_acl`](Self::set_acl), if the znode and its ACL are still those that you have read.
    pub fn set_acl_if_unchanged(&self, path: &str, acl: &AclList<'_>, read: &Stat) -> Result<Stat, Error> {
        self.on_path("set_acl", path, |at| {
            let request = SetAclRequest { path: at.into(), acl: acl.borrowed(), version: read.aversion };
            self.write_same(OpCode::SET_ACL, &request.path, read, |out| request.encode(out), Stat::decode)
        })
    }

    fn write_same<T>(
        &self,
        op: OpCode,
        at: &str,
        read: &Stat,
        encode: impl Fn(&mut Vec<u8>),
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, ErrorKind> {
        self.call(OpCode::SYNC, None, |out| out.put_ustring(at), |_| Ok(()))?;
        let (_, present) = self.call(OpCode::GET_ACL, None, |out| out.put_ustring(at), decode_acl)?;
        if present.czxid != read.czxid {
            return Err(ErrorCode::BAD_VERSION.into());
        }
        let encode = |out: &mut Vec<u8>| {
            encode(out);
            SameZnode(read.czxid).encode(out);
        };
        self.call(op, None, encode, decode)
    }
}
