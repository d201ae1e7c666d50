//! Prints the JSON responses of admin commands. The layout is that of Jackson's pretty printer, which Apache uses. The
//! layout must match because health checks search the response for exact text, such as `"error" : null`.
//!
//! This module prints JSON itself, because serde_json cannot print floats as Java does (`1.0E-4`). It uses serde_json
//! only to escape strings.

use std::fmt::{self, Display, Write};

use zoo_core::text::{is_plain, one_line};

/// The members of an object, in the order in which they are printed.
pub type Fields = Vec<(String, Json)>;

/// A JSON value. `Display` prints it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A whole number.
    Integer(i128),
    /// A number that is already formatted.
    Number(String),
    /// A string.
    Text(String),
    /// An array.
    Array(Vec<Self>),
    /// An object.
    Object(Fields),
}

/// Builds [`Fields`] from `"key" => value` pairs.
#[macro_export]
macro_rules! fields {
    ($($key:expr => $value:expr),* $(,)?) => {
        vec![$((String::from($key), $crate::admin::json::Json::from($value))),*]
    };
}

impl Json {
    pub(super) fn array<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

    pub(super) fn object<K: Display, V: Into<Self>>(entries: impl IntoIterator<Item = (K, V)>) -> Self {
        Self::Object(entries.into_iter().map(|(key, value)| (key.to_string(), value.into())).collect())
    }

    /// Prints the value. Nested objects increase `indent`. Arrays do not, because their items do not start new lines.
    fn print(&self, out: &mut fmt::Formatter<'_>, indent: usize) -> fmt::Result {
        match self {
            Self::Null => out.write_str("null"),
            Self::Bool(value) => write!(out, "{value}"),
            Self::Integer(value) => value.fmt(out),
            Self::Number(text) => out.write_str(text),
            Self::Text(text) => print_string(out, text),
            Self::Array(items) => {
                out.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    out.write_str(if index == 0 { " " } else { ", " })?;
                    item.print(out, indent)?;
                }
                out.write_str(" ]")
            }
            Self::Object(fields) if fields.is_empty() => out.write_str("{ }"),
            Self::Object(fields) => {
                let inner = indent + 2;
                for (index, (key, value)) in fields.iter().enumerate() {
                    out.write_str(if index == 0 { "{\n" } else { ",\n" })?;
                    (0..inner / 2).try_for_each(|_| out.write_str("  "))?;
                    print_string(out, key)?;
                    out.write_str(" : ")?;
                    value.print(out, inner)?;
                }
                write!(out, "\n{:indent$}}}", "")
            }
        }
    }
}

fn print_string(out: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    if is_plain(text) {
        return ["\"", text, "\""].into_iter().try_for_each(|part| out.write_str(part));
    }
    out.write_str(&one_line(&serde_json::to_string(text).map_err(|_| fmt::Error)?))
}

impl Display for Json {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.print(out, 0)
    }
}

macro_rules! from {
    ($variant:ident: $($source:ty),*) => {
        $(impl From<$source> for Json {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        })*
    };
}

from!(Integer: u8, u16, u32, u64, i32, i64);
from!(Text: &str, &String);

impl From<bool> for Json {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<usize> for Json {
    fn from(value: usize) -> Self {
        Self::Integer(value as i128)
    }
}

impl From<String> for Json {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<Fields> for Json {
    fn from(fields: Fields) -> Self {
        Self::Object(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_matches_jackson() {
        let objects = Json::array([fields!["a" => 1], fields!["b" => Json::array([true, false])]]);
        let value = Json::from(fields![
            "/é \"q\" \\b\n" => Json::Null,
            "outer" => fields!["objects" => objects, "none" => Json::Array(Vec::new()), "empty" => Fields::new()],
        ]);
        let expected = r#"{
  "/é \"q\" \\b\n" : null,
  "outer" : {
    "objects" : [ {
      "a" : 1
    }, {
      "b" : [ true, false ]
    } ],
    "none" : [ ],
    "empty" : { }
  }
}"#;
        assert_eq!(value.to_string(), expected);
    }
}
