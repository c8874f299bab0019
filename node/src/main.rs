//! The `quipu-node` daemon.
//!
//! A thin binary around the `quipu_node` library: it parses the command line, sets up logging and signal handlers, and
//! runs the subcommand.

mod cli;

use std::process::ExitCode;

use clap::Parser;

/// A node passes blocks and transactions between threads, and frees them out of allocation order. With the system
/// allocator, the heap fragments and the CPU time per transaction keeps growing. `build.rs` makes RocksDB use mimalloc
/// too. `malloc` itself is not overridden, because preloaded libraries such as libfaketime cannot initialise with
/// another allocator.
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
        Err(error) => cli::report_error(&error),
    }
}
