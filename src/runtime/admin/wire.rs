//! How the values of our own JSON are written and read, for `#[serde(with = ..)]`. What is read comes from another
//! machine, so texts are bounded.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use zoo_core::ids::Zxid;
use zoo_core::replica::message::ServingState;

use super::srvr::{parse_zxid, shortened};

/// Adds the fields of `value` to `object`, and replaces those of the same name.
pub fn merged(mut object: Value, value: &impl Serialize) -> Value {
    if let (Value::Object(object), Ok(Value::Object(fields))) = (&mut object, serde_json::to_value(value)) {
        object.extend(fields);
    }
    object
}

/// Reads a bounded text.
pub fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(shortened(&String::deserialize(from)?))
}

/// Reads a bounded text, or null.
pub fn optional_text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.as_deref().map(shortened))
}

/// Reads a list, and keeps at most `MAX` items.
pub fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(from: D) -> Result<Vec<T>, D::Error> {
    Ok(Vec::deserialize(from)?.into_iter().take(MAX).collect())
}

/// Defines a module that writes a value as a plainer one, and reads it back.
macro_rules! written_as {
    ($($name:ident: $value:ty => $plain:ty, $write:expr, $read:expr;)*) => {$(
        pub(super) mod $name {
            use super::*;

            pub(crate) fn serialize<S: Serializer>(value: &$value, to: S) -> Result<S::Ok, S::Error> {
                let write: fn($value) -> $plain = $write;
                write(*value).serialize(to)
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<$value, D::Error> {
                let read: fn($plain) -> $value = $read;
                Deserialize::deserialize(from).map(read)
            }
        }
    )*};
}

written_as! {
    millis: Duration => u64, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX), Duration::from_millis;
    seconds: Duration => u64, |time| time.as_secs(), Duration::from_secs;
    optional_seconds: Option<Duration> => Option<u64>, |time| Some(time?.as_secs()), |seconds| seconds.map(Duration::from_secs);
    digit: bool => u8, u8::from, |digit| digit == 1;
    hex_zxid: Option<Zxid> => Option<String>, |zxid| Some(zxid?.to_string()), |text| parse_zxid(&text?);
    // The console also writes its own names, such as `syncing`.
    role: Option<ServingState> => Option<String>,
        |role| Some(role?.name().to_owned()),
        |name| ServingState::parse(&name?).filter(|role| !role.is_leaderless());
}
