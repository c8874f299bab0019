//! What the tests of all crates share with `cargo xtask test`: the depth, the engine, the first seed, and the
//! list of skipped tests.
//!
//! Both tiers run the same tests. A test whose cost grows with a number (seeds, seconds, rounds) picks that number with
//! [`by_tier`], and one that sweeps over many cases thins them with [`sample`]. Unless [`DEPTH`] and
//! [`FIRST_SEED`] say otherwise, tests run at the quick tier's depth, from seed 1.
//!
//! [`cli_program`] and [`node_program`] find the programs under test, and [`find_program`] any other.
//! [`S3Server`] is the S3 server that the tests of several crates start, and a [`Relay`] cuts an upload to it.
//! [`PostgresServer`] is their SQL database. [`reserve_address`] gives a test a port that stays its own.
//! A [`BackgroundWriter`] keeps a ledger busy, and [`beside_writes`] gives one to each ledger of a test.
//! [`http`] is the HTTP client of tests and benchmarks, and [`files`] lists, copies and edits their files.
#![allow(deprecated, reason = "tests build and inspect membership blocks")]
#![forbid(unsafe_code)]
#![expect(clippy::panic, clippy::print_stdout, reason = "only tests call this")]

mod background_writer;
mod busy;
pub mod files;
pub mod help;
pub mod http;
mod ports;
mod postgres;
mod process;
mod programs;
mod relay;
mod router;
mod s3;
mod scripted;
mod spark;
mod ssh_agent;
mod wait;

use std::env;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

pub use background_writer::{BackgroundWrite, BackgroundWriter};
pub use busy::{BUSY, BesideWrites, beside_writes, needs_quiet, writer_of_test};
pub use ports::{reserve_address, reserve_first};
pub use postgres::PostgresServer;
pub use process::{Process, deleted_below, print_logs_on_failure, wait_until_paused};
pub use programs::{PROGRAMS, cargo, cli_program, node_program};
pub use relay::Relay;
pub use router::{Host, Router};
pub use s3::S3Server;
pub use scripted::ScriptedServer;
pub use spark::SparkCluster;
pub use ssh_agent::SshAgent;
#[cfg(feature = "tokio")]
pub use wait::wait_for_async;
pub use wait::{wait_for, wait_until};

/// Environment variable with the depth of the tests: `quick`, which is the default, or `full`.
pub const DEPTH: &str = "QUIPU_TEST_DEPTH";
/// Environment variable with the folders of the tools that `cargo xtask setup` has installed, written as in `PATH`.
pub const TOOLS: &str = "QUIPU_TEST_TOOLS";
/// Environment variable with the first seed of seeded tests.
pub const FIRST_SEED: &str = "QUIPU_FIRST_SEED";
/// Environment variable that names the file in which [`skip`] records a line `TEST<tab>REASON`.
pub const SKIPPED_FILE: &str = "QUIPU_TEST_SKIPPED_FILE";
/// Environment variable that makes the end-to-end tests found their networks with the BFT engine, if it is `bft`.
pub const ENGINE: &str = "QUIPU_TEST_ENGINE";

/// Whether [`ENGINE`] selects the BFT engine.
///
/// # Panics
/// If the variable has another value, so that a misspelt one does not pass as a run on BFT.
pub fn is_bft() -> bool {
    let check = |engine: &_| assert!(engine == "bft", "{ENGINE} must be bft or unset");
    env::var_os(ENGINE).inspect(check).is_some()
}

/// Returns `usual`, the name of the engine that a test is written for, unless [`ENGINE`] overrides it.
pub fn engine(usual: &str) -> &str {
    if is_bft() { "bft" } else { usual }
}

/// Returns `quick` or `full`, as [`DEPTH`] says.
///
/// # Panics
/// If the variable has another value, so that a misspelt one does not pass as a run at full depth.
pub fn by_tier<T>(quick: T, full: T) -> T {
    match env::var(DEPTH).as_deref() {
        Ok("full") => full,
        Ok("quick") | Err(env::VarError::NotPresent) => quick,
        _ => panic!("{DEPTH} must be quick, full or unset"),
    }
}

/// Thins out an exhaustive sweep. The quick tier takes every `stride`-th case, from an offset that depends on the first
/// seed, so `cargo xtask soak` tries the other cases. The full tier takes all.
pub fn sample<I: IntoIterator>(cases: I, stride: u8) -> impl Iterator<Item = I::Item> {
    let stride = by_tier(stride, 1).max(1);
    let offset = first_seed().checked_rem(stride.into()).and_then(|offset| usize::try_from(offset).ok());
    cases.into_iter().skip(offset.unwrap_or(0)).step_by(stride.into())
}

/// Returns the number in the environment variable `name`, or `default` if the variable is not set.
///
/// # Panics
/// If the variable is not a number.
pub fn number(name: &str, default: u64) -> u64 {
    let Ok(text) = env::var(name) else { return default };
    text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number, but is {text:?}"))
}

/// Returns the seed with which a seeded test begins. It is 1, except in `cargo xtask soak`.
pub fn first_seed() -> u64 {
    number(FIRST_SEED, 1)
}

/// Returns the folders of the [`TOOLS`] and then those of the `PATH`, as a value for `PATH`.
pub fn search_path() -> OsString {
    Vec::from_iter([TOOLS, "PATH"].into_iter().filter_map(env::var_os)).join(":".as_ref())
}

/// Finds a program on the [`search_path`].
pub fn find_program(name: &str) -> Option<PathBuf> {
    env::split_paths(&search_path()).map(|folder| folder.join(name)).find(|file| file.is_file())
}

/// Returns a command for a program such as `node`. The program and its children are found on the [`search_path`].
pub fn tool(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path());
    command
}

/// Runs a program with arguments, and returns whether it exists and succeeds. If not, the test is recorded as skipped
/// for `reason`; see [`skip`].
#[track_caller]
pub fn can_run(program: &str, arguments: &[&str], reason: &str) -> bool {
    let output = tool(program).args(arguments).output();
    let succeeds = output.is_ok_and(|output| output.status.success());
    if !succeeds {
        skip(reason);
    }
    succeeds
}

/// Finds a browser. The headless shell needs about a third less CPU time than Chromium.
pub fn chromium() -> Option<PathBuf> {
    find_program("chromium-headless-shell").or_else(|| find_program("chromium"))
}

/// Whether every check must run: true if the environment variable `CI` is set.
pub fn is_ci() -> bool {
    env::var_os("CI").is_some()
}

/// Reports that the calling test cannot run on this machine, wholly or in part. Call it from the test's own thread.
///
/// # Panics
/// Under CI, where a check that is skipped once would be skipped every time.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(!is_ci(), "this test cannot run, which is an error under CI: {reason}");
    println!("skipped: {reason}");
    let Some(path) = env::var_os(SKIPPED_FILE) else { return };
    let thread = std::thread::current();
    // One write, so that the lines of concurrent tests do not mix.
    let line = format!("{}\t{}\n", thread.name().unwrap_or("?"), reason.replace('\n', " "));
    let file = OpenOptions::new().create(true).append(true).open(&path);
    if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        panic!("cannot record the skipped test in {}: {error}", path.display());
    }
}
