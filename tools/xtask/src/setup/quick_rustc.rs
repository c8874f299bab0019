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
    /// Also runs clippy's lints, and treats every warning as an error.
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::command;

    /// The quick tier has no other run of clippy.
    #[test]
    fn a_clippy_warning_fails_the_build_only_with_clippy() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "package.name = 'a'\nlib.path = 'a.rs'\nlints.clippy.unwrap_used = 'warn'\n[workspace]";
        fs::write(dir.path().join("Cargo.toml"), manifest).unwrap();
        fs::write(dir.path().join("a.rs"), "pub fn f(x: Option<u8>) -> u8 { x.unwrap() }").unwrap();
        for (compiler, fails) in [(Compiler::Rustc, false), (Compiler::Clippy, true)] {
            let mut cargo = command::cargo(dir.path(), &[]);
            cargo.args(["build", "--release", "--target-dir", "target"]);
            cargo.env("RUSTC_WORKSPACE_WRAPPER", install(dir.path(), compiler).unwrap());
            let output = cargo.env_remove("CARGO_BUILD_BUILD_DIR").output().unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert_eq!(
                [!output.status.success(), errors.contains("unwrap_used")],
                [fails; 2],
                "{errors}"
            );
        }
    }
}
