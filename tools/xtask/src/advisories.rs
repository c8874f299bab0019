//! `cargo xtask advisories`: looks up the dependencies that a release ships in the public databases of vulnerabilities.
//!
//! It is in neither test tier, because it needs the internet, and its verdict changes without a commit.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use crate::{command, setup};

/// The TypeScript client, whose libraries are also in the receipt page, and the diagrams of the manual's site.
const NPM_PACKAGES: [&str; 2] = ["tools/clients/typescript", "tools/book"];
const PYTHON_PACKAGE: &str = "tools/clients/python";

/// `cargo xtask advisories`.
pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    let target = setup::target_directory(root)?;
    let mut scans = vec![("Cargo.lock", cargo_deny(root, &target))];
    scans.extend(NPM_PACKAGES.map(|folder| (folder, npm_audit(&root.join(folder)))));
    scans.push((PYTHON_PACKAGE, pip_audit(&root.join(PYTHON_PACKAGE))));
    run_scans(scans)
}

/// Runs every scan, so that one finding does not hide the others. A scan that cannot run has failed.
fn run_scans(scans: Vec<(&str, Command)>) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    for (subject, mut scan) in scans {
        println!("\n== {subject}");
        if let Err(error) = command::run(&mut scan) {
            println!("   {error:#}");
            failed.push(subject);
        }
    }
    ensure!(
        failed.is_empty(),
        "the check failed for {}; see above, and \"Advisories\" in docs/contributing.md",
        failed.join(", ")
    );
    Ok(())
}

fn cargo_deny(root: &Path, target: &Path) -> Command {
    let mut deny = Command::new(setup::downloads::cargo_deny(target).unwrap_or_else(|| "cargo-deny".into()));
    deny.args(["--locked", "check", "advisories"]).current_dir(root);
    deny
}

fn npm_audit(package: &Path) -> Command {
    let mut npm = Command::new("npm");
    npm.args(["audit", "--omit=dev", "--package-lock-only"]).current_dir(package);
    npm
}

/// The package has no lock file, so this checks the versions that pip would install today.
fn pip_audit(package: &Path) -> Command {
    let mut audit = Command::new("pip-audit");
    audit.args(["--strict", "."]).current_dir(package);
    audit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scan_runs_and_a_missing_scanner_is_a_failure() {
        let scans = |programs: &[&'static str]| Vec::from_iter(programs.iter().map(|name| (*name, Command::new(name))));
        run_scans(scans(&["true"])).unwrap();
        let error = run_scans(scans(&["false", "true", "no-such-scanner"])).unwrap_err().to_string();
        assert!(error.contains("for false, no-such-scanner;"), "{error}");
    }

    mod full_tier {
        use std::fs;

        use quipu_testkit::ScriptedServer;

        use super::*;

        /// Where cargo-deny 0.19 keeps its clone of the RustSec database, if `CARGO_HOME` is `cargo`.
        const DATABASE: &str = "cargo/advisory-dbs/advisory-db-3157b0e258782691";
        /// A project that depends on version 1.0.0 of the crate `leaky`, from a local stand-in for crates.io.
        const PROJECT: [(&str, &str); 6] = [
            ("Cargo.toml", "package = { name = 'app', version = '1.0.0' }\ndependencies.leaky = '1'"),
            ("src/lib.rs", ""),
            (".cargo/config.toml", "[source]\ncrates-io.replace-with = 'local'\nlocal.directory = 'vendor'"),
            ("vendor/leaky/Cargo.toml", "package = { name = 'leaky', version = '1.0.0' }"),
            ("vendor/leaky/src/lib.rs", ""),
            ("vendor/leaky/.cargo-checksum.json", r#"{"files": {}}"#),
        ];

        #[test]
        #[ignore = "full tier: no room in CI"]
        fn our_settings_refuse_a_crate_with_an_advisory() {
            let root = crate::workspace_root().unwrap();
            let target = setup::target_directory(&root).unwrap();
            if setup::downloads::cargo_deny(&target).is_none() {
                return quipu_testkit::skip("cargo-deny is not installed");
            }
            let project = tempfile::tempdir().unwrap();
            let write = |name: &str, text: &str| {
                let path = project.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            };
            for (name, text) in PROJECT {
                write(name, text);
            }
            fs::copy(root.join("deny.toml"), project.path().join("deny.toml")).unwrap();
            let script = format!(
                "cargo generate-lockfile --offline && git init --quiet {DATABASE} && git -C {DATABASE} \
                 -c user.name=a -c user.email=a@example.org commit --quiet --allow-empty -m one"
            );
            let mut shell = Command::new("sh");
            command::run(shell.args(["-c", &script]).env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(&project))
                .unwrap();

            for (patched, passes) in [(">= 1", true), (">= 2", false)] {
                let advisory = format!(
                    "```toml\n[advisory]\nid = 'RUSTSEC-2020-0001'\npackage = 'leaky'\ndate = '2020-01-01'\n\
                     [versions]\npatched = ['{patched}']\n```\n# A test\n\nIt leaks.\n"
                );
                write(&format!("{DATABASE}/crates/leaky/RUSTSEC-2020-0001.md"), &advisory);
                let mut deny = cargo_deny(project.path(), &target);
                deny.arg("--disable-fetch").env("CARGO_HOME", project.path().join("cargo"));
                assert_eq!(command::succeeds(&mut deny).unwrap(), passes, "patched in {patched}");
            }
        }

        #[test]
        #[ignore = "full tier: no room in CI"]
        fn npm_fails_for_a_shipped_library_and_without_an_answer() {
            if !quipu_testkit::can_run("npm", &["--version"], "npm is not installed") {
                return;
            }
            let client = crate::workspace_root().unwrap().join(NPM_PACKAGES[0]);
            let cache = tempfile::tempdir().unwrap();
            for (status, library, passes) in
                [(200, "unused", true), (200, "esbuild", true), (200, "smol-toml", false), (503, "unused", false)]
            {
                let advisory = serde_json::json!({"id": 1, "severity": "low", "vulnerable_versions": "*"});
                let body = serde_json::json!({library: [advisory]}).to_string();
                let registry = ScriptedServer::start(move |_, head| {
                    let status = if head.starts_with("POST ") { status } else { 404 };
                    Some(ScriptedServer::answer(status, "", &body))
                });
                let mut npm = npm_audit(&client);
                npm.args(["--no-update-notifier", "--registry", &registry.unwrap().endpoint, "--cache"]);
                assert_eq!(command::succeeds(npm.arg(cache.path())).unwrap(), passes, "{status} {library}");
            }
        }
    }
}
