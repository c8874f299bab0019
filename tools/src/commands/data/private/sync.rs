//! `private sync`: brings a vault up to date with the chain, and reports what it lacks.

use std::time::{Duration, Instant};

use clap::Args;
use quipu_ledger::display::escape_inline;
use serde::Serialize;

use super::args::{PrivateArgs, absence};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::to_json;
use crate::output::progress::Progress;
use crate::output::rules::counted;
use crate::session::{READ_TIMEOUT, Session};

/// The time between lines of progress, if standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub(crate) struct SyncVault {
    /// Copy your organisation's files from this vault, except those of erased keys. It is only read.
    #[arg(long, value_name = "VAULT")]
    from: Option<String>,
    #[command(flatten)]
    args: PrivateArgs,
    #[command(flatten)]
    member: IdentityArgs,
}

#[derive(Serialize)]
struct SyncView<'a> {
    namespace: &'a str,
    checked: String,
    copied: String,
    deleted: String,
    missing: &'a [String],
    damaged: &'a [String],
}

impl SyncVault {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (vault, identity) = self.args.open()?;
        let from = self.from.as_ref().map(|from| self.args.s3.vault(from)).transpose()?;
        let session = Session::open(global, &self.member)?;
        let report = self.args.run(&session, READ_TIMEOUT, async |private| {
            private.sync(&vault, &identity, from.as_ref(), progress(output)).await
        })?;
        let json = to_json(SyncView {
            namespace: self.args.namespace.as_str(),
            checked: report.checked.to_string(),
            copied: report.copied.to_string(),
            deleted: report.deleted.to_string(),
            missing: &report.missing,
            damaged: &report.damaged,
        });
        let (checked, copied) = (counted(report.checked, "value"), counted(report.copied, "file"));
        let mut lines = vec![format!(
            "{checked} checked, {copied} copied, {} deleted",
            report.deleted
        )];
        for (label, keys) in [("missing", &report.missing), ("damaged", &report.damaged)] {
            lines.extend(
                keys.iter()
                    .map(|key| format!("{label}  {}", escape_inline(key.as_bytes()))),
            );
        }
        output.data(&self.args.warn_if_absent(output, json), lines.join("\n"))?;
        if let Some(text) = self.from.as_deref().and_then(absence) {
            return Err(CliError::new(ExitKind::Unavailable, "vault_unavailable", text));
        }
        let (exit, code, count, problem) = match (report.damaged.len(), report.missing.len()) {
            (0, 0) => return Ok(()),
            (0, count) => (ExitKind::NotFound, "not_in_vault", count, "missing value"),
            (count, _) => (ExitKind::Verification, "mismatch", count, "damaged value"),
        };
        let text = format!("the vault {vault} has {}", counted(count, problem));
        Err(CliError::new(exit, code, text)
            .hint("copy from the owner's vault with --from, or ask the owner to run `quipu private share` for you"))
    }
}

/// Draws a bar on a terminal, and otherwise prints a line now and then.
fn progress(output: Output) -> impl FnMut(usize, usize) + Send {
    let (bar, mut printed) = (Progress::new(output, "syncing", 0), None::<Instant>);
    move |done, total| {
        bar.set(done as u64, total as u64);
        if !output.is_interactive() && printed.is_none_or(|time| time.elapsed() >= PROGRESS_INTERVAL) {
            output.note(format_args!("syncing: checked {done} of {}", counted(total, "key")));
            printed = Some(Instant::now());
        }
    }
}
