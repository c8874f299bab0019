//! `cargo xtask tidy`: the few checks of the repository that rustfmt, clippy and cargo-deny cannot express.
//!
//! Prefer a setting in `Cargo.toml`, `clippy.toml` or `deny.toml` to a new check here.

mod dependencies;
mod features;
mod full_tier;
mod layers;
mod machine_paths;
mod packed_tuples;
mod pinned_actions;
mod tls_provider;
mod views;

use std::path::Path;

use anyhow::ensure;

/// Checks the checkout at the given path, and returns one message for each problem.
type Check = fn(&Path) -> anyhow::Result<Vec<String>>;

const CHECKS: &[Check] = &[
    machine_paths::check,
    features::check,
    dependencies::check,
    layers::check,
    views::check,
    full_tier::check,
    packed_tuples::check,
    tls_provider::check,
    pinned_actions::check,
];

/// Runs every check and prints the problems. Fails if there are any.
pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    let mut problems = Vec::new();
    for check in CHECKS {
        problems.extend(check(root)?);
    }
    problems.iter().for_each(|problem| println!("{problem}"));
    ensure!(problems.is_empty(), "found {} problems; see above", problems.len());
    println!("no findings");
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_repository_is_tidy() {
        super::run(&crate::workspace_root().unwrap()).unwrap();
    }
}
