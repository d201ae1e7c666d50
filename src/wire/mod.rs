//! Wire formats: ZooKeeper's jute encoding, its protocol records and its transactions.
//!
//! Decoding borrows from the frame and treats it as untrusted. It can only fail with a
//! [`DecodeError`](jute::DecodeError). Encoding appends to a `Vec<u8>`. This module does not interpret the records.
//!
//! Decoding is as lenient as Apache's, because clients rely on that. Trailing bytes are ignored, a vector of negative
//! length is empty, and invalid UTF-8 reads as U+FFFD (which no valid path contains).

pub mod acl;
pub mod connect;
pub mod create_mode;
pub mod election;
pub mod error_code;
pub mod header;
pub mod jute;
pub mod multi;
pub mod op;
pub mod path;
pub mod quorum;
pub mod request;
pub mod response;
pub mod session_key;
pub mod stat;
pub mod txn;
pub mod watch_event;
