//! Runs ruff and mypy on Python files, and eslint and tsc on JavaScript and TypeScript files. The full tier also lints
//! the examples in other languages, and the GitHub workflows.
//!
//! Linters read tests too; type checkers read only source. The files in `tools/lint/excluded.txt` predate these checks,
//! and nothing is reported about them. The tools' settings are in `tools/lint`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

use crate::check::Outcome;
use crate::command;
use crate::setup::Environment;

const EXCLUDED: &str = include_str!("../../lint/excluded.txt");

/// Checks the Python files of the git checkout at `root`.
pub(crate) fn python(root: &Path, environment: &Environment) -> anyhow::Result<Outcome> {
    let tool = |arguments: &[&str]| tool(root, environment, "python3", arguments);
    if !succeeds_quietly(&mut tool(&["-c", "import ruff, mypy"])) {
        return Ok(Outcome::Skipped("ruff or mypy is not installed"));
    }
    let files = files(root, &["py", "pyi"])?;
    let settings = settings()?;
    let mut failed = Vec::new();
    let mut ruff = tool(&["-m", "ruff", "check", "--no-cache", "--config"]);
    if !files.is_empty() && !command::succeeds(ruff.arg(settings.join("ruff.toml")).args(&files))? {
        failed.push("ruff");
    }
    // One run for each folder, because scripts in different folders may have the same module name.
    let mut folders: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for file in files.iter().filter(|file| !is_test(file)) {
        folders.entry(Path::new(file).parent()).or_default().push(file);
    }
    for sources in folders.values() {
        let mut mypy = tool(&["-m", "mypy", "--config-file"]);
        if !command::succeeds(mypy.arg(settings.join("mypy.ini")).args(sources))? {
            failed.push("mypy");
        }
    }
    summarise(&files, failed)
}

/// Checks the JavaScript and TypeScript files of the git checkout at `root`.
pub(crate) fn javascript(root: &Path, environment: &Environment) -> anyhow::Result<Outcome> {
    let files = files(root, &["js", "mjs", "cjs", "jsx", "ts", "mts", "cts", "tsx"])?;
    let settings = settings()?;
    let tool = |name: &str| {
        let mut node = tool(root, environment, "node", &[]);
        node.arg(settings.join("node_modules/.bin").join(name));
        node
    };
    if !succeeds_quietly(tool("tsc").arg("--version")) {
        return Ok(Outcome::Skipped("Node.js or the packages of tools/lint are not installed"));
    }
    let mut failed = Vec::new();
    let mut eslint = tool("eslint");
    eslint.args(["--max-warnings", "0", "--config"]).arg(settings.join("eslint.config.js"));
    if !files.is_empty() && !command::succeeds(eslint.args(&files))? {
        failed.push("eslint");
    }
    let sources: Vec<_> = files.iter().filter(|file| !is_test(file)).collect();
    if !sources.is_empty() && !type_check(tool("tsc"), &settings, &sources)? {
        failed.push("tsc");
    }
    summarise(&files, failed)
}

/// The linters of the full tier: the folder and the extension of their files, their name, and a shell line that checks
/// the file `$1`. Each example is a program of its own. A test compiles those that need a generated client.
const FULL_TIER: [(&str, &str, &str, &str); 8] = [
    ("", "go", "gofmt", r#"gofmt "$1" | diff "$1" -"#),
    ("tools/clients/", "go", "go", r#"go vet "$1""#),
    ("tools/clients/", "java", "javac", r#"javac -Xlint:all -Werror --release 17 -d "$SCRATCH" "$1""#),
    ("", "java", "checkstyle", r#"checkstyle -c "$SETTINGS/checkstyle.xml" "$1""#),
    ("tools/clients/", "sh", "shellcheck", r#"shellcheck "$1""#),
    ("node/packaging/", "sh", "shellcheck", r#"shellcheck "$1""#),
    ("tools/xtask/src/hosts/", "sh", "shellcheck", r#"shellcheck --external-sources "$1""#),
    (".github/workflows/", "yml", "actionlint", r#"actionlint "$1""#),
];

/// Checks the Go and Java files, the workflows, and the shell scripts of the clients, the packaging and the guest.
pub(crate) fn examples_and_workflows(root: &Path, environment: &Environment) -> anyhow::Result<Outcome> {
    let scratch = tempfile::tempdir()?;
    let settings = settings()?;
    let shell = |line: &str, argument: &str| {
        let mut shell = tool(root, environment, "sh", &["-c", line, "sh", argument]);
        shell.env("SCRATCH", scratch.path()).env("SETTINGS", &settings);
        shell
    };
    let mut checked = Vec::new();
    let mut failed = Vec::new();
    let mut outcome = Outcome::Passed;
    for (folder, extension, name, line) in FULL_TIER {
        if !succeeds_quietly(&mut shell(r#"command -v "$1""#, name)) {
            outcome = Outcome::Skipped("a linter is not installed; run `cargo xtask setup --full`");
            continue;
        }
        for file in files(root, &[extension])?.into_iter().filter(|file| file.starts_with(folder)) {
            if !command::succeeds(&mut shell(line, &file))? {
                failed.push(name);
            }
            checked.extend((!checked.contains(&file)).then_some(file));
        }
    }
    summarise(&checked, failed).map(|_| outcome)
}

/// Runs tsc. It also checks imported files, so its errors in excluded files are dropped.
fn type_check(mut tsc: Command, settings: &Path, sources: &[&String]) -> anyhow::Result<bool> {
    let options = "--noEmit --strict --allowJs --checkJs --skipLibCheck --pretty false --target es2022 \
                   --module preserve --moduleResolution bundler --types node --typeRoots";
    tsc.args(options.split_whitespace()).arg(settings.join("node_modules/@types"));
    let output = tsc.args(sources).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    // An error is `FILE(LINE,COLUMN): ...`, followed by indented lines.
    let errors: Vec<&str> = text.lines().filter(|line| !line.starts_with(' ')).collect();
    let is_ours = |error: &&str| !error.split('(').next().is_some_and(is_excluded);
    let passes = output.status.success() || !errors.is_empty() && !errors.iter().any(is_ours);
    if !passes {
        errors.into_iter().filter(is_ours).for_each(|error| println!("{error}"));
        print!("{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(passes)
}

fn summarise(files: &[String], mut failed: Vec<&str>) -> anyhow::Result<Outcome> {
    failed.dedup();
    ensure!(failed.is_empty(), "{} found problems; see above", failed.join(" and "));
    println!("   files checked: {}", files.len());
    Ok(Outcome::Passed)
}

fn tool(root: &Path, environment: &Environment, program: &str, arguments: &[&str]) -> Command {
    let mut tool = Command::new(program);
    tool.args(arguments).current_dir(root).envs(environment);
    tool
}

fn succeeds_quietly(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn settings() -> anyhow::Result<PathBuf> {
    Ok(crate::workspace_root()?.join("tools/lint"))
}

/// The files with one of the extensions that are not excluded.
fn files(root: &Path, extensions: &[&str]) -> anyhow::Result<Vec<String>> {
    let mut files = command::git_files(root)?;
    files.retain(|file| file.rsplit_once('.').is_some_and(|(_, end)| extensions.contains(&end)) && !is_excluded(file));
    Ok(files)
}

fn is_excluded(file: &str) -> bool {
    EXCLUDED.lines().any(|line| line == file)
}

fn is_test(file: &str) -> bool {
    let (folders, name) = file.rsplit_once('/').unwrap_or(("", file));
    folders.split('/').any(|folder| ["test", "tests"].contains(&folder))
        || name.starts_with("test_")
        || name == "conftest.py"
        || ["_test.", ".test.", ".spec."].iter().any(|mark| name.contains(mark))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup;

    type Check = fn(&Path, &Environment) -> anyhow::Result<Outcome>;

    /// Checks a checkout with each case's files, and expects that exactly the named tools complain.
    fn expect(check: Check, cases: &[(&[(&str, &str)], &str)]) {
        let target = setup::target_directory(&crate::workspace_root().unwrap()).unwrap();
        let environment = setup::interpreter_environment(&target);
        for (files, tools) in quipu_testkit::sample(cases, 3) {
            let root = tempfile::tempdir().unwrap();
            command::git(root.path(), &["init"]).unwrap();
            for (name, text) in *files {
                let path = root.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            match check(root.path(), &environment) {
                Ok(Outcome::Skipped(reason)) => return quipu_testkit::skip(reason),
                Ok(Outcome::Passed) => assert_eq!("", *tools),
                Err(error) => assert_eq!(error.to_string(), format!("{tools} found problems; see above")),
            }
        }
    }

    #[test]
    fn new_python_files_are_checked_and_excluded_ones_are_not() {
        let bad = "import os\n\n\ndef f(x):\n    return x\n";
        let old = ("tools/clients/python/quipu.py", bad);
        let importer = ("tools/clients/python/new.py", "import quipu\n\nquipu.f(1)\n");
        expect(
            python,
            &[
                (&[("a/new.py", bad)], "ruff and mypy"),
                (&[("a/test_new.py", bad), old, importer], "ruff"),
                (&[old], ""),
            ],
        );
    }

    #[test]
    fn new_javascript_files_are_checked_and_excluded_ones_are_not() {
        let bad = "const unused = 1;\nexport const f = (x) => x;\n";
        let old = ("node/explorer/api.js", bad);
        let importer = ("node/explorer/new.js", "import { f } from './api.js';\nf(1);\n");
        expect(
            javascript,
            &[
                (&[("a/new.ts", bad)], "eslint and tsc"),
                (&[("a/new.js", bad)], "eslint and tsc"),
                (&[("a/new.test.js", bad), old, importer], "eslint"),
                (&[old], ""),
            ],
        );
    }

    mod full_tier {
        use super::*;

        #[test]
        #[ignore = "full tier: needs Go, a JDK and their linters"]
        fn each_linter_of_the_examples_and_workflows_finds_its_fault() {
            if FULL_TIER.iter().any(|(_, _, name, _)| quipu_testkit::find_program(name).is_none()) {
                return quipu_testkit::skip("a linter of the full tier is not installed");
            }
            let files = [
                ("tools/clients/a.go", "package main\nfunc main() { x := 1; x = x }\n"),
                ("tools/clients/A.java", "import java.util.*;\nclass A { List raw; }\n"),
                ("tools/clients/a.sh", "#!/bin/sh\nls $1\n"),
                (".github/workflows/a.yml", "on: push\n"),
            ];
            let all = "gofmt and go and javac and checkstyle and shellcheck and actionlint";
            let good =
                [("tools/clients/a.go", "package main\n\nfunc main() {}\n"), ("tools/clients/A.java", "class A {}\n")];
            expect(examples_and_workflows, &[(&files, all), (&good, "")]);
        }
    }
}
