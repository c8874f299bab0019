//! The Helm chart, the compose file and the image's health check, tested without a container engine.

mod api_server;
mod full_tier;
mod pod;
mod scripts;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::run::{node_program, said};

const HEALTH_CHECK: &str = include_str!("../../../node/packaging/docker/health.sh");

#[test]
fn the_health_check_follows_the_configuration_of_the_containers_node() {
    let dir = tempfile::tempdir().unwrap();
    let check = |command: &str, expected: &str| {
        fs::write(dir.path().join("cmdline"), command.replace(' ', "\0")).unwrap();
        let script = format!("curl() {{ echo \"$@\"; }}\n{HEALTH_CHECK}");
        let output = stdout(tool(dir.path(), "sh").args(["-c", &script, "sh", "cmdline"]));
        assert!(output.contains(expected), "{command}: {output} lacks {expected}");
    };
    let init = "init --dir n --name n --address 127.0.0.1:7402".split(' ');
    stdout(Command::new(node_program()).current_dir(&dir).args(init));
    check("docker-init -- quipu-node run --dir n", "http://127.0.0.1:7502/livez");
    check("quipu-node witness --dir n", "not checked");
    for (config, expected) in [
        ("operations.listen = '[::]:9' # all", "http://127.0.0.1:9/livez"),
        ("[operations]\nlisten='[::1]:9'\n[operations.tls]", "https://[::1]:9/"),
        ("[operations]\n[http]\nlisten = '127.0.0.1:9'", "not checked"),
    ] {
        fs::write(dir.path().join("n/node.toml"), config).unwrap();
        check("quipu-node run --dir=n --log info", expected);
    }
}

fn chart() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/packaging/helm/quipu")
}

/// Whether all `programs` are installed. If not, the test counts as skipped.
fn are_installed(programs: &[&str]) -> bool {
    let missing = programs.iter().find(|name| quipu_testkit::find_program(name).is_none());
    missing.inspect(|name| quipu_testkit::skip(&format!("no {name}"))).is_none()
}

/// A command that runs in `dir`, and inherits no kubeconfig, proxy or other setting of the user.
fn tool(dir: &Path, program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).env_clear().env("PATH", quipu_testkit::search_path());
    command.env("HOME", dir).env("KUBECONFIG", dir.join("kubeconfig"));
    command
}

/// The output of a command that must succeed.
#[track_caller]
fn stdout(command: &mut Command) -> String {
    said(command).expect(0).out
}

/// The elements of an array, or none if it is omitted.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Whether `object` has all labels of `selector`.
fn selects(selector: &Value, object: &Value) -> bool {
    let mut labels = selector.as_object().unwrap().iter();
    labels.all(|(name, value)| object["metadata"]["labels"][name] == *value)
}

/// Writes a self-signed `tls.crt` and its `tls.key` into `dir`.
fn create_certificate(dir: &Path, names: &str) {
    let line =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout tls.key -out tls.crt";
    stdout(
        tool(dir, "openssl")
            .args(line.split(' '))
            .args(["-addext", "basicConstraints=CA:FALSE"])
            .args(["-addext", &format!("subjectAltName={names}")]),
    );
}
