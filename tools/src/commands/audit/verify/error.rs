//! The errors of a verification that could not run, or that found a fault.

use quipu_ledger::export::ExportError;
use quipu_ledger::verify::{VerifyError, VerifyReport};

use crate::error::{CliError, ENVIRONMENT_HINT};

impl From<VerifyError> for CliError {
    fn from(error: VerifyError) -> Self {
        let (code, hint) = match &error {
            _ if error.is_upgrade_needed() => return Self::upgrade_needed(error),
            VerifyError::Export(ExportError::Input(_)) => ("file", "verify as a user who may read the export"),
            VerifyError::Export(_) => {
                return Self::verification("not_an_export", error)
                    .hint("`quipu export` writes an export; to verify a node, pass its directory");
            }
            VerifyError::NoStore { .. } => ("no_store", "give the directory of a stopped node, or a copy of it"),
            VerifyError::Forbidden { reason, .. } if !reason.contains("Permission denied") => {
                return Self::environment(error);
            }
            VerifyError::Forbidden { .. } => (
                "forbidden",
                "verify as a user who can read all files of the copy, such as the user that runs the node",
            ),
            VerifyError::InUse { dir, .. } => {
                return Self::general("in_use", format!("{} is in use", dir.display())).hint(
                    "to verify a running node, give its name, as in `quipu verify node1`, or its KEY@HOST:PORT; to \
                     verify its files, stop the node or use a backup",
                );
            }
            VerifyError::Format { .. } => ("format", "use the quipu binary from the node's release"),
            VerifyError::Backup(_) => ("file", ENVIRONMENT_HINT),
            VerifyError::Genesis(_) => ("genesis", "give the genesis file of this network"),
            VerifyError::Changed(_) => (
                "changed",
                "make sure that nothing writes to the copy and verify it again; if this recurs, check the \
                     disk and the memory",
            ),
            VerifyError::Scratch(reason) if reason.contains("Too many open files") => ("scratch", ENVIRONMENT_HINT),
            VerifyError::Scratch(_) => (
                "scratch",
                "verification needs disk space for a second copy of the state; pass a directory on another \
                     disk with --scratch",
            ),
            VerifyError::OtherScratch { .. } => (
                "other_scratch",
                "use a separate --scratch directory for each copy, so that each verification can resume",
            ),
        };
        Self::general(code, error).hint(hint)
    }
}

/// Fails with exit code 3 if the report has findings.
pub(crate) fn require_no_findings(report: &VerifyReport) -> Result<(), CliError> {
    let Some(first) = report.findings.first() else {
        return Ok(());
    };
    let count = report.findings.len();
    let text = format!("verification failed: {count} finding(s); the first: {first}");
    Err(CliError::verification("verification_failed", text)
        .hint("do not rely on this copy; get one from another organisation's node and compare"))
}
