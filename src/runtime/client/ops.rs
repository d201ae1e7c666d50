//! The client's methods that read and write single znodes, manage watches and reconfigure the ensemble.

use zoo_core::wire::acl::{Acl, AclList};
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::{DecodeError, Put, Reader};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{
    CreateRequest, PathKindRequest, PathVersionRequest, PathWatchRequest, SetAclRequest, SetDataRequest,
};
use zoo_core::wire::stat::Stat;

use super::error::{Error, ErrorKind};
use super::event::{Event, Watch, WatchEvent};
use super::handle::Client;
use super::watches::{AddWatchMode, NewWatch, WatchKind, WatcherType};

/// The znode with the ensemble's configuration. A chroot does not apply to it.
const CONFIG_PATH: &str = "/zookeeper/config";

/// The expected version that tells the server to skip the version check.
pub(super) const ANY_VERSION: i32 = -1;

/// Data that may be null, with its stat.
type NullableData = (Option<Vec<u8>>, Stat);

/// A change of the ensemble's members, for [`Client::reconfig`]. Each text is a list, separated by commas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Reconfig<'a> {
    /// Changes some members, and keeps the others.
    Incremental {
        /// The servers to add or to change, such as `server.4=zk4:2888:3888;2181`.
        joining: Option<&'a str>,
        /// The ids of the servers to remove.
        leaving: Option<&'a str>,
    },
    /// Replaces all members with these servers.
    Members(&'a str),
}

/// # Znodes
///
/// A write with an `expected_version` fails with [`ErrorCode::BAD_VERSION`] unless the znode has that version. `None`
/// matches every version. If others may delete the znode and create it again, use
/// [`set_if_unchanged`](Self::set_if_unchanged) and its siblings. A read may be stale unless [`sync`](Self::sync) precedes it.
///
/// A server closes the connection if a request exceeds its `jute.maxbuffer`, which is 1 MiB by default. The call then fails
/// with [`ErrorCode::CONNECTION_LOSS`].
impl Client {
    /// Creates a persistent znode that every client may access. Its parent must exist.
    pub fn create(&self, path: &str, data: impl AsRef<[u8]>) -> Result<Stat, Error> {
        self.on_path("create", path, |at| {
            let request = CreateRequest::new(at, Some(data.as_ref()), AclList::OPEN, CreateMode::Persistent);
            let decode = |body: &mut Reader<'_>| body.ustring().map(drop).and_then(|()| Stat::decode(body));
            self.call(OpCode::CREATE2, None, |out| request.encode(OpCode::CREATE2, out), decode)
        })
    }

    /// Creates a znode of any mode, and returns its path, including any sequence number. Pass [`AclList::OPEN`] as `acl` to
    /// let every client access the znode.
    pub fn create_with(
        &self,
        path: &str,
        data: impl AsRef<[u8]>,
        mode: CreateMode,
        acl: &AclList<'_>,
    ) -> Result<String, Error> {
        self.create_nullable(path, Some(data.as_ref()), mode, acl)
    }

    /// Like [`create_with`](Self::create_with), but `None` gives the znode null data. Java clients distinguish that from
    /// empty data.
    pub fn create_nullable(
        &self,
        path: &str,
        data: Option<&[u8]>,
        mode: CreateMode,
        acl: &AclList<'_>,
    ) -> Result<String, Error> {
        let servers = &self.shared.servers;
        let create = || {
            let request = CreateRequest::new(servers.server_path_for_create(path, mode)?, data, acl.borrowed(), mode);
            let decode = |body: &mut Reader<'_>| Ok(servers.client_path(&body.ustring()?).to_owned());
            self.call(mode.op(), None, |out| request.encode(mode.op(), out), decode)
        };
        create().map_err(|kind| Error::new("create", Some(path), kind))
    }

    /// Returns a znode's data and stat. Null data reads as empty.
    pub fn get(&self, path: &str) -> Result<(Vec<u8>, Stat), Error> {
        self.get_nullable(path).map(|(data, stat)| (data.unwrap_or_default(), stat))
    }

    /// Like [`get`](Self::get), but keeps null distinct from empty data.
    pub fn get_nullable(&self, path: &str) -> Result<(Option<Vec<u8>>, Stat), Error> {
        self.on_path("get", path, |at| self.read(OpCode::GET_DATA, at, None, decode_data))
    }

    /// Replaces a znode's data, and returns its new stat.
    pub fn set(&self, path: &str, data: impl AsRef<[u8]>, expected_version: Option<i32>) -> Result<Stat, Error> {
        self.on_path("set", path, |at| {
            let version = expected_version.unwrap_or(ANY_VERSION);
            let request = SetDataRequest { path: at.into(), data: Some(data.as_ref()), version };
            self.call(OpCode::SET_DATA, None, |out| request.encode(out), Stat::decode)
        })
    }

    /// Deletes a znode that has no children.
    pub fn delete(&self, path: &str, expected_version: Option<i32>) -> Result<(), Error> {
        self.on_path("delete", path, |at| {
            let request = PathVersionRequest { path: at.into(), version: expected_version.unwrap_or(ANY_VERSION) };
            self.call(OpCode::DELETE, None, |out| request.encode(out), |_| Ok(()))
        })
    }

    /// Returns a znode's stat, or `None` if it does not exist.
    pub fn exists(&self, path: &str) -> Result<Option<Stat>, Error> {
        self.on_path("exists", path, |at| {
            none_if(ErrorCode::NO_NODE, self.read(OpCode::EXISTS, at, None, Stat::decode))
        })
    }

    /// Returns the names of a znode's children, in no particular order.
    pub fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        self.children_and_stat(path).map(|(children, _)| children)
    }

    /// Like [`children`](Self::children), and also returns the znode's stat.
    pub fn children_and_stat(&self, path: &str) -> Result<(Vec<String>, Stat), Error> {
        self.on_path("children", path, |at| self.read(OpCode::GET_CHILDREN2, at, None, decode_children))
    }

    /// Counts the znodes below `path`, at any depth.
    pub fn count_descendants(&self, path: &str) -> Result<i32, Error> {
        self.on_path("count_descendants", path, |at| {
            self.call(OpCode::GET_ALL_CHILDREN_NUMBER, None, |out| out.put_ustring(&at), |body| body.i32())
        })
    }

    /// Returns this session's ephemeral znodes whose paths begin with `prefix`.
    pub fn ephemerals(&self, prefix: &str) -> Result<Vec<String>, Error> {
        self.on_path("ephemerals", prefix, |at| {
            let paths = self.call(OpCode::GET_EPHEMERALS, None, |out| out.put_ustring(&at), decode_strings)?;
            Ok(paths.iter().map(|path| self.shared.servers.client_path(path).to_owned()).collect())
        })
    }

    /// Waits for the server to catch up with the leader. A later read sees all writes acknowledged before this call.
    pub fn sync(&self, path: &str) -> Result<(), Error> {
        self.on_path("sync", path, |at| self.call(OpCode::SYNC, None, |out| out.put_ustring(&at), |_| Ok(())))
    }
}

/// # Access control
impl Client {
    /// Returns a znode's access control list and stat.
    pub fn get_acl(&self, path: &str) -> Result<(Vec<Acl<'static>>, Stat), Error> {
        self.on_path("get_acl", path, |at| self.call(OpCode::GET_ACL, None, |out| out.put_ustring(&at), decode_acl))
    }

    /// Replaces a znode's access control list. `expected_version` is compared with [`Stat::aversion`].
    pub fn set_acl(&self, path: &str, acl: &AclList<'_>, expected_version: Option<i32>) -> Result<Stat, Error> {
        self.on_path("set_acl", path, |at| {
            let version = expected_version.unwrap_or(ANY_VERSION);
            let request = SetAclRequest { path: at.into(), acl: acl.borrowed(), version };
            self.call(OpCode::SET_ACL, None, |out| request.encode(out), Stat::decode)
        })
    }

    /// Returns the session's identities as pairs of scheme and user.
    pub fn who_am_i(&self) -> Result<Vec<(String, String)>, Error> {
        self.call(OpCode::WHO_AM_I, None, |_| {}, decode_identities).map_err(|kind| Error::new("who_am_i", None, kind))
    }
}

/// # Watches
///
/// An event goes to the returned [`Watch`], and also to the [listener](super::Builder::listener).
impl Client {
    /// Like [`get`](Self::get), and watches for the znode's next data change or its deletion.
    pub fn get_and_watch(&self, path: &str) -> Result<(Vec<u8>, Stat, Watch), Error> {
        self.get_nullable_and_watch(path).map(|(data, stat, watch)| (data.unwrap_or_default(), stat, watch))
    }

    /// Like [`get_and_watch`](Self::get_and_watch), but keeps null distinct from empty data.
    pub fn get_nullable_and_watch(&self, path: &str) -> Result<(Option<Vec<u8>>, Stat, Watch), Error> {
        self.on_path("get", path, |at| self.read_data_and_watch(at))
    }

    /// Like [`exists`](Self::exists), but also sets a watch. The watch fires when the znode is created or deleted, or
    /// when its data changes.
    pub fn exists_and_watch(&self, path: &str) -> Result<(Option<Stat>, Watch), Error> {
        self.on_path("exists", path, |at| {
            let (new, watch) = NewWatch::new(WatchKind::Exist, at.clone());
            Ok((none_if(ErrorCode::NO_NODE, self.read(OpCode::EXISTS, at, Some(new), Stat::decode))?, watch))
        })
    }

    /// Like [`children_and_stat`](Self::children_and_stat), but also sets a watch. It fires when the list of children
    /// changes or the znode is deleted.
    pub fn children_and_watch(&self, path: &str) -> Result<(Vec<String>, Stat, Watch), Error> {
        self.on_path("children", path, |at| {
            let (new, watch) = NewWatch::new(WatchKind::Child, at.clone());
            let (children, stat) = self.read(OpCode::GET_CHILDREN2, at, Some(new), decode_children)?;
            Ok((children, stat, watch))
        })
    }

    /// Sets a persistent watch, which stays active until you remove it. The watch reports every change.
    ///
    /// After each reconnect, it gets an event of the kind `EventType::None`. Read the watched znodes again then. Our server
    /// also reports what has changed in between, but it looks back only so far, and Apache's reports nothing.
    pub fn watch(&self, path: &str, mode: AddWatchMode) -> Result<Watch, Error> {
        let kind = match mode {
            AddWatchMode::Persistent => WatchKind::Persistent,
            AddWatchMode::PersistentRecursive => WatchKind::PersistentRecursive,
        };
        self.on_path("watch", path, |at| {
            let (new, watch) = NewWatch::new(kind, at.clone());
            let request = PathKindRequest { path: at.into(), kind: mode as i32 };
            self.call(OpCode::ADD_WATCH, Some(new), |out| request.encode(out), |_| Ok(watch))
        })
    }

    /// Whether the server holds a watch of this type for this client.
    pub fn check_watches(&self, path: &str, kind: WatcherType) -> Result<bool, Error> {
        self.on_path("check_watches", path, |at| {
            let request = PathKindRequest { path: at.into(), kind: kind as i32 };
            let checked = self.call(OpCode::CHECK_WATCHES, None, |out| request.encode(out), |_| Ok(()));
            Ok(none_if(ErrorCode::NO_WATCHER, checked)?.is_some())
        })
    }

    /// Removes watches on the server and in the client. The listener is notified of each removal before this returns.
    pub fn remove_watches(&self, path: &str, kind: WatcherType) -> Result<(), Error> {
        self.remove_watches_if(path, kind, |response| response)
    }

    /// Like [`remove_watches`](Self::remove_watches), but removes the watches in the client even if the request fails, for
    /// example without a connection.
    pub fn force_remove_watches(&self, path: &str, kind: WatcherType) -> Result<(), Error> {
        self.remove_watches_if(path, kind, |_| Ok(()))
    }

    /// Asks the server to remove watches, and removes them in the client if `check` accepts the response.
    fn remove_watches_if(
        &self,
        path: &str,
        kind: WatcherType,
        check: fn(Result<(), ErrorKind>) -> Result<(), ErrorKind>,
    ) -> Result<(), Error> {
        self.on_path("remove_watches", path, |at| {
            if !self.shared.state().watches.contains(kind, &at) {
                return Err(ErrorCode::NO_WATCHER.into());
            }
            let request = PathKindRequest { path: at.as_str().into(), kind: kind as i32 };
            check(self.call(OpCode::REMOVE_WATCHES, None, |out| request.encode(out), |_| Ok(())))?;
            let removals = self.shared.state().watches.remove(kind, &at);
            for kind in removals {
                self.shared.notify_listener(&Event::Watch(WatchEvent { kind, path: path.to_owned(), zxid: None }));
            }
            Ok(())
        })
    }
}

/// # The ensemble
impl Client {
    /// Returns the ensemble's configuration as text, and the stat of its znode. The text is `None` if the znode has null data.
    pub fn config(&self) -> Result<(Option<Vec<u8>>, Stat), Error> {
        self.read(OpCode::GET_DATA, CONFIG_PATH.to_owned(), None, decode_data).map_err(config_error)
    }

    /// Like [`config`](Self::config), and watches for the next change.
    pub fn config_and_watch(&self) -> Result<(Option<Vec<u8>>, Stat, Watch), Error> {
        self.read_data_and_watch(CONFIG_PATH.to_owned()).map_err(config_error)
    }

    /// Changes the ensemble's members, and returns the new configuration. `expected_version` is compared with the version in
    /// the text of the current configuration.
    pub fn reconfig(&self, change: Reconfig<'_>, expected_version: Option<i64>) -> Result<(Vec<u8>, Stat), Error> {
        let texts = match change {
            Reconfig::Incremental { joining, leaving } => [joining, leaving, None],
            Reconfig::Members(members) => [None, None, Some(members)],
        };
        let encode = |out: &mut Vec<u8>| {
            for text in texts {
                out.put_buffer(text.map(str::as_bytes));
            }
            out.put_i64(expected_version.unwrap_or_else(|| ANY_VERSION.into()));
        };
        let (config, stat) = self
            .call(OpCode::RECONFIG, None, encode, decode_data)
            .map_err(|kind| Error::new("reconfig", None, kind))?;
        Ok((config.unwrap_or_default(), stat))
    }
}

impl Client {
    /// Validates `path` and passes it to `run` with the chroot prepended. Adds the operation and the path to any error.
    pub(super) fn on_path<T>(
        &self,
        operation: &'static str,
        path: &str,
        run: impl FnOnce(String) -> Result<T, ErrorKind>,
    ) -> Result<T, Error> {
        let at = self.shared.servers.server_path(path).map_err(ErrorKind::from);
        at.and_then(run).map_err(|kind| Error::new(operation, Some(path), kind))
    }

    /// Sends a request, waits for its response and decodes it.
    pub(super) fn call<T>(
        &self,
        op: OpCode,
        watch: Option<NewWatch>,
        encode: impl Fn(&mut Vec<u8>),
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, ErrorKind> {
        let body = self.submit(op, watch, &encode)?.wait()?;
        Ok(decode(&mut Reader::new(&body))?)
    }

    pub(super) fn read<T>(
        &self,
        op: OpCode,
        at: String,
        watch: Option<NewWatch>,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, ErrorKind> {
        let request = PathWatchRequest { path: at.into(), watch: watch.is_some() };
        self.call(op, watch, |out| request.encode(out), decode)
    }

    fn read_data_and_watch(&self, at: String) -> Result<(Option<Vec<u8>>, Stat, Watch), ErrorKind> {
        let (new, watch) = NewWatch::new(WatchKind::Data, at.clone());
        let (data, stat) = self.read(OpCode::GET_DATA, at, Some(new), decode_data)?;
        Ok((data, stat, watch))
    }
}

fn config_error(kind: ErrorKind) -> Error {
    Error::new("config", Some(CONFIG_PATH), kind)
}

/// Returns `Ok(None)` if `result` failed with the error `code`. Other errors are passed on.
pub(super) fn none_if<T>(code: ErrorCode, result: Result<T, ErrorKind>) -> Result<Option<T>, ErrorKind> {
    match result {
        Err(kind) if kind == code.into() => Ok(None),
        other => other.map(Some),
    }
}

pub(super) fn decode_strings(body: &mut Reader<'_>) -> Result<Vec<String>, DecodeError> {
    Ok(body.ustrings()?.into_iter().map(std::borrow::Cow::into_owned).collect())
}

pub(super) fn decode_data(body: &mut Reader<'_>) -> Result<NullableData, DecodeError> {
    Ok((body.buffer()?.map(<[u8]>::to_vec), Stat::decode(body)?))
}

pub(super) fn decode_children(body: &mut Reader<'_>) -> Result<(Vec<String>, Stat), DecodeError> {
    Ok((decode_strings(body)?, Stat::decode(body)?))
}

pub(super) fn decode_acl(body: &mut Reader<'_>) -> Result<(Vec<Acl<'static>>, Stat), DecodeError> {
    let list = AclList::decode(body)?;
    let entries = list.iter().map(|entry| Acl { perms: entry.perms, id: entry.id.into_owned() }).collect();
    Ok((entries, Stat::decode(body)?))
}

fn decode_identities(body: &mut Reader<'_>) -> Result<Vec<(String, String)>, DecodeError> {
    let count = body.count()?.unwrap_or(0);
    (0..count).map(|_| Ok((body.ustring()?.into_owned(), body.ustring()?.into_owned()))).collect()
}
