//! Reads the settings that keep one client from slowing down the others.

use zoo_core::shard::{self, ClientName, LIMITS_MAX, Limit, TooManyLimits, WRITE_BYTES_MIN};

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::{Setting, Settings};

declare! {
    FAIR_SHARE = key("zoo.fairShare").or("512");
    LIMITS = key("zoo.limit.N");
    CLIENT_BUFFER = key("zoo.clientMaxBuffer");
}

/// Call this after `client`, because clients usually have the same `jute.maxbuffer` as the server.
pub(super) fn read(settings: &mut Settings, options: &mut shard::Options) -> Result<(), ConfigError> {
    let share = settings.get(FAIR_SHARE);
    options.share_bytes = match share.value.parse::<usize>() {
        Ok(0) => usize::MAX,
        Ok(writes) => writes.saturating_mul(WRITE_BYTES_MIN),
        Err(_) => return Err(share.is_not("valid", "use a number of writes, or 0 for no limit")),
    };
    for setting in settings.family(LIMITS) {
        let limit = limit(setting)?;
        if options.limits.iter().any(|known| known.client == limit.client) {
            return Err(setting.refuse(format!("{} has two limits", limit.client), "give both rates in one line"));
        } else if options.limits.len() == LIMITS_MAX {
            return Err(setting.refuse(TooManyLimits.to_string(), "remove other limits"));
        }
        options.limits.push(limit);
    }
    let buffer = settings.text(CLIENT_BUFFER).as_ref().map(buffer_bytes).transpose()?;
    options.client_buffer_bytes = buffer.unwrap_or_else(|| shard::FRAME_BYTES_MAX.max(options.frame_bytes_max));
    Ok(())
}

/// The rates are taken from the end, because a certificate's subject may contain spaces.
fn limit(setting: &Setting) -> Result<Limit, ConfigError> {
    let refuse = |problem: String| setting.refuse(problem, "write for example: ip:10.0.0.7 requests=1000 bytes=2M");
    let (mut client, mut rates) = (setting.value.as_str(), [("requests=", None), ("bytes=", None)]);
    while let Some((rest, word)) = client.rsplit_once(' ')
        && let Some((name, rate)) = rates.iter_mut().find(|(name, rate)| word.starts_with(name) && rate.is_none())
    {
        *rate = Some(Limit::parse_rate(&word[name.len()..]).map_err(refuse)?);
        client = rest.trim_end();
    }
    let [(_, requests), (_, bytes)] = rates;
    // Such a name would match no client, and the operator would rely on a limit that does nothing.
    if requests.or(bytes).is_none() || client.contains(' ') && client.contains('=') && !client.starts_with("x509:") {
        return Err(refuse("expected a client, and then requests=RATE, bytes=RATE or both".to_owned()));
    }
    Ok(Limit { client: client.parse::<ClientName>().map_err(|error| refuse(error.to_string()))?, requests, bytes })
}

fn buffer_bytes(setting: &Setting) -> Result<usize, ConfigError> {
    let least = shard::FRAME_BYTES_MAX;
    match setting.value.parse::<usize>() {
        Ok(0) => Ok(usize::MAX),
        Ok(bytes) if bytes >= least => Ok(bytes),
        _ => Err(setting
            .is_not("valid", format!("use a number of bytes from {least} on, or 0 if the clients have no limit"))),
    }
}
