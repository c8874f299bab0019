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

/// Whether the checkout has the file, or lies inside another that has it. Cargo reads both.
pub(crate) fn exists(root: &Path) -> bool {
    root.ancestors().any(|folder| folder.join(FILE).is_file())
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

/// Returns the file's variables that the user's own hide from plain cargo commands. `own` looks one of those up.
pub(super) fn hidden(root: &Path, own: impl Fn(&str) -> Option<String>) -> Environment {
    let mut hidden = read(root);
    hidden.retain(|name, value| own(name).is_some_and(|present| present != *value));
    hidden
}

/// Returns the names of the variables that `cargo run` has taken from the file, or from that of an enclosing checkout.
fn inherited(root: &Path, present: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let variables = root.ancestors().flat_map(read);
    variables.filter(|(name, value)| present(name).as_ref() == Some(value)).map(|(name, _)| name).collect()
}

/// Starts this program again without the [`inherited`] variables, if it has any.
///
/// Otherwise the set-up would take them for the user's choice, and they would override the file after its update.
pub(crate) fn restart_without_variables(root: &Path) -> io::Result<()> {
    let inherited = inherited(root, |name| env::var(name).ok());
    if inherited.is_empty() {
        return Ok(());
    }
    let mut xtask = Command::new(env::current_exe()?);
    for name in inherited {
        xtask.env_remove(name);
    }
    Err(xtask.args(env::args_os().skip(1)).exec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_variables_are_told_from_those_of_the_file_and_of_an_enclosing_checkout() {
        let outer = tempfile::tempdir().unwrap();
        let inner = outer.path().join("worktree");
        fs::create_dir_all(inner.join(".cargo")).unwrap();
        fs::create_dir(outer.path().join(".cargo")).unwrap();
        let variables = |pairs: [[&str; 2]; 2]| Environment::from(pairs.map(|pair| pair.map(str::to_owned).into()));
        write(outer.path(), &variables([["A", "ours"], ["B", "ours"]])).unwrap();
        let present = variables([["A", "ours"], ["B", "the user's"]]);
        let look_up = |name: &str| present.get(name).cloned();

        assert!(exists(&inner));
        assert_eq!(inherited(&inner, look_up), ["A"]);
        assert_eq!(Vec::from_iter(hidden(outer.path(), look_up).into_keys()), ["B"]);
    }
}
