//! # quipu-node: the daemon
//!
//! Thin: reads the command line, sets up logs and signals, and calls `init`, `start` or the check of a configuration.
#![forbid(unsafe_code)]

mod command;

use std::process::ExitCode;

use clap::Parser;

/// A node hands blocks and transactions from thread to thread, and frees them in another order than it made them: with
/// the system's allocator each transaction takes more and more processor time as the heap breaks up. `build.rs` gives
/// it to RocksDB too. `malloc` stays: what is loaded before the program, as libfaketime, cannot begin with another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let command = command::Cli::parse();
    match command.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => command::report(&error),
    }
}
