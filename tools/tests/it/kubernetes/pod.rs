//! Fixture: runs a Pod's containers as local processes, with the volumes, user and probes that the kubelet gives them.
//!
//! Each container has its own mount namespace, so all paths are those of the chart. Pods share the machine's loopback
//! interface, so the wildcard address in commands and config maps is replaced by the pod's own address in 127.0.0.0/8.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_testkit::Process;
use serde_json::Value;

use super::{items, stdout, tool};
use crate::run::{CommandOutput, node_program, said, text};

/// A pod with this address runs unchanged, alone in a network namespace.
pub(super) const WILDCARD: &str = "0.0.0.0";

pub(super) struct Pod {
    pub(super) manifest: Value,
    pub(super) ip: String,
    dir: PathBuf,
    /// The container that was started last.
    process: Option<Process>,
}

impl Pod {
    /// A pod that is not started yet. The file `hosts` in `machine` stands in for the cluster's DNS.
    pub(super) fn new(machine: &Path, manifest: Value, ip: String) -> Self {
        assert_eq!(manifest["spec"]["enableServiceLinks"], false, "these variables are not emulated");
        let dir = machine.join(text(&manifest["metadata"]["name"]));
        fs::create_dir_all(dir.join("image")).unwrap();
        Self { manifest, ip, dir, process: None }
    }

    pub(super) fn name(&self) -> String {
        text(&self.manifest["metadata"]["name"])
    }

    pub(super) fn volume(&self, name: &str) -> PathBuf {
        self.dir.join("volumes").join(name)
    }

    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    fn container(&self) -> &Value {
        &self.manifest["spec"]["containers"][0]
    }

    /// The user, the group and the `fsGroup`.
    fn ids(&self) -> [String; 3] {
        let context = &self.manifest["spec"]["securityContext"];
        ["runAsUser", "runAsGroup", "fsGroup"].map(|id| context[id].as_u64().unwrap().to_string())
    }

    /// Sets up the volumes from the Secrets and config maps in `objects`, and starts the init container, if any.
    pub(super) fn initialise(&mut self, objects: &[Value]) {
        for volume in items(&self.manifest["spec"]["volumes"]) {
            let dir = self.volume(&text(&volume["name"]));
            let is_persistent = volume["persistentVolumeClaim"].is_object();
            if !is_persistent && dir.exists() {
                fs::remove_dir_all(&dir).unwrap();
            }
            fs::create_dir_all(dir.join(if is_persistent { "lost+found" } else { "" })).unwrap();
            self.apply_fs_group(&dir, "rw");
        }
        self.project(objects);
        let init = self.manifest["spec"]["initContainers"].get(0);
        self.process = init.map(|container| self.spawn(container));
    }

    /// Waits for the init container, and starts the main one.
    pub(super) fn run(&mut self) {
        assert!(self.process.as_ref().is_none_or(|init| init.wait_for_exit().success()));
        self.process = Some(self.spawn(self.container()));
    }

    /// Replaces the pod by a new one with the same persistent volumes.
    pub(super) fn recreate(&mut self, objects: &[Value]) {
        if let Some(process) = self.process.take().filter(|process| process.exit_status().is_none()) {
            process.stop();
        }
        self.initialise(objects);
        self.run();
    }

    /// Writes or updates Secrets and config maps as the kubelet does: each entry is a link through `..data` to a
    /// file that belongs to root, in a directory that the next update deletes.
    pub(super) fn project(&self, objects: &[Value]) {
        for volume in items(&self.manifest["spec"]["volumes"]) {
            let (kind, source, name) = match (volume.get("secret"), volume.get("configMap")) {
                (Some(source), _) => ("Secret", source, &source["secretName"]),
                (_, Some(source)) => ("ConfigMap", source, &source["name"]),
                _ => continue,
            };
            let Some(object) = objects.iter().find(|o| o["kind"] == kind && o["metadata"]["name"] == *name) else {
                assert_eq!(source["optional"], true, "the pod would wait for {name}");
                continue;
            };
            let dir = self.volume(&text(&volume["name"]));
            let old = fs::read_link(dir.join("..data"));
            let new = tempfile::Builder::new().prefix("..").tempdir_in(&dir).unwrap().keep();
            let entries = object["data"].as_object().unwrap();
            for (entry, value) in entries {
                let content = if kind == "Secret" {
                    stdout(tool(&dir, "sh").args(["-c", "echo $0 | base64 -d", &text(value)]))
                } else {
                    text(value).replace(WILDCARD, &self.ip)
                };
                let mode = source["defaultMode"].as_u64().unwrap().try_into().unwrap();
                fs::write(new.join(entry), content).unwrap();
                fs::set_permissions(new.join(entry), Permissions::from_mode(mode)).unwrap();
            }
            self.apply_fs_group(&new, "r");
            symlink(new.file_name().unwrap(), dir.join("..data_tmp")).unwrap();
            fs::rename(dir.join("..data_tmp"), dir.join("..data")).unwrap();
            for entry in entries.keys().filter(|entry| !dir.join(entry).is_symlink()) {
                symlink(Path::new("..data").join(entry), dir.join(entry)).unwrap();
            }
            if let Ok(old) = old {
                fs::remove_dir_all(dir.join(old)).unwrap();
            }
        }
    }

    /// Opens every file to the `fsGroup`. A storage driver may do that at each mount, whatever the pod's policy.
    fn apply_fs_group(&self, dir: &Path, access: &str) {
        let [.., group] = self.ids();
        let script = format!("chgrp -hR {group} . && chmod -R ug+{access} . && find . -type d -exec chmod g+xs {{}} +");
        stdout(tool(dir, "sh").args(["-c", &script]));
    }

    fn command(&self, program: &str, container: &Value) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", "/programs:/usr/sbin:/usr/bin");
        for variable in items(&container["env"]) {
            let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str();
            let value = field.map(|path| path.split('.').fold(&self.manifest, |value, name| &value[name]));
            command.env(text(&variable["name"]), text(value.unwrap_or(&variable["value"])));
        }
        command
    }

    fn spawn(&self, container: &Value) -> Process {
        let mut command = self.command("unshare", container);
        command.arg("--mount");
        if self.ip == WILDCARD {
            command.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
        }
        // A container's log has both output streams.
        command.args(["sh", "-c", concat!("exec >&2\n", include_str!("container.sh")), "container"]);
        command.arg(self.dir.join("image")).args(self.ids());
        command.arg(self.dir.with_file_name("hosts")).args(["/etc/hosts", "ro"]);
        for program in ["quipu", "quipu-node"] {
            command.arg(node_program().with_file_name(program)).args([&format!("/programs/{program}"), "ro"]);
        }
        for mount in items(&container["volumeMounts"]) {
            command.arg(self.volume(&text(&mount["name"]))).arg(text(&mount["mountPath"]));
            command.arg(if mount["readOnly"] == true { "ro" } else { "rw" });
        }
        let words = items(&container["command"]).chain(items(&container["args"]));
        command.arg("--").args(words.map(|word| text(word).replace(WILDCARD, &self.ip)));
        let log = self.dir.join(format!("{}.log", text(&container["name"])));
        fs::write(&log, "").unwrap();
        let process = Process::spawn(command, &log);
        // Until then, `exec` would enter the machine's own namespaces.
        let marker = format!("/proc/{}/root/programs/quipu", process.id());
        quipu_testkit::wait_until("the container starts", || {
            Path::new(&marker).exists() || process.exit_status().is_some()
        });
        process
    }

    /// Runs a script in the container's `/tmp`, like `kubectl exec`.
    pub(super) fn exec(&self, script: &str) -> CommandOutput {
        self.process().assert_running();
        let [user, group, _] = self.ids();
        let id = self.process().id().to_string();
        let mut command = self.command("nsenter", self.container());
        command.args(["--target", &id, "--mount", "--net", "--root", "--wd", "-S", &user, "-G", &group]);
        said(command.args(["sh", "-ec", &format!("cd /tmp\n{script}")]))
    }

    /// The container port with this name.
    pub(super) fn port(&self, name: &Value) -> &Value {
        items(&self.container()["ports"]).find(|port| port["name"] == *name).unwrap()
    }

    /// Sends a probe as the kubelet does: without a token or a check of the certificate, and with an IP as its host.
    pub(super) fn passes(&self, probe: &str) -> bool {
        let get = &self.container()[probe]["httpGet"];
        let timeout = &self.container()[probe]["timeoutSeconds"];
        let scheme = text(&get["scheme"]);
        let port = &self.port(&get["port"])["containerPort"];
        let path = text(&get["path"]);
        let url = format!("{scheme}://{}:{port}{path}", self.ip.replace(WILDCARD, "127.0.0.1"));
        self.exec(&format!("curl -fsk -m {timeout} -H 'Host: 192.0.2.7:{port}' {url}")).code == Some(0)
    }

    pub(super) fn wait_for(&self, probes: &[&str]) {
        for probe in probes {
            self.process().wait_until(&format!("{} passes its {probe}", self.name()), || self.passes(probe));
        }
    }
}
