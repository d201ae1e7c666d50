//! The problems that need an operator, but do not stop writes yet.

use serde::{Deserialize, Deserializer, Serialize};

use super::state::{FREE_DISK_SPACE, FREE_MEMORY};

/// A member lags if it is more than this many transactions behind the leader. The limit is high because a busy ensemble
/// normally has thousands of proposals in flight.
pub const LAG_MAX: u64 = 50_000;

/// A disk counts as nearly full if its free space is below both of these limits: the disk's size divided by
/// `DISK_FREE_PART`, and [`DISK_FREE_ENOUGH`] bytes.
const DISK_FREE_PART: u64 = 10;
const DISK_FREE_ENOUGH: u64 = 10 << 30;

const FREE_INODES: &str =
    "Remove small files of other programs from the volumes of dataDir and dataLogDir. `df -i` shows the inodes.";
const SPARE_DISK: &str = "Check whether other programs use the disk. Every write waits for the log.";
const STORE_LESS: &str =
    "`zoo-server top` names the znode. Store less in it, or raise jute.maxbuffer on all members and Java clients.";

const ADMIT: &str = "Raise maxCnxns or the limit on open files; the server's log says which. The console's view Sessions shows who \
    is connected.";

/// A problem that makes a server [degraded](super::Level::Degraded).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Warning {
    /// The log cannot grow beyond the space that it has already allocated.
    DiskFull,
    /// A file system of the server [is nearly full](Space::is_low).
    DiskLow,
    /// The file system of the log or the snapshots can hardly take more files.
    InodesLow,
    /// The disk has stalled several times in the last minutes.
    DiskSlow,
    /// The server would refuse new data if it were the leader.
    MemoryLow,
    /// The tree's digest has differed from the leader's since startup.
    TreeDiffered,
    /// On a leader: a follower lags by more than [`LAG_MAX`].
    FollowerLagging,
    /// The archive [lacks recent writes, or fails](crate::admin::backup::BackupStatus::is_late).
    BackupLate,
    /// The scrub has found damage that it has not repaired, or a file is missing that the next start needs.
    DataDamaged,
    /// The scrub [is overdue](crate::admin::scrub::ScrubStatus::is_late).
    ScrubLate,
    /// A znode has used three quarters of its sequence numbers.
    SequenceHigh,
    /// A znode's list of children takes three quarters of what clients accept.
    ListLong,
    /// A znode's data takes three quarters of what the server or the clients accept.
    ValueLarge,
    /// The server closes new connections, because it has reached `maxCnxns` or its limit on open files.
    ConnectionsFull,
    /// Peers would reject the server's certificate or its SASL login on a new connection.
    CredentialsRejected,
    /// The server keeps its old certificates or passwords, because the new files are worse.
    ReloadRefused,
    /// A certificate of the server, or its CA, expires soon.
    CertificateExpiring,
    /// A revocation list expires soon, or has expired.
    RevocationListExpiring,
    /// A Kerberos ticket that the server cannot renew expires soon.
    TicketExpiring,
    /// A warning of a later release. No server reports it about itself.
    #[serde(other)]
    Unknown,
}

impl Warning {
    /// All warnings that a server can report about itself.
    pub const ALL: [Self; 19] = [
        Self::DiskFull,
        Self::DiskLow,
        Self::InodesLow,
        Self::DiskSlow,
        Self::MemoryLow,
        Self::TreeDiffered,
        Self::FollowerLagging,
        Self::BackupLate,
        Self::DataDamaged,
        Self::ScrubLate,
        Self::SequenceHigh,
        Self::ListLong,
        Self::ValueLarge,
        Self::ConnectionsFull,
        Self::CredentialsRejected,
        Self::ReloadRefused,
        Self::CertificateExpiring,
        Self::RevocationListExpiring,
        Self::TicketExpiring,
    ];

    /// Whether this warns of a credential's deadline.
    pub const fn is_about_expiry(self) -> bool {
        matches!(self, Self::CertificateExpiring | Self::RevocationListExpiring | Self::TicketExpiring)
    }

    /// Parses the [names](Self::name) that another server has sent. The result has each warning at most once.
    fn parse_all<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Self> {
        let mut all = Vec::new();
        for name in names {
            let warning = Self::ALL.into_iter().find(|known| known.name() == name).unwrap_or(Self::Unknown);
            if !all.contains(&warning) {
                all.push(warning);
            }
        }
        all
    }

    /// Like [`Self::parse_all`], for JSON.
    pub(super) fn deserialize_all<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Self>, D::Error> {
        Ok(Self::parse_all(Vec::<String>::deserialize(from)?.iter().map(String::as_str)))
    }

    /// The name of this warning. It is stable, so scripts can rely on it.
    pub const fn name(self) -> &'static str {
        self.texts().0
    }

    /// The problem, as a clause in lower case. [`super::Health::reason_for`] may know more.
    pub const fn reason(self) -> &'static str {
        self.texts().1
    }

    /// Like [`Self::reason`], for a caller that knows whether a certificate has expired.
    pub const fn reason_when(self, has_expired_certificate: bool) -> &'static str {
        match self {
            Self::CertificateExpiring if has_expired_certificate => "a certificate or its CA has expired",
            _ => self.reason(),
        }
    }

    /// What to do, in whole sentences.
    pub const fn remedy(self) -> &'static str {
        self.texts().2
    }

    const fn texts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::DiskFull => ("disk_full", "the disk is full", FREE_DISK_SPACE),
            Self::DiskLow => ("disk_low", "the disk is nearly full", FREE_DISK_SPACE),
            Self::InodesLow => ("inodes_low", "the file system has few or no inodes left", FREE_INODES),
            Self::DiskSlow => ("disk_slow", "the disk stalls repeatedly", SPARE_DISK),
            Self::MemoryLow => ("memory_low", "the memory for data is full", FREE_MEMORY),
            Self::TreeDiffered => (
                "tree_differed",
                "the tree has differed from the leader's",
                "Keep the files `*.replaced` in zoo-1, and report a bug. A restart clears this warning.",
            ),
            Self::FollowerLagging => (
                "follower_lagging",
                "a follower lags behind",
                "Check the follower's disk, CPU and network. Its clients read old data.",
            ),
            Self::BackupLate => (
                "backup_late",
                "the backup is late or fails",
                "Read the server's log, which gives the error of zoo.backup.store and the remedy.",
            ),
            Self::DataDamaged => (
                "data_damaged",
                "data files are damaged or missing, and not repaired yet",
                "Do not restart the server. Its log says what prevents the repair.",
            ),
            Self::ScrubLate => (
                "scrub_late",
                "the scrub is overdue",
                "Check the server's log, and whether the disk can read all data files within zoo.scrub.interval.",
            ),
            Self::SequenceHigh => (
                "sequence_high",
                "a znode is running out of sequence numbers",
                "`zoo-server top` names the znode. Delete it and create it again, or move its users to another one.",
            ),
            Self::ListLong => (
                "list_long",
                "a znode's list of children is getting too long for clients",
                "`zoo-server top` names the znode. Delete children, or raise jute.maxbuffer on the clients and set \
                 zoo.clientMaxBuffer to that value.",
            ),
            Self::ValueLarge => ("value_large", "a znode's data is getting too large for jute.maxbuffer", STORE_LESS),
            Self::ConnectionsFull => {
                ("connections_full", "it has too many connections, and rejects new clients", ADMIT)
            }
            Self::CredentialsRejected => (
                "credentials_rejected",
                "peers would reject this server's credentials on a new connection",
                "Fix the credentials before you restart a member, because elections may fail. `zoo-server run ZOO_CFG --check` gives the reason.",
            ),
            Self::ReloadRefused => (
                "reload_refused",
                "the new certificate files or the new JAAS file cannot be used, so the old ones stay in use",
                "Fix the files before this server restarts. Its log says why, under \"cannot reload\".",
            ),
            Self::CertificateExpiring => (
                "certificate_expiring",
                "a certificate or its CA expires soon",
                "Renew the certificate as the TLS guide describes.",
            ),
            Self::RevocationListExpiring => (
                "revocation_list_expiring",
                "a revocation list expires soon, or cannot be loaded",
                "Publish a new list. Without a valid one, the server rejects all certificates of its CA.",
            ),
            Self::TicketExpiring => {
                ("ticket_expiring", "the Kerberos ticket expires soon", "Run kinit, or give the server a keytab.")
            }
            Self::Unknown => (
                "unknown",
                "it has a problem that this release does not know",
                "Ask that server's /health/ready, or read its log.",
            ),
        }
    }
}

/// The available bytes and the size of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    /// The bytes that an unprivileged user can still write.
    pub free: u64,
    /// The size in bytes.
    pub total: u64,
}

impl Space {
    /// Whether the file system is nearly full.
    pub fn is_low(self) -> bool {
        self.free < (self.total / DISK_FREE_PART).min(DISK_FREE_ENOUGH)
    }
}
