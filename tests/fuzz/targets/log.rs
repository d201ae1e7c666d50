//! Fuzzes the log scanner with arbitrary segments. Each input encodes a data directory, in the format that
//! [`zoo_fuzz::files`] describes.
#![no_main]

use libfuzzer_sys::fuzz_target;
use zoo_fuzz::{storage, write_seeds_if_asked};

fuzz_target!(init: write_seeds_if_asked(storage::log_seeds), |bytes: &[u8]| {
    storage::log(bytes);
});
