//! Reads the limits for client connections and their requests.

use std::sync::Arc;
use std::time::Duration;

use zoo_core::pipeline::TXN_OVERHEAD_BYTES;
use zoo_core::pipeline::read::KeeperOffer;
use zoo_runtime::admin::Whitelist;
use zoo_runtime::server::options::Options;

use super::error::{ConfigError, Location};
use super::key::{declare, key};
use super::notices::NoticeKind;
use super::session::READ_ONLY_MODE;
use super::settings::Settings;

declare! {
    // Java's default is 50, but all clients of a failed server reconnect at once.
    BACKLOG = key("clientPortListenBacklog").or("1024").file_only();
    PER_ADDRESS = key("maxClientCnxns").or("60").file_only();
    CONNECTIONS = key("maxCnxns").or("0");
    SESSIONLESS_TIMEOUT = key("nio.sessionlessCnxnTimeout").or("10000");
    MAX_BUFFER = key("jute.maxbuffer").or("1048575").bare_flag();
    WHITELIST = key("4lw.commands.whitelist").access();
    KEEPER_EXTENSIONS = key("zoo.keeperExtensions").or("true");
    ZONE = key("zoo.availabilityZone");
}

/// Call this after `tree`, on which Keeper's feature flags depend.
pub(super) fn read(settings: &mut Settings, options: &mut Options) -> Result<(), ConfigError> {
    let backlog = settings.int(BACKLOG, "use a number of connections, or -1 for the default")?.filter(|len| *len > 0);
    options.listen_backlog = settings.at_least(BACKLOG, 1);
    Arc::make_mut(&mut options.shard.info).about.conf.listen_backlog = backlog.unwrap_or(-1);
    let per_address = settings.get(PER_ADDRESS).int("use a number of connections, or 0 for no limit")?;
    options.connections_per_address_max = per_address.max(0).unsigned_abs();
    options.connections_max = settings.at_least(CONNECTIONS, 0);
    let request_len = request_len_max(settings)?;
    options.shard.core.frame_bytes_max = request_len;
    options.pipeline.acl_bytes_max = request_len;
    // Apache's servers reject a record that is longer than twice `jute.maxbuffer`. Only the scheme `auth` in many ACL
    // entries can make a transaction that long.
    let record_len = request_len.saturating_add(request_len.max(1024));
    options.pipeline.txn_bytes_max = record_len.saturating_sub(TXN_OVERHEAD_BYTES).max(TXN_OVERHEAD_BYTES);
    // The log's own limit is never below its default, because a closeSession lists all ephemerals of its session.
    options.storage.record_len_max = options.storage.record_len_max.max(request_len.saturating_mul(2));
    options.shard.core.sessionless_timeout = Duration::from_millis(settings.at_least(SESSIONLESS_TIMEOUT, 1).into());
    let commands = settings.text(WHITELIST).map(|setting| setting.value);
    options.shard.whitelist = Whitelist::parse(commands.as_deref(), settings.flag(READ_ONLY_MODE));
    options.pipeline.keeper_extensions = settings.boolean(KEEPER_EXTENSIONS)?;
    options.shard.core.keeper = KeeperOffer::new(&options.pipeline, request_len as u32);
    options.shard.core.zone = settings.text(ZONE).map(|setting| setting.value).unwrap_or_default();
    Ok(())
}

fn request_len_max(settings: &mut Settings) -> Result<usize, ConfigError> {
    let (len, setting) = (settings.lenient_int(MAX_BUFFER), settings.get(MAX_BUFFER));
    if let (Location::Line { file, .. }, Some(Location::File(own))) = (&setting.place, &settings.file)
        && file == own
    {
        let text = "takes effect in this file; Apache's server reads it only as a Java system property";
        settings.notice(NoticeKind::Different, &setting, text);
    }
    usize::try_from(len).ok().filter(|len| *len >= 64).ok_or_else(|| {
        let problem = format!("{len} bytes are too few for any request");
        setting.refuse(problem, "use a size in bytes; the default is 0xfffff")
    })
}
