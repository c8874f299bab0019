//! `cargo xtask test --changed`: the tests of the packages that differ from a commit, and of those that depend on them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use cargo_metadata::{MetadataCommand, Package};

use super::{Binaries, Suite};
use crate::{command, setup};

/// Runs the tests that a change since `commit` can affect.
pub(crate) fn run(root: &Path, commit: &str) -> anyhow::Result<()> {
    let workspace = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let filter = filter(&changed_files(root, commit)?, root, &workspace.packages);
    ensure!(setup::nextest().is_some(), "--changed needs nextest; run `cargo install --locked cargo-nextest`");
    let mut suite = Suite::new(root, false)?;
    suite.build()?;
    suite.run_tests("tests", suite.test_runner(Binaries::All, &["--filterset", &filter], None))?;
    suite.finish("only the tests of changed packages; `cargo xtask test` adds the linters, the manual and the demo")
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

/// Returns nextest's filter for the packages that contain `files`, and for all that depend on those.
fn filter(files: &[String], root: &Path, packages: &[Package]) -> String {
    let filters = BTreeSet::from_iter(files.iter().map(|file| {
        let path = root.join(file);
        let contains = |package: &&Package| package.manifest_path.parent().is_some_and(|dir| path.starts_with(dir));
        match packages.iter().filter(contains).max_by_key(|package| package.manifest_path.iter().count()) {
            Some(innermost) => format!("rdeps(={})", innermost.name),
            // Any package may depend on a file that belongs to none, such as the lock file or a page of the manual.
            None => "all()".to_owned(),
        }
    }));
    Vec::from_iter(filters).join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_selects_its_innermost_package_with_the_dependent_ones_or_else_all() {
        let root = crate::workspace_root().unwrap();
        let packages = MetadataCommand::new().current_dir(&root).no_deps().exec().unwrap().packages;
        for (files, expected) in [
            ("ledger/archive/src/lib.rs ledger/archive/Cargo.toml", "rdeps(=quipu-archive)"),
            ("node/src/api/http.rs node/client/src/a.rs", "rdeps(=quipu-client) | rdeps(=quipu-node)"),
            ("Cargo.lock nodes/a.rs", "all()"),
        ] {
            assert_eq!(filter(&Vec::from_iter(files.split(' ').map(str::to_owned)), &root, &packages), expected);
        }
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
