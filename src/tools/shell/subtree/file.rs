//! A subtree in memory, and as a JSON file. The file is sorted and has one znode per line, so that it suits version
//! control.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use zoo_core::wire::path;
use zoo_runtime::client::{Acl, AclList, Id};

use crate::common::copy::acl::is_masked;
use crate::common::copy::parent;
use crate::common::{json, terminal};
use crate::shell::print;
use crate::text_file::{self, Charset};

const VERSION: u32 = 1;

/// The znodes by their paths below the top, which is `/`. Parents sort before their children.
pub(super) type Subtree = BTreeMap<String, Znode>;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Znode {
    pub(super) data: Option<Vec<u8>>,
    /// `None` if the ACL was not saved.
    pub(super) acl: Option<AclList<'static>>,
    /// The number of the next sequential child, or 0 if the creation of the children leads to it.
    pub(super) counter: i32,
}

impl Znode {
    /// The data. Comparisons use this, because most clients do not tell null from empty data.
    pub(super) fn bytes(&self) -> &[u8] {
        self.data.as_deref().unwrap_or_default()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    version: u32,
    znodes: Vec<Row>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<Vec<Entry>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counter: Option<i32>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    scheme: String,
    id: String,
    perms: String,
}

pub(super) fn encode(subtree: &Subtree) -> Vec<u8> {
    let mut out = format!("{{\"version\":{VERSION},\"znodes\":[");
    for (index, (path, znode)) in subtree.iter().enumerate() {
        out += if index == 0 { "\n" } else { ",\n" };
        out += &serde_json::to_string(&Row::of(path, znode)).expect("a row has only strings and numbers");
    }
    terminal::lines(&(out + "\n]}\n")).into_owned().into_bytes()
}

/// Checks the whole file. An error names the place.
pub(super) fn decode(bytes: &[u8]) -> Result<Subtree, String> {
    let text = text_file::decode(bytes, Charset::Utf8).map_err(|error| error.to_string())?;
    let document: Document = json::parse(&text).map_err(|error| format!("not a file of savetree: {error}"))?;
    if document.version != VERSION {
        return Err(format!("the version is {}, and this program reads version {VERSION}", document.version));
    }
    let mut subtree = Subtree::new();
    for row in document.znodes {
        let path = row.path.clone();
        let znode = row.into_znode().map_err(|problem| format!("{path}: {problem}"))?;
        if subtree.insert(path.clone(), znode).is_some() {
            return Err(format!("{path} is listed twice"));
        }
    }
    let missing = subtree.keys().filter_map(|path| parent(path)).chain(["/"]).find(|it| !subtree.contains_key(*it));
    match missing {
        Some(path) => Err(format!("the parent {path} is not listed")),
        None => Ok(subtree),
    }
}

impl Row {
    fn of(path: &str, znode: &Znode) -> Self {
        let is_text = |text: &&str| !text.chars().any(|it| it.is_control() && !it.is_ascii_whitespace());
        let text = znode.data.as_deref().and_then(|data| str::from_utf8(data).ok()).filter(is_text);
        let entry = |Acl { perms, id }: Acl<'_>| Entry {
            scheme: id.scheme.into_owned(),
            id: id.id.into_owned(),
            perms: print::perms(perms),
        };
        Self {
            path: path.to_owned(),
            data: text.map(str::to_owned),
            data_base64: znode.data.as_ref().filter(|_| text.is_none()).map(|data| BASE64.encode(data)),
            acl: znode.acl.as_ref().map(|list| list.iter().map(entry).collect()),
            counter: (znode.counter > 0).then_some(znode.counter),
        }
    }

    fn into_znode(self) -> Result<Znode, String> {
        path::validate(&self.path).map_err(|error| error.to_string())?;
        let data = match (self.data, self.data_base64) {
            (Some(_), Some(_)) => return Err("it has both data and data_base64".to_owned()),
            (_, Some(text)) => {
                Some(BASE64.decode(text).map_err(|error| format!("data_base64 is not base64: {error}"))?)
            }
            (text, None) => text.map(String::into_bytes),
        };
        let counter = self.counter.unwrap_or_default();
        if counter < 0 {
            return Err("the counter is negative".to_owned());
        }
        Ok(Znode { data, acl: self.acl.map(decode_acl).transpose()?, counter })
    }
}

fn decode_acl(entries: Vec<Entry>) -> Result<AclList<'static>, String> {
    let decode = |Entry { scheme, id, perms }| {
        let perms =
            print::parse_perms(&perms).map_err(|letter| format!("{letter} is not one of the permissions cdrwa"))?;
        Ok(Acl { perms, id: Id::new(scheme, id) })
    };
    match entries.into_iter().map(decode).collect::<Result<Vec<_>, String>>()? {
        entries if entries.is_empty() => Err("the ACL is empty".to_owned()),
        entries if entries.iter().any(is_masked) => Err("the ACL has a masked digest, which matches nobody".to_owned()),
        entries => Ok(AclList::from_entries(entries.iter())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_data_survives() {
        let all = [None, Some(&b""[..]), Some("ä\n\"".as_bytes()), Some(b"\0"), Some(b"\xff")];
        let znode =
            |data: Option<&[u8]>| Znode { data: data.map(<[u8]>::to_vec), acl: Some(AclList::READ_ONLY), counter: 7 };
        let subtree: Subtree =
            ["/", "/a", "/a/b", "/a-", "/ä"].map(str::to_owned).into_iter().zip(all.map(znode)).collect();
        assert_eq!(decode(&encode(&subtree)), Ok(subtree));
    }

    #[test]
    fn an_error_names_its_place() {
        for (rows, problem) in [
            ("", "the parent / is not listed"),
            (r#"{"path":"/"},{"path":"/a/b"}"#, "the parent /a is not listed"),
            (r#"{"path":"/"},{"path":"/"}"#, "/ is listed twice"),
            (r#"{"path":"/a/"}"#, "/a/: Path must not end"),
            (r#"{"path":"/","date":""}"#, "unknown field `date`"),
            (r#"{"path":"/","data":"","data_base64":""}"#, "/: it has both"),
            (r#"{"path":"/","data_base64":"*"}"#, "/: data_base64 is not"),
            (r#"{"path":"/","counter":-1}"#, "negative"),
            (r#"{"path":"/","acl":[]}"#, "empty"),
            (r#"{"path":"/","acl":[{"scheme":"ip","id":"1.2.3.4","perms":"rx"}]}"#, "x is not one of"),
            (r#"{"path":"/","acl":[{"scheme":"digest","id":"u:x","perms":"r"}]}"#, "masked"),
            (r#"{"path":"/""#, "line 1"),
        ] {
            let found = decode(format!(r#"{{"version":1,"znodes":[{rows}]}}"#).as_bytes()).expect_err(rows);
            assert!(found.contains(problem), "{found}");
        }
        assert!(decode(br#"{"version":2,"znodes":[]}"#).expect_err("newer").contains("version is 2"));
    }
}
