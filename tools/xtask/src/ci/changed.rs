//! `cargo xtask test --changed`: the part of the quick tier that concerns the files which differ from a commit.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use cargo_metadata::{MetadataCommand, Package, Target};

use super::Suite;
use crate::check::Outcome;
use crate::setup::quick_rustc;
use crate::{command, lint, manual_test, setup, tidy};

/// The crates whose integration tests take minutes. Only those that a changed file names are run.
const LARGE: [&str; 3] = ["quipu-ledger", "quipu-node", "quipu-tools"];
/// Parts of a path that say nothing about its subject.
const STRUCTURAL: [&str; 7] = ["src", "tests", "it", "mod", "lib", "main", "commands"];
/// Cargo compiles a dependency again for each set of features. With these packages selected, the features are those of
/// the whole workspace. They have no library, and no target with the name of another package's, so none of them is built.
const FEATURE_SOURCES: [&str; 2] = ["quipu-tools", "xtask"];
/// A build of the workspace also turns these on.
const DEFAULT_FEATURES: &str = "--features=quipu-ledger/default,quipu-archive/default";

/// The one target that needs a feature which is off in the workspace. Only `cargo xtask api` builds it.
const OPTIONAL_EXAMPLE: &str = "list_api";

/// The files that differ from a commit, and the crates that they belong to.
struct Changes<'w> {
    files: Vec<String>,
    crates: Vec<&'w Package>,
    /// The names of the changed files and of their folders, within the [`LARGE`] crates.
    subjects: BTreeSet<String>,
}

/// Checks what has changed since `commit`, and says what it has left out.
pub(crate) fn run(root: &Path, commit: &str) -> anyhow::Result<()> {
    let workspace = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let changes = Changes::of(changed_files(root, commit)?, root, &workspace.packages);
    let mut suite = Suite::new(root, false)?;
    suite.check_format();
    if changes.has_ending(&[".py", "ruff.toml", "mypy.ini"]) {
        suite.check("Python lints and types", |suite| lint::python(root, &suite.environment));
    }
    if changes.has_ending(&[".js", ".mjs", ".ts", ".mts"]) {
        suite.check("JavaScript lints and types", |suite| lint::javascript(root, &suite.environment));
    }
    if changes.has_ending(&["Cargo.toml", "Cargo.lock", "deny.toml"]) {
        suite.check("licences, sources and direction of dependencies", Suite::supply_chain);
    }
    suite.check("conventions", |_| tidy::run(root).map(|()| Outcome::Passed));
    let mut pages = manual_test::pages(root)?;
    pages.retain(|page| changes.files.contains(page));
    if !pages.is_empty() || changes.crates.iter().any(|package| package.name == "quipu-tools") {
        command::run(&mut suite.compile("build", "--bin quipu --bin quipu-node"))?;
    }
    if !changes.crates.is_empty() {
        suite.check_crates(&changes)?;
    }
    let programs = suite.output_folder().join("release");
    for page in pages {
        suite.check(&page, |_| manual_test::check(root, &page, &programs));
    }
    println!("\n== left out; `cargo xtask test` runs these too");
    changes.left_out(&workspace.packages).iter().for_each(|line| println!("   {line}"));
    suite.finish("changed files only")
}

/// Includes deleted files, and those that git does not track yet.
fn changed_files(root: &Path, commit: &str) -> anyhow::Result<Vec<String>> {
    let id = command::git(root, &["rev-parse", "--verify", "--end-of-options", &format!("{commit}^{{commit}}")]);
    let id =
        id.with_context(|| format!("`{commit}` is not a commit of this clone; give one such as HEAD~1 or main"))?;
    let git = |arguments: &[&str]| command::stdout(Command::new("git").args(arguments).current_dir(root));
    let list = git(&["diff", "--name-only", "--no-renames", "-z", &id])?
        + &git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
    let files = Vec::from_iter(list.split_terminator('\0').map(str::to_owned));
    ensure!(
        !files.is_empty(),
        "no file differs from {commit}, so nothing was checked; give an earlier commit, as in `--changed HEAD~1`"
    );
    Ok(files)
}

impl<'w> Changes<'w> {
    fn of(files: Vec<String>, root: &Path, packages: &'w [Package]) -> Self {
        let mut crates = Vec::new();
        let mut subjects = BTreeSet::new();
        for file in &files {
            let path = root.join(file);
            let within =
                |package: &'w Package| Some((package, path.strip_prefix(package.manifest_path.parent()?).ok()?));
            let innermost = packages.iter().filter_map(within).min_by_key(|(_, rest)| rest.iter().count());
            // The tests of xtask check the manual's links.
            let for_links = packages.iter().find(|package| package.name == "xtask" && file.ends_with(".md"));
            crates.extend(innermost.map(|(package, _)| package).into_iter().chain(for_links));
            if let Some((_, rest)) = innermost.filter(|(package, _)| LARGE.contains(&package.name.as_str())) {
                subjects.extend(rest.iter().filter_map(|part| subject(part.to_str()?)));
            }
        }
        crates.sort_by_key(|package| &package.name);
        crates.dedup_by_key(|package| &package.name);
        Self { files, crates, subjects }
    }

    fn has_ending(&self, endings: &[&str]) -> bool {
        (self.files.iter()).any(|file| endings.iter().any(|ending| file.ends_with(ending)))
    }

    /// Cargo's arguments for those targets of the changed crates that are `wanted`.
    fn targets(&self, wanted: impl Fn(&Target) -> bool) -> BTreeSet<String> {
        let targets = self.crates.iter().flat_map(|package| &package.targets);
        let targets = targets.filter(|target| wanted(target) && target.name != OPTIONAL_EXAMPLE);
        BTreeSet::from_iter(targets.filter_map(|target| match target.kind.first()?.to_string().as_str() {
            "lib" => Some("--lib".to_owned()),
            "custom-build" => None,
            kind => Some(format!("--{kind}={}", target.name)),
        }))
    }

    /// The tests to run, as a filter of nextest.
    fn filter(&self) -> String {
        let large = LARGE.map(|name| format!("package({name})")).join(" | ");
        let named = self.subjects.iter().map(|subject| format!(" | test(/(^|::|_){subject}/)"));
        format!("not (kind(test) & ({large})){}", String::from_iter(named))
    }

    fn left_out(&self, packages: &[Package]) -> Vec<String> {
        let names = |packages: Vec<&Package>| Vec::from_iter(packages.iter().map(|it| it.name.as_str())).join(", ");
        let others = names(packages.iter().filter(|it| !self.crates.contains(it)).collect());
        let large = names(self.crates.iter().copied().filter(|it| LARGE.contains(&it.name.as_str())).collect());
        let subjects = Vec::from_iter(self.subjects.iter().map(String::as_str)).join(", ");
        let lines = [
            (!others.is_empty()).then(|| format!("the build, lints and tests of {others}")),
            (!large.is_empty() && setup::nextest().is_some())
                .then(|| format!("the integration tests of {large}, except those whose name has one of: {subjects}")),
            Some(
                "the linters of languages without a change, the manual's other pages, the demo and Prometheus"
                    .to_owned(),
            ),
        ];
        lines.into_iter().flatten().collect()
    }
}

/// The word of a file's or a folder's name that tests are searched for: `rule` for `rules.rs`.
fn subject(name: &str) -> Option<String> {
    let stem = name.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').next()?;
    let singular = stem.strip_suffix("ies").or(stem.strip_suffix('s')).unwrap_or(stem);
    (!singular.is_empty() && !STRUCTURAL.contains(&stem)).then(|| singular.to_lowercase())
}

impl Suite<'_> {
    fn check_crates(&mut self, changes: &Changes<'_>) -> anyhow::Result<()> {
        let names = changes.crates.iter().map(|package| package.name.as_str());
        let packages = Vec::from_iter(names.chain(FEATURE_SOURCES).map(|name| format!("--package={name}")));
        let cargo = |suite: &Self, command: &str, targets: BTreeSet<String>| -> Command {
            let mut cargo = suite.compile_only(command);
            cargo.args(&packages).arg(DEFAULT_FEATURES).args(targets);
            cargo
        };
        let mut build = cargo(self, "test --no-run", changes.targets(|_| true));
        println!("\n$ {}", command::display(&build));
        let (is_built, output) = command::run_captured(&mut build)?;
        ensure!(is_built, "the build has failed; see above");
        self.check("Rust lints", |_| {
            ensure!(!quick_rustc::has_warnings(&output.join("\n")), "rustc or clippy has warnings; see above");
            Ok(Outcome::Passed)
        });
        if !changes.targets(|target| target.is_lib() && target.doctest).is_empty() {
            self.run_tests("examples in the API documentation", cargo(self, "test --doc", BTreeSet::new()))?;
        }
        let tests = changes.targets(|target| target.test);
        if tests.is_empty() {
            return Ok(());
        }
        let (command, options) = match setup::nextest() {
            Some(_) => ("nextest run", ["--no-tests=pass".to_owned(), format!("-E={}", changes.filter())]),
            None => ("test --no-fail-fast", ["--", "--test-threads=1"].map(str::to_owned)),
        };
        let mut runner = cargo(self, command, tests);
        runner.args(options);
        self.run_tests("tests", runner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_selects_its_innermost_crate_and_names_the_tests_of_a_large_one() {
        let root = crate::workspace_root().unwrap();
        let packages = MetadataCommand::new().current_dir(&root).no_deps().exec().unwrap().packages;
        let changes = |files: &str| Changes::of(files.split(' ').map(str::to_owned).collect(), &root, &packages);
        for (files, crates, subjects) in [
            ("ledger/archive/src/lib.rs", "quipu-archive", ""),
            ("node/src/api/http.rs node/client/src/a.rs", "quipu-client quipu-node", "api http"),
            ("tools/src/commands/data/rules.rs tools/tests/it/policies.rs", "quipu-tools", "data polic rule"),
            ("docs/rules.md", "xtask", ""),
            ("Cargo.lock nodes/a.rs", "", ""),
        ] {
            let changes = changes(files);
            let names = Vec::from_iter(changes.crates.iter().map(|package| package.name.as_str()));
            assert_eq!(names.join(" "), crates);
            assert_eq!(Vec::from_iter(changes.subjects).join(" "), subjects);
        }
        let node = changes("node/src/a.rs");
        let tests = Vec::from_iter(node.targets(|target| target.test));
        assert_eq!(tests, ["--bin=quipu-node", "--lib", "--test=cluster", "--test=it"]);
        let unchecked = &node.left_out(&packages)[0];
        assert!(unchecked.contains("quipu-gateway") && !unchecked.contains("quipu-node"), "{unchecked}");

        let (sources, others): (Vec<_>, Vec<_>) =
            packages.iter().partition(|it| FEATURE_SOURCES.contains(&it.name.as_str()));
        for target in sources.iter().flat_map(|package| &package.targets) {
            let mut namesakes = others.iter().flat_map(|package| &package.targets);
            let is_unique = namesakes.all(|other| (&other.name, &other.kind) != (&target.name, &target.kind));
            assert!(!target.is_lib() && (is_unique || target.is_custom_build()), "{}", target.name);
        }
    }

    #[test]
    fn a_selection_builds_every_package_with_the_features_of_the_workspace() {
        let root = crate::workspace_root().unwrap();
        let built = |selection: &[&str]| {
            let tree = command::cargo_tree(&root, &[selection, &["--format", "{p}|{f}|"]].concat()).unwrap();
            BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()))
        };
        let selected = built(&["-p", FEATURE_SOURCES[0], "-p", FEATURE_SOURCES[1], DEFAULT_FEATURES]);
        let different = &selected - &built(&["--workspace"]);
        assert!(different.is_empty(), "{different:?}");
    }

    #[test]
    fn changed_files_include_new_and_deleted_ones_and_none_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let shell = |line: &str| command::run(Command::new("sh").args(["-c", line]).current_dir(dir.path())).unwrap();
        shell("git init -q && touch a b && git add . && git -c user.name=a -c user.email=a@b commit -qm a");
        let error = |commit| changed_files(dir.path(), commit).unwrap_err().to_string();
        assert!(error("HEAD").contains("nothing was checked") && error("--cached").contains("is not a commit"));
        shell("git mv a c && touch 'd é'");
        assert_eq!(changed_files(dir.path(), "HEAD").unwrap(), ["a", "c", "d é"]);
    }
}
