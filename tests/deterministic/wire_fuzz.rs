//! Fuzzes the server with client input that is mutated at random from a seed. For arbitrary bytes, the server must
//! respond validly or close the connection. Replaying its log must produce the same tree as the one in its memory.
//! `tests/fuzz/run` runs a longer, coverage-guided version of this test.
//!
//! A failing seed is printed. `WIRE_FUZZ_SEED=<n>` runs only that seed, and `WIRE_FUZZ_EXECUTIONS=<n>` sets the number
//! of runs.

use std::panic;

#[expect(unreachable_pub, reason = "a module of a library, too")]
#[path = "../fuzz/src/clients.rs"]
mod clients;
#[expect(unreachable_pub, reason = "a module of a library, too")]
#[path = "../fuzz/src/requests.rs"]
mod requests;

use clients::{Tally, run};
use zoo_core::random::{Random, spread};

const EXECUTIONS: u64 = if cfg!(debug_assertions) { 1_500 } else { 60_000 };

/// The offset of each step of a script, followed by the script's end.
fn steps(script: &[u8]) -> Vec<usize> {
    let mut at = 1;
    let mut starts = vec![at];
    while at < script.len() {
        at += 1;
        if script[at - 1] & 0x3c < clients::TIME {
            let len = script.get(at..at + 2).map_or(0, |len| usize::from(len[0]) << 8 | usize::from(len[1]));
            at = (at + 2 + len).min(script.len());
        }
        starts.push(at);
    }
    starts
}

fn mutate(script: &mut Vec<u8>, seeds: &[(String, Vec<u8>)], random: &mut Random) {
    for _ in 0..1 + random.index(5) {
        let starts = steps(script);
        let cut = starts[random.index(starts.len())];
        match random.index(8) {
            // Insert up to three consecutive steps from a random seed script.
            0 | 1 => {
                let donor = &seeds[random.index(seeds.len())].1;
                let donor_starts = steps(donor);
                let from = random.index(donor_starts.len());
                let to = (from + 1 + random.index(3)).min(donor_starts.len() - 1);
                let taken = donor[donor_starts[from]..donor_starts[to.max(from)]].to_vec();
                script.splice(cut..cut, taken);
            }
            // Remove a step.
            2 => {
                if let Some(&end) = starts.iter().find(|&&start| start > cut) {
                    script.drain(cut..end);
                }
            }
            // Change the connection or the options.
            3 => {
                let at = if random.index(4) == 0 { 0 } else { cut.min(script.len() - 1) };
                script[at] ^= 1 << random.index(if at == 0 { 5 } else { 2 });
            }
            // Change a number or a length.
            4 => {
                let at = random.index(script.len());
                let number = [0, 1, -1, i32::MAX, i32::MIN, random.index(120) as i32 - 12][random.index(6)];
                let end = (at + 4).min(script.len());
                script[at..end].copy_from_slice(&number.to_be_bytes()[..end - at]);
            }
            // Change an opcode.
            5 => {
                if let Some(op) = script.get_mut(cut + 7..cut + 11) {
                    let number = [1, 2, 4, 5, 7, 9, 14, 15, 19, 21, 22, 101, 105, 106, -11][random.index(15)];
                    let number = if random.index(4) == 0 { 500 + random.index(9) as i32 } else { number };
                    op.copy_from_slice(&i32::to_be_bytes(number));
                }
            }
            _ => {
                let at = random.index(script.len());
                script[at] =
                    if random.index(2) == 0 { script[at] ^ (1 << random.index(8)) } else { random.index(256) as u8 };
            }
        }
    }
}

fn mutant(seed: u64, seeds: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut random = Random::xorshift(spread(seed)).without_low_bits(11);
    random.index(2);
    let mut script = seeds[random.index(seeds.len())].1.clone();
    mutate(&mut script, seeds, &mut random);
    script
}

#[test]
fn client_input_never_causes_a_panic_or_a_diverging_replay() {
    let seeds = requests::seeds();
    let range = match std::env::var("WIRE_FUZZ_SEED") {
        Ok(seed) => {
            let seed = seed.parse().expect("a number in WIRE_FUZZ_SEED");
            seed..seed + 1
        }
        Err(_) => {
            let executions = std::env::var("WIRE_FUZZ_EXECUTIONS").map(|count| count.parse().expect("a number"));
            0..executions.unwrap_or(EXECUTIONS)
        }
    };
    let count = range.end - range.start;
    let mut sum = Tally::default();
    for seed in range {
        let script = mutant(seed, &seeds);
        let tally = panic::catch_unwind(|| run(&script));
        let tally = tally.unwrap_or_else(|_| panic!("WIRE_FUZZ_SEED={seed} breaks a rule"));
        sum.done += tally.done;
        sum.refused += tally.refused;
        sum.logged += tally.logged;
        sum.events += tally.events;
    }
    println!("{count} mutants: {sum:?}");
    let enough = [sum.done, sum.refused, sum.logged, sum.events].iter().all(|&seen| seen > count / 2);
    assert!(count < 1000 || enough, "mutants must reach every outcome: {sum:?}");
}

#[test]
fn seed_scripts_log_transactions_and_run_deterministically() {
    for (name, script) in requests::seeds() {
        let tally = run(&script);
        assert!(tally.logged > 2 && (tally.done > 0 || name == "odd"), "{name}: {tally:?}");
        assert_eq!(tally, run(&script), "{name} must be deterministic");
    }
}
