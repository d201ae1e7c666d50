//! Wire formats: ZooKeeper's jute encoding, its protocol records and its transactions.
//!
//! This module only decodes and encodes records, and does not interpret them. The decoders treat their input as
//! untrusted: invalid input causes a [`DecodeError`](jute::DecodeError), never a panic. Decoded values borrow from the
//! input frame. The encoders append to a `Vec<u8>`.
//!
//! Decoding is as lenient as Apache's, because clients rely on that. Trailing bytes are ignored, a vector of negative
//! length is empty, and invalid UTF-8 reads as U+FFFD (which no valid path contains).

pub mod acl;
pub mod capabilities;
pub mod connect;
pub mod create_mode;
pub mod election;
pub mod error_code;
pub mod header;
pub mod jute;
pub mod keeper;
pub mod multi;
pub mod op;
pub mod path;
pub mod quorum;
pub mod request;
pub mod response;
pub mod session_key;
pub mod stat;
pub mod timing;
pub mod translator;
pub mod trust;
pub mod txn;
pub mod watch_event;
