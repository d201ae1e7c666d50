//! The settings of an ensemble member, and the decision whether the server runs as a member or standalone.

use std::path::{Path, PathBuf};

use zoo_core::quorum::{HostPort, Member, Membership, PeerType};
use zoo_core::zab;
use zoo_runtime::server::peer_tls::PeerTls;

use super::dynamic::{self, ConfigFiles};
use super::ensemble::{self, MemberLine};
use super::error::{ConfigError, ErrorKind};
use super::members::{MemberLines, Own};
use super::notices::{Notice, NoticeKind};
use super::quorum_tls;
use super::settings::{Setting, Settings, parse_interval};

/// Additional settings of an ensemble member.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// All members.
    pub ensemble: Membership,
    /// A newer configuration that was proposed but not committed when the server stopped (`zoo.cfg.dynamic.next`).
    pub last_seen: Option<Membership>,
    /// This server's own `server.N` line. It is stored separately, because `ensemble` lacks it if the server has not
    /// joined yet or was removed.
    pub own: Member,
    /// Whether a configuration with a single voter runs as a standalone server (`standaloneEnabled`).
    pub standalone_enabled: bool,
    /// The files in which a reconfiguration saves the membership.
    pub config_files: ConfigFiles,
    /// The members that zoo.cfg lists, even if the server runs with a newer configuration from a dynamic file. The
    /// server records this list in the files that it saves, so that a later start can detect an edit.
    pub in_zoo_cfg: Option<Membership>,
    /// If `ensemble` is from a file in `dataDir`: the path of such files, without their suffix.
    pub in_data_dir: Option<PathBuf>,
    /// This server's id.
    pub my_id: i64,
    /// The settings for ZAB, including `initLimit` and `syncLimit`.
    pub zab: zab::Settings,
    /// `connectToLearnerMasterLimit`, in ticks. If it is 0, `initLimit` applies.
    pub connect_to_learner_master_limit: u32,
    /// Whether this server is a participant or an observer. Its `server.N` line decides this.
    pub peer_type: PeerType,
    /// Whether local sessions are allowed (`localSessionsEnabled`). A local session exists only on the server that its
    /// client is connected to.
    pub local_sessions: bool,
    /// Whether a local session may be upgraded to a global session (`localSessionsUpgradingEnabled`).
    pub local_sessions_upgrading: bool,
    /// `quorumListenOnAllIPs`: whether the election port and the quorum port listen on all local addresses.
    /// A wildcard host in this server's own `server.N` line implies it.
    pub listen_on_all: bool,
    /// `multiAddress.enabled`: whether a server lists all of its addresses in a handshake.
    pub multi_address: bool,
    /// Timeouts and flags that apply only to the server-to-server protocols.
    pub tuning: QuorumTuning,
    /// `db.autocreate`: whether a server with an empty data folder starts with an empty tree and may vote.
    pub db_autocreate: bool,
    /// TLS between servers, if `sslQuorum` or `portUnification` is set.
    pub tls: Option<PeerTls>,
}

impl QuorumConfig {
    /// The quorum, election and observer master ports of this server that other machines may reach.
    pub fn exposed_ports(&self) -> Vec<u16> {
        let addresses = self.own.addresses.iter().flat_map(|address| [&address.quorum, &address.election]);
        let exposed = addresses.filter(|address| self.listen_on_all || !address.is_loopback());
        let mut ports: Vec<_> = exposed.map(|address| address.port).collect();
        ports.extend(self.tuning.observer_master_port.filter(|_| !ports.is_empty() && self.own.is_participant()));
        ports
    }
}

/// Timeouts and other settings for election and replication. All have defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumTuning {
    /// `electionPortBindRetry`: the maximum number of attempts to open the election port. 0 means no limit.
    pub bind_tries_max: u32,
    /// The same limit while DNS does not know this server's address yet. Its default outlasts a DNS cache of 30 s.
    pub name_tries_max: u32,
    /// `cnxTimeout`, milliseconds: how long it may take to connect to an election port.
    pub connect_timeout_ms: u32,
    /// How long a handshake at the election port may take, in milliseconds: `quorumCnxnTimeoutMs` if it is set,
    /// otherwise `syncLimit` ticks.
    pub handshake_timeout_ms: u64,
    /// `leaderConnectDelayDuringRetryMs`: the pause between two attempts to connect to the leader, in milliseconds.
    pub dial_pause_ms: u32,
    /// `fastleader.minNotificationInterval`, milliseconds: initial delay before votes are resent.
    pub notification_min_ms: u32,
    /// `fastleader.maxNotificationInterval`, milliseconds.
    pub notification_max_ms: u32,
    /// `leaderServes`: whether clients may connect to the leader.
    pub leader_serves: bool,
    /// `commitLogCount`: minimum number of transactions kept in memory for reconnecting learners.
    pub history_len: u32,
    /// `observerMasterPort`: the port on which followers accept observers.
    pub observer_master_port: Option<u16>,
}

impl QuorumTuning {
    fn read(settings: &mut Settings, sync_limit_ms: u64) -> Result<Self, ConfigError> {
        let natural = |number: i32, default: u32| u32::try_from(number).unwrap_or(default);
        let positive = |number: i32, default: u32| u32::try_from(number).ok().filter(|&it| it > 0).unwrap_or(default);
        let bind_tries = settings.lenient_int("electionPortBindRetry", -1);
        let mut tuning = Self {
            bind_tries_max: natural(bind_tries, 3),
            name_tries_max: natural(bind_tries, 60),
            connect_timeout_ms: positive(settings.lenient_int("cnxTimeout", 5000), 5000),
            handshake_timeout_ms: match u64::try_from(settings.lenient_int("quorumCnxnTimeoutMs", -1)) {
                Ok(ms) if ms > 0 => ms,
                _ => sync_limit_ms,
            },
            dial_pause_ms: natural(settings.lenient_int("leaderConnectDelayDuringRetryMs", 100), 100),
            notification_min_ms: positive(settings.lenient_int("fastleader.minNotificationInterval", 200), 200),
            notification_max_ms: positive(settings.lenient_int("fastleader.maxNotificationInterval", 60_000), 60_000),
            leader_serves: settings.text("leaderServes").is_none_or(|setting| setting.value != "no"),
            history_len: positive(settings.lenient_int("commitLogCount", 500), 500).max(500),
            observer_master_port: read_observer_master_port(settings)?,
        };
        tuning.notification_max_ms = tuning.notification_max_ms.max(tuning.notification_min_ms);
        Ok(tuning)
    }
}

/// As in Apache, a number below 1 means that the key is not set.
fn read_observer_master_port(settings: &mut Settings) -> Result<Option<u16>, ConfigError> {
    const ADVICE: &str = "use a port from 1 to 65535, the same on all members";
    let number = settings.int("observerMasterPort", ADVICE)?.filter(|&number| number > 0);
    let Some((number, setting)) = number.zip(settings.text("observerMasterPort")) else { return Ok(None) };
    u16::try_from(number).map(Some).map_err(|_| setting.refuse(format!("{number} is not a port"), ADVICE))
}

/// Keys that apply only to an ensemble. A standalone server reports them as ignored.
const ENSEMBLE_KEYS: &[&str] = &[
    "cnxTimeout",
    "commitLogCount",
    "db.autocreate",
    "electionPortBindRetry",
    "fastleader.maxNotificationInterval",
    "fastleader.minNotificationInterval",
    "forceSnapshotSync",
    "leader.maxTimeToWaitForEpoch",
    "leaderConnectDelayDuringRetryMs",
    "leaderServes",
    "localSessionsEnabled",
    "localSessionsUpgradingEnabled",
    "observerMasterPort",
    "oraclePath",
    "portUnification",
    "quorumCnxnTimeoutMs",
    "quorumListenOnAllIPs",
    "sslQuorum",
];

/// The values of the ensemble's configuration keys. As in Apache ZooKeeper, a malformed value is an error even on a
/// standalone server.
struct QuorumKeys {
    standalone_enabled: bool,
    stated_role: PeerType,
    zab: zab::Settings,
    connect_limit: u32,
    local_sessions: bool,
    local_sessions_upgrading: bool,
    oracle: Option<Setting>,
    listen_on_all: bool,
    tuning: QuorumTuning,
    db_autocreate: bool,
}

impl QuorumKeys {
    fn read(settings: &mut Settings, tick_ms: u32) -> Result<Self, ConfigError> {
        let standalone_enabled = settings.boolean("standaloneEnabled", true)?;
        if let Some(3) | None = settings.int("electionAlg", "only 3 is supported: remove the line")? {
        } else {
            let setting = settings.text("electionAlg").expect("it was just read");
            return Err(setting.refuse(format!("{} is not supported", setting.value), "use 3, or remove the line"));
        }
        let stated_role = match settings.text("peerType") {
            None => PeerType::Participant,
            Some(setting) => PeerType::parse(&setting.value).ok_or_else(|| {
                setting.refuse(format!("\"{}\" is not a role", setting.value), "write participant or observer")
            })?,
        };
        // A negative limit counts as not set.
        let ticks = |number: Option<i32>| number.and_then(|number| u32::try_from(number).ok()).unwrap_or(0);
        let zab = zab::Settings {
            tick_ms,
            init_limit: ticks(settings.int("initLimit", "use a number of ticks, e.g. 10")?),
            sync_limit: ticks(settings.int("syncLimit", "use a number of ticks, e.g. 5")?),
            epoch_wait_max_ms: u64::try_from(settings.lenient_int("leader.maxTimeToWaitForEpoch", -1)).ok(),
            force_snapshot_sync: settings.flag("forceSnapshotSync", false),
            failover_ms: failover_ms(settings)?,
        };
        let connect_limit = ticks(settings.int("connectToLearnerMasterLimit", "use a number of ticks")?);
        let local_sessions = settings.boolean("localSessionsEnabled", false)?;
        let local_sessions_upgrading = settings.boolean("localSessionsUpgradingEnabled", false)?;
        let oracle = settings.text("oraclePath");
        check_quorum_sasl(settings)?;
        Ok(Self {
            standalone_enabled,
            stated_role,
            zab,
            connect_limit,
            local_sessions,
            local_sessions_upgrading,
            oracle,
            listen_on_all: settings.boolean("quorumListenOnAllIPs", false)?,
            tuning: QuorumTuning::read(settings, u64::from(tick_ms) * u64::from(zab.sync_limit))?,
            db_autocreate: settings.flag("db.autocreate", true),
        })
    }

    /// Checks that the settings allow this server to run in an ensemble. Returns the server's id and its `server.N`
    /// line.
    fn check_member(
        &self,
        settings: &mut Settings,
        lines: &[MemberLine],
        my_id: Option<i64>,
        own: Option<Own>,
    ) -> Result<(i64, Member), ConfigError> {
        let invalid = |problem: &str, advice: &str| Err(conflict(lines, problem, advice));
        for (key, value) in [("initLimit", self.zab.init_limit), ("syncLimit", self.zab.sync_limit)] {
            if value == 0 {
                return invalid(
                    &format!("an ensemble needs {key}"),
                    &format!("set {key} to a number of ticks, e.g. 10"),
                );
            }
        }
        let Some(my_id) = my_id else {
            return invalid(
                "an ensemble needs the file myid in dataDir",
                "write the N of this server's server.N line into it",
            );
        };
        let Some(own) = own else {
            return invalid(
                &format!("myid is {my_id}, but no server.N line has this id"),
                "add its line on all servers, or correct the file myid in dataDir",
            );
        };
        if let Some(setting) = &self.oracle {
            let problem = "is not supported, and without it two servers are no more available than one";
            return Err(ConfigError::new(
                ErrorKind::Ensemble,
                problem,
                "remove the line, and give the ensemble a third server",
            )
            .key(&setting.key)
            .at(Some(setting.place.clone())));
        }
        if own.member.peer_type != self.stated_role
            && let Some(setting) = settings.text("peerType")
        {
            settings.adjusted(&setting, "ignored, this server's server.N line sets a different role");
        }
        Ok((my_id, own.member))
    }
}

/// How this server runs: standalone or as an ensemble member.
pub(super) struct Participation {
    /// `None` if the server runs standalone.
    pub(super) quorum: Option<QuorumConfig>,
    /// The client address in this server's `server.N` line, together with the line itself.
    pub(super) own_address: Option<(HostPort, MemberLine)>,
}

pub(super) fn read(
    settings: &mut Settings,
    members: &MemberLines,
    file: Option<&Path>,
    my_id: Option<i64>,
    tick_ms: u32,
) -> Result<Participation, ConfigError> {
    let multi_address = settings.flag("multiAddress.enabled", false);
    let has_client_port = settings.text("clientPort").is_some();
    let lines = &members.committed;
    let ensemble = ensemble::parse(lines, multi_address)?;
    let keys = QuorumKeys::read(settings, tick_ms)?;
    let invalid = |problem: &str, advice: &str| Err(conflict(lines, problem, advice));
    let (participants, observers) = (ensemble.participants().count(), ensemble.observers().count());
    if participants == 0 && !keys.standalone_enabled {
        return invalid(
            "standaloneEnabled=false without a participant",
            "add server.N lines, or remove standaloneEnabled=false to run standalone",
        );
    }
    let own = my_id.map(|id| members.own(id, multi_address)).transpose()?.flatten();
    // A server that is not listed in the configuration (`is_other`) must not run standalone, even if there is only one
    // participant. Such a server is still joining an ensemble or was removed from one. It holds a copy of the
    // ensemble's data, which clients could change if the server ran standalone.
    let is_other = own.as_ref().is_some_and(|own| !ensemble.members.contains_key(&own.member.id));
    let is_alone = participants == 0 || (participants == 1 && keys.standalone_enabled && !is_other);
    if is_alone && observers > 0 {
        return invalid(
            "observers without a quorum of participants",
            "add participants as server.N lines, or set standaloneEnabled=false",
        );
    }
    let own_address = own.as_ref().filter(|own| !own.defers_to_client_port || !has_client_port);
    let own_address = own_address.and_then(|own| Some((own.member.client.clone()?, own.line.clone())));
    if is_alone {
        quorum_tls::read(settings, None)?;
        notice_standalone(settings, lines);
        return Ok(Participation { quorum: None, own_address });
    }
    let (my_id, own) = keys.check_member(settings, lines, my_id, own)?;
    let listen_on_all = keys.listen_on_all || dynamic::has_wildcard(&own, members.in_zoo_cfg.as_ref());
    let quorum = QuorumConfig {
        ensemble,
        last_seen: members.last_seen(multi_address)?,
        peer_type: own.peer_type,
        tls: quorum_tls::read(settings, Some(&own))?,
        own,
        standalone_enabled: keys.standalone_enabled,
        config_files: members.files(settings, file),
        in_zoo_cfg: members.in_zoo_cfg.clone(),
        in_data_dir: members.in_data_dir.clone(),
        my_id,
        zab: keys.zab,
        connect_to_learner_master_limit: keys.connect_limit,
        local_sessions: keys.local_sessions,
        local_sessions_upgrading: keys.local_sessions_upgrading,
        listen_on_all,
        multi_address,
        tuning: keys.tuning,
        db_autocreate: keys.db_autocreate,
    };
    Ok(Participation { quorum: Some(quorum), own_address })
}

/// Builds an error about the ensemble's configuration as a whole. The error's location is the first of the member
/// lines.
fn conflict(lines: &[MemberLine], problem: &str, advice: &str) -> ConfigError {
    ConfigError::new(ErrorKind::Conflict, problem, advice).at(lines.first().map(|line| line.place.clone()))
}

/// Adds notices for the ensemble settings that a standalone server ignores.
fn notice_standalone(settings: &mut Settings, lines: &[MemberLine]) {
    if let Some(line) = lines.iter().find(|line| line.key.starts_with("server.")) {
        settings.notices.push(Notice {
            kind: NoticeKind::Different,
            key: line.key.clone(),
            place: Some(line.place.clone()),
            text: "only one participant: running standalone, as Apache's server does".to_owned(),
        });
    }
    for key in ENSEMBLE_KEYS {
        if let Some(setting) = settings.text(key).filter(|setting| !setting.value.eq_ignore_ascii_case("false")) {
            settings.notice(NoticeKind::EnsembleOnly, &setting, "");
        }
    }
}

/// `zoo.failover`. Below 100 ms, a delayed TCP acknowledgment would look like a host that is gone.
fn failover_ms(settings: &mut Settings) -> Result<u32, ConfigError> {
    let Some(setting) = settings.text("zoo.failover") else { return Ok(zab::Settings::default().failover_ms) };
    match parse_interval(&setting.value, 1).and_then(|ms| u32::try_from(ms).ok()) {
        Some(ms @ (0 | 100..=60_000)) => Ok(ms),
        _ => Err(setting.refuse(
            format!("\"{}\" is not a whole number of milliseconds or seconds from 100 ms to 60 s", setting.value),
            "write for example 1500ms or 2s; 0 leaves a silent leader to syncLimit",
        )),
    }
}

/// Rejects contradictory `quorum.auth.*` settings, such as requiring SASL without enabling it. Apache's server rejects
/// the same three combinations.
fn check_quorum_sasl(settings: &mut Settings) -> Result<(), ConfigError> {
    let enabled = settings.boolean("quorum.auth.enableSasl", false)?;
    let server = settings.boolean("quorum.auth.serverRequireSasl", false)?;
    let learner = settings.boolean("quorum.auth.learnerRequireSasl", false)?;
    let (key, without) = match (enabled, server, learner) {
        (false, true, _) => ("quorum.auth.serverRequireSasl", "quorum.auth.enableSasl"),
        (false, _, true) => ("quorum.auth.learnerRequireSasl", "quorum.auth.enableSasl"),
        (true, true, false) => ("quorum.auth.serverRequireSasl", "quorum.auth.learnerRequireSasl"),
        _ => return Ok(()),
    };
    let setting = settings.text(key).expect("it was just read as true");
    Err(ConfigError::new(ErrorKind::Conflict, format!("is true while {without} is not"), format!("set {without}=true"))
        .key(key)
        .at(Some(setting.place)))
}
