//! Parses the times and rates of command lines, so that all commands accept the same forms.

use std::time::Duration;

use zoo_core::ids::Zxid;

/// Parses `5s`, `500ms` or `1h30m`. A number without a unit means seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    duration.ok_or("write it as 10s, 500ms or 2m")
}

/// Parses `500`, `20_000`, `5k` or `1.5M`.
pub(crate) fn parse_rate(text: &str) -> Result<f64, &'static str> {
    // An exponent is exact, while 1.1 * 1e6 need not be.
    let rate = text.trim().replace('_', "").replace(['k', 'K'], "e3").replace('M', "e6").parse().ok();
    rate.filter(|rate| (1e-3..=1e9).contains(rate))
        .ok_or("expected a positive number of requests per second, such as 500, 5k or 1.5M")
}

/// Parses `0x1f` or `31`.
pub(crate) fn parse_zxid(text: &str) -> Result<Zxid, String> {
    let number = match text.strip_prefix("0x") {
        Some(hex) => i64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    number.map(Zxid).map_err(|_| "write it as 0x1f, or as a decimal number".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, ms) in [("10s", 10_000), ("500ms", 500), ("2m", 120_000), ("1.5", 1500), ("0.25s", 250), ("0", 0)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "1.2.3s", "-1s", "-1", "inf", "127.0.0.1"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn zxids() {
        assert_eq!(parse_zxid("0x1f"), Ok(Zxid(31)));
        assert_eq!(parse_zxid("31"), Ok(Zxid(31)));
        assert!(parse_zxid("1f").is_err());
    }

    #[test]
    fn rates() {
        for (text, rate) in [("20_000", 20e3), ("5k", 5e3), ("1.1M", 1.1e6), ("0.5", 0.5)] {
            assert_eq!(parse_rate(text), Ok(rate));
        }
        for text in ["", "0", "-1", "k", "5kk", "1k5", "5m", "inf", "NaN"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
