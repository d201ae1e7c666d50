//! The settings of an ensemble member, and the decision whether the server runs as a member or standalone.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::quorum::{ChangeRules, Configurations, Member, Membership, PeerType};
use zoo_core::{replica, zab};
use zoo_runtime::server::options::{EnsembleOptions, Options, PeerOptions};

use super::dynamic::{self, ConfigFiles};
use super::ensemble::{self, MemberLine};
use super::error::{ConfigError, ErrorKind};
use super::key::{declare, key};
use super::members::{MemberLines, Own};
use super::notices::{Notice, NoticeKind};
use super::session;
use super::settings::{Setting, Settings, parse_interval};

declare! {
    STANDALONE = key("standaloneEnabled").or("true").file_only();
    ELECTION_ALG = key("electionAlg").or("3").file_only();
    PEER_TYPE = key("peerType").or("participant").file_only();
    MULTI_ADDRESS = key("multiAddress.enabled").or("false");
    INIT_LIMIT = key("initLimit").file_only();
    SYNC_LIMIT = key("syncLimit").file_only();
    CONNECT_LIMIT = key("connectToLearnerMasterLimit").file_only();
    FAILOVER = key("zoo.failover").or("1s");
    PREFERRED_LEADERS = key("zoo.preferredLeaders").for_ensemble();
    EPOCH_WAIT = key("leader.maxTimeToWaitForEpoch").for_ensemble();
    FORCE_SNAPSHOT = key("forceSnapshotSync").or("false").for_ensemble();
    LOCAL_SESSIONS = key("localSessionsEnabled").or("false").file_only().for_ensemble();
    SESSION_UPGRADES = key("localSessionsUpgradingEnabled").or("false").file_only().for_ensemble();
    ORACLE = key("oraclePath").file_only().for_ensemble();
    LISTEN_ON_ALL = key("quorumListenOnAllIPs").or("false").access().file_only().for_ensemble();
    BIND_TRIES = key("electionPortBindRetry").or("3").for_ensemble();
    CONNECT_TIMEOUT = key("cnxTimeout").or("5000").for_ensemble();
    HANDSHAKE_TIMEOUT = key("quorumCnxnTimeoutMs").for_ensemble();
    DIAL_PAUSE = key("leaderConnectDelayDuringRetryMs").or("100").for_ensemble();
    NOTIFICATION_MIN = key("fastleader.minNotificationInterval").or("200").for_ensemble();
    NOTIFICATION_MAX = key("fastleader.maxNotificationInterval").or("60000").for_ensemble();
    LEADER_SERVES = key("leaderServes").or("yes").for_ensemble();
    HISTORY_LEN = key("commitLogCount").or("500").for_ensemble();
    OBSERVER_MASTER_PORT = key("observerMasterPort").file_only().for_ensemble();
    AUTOCREATE = key("db.autocreate").or("true").for_ensemble();
}

/// How often a server tries to bind while DNS does not know its address yet. This outlasts a DNS cache of 30 s.
const NAME_TRIES: u32 = 60;

/// The members of this server's ensemble, and the files that list them.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// All members.
    pub ensemble: Membership,
    /// A newer configuration that was proposed but not committed when the server stopped (`zoo.cfg.dynamic.next`).
    pub last_seen: Option<Membership>,
    /// This server's own `server.N` line. It is stored separately, because `ensemble` lacks it if the server has not
    /// joined yet or was removed.
    pub own: Member,
    /// `standaloneEnabled` and `multiAddress.enabled`.
    pub rules: ChangeRules,
    /// The files in which a reconfiguration saves the membership.
    pub config_files: ConfigFiles,
    /// `dynamicConfigFile`.
    pub named_file: Option<PathBuf>,
    /// The members that zoo.cfg lists, even if the server runs with a newer configuration from a dynamic file. The
    /// server records this list in the files that it saves, so that a later start can detect an edit.
    pub in_zoo_cfg: Option<Membership>,
    /// If `ensemble` is from a file in `dataDir`: the path of such files, without their suffix.
    pub in_data_dir: Option<PathBuf>,
}

/// How this server runs: standalone or as an ensemble member.
pub(super) struct Participation {
    /// `None` if the server runs standalone.
    pub(super) quorum: Option<QuorumConfig>,
    /// This server's `server.N` line.
    pub(super) own: Option<Own>,
}

/// Call this after `session`, which reads the tick.
pub(super) fn read(
    settings: &mut Settings,
    members: &MemberLines,
    file: Option<&Path>,
    my_id: Option<i64>,
    options: &mut Options,
) -> Result<Participation, ConfigError> {
    let (multi_address, lines) = (settings.flag(MULTI_ADDRESS), &members.committed);
    let ensemble = ensemble::parse(lines, multi_address)?;
    let rules = ChangeRules { standalone_enabled: settings.boolean(STANDALONE)?, multi_address };
    // As in Apache, a malformed value is an error even on a standalone server.
    let stated_role = read_role(settings)?;
    let mut member = EnsembleOptions::new(ServerId(my_id.unwrap_or_default()), Arc::new(ensemble.clone()));
    read_replica(settings, options.shard.core.tick_ms, &mut member.replica)?;
    read_peers(settings, &member.replica.zab, &mut member.peers)?;
    let (leader_serves, may_start_empty) = (settings.get(LEADER_SERVES).value != "no", settings.flag(AUTOCREATE));
    let (oracle, preferred) = (settings.text(ORACLE), settings.text(PREFERRED_LEADERS));
    let line = my_id.map(|id| members.own(id, multi_address)).transpose()?.flatten();
    if is_alone(&ensemble, line.as_ref(), rules, lines)? {
        notice_standalone(settings, lines);
        return Ok(Participation { quorum: None, own: line });
    }
    let own = check_member(&member.replica.zab, lines, my_id, line.clone())?;
    if let Some(oracle) = oracle {
        let problem = "is not supported, and without it two servers are no more available than one";
        return Err(oracle.error(
            ErrorKind::Ensemble,
            problem,
            "remove the line, and give the ensemble a third server",
        ));
    }
    if let Some(setting) = settings.text(PEER_TYPE).filter(|_| own.peer_type != stated_role) {
        settings.adjusted(&setting, "ignored, this server's server.N line sets a different role");
    }
    if let Some(setting) = preferred {
        member.replica.preferred_leaders = preferred_leaders(settings, &setting, &ensemble, options)?;
    }
    let (last_seen, EnsembleOptions { replica, peers, .. }) = (members.last_seen(multi_address)?, &mut member);
    replica.configurations = Configurations::new(Arc::new(ensemble.clone()), last_seen.clone().map(Arc::new));
    (replica.change_rules, replica.has_observer_masters) = (rules, peers.observer_master_port.is_some());
    (peers.configurations, peers.own) = (replica.configurations.clone(), Some(own.clone()));
    peers.multi_address = multi_address;
    peers.listen_on_all |= dynamic::has_wildcard(&own, members.in_zoo_cfg.as_ref());
    (options.server_id, options.ensemble) = (own.id, Some(member));
    (options.shard.core.leader_serves, options.rules.may_start_empty) = (leader_serves, may_start_empty);
    let (config_files, in_zoo_cfg, in_data_dir) =
        (members.files(settings, file), members.in_zoo_cfg.clone(), members.in_data_dir.clone());
    let named_file = members.named_file.clone();
    let quorum = QuorumConfig { ensemble, last_seen, own, rules, config_files, named_file, in_zoo_cfg, in_data_dir };
    Ok(Participation { quorum: Some(quorum), own: line })
}

/// A reconfiguration may remove a preferred leader, or add it later. That must not prevent a start.
fn preferred_leaders(
    settings: &mut Settings,
    setting: &Setting,
    ensemble: &Membership,
    options: &Options,
) -> Result<Vec<ServerId>, ConfigError> {
    const ADVICE: &str = "list voters by the N of their server.N lines, as in 1,2";
    let ids: Result<Vec<_>, _> = setting.value.split(',').map(|id| id.trim().parse().map(ServerId)).collect();
    let ids = ids.map_err(|_| setting.is_not("a list of server ids", ADVICE))?;
    for id in ids.iter().filter(|id| !ensemble.is_participant(**id) || ensemble.weight(**id) == 0) {
        let problem = format!("server {} has no vote, so it cannot lead", id.0);
        if !options.pipeline.reconfig_enabled {
            return Err(setting.refuse(problem, ADVICE));
        }
        settings.adjusted(setting, problem);
    }
    Ok(ids)
}

fn read_role(settings: &mut Settings) -> Result<PeerType, ConfigError> {
    let algorithm = settings.get(ELECTION_ALG);
    if algorithm.int("only 3 is supported: remove the line")? != 3 {
        return Err(algorithm.refuse(format!("{} is not supported", algorithm.value), "use 3, or remove the line"));
    }
    let role = settings.get(PEER_TYPE);
    PeerType::parse(&role.value).ok_or_else(|| role.is_not("a role", "write participant or observer"))
}

/// A negative limit counts as not set, which is 0.
fn ticks(number: Option<i32>) -> u32 {
    number.unwrap_or(0).max(0).unsigned_abs()
}

fn read_replica(
    settings: &mut Settings,
    tick_ms: u32,
    options: &mut replica::EnsembleOptions,
) -> Result<(), ConfigError> {
    options.zab = zab::Settings {
        tick_ms,
        init_limit: ticks(settings.int(INIT_LIMIT, "use a number of ticks, e.g. 10")?),
        sync_limit: ticks(settings.int(SYNC_LIMIT, "use a number of ticks, e.g. 5")?),
        epoch_wait_max_ms: u64::try_from(settings.lenient_int(EPOCH_WAIT)).ok(),
        force_snapshot_sync: settings.flag(FORCE_SNAPSHOT),
        failover_ms: failover_ms(settings)?,
        ..options.zab
    };
    options.local_sessions = settings.boolean(LOCAL_SESSIONS)?;
    options.local_session_upgrading = settings.boolean(SESSION_UPGRADES)?;
    options.read_only_mode = settings.flag(session::READ_ONLY_MODE);
    options.notification_min_ms = settings.at_least(NOTIFICATION_MIN, 1).into();
    options.notification_max_ms = options.notification_min_ms.max(settings.at_least(NOTIFICATION_MAX, 1).into());
    // The key sets only the minimum. The server keeps far more, so that a learner that was away gets a diff.
    // Apache's default must not override the limit in bytes: 500 large values would fill a small server.
    let count = settings.at_least(HISTORY_LEN, 500) as usize;
    options.history.count_min = if count > 500 { count } else { 1 };
    options.history.count_max = options.history.count_max.max(options.history.count_min);
    Ok(())
}

fn read_peers(settings: &mut Settings, zab: &zab::Settings, options: &mut PeerOptions) -> Result<(), ConfigError> {
    const PORT_ADVICE: &str = "use a port from 1 to 65535, the same on all members";
    let dial_ticks = ticks(settings.int(CONNECT_LIMIT, "use a number of ticks")?);
    options.dial_budget = zab.ticks(if dial_ticks == 0 { zab.init_limit } else { dial_ticks });
    options.listen_on_all = settings.boolean(LISTEN_ON_ALL)?;
    options.bind_tries_max = settings.at_least(BIND_TRIES, 0);
    let is_chosen = settings.text(BIND_TRIES).is_some() && settings.lenient_int(BIND_TRIES) >= 0;
    options.name_tries_max = if is_chosen { options.bind_tries_max } else { NAME_TRIES };
    options.connect_timeout = Duration::from_millis(settings.at_least(CONNECT_TIMEOUT, 1).into());
    let handshake_ms = u64::try_from(settings.lenient_int(HANDSHAKE_TIMEOUT)).ok().filter(|ms| *ms > 0);
    options.handshake_timeout = handshake_ms.map_or_else(|| zab.ticks(zab.sync_limit), Duration::from_millis);
    options.dial_pause = Duration::from_millis(settings.at_least(DIAL_PAUSE, 0).into());
    // As in Apache, a number below 1 means that the key is not set.
    if let Some(number) = settings.int(OBSERVER_MASTER_PORT, PORT_ADVICE)?.filter(|number| *number > 0) {
        let refuse = |_| settings.get(OBSERVER_MASTER_PORT).refuse(format!("{number} is not a port"), PORT_ADVICE);
        options.observer_master_port = Some(u16::try_from(number).map_err(refuse)?);
    }
    Ok(())
}

/// Whether the server runs standalone.
fn is_alone(
    ensemble: &Membership,
    own: Option<&Own>,
    rules: ChangeRules,
    lines: &[MemberLine],
) -> Result<bool, ConfigError> {
    let participants = ensemble.participants().count();
    if participants == 0 && !rules.standalone_enabled {
        let advice = "add server.N lines, or remove standaloneEnabled=false to run standalone";
        return Err(conflict(lines, "standaloneEnabled=false without a participant", advice));
    }
    // A server that is not listed in the configuration (`is_other`) must not run standalone, even if there is only one
    // participant. Such a server is still joining an ensemble or was removed from one. It holds a copy of the
    // ensemble's data, which clients could change if the server ran standalone.
    let is_other = own.is_some_and(|line| !ensemble.members.contains_key(&line.member.id));
    let is_alone = participants == 0 || (participants == 1 && rules.standalone_enabled && !is_other);
    if is_alone && ensemble.observers().count() > 0 {
        let advice = "add participants as server.N lines, or set standaloneEnabled=false";
        return Err(conflict(lines, "observers without a quorum of participants", advice));
    }
    Ok(is_alone)
}

/// Checks that the settings allow this server to run in an ensemble. Returns its `server.N` line.
fn check_member(
    zab: &zab::Settings,
    lines: &[MemberLine],
    my_id: Option<i64>,
    own: Option<Own>,
) -> Result<Member, ConfigError> {
    for (key, value) in [(INIT_LIMIT.name, zab.init_limit), (SYNC_LIMIT.name, zab.sync_limit)] {
        if value == 0 {
            let advice = format!("set {key} to a number of ticks, e.g. 10");
            return Err(conflict(lines, &format!("an ensemble needs {key}"), &advice));
        }
    }
    let my_id = my_id.ok_or_else(|| {
        let advice = "write the N of this server's server.N line into it";
        conflict(lines, "an ensemble needs the file myid in dataDir", advice)
    })?;
    own.map(|line| line.member).ok_or_else(|| {
        let advice = "add its line on all servers, or correct the file myid in dataDir";
        conflict(lines, &format!("myid is {my_id}, but no server.N line has this id"), advice)
    })
}

/// Builds an error about the ensemble's configuration as a whole. The error's location is the first of the member
/// lines.
fn conflict(lines: &[MemberLine], problem: &str, advice: &str) -> ConfigError {
    ConfigError::new(ErrorKind::Conflict, problem, advice).at(lines.first().map(|line| line.place.clone()))
}

fn notice_standalone(settings: &mut Settings, lines: &[MemberLine]) {
    if let Some(line) = lines.iter().find(|line| line.key.starts_with("server.")) {
        settings.notices.push(Notice {
            kind: NoticeKind::Different,
            key: line.key.clone(),
            place: Some(line.place.clone()),
            text: "only one participant: running standalone, as Apache's server does".to_owned(),
        });
    }
}

/// Below 100 ms, the usual delays of a busy machine would cause elections.
fn failover_ms(settings: &mut Settings) -> Result<u32, ConfigError> {
    let setting = settings.get(FAILOVER);
    match parse_interval(&setting.value, 1).and_then(|ms| u32::try_from(ms).ok()) {
        Some(ms @ (0 | 100..=60_000)) => Ok(ms),
        _ => Err(setting.is_not(
            "a whole number of milliseconds or seconds from 100 ms to 60 s",
            "write for example 1500ms or 2s; 0 leaves a silent leader to syncLimit",
        )),
    }
}
