//! Converts the configuration into the options of each module.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::quorum::{ChangeRules, Configurations, HostPort, PeerType};
use zoo_core::shard::connection_throttle::ConnectionThrottle;
use zoo_core::time::Instant;
use zoo_core::zab::HistoryOptions;
use zoo_core::{pipeline, replica, storage, tree};
use zoo_runtime::admin::status::{About, ConfStatus, EnvironmentStatus, MemberStatus};
use zoo_runtime::{datadir, server};

use super::dynamic::DynamicFiles;
use super::{Config, Listen, PurgeWhen, QuorumConfig, folder};
use crate::http;

/// The default length of the accept queue. It is larger than Java's 50, because all clients of a failed server
/// reconnect at once.
const LISTEN_BACKLOG_DEFAULT: u32 = 1024;

/// The folder in `dataDir` where the admin command `snapshot` saves its file.
const BACKUP_FOLDER: &str = "admin-snapshot";

/// The server id that a standalone server encodes in its session ids. As in Apache's `ZooKeeperServer`, it does not
/// depend on `myid`.
const STANDALONE_SESSION_SERVER_ID: ServerId = ServerId(1);

/// How long shutdown waits before it drops the remaining connections. The wait is short, because the server must stop
/// within a second of SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Default limit of concurrent TLS handshakes. Apache's server has no limit by default. This server has one, because
/// too many concurrent handshakes slow each other down until they time out.
const HANDSHAKES_MAX_DEFAULT: u32 = 4096;

/// The limit on a log record's length is never lower than this. The value is high because a record can be much longer
/// than its request. For example, a closeSession request is short, but its record lists all ephemerals of the session.
///
/// A record also has a header. It may also hold the path of a sequential znode, or a stat for each part of a multi.
const RECORD_LEN_MIN: usize = 8 << 20;

/// Returns the maximum length of a transaction, in bytes. The limit ensures that Apache's servers can read every log
/// record. By default, they reject a record that is longer than twice `jute.maxbuffer`.
///
/// The transaction of a valid request exceeds this limit only if the request's ACLs have many entries with the scheme
/// `auth`. The server expands each such entry into one entry per identity of the client.
fn txn_bytes_max(request_len_max: usize) -> usize {
    let apaches_max = request_len_max.saturating_add(request_len_max.max(1024));
    apaches_max.saturating_sub(pipeline::TXN_OVERHEAD_BYTES).max(pipeline::TXN_OVERHEAD_BYTES)
}

/// Values that are known only at startup.
#[derive(Clone, Debug)]
pub struct Start {
    /// The start time.
    pub now: Instant,
    /// Unpredictable random numbers: the tree's hash seed, the id for a new log, and the replica's random seed.
    pub random: [u64; 3],
    /// The values that `envi` reports.
    pub environment: EnvironmentStatus,
    /// Whether this machine supports IPv6.
    pub has_ipv6: bool,
}

impl Config {
    /// Builds the options of a standalone server or an ensemble member.
    pub fn server_options(&self, start: &Start) -> server::options::Options {
        let [hash_seed, log_id, seed] = start.random;
        let tls = self.security.tls.as_ref();
        let pipeline = self.pipeline_options();
        let tree = tree::Options { hash_seed, digest_enabled: self.tree.digest_enabled, owners: pipeline.owners() };
        let record_len_max = RECORD_LEN_MIN.max((self.client.request_len_max as usize).saturating_mul(2));
        let replica = replica::Options {
            shards: self.cores.shards.len(),
            snapshot_txns_max: self.storage.snap_count.map(u64::from),
            snapshot_bytes_max: self.storage.snap_log_bytes.unwrap_or(0),
            container_check_interval_ms: u64::from(self.tree.container_check_interval_ms),
            containers_per_minute_max: self.tree.container_removals_per_minute,
            seed,
        };
        server::options::Options {
            listen: self.client.listen.map(|listen| address(listen, start.has_ipv6)),
            secure_listen: tls.and_then(|tls| tls.listen).map(|listen| address(listen, start.has_ipv6)),
            listen_backlog: self.client.listen_backlog.unwrap_or(LISTEN_BACKLOG_DEFAULT),
            snapshot_folder: folder(&self.storage.data_dir),
            log_folder: folder(&self.storage.data_log_dir),
            rules: datadir::Rules {
                creates_folders: self.storage.autocreate,
                may_start_empty: self.quorum.as_ref().is_none_or(|quorum| quorum.db_autocreate),
                trusts_empty_snapshot: self.storage.trusts_empty_snapshot,
            },
            log_id,
            recovery_threads: (self.cores.shards.len() + usize::from(self.cores.log != self.cores.replica)).clamp(1, 8),
            server_id: self.quorum.as_ref().map_or(STANDALONE_SESSION_SERVER_ID, |quorum| ServerId(quorum.my_id)),
            session_keys: self.session.secret_passwords,
            cores: self.core_options(),
            io: self.io,
            connections_per_address_max: self.client.cnxns_per_address_max.unwrap_or(0),
            connections_max: self.client.cnxns_max.unwrap_or(0),
            shard: self.shard_options(start, hash_seed),
            pipeline,
            replica,
            storage: self.log_options(record_len_max).checked(),
            sync_warning: Duration::from_millis(self.storage.sync_warning_ms),
            tree,
            ensemble: self.quorum.as_ref().map(|quorum| quorum.options(self, record_len_max)),
            audit: None,
            backup: self.backup_options(),
            fault: None,
        }
    }

    /// Builds the options of the HTTP interfaces. `has_ipv6` tells whether this machine supports IPv6.
    pub fn http_options(&self, has_ipv6: bool) -> http::options::Options {
        let admin = self.http.admin.as_ref().map(|admin| http::options::AdminPort {
            address: address(admin.listen, has_ipv6),
            // As in Apache, an ensemble member keeps running if the admin port cannot be opened, because the quorum may
            // need the member's vote.
            is_required: admin.is_port_explicit && self.quorum.is_none(),
            transport: admin.transport.clone(),
        });
        http::options::Options {
            admin,
            metrics: self.http.metrics.map(|listen| address(listen, has_ipv6)),
            secure_metrics: self.http.secure_metrics.clone().map(|(listen, tls)| (address(listen, has_ipv6), tls)),
            exports_process: self.http.exports_process,
            tls_ports: self.tls_ports.iter().map(|port| (port.name, port.acceptor.clone())).collect(),
            command_path: self.http.command_path.clone(),
            console: http::console::Options {
                policy: self.http.console.clone(),
                request_bytes_max: self.client.request_len_max as usize,
            },
            idle_timeout: self.http.idle_timeout,
            commands: self.command_options(),
            clients: http::options::ClientRules {
                auth: self.auth_options(),
                enforced_schemes: self.access.enforced_schemes.clone(),
                sasl_users: self.security.sasl_users.clone(),
                sasl_ids: self.security.sasl.ids.clone(),
                tls: self.security.tls.as_ref().map(|tls| tls.acceptor.clone()),
                names: self.security.tls.as_ref().map(|tls| tls.client_names).unwrap_or_default(),
                buffer_bytes: self.client.buffer_bytes,
            },
            has_panic_paths: false,
        }
    }

    fn backup_options(&self) -> Option<server::options::BackupOptions> {
        let backup = self.backup.as_ref()?;
        let stays_alone = |quorum: &QuorumConfig| quorum.ensemble.members.len() == 1 && !self.tree.reconfig_enabled;
        let mode = storage::archive::Mode::Continuous { keep: backup.keep };
        let defaults = storage::archive::Options::new(mode, self.quorum.as_ref().is_none_or(stays_alone));
        Some(server::options::BackupOptions {
            store: backup.store.open(),
            archiver: storage::archive::Options { interval: backup.interval, ..defaults },
            hold_bytes: backup.hold_bytes,
        })
    }

    fn core_options(&self) -> server::options::Cores {
        let cores = &self.cores;
        let pinned = |core: usize| cores.is_pinned.then_some(core);
        server::options::Cores {
            shards: cores.shards.iter().copied().map(pinned).collect(),
            replica: pinned(cores.replica),
            log: pinned(cores.log),
            replica_joins_shard: cores.shards.first() == Some(&cores.replica),
            spin: Duration::from_micros(u64::from(cores.spin_us)),
        }
    }

    fn command_options(&self) -> http::options::CommandOptions {
        let client_address = self.client.listen.map(|listen| address(listen, false));
        http::options::CommandOptions {
            snapshot: self.http.snapshot,
            restore: self.http.restore,
            interval: self.http.rate_limit_interval,
            trusts_forwarded_for: self.http.trusts_forwarded_for,
            audit: None,
            backup_folder: self.storage.data_dir.join(BACKUP_FOLDER),
            client_address: client_address.map(|own| HostPort { host: own.ip().to_string(), port: own.port() }),
            initial_configuration: self.http.disclosure.file.clone(),
            properties: self.http.disclosure.properties.clone(),
        }
    }

    fn auth_options(&self) -> pipeline::auth::Options {
        pipeline::auth::Options {
            skip_acl: self.access.skip_acl,
            digest_enabled: self.access.digest_enabled,
            digest_algorithm: self.access.digest_algorithm,
            super_digest: self.access.super_digest.as_ref().map(|digest| digest.0.clone()),
            sasl: self.security.sasl_scheme,
            sasl_super_users: self.security.sasl_super_users.clone(),
            any_sasl_user: self.security.any_sasl_user.clone(),
            x509: self.security.x509_scheme,
            x509_super_user: self.security.x509_super_user.clone(),
            ensemble: self.security.ensemble_scheme.clone(),
        }
    }

    fn pipeline_options(&self) -> pipeline::Options {
        pipeline::Options {
            auth: self.auth_options(),
            extended_types: self.tree.extended_types,
            emulate_353: self.tree.emulate_353,
            keeper_extensions: self.client.keeper_extensions,
            enforce_quota: self.tree.enforce_quota,
            reconfig_enabled: self.tree.reconfig_enabled,
            acl_bytes_max: self.client.request_len_max as usize,
            txn_bytes_max: txn_bytes_max(self.client.request_len_max as usize),
            close_session_txn: self.tree.close_session_txn,
            session_timeout_min_ms: self.session.timeout_min_ms.cast_signed(),
            session_timeout_max_ms: self.session.timeout_max_ms.cast_signed(),
            container_never_used_max_ms: self
                .tree
                .container_never_used_ms
                .map_or(0, |interval| i64::try_from(interval).unwrap_or(i64::MAX)),
            close_step_ephemerals: pipeline::Options::default().close_step_ephemerals,
            epoch_txns_max: pipeline::Options::default().epoch_txns_max,
        }
    }

    fn log_options(&self, record_len_max: usize) -> storage::core::Options {
        storage::core::Options {
            segment_len: self.storage.segment_bytes,
            record_len_max,
            force_sync: self.storage.force_sync,
            snapshots_retained: match self.storage.autopurge.when {
                PurgeWhen::Never => 0,
                PurgeWhen::AfterSnapshot | PurgeWhen::EveryMs(_) => self.storage.autopurge.retain as usize,
            },
            keeps_log_for_learners: false,
            short_segments: None,
            scrub_interval: self.storage.scrub_interval,
        }
    }

    fn shard_options(&self, start: &Start, hash_seed: u64) -> server::options::ShardOptions {
        let info = server::options::ServerInfo {
            about: About { conf: self.conf_status(), environment: start.environment.clone() },
            client_port: self.client.listen.map_or(0, |listen| listen.port),
            data_folder: folder(&self.storage.data_dir),
            log_folder: folder(&self.storage.data_log_dir),
            started: start.now,
        };
        let core = zoo_core::shard::Options {
            frame_bytes_max: self.client.request_len_max as usize,
            queued_bytes_max: server::options::queued_bytes_max(self.cores.shards.len()),
            buffered_bytes_max: server::options::buffered_bytes_max(self.cores.shards.len()),
            keeper: pipeline::read::KeeperOffer::new(&self.pipeline_options(), self.client.request_len_max),
            multi_read: self.client.throttling.multi_read,
            throttled_op_wait: self.client.throttling.op_wait,
            connection_throttle: (self.client.throttling.connections)
                .map(|options| Arc::new(ConnectionThrottle::new(options, start.now, start.random[2]))),
            share_bytes: self.client.share_bytes,
            limits: self.client.limits.clone(),
            client_buffer_bytes: self.client.buffer_bytes,
            hash_seed,
            auth: self.auth_options(),
            enforced_schemes: self.access.enforced_schemes.clone(),
            sessionless_timeout: Duration::from_millis(u64::from(self.client.sessionless_timeout_ms)),
            leader_serves: self.quorum.as_ref().is_none_or(|quorum| quorum.tuning.leader_serves),
            tick_ms: self.session.tick_ms,
            drain_timeout: DRAIN_TIMEOUT,
            sasl_failed_allowed: self.security.sasl_failed_allowed,
            ..Default::default()
        };
        server::options::ShardOptions {
            core,
            sasl: (self.security.sasl_users.is_some() || self.security.sasl.kerberos.is_some()).then(|| {
                server::options::SaslOptions {
                    users: self.security.sasl_users.clone().unwrap_or_default(),
                    kerberos: self.security.sasl.kerberos.clone(),
                    ids: self.security.sasl.ids.clone(),
                }
            }),
            tls: self.security.tls.as_ref().map(|tls| server::options::TlsOptions {
                acceptor: tls.acceptor.clone(),
                port_unification: tls.port_unification,
                client_names: tls.client_names,
                handshakes_max: tls.handshakes_max.unwrap_or(HANDSHAKES_MAX_DEFAULT),
                handshake_timeout: Duration::from_millis(u64::from(self.client.sessionless_timeout_ms)),
            }),
            whitelist: self.client.four_letter_whitelist.clone(),
            is_inspected: self.http.is_enabled(),
            info: Arc::new(info),
        }
    }

    fn conf_status(&self) -> ConfStatus {
        ConfStatus {
            secure_client_port: self
                .security
                .tls
                .as_ref()
                .and_then(|tls| tls.listen)
                .map_or(-1, |listen| i32::from(listen.port)),
            data_dir: folder(&self.storage.data_dir).display().to_string(),
            data_log_dir: folder(&self.storage.data_log_dir).display().to_string(),
            tick_ms: self.session.tick_ms,
            cnxns_per_address_max: self.client.cnxns_per_address_max.unwrap_or(0),
            timeout_min_ms: self.session.timeout_min_ms,
            timeout_max_ms: self.session.timeout_max_ms,
            listen_backlog: self.client.listen_backlog.map_or(-1, u32::cast_signed),
            // A standalone server reports 0, regardless of `myid`.
            server_id: self.quorum.as_ref().map_or(0, |quorum| quorum.my_id),
            member: self.quorum.as_ref().map(QuorumConfig::member_status),
        }
    }
}

impl QuorumConfig {
    fn options(&self, config: &Config, record_len_max: usize) -> server::options::EnsembleOptions {
        let (my_id, membership) = (ServerId(self.my_id), Arc::new(self.ensemble.clone()));
        let dial_ticks = match self.connect_to_learner_master_limit {
            0 => self.zab.init_limit,
            limit => limit,
        };
        let configurations = Configurations::new(membership.clone(), self.last_seen.clone().map(Arc::new));
        let defaults = server::options::EnsembleOptions::new(my_id, membership);
        server::options::EnsembleOptions {
            replica: replica::EnsembleOptions {
                configurations: configurations.clone(),
                change_rules: ChangeRules {
                    standalone_enabled: self.standalone_enabled,
                    multi_address: self.multi_address,
                },
                zab: self.zab,
                notification_min_ms: u64::from(self.tuning.notification_min_ms),
                notification_max_ms: u64::from(self.tuning.notification_max_ms),
                read_only_mode: config.session.read_only_mode,
                has_observer_masters: self.tuning.observer_master_port.is_some(),
                local_sessions: self.local_sessions,
                local_session_upgrading: self.local_sessions_upgrading,
                // Keep far more transactions in memory than Apache's default of 500. A learner that was away for a
                // minute then gets a diff instead of a snapshot.
                history: HistoryOptions {
                    count_max: defaults.replica.history.count_max.max(self.tuning.history_len as usize),
                    count_min: self.tuning.history_len as usize,
                    ..defaults.replica.history
                },
                packet_bytes_max: record_len_max,
                ..defaults.replica
            },
            peers: server::options::PeerOptions {
                own: Some(self.own.clone()),
                configurations,
                listen_on_all: self.listen_on_all,
                observer_master_port: self.tuning.observer_master_port,
                multi_address: self.multi_address,
                bind_tries_max: self.tuning.bind_tries_max,
                name_tries_max: self.tuning.name_tries_max,
                connect_timeout: Duration::from_millis(u64::from(self.tuning.connect_timeout_ms)),
                handshake_timeout: Duration::from_millis(self.tuning.handshake_timeout_ms),
                dial_budget: self.zab.ticks(dial_ticks),
                dial_pause: Duration::from_millis(u64::from(self.tuning.dial_pause_ms)),
                tls: self.tls.clone(),
                sasl: config.security.sasl.peers.clone(),
                ..defaults.peers
            },
            config_store: Some(Arc::new(DynamicFiles::new(
                &self.config_files,
                &config.storage.data_dir,
                self.own.clone(),
                &self.ensemble,
                self.last_seen.as_ref(),
                self.in_zoo_cfg.as_ref(),
            ))),
        }
    }

    fn member_status(&self) -> MemberStatus {
        let own = self.own.addresses.first();
        MemberStatus {
            init_limit: self.zab.init_limit,
            sync_limit: self.zab.sync_limit,
            election_port: own.map_or(0, |address| address.election.port),
            quorum_port: own.map_or(0, |address| address.quorum.port),
            is_observer: self.peer_type == PeerType::Observer,
            membership: self.ensemble.to_text(),
        }
    }
}

/// Returns the socket address to listen on. If `listen` has no host, uses the wildcard address. The IPv6 wildcard is
/// preferred if the machine supports IPv6, because it also accepts IPv4 connections.
fn address(listen: Listen, has_ipv6: bool) -> SocketAddr {
    let any = if has_ipv6 { IpAddr::V6(Ipv6Addr::UNSPECIFIED) } else { IpAddr::V4(Ipv4Addr::UNSPECIFIED) };
    listen.host.map_or_else(|| SocketAddr::new(any, listen.port), |host| host.with_port(listen.port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Machine, Source, load};

    fn options(settings: &[(&str, &str)]) -> server::options::Options {
        let settings: Vec<_> = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let config = load(&Source::Default, &settings, &Machine::with_cores([0, 1])).unwrap();
        let environment = EnvironmentStatus::default();
        config.server_options(&Start { now: Instant(5), random: [1, 2, 3], environment, has_ipv6: true })
    }

    #[test]
    fn configured_values_reach_the_module_options() {
        let options = options(&[
            ("dataDir", "/data"),
            ("dataLogDir", "/log"),
            ("clientPortAddress", "0.0.0.0"),
            ("jute.maxbuffer", "20000000"),
            ("maxClientCnxns", "0"),
            ("maxCnxns", "9"),
            ("tickTime", "100"),
            ("autopurge.purgeInterval", "0"),
            ("snapSizeLimitInKb", "-1"),
            ("forceSync", "no"),
            ("fsync.warningthresholdms", "0x14"),
            ("DigestAuthenticationProvider.superDigest", "super:x"),
            ("extendedTypesEnabled", "true"),
            ("digest.enabled", "false"),
            ("znode.container.maxNeverUsedIntervalMs", "77"),
        ]);
        assert_eq!(options.listen.unwrap().to_string(), "[::]:2181");
        assert_eq!(options.snapshot_folder.to_str(), Some("/data/zoo-1"));
        assert_eq!(options.log_folder.to_str(), Some("/log/zoo-1"));
        assert_eq!(options.shard.info.about.conf.data_log_dir, "/log/zoo-1");
        assert_eq!(options.shard.core.frame_bytes_max, 20_000_000);
        assert_eq!(options.storage.record_len_max, 40_000_000);
        assert!(options.storage.segment_len > 80_000_000, "two of the longest records fit");
        assert_eq!((options.connections_per_address_max, options.connections_max), (0, 9));
        assert_eq!((options.shard.core.tick_ms, options.pipeline.session_timeout_max_ms), (100, 2000));
        assert_eq!((options.storage.snapshots_retained, options.replica.snapshot_bytes_max), (0, 0));
        assert!(!options.storage.force_sync);
        assert_eq!(options.sync_warning, Duration::from_millis(20));
        assert_eq!(options.shard.core.auth.super_digest.as_deref(), Some("super:x"));
        assert_eq!(options.shard.core.auth, options.pipeline.auth);
        assert!(options.pipeline.extended_types && options.tree.owners.extended_types);
        assert!(!options.tree.digest_enabled);
        assert_eq!(options.pipeline.container_never_used_max_ms, 77);
        assert_eq!(options.replica.shards, options.cores.shards.len());
    }

    #[test]
    fn a_member_of_an_ensemble() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("myid"), "2").unwrap();
        let server = |n: i32| (format!("server.{n}"), format!("h{n}:288{n}:388{n};218{n}"));
        let mut settings: Vec<_> = [1, 2, 3].map(server).to_vec();
        for (key, value) in [
            ("dataDir", dir.path().to_str().unwrap()),
            ("clientPort", "2182"),
            ("clientPortAddress", "0.0.0.0"),
            ("tickTime", "1000"),
            ("initLimit", "7"),
            ("syncLimit", "3"),
            ("leaderServes", "no"),
            ("commitLogCount", "600000"),
            ("readonlymode.enabled", "true"),
        ] {
            settings.push((key.to_owned(), value.to_owned()));
        }
        let config = load(&Source::Default, &settings, &Machine::with_cores([0, 1])).unwrap();
        let environment = EnvironmentStatus::default();
        let options = config.server_options(&Start { now: Instant(5), random: [1, 2, 3], environment, has_ipv6: true });
        assert_eq!((options.server_id, options.shard.core.leader_serves), (ServerId(2), false));
        assert_eq!(options.listen.map(|listen| listen.port()), Some(2182));
        let conf = options.shard.info.about.conf.member.as_ref().unwrap();
        assert_eq!((conf.quorum_port, conf.election_port, conf.init_limit), (2882, 3882, 7));
        assert!(conf.membership.starts_with("server.1=h1:2881:3881:participant;0.0.0.0:2181\n"), "{}", conf.membership);
        let ensemble = options.ensemble.unwrap();
        assert_eq!(ensemble.peers.dial_budget, Duration::from_secs(7));
        assert_eq!(ensemble.peers.handshake_timeout, Duration::from_secs(3));
        assert_eq!(
            (ensemble.replica.zab.tick_ms, ensemble.replica.zab.init_limit, ensemble.replica.zab.sync_limit),
            (1000, 7, 3)
        );
        assert_eq!((ensemble.replica.history.count_max, ensemble.replica.history.count_min), (600_000, 600_000));
        assert!(ensemble.replica.read_only_mode);
    }

    #[test]
    fn defaults_reach_the_module_options() {
        let options = options(&[]);
        assert_eq!(options.listen.unwrap().to_string(), "127.0.0.1:2181");
        assert_eq!(options.storage.snapshots_retained, 3);
        assert_eq!(options.replica.snapshot_txns_max, None);
        assert_eq!(options.replica.snapshot_bytes_max, 4 << 30);
        assert_eq!(options.cores.shards, [Some(1)]);
        assert_eq!(options.server_id, ServerId(1));
        assert_eq!(options.shard.info.about.conf.listen_backlog, -1);
    }
}
