//! Installs `quick_rustc.sh`, the rustc wrapper that compiles our own crates quickly instead of well.
//!
//! Cargo applies a workspace wrapper to no dependency, and makes the wrapper's path part of the names of the files that
//! it builds. Each copy of the script therefore has its own build of our crates, and all share the dependencies.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};

const SCRIPT: &str = include_str!("quick_rustc.sh");

/// The compiler that the wrapper runs.
#[derive(Clone, Copy)]
pub(crate) enum Compiler {
    Rustc,
    /// Also runs clippy's lints. They only warn, so that the tests still run; see [`has_warnings`].
    Clippy,
}

/// Writes the wrapper into `folder`, and returns the value for `RUSTC_WORKSPACE_WRAPPER`.
pub(crate) fn install(folder: &Path, compiler: Compiler) -> anyhow::Result<PathBuf> {
    // Cargo does not look at a wrapper's content, so a changed script needs a new name.
    let version = BuildHasherDefault::<DefaultHasher>::new().hash_one(SCRIPT);
    let extension = match compiler {
        Compiler::Rustc => "rustc",
        Compiler::Clippy => "clippy",
    };
    let wrapper = folder.join(format!("quick-{version:016x}.{extension}"));
    super::write_script(&wrapper, SCRIPT)?;
    Ok(wrapper)
}

/// Whether cargo's output reports a warning of the compiler. Cargo repeats those of crates that are already built.
pub(crate) fn has_warnings(output: &str) -> bool {
    // For example: warning: `quipu-node` (lib) generated 1 warning
    output.lines().any(|line| line.contains("warning") && line.contains(") generated "))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::command;

    /// The quick tier has no other run of clippy.
    #[test]
    fn a_clippy_warning_is_found_in_a_new_build_and_in_a_cached_one() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "package.name = 'a'\nlib.path = 'a.rs'\nlints.clippy.unwrap_used = 'warn'\n[workspace]";
        fs::write(dir.path().join("Cargo.toml"), manifest).unwrap();
        fs::write(dir.path().join("a.rs"), "pub fn f(x: Option<u8>) -> u8 { x.unwrap() }").unwrap();
        for (compiler, warns) in [(Compiler::Rustc, false), (Compiler::Clippy, true), (Compiler::Clippy, true)] {
            let mut cargo = command::cargo(dir.path(), &[]);
            cargo.args(["build", "--release", "--target-dir", "target"]);
            cargo.env("RUSTC_WORKSPACE_WRAPPER", install(dir.path(), compiler).unwrap());
            let output = cargo.env_remove("CARGO_BUILD_BUILD_DIR").output().unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && has_warnings(&errors) == warns, "{errors}");
        }
    }
}
