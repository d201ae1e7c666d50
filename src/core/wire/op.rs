//! The operations of the client protocol and the types of transactions, by number (Apache's `ZooDefs.OpCode`).
//! The numbers from 500 are ClickHouse Keeper's.

use std::fmt;

/// The type of a request or transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(transparent)]
pub struct OpCode(pub i32);

/// How the server treats an operation. Match it without a wildcard, so that the compiler finds each place that a new class
/// needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// A read whose cost is small, or shows in the size of its response.
    Read,
    /// A read that may take long although its response is short.
    LongRead,
    /// One of ClickHouse Keeper's lists.
    KeeperRead,
    /// A client's heartbeat.
    Ping,
    /// Restores a session's watches on a new connection.
    SetWatches,
    /// `auth` or SASL, which the connection handles itself.
    Login,
    /// Waits for the leader, but creates no transaction.
    Sync,
    /// A change of one znode.
    Write,
    /// Several changes in one transaction.
    Multi,
    /// One of ClickHouse Keeper's writes or checks, which an Apache leader cannot evaluate.
    KeeperWrite,
    /// A change of the ensemble's members.
    Reconfig,
    /// Only a handshake causes it.
    CreateSession,
    /// Ends the session and its connection.
    CloseSession,
    /// The type of a transaction, or of a part of a `multi`. A client may not send it alone.
    Internal,
    /// No request has this number.
    Unknown,
}

/// The operation under which the audit log records a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Audited {
    No,
    Create,
    Delete,
    SetData,
    SetAcl,
    Reconfig,
    Multi,
}

macro_rules! ops {
    ($($name:ident = $value:literal, $label:literal, $class:ident, $short:literal, $counter:literal, $audited:ident;)*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms)]
        enum Row { $($name,)* }

        impl OpCode {
            $(#[doc = concat!("`", $label, "`.")] pub const $name: Self = Self($value);)*

            /// All numbers that have a name.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The position in [`Self::ALL`], or its length for any other number.
            #[inline]
            pub const fn index(self) -> usize {
                match self.0 { $($value => Row::$name as usize,)* _ => Self::ALL.len() }
            }

            /// The name as Apache's `Request.op2String` spells it, or `None` for a number that has none.
            pub const fn name(self) -> Option<&'static str> {
                match self.0 { $($value => Some($label),)* _ => None }
            }

            /// How the server treats this operation.
            #[inline]
            pub const fn class(self) -> Class {
                match self.0 { $($value => Class::$class,)* _ => Class::Unknown }
            }

            /// The name of a connection's last operation in `cons`, as Apache's `FinalRequestProcessor` gives it.
            pub const fn abbreviation(self) -> &'static str {
                match self.0 { $($value => $short,)* _ => "NA" }
            }

            /// The metric of Apache 3.10 that counts this operation, if any.
            pub const fn counter(self) -> Option<&'static str> {
                match self.0 { $($value if !$counter.is_empty() => Some($counter),)* _ => None }
            }

            /// How the audit log records this operation.
            pub const fn audited(self) -> Audited {
                match self.0 { $($value => Audited::$audited,)* _ => Audited::No }
            }
        }
    };
}

// Name, number, label, class, abbreviation, counter, and the operation in the audit log.
ops! {
    NOTIFICATION            = 0,   "notification",         Unknown,       "NA",     "",                      No;
    CREATE                  = 1,   "create",               Write,         "CREA",   "op_count_create",       Create;
    DELETE                  = 2,   "delete",               Write,         "DELE",   "op_count_delete",       Delete;
    EXISTS                  = 3,   "exists",               Read,          "EXIS",   "op_count_exists",       No;
    GET_DATA                = 4,   "getData",              Read,          "GETD",   "op_count_get_data",     No;
    SET_DATA                = 5,   "setData",              Write,         "SETD",   "op_count_set_data",     SetData;
    GET_ACL                 = 6,   "getACL",               Read,          "GETA",   "op_count_get_acl",      No;
    SET_ACL                 = 7,   "setACL",               Write,         "SETA",   "op_count_set_acl",      SetAcl;
    GET_CHILDREN            = 8,   "getChildren",          Read,          "GETC",   "op_count_get_children", No;
    SYNC                    = 9,   "sync",                 Sync,          "SYNC",   "op_count_sync",         No;
    PING                    = 11,  "ping",                 Ping,          "PING",   "op_count_ping",         No;
    GET_CHILDREN2           = 12,  "getChildren2",         Read,          "GETC",   "op_count_get_children", No;
    CHECK                   = 13,  "check",                Internal,      "CHEC",   "op_count_check",        No;
    MULTI                   = 14,  "multi",                Multi,         "MULT",   "op_count_multi",        Multi;
    CREATE2                 = 15,  "create2",              Write,         "CREA",   "op_count_create",       Create;
    RECONFIG                = 16,  "reconfig",             Reconfig,      "RECO",   "op_count_reconfig",     Reconfig;
    CHECK_WATCHES           = 17,  "checkWatches",         Read,          "CHKW",   "op_count_check_watches", No;
    REMOVE_WATCHES          = 18,  "removeWatches",        Read,          "REMW",   "op_count_remove_watches", No;
    CREATE_CONTAINER        = 19,  "createContainer",      Write,         "CREA",   "op_count_create",       Create;
    DELETE_CONTAINER        = 20,  "deleteContainer",      Internal,      "DELE",   "op_count_delete",       No;
    CREATE_TTL              = 21,  "createTTL",            Write,         "CREA",   "op_count_create",       Create;
    MULTI_READ              = 22,  "multiRead",            LongRead,      "MLTR",   "op_count_multi_read",   No;
    AUTH                    = 100, "auth",                 Login,         "NA",     "",                      No;
    SET_WATCHES             = 101, "setWatches",           SetWatches,    "SETW",   "op_count_set_watches",  No;
    SASL                    = 102, "sasl",                 Login,         "NA",     "",                      No;
    GET_EPHEMERALS          = 103, "getEphemerals",        LongRead,      "GETE",   "op_count_get_ephemerals", No;
    GET_ALL_CHILDREN_NUMBER = 104, "getAllChildrenNumber", LongRead,      "GETACN", "op_count_get_all_children_number", No;
    SET_WATCHES2            = 105, "setWatches2",          SetWatches,    "STW2",   "op_count_set_watches",  No;
    ADD_WATCH               = 106, "addWatch",             Read,          "ADDW",   "op_count_add_watch",    No;
    WHO_AM_I                = 107, "whoAmI",               Read,          "HOMI",   "op_count_who_am_i",     No;
    CREATE_SESSION          = -10, "createSession",        CreateSession, "SESS",   "op_count_create_session", No;
    CLOSE_SESSION           = -11, "closeSession",         CloseSession,  "CLOS",   "op_count_close_session", No;
    FILTERED_LIST           = 500, "filteredList",         KeeperRead,    "GETC",   "op_count_get_children", No;
    CHECK_NOT_EXISTS        = 501, "checkNotExists",       KeeperWrite,   "CHEC",   "op_count_check",        No;
    CREATE_IF_NOT_EXISTS    = 502, "createIfNotExists",    KeeperWrite,   "CREA",   "op_count_create",       Create;
    REMOVE_RECURSIVE        = 503, "removeRecursive",      KeeperWrite,   "DELE",   "op_count_delete",       Delete;
    CHECK_STAT              = 504, "checkStat",            KeeperWrite,   "CHEC",   "op_count_check",        No;
    TRY_REMOVE              = 505, "tryRemove",            KeeperWrite,   "DELE",   "op_count_delete",       Delete;
    LIST_WITH_STAT_AND_DATA = 506, "listWithStatAndData",  KeeperRead,    "GETC",   "op_count_get_children", No;
    LIST_RECURSIVE          = 507, "listRecursive",        KeeperRead,    "GETC",   "op_count_get_children", No;
    ERROR                   = -1,  "error",                Unknown,       "NA",     "",                      No;
}

impl Class {
    /// Whether a shard answers the request from its own version of the tree.
    #[inline]
    pub const fn is_read(self) -> bool {
        match self {
            Self::Read | Self::LongRead | Self::KeeperRead | Self::Ping | Self::SetWatches => true,
            Self::Login | Self::Sync | Self::Write | Self::Multi | Self::KeeperWrite | Self::Reconfig => false,
            Self::CreateSession | Self::CloseSession | Self::Internal | Self::Unknown => false,
        }
    }

    /// Whether one such read can take as long as thousands of ordinary ones, even if its response is short.
    #[inline]
    pub const fn is_long(self) -> bool {
        matches!(self, Self::LongRead | Self::KeeperRead | Self::SetWatches)
    }

    /// Whether the operation creates a transaction, also if it fails.
    pub const fn is_update(self) -> bool {
        match self {
            Self::Write | Self::Multi | Self::KeeperWrite | Self::Reconfig => true,
            Self::CreateSession | Self::CloseSession | Self::Internal => true,
            Self::Read | Self::LongRead | Self::KeeperRead | Self::Ping | Self::SetWatches => false,
            Self::Login | Self::Sync | Self::Unknown => false,
        }
    }

    /// Whether client libraries send the request on their own, to keep their session. It is never delayed or rejected
    /// because of load: a library does not repeat it, and a rejected `setWatches` would lose watches.
    #[inline]
    pub const fn is_upkeep(self) -> bool {
        matches!(self, Self::Ping | Self::SetWatches | Self::Login | Self::CloseSession)
    }
}

impl OpCode {
    /// Whether this is one of ClickHouse Keeper's writes or checks.
    pub const fn is_keeper_write(self) -> bool {
        matches!(self.class(), Class::KeeperWrite)
    }

    /// Whether this is one of ClickHouse Keeper's lists.
    pub const fn is_keeper_read(self) -> bool {
        matches!(self.class(), Class::KeeperRead)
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
