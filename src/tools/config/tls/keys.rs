//! The keys of the TLS ports. Most exist once for each port, under the port's prefix.

use super::store::StoreKeys;
use crate::config::key::{Flag, Key, Protection, key};

/// The client port and the built-in clients both read this key.
pub(in crate::config) const NAMES: Key = key("ssl.hostnameVerification").or("true").protects(Protection::Switch(true));

/// Java's defaults for all ports.
pub(super) const JAVA_PROTOCOLS: Key = key("jdk.tls.server.protocols").access().bare_flag();
pub(super) const JAVA_SUITES: Key = key("jdk.tls.server.cipherSuites").access().bare_flag();

/// The keys that select protocol versions and cipher suites.
#[derive(Clone, Copy)]
pub(in crate::config) struct VersionKeys {
    pub(super) protocol: Key,
    pub(super) enabled_protocols: Key,
    pub(super) suites: Key,
}

/// The keys below `ssl.` or `ssl.quorum.`.
pub(in crate::config) struct PortKeys {
    pub(in crate::config) key_store: StoreKeys,
    pub(in crate::config) trust_store: StoreKeys,
    /// Replaces `key_store` for outgoing connections (`ZOOKEEPER-5070`).
    pub(in crate::config) outgoing_key_store: StoreKeys,
    /// Replaces `trust_store` for incoming connections.
    pub(super) incoming_trust_store: StoreKeys,
    pub(in crate::config) versions: VersionKeys,
    pub(super) client_auth: Key,
    pub(super) crl: Key,
    pub(super) ocsp: Key,
    pub(super) context_supplier: Key,
    pub(super) auth_provider: Key,
    pub(super) reload: Key,
}

macro_rules! store_keys {
    ($prefix:expr, $flag:expr) => {
        StoreKeys {
            location: Key { flag: $flag, ..key(concat!($prefix, ".location")).access() },
            password: Key { flag: $flag, ..key(concat!($prefix, ".password")).secret() },
            // An operator may put the password itself there by mistake.
            password_path: Key { flag: $flag, ..key(concat!($prefix, ".passwordPath")).secret() },
            kind: Key { flag: $flag, ..key(concat!($prefix, ".type")).access() },
        }
    };
}

macro_rules! version_keys {
    ($prefix:literal, $flag:expr) => {
        VersionKeys {
            protocol: Key { flag: $flag, ..key(concat!($prefix, "protocol")).access() },
            enabled_protocols: Key { flag: $flag, ..key(concat!($prefix, "enabledProtocols")).access() },
            suites: Key { flag: $flag, ..key(concat!($prefix, "ciphersuites")).access() },
        }
    };
}

macro_rules! port_keys {
    ($prefix:literal, $reload:expr) => {
        PortKeys {
            key_store: store_keys!(concat!($prefix, "keyStore"), Flag::Prefixed),
            trust_store: store_keys!(concat!($prefix, "trustStore"), Flag::Prefixed),
            outgoing_key_store: store_keys!(concat!($prefix, "client.keyStore"), Flag::Prefixed),
            incoming_trust_store: store_keys!(concat!($prefix, "server.trustStore"), Flag::Prefixed),
            versions: version_keys!($prefix, Flag::Prefixed),
            client_auth: key(concat!($prefix, "clientAuth")).or("need").access(),
            crl: key(concat!($prefix, "crl")).switch(true),
            ocsp: key(concat!($prefix, "ocsp")).switch(true),
            context_supplier: key(concat!($prefix, "context.supplier.class")).access(),
            auth_provider: key(concat!($prefix, "authProvider")).or("x509").access(),
            reload: $reload.or("false").protects(Protection::Reload),
        }
    };
}

/// The keys of the client port, and of the built-in clients.
pub(in crate::config) const CLIENT: PortKeys = port_keys!("ssl.", key("client.certReload"));

/// The keys of the ports between servers. As in Apache's server, they are also the defaults of the admin port.
pub(super) const QUORUM: PortKeys = port_keys!("ssl.quorum.", key("sslQuorumReloadCertFiles").file_only());

pub(super) const ADMIN_KEY_STORE: StoreKeys = store_keys!("admin.ssl.keyStore", Flag::Prefixed);
pub(super) const ADMIN_TRUST_STORE: StoreKeys = store_keys!("admin.ssl.trustStore", Flag::Prefixed);
pub(super) const ADMIN_CRL: Key = key("admin.ssl.crl").protects(Protection::Switch(true));

pub(super) const METRICS_KEY_STORE: StoreKeys = store_keys!("metricsProvider.ssl.keyStore", Flag::Never);
pub(super) const METRICS_TRUST_STORE: StoreKeys = store_keys!("metricsProvider.ssl.trustStore", Flag::Never);
pub(super) const METRICS_VERSIONS: VersionKeys = version_keys!("metricsProvider.ssl.", Flag::Never);
pub(super) const METRICS_NEED: Key = key("metricsProvider.ssl.need.client.auth").or("true").access().file_only();
pub(super) const METRICS_WANT: Key = key("metricsProvider.ssl.want.client.auth").or("true").access().file_only();

/// All of these keys.
pub(in crate::config) fn keys() -> Vec<Key> {
    let mut stores = vec![ADMIN_KEY_STORE, ADMIN_TRUST_STORE, METRICS_KEY_STORE, METRICS_TRUST_STORE];
    let mut all = vec![ADMIN_CRL, METRICS_NEED, METRICS_WANT, JAVA_PROTOCOLS, JAVA_SUITES];
    for port in [CLIENT, QUORUM] {
        stores.extend([port.key_store, port.trust_store, port.outgoing_key_store, port.incoming_trust_store]);
        all.extend([port.client_auth, port.crl, port.ocsp, port.context_supplier, port.auth_provider, port.reload]);
    }
    for versions in [CLIENT.versions, QUORUM.versions, METRICS_VERSIONS] {
        all.extend([versions.protocol, versions.enabled_protocols, versions.suites]);
    }
    all.extend(stores.into_iter().flat_map(StoreKeys::all));
    all
}
