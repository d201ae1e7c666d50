//! All configuration keys: those that the topics declare, and those of Apache ZooKeeper that this server ignores.
//!
//! Keys are looked up without the `zookeeper.` prefix. The ignored ones are from Apache's administrator's guide, and
//! from its code (3.9 and master). Any other key is unknown both to Apache's server and to this one.

use std::sync::LazyLock;

use super::key::Key;
use super::notices::NoticeKind;
use super::{
    access, audit, backup, client, console, cores, credentials, ensemble, http, jvm_security, listen, members, memory,
    network, quorum, quorum_tls, sasl, security, session, sharing, storage, throttling, tls, tree,
};

/// The keys that have an effect.
pub(super) static DECLARED: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let server = [storage::KEYS, session::KEYS, tree::KEYS, memory::KEYS, cores::KEYS, backup::KEYS, audit::KEYS];
    let clients = [listen::KEYS, client::KEYS, throttling::KEYS, sharing::KEYS, http::KEYS, console::KEYS];
    let ensemble = [ensemble::KEYS, members::KEYS, quorum::KEYS, quorum_tls::KEYS];
    let security = [access::KEYS, security::KEYS, sasl::KEYS, credentials::KEYS, jvm_security::KEYS, network::KEYS];
    server.into_iter().chain(clients).chain(ensemble).chain(security).flatten().copied().chain(tls::keys()).collect()
});

/// The effect that a configuration key has on this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The key takes effect.
    Applied,
    /// The key is ignored, and the notice explains why.
    None(NoticeKind),
    /// The key is ignored, and a notice explains why. There is no notice if the key's value is `false`.
    NoneUnlessFalse(NoticeKind),
}

/// The declaration of a key that has an effect. `name` must not have the `zookeeper.` prefix.
pub(super) fn find(name: &str) -> Option<Key> {
    // `server.realm` and `server.principal` are no members.
    let own = DECLARED.iter().find(|key| key.name == name);
    own.or_else(|| DECLARED.iter().find(|key| key.matches(name) && !NOT_BUILT.contains(&name))).copied()
}

/// Returns the effect that setting `name` has on this server.
pub(super) fn effect(name: &str) -> Effect {
    let is_in = |list: &[&str]| {
        list.iter().any(|known| known.strip_suffix('*').map_or(name == *known, |prefix| name.starts_with(prefix)))
    };
    match find(name) {
        Some(_) => Effect::Applied,
        None if explanation(name).is_some() || is_in(APACHE_ONLY) => Effect::None(NoticeKind::ApacheOnly),
        None if is_in(UNPROTECTED) => Effect::NoneUnlessFalse(NoticeKind::Unprotected),
        None if is_in(NOT_BUILT) => Effect::NoneUnlessFalse(NoticeKind::NotBuilt),
        None => Effect::None(NoticeKind::Unknown),
    }
}

/// All known keys, except families and wildcard patterns.
pub(super) fn known_keys() -> impl Iterator<Item = &'static str> {
    let ignored = [UNPROTECTED, NOT_BUILT, APACHE_ONLY].into_iter().chain(EXPLAINED.iter().map(|(keys, _)| *keys));
    let declared = DECLARED.iter().filter(|key| key.family().is_none()).map(|key| key.name);
    declared.chain(ignored.flatten().copied().filter(|key| !key.ends_with('*')))
}

/// Why this server needs no `key`, if the operator may wonder.
pub(super) fn explanation(key: &str) -> Option<&'static str> {
    EXPLAINED.iter().find(|(keys, _)| keys.contains(&key)).map(|(_, why)| *why)
}

/// Security settings that this server ignores. Do not list a setting here if ignoring it would let clients bypass a
/// check that the operator configured. Such a setting must either take effect or cause an error (see `load`).
const UNPROTECTED: &[&str] = &["fips-mode"];

/// This list has no wildcards, because they would hide misspelled security settings.
const NOT_BUILT: &[&str] = &[
    "audit.impl.class",
    "client.secure",
    "clientCnxnSocket",
    "controllerPort",
    "kerberos.canonicalizeHostNames",
    "requireKerberosConfig",
    "sasl.client",
    "sasl.client.canonicalize.hostname",
    "sasl.client.username",
    "sasl.clientconfig",
    "server.principal",
    "snapshot.compression.method",
    "ssl.handshakeDetectionTimeoutMillis",
];

/// Keys that are safe to ignore, each group with the reason.
const EXPLAINED: &[(&[&str], &str)] = &[
    // An empty reason means that the key is not worth a notice.
    (&["quorum.cnxn.threads.size", "ssl.quorum.sslProvider", "ssl.sslProvider"], ""),
    (&["clientTcpKeepAlive"], "the server always closes a silent client's connection soon after its session timeout"),
    (&["tcpKeepAlive"], "connections on the election port always use TCP keepalive"),
    (&["enableEagerACLCheck"], "the leader checks the ACL of every write; an earlier check would only save load"),
    (&["jaasLoginRenew"], "as in Apache's server"),
    (
        &["requireClientAuthScheme"],
        "as in Apache's server, so clients need not authenticate; to require SASL, set sessionRequireClientSASLAuth=true",
    ),
    (
        &["quorum.auth.learner.loginContext", "quorum.auth.server.loginContext"],
        "as in Apache's server; the key that names the JAAS section ends in saslLoginContext",
    ),
    (
        &["multiAddress.reachabilityCheckEnabled", "multiAddress.reachabilityCheckTimeoutMs"],
        "the server does not ping a member's addresses, but tries to connect to them",
    ),
    (
        &["netty.server.earlyDropSecureConnectionHandshakes"],
        "the server limits concurrent TLS handshakes, and health checks over TLS need them during an election",
    ),
    (&["kerberos.minReLoginTimeMs", "kinit"], "the server gets new tickets from its keytab when it needs them"),
    (
        &[
            "globalOutstandingLimit",
            "request_throttle_max_requests",
            "request_throttle_stall_time",
            "request_throttler.shutdownTimeout",
        ],
        "the server stops reading from a connection with 4096 pending requests, and from all writers at 256 MiB or a \
         32nd of the memory",
    ),
    (
        &["request_stale_connection_check", "request_stale_latency_check", "request_throttle_drop_stale"],
        "the server has no queue of stale requests; to reject requests that have waited, set throttled_op_wait_time",
    ),
    (
        &["largeRequestMaxBytes", "largeRequestThreshold"],
        "incomplete requests and unsent responses always share one budget of memory",
    ),
    (
        &["leader.maxConcurrentDiffSyncs", "leader.maxConcurrentSnapSyncs"],
        "the leader limits its concurrent transfers itself, and lets further learners wait",
    ),
    (
        &["observer.election.DelayMs", "observer.reconnectDelayMs"],
        "an observer rejoins at once, and backs off after failures",
    ),
    (&["observer.syncEnabled", "syncEnabled"], "an observer always writes a log and snapshots, as a voter does"),
    (&["observerMaster.sizeLimit"], "an observer master relays the leader's stream, and keeps no transactions for it"),
    (
        &[
            "connectionDecreaseRatio",
            "connectionDropDecrease",
            "connectionDropIncrease",
            "connectionFreezeTime",
            "connectionMaxTokens",
            "connectionTokenFillCount",
            "connectionTokenFillTime",
        ],
        "as in Apache's server, although its guide lists the key; use the keys connection_throttle_*",
    ),
    (
        &[
            "requestStaleConnectionCheck",
            "requestStaleLatencyCheck",
            "requestThrottleDropStale",
            "requestThrottleLimit",
            "requestThrottleStallTime",
        ],
        "as in Apache's server, although its guide lists the key; to reject requests that have waited, set \
         throttled_op_wait_time",
    ),
];

const APACHE_ONLY: &[&str] = &[
    "admin.httpVersion",
    "bitHashCacheSize",
    "commitProcessor.*",
    "disableAutoWatchReset",
    "flushDelay",
    "follower.*",
    "forward_learner_requests_to_commit_processor_disabled",
    "hostProvider.*",
    "intBufferStartingSizeBytes",
    "jmx.*",
    "jute.maxbuffer.extrasize",
    "jvm.pause.*",
    "leader.*",
    "learner.*",
    "maxBatchSize",
    "maxGetChildrenResponseCacheSize",
    "maxInProcessingDeadWatchers",
    "maxResponseCacheSize",
    "maxWriteQueuePollTime",
    "messageTracker.*",
    "metricsProvider.maxQueueSize",
    "metricsProvider.numWorkerThreads",
    "metricsProvider.workerShutdownTimeoutMs",
    "netty.*",
    "nio.directBufferBytes",
    "nio.numSelectorThreads",
    "nio.numWorkerThreads",
    "nio.shutdownTimeout",
    "pathStats.*",
    "request.timeout",
    "serializeLastProcessedZxid.enabled",
    "serverCnxnFactory",
    "shuffleDnsResponse",
    "snapshotSizeFactor",
    "test.*",
    "testingonly.*",
    "watchManagerName",
    "watcherCleanIntervalInSeconds",
    "watcherCleanThreadsNum",
    "watcherCleanThreshold",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::generated::assert_page;

    /// The keys of Apache's server, with one example for each family of keys.
    const REFERENCE: &str = "dataDir dataLogDir clientPort clientPortAddress secureClientPort secureClientPortAddress
        observerMasterPort clientPortListenBacklog tickTime initLimit syncLimit connectToLearnerMasterLimit maxClientCnxns
        minSessionTimeout maxSessionTimeout localSessionsEnabled localSessionsUpgradingEnabled electionAlg
        quorumListenOnAllIPs peerType syncEnabled dynamicConfigFile autopurge.snapRetainCount autopurge.purgeInterval
        standaloneEnabled reconfigEnabled sslQuorum portUnification sslQuorumReloadCertFiles server.1 group.1 weight.1
        version quorum.auth.enableSasl quorum.auth.serverRequireSasl quorum.auth.learnerRequireSasl
        quorum.auth.learner.saslLoginContext quorum.auth.server.saslLoginContext quorum.auth.kerberos.servicePrincipal
        quorum.cnxn.threads.size jvm.pause.monitor jvm.pause.info-threshold.ms jvm.pause.warn-threshold.ms
        jvm.pause.sleep.time.ms metricsProvider.className metricsProvider.httpPort multiAddress.enabled
        multiAddress.reachabilityCheckTimeoutMs multiAddress.reachabilityCheckEnabled oraclePath globalOutstandingLimit
        preAllocSize snapCount commitLogCount snapSizeLimitInKb txnLogSizeLimitInKb maxCnxns fsync.warningthresholdms
        maxResponseCacheSize maxGetChildrenResponseCacheSize extendedTypesEnabled emulate353TTLNodes watchManagerName
        watcherCleanThreadsNum watcherCleanThreshold watcherCleanIntervalInSeconds maxInProcessingDeadWatchers
        bitHashCacheSize fastleader.minNotificationInterval fastleader.maxNotificationInterval connectionMaxTokens
        connectionTokenFillTime connectionTokenFillCount connectionFreezeTime connectionDropIncrease
        connectionDropDecrease connectionDecreaseRatio connection_throttle_weight_enabled
        connection_throttle_global_session_weight connection_throttle_local_session_weight
        connection_throttle_renew_session_weight serverCnxnFactory flushDelay maxWriteQueuePollTime maxBatchSize
        enforceQuota request_throttle_max_requests request_throttle_stall_time request_throttle_drop_stale
        request_stale_latency_check request_stale_connection_check request_throttler.shutdownTimeout
        netty.advancedFlowControl.enabled enableEagerACLCheck leader.maxConcurrentSnapSyncs leader.maxConcurrentDiffSyncs
        digest.enabled snapshot.compression.method snapshot.trust.empty audit.enable audit.impl.class
        largeRequestMaxBytes largeRequestThreshold netty.server.outstandingHandshake.limit
        netty.server.earlyDropSecureConnectionHandshakes throttled_op_wait_time learner.closeSocketAsync
        leader.closeSocketAsync learner.asyncSending forward_learner_requests_to_commit_processor_disabled
        serializeLastProcessedZxid.enabled leader.maxTimeToWaitForEpoch leaderServes cnxTimeout quorumCnxnTimeoutMs
        4lw.commands.whitelist tcpKeepAlive clientTcpKeepAlive electionPortBindRetry observer.reconnectDelayMs
        observer.election.DelayMs observer.syncEnabled DigestAuthenticationProvider.enabled
        DigestAuthenticationProvider.superDigest DigestAuthenticationProvider.digestAlg
        IPAuthenticationProvider.usexforwardedfor X509AuthenticationProvider.superUser superUser superUser.1
        ssl.authProvider ensembleAuthName sessionRequireClientSASLAuth enforce.auth.enabled enforce.auth.schemes
        authProvider.1 kerberos.removeHostFromPrincipal kerberos.removeRealmFromPrincipal
        kerberos.canonicalizeHostNames client.portUnification client.certReload fips-mode readonlymode.enabled
        follower.skipLearnerRequestToNextProcessor forceSync jute.maxbuffer jute.maxbuffer.extrasize skipACL
        datadir.autocreate db.autocreate nio.numSelectorThreads nio.numWorkerThreads commitProcessor.numWorkerThreads
        commitProcessor.maxReadBatchSize commitProcessor.maxCommitBatchSize znode.container.checkIntervalMs
        znode.container.maxPerMinute znode.container.maxNeverUsedIntervalMs messageTracker.BufferSize
        messageTracker.Enabled admin.enableServer admin.serverAddress admin.serverPort admin.idleTimeout admin.commandURL
        admin.portUnification admin.forceHttps admin.needClientAuth admin.rateLimiterIntervalInMS admin.snapshot.enabled
        admin.restore.enabled ssl.keyStore.location ssl.quorum.keyStore.location ssl.sslProvider ssl.clientAuth
        follower.nodelay leader.nodelay SASLAuthenticationProvider.superPassword admin.httpVersion
        closeSessionTxn.enabled commitProcessor.shutdownTimeout controllerPort disableAutoWatchReset forceSnapshotSync
        intBufferStartingSizeBytes jmx.log4j.disable client.secure kerberos.minReLoginTimeMs kinit
        leader.ackLoggingFrequency leaderConnectDelayDuringRetryMs letAnySaslUserDoX nio.directBufferBytes
        nio.sessionlessCnxnTimeout nio.shutdownTimeout observerMaster.sizeLimit pathStats.enabled request.timeout
        requireKerberosConfig sasl.client.username sasl.clientconfig sasl.serverconfig security.auth_to_local
        server.principal server.realm snapshotSizeFactor test.allowDiscontinuousProposals testingonly.initialZxid";

    #[test]
    fn every_key_of_the_reference_is_known() {
        let unknown: Vec<_> =
            REFERENCE.split_whitespace().filter(|key| effect(key) == Effect::None(NoticeKind::Unknown)).collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }

    #[test]
    fn each_key_appears_in_only_one_list() {
        let mut all: Vec<_> = known_keys().collect();
        all.sort();
        assert!(all.windows(2).all(|two| two[0] != two[1]));
    }

    /// A line of the reference, with the name and the default from the code. `None` if its key is gone.
    fn regenerated(line: &str) -> Option<String> {
        let Some((name, rest)) = line.strip_prefix("| `").and_then(|row| row.split_once("` | ")) else {
            return Some(format!("{line}\n"));
        };
        let (cell, description) = rest.split_once(" |").expect("a default");
        let stated = cell.trim_matches('`');
        let default = match DECLARED.iter().find(|key| key.name == name)?.default {
            Some(default) if default != stated => default,
            None if stated.parse::<f64>().is_ok() || stated.parse::<bool>().is_ok() => "none",
            // The page describes a default in words if it depends on other keys.
            _ => cell,
        };
        Some(format!("| `{name}` | {default} |{description}\n"))
    }

    #[test]
    fn the_reference_of_keys_is_current() {
        let page = include_str!("../../guide/reference/configuration.md");
        let rows = |cell: String| page.matches(&format!("\n| {cell} |")).count();
        for key in DECLARED.iter() {
            let name = key.name;
            match name.split_once("Store.") {
                // A store has a row for its location. One table describes the other keys of all stores.
                Some((store, ending)) if ending != "location" => {
                    assert_eq!(rows(format!("`{store}Store.location`")), 1, "describe the store of {name} in one row");
                    assert_eq!(rows(format!("**`.{ending}`**")), 1, "describe {name} in the table for all stores");
                    assert!(key.default.is_none(), "the table for all stores cannot show the default of {name}");
                }
                _ => assert_eq!(rows(format!("`{name}`")), 1, "describe {name} in one row"),
            }
        }
        assert_page("guide/reference/configuration.md", &page.lines().filter_map(regenerated).collect::<String>());
    }

    #[test]
    fn a_misspelt_key_is_unknown() {
        for key in ["snapcount", "ssl.quorum.ciphersuite", "ssl.keystore.type", "quorum.auth.x", "kerberos.removeHost"]
        {
            assert_eq!(effect(key), Effect::None(NoticeKind::Unknown), "{key}");
        }
    }
}
