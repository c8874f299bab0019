//! Tests the signature on a release's checksums, with the release workflow's own step and the manual's own commands.

use std::fs;
use std::process::Command;

/// The lines of `file` after the one that ends with `start`, up to the first that begins with `end`.
fn script(file: &str, start: &str, end: &str) -> String {
    let text = fs::read_to_string(crate::workspace_root().unwrap().join(file)).unwrap();
    let (_, rest) = text.split_once(&format!("{start}\n")).unwrap();
    let lines = rest.lines().map(str::trim).take_while(|line| !line.starts_with(end));
    Vec::from_iter(lines).join("\n")
}

#[test]
fn the_manual_accepts_only_what_the_workflow_has_signed() {
    if quipu_testkit::find_program("ssh-keygen").is_none() {
        return quipu_testkit::skip("ssh-keygen is not installed");
    }
    let sign = script(".github/workflows/release.yml", "secrets.RELEASE_SIGNING_KEY }}\n        run: |", "- ");
    let verify = script("docs/install.md", "release.pub`:\n\n```sh", "```");
    let folder = tempfile::tempdir().unwrap();
    let passes = |script: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-c", script]).current_dir(&folder).env_remove("SSH_AUTH_SOCK");
        crate::command::succeeds(&mut bash).unwrap()
    };
    // GitHub runs a step with `bash -e`. A reader's shell has no such option.
    let signs_with = |key: &str| passes(&format!("set -e; KEY={key}\n{sign}"));
    let verifies_after = |change: &str| passes(&format!("cd dist && {change} || exit\n{verify}"));
    assert!(passes(
        "mkdir dist && ssh-keygen -q -t ed25519 -N '' -f release && ssh-keygen -q -t ed25519 -N '' -f other \
         && cp release.pub dist && cd dist && echo one > file && sha256sum file > SHA256SUMS"
    ));

    assert!(signs_with(""), "a repository without a key still makes releases");
    assert!(!verifies_after("true"));
    assert!(!signs_with("not-a-key"));
    assert!(signs_with("$(cat release)"));
    assert!(verifies_after("true"));
    assert!(!verifies_after("cp ../other.pub release.pub"));
    assert!(verifies_after("cp ../release.pub ."));
    assert!(!verifies_after("echo two > file"));
    assert!(!verifies_after("sha256sum file > SHA256SUMS"));
}
