//! The znodes from which a client learns about ClickHouse Keeper's extensions, and the dialect that it then gets.
//!
//! `/keeper` is not in the tree. It would change the digest, and an Apache member would advertise what it cannot serve.
//! Only `getData` finds its children, so programs that walk or copy the tree never see them.
//!
//! A tree that was copied from Keeper has real znodes with these paths. They describe another server, so `getData` never
//! returns their data.

use super::Answer;
use crate::pipeline::Options;
use crate::wire::jute::Put;
use crate::wire::keeper::{API_VERSION, FEATURE_FLAGS_PATH, Features};
use crate::wire::stat::Stat;

pub(super) const KEEPER_PREFIX: &str = "/keeper/";
const ZONE_PATH: &str = "/keeper/availability_zone";

/// The extensions that a server offers to its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeeperOffer {
    features: Features,
    frame_bytes_max: u32,
}

impl KeeperOffer {
    /// No extensions.
    pub const OFF: Self = Self { features: Features::NONE, frame_bytes_max: 0 };

    /// The offer of a standalone server. `frame_bytes_max` is `jute.maxbuffer`.
    pub fn new(options: &Options, frame_bytes_max: u32) -> Self {
        let features = Features::IMPLEMENTED.keeping(Features::CREATE_TTL, options.extended_types);
        if options.keeper_extensions { Self { features, frame_bytes_max } } else { Self::OFF }
    }

    /// The offer of a member. It includes the writes only if all voters know them.
    #[must_use]
    pub const fn keeping_writes(self, are_known: bool) -> Self {
        Self { features: self.features.keeping(Features::WRITES, are_known), ..self }
    }

    /// The flags that a client would read now.
    pub const fn advertised(self) -> Features {
        self.features
    }

    /// The size limit for one operation of a `multiRead`.
    pub(super) const fn op_bytes_max(self) -> usize {
        self.frame_bytes_max as usize
    }

    pub(super) fn is_off(self) -> bool {
        self == Self::OFF
    }
}

/// What a client expects, judging by what it has read on its connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Dialect {
    /// It has not asked for the extensions.
    #[default]
    Apache,
    /// It expects Keeper's form of `multiRead`. The request alone does not show that.
    KeeperReads,
    /// It has also seen the flags of the writes. Its connection must close when they are withdrawn.
    KeeperWrites,
}

impl Answer<'_> {
    /// Answers `getData` for a znode that describes this server. Returns false if the tree must answer instead.
    #[cold]
    pub(super) fn get_keeper_znode(&self, path: &str, out: &mut Vec<u8>) -> bool {
        let offer = self.requester.keeper;
        let (flags, zone) = (offer.features.to_bytes(), self.requester.zone);
        let (data, dialect): (&[u8], _) = match path {
            FEATURE_FLAGS_PATH if offer.is_off() => (&flags, Dialect::Apache),
            FEATURE_FLAGS_PATH if offer.features.contains(Features::WRITES) => (&flags, Dialect::KeeperWrites),
            FEATURE_FLAGS_PATH => (&flags, Dialect::KeeperReads),
            "/keeper/api_version" if offer.is_off() => (b"0", Dialect::Apache),
            "/keeper/api_version" => (API_VERSION.as_bytes(), Dialect::KeeperReads),
            // No limit, as in Keeper. ClickHouse would fail a larger batch itself, keep its session, and repeat the
            // batch for ever. It sends smaller ones only after it has lost its connection.
            "/keeper/max_request_size" => (b"0", Dialect::Apache),
            ZONE_PATH => (zone.as_bytes(), Dialect::Apache),
            _ => return false,
        };
        let is_unset = if path == ZONE_PATH { zone.is_empty() } else { offer.is_off() };
        if is_unset && self.find(path).is_none() {
            return false;
        }
        self.requester.dialect.update(|before| before.max(dialect));
        out.put_buffer(Some(data));
        Stat { data_length: data.len() as i32, ..Stat::default() }.encode(out);
        true
    }
}
