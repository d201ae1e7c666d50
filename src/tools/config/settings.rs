//! Collects the settings from the configuration file and the command line in one table. Values are parsed as in Java.
//!
//! A key means the same with and without the `zookeeper.` prefix, so the table stores keys without it. Apache's
//! server turns every key that it does not parse itself into the system property `zookeeper.<key>`, so a key with the
//! prefix has no effect in its zoo.cfg. If a key is set several times, the last value wins. The command line overrides
//! the file.
//!
//! Apache parses its own keys strictly: a malformed number aborts startup. It parses system properties leniently: a
//! malformed value is ignored. This server does the same, and adds a notice in the lenient case.

use std::collections::{BTreeMap, BTreeSet};

use super::error::{ConfigError, ErrorKind, Location};
use super::keys::{self, Effect};
use super::notices::{Notice, NoticeKind};
use super::spelling;
use super::tls_port::TlsPort;

/// One value and where it came from.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The key as it was written.
    pub(super) key: String,
    pub(super) value: String,
    pub(super) place: Location,
}

impl Setting {
    pub(super) fn refuse(&self, problem: impl Into<String>, advice: impl Into<String>) -> ConfigError {
        ConfigError::new(ErrorKind::Value, problem, advice).key(&self.key).at(Some(self.place.clone()))
    }
}

#[derive(Default)]
pub(super) struct Settings {
    /// The file that was read, if there was one.
    pub(super) file: Option<Location>,
    by_key: BTreeMap<String, Setting>,
    /// The system properties from the JVM flags, whether they are settings or not.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) notices: Vec<Notice>,
    /// The TLS ports that were set up so far.
    pub(super) tls_ports: Vec<TlsPort>,
    read: BTreeSet<&'static str>,
}

/// Returns `key` without its optional prefix `zookeeper.`. Settings are stored and looked up under this name.
pub(super) fn canonical(key: &str) -> &str {
    key.strip_prefix("zookeeper.").unwrap_or(key)
}

impl Settings {
    /// Adds a setting, replacing an earlier one with the same name.
    pub(super) fn add(&mut self, key: &str, value: &str, place: Location) {
        let key = java_trim(key);
        let setting = Setting { key: key.to_owned(), value: java_trim(value).to_owned(), place };
        // A repetition with the prefix changes nothing, here or in Apache's server.
        let earlier = self.by_key.get(canonical(key)).filter(|_| canonical(key) != key);
        if earlier.is_none_or(|earlier| earlier.value != setting.value) {
            self.by_key.insert(canonical(key).to_owned(), setting);
        }
    }

    /// All settings, by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Setting)> {
        self.by_key.iter().map(|(key, setting)| (key.as_str(), setting))
    }

    /// The value of `key`, if it is set.
    pub(super) fn text(&mut self, key: &'static str) -> Option<Setting> {
        self.read.insert(key);
        self.by_key.get(key).cloned()
    }

    /// The value that the system property `name` would have in Apache's server.
    pub(super) fn property(&self, name: &str) -> Option<String> {
        let setting = self.by_key.get(canonical(name)).map(|setting| &setting.value);
        setting.or_else(|| self.properties.get(name)).cloned().or_else(|| {
            let (user, home, folder) = zoo_runtime::rt::process::user();
            match name {
                "/" | "file.separator" => Some("/".to_owned()),
                "user.name" => user,
                "user.home" => home,
                "user.dir" => folder,
                _ => None,
            }
        })
    }

    /// Parses an integer strictly (`Integer.parseInt`).
    pub(super) fn int(&mut self, key: &'static str, advice: &str) -> Result<Option<i32>, ConfigError> {
        let Some(setting) = self.text(key) else { return Ok(None) };
        match setting.value.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(setting.refuse(format!("\"{}\" is not a whole number", setting.value), advice)),
        }
    }

    /// Parses `true` or `false` strictly (`QuorumPeerConfig.parseBoolean`).
    pub(super) fn boolean(&mut self, key: &'static str, default: bool) -> Result<bool, ConfigError> {
        match self.text(key) {
            None => Ok(default),
            Some(setting) if setting.value.eq_ignore_ascii_case("true") => Ok(true),
            Some(setting) if setting.value.eq_ignore_ascii_case("false") => Ok(false),
            Some(setting) => {
                Err(setting.refuse(format!("\"{}\" is neither true nor false", setting.value), "write true or false"))
            }
        }
    }

    /// Parses a boolean like Java's `Boolean.parseBoolean`: any value other than `true` counts as false.
    pub(super) fn flag(&mut self, key: &'static str, default: bool) -> bool {
        let Some(setting) = self.text(key) else { return default };
        let value = setting.value.eq_ignore_ascii_case("true");
        if !value && !setting.value.eq_ignore_ascii_case("false") {
            self.adjusted(&setting, format!("\"{}\" is treated as false, as in Apache's server", setting.value));
        }
        value
    }

    /// Parses a number with Java's radix prefixes, like `Integer.getInteger` and `Long.getLong`. Falls back to
    /// `default` if the value is missing, invalid or outside `min..=max`.
    pub(super) fn lenient(&mut self, key: &'static str, default: i64, min: i64, max: i64) -> i64 {
        let Some(setting) = self.text(key) else { return default };
        match decode(&setting.value).filter(|number| (min..=max).contains(number)) {
            Some(number) => number,
            None => {
                let text = format!("\"{}\" is not a number in the valid range, using {default}", setting.value);
                self.adjusted(&setting, text);
                default
            }
        }
    }

    /// Parses an `i32` like Java's `Integer.getInteger`. Falls back to `default` if the value is missing or invalid.
    pub(super) fn lenient_int(&mut self, key: &'static str, default: i32) -> i32 {
        let number = self.lenient(key, i64::from(default), i64::from(i32::MIN), i64::from(i32::MAX));
        i32::try_from(number).expect("within the range just asked for")
    }

    /// Parses an `i64` like Java's `Long.getLong`: a missing or invalid value gives `default`.
    pub(super) fn lenient_long(&mut self, key: &'static str, default: i64) -> i64 {
        self.lenient(key, default, i64::MIN, i64::MAX)
    }

    pub(super) fn adjusted(&mut self, setting: &Setting, text: impl Into<String>) {
        self.notice(NoticeKind::Adjusted, setting, text);
    }

    pub(super) fn notice(&mut self, kind: NoticeKind, setting: &Setting, text: impl Into<String>) {
        let notice = Notice { kind, key: setting.key.clone(), place: Some(setting.place.clone()), text: text.into() };
        // Several ports may read the same setting.
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }

    /// Adds a notice for each key that has no effect on this server.
    pub(super) fn notice_keys_without_effect(&mut self) {
        let mut notices = Vec::new();
        for (key, setting) in self.iter() {
            let kind = match keys::effect(key) {
                Effect::Applied => continue,
                // Java's syntax allows an empty key. Skip it, because the notice would have no key to show.
                Effect::None(_) if key.is_empty() => continue,
                _ if keys::explanation(key) == Some("") => continue,
                Effect::NoneUnlessFalse(_) if setting.value.eq_ignore_ascii_case("false") => continue,
                Effect::None(kind) | Effect::NoneUnlessFalse(kind) => kind,
            };
            let text = match kind {
                NoticeKind::Unknown => spelling::nearest(key)
                    .map_or_else(String::new, |meant| format!("ignored, unknown key; did you mean {meant}?")),
                _ => keys::explanation(key).map_or_else(String::new, |why| format!("ignored, {why}")),
            };
            let (key, place) = (setting.key.clone(), Some(setting.place.clone()));
            notices.push(Notice { kind, key, place, text });
        }
        self.notices.extend(notices);
    }

    /// Builds the error for a required key that is missing. If the operator seems to have misspelled the key, the error
    /// points to the misspelled line.
    pub(super) fn missing(&self, key: &str, problem: &str, advice: &str) -> ConfigError {
        let error = |advice: String, place| ConfigError::new(ErrorKind::Missing, problem, advice).key(key).at(place);
        match self.misspelling_of(key) {
            Some(typo) => error(format!("did you mean {key} instead of {}?", typo.key), Some(typo.place.clone())),
            None => error(advice.to_owned(), self.file.clone()),
        }
    }

    /// Finds an unknown key that may be a misspelling of the missing key `wanted`.
    fn misspelling_of(&self, wanted: &str) -> Option<&Setting> {
        let is_meant = |key: &str| {
            keys::effect(key) == Effect::None(NoticeKind::Unknown) && spelling::nearest(key).as_deref() == Some(wanted)
        };
        self.iter().find(|(key, _)| is_meant(key)).map(|(_, setting)| setting)
    }

    /// The keys that were asked for so far.
    #[cfg(test)]
    pub(super) fn read(&self) -> &BTreeSet<&'static str> {
        &self.read
    }
}

/// Java's `String.trim`: removes characters up to U+0020 from both ends.
fn java_trim(text: &str) -> &str {
    text.trim_matches(|letter| letter <= ' ')
}

/// Parses like Java's `Long.decode`: an optional sign, then the prefix `0x`, `0X` or `#` for hexadecimal, or `0` for
/// octal.
fn decode(text: &str) -> Option<i64> {
    let (negative, digits) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let (radix, digits) = if let Some(hex) =
        digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")).or_else(|| digits.strip_prefix('#'))
    {
        (16, hex)
    } else if digits.len() > 1 && digits.starts_with('0') {
        (8, &digits[1..])
    } else {
        (10, digits)
    };
    if digits.starts_with(['+', '-']) {
        return None;
    }
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok()?);
    i64::try_from(if negative { -magnitude } else { magnitude }).ok()
}

/// ZooKeeper's `Time.parseTimeInterval`: converts a number with `ms`, `s`, `m`, `h` or `d` to milliseconds. `bare` is
/// the unit, in milliseconds, of a number without a suffix.
pub(super) fn parse_interval(text: &str, bare: i64) -> Option<i64> {
    let digits = text.trim_end_matches(|letter: char| !letter.is_ascii_digit());
    let unit = match &text[digits.len()..] {
        "" => bare,
        "ms" | "MS" => 1,
        "s" | "S" => 1_000,
        "m" | "M" => 60_000,
        "h" | "H" => 3_600_000,
        "d" | "D" => 86_400_000,
        _ => return None,
    };
    digits.parse::<i32>().ok().map(|number| i64::from(number) * unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (key, value) in pairs {
            settings.add(key, value, Location::CommandLine);
        }
        settings
    }

    #[test]
    fn prefix_is_optional_and_the_last_value_wins() {
        let mut settings = settings(&[("snapCount", "1"), ("zookeeper.snapCount", " 7 ")]);
        assert_eq!(settings.lenient_int("snapCount", 9), 7);
        assert_eq!(settings.lenient_int("other", 9), 9);
    }

    #[test]
    fn numbers_as_java_decodes_them() {
        for (text, number) in [
            ("1048575", Some(1_048_575)),
            ("0xfffff", Some(0xf_ffff)),
            ("0XFF", Some(255)),
            ("#ff", Some(255)),
            ("-0x10", Some(-16)),
            ("010", Some(8)),
            ("0", Some(0)),
            ("+5", Some(5)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("0x-1", None),
            ("+-1", None),
            ("1k", None),
            ("", None),
            ("08", None),
            ("0x", None),
        ] {
            assert_eq!(decode(text), number, "{text:?}");
        }
    }

    #[test]
    fn strict_and_lenient_reading() {
        let mut settings =
            settings(&[("tickTime", "2s"), ("snapCount", "many"), ("enforceQuota", "yes"), ("x", "TRUE")]);
        let error = settings.int("tickTime", "give milliseconds").unwrap_err();
        assert_eq!(error.to_string(), "command line: tickTime: \"2s\" is not a whole number; give milliseconds");
        assert_eq!(settings.lenient_int("snapCount", 100), 100);
        assert!(!settings.flag("enforceQuota", true));
        assert!(settings.flag("x", false));
        assert_eq!(settings.notices.len(), 2);
        assert!(settings.boolean("enforceQuota", false).is_err());
        assert_eq!(settings.boolean("x", false), Ok(true));
    }

    #[test]
    fn intervals() {
        assert_eq!(parse_interval("24", 3_600_000), Some(86_400_000));
        assert_eq!(parse_interval("30m", 3_600_000), Some(1_800_000));
        assert_eq!(parse_interval("500ms", 1), Some(500));
        assert_eq!(parse_interval("0", 3_600_000), Some(0));
        for wrong in ["", "h", "5 h", "5w", "1.5h", "9999999999"] {
            assert_eq!(parse_interval(wrong, 1), None, "{wrong:?}");
        }
    }
}
