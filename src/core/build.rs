//! Refuses a build that the compiler is known to get wrong. Each of our crates runs this script, for its own level.
//!
//! One pass of LLVM 23 can make `None.max(None).max(Some(x))` return `None`. It changes code only at the levels 2 and 3.
//! `.cargo/config.toml` turns it off, but Cargo reads that file only inside a clone, and `RUSTFLAGS` replaces its flags.

use std::env;
use std::process::Command;

/// The start of the versions of LLVM that have the fault.
const FAULTY_LLVM: &str = "23.";
const PASS_OPTION: &str = "enable-dfa-jump-thread";
const FLAG: &str = "-Cllvm-args=-enable-dfa-jump-thread=false";

fn main() {
    println!("cargo::rerun-if-env-changed=CARGO_ENCODED_RUSTFLAGS");
    let options = codegen_options();
    let profile_level = variable("OPT_LEVEL");
    let level = values(&options, "opt-level=").last().unwrap_or(&profile_level);
    let is_fast = matches!(level, "2" | "3");
    if is_fast && !turns_pass_off(&options) && llvm_version().starts_with(FAULTY_LLVM) {
        println!(
            "cargo::error=this compiler's LLVM 23 produces wrong code at opt-level {level}, unless it gets a flag"
        );
        println!("cargo::error=run this line, and build again: export RUSTFLAGS=\"$RUSTFLAGS {FLAG}\"");
        println!(
            "cargo::error=or add the flag to `rustflags` in .cargo/config.toml, or to CARGO_ENCODED_RUSTFLAGS if that is set"
        );
    }
    let is_request_path = variable("CARGO_PKG_NAME") == "zoo_core";
    let is_slow = is_request_path && !is_fast && variable("PROFILE") == "release";
    if is_slow {
        println!(
            "cargo::warning=this build is correct, but the server will be slower, because its opt-level is {level}"
        );
        println!("cargo::warning=for the full speed, set RUSTFLAGS={FLAG} and add `--profile dist`");
        println!("cargo::rustc-env=ZOO_SLOW_BUILD={level}");
    }
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|error| panic!("Cargo sets {name} for a build script: {error}"))
}

/// The options that the flags pass with `-C`, in any of its spellings.
fn codegen_options() -> Vec<String> {
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let mut flags = flags.split('\x1f');
    let mut options = Vec::new();
    while let Some(flag) = flags.next() {
        let option = match flag {
            "-O" => Some("opt-level=3"),
            "-C" | "--codegen" => flags.next(),
            _ => flag.strip_prefix("-C").or_else(|| flag.strip_prefix("--codegen=")),
        };
        options.extend(option.map(|option| option.replace('_', "-")));
    }
    options
}

fn values<'a>(options: &'a [String], start: &'a str) -> impl Iterator<Item = &'a str> {
    options.iter().filter_map(move |option| option.strip_prefix(start))
}

fn turns_pass_off(options: &[String]) -> bool {
    let arguments = values(options, "llvm-args=").flat_map(str::split_whitespace);
    let setting = arguments.filter_map(|argument| argument.trim_start_matches('-').strip_prefix(PASS_OPTION)).last();
    matches!(setting, Some("=false" | "=0"))
}

/// Empty for a compiler without LLVM.
fn llvm_version() -> String {
    let output = Command::new(variable("RUSTC")).arg("-vV").output().expect("Cargo has just run this compiler");
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().find_map(|line| line.strip_prefix("LLVM version: ")).unwrap_or_default().to_owned()
}
