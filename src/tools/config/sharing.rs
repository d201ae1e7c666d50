//! Reads the settings that keep one client from slowing down the others.

use zoo_core::shard::{self, ClientName, LIMITS_MAX, Limit, TooManyLimits, WRITE_BYTES_MIN};

use super::error::ConfigError;
use super::settings::{Setting, Settings};

/// `zoo.fairShare`, in bytes.
pub(super) fn share_bytes(settings: &mut Settings) -> Result<usize, ConfigError> {
    let Some(setting) = settings.text("zoo.fairShare") else { return Ok(shard::Options::default().share_bytes) };
    match setting.value.parse::<usize>() {
        Ok(0) => Ok(usize::MAX),
        Ok(writes) => Ok(writes.saturating_mul(WRITE_BYTES_MIN)),
        Err(_) => {
            Err(setting
                .refuse(format!("\"{}\" is not valid", setting.value), "use a number of writes, or 0 for no limit"))
        }
    }
}

/// `zoo.limit.N`.
pub(super) fn limits(settings: &Settings) -> Result<Vec<Limit>, ConfigError> {
    let mut all = Vec::<Limit>::new();
    for (_, setting) in settings.iter().filter(|(key, _)| key.starts_with("zoo.limit.")) {
        let limit = limit(setting)?;
        if all.iter().any(|own| own.client == limit.client) {
            return Err(setting.refuse(format!("{} has two limits", limit.client), "give both rates in one line"));
        } else if all.len() == LIMITS_MAX {
            return Err(setting.refuse(TooManyLimits.to_string(), "remove other limits"));
        }
        all.push(limit);
    }
    Ok(all)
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

/// `zoo.clientMaxBuffer`. Clients usually have the same `jute.maxbuffer` as the server.
pub(super) fn client_buffer_bytes(settings: &mut Settings, request_len_max: u32) -> Result<usize, ConfigError> {
    let least = shard::FRAME_BYTES_MAX;
    let Some(setting) = settings.text("zoo.clientMaxBuffer") else { return Ok(least.max(request_len_max as usize)) };
    match setting.value.parse::<usize>() {
        Ok(0) => Ok(usize::MAX),
        Ok(bytes) if bytes >= least => Ok(bytes),
        _ => Err(setting.refuse(
            format!("\"{}\" is not valid", setting.value),
            format!("use a number of bytes from {least} on, or 0 if the clients have no limit"),
        )),
    }
}
