//! Fuzzes the decoders of the ports between servers.
#![no_main]

use libfuzzer_sys::fuzz_target;
use zoo_fuzz::{quorum, write_seeds_if_asked};

fuzz_target!(init: write_seeds_if_asked(quorum::seeds), |bytes: &[u8]| {
    quorum::run(bytes);
});
