//! Check that a crate does not pull in a package that its users must not have to build.
//!
//! `deny.toml` cannot express this: cargo-deny sees one graph, with the features and the dev-dependencies of the whole
//! workspace.

use std::path::Path;

use crate::command;

/// A crate, and a package that it must not depend on outside its tests, directly or indirectly, with any feature.
const FORBIDDEN: [(&str, &str); 4] = [
    ("quipu-client", "rocksdb"),
    ("xtask", "rocksdb"),
    // `quipu-tools` depends on every library crate, so this covers them all.
    ("quipu-tools", "quipu-testkit"),
    ("quipu-tools", "quipu-fixtures"),
];

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let members = command::cargo_tree(root, &["--workspace", "--depth", "0"])?;
    let mut problems = Vec::new();
    for (member, package) in FORBIDDEN.into_iter().filter(|(member, _)| lists(&members, member)) {
        let tree = command::cargo_tree(root, &["--package", member, "--all-features", "--edges", "normal,build"])?;
        if lists(&tree, package) {
            problems.push(format!(
                "`{member}` must not depend on `{package}`; see `cargo tree -p {member} --all-features -i {package}`"
            ));
        }
    }
    Ok(problems)
}

fn lists(tree: &str, package: &str) -> bool {
    tree.lines().any(|line| line.split(' ').next() == Some(package))
}
