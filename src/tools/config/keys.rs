//! Lists every configuration key of Apache ZooKeeper, and whether this server applies or ignores it.
//!
//! Keys are looked up without the `zookeeper.` prefix. The list has the keys in Apache's administrator's guide, plus
//! the other properties that Apache's code reads (3.9 and master). Any other key is unknown both to Apache's server and
//! to this one.

use super::notices::NoticeKind;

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

/// Returns the effect that setting `key` has on this server. `key` must not have the `zookeeper.` prefix.
pub(super) fn effect(key: &str) -> Effect {
    if APPLIED.contains(&key) {
        return Effect::Applied;
    }
    if explanation(key).is_some() {
        return Effect::None(NoticeKind::ApacheOnly);
    }
    for (kind, keys) in [
        (NoticeKind::Unprotected, UNPROTECTED),
        (NoticeKind::NotBuilt, NOT_BUILT),
        (NoticeKind::ApacheOnly, APACHE_ONLY),
    ] {
        let known = keys.iter().any(|known| match known.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => key == *known,
        });
        if known {
            return match kind {
                NoticeKind::Unprotected | NoticeKind::NotBuilt => Effect::NoneUnlessFalse(kind),
                _ => Effect::None(kind),
            };
        }
    }
    let families = ["server.", "group", "weight", "authProvider.", "superUser.", "zoo.limit."];
    if key == "superUser" || families.iter().any(|family| key.starts_with(family)) {
        return Effect::Applied;
    }
    Effect::None(NoticeKind::Unknown)
}

/// All known keys, except wildcard patterns.
pub(super) fn known_keys() -> impl Iterator<Item = &'static str> {
    let lists =
        [APPLIED, UNPROTECTED, NOT_BUILT, APACHE_ONLY].into_iter().chain(EXPLAINED.iter().map(|(keys, _)| *keys));
    lists.flatten().copied().filter(|key| !key.ends_with('*'))
}

/// Why this server needs no `key`, if the operator may wonder.
pub(super) fn explanation(key: &str) -> Option<&'static str> {
    EXPLAINED.iter().find(|(keys, _)| keys.contains(&key)).map(|(_, why)| *why)
}

/// Keys that `load` reads. A test checks that it reads exactly these.
pub(super) const APPLIED: &[&str] = &[
    // Keys of Apache's server.
    "4lw.commands.whitelist",
    "DigestAuthenticationProvider.digestAlg",
    "DigestAuthenticationProvider.enabled",
    "DigestAuthenticationProvider.superDigest",
    "IPAuthenticationProvider.usexforwardedfor",
    "SASLAuthenticationProvider.superPassword",
    "X509AuthenticationProvider.superUser",
    "admin.commandURL",
    "admin.console.browse",
    "admin.console.hosts",
    "admin.console.members",
    "admin.console.write",
    "admin.enableServer",
    "admin.forceHttps",
    "admin.idleTimeout",
    "admin.needClientAuth",
    "admin.portUnification",
    "admin.rateLimiterIntervalInMS",
    "admin.restore.enabled",
    "admin.serverAddress",
    "admin.serverPort",
    "admin.snapshot.enabled",
    "allowSaslFailedClients",
    "audit.enable",
    "auditlog.file",
    "autopurge.purgeInterval",
    "autopurge.snapRetainCount",
    "client.certReload",
    "client.portUnification",
    "clientPort",
    "clientPortAddress",
    "clientPortListenBacklog",
    "closeSessionTxn.enabled",
    "cnxTimeout",
    "commitLogCount",
    "connectToLearnerMasterLimit",
    "connection_throttle_decrease_ratio",
    "connection_throttle_drop_decrease",
    "connection_throttle_drop_increase",
    "connection_throttle_fill_count",
    "connection_throttle_fill_time",
    "connection_throttle_freeze_time",
    "connection_throttle_global_session_weight",
    "connection_throttle_local_session_weight",
    "connection_throttle_renew_session_weight",
    "connection_throttle_tokens",
    "connection_throttle_weight_enabled",
    "dataDir",
    "dataLogDir",
    "datadir.autocreate",
    "db.autocreate",
    "digest.enabled",
    "dynamicConfigFile",
    "electionAlg",
    "electionPortBindRetry",
    "emulate353TTLNodes",
    "enforce.auth.enabled",
    "enforce.auth.schemes",
    "enforceQuota",
    "ensembleAuthName",
    "extendedTypesEnabled",
    "fastleader.maxNotificationInterval",
    "fastleader.minNotificationInterval",
    "forceSnapshotSync",
    "forceSync",
    "fsync.warningthresholdms",
    "initLimit",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "jute.maxbuffer",
    "kerberos.removeHostFromPrincipal",
    "kerberos.removeRealmFromPrincipal",
    "leader.maxTimeToWaitForEpoch",
    "leaderConnectDelayDuringRetryMs",
    "leaderServes",
    "letAnySaslUserDoX",
    "localSessionsEnabled",
    "localSessionsUpgradingEnabled",
    "log.dir",
    "maxClientCnxns",
    "maxCnxns",
    "maxSessionTimeout",
    "metricsProvider.className",
    "metricsProvider.exportJvmInfo",
    "metricsProvider.httpHost",
    "metricsProvider.httpPort",
    "metricsProvider.httpsPort",
    "metricsProvider.ssl.ciphersuites",
    "metricsProvider.ssl.enabledProtocols",
    "metricsProvider.ssl.keyStore.location",
    "metricsProvider.ssl.keyStore.password",
    "metricsProvider.ssl.keyStore.passwordPath",
    "metricsProvider.ssl.keyStore.type",
    "metricsProvider.ssl.need.client.auth",
    "metricsProvider.ssl.protocol",
    "metricsProvider.ssl.trustStore.location",
    "metricsProvider.ssl.trustStore.password",
    "metricsProvider.ssl.trustStore.passwordPath",
    "metricsProvider.ssl.trustStore.type",
    "metricsProvider.ssl.want.client.auth",
    "minSessionTimeout",
    "multiAddress.enabled",
    "multiRead.maxOps",
    "multiRead.maxResponseBytes",
    "netty.server.outstandingHandshake.limit",
    "nio.sessionlessCnxnTimeout",
    "observerMasterPort",
    "oraclePath",
    "peerType",
    "portUnification",
    "preAllocSize",
    "quorum.auth.enableSasl",
    "quorum.auth.kerberos.servicePrincipal",
    "quorum.auth.learner.saslLoginContext",
    "quorum.auth.learnerRequireSasl",
    "quorum.auth.server.saslLoginContext",
    "quorum.auth.serverRequireSasl",
    "quorumCnxnTimeoutMs",
    "quorumListenOnAllIPs",
    "readonlymode.enabled",
    "reconfigEnabled",
    "sasl.serverconfig",
    "secureClientPort",
    "secureClientPortAddress",
    "security.auth_to_local",
    "server.realm",
    "sessionRequireClientSASLAuth",
    "skipACL",
    "snapCount",
    "snapSizeLimitInKb",
    "snapshot.trust.empty",
    "ssl.allowReverseDnsLookup",
    "ssl.authProvider",
    "ssl.ciphersuites",
    "ssl.clientAuth",
    "ssl.clientHostnameVerification",
    "ssl.context.supplier.class",
    "ssl.crl",
    "ssl.enabledProtocols",
    "ssl.hostnameVerification",
    "ssl.keyStore.location",
    "ssl.keyStore.password",
    "ssl.keyStore.passwordPath",
    "ssl.keyStore.type",
    "ssl.ocsp",
    "ssl.protocol",
    "ssl.quorum.authProvider",
    "ssl.quorum.ciphersuites",
    "ssl.quorum.clientAuth",
    "ssl.quorum.context.supplier.class",
    "ssl.quorum.crl",
    "ssl.quorum.enabledProtocols",
    "ssl.quorum.allowReverseDnsLookup",
    "ssl.quorum.clientHostnameVerification",
    "ssl.quorum.handshakeDetectionTimeoutMillis",
    "ssl.quorum.hostnameVerification",
    "ssl.quorum.keyStore.location",
    "ssl.quorum.keyStore.password",
    "ssl.quorum.keyStore.passwordPath",
    "ssl.quorum.keyStore.type",
    "ssl.quorum.ocsp",
    "ssl.quorum.protocol",
    "ssl.quorum.trustStore.location",
    "ssl.quorum.trustStore.password",
    "ssl.quorum.trustStore.passwordPath",
    "ssl.quorum.trustStore.type",
    "ssl.trustStore.location",
    "ssl.trustStore.password",
    "ssl.trustStore.passwordPath",
    "ssl.trustStore.type",
    "sslQuorum",
    "sslQuorumReloadCertFiles",
    "standaloneEnabled",
    "syncLimit",
    "throttled_op_wait_time",
    "tickTime",
    "txnLogSizeLimitInKb",
    "version",
    "znode.container.checkIntervalMs",
    "znode.container.maxNeverUsedIntervalMs",
    "znode.container.maxPerMinute",
    // Keys specific to this server.
    "zoo.audit.format",
    "zoo.audit.maxBackups",
    "zoo.audit.maxFileSizeInKb",
    "zoo.audit.output",
    "zoo.audit.queueSizeInKb",
    "zoo.backup.hold",
    "zoo.backup.interval",
    "zoo.backup.keep",
    "zoo.backup.store",
    "zoo.clientMaxBuffer",
    "zoo.failover",
    "zoo.fairShare",
    "zoo.io",
    "zoo.keeperExtensions",
    "zoo.log.core",
    "zoo.pin",
    "zoo.replica.core",
    "zoo.scrub.interval",
    "zoo.sessionPasswords",
    "zoo.shard.cores",
    "zoo.shards",
    "zoo.spin",
];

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
    "observer.syncEnabled",
    "requireKerberosConfig",
    "sasl.client",
    "sasl.client.canonicalize.hostname",
    "sasl.client.username",
    "sasl.clientconfig",
    "server.principal",
    "snapshot.compression.method",
    "ssl.handshakeDetectionTimeoutMillis",
    "syncEnabled",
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
        "the server stops reading from a connection with 4096 pending requests, and from all writers at 256 MiB or an \
         eighth of the memory",
    ),
    (
        &["request_stale_connection_check", "request_stale_latency_check", "request_throttle_drop_stale"],
        "the server has no queue of stale requests; to reject requests that have waited, set throttled_op_wait_time",
    ),
    (
        &["largeRequestMaxBytes", "largeRequestThreshold"],
        "incomplete requests and unsent responses always share a limit of an eighth of the memory",
    ),
    (
        &["leader.maxConcurrentDiffSyncs", "leader.maxConcurrentSnapSyncs"],
        "the leader limits its concurrent transfers itself, and lets further learners wait",
    ),
    (
        &["observer.election.DelayMs", "observer.reconnectDelayMs"],
        "an observer rejoins at once, and backs off after failures",
    ),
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
        let mut all: Vec<_> = [APPLIED, UNPROTECTED, NOT_BUILT, APACHE_ONLY].into_iter().flatten().collect();
        all.extend(EXPLAINED.iter().flat_map(|(keys, _)| *keys));
        all.sort();
        assert!(all.windows(2).all(|two| two[0] != two[1]));
    }

    /// These keys have an effect, but `APPLIED` does not list them. The function `effect` handles them as special
    /// cases.
    const FAMILIES: &[&str] =
        &["server.N", "group.N", "weight.N", "authProvider.N", "superUser", "superUser.N", "zoo.limit.N"];

    /// The first column of every table in the configuration guide.
    fn documented_keys() -> Vec<&'static str> {
        let guide = include_str!("../../guide/configuration.md");
        guide.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect()
    }

    #[test]
    fn the_guide_lists_every_key_with_an_effect_once() {
        let documented = documented_keys();
        for key in APPLIED.iter().chain(FAMILIES) {
            let rows = documented.iter().filter(|other| *other == key).count();
            assert_eq!(rows, 1, "src/guide/configuration.md needs exactly one row for {key}");
        }
    }

    #[test]
    fn the_guide_lists_only_keys_with_an_effect() {
        for key in documented_keys() {
            assert_eq!(effect(key), Effect::Applied, "src/guide/configuration.md lists {key}, which has no effect");
        }
    }

    #[test]
    fn a_misspelt_key_is_unknown() {
        for key in ["snapcount", "ssl.quorum.ciphersuite", "ssl.keystore.type", "quorum.auth.x", "kerberos.removeHost"]
        {
            assert_eq!(effect(key), Effect::None(NoticeKind::Unknown), "{key}");
        }
    }
}
