//! The operations of the client protocol and the types of transactions, by number (Apache's `ZooDefs.OpCode`).
//! The numbers from 500 are ClickHouse Keeper's.

use std::fmt;

/// The type of a request or transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(transparent)]
pub struct OpCode(pub i32);

macro_rules! ops {
    ($($name:ident = $value:literal, $text:literal;)*) => {
        #[allow(missing_docs)]
        impl OpCode {
            $(pub const $name: Self = Self($value);)*

            /// The name as Apache's `Request.op2String` spells it, or `None` for a number that has none.
            pub const fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($value => Some($text),)*
                    _ => None,
                }
            }
        }
    };
}

ops! {
    NOTIFICATION = 0, "notification";
    CREATE = 1, "create";
    DELETE = 2, "delete";
    EXISTS = 3, "exists";
    GET_DATA = 4, "getData";
    SET_DATA = 5, "setData";
    GET_ACL = 6, "getACL";
    SET_ACL = 7, "setACL";
    GET_CHILDREN = 8, "getChildren";
    SYNC = 9, "sync";
    PING = 11, "ping";
    GET_CHILDREN2 = 12, "getChildren2";
    CHECK = 13, "check";
    MULTI = 14, "multi";
    CREATE2 = 15, "create2";
    RECONFIG = 16, "reconfig";
    CHECK_WATCHES = 17, "checkWatches";
    REMOVE_WATCHES = 18, "removeWatches";
    CREATE_CONTAINER = 19, "createContainer";
    DELETE_CONTAINER = 20, "deleteContainer";
    CREATE_TTL = 21, "createTTL";
    MULTI_READ = 22, "multiRead";
    AUTH = 100, "auth";
    SET_WATCHES = 101, "setWatches";
    SASL = 102, "sasl";
    GET_EPHEMERALS = 103, "getEphemerals";
    GET_ALL_CHILDREN_NUMBER = 104, "getAllChildrenNumber";
    SET_WATCHES2 = 105, "setWatches2";
    ADD_WATCH = 106, "addWatch";
    WHO_AM_I = 107, "whoAmI";
    FILTERED_LIST = 500, "filteredList";
    CHECK_NOT_EXISTS = 501, "checkNotExists";
    CREATE_IF_NOT_EXISTS = 502, "createIfNotExists";
    REMOVE_RECURSIVE = 503, "removeRecursive";
    CHECK_STAT = 504, "checkStat";
    TRY_REMOVE = 505, "tryRemove";
    LIST_WITH_STAT_AND_DATA = 506, "listWithStatAndData";
    LIST_RECURSIVE = 507, "listRecursive";
    CREATE_SESSION = -10, "createSession";
    CLOSE_SESSION = -11, "closeSession";
    ERROR = -1, "error";
}

impl OpCode {
    /// Whether this is one of ClickHouse Keeper's writes or checks, which an Apache leader cannot evaluate.
    pub const fn is_keeper_write(self) -> bool {
        matches!(self.0, 501..=505)
    }

    /// Whether this is one of ClickHouse Keeper's lists.
    pub const fn is_keeper_read(self) -> bool {
        matches!(self, Self::FILTERED_LIST | Self::LIST_WITH_STAT_AND_DATA | Self::LIST_RECURSIVE)
    }

    /// The type of the transaction that a successful request of this type creates. A Keeper write may amount to a
    /// `check`, which Apache decodes only inside a `multi`.
    pub const fn logged_as(self) -> Self {
        if self.is_keeper_write() { Self::MULTI } else { self }
    }
}

impl fmt::Debug for OpCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for OpCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{name}"),
            None => write!(f, "unknown {}", self.0),
        }
    }
}
