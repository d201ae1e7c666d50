//! The context in which every shell command runs.

use std::fs;
use std::io::{self, Read};

use zoo_runtime::client::Client;

use super::args::ShellArgs;
use super::failure::Failure;
use super::screen::Screen;

pub(super) struct Context<'a> {
    pub(super) client: &'a Client,
    pub(super) screen: &'a Screen,
    pub(super) invocation: &'a ShellArgs,
}

impl Context<'_> {
    /// Reads a file. `-` is standard input.
    pub(super) fn read_file(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let read = match name {
            "-" if self.invocation.command.is_empty() => {
                return Err("Standard input has the commands. Name a file, or give this command as an argument.".into());
            }
            "-" => io::stdin().read_to_end(&mut bytes).map(|_| bytes),
            _ => fs::read(name),
        };
        read.map_err(|error| format!("cannot read {name}: {error}").into())
    }
}
