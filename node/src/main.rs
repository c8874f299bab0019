//! # quipu-node: the daemon
//!
//! Thin: reads the command line, sets up logs and signals, and calls `init`, `start` or the check of a configuration.
// tidy(unsafe): `cli::signals` ignores two signals through libc; the lint table denies unsafe code elsewhere

mod cli;

use std::process::ExitCode;

use clap::Parser;

/// A node hands blocks and transactions from thread to thread, and frees them in another order than it made them: with
/// the system's allocator each transaction takes more and more processor time as the heap breaks up. `build.rs` gives
/// it to RocksDB too. `malloc` stays: what is loaded before the program, as libfaketime, cannot begin with another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Writes the queued log lines when `main` returns or unwinds.
struct FlushLogs;

impl Drop for FlushLogs {
    fn drop(&mut self) {
        quipu_node::telemetry::logging::flush();
    }
}

fn main() -> ExitCode {
    let command = cli::Cli::parse();
    let _flush = FlushLogs;
    match command.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => cli::report(&error),
    }
}
