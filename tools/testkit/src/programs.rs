//! Finds the programs under test, `quipu` and `quipu-node`.
//!
//! Cargo builds only the program of the package whose tests it runs. The other one may be missing or outdated, so the
//! first call that needs it runs cargo again.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use crate::process::must;

/// Environment variable that names a folder with both programs. The tests then run those, and build neither.
pub const PROGRAMS: &str = "QUIPU_TEST_PROGRAMS";

/// Returns the absolute path of the node, `quipu-node`. `QUIPU_NODE_PROGRAM` overrides it, to measure another build.
///
/// # Panics
/// If it cannot be built.
pub fn node_program() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| env::var("QUIPU_NODE_PROGRAM").unwrap_or_else(|_| find("quipu-node", "quipu-node")));
    &PATH
}

/// Returns the absolute path of the command line, `quipu`.
///
/// # Panics
/// If one of the programs cannot be built.
pub fn cli_program() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        // `quipu network up` starts the node that is beside it.
        node_program();
        find("quipu-tools", "quipu")
    });
    &PATH
}

/// Returns a cargo command that runs in `dir`.
///
/// It lacks the variables with which cargo describes the calling program's package. Otherwise build scripts that watch
/// them would rerun whenever the user switches between this command and a plain one.
pub fn cargo(dir: &Path) -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(dir).stdin(Stdio::null());
    let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_", "OUT_DIR"];
    for (name, _) in env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo
}

fn find(package: &str, name: &str) -> String {
    let folder = env::var_os(PROGRAMS).map_or_else(|| build(package, name), PathBuf::from);
    let program = folder.join(name);
    assert!(program.is_absolute() && program.is_file(), "no {}; set {PROGRAMS} to an absolute path", program.display());
    program.display().to_string()
}

/// Brings a program up to date, with the profile of the running test. Returns its folder.
fn build(package: &str, name: &str) -> PathBuf {
    // The test is TARGET/PROFILE/deps/NAME, and the programs are in TARGET/PROFILE.
    let test = must("find the running test", env::current_exe());
    let (Some(folder), Some(target)) = (test.ancestors().nth(2), test.ancestors().nth(3)) else {
        panic!("{} is not in a target folder; set {PROGRAMS} to the folder with both programs", test.display());
    };
    if env::var("CARGO_PKG_NAME").is_ok_and(|tested| tested == package) {
        return folder.to_owned();
    }
    let profile = folder.file_name().filter(|name| *name != "debug").unwrap_or("test".as_ref());
    let mut cargo = cargo(Path::new(env!("CARGO_MANIFEST_DIR")));
    cargo.args(["build", "--package", package, "--bin", name, "--profile"]).arg(profile);
    let output = must("start cargo", cargo.arg("--target-dir").arg(target).output());
    assert!(output.status.success(), "cannot build {name}:\n{}", String::from_utf8_lossy(&output.stderr));
    folder.to_owned()
}
