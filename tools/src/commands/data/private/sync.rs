//! `private sync`: brings a vault up to date with the chain, and reports what it lacks.

use std::time::{Duration, Instant};

use clap::Args;
use quipu_client::private::{Identity, Vault};
use quipu_ledger::display::{escape_inline, quote_word};
use serde::Serialize;

use super::args::{PrivateArgs, warn_if_new};
use super::view::names_text;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::to_json;
use crate::output::progress::Progress;
use crate::output::text::counted;
use crate::session::{READ_TIMEOUT, Session};

/// The time between lines of progress, if standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const REPAIR: &str = "copy intact files from another vault with --from, or, if a key is another organisation's, ask it \
                      to run `quipu private share` for you";
const UNPUBLISHED_WARNING: &str = "the identity is post-quantum, but your recipient in this namespace is not, so no \
                                   file was re-encrypted; run `quipu private init --post-quantum` here, and sync again";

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
    damaged_earlier: &'a [String],
    missing_earlier: &'a [String],
    post_quantum: bool,
    reencrypted: String,
    exposed: &'a [String],
    exposed_by: &'a [String],
}

impl SyncVault {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let vault = self.args.vault()?;
        // A lack of the identity is reported after the deletions, which need none.
        let identity = self.args.identity_file().map(Identity::load);
        let from = self.from.as_ref().map(|from| self.args.s3.vault(from)).transpose()?;
        let session = Session::open(global, &self.member)?;
        let report = self.args.run(&session, READ_TIMEOUT, async |private| {
            if from.is_some() || !vault.is_absent() {
                warn_if_new(&vault, output, "nothing is deleted, and a copy creates a new one").await;
            }
            match &identity {
                Ok(Ok(identity)) => private.sync(&vault, identity, from.as_ref(), progress(output)).await,
                _ => private.delete_erased(&vault, progress(output)).await,
            }
        })?;
        if identity.is_err() && from.is_none() {
            output.warn("no identity was given, so the files of erased keys were deleted, but no value was checked");
        }
        for (keys, problem) in [(&report.missing_earlier, "missing"), (&report.damaged_earlier, "damaged")] {
            if !keys.is_empty() {
                let keys = counted(keys.len(), "key");
                output.warn(format_args!("an earlier version of {keys} is {problem}; {REPAIR}, with --at"));
            }
        }
        if report.is_history_incomplete {
            output.warn(
                "the nodes have pruned blocks or cannot read them, so a lost file of a version in those goes unnoticed",
            );
        }
        if !report.post_quantum && matches!(&identity, Ok(Ok(identity)) if identity.is_post_quantum()) {
            output.warn(UNPUBLISHED_WARNING);
        }
        let exposed_by = Vec::from_iter(report.exposed_by.iter().cloned());
        // With an X25519 recipient every key is exposed, so a list would say nothing.
        let exposed: &[String] = if report.post_quantum { &report.exposed } else { &[] };
        if !exposed.is_empty() {
            output.warn(exposure_warning(exposed.len(), &exposed_by));
        }
        let json = to_json(SyncView {
            namespace: self.args.namespace.as_str(),
            checked: report.checked.to_string(),
            copied: report.copied.to_string(),
            deleted: report.deleted.to_string(),
            missing: &report.missing,
            damaged: &report.damaged,
            damaged_earlier: &report.damaged_earlier,
            missing_earlier: &report.missing_earlier,
            post_quantum: report.post_quantum,
            reencrypted: report.reencrypted.to_string(),
            exposed: &report.exposed,
            exposed_by: &exposed_by,
        });
        let checked = counted(report.checked, "value");
        let copied = counted(report.copied, "file");
        let mut lines = vec![format!("{checked} checked, {copied} copied, {} deleted", report.deleted)];
        if report.post_quantum {
            let reencrypted = counted(report.reencrypted, "file");
            lines.push(format!("{reencrypted} re-encrypted, {} exposed", counted(exposed.len(), "value")));
        }
        for (label, keys) in [
            ("missing", report.missing.as_slice()),
            ("damaged", report.damaged.as_slice()),
            ("missing earlier", report.missing_earlier.as_slice()),
            ("damaged earlier", report.damaged_earlier.as_slice()),
            ("exposed", exposed),
        ] {
            lines.extend(keys.iter().map(|key| format!("{label}  {}", escape_inline(key.as_bytes()))));
        }
        output.data(&json, lines.join("\n"))?;
        if identity.is_ok() || from.is_some() {
            identity??;
        }
        // The library treats a missing directory as an empty source.
        if let Some(from) = from.filter(Vault::is_absent) {
            let text = format!("the vault {} does not exist; check its path", quote_word(&from.to_string()));
            return Err(CliError::new(ExitKind::Unavailable, "vault_unavailable", text));
        }
        let (exit, code, count, problem) = match (report.damaged.len(), report.missing.len()) {
            (0, 0) => return Ok(()),
            (0, count) => (ExitKind::NotFound, "not_in_vault", count, "missing value"),
            (count, _) => (ExitKind::Verification, "mismatch", count, "damaged value"),
        };
        let text = format!("the vault {vault} has {}", counted(count, problem));
        Err(CliError::new(exit, code, text).hint(REPAIR))
    }
}

fn exposure_warning(keys: usize, readers: &[String]) -> String {
    let owners = if readers.is_empty() { "interrupted puts".to_owned() } else { names_text(readers) };
    format!(
        "a quantum computer could read {} through the X25519 files of {owners}; see \"Post-quantum identities\" in \
         docs/private.md",
        counted(keys, "value")
    )
}

/// Draws a bar on a terminal, and otherwise prints a line now and then.
fn progress(output: Output) -> impl FnMut(usize, usize) + Send {
    let bar = Progress::new(output, "syncing", 0);
    let mut printed = None::<Instant>;
    move |done, total| {
        bar.set(done as u64, total as u64);
        if !output.is_interactive() && printed.is_none_or(|time| time.elapsed() >= PROGRESS_INTERVAL) {
            output.note(format_args!("syncing: checked {done} of {}", counted(total, "key")));
            printed = Some(Instant::now());
        }
    }
}
