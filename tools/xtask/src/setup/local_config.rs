//! `.cargo/local.toml`: the variables through which cargo and editors find what `cargo xtask setup` has installed.
//!
//! Git ignores the file, and `.cargo/config.toml` includes it. The user's own variables take precedence over it.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use anyhow::Context as _;

use super::Environment;

const FILE: &str = ".cargo/local.toml";

/// Whether the checkout has the file.
pub(crate) fn exists(root: &Path) -> bool {
    root.join(FILE).is_file()
}

/// Returns the file's variables, or none if it is missing or damaged.
pub(super) fn read(root: &Path) -> Environment {
    let table = fs::read_to_string(root.join(FILE)).ok().and_then(|text| text.parse::<toml::Table>().ok());
    table.and_then(|mut table| table.remove("env")?.try_into().ok()).unwrap_or_default()
}

/// Replaces the file atomically, because every cargo command reads it.
pub(super) fn write(root: &Path, variables: &Environment) -> anyhow::Result<()> {
    let text = format!("# `cargo xtask setup` writes this file.\n[env]\n{}", toml::to_string(variables)?);
    let path = root.join(FILE);
    if fs::read_to_string(&path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    let draft = path.with_extension(std::process::id().to_string());
    let written = fs::write(&draft, text).and_then(|()| fs::rename(&draft, &path));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Like [`write()`], but keeps what the file says of the tests' tools, for which a build does not look.
pub(super) fn write_build_variables(root: &Path, variables: &Environment) -> anyhow::Result<()> {
    let mut all = read(root);
    all.retain(|name, _| name.starts_with("QUIPU_TEST_") || name == "PYTHONPATH");
    all.extend(variables.clone());
    write(root, &all)
}

/// Starts this program again without the variables that `cargo run` has taken from the file, if it has any.
///
/// Otherwise the set-up would take them for the user's choice, and they would override the file after its update.
pub(crate) fn restart_without_variables(root: &Path) -> io::Result<()> {
    let mut inherited = read(root);
    inherited.retain(|name, value| env::var(name).is_ok_and(|present| present == *value));
    if inherited.is_empty() {
        return Ok(());
    }
    let mut xtask = Command::new(env::current_exe()?);
    for name in inherited.keys() {
        xtask.env_remove(name);
    }
    Err(xtask.args(env::args_os().skip(1)).exec())
}
