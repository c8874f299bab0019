//! Check that every dependency is built with one set of features, and so is compiled once.
//!
//! A feature that only tests ask for makes cargo compile the dependency again, and everything above it. So does a
//! feature that only `quipu` asks for, because `cargo install` builds the two programs one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::command;

/// The `cargo tree` edges of the programs, and of the programs with their tests. The second pair leaves out procedural
/// macros: if one of them used a package with the tests' features, that would hide the difference.
const EDGES: [(&str, &str); 2] =
    [("normal,build", "normal,build,dev"), ("normal,no-proc-macro", "normal,dev,no-proc-macro")];

/// Finds the dependencies that the tests, or an install of both programs, would compile a second time.
pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut again = BTreeMap::new();
    for (programs, with_tests) in EDGES {
        let pairs = [
            ("the tests", built(root, "--workspace", programs)?, built(root, "--workspace", with_tests)?),
            ("an install", built(root, "-pquipu-node", programs)?, built(root, "-pquipu-tools", programs)?),
        ];
        for (who, first, second) in pairs {
            let twice = built_twice(&first, &second);
            again.extend(twice.into_iter().map(|(package, more)| ((who, package), more)));
        }
    }
    // The programs do not use the test kit, and xtask uses it without tokio so that it starts soon.
    again.retain(|(_, package), _| !package.starts_with("quipu-testkit "));
    let problems = again.into_iter().map(|((who, package), more)| {
        format!(
            "Cargo.toml: {who} would compile `{package}` again, with the features {more}; enable them for the \
             programs too (`cargo tree -e features -i PACKAGE` shows who asks for them)"
        )
    });
    Ok(problems.collect())
}

/// Lists every package that cargo would build, as `NAME VERSION|FEATURES|`.
fn built(root: &Path, packages: &str, edges: &str) -> anyhow::Result<String> {
    command::cargo_tree(root, &[packages, "--edges", edges, "--format", "{p}|{f}|"])
}

/// Returns the packages whose features differ between two builds, with the features that the second build adds.
fn built_twice(programs: &str, with_tests: &str) -> BTreeMap<String, String> {
    let programs = packages(programs);
    let with_tests = packages(with_tests);
    let mut again = BTreeMap::new();
    for (package, features) in programs.difference(&with_tests) {
        let others = with_tests.difference(&programs).filter(|(name, _)| name == package);
        let more: BTreeSet<&str> = others.flat_map(|(_, more)| more.difference(features).copied()).collect();
        let more: Vec<&str> = more.into_iter().collect();
        again.insert((*package).to_owned(), more.join(", "));
    }
    again
}

/// Parses the output of [`built`]. A package appears once for each set of features that it is built with.
fn packages(tree: &str) -> BTreeSet<(&str, BTreeSet<&str>)> {
    let packages = tree.lines().filter_map(|line| {
        let (package, rest) = line.split_once('|')?;
        let (features, _) = rest.split_once('|')?;
        Some((package, features.split(',').collect()))
    });
    packages.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_that_only_tests_enable_is_reported() {
        let programs = "quipu v0.1.0 (/a)||\nserde v1.0.0|derive,std|\nsyn v2.0.0|full|\nsyn v2.0.0|| (*)\n";
        let more = format!("{programs}insta v1.0.0|json|\n");
        assert_eq!(built_twice(programs, &more), BTreeMap::new());
        let again = |from, to| built_twice(programs, &programs.replace(from, to)).into_iter().collect::<Vec<_>>();
        let named = |package: &str, features: &str| vec![(package.to_owned(), features.to_owned())];
        assert_eq!(again("derive,std", "derive,rc,std"), named("serde v1.0.0", "rc"));
        assert_eq!(again("||", "|fold|").last(), named("syn v2.0.0", "fold").last());
    }
}
