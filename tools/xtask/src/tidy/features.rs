//! Checks that every dependency is built with one set of features, and so is compiled once.
//!
//! A feature that only tests ask for makes cargo compile the dependency again, and everything above it. So does a
//! feature that only `quipu` asks for, because `cargo install` builds the two programs one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;

use anyhow::Context;

use super::crates::line_of;
use super::rule::Rule;
use super::source::Source;
use super::{Finding, read};
use crate::command;

/// What is compared. Without the second pair, a package that macros use with the same features would hide its change.
const EDGES: [(&str, &str); 2] = [
    ("normal,build", "normal,build,dev"),
    ("normal,no-proc-macro", "normal,dev,no-proc-macro"),
];

/// Finds the dependencies that the tests, or an install of both programs, would compile a second time.
pub(super) fn check(root: &Path) -> anyhow::Result<Vec<Finding>> {
    let manifest = Source::new("Cargo.toml", &read(root, "Cargo.toml")?);
    let mut again = BTreeMap::new();
    for (programs, with_tests) in EDGES {
        let pairs = [
            ("the tests", ("--workspace", programs), ("--workspace", with_tests)),
            ("an install", ("-pquipu-node", programs), ("-pquipu-tools", programs)),
        ];
        for (who, first, second) in pairs {
            let twice = built_twice(&built(root, first)?, &built(root, second)?);
            again.extend(twice.into_iter().map(|(package, more)| ((who, package), more)));
        }
    }
    let findings = again.into_iter().filter_map(|((who, package), more)| {
        let name = package.split(' ').next().unwrap_or_default();
        let what = format!("{who} would compile `{package}` again, with {more}");
        manifest.finding(line_of(&manifest, name), Rule::Features, what)
    });
    Ok(findings.collect())
}

/// Every package with its version and features, a line each. What cargo has to fetch for it, it says itself.
fn built(root: &Path, (packages, edges): (&str, &str)) -> anyhow::Result<String> {
    let mut tree = command::cargo(root, &[]);
    tree.args(["tree", "--locked", packages, "--edges", edges])
        .args(["--prefix", "none", "--format", "{p}|{f}|"])
        .stderr(Stdio::inherit());
    let output = tree.output().context("cannot start `cargo tree`")?;
    anyhow::ensure!(output.status.success(), "`{}` fails", command::shown(&tree));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The packages that tests have with other features than programs, and what they have more.
fn built_twice(programs: &str, with_tests: &str) -> BTreeMap<String, String> {
    let (programs, with_tests) = (packages(programs), packages(with_tests));
    let mut again = BTreeMap::new();
    for (package, features) in programs.difference(&with_tests) {
        let others = with_tests.difference(&programs).filter(|(name, _)| name == package);
        let more: BTreeSet<&str> = others
            .flat_map(|(_, more)| more.difference(features).copied())
            .collect();
        let more: Vec<&str> = more.into_iter().collect();
        again.insert((*package).to_owned(), more.join(", "));
    }
    again
}

/// A package is here once for each set of features that it is built with.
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
    fn what_tests_alone_ask_for_is_named() {
        let programs = "quipu v0.1.0 (/a)||\nserde v1.0.0|derive,std|\nsyn v2.0.0|full|\nsyn v2.0.0|| (*)\n";
        let more = format!("{programs}insta v1.0.0|json|\n");
        assert_eq!(built_twice(programs, &more), BTreeMap::new());
        let again = |from, to| {
            built_twice(programs, &programs.replace(from, to))
                .into_iter()
                .collect::<Vec<_>>()
        };
        let named = |package: &str, features: &str| vec![(package.to_owned(), features.to_owned())];
        assert_eq!(again("derive,std", "derive,rc,std"), named("serde v1.0.0", "rc"));
        assert_eq!(again("||", "|fold|").last(), named("syn v2.0.0", "fold").last());
    }
}
