//! # quipu: the command line of Quipu
//!
//! One file for each verb; `cli` is the tree of them. Data go to standard output, everything else to standard error,
//! both through `output`; whatever fails ends as a `error::Failure`, which has the exit code and the advice.
#![forbid(unsafe_code)]

mod args;
mod cli;
mod commands;
mod error;
pub(crate) mod input;
mod output;
pub(crate) mod records;
mod rpc;
mod session;

use std::process::ExitCode;

/// Takes a quarter off the time of `quipu verify --level replay`, where one thread frees what another has made.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (cli, output) = match cli::parse() {
        Ok(parsed) => parsed,
        Err(exit) => return exit,
    };
    match cli.command.run(&cli.global, &output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output.report_error(&failure),
    }
}
