//! A table with one value per namespace. A namespace is the name of a top-level znode, for example `app` for
//! `/app/locks`. Clients choose these names, so the table limits their number and length.

/// Maximum number of namespaces that get their own entry in the table.
pub const NAMESPACES_MAX: usize = 256;

/// Maximum length of a key in bytes.
const KEY_LEN_MAX: usize = 128;

/// The key shared by all namespaces that get no key of their own. That happens if the table is full, if the name is too
/// long, or if the name has characters that could confuse a parser of the metrics.
const OTHER: &str = "_other";

/// A table with one value per namespace. It allocates memory only when a namespace is first used.
#[derive(Clone, Debug, Default)]
pub struct Namespaces<T> {
    /// Sorted by key.
    entries: Vec<(Box<str>, T)>,
    /// The index of the entry that was used last.
    last: usize,
    other: Option<T>,
}

impl<T: Default> Namespaces<T> {
    /// The value for the namespace of `path`. Returns `None` for the root, which is in no namespace.
    #[inline]
    pub fn of_path(&mut self, path: &[u8]) -> Option<&mut T> {
        let rest = path.strip_prefix(b"/")?;
        if self.entries.get(self.last).is_some_and(|(key, _)| is_first_name(key.as_bytes(), rest)) {
            return Some(&mut self.entries[self.last].1);
        }
        let len = rest.iter().take(KEY_LEN_MAX + 1).take_while(|byte| **byte != b'/').count();
        (len > 0).then(|| self.of_name(&rest[..len]))
    }

    fn of_name(&mut self, name: &[u8]) -> &mut T {
        self.last = match self.entries.binary_search_by(|(key, _)| key.as_bytes().cmp(name)) {
            Ok(index) => index,
            Err(index) if self.entries.len() < NAMESPACES_MAX && is_key(name) => {
                self.entries.insert(index, (String::from_utf8_lossy(name).into(), T::default()));
                index
            }
            Err(_) => return self.other.get_or_insert_default(),
        };
        &mut self.entries[self.last].1
    }

    /// Adds the values of `other`. The limit on the number of namespaces still applies.
    pub fn merge(&mut self, other: &Self, add: impl Fn(&mut T, &T)) {
        other.iter().for_each(|(key, value)| add(self.of_name(key.as_bytes()), value));
    }

    /// Like `merge`, but the namespaces of `earlier` always keep their entries. If there are too many namespaces in
    /// total, the excess namespaces of `self` share the entry `_other`.
    pub fn add_earlier(&mut self, earlier: &Self, add: impl Fn(&mut T, &T))
    where
        T: Clone,
    {
        let later = std::mem::replace(self, earlier.clone());
        self.merge(&later, add);
    }

    /// Iterates over the keys and their values. Each key appears once.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.entries.iter().map(|(key, value)| (&**key, value)).chain(self.other.iter().map(|value| (OTHER, value)))
    }
}

/// Whether `name` is the first component of the relative `path`.
#[inline]
fn is_first_name(name: &[u8], path: &[u8]) -> bool {
    // Names are short, so a loop is faster than the call to `memcmp` that `starts_with` makes.
    matches!(path.get(name.len()..), Some([] | [b'/', ..])) && name.iter().zip(path).all(|(one, other)| one == other)
}

fn is_key(name: &[u8]) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
    name.len() <= KEY_LEN_MAX && name != OTHER.as_bytes() && name.iter().all(is_plain)
}
