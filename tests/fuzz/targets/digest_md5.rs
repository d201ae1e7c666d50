//! Fuzzes both sides of DIGEST-MD5.
#![no_main]

use libfuzzer_sys::fuzz_target;
use zoo_fuzz::{digest_md5, write_seeds_if_asked};

fuzz_target!(init: write_seeds_if_asked(digest_md5::seeds), |bytes: &[u8]| {
    digest_md5::run(bytes);
});
