//! Keeps `doctor`: looks at everything that a node rests on, and says what to do where something is amiss.
//!
//! Invariants: it changes nothing, but for a small file on the node's disk that it writes, measures and removes; a
//! running node goes on; one check that fails keeps none of the others from being made, unless they rest on it.

mod disk;
mod host;
mod peers;

use std::path::{Path, PathBuf};

use clap::Args;
use quipu_node::start;
use serde_json::{Value, json};

use crate::args::path_parser;
use crate::error::Failure;
use crate::output::Output;

/// Check a node's configuration, disk, limits, clock and peers, and suggest fixes.
#[derive(Args, Debug)]
pub(crate) struct Doctor {
    /// The node's directory; the node may be running or stopped.
    #[arg(value_name = "DIR", value_parser = path_parser())]
    dir: PathBuf,
    /// Passphrase of the node's key, if the key is encrypted.
    #[arg(long, env = "QUIPU_NODE_PASSPHRASE", hide_env_values = true)]
    passphrase: Option<String>,
}

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Fine,
    /// The node runs, but not as well as it could, or not for long.
    Doubtful,
    /// The node cannot do its work.
    Wrong,
}

/// What a check has found.
#[derive(Debug)]
struct Finding {
    /// What was looked at.
    check: &'static str,
    verdict: Verdict,
    said: String,
    /// What to do about it; empty where it is fine.
    advice: String,
}

impl Finding {
    fn fine(check: &'static str, said: impl Into<String>) -> Self {
        Self::of(check, Verdict::Fine, said, "")
    }

    fn doubtful(check: &'static str, said: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::of(check, Verdict::Doubtful, said, advice)
    }

    fn wrong(check: &'static str, said: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::of(check, Verdict::Wrong, said, advice)
    }

    fn of(check: &'static str, verdict: Verdict, said: impl Into<String>, advice: impl Into<String>) -> Self {
        let (said, advice): (String, String) = (said.into(), advice.into());
        Self {
            check,
            verdict,
            // Whoever points at a line of a file ends with an empty one.
            said: said.trim_end().to_owned(),
            advice,
        }
    }

    fn json(&self) -> Value {
        let advice = (!self.advice.is_empty()).then_some(&self.advice);
        json!({"check": self.check, "verdict": self.verdict.name(), "detail": self.said, "hint": advice})
    }

    fn text(&self) -> String {
        let line = format!("{:<9} {:<14} {}", self.verdict.name(), self.check, self.said);
        if self.advice.is_empty() {
            return line;
        }
        format!("{line}\n{:<24} to do: {}", "", self.advice)
    }
}

impl Verdict {
    const fn name(self) -> &'static str {
        match self {
            Self::Fine => "fine",
            Self::Doubtful => "doubtful",
            Self::Wrong => "wrong",
        }
    }
}

impl Doctor {
    pub(crate) fn run(&self, output: Output) -> Result<(), Failure> {
        let findings = self.examine()?;
        let wrong = findings
            .iter()
            .filter(|finding| finding.verdict == Verdict::Wrong)
            .count();
        let lines: Vec<String> = findings.iter().map(Finding::text).collect();
        let checks: Vec<Value> = findings.iter().map(Finding::json).collect();
        output.data(&json!({"ok": wrong == 0, "checks": checks}), lines.join("\n"))?;
        if wrong == 0 {
            return Ok(());
        }
        let text = format!("{wrong} of {} checks found something wrong", findings.len());
        Err(Failure::general("not_well", text).hint("each of them says what to do"))
    }

    fn examine(&self) -> Result<Vec<Finding>, Failure> {
        if !self.dir.is_dir() {
            let text = format!("{}: there is no such directory", self.dir.display());
            return Err(Failure::usage(text).hint("give the directory that `quipu-node init` has made"));
        }
        let prepared = start::prepare(&self.dir, self.passphrase.as_deref());
        let mut findings = vec![match &prepared {
            Ok(prepared) => {
                let (network, listen) = (prepared.genesis.name(), prepared.config.listen);
                Finding::fine(
                    "configuration",
                    format!("a node of network '{network}', listens on {listen}"),
                )
            }
            Err(error) => Finding::wrong("configuration", error.to_string(), "mend that first; then ask again"),
        }];
        let running = is_running(&self.dir);
        let config = prepared.as_ref().ok().map(|prepared| &prepared.config);
        findings.extend(host::examine(config, &self.dir.join(start::LOCK_FILE)));
        if let Ok(prepared) = &prepared {
            findings.extend(disk::examine(prepared, running));
            findings.extend(peers::examine(prepared, self.passphrase.as_deref(), running)?);
        }
        Ok(findings)
    }
}

/// Whether a process holds the directory.
fn is_running(dir: &Path) -> bool {
    let lock = std::fs::File::open(dir.join(start::LOCK_FILE));
    // Where it can be had, it is given back at once.
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(std::fs::TryLockError::WouldBlock)))
}
