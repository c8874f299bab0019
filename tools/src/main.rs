//! # quipu: the command line of Quipu
//!
//! One file for each verb; `cli` is the tree of them. Data go to standard output, everything else to standard error,
//! both through `output`; whatever fails ends as a `failure::Failure`, which has the exit code and the advice.
#![forbid(unsafe_code)]

mod backup;
mod bench;
mod block;
mod certified;
mod chain_time;
mod change;
mod cli;
mod doctor;
mod documents;
mod draft;
mod evidence;
mod export;
mod failure;
mod genesis;
mod get;
mod history;
mod import;
mod key;
mod member;
mod namespace;
mod network;
mod node;
mod offline;
mod organisation;
mod output;
mod parameter;
mod passphrase;
mod progress;
mod proof;
mod receipt;
mod request;
mod scan;
mod scar;
mod session;
mod top;
mod tx;
mod value;
mod verify;
mod watch;

use std::process::ExitCode;

/// Takes a quarter off the time of `quipu verify --level replay`, where one thread frees what another has made.
/// Measured by `ledger/benches/verification.rs`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (cli, output) = match cli::parse() {
        Ok(parsed) => parsed,
        Err(exit) => return exit,
    };
    match cli.command.run(&cli.global, &output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output.failed(&failure),
    }
}
