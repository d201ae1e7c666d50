//! Reads the settings for the client port, and the limits for client connections and their requests.

use zoo_runtime::admin::Whitelist;

use super::error::{ConfigError, Location};
use super::listen::Listen;
use super::notices::NoticeKind;
use super::settings::Settings;
use super::sharing;
use super::throttling::Throttling;

/// Client port and connection limits.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The address for plaintext clients. It comes from `clientPort` and `clientPortAddress`, or from this server's own
    /// `server.N` line. `None` if only the TLS port is configured.
    pub listen: Option<Listen>,
    /// The listen backlog of the client port (`clientPortListenBacklog`). With `None`, the server uses its own default
    /// instead of Java's default of 50.
    pub listen_backlog: Option<u32>,
    /// `maxClientCnxns`: the maximum number of connections from one address. `None` means no limit.
    pub cnxns_per_address_max: Option<u32>,
    /// `maxCnxns`: total connections; `None` is no limit.
    pub cnxns_max: Option<u32>,
    /// `nio.sessionlessCnxnTimeout`, milliseconds: a connection without a session is closed after this time.
    pub sessionless_timeout_ms: u32,
    /// `jute.maxbuffer`: the maximum length of a request, in bytes. The server refuses a longer request and closes the
    /// connection.
    pub request_len_max: u32,
    /// `4lw.commands.whitelist`: the four-letter commands that are enabled.
    pub four_letter_whitelist: Whitelist,
    /// `zoo.keeperExtensions`: whether clients may use ClickHouse Keeper's operations.
    pub keeper_extensions: bool,
    pub(super) throttling: Throttling,
    /// `zoo.fairShare`, in bytes.
    pub(super) share_bytes: usize,
    /// `zoo.limit.N`.
    pub(super) limits: Vec<zoo_core::shard::Limit>,
    /// `zoo.clientMaxBuffer`.
    pub(super) buffer_bytes: usize,
}

impl ClientConfig {
    pub(super) fn read(
        settings: &mut Settings,
        listen: Option<Listen>,
        read_only_mode: bool,
    ) -> Result<Self, ConfigError> {
        let backlog = settings.int("clientPortListenBacklog", "use a number of connections, or -1 for the default")?;
        let per_address =
            settings.int("maxClientCnxns", "use a number of connections, or 0 for no limit")?.unwrap_or(60);
        let cnxns_max = settings.lenient_int("maxCnxns", 0);
        let limit = |number: i32| u32::try_from(number).ok().filter(|&number| number > 0);
        let request_len = settings.lenient_int("jute.maxbuffer", 0xf_ffff);
        let request_len_max = u32::try_from(request_len).ok().filter(|&len| len >= 64).ok_or_else(|| {
            let setting = settings.text("jute.maxbuffer").expect("the default is large enough, so the key is set");
            setting.refuse(
                format!("{request_len} bytes are too few for any request"),
                "use a size in bytes; the default is 0xfffff",
            )
        })?;
        if let Some(setting) = settings.text("jute.maxbuffer")
            && let (Location::Line { file, .. }, Some(Location::File(own))) = (&setting.place, &settings.file)
            && file == own
        {
            let text = "takes effect in this file; Apache's server reads it only as a Java system property";
            settings.notice(NoticeKind::Different, &setting, text);
        }
        let sessionless = settings.lenient_int("nio.sessionlessCnxnTimeout", 10_000);
        let commands = settings.text("4lw.commands.whitelist").map(|setting| setting.value);
        Ok(Self {
            listen,
            listen_backlog: backlog.and_then(limit),
            cnxns_per_address_max: limit(per_address),
            cnxns_max: limit(cnxns_max),
            sessionless_timeout_ms: limit(sessionless).unwrap_or(10_000),
            request_len_max,
            four_letter_whitelist: Whitelist::parse(commands.as_deref(), read_only_mode),
            keeper_extensions: settings.boolean("zoo.keeperExtensions", true)?,
            throttling: Throttling::read(settings),
            share_bytes: sharing::share_bytes(settings)?,
            limits: sharing::limits(settings)?,
            buffer_bytes: sharing::client_buffer_bytes(settings, request_len_max)?,
        })
    }
}
