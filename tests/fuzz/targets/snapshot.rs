//! Fuzzes the snapshot reader, including the code that builds the tree. The input is a storage folder, encoded as
//! [`zoo_fuzz::files`] describes.
#![no_main]

use libfuzzer_sys::fuzz_target;
use zoo_fuzz::{storage, write_seeds_if_asked};

fuzz_target!(init: write_seeds_if_asked(storage::snapshot_seeds), |bytes: &[u8]| {
    storage::snapshot(bytes);
});
