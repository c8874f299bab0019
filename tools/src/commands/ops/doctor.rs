//! `doctor`: checks a node's configuration and environment, and suggests a fix for each problem.
//!
//! It is safe to run on a running node. Its only write to the node's disk is a small unnamed file for measuring fsync
//! latency. A failed check skips only the checks that depend on it.

mod abandoned;
mod archive;
mod cgroup;
mod change;
mod disk;
mod host;
mod hosted;
mod links;
mod operations;
mod owners;
mod peers;
mod shards;
mod tasks;

use std::path::{Path, PathBuf};

use clap::Args;
use quipu_node::passphrase::PassphraseArgs;
use quipu_node::start;
use serde_json::{Value, json};

use crate::args::{GlobalArgs, IdentityArgs, path_parser};
use crate::error::{CliError, UPGRADE_HINT};
use crate::output::{Output, unoptimised};
use crate::session::ledgers::shard_dirs;

/// Check a node's configuration, disk, archive, limits, clock, peers and links, and suggest fixes.
#[derive(Args, Debug)]
pub(crate) struct Doctor {
    /// The node's directory; the node may be running or stopped. With the directory of a sharded development network,
    /// only compares its shards.
    #[arg(value_name = "DIR", value_parser = path_parser())]
    dir: PathBuf,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

/// The severity of a check's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DiagnosisStatus {
    Passed,
    /// The node can run, but with reduced performance or at risk of failing soon.
    Warning,
    /// The node cannot do its work.
    Failed,
}

/// The result of one check.
#[derive(Debug)]
struct Diagnosis {
    /// The name of the check.
    check: &'static str,
    status: DiagnosisStatus,
    detail: String,
    /// The suggested fix. Empty if the check passed.
    advice: String,
}

impl Diagnosis {
    fn passed(check: &'static str, detail: impl Into<String>) -> Self {
        Self::new(check, DiagnosisStatus::Passed, detail, "")
    }

    fn warning(check: &'static str, detail: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(check, DiagnosisStatus::Warning, detail, advice)
    }

    fn failed(check: &'static str, detail: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(check, DiagnosisStatus::Failed, detail, advice)
    }

    fn unoptimised(detail: impl Into<String>) -> Self {
        Self::warning("build", detail, unoptimised::ADVICE)
    }

    fn new(check: &'static str, status: DiagnosisStatus, detail: impl Into<String>, advice: impl Into<String>) -> Self {
        let detail: String = detail.into();
        let advice: String = advice.into();
        Self {
            check,
            status,
            // Parse errors that quote a line of a file end with a blank line.
            detail: detail.trim_end().to_owned(),
            advice,
        }
    }

    fn json(&self) -> Value {
        let advice = (!self.advice.is_empty()).then_some(&self.advice);
        json!({"check": self.check, "verdict": self.status.name(), "detail": self.detail, "hint": advice})
    }

    fn text(&self) -> String {
        let detail = self.detail.replace('\n', &format!("\n{:<25}", ""));
        let line = format!("{:<9} {:<14} {detail}", self.status.name(), self.check);
        if self.advice.is_empty() {
            return line;
        }
        format!("{line}\n{:<24} to do: {}", "", self.advice)
    }
}

impl DiagnosisStatus {
    const fn name(self) -> &'static str {
        match self {
            Self::Passed => "fine",
            Self::Warning => "doubtful",
            Self::Failed => "wrong",
        }
    }
}

impl Doctor {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        output.warn_all(self.passphrase.warning());
        let mut diagnoses = self.run_checks(global, self.passphrase.read(false)?.as_deref())?;
        diagnoses.extend(unoptimised::this_program().map(Diagnosis::unoptimised));
        let failed = diagnoses.iter().filter(|diagnosis| diagnosis.status == DiagnosisStatus::Failed).count();
        let lines: Vec<String> = diagnoses.iter().map(Diagnosis::text).collect();
        let checks: Vec<Value> = diagnoses.iter().map(Diagnosis::json).collect();
        output.data(&json!({"ok": failed == 0, "checks": checks}), lines.join("\n"))?;
        if failed == 0 {
            return Ok(());
        }
        if let Some(store) = diagnoses.iter().find(|diagnosis| diagnosis.advice == UPGRADE_HINT) {
            return Err(CliError::upgrade_needed(&store.detail));
        }
        let text = format!("{failed} of {} checks failed", diagnoses.len());
        Err(CliError::general("not_well", text).hint("each failed check suggests a fix"))
    }

    fn run_checks(&self, global: &GlobalArgs, passphrase: Option<&str>) -> Result<Vec<Diagnosis>, CliError> {
        if !self.dir.is_dir() {
            let text = format!("{}: there is no such directory", self.dir.display());
            return Err(CliError::usage(text).hint("pass the directory created by `quipu-node init`"));
        }
        if !shard_dirs(&self.dir).is_empty() {
            return shards::check_development_network(&self.dir, global, &self.identity);
        }
        let prepared = start::prepare(&self.dir, passphrase);
        let mut diagnoses = vec![match &prepared {
            Ok(prepared) => {
                let network = prepared.genesis.name();
                let listen = prepared.config.listen;
                let tunnels = prepared.extra.tcp.listen().map(|address| format!(", and for tunnels on TCP {address}"));
                let detail =
                    format!("a node of network '{network}', listens on {listen}{}", tunnels.unwrap_or_default());
                Diagnosis::passed("configuration", detail)
            }
            Err(error) => {
                Diagnosis::failed("configuration", error.to_string(), "fix this first, then run `quipu doctor` again")
            }
        }];
        for warning in prepared.iter().flat_map(start::PreparedNode::warnings) {
            diagnoses.push(Diagnosis::warning("settings", warning, "see docs/configuration.md"));
        }
        let running = is_running(&self.dir);
        diagnoses.push(owners::run_check(&self.dir, prepared.as_ref().ok(), running));
        diagnoses.extend(host::run_checks(prepared.as_ref().ok(), &self.dir.join(start::LOCK_FILE)));
        if let Ok(prepared) = &prepared {
            prepared.extra.tcp.routes().install_beside_others();
            let key = peers::node_key(prepared, passphrase, global)?;
            diagnoses.extend(archive::run_check(prepared, &key, running));
            diagnoses.extend(running.then(|| tasks::run_checks(prepared)).into_iter().flatten());
            diagnoses.extend(disk::run_checks(prepared, key.public(), running));
            diagnoses.extend(peers::run_checks(prepared, key, running, global, &self.identity)?);
        }
        Ok(diagnoses)
    }
}

/// Whether a process holds the lock on the node directory.
fn is_running(dir: &Path) -> bool {
    let lock = std::fs::File::open(dir.join(start::LOCK_FILE));
    // If the lock is free, it is released again immediately.
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(std::fs::TryLockError::WouldBlock)))
}
