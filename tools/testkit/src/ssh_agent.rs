//! A private OpenSSH agent, and a SoftHSM token behind it.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::process::must;
use crate::{Process, find_program, skip};

/// An `ssh-agent` on a socket in its own temporary directory. It declines every confirmation, and is killed on drop.
/// The methods panic if a program fails.
pub struct SshAgent {
    process: Process,
    dir: PathBuf,
}

impl SshAgent {
    /// The token's PIN, and the answer to every prompt of `ssh-add`.
    pub const PIN: &str = "123456";
    /// Environment variable with the folder into which `cargo xtask` has installed the three files below.
    pub const PKCS11_TOOLS: &str = "QUIPU_TEST_PKCS11_TOOLS";
    /// An agent of OpenSSH 10.1 or later. Earlier ones cannot use Ed25519 keys over PKCS#11.
    pub const PKCS11_AGENT: &str = "openssh/bin/ssh-agent";
    /// SoftHSM's PKCS#11 module.
    pub const SOFTHSM_MODULE: &str = "softhsm/usr/lib/softhsm/libsofthsm2.so";
    /// The program that manages SoftHSM's tokens.
    pub const SOFTHSM_UTIL: &str = "softhsm/usr/bin/softhsm2-util";

    /// Starts an agent without keys. If OpenSSH is not installed, it calls [`skip`] and returns `None`.
    #[must_use]
    pub fn start() -> Option<Self> {
        let Some(program) = find_program("ssh-agent") else {
            skip("ssh-agent is not installed");
            return None;
        };
        Some(Self::spawn(Command::new(program)))
    }

    /// Starts an agent whose keys are in a SoftHSM token, and writes one public key to each of `public_files`. Without
    /// [`Self::PKCS11_TOOLS`], it calls [`skip`] and returns `None`.
    #[must_use]
    pub fn start_with_token(public_files: &[PathBuf]) -> Option<Self> {
        let Some(tools) = std::env::var_os(Self::PKCS11_TOOLS).map(PathBuf::from) else {
            skip("OpenSSH 10.1 or SoftHSM is missing; `cargo xtask test --full` installs them with micromamba and apt");
            return None;
        };
        let module = must("find SoftHSM", tools.join(Self::SOFTHSM_MODULE).canonicalize());
        let mut program = Command::new(tools.join(Self::PKCS11_AGENT));
        program.arg("-P").arg(&module);
        let agent = Self::spawn(program);
        let settings = format!("directories.tokendir = {}\n", agent.dir.display());
        must("configure SoftHSM", fs::write(agent.dir.join("softhsm.conf"), settings));
        let manage = |line: &str| {
            let mut util = Command::new(tools.join(Self::SOFTHSM_UTIL));
            util.arg("--module").arg(&module).args(["--pin", Self::PIN]);
            agent.run(util.args(line.split(' ')));
        };
        manage("--init-token --free --label quipu --so-pin 654321");
        for id in 0..public_files.len() {
            agent.run(Command::new("openssl").args(["genpkey", "-algorithm", "ed25519", "-out", "key"]));
            manage(&format!("--import key --token quipu --label key{id} --id {id:02}"));
            must("delete a key", fs::remove_file(agent.dir.join("key")));
        }
        agent.ssh_add(&["-s", &module.to_string_lossy()]);
        for (file, line) in public_files.iter().zip(agent.ssh_add(&["-L"]).lines()) {
            must("write a public key", fs::write(file, line));
        }
        Some(agent)
    }

    fn spawn(mut program: Command) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let dir = loop {
            let number = STARTED.fetch_add(1, Ordering::Relaxed);
            let dir = std::env::temp_dir().join(format!("quipu-agent-{}-{number}", std::process::id()));
            if !dir.exists() {
                break dir;
            }
        };
        must("create a directory", fs::DirBuilder::new().mode(0o700).create(&dir));
        let askpass = dir.join("askpass");
        let written = fs::write(&askpass, format!("#!/bin/sh\necho {}\n", Self::PIN))
            .and_then(|()| fs::set_permissions(&askpass, fs::Permissions::from_mode(0o700)));
        must("write a script", written);
        isolate(&mut program, &dir).args(["-D", "-a"]).arg(dir.join("socket"));
        let process = Process::spawn(program, &dir.join("agent.log"));
        let agent = Self { process, dir };
        let listens = || UnixStream::connect(agent.socket()).is_ok();
        agent.process.wait_until("the agent listens", listens);
        agent
    }

    /// The value for `SSH_AUTH_SOCK`.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    /// Generates a key that only the agent holds, and writes its public key. `algorithm` is as for `ssh-keygen -t`.
    pub fn add_key(&self, public_file: &Path, algorithm: &str) {
        self.add_key_with(public_file, algorithm, &[]);
    }

    /// Like [`Self::add_key`], with options for `ssh-add`.
    pub fn add_key_with(&self, public_file: &Path, algorithm: &str, options: &[&str]) {
        self.run(Command::new("ssh-keygen").args(["-t", algorithm, "-N", "", "-C", "test", "-f", "key"]));
        self.ssh_add(&[options, &["key"]].concat());
        must("delete a key", fs::remove_file(self.dir.join("key")));
        must("write a public key", fs::copy(self.dir.join("key.pub"), public_file));
    }

    /// Generates an Ed25519 key that the agent holds only with its certificate, and writes both public files.
    pub fn add_certified_key(&self, public_file: &Path, certificate_file: &Path) {
        self.run(Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-f", "certified"]));
        self.run(Command::new("ssh-keygen").args(["-s", "certified", "-I", "test", "certified.pub"]));
        self.ssh_add(&["certified"]);
        self.ssh_add(&["-d", "-k", "certified"]);
        must("delete a key", fs::remove_file(self.dir.join("certified")));
        for (name, file) in [("certified.pub", public_file), ("certified-cert.pub", certificate_file)] {
            must("write a public key", fs::copy(self.dir.join(name), file));
        }
    }

    /// Runs `ssh-add` on this agent, and returns its output.
    pub fn ssh_add(&self, arguments: &[&str]) -> String {
        self.run(Command::new("ssh-add").args(arguments))
    }

    fn run(&self, command: &mut Command) -> String {
        let output = must("run a program", isolate(command, &self.dir).output());
        assert!(output.status.success(), "{command:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

/// Keeps a program away from the user's own agent, tokens and terminal.
fn isolate<'a>(command: &'a mut Command, dir: &Path) -> &'a mut Command {
    command
        .current_dir(dir)
        .stdin(Stdio::null())
        .env("SSH_AUTH_SOCK", dir.join("socket"))
        .env("SSH_ASKPASS", dir.join("askpass"))
        .env("SSH_ASKPASS_REQUIRE", "force")
        .env("SOFTHSM2_CONF", dir.join("softhsm.conf"))
}

impl Drop for SshAgent {
    fn drop(&mut self) {
        let _best_effort = fs::remove_dir_all(&self.dir);
    }
}
