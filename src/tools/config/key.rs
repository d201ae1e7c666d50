//! The declaration of a configuration key. Each topic declares its own keys, and `keys` collects them.

/// What the server knows about a key before it reads the value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    /// Without the prefix `zookeeper.`. A name that ends in `.N` stands for all names with that beginning.
    pub(super) name: &'static str,
    /// The default as an operator would write it. `None` if there is none, or if it depends on other keys.
    pub(super) default: Option<&'static str>,
    pub(super) protection: Protection,
    pub(super) flag: Flag,
    /// Whether no output may show the value.
    pub(super) is_secret: bool,
    /// Whether a standalone server ignores the key.
    pub(super) is_for_ensemble: bool,
}

/// How a key protects the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    None,
    /// A boolean, which protects with this value.
    Switch(bool),
    /// A boolean without which a CA stays trusted after it was removed from the trust store.
    Reload,
    /// Without the key, a port listens on all interfaces.
    Address,
    /// Any other key that decides who may connect, and what they may do.
    Access,
}

/// How Apache's server takes a key from a JVM flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flag {
    /// As `-Dzookeeper.KEY`.
    Prefixed,
    /// As `-DKEY`.
    Bare,
    /// Not at all (`QuorumPeerConfig.parseProperties`).
    Never,
}

/// Begins the declaration of a key that protects nothing, and has no default.
pub(super) const fn key(name: &'static str) -> Key {
    Key {
        name,
        default: None,
        protection: Protection::None,
        flag: Flag::Prefixed,
        is_secret: false,
        is_for_ensemble: false,
    }
}

impl Key {
    pub(super) const fn or(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }

    pub(super) const fn protects(self, protection: Protection) -> Self {
        Self { protection, ..self }
    }

    /// A protection that is off until the key has the value `on`.
    pub(super) const fn switch(self, on: bool) -> Self {
        self.or(if on { "false" } else { "true" }).protects(Protection::Switch(on))
    }

    pub(super) const fn access(self) -> Self {
        self.protects(Protection::Access)
    }

    pub(super) const fn secret(self) -> Self {
        Self { is_secret: true, ..self.access() }
    }

    pub(super) const fn bare_flag(self) -> Self {
        Self { flag: Flag::Bare, ..self }
    }

    pub(super) const fn file_only(self) -> Self {
        Self { flag: Flag::Never, ..self }
    }

    pub(super) const fn for_ensemble(self) -> Self {
        Self { is_for_ensemble: true, ..self }
    }

    /// The beginning of all names, if this is a family of keys.
    pub(super) fn family(self) -> Option<&'static str> {
        self.name.strip_suffix('N').filter(|start| start.ends_with('.'))
    }

    pub(super) fn matches(self, name: &str) -> bool {
        self.family().map_or(self.name == name, |start| name.starts_with(start))
    }
}

/// Declares a constant for each key of a topic, and their list `KEYS`.
macro_rules! declare {
    ($($name:ident = $key:expr;)*) => {
        $(pub(super) const $name: $crate::config::key::Key = $key;)*
        pub(super) const KEYS: &[$crate::config::key::Key] = &[$($name),*];
    };
}
pub(super) use declare;
