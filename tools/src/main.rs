//! The `quipu` command line, for application developers, operators, administrators and auditors.
//!
//! Start reading at [`cli`], which lists the subcommands. Each subcommand's module under [`commands`] defines its own
//! arguments and help text. `docs/cli.md` is the reference for users.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`cli`] | The global options and the list of subcommands |
//! | `commands::data` | Writing and reading ledger data |
//! | `commands::governance` | Keys, the genesis, and changes to nodes, members and parameters |
//! | `commands::audit` | Verification of chains, receipts, state proofs and evidence |
//! | `commands::copy` | Archives, exports, and the import of a chain into a node |
//! | `commands::ops` | Backups, diagnosis and live monitoring |
//! | `commands::devnet` | Development networks on this machine |
//! | `commands::serve` | The daemons: gateway, SQL mirror, feeder of witnesses, and relayer |
//! | `commands::bench` | The load generator |
//! | `commands::docs` | Shell completions and man pages |
//! | [`session`], [`rpc`] | The connection to a network, and requests that several commands share |
//! | [`args`], [`input`], [`used_files`] | Shared arguments, input files, and the record of files read |
//! | [`output`], [`error`] | Text and JSON output, and errors |
//!
//! The [`output`] module writes data to standard output, and everything else to standard error. Every failure becomes
//! an [`error::CliError`], which carries the exit code and a hint for the user.
#![cfg_attr(test, allow(deprecated, reason = "tests build and inspect membership blocks"))]
#![forbid(unsafe_code)]
// No plain file writes: see `tools/clippy.toml`.
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod args;
mod cli;
mod commands;
mod error;
pub(crate) mod input;
mod output;
mod rpc;
mod session;
mod used_files;

use std::process::ExitCode;

/// Cuts the run time of `quipu verify --level replay` by a quarter. That command frees memory on a different thread
/// than the one that allocated it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (cli, output) = match cli::parse() {
        Ok(parsed) => parsed,
        Err(exit) => return exit,
    };
    if let Err(message) = quipu_tls::check_setting() {
        return output.report_error(&error::CliError::usage(message));
    }
    // The gateway has a log of its own.
    if !matches!(cli.command, cli::Command::Gateway(_)) {
        output.warn_of_logs();
    }
    match cli.command.run(&cli.global, &output) {
        Ok(()) => {
            output.flush_warnings();
            ExitCode::SUCCESS
        }
        Err(failure) => output.report_error(&failure),
    }
}
