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
use std::ops::RangeInclusive;

use super::error::{ConfigError, ErrorKind, Location};
use super::key::Key;
use super::notices::{Notice, NoticeKind};

/// One value and where it came from.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The key as it was written.
    pub(super) key: String,
    pub(super) value: String,
    pub(super) place: Location,
}

impl Setting {
    pub(super) fn error(&self, kind: ErrorKind, problem: impl Into<String>, advice: impl Into<String>) -> ConfigError {
        ConfigError::new(kind, problem, advice).key(&self.key).at(Some(self.place.clone()))
    }

    /// The bytes of a size such as `4g`.
    pub(super) fn size(&self) -> Result<u64, ConfigError> {
        let digits = self.value.trim_end_matches(|letter: char| !letter.is_ascii_digit());
        let unit = match self.value[digits.len()..].trim().to_ascii_lowercase().as_str() {
            "" if digits == "0" => Some(0),
            "k" | "ki" | "kib" => Some(1 << 10),
            "m" | "mi" | "mib" => Some(1 << 20),
            "g" | "gi" | "gib" => Some(1 << 30),
            _ => None,
        };
        let bytes = unit.zip(digits.parse::<u64>().ok()).and_then(|(unit, number)| number.checked_mul(unit));
        bytes.ok_or_else(|| {
            self.refuse(format!("\"{}\" is not a size", self.value), "use a whole number with k, m or g, such as 4g")
        })
    }

    pub(super) fn refuse(&self, problem: impl Into<String>, advice: impl Into<String>) -> ConfigError {
        self.error(ErrorKind::Value, problem, advice)
    }

    /// The error for a value that is not what the key takes, such as "a whole number".
    pub(super) fn is_not(&self, expected: &str, advice: impl Into<String>) -> ConfigError {
        self.refuse(format!("\"{}\" is not {expected}", self.value), advice)
    }

    /// Parses an integer strictly (`Integer.parseInt`).
    pub(super) fn int(&self, advice: &str) -> Result<i32, ConfigError> {
        self.value.parse().map_err(|_| self.is_not("a whole number", advice))
    }
}

#[derive(Clone, Default)]
pub(super) struct Settings {
    /// The file that was read, if there was one.
    pub(super) file: Option<Location>,
    by_key: BTreeMap<String, Setting>,
    /// The system properties from the JVM flags, whether they are settings or not.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) notices: Vec<Notice>,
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

    /// Whether `setting` is from zoo.cfg or the command line.
    pub(super) fn overrides_flags(&self, setting: &Setting) -> bool {
        match &setting.place {
            Location::Line { file, .. } => self.file == Some(Location::File(file.clone())),
            place => *place == Location::CommandLine,
        }
    }

    /// The settings of a family of keys, such as `superUser.N`.
    pub(super) fn family(&self, key: Key) -> impl Iterator<Item = &Setting> {
        self.iter().filter(move |(name, _)| key.matches(name)).map(|(_, setting)| setting)
    }

    /// The value of `key`, if the operator has set it.
    pub(super) fn text(&mut self, key: Key) -> Option<Setting> {
        self.read.insert(key.name);
        self.by_key.get(key.name).cloned()
    }

    /// The operator's value or the default. The key must have one of them.
    pub(super) fn get(&mut self, key: Key) -> Setting {
        self.text(key).unwrap_or_else(|| {
            let value = key.default.unwrap_or_else(|| panic!("{} has no default", key.name));
            Setting { key: key.name.to_owned(), value: value.to_owned(), place: Location::Default }
        })
    }

    /// The value that the system property `name` would have in Apache's server.
    pub(super) fn property(&self, name: &str) -> Option<String> {
        let setting = self.by_key.get(canonical(name)).map(|setting| &setting.value);
        setting.or_else(|| self.properties.get(name)).cloned().or_else(|| {
            let (user, home, folder) = zoo_runtime::os::process::user();
            match name {
                "/" | "file.separator" => Some("/".to_owned()),
                "user.name" => user,
                "user.home" => home,
                "user.dir" => folder,
                _ => None,
            }
        })
    }

    /// Parses an integer strictly, if the operator has set it.
    pub(super) fn int(&mut self, key: Key, advice: &str) -> Result<Option<i32>, ConfigError> {
        self.text(key).map(|setting| setting.int(advice)).transpose()
    }

    /// Parses `true` or `false` strictly (`QuorumPeerConfig.parseBoolean`).
    pub(super) fn boolean(&mut self, key: Key) -> Result<bool, ConfigError> {
        let setting = self.get(key);
        setting.value.to_ascii_lowercase().parse().map_err(|_| {
            setting.refuse(format!("\"{}\" is neither true nor false", setting.value), "write true or false")
        })
    }

    /// Parses a boolean like Java's `Boolean.parseBoolean`: any value other than `true` counts as false.
    pub(super) fn flag(&mut self, key: Key) -> bool {
        let setting = self.get(key);
        setting.value.to_ascii_lowercase().parse().unwrap_or_else(|_| {
            self.adjusted(&setting, format!("\"{}\" is treated as false, as in Apache's server", setting.value));
            false
        })
    }

    /// The setting of a [flag](Self::flag), if it is true.
    pub(super) fn enabled(&mut self, key: Key) -> Option<Setting> {
        self.flag(key).then(|| self.get(key))
    }

    /// Reads a key that has one of a few values, in any case.
    pub(super) fn choice<T: Copy>(&mut self, key: Key, values: &[(&str, T)]) -> Result<Option<T>, ConfigError> {
        let Some(setting) = self.text(key) else { return Ok(None) };
        let found = values.iter().find(|(name, _)| setting.value.eq_ignore_ascii_case(name));
        found.map(|(_, value)| Some(*value)).ok_or_else(|| {
            let mut names: Vec<_> = values.iter().map(|(name, _)| *name).collect();
            let last = names.pop().unwrap_or_default();
            setting.is_not("a valid value", format!("write {} or {last}", names.join(", ")))
        })
    }

    /// Falls back to the default, with a notice, if `parse` rejects the value. For Java, -1 stands for no default.
    pub(super) fn parsed_or_default<T>(&mut self, key: Key, expected: &str, parse: impl Fn(&str) -> Option<T>) -> T {
        let default = key.default.unwrap_or("-1");
        let setting = self.get(key.or(default));
        parse(&setting.value).unwrap_or_else(|| {
            self.adjusted(&setting, format!("\"{}\" is not {expected}, using {default}", setting.value));
            parse(default).unwrap_or_else(|| panic!("the default of {} is invalid", key.name))
        })
    }

    /// Parses a number with Java's radix prefixes, like `Long.getLong`. An invalid value gives the default.
    pub(super) fn lenient(&mut self, key: Key, range: RangeInclusive<i64>) -> i64 {
        self.parsed_or_default(key, "a number in the valid range", |text| decode(text).filter(|it| range.contains(it)))
    }

    pub(super) fn lenient_int(&mut self, key: Key) -> i32 {
        self.lenient(key, i32::MIN.into()..=i32::MAX.into()) as i32
    }

    pub(super) fn lenient_long(&mut self, key: Key) -> i64 {
        self.lenient(key, i64::MIN..=i64::MAX)
    }

    /// A lenient `i64`, of which a negative value means 0.
    pub(super) fn long_or_zero(&mut self, key: Key) -> u64 {
        self.lenient_long(key).max(0).unsigned_abs()
    }

    /// A lenient `i32`, of which a value below `least` asks for the default.
    pub(super) fn at_least(&mut self, key: Key, least: u32) -> u32 {
        let own = u32::try_from(self.lenient_int(key)).ok().filter(|number| *number >= least);
        own.or_else(|| key.default?.parse().ok()).unwrap_or_else(|| panic!("{} has no default", key.name))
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

    /// The error for a required key that is missing.
    pub(super) fn missing(&self, key: Key, problem: &str, advice: &str) -> ConfigError {
        ConfigError::new(ErrorKind::Missing, problem, advice).key(key.name).at(self.file.clone())
    }

    /// The first of these settings from the command line that nothing has asked for.
    pub(super) fn unused(&self, given: &[(String, String)]) -> Option<&Setting> {
        let names = given.iter().map(|(key, _)| canonical(java_trim(key)));
        names.filter(|name| !self.read.contains(*name)).find_map(|name| self.by_key.get(name))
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
    use crate::config::key::key;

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
        assert_eq!(settings.lenient_int(key("snapCount").or("9")), 7);
        assert_eq!(settings.lenient_int(key("other").or("9")), 9);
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
        let error = settings.int(key("tickTime"), "give milliseconds").unwrap_err();
        assert_eq!(error.to_string(), "command line: tickTime: \"2s\" is not a whole number; give milliseconds");
        assert_eq!(settings.lenient_int(key("snapCount").or("100")), 100);
        assert!(!settings.flag(key("enforceQuota").or("true")));
        assert!(settings.flag(key("x").or("false")));
        assert_eq!(settings.notices.len(), 2);
        assert!(settings.boolean(key("enforceQuota").or("false")).is_err());
        assert_eq!(settings.boolean(key("x").or("false")), Ok(true));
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
