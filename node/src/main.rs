//! The `quipu-node` daemon.
//!
//! A thin binary around the `quipu_node` library: it parses the command line, sets up logging and signal handlers, and
//! runs the subcommand.

mod cli;

use std::io::Write as _;

use clap::Parser;
use quipu_crypto::key_file::redact;

/// A node passes blocks and transactions between threads, and frees them out of allocation order. With the system
/// allocator, the heap fragments and the CPU time per transaction keeps growing. `build.rs` makes RocksDB use mimalloc
/// too. `malloc` itself is not overridden, because preloaded libraries such as libfaketime cannot initialise with
/// another allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Writes the queued log lines before the process exits, also after a panic in `main`.
struct FlushLogs;

impl Drop for FlushLogs {
    fn drop(&mut self) {
        quipu_node::telemetry::logging::flush();
    }
}

fn main() {
    let command = cli::Cli::try_parse().unwrap_or_else(|error| exit_with_usage(&error));
    let flush = FlushLogs;
    let failed = command.run().inspect_err(cli::print_error).is_err();
    drop(flush);
    exit_without_destructors(failed.into());
}

/// Prints the help, or a usage error without any secret key that it quotes.
fn exit_with_usage(error: &clap::Error) -> ! {
    let rendered = error.render().to_string();
    let text = redact::keys_and_seeds(&rendered);
    if !error.use_stderr() || text == rendered {
        error.exit();
    }
    let _best_effort = write!(std::io::stderr(), "{text}");
    std::process::exit(error.exit_code())
}

/// Ends the process without running the destructors of C++ statics. Background threads such as the scrubber are not
/// joined, and one that is inside RocksDB while its statics are destroyed sees false corruption or aborts the process.
#[expect(unsafe_code, reason = "neither the standard library nor rustix offers `_exit`")]
fn exit_without_destructors(code: i32) -> ! {
    let _reader_is_gone = std::io::stdout().flush();
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(code) }
}
