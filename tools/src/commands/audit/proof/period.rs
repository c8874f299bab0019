//! The period in which a proven state held, and the time proof that lies beside a state proof.

use std::fmt::Display;
use std::ops::Range;
use std::path::{Path, PathBuf};

use quipu_client::ClientError;
use quipu_client::protocol::{ExtendedRequestBody, ExtendedResponseBody};
use quipu_crypto::id::TimeMs;
use quipu_ledger::proof::VerifiedState;
use quipu_ledger::time_proof::TimeProof;
use serde::Serialize;

use super::invalid_response;
use crate::error::CliError;
use crate::input;
use crate::output::atomic_file;
use crate::output::format::time_text;
use crate::session::{Session, unexpected_response};

/// When a state was the latest one, with the proof of that.
pub(super) struct Period {
    times: Range<TimeMs>,
    proof: TimeProof,
}

#[derive(Serialize)]
pub(super) struct PeriodView {
    from: String,
    /// Exclusive.
    until: String,
}

/// The default path of a state proof's time proof.
pub(super) fn time_proof_of(proof: &Path) -> PathBuf {
    proof.with_added_extension("time")
}

impl Period {
    /// Fetches and verifies the time proof of `state`.
    pub(super) async fn fetch(session: &Session, state: &VerifiedState) -> Result<Self, CliError> {
        let height = state.height;
        let certified = state.certified.block.height;
        if certified <= height {
            return Err(CliError::general("not_certified", "no later block is certified yet"));
        }
        let request = ExtendedRequestBody::ProveTime { height, certified };
        let response = match session.client.call_extended(request, None, session.read_timeout()).await {
            Err(ClientError::Protocol { .. }) => {
                return Err(CliError::general("protocol", "nodes of release 0.5 and earlier have no time proofs"));
            }
            response => response?,
        };
        match ExtendedResponseBody::from_response(&response) {
            Some(ExtendedResponseBody::TimeProof(bytes)) => {
                Self::verify(&bytes, state, |reason| invalid_response(&format!("its time proof is invalid: {reason}")))
            }
            _ => Err(unexpected_response(&response)),
        }
    }

    /// Verifies the time proof in `file`.
    pub(super) fn read(file: &Path, state: &VerifiedState) -> Result<Self, CliError> {
        let invalid = |reason: &dyn Display| {
            let text = format!("{}: the state proof is valid, but its time proof is not: {reason}", input::name(file));
            CliError::verification("false_time_proof", text)
                .hint("get both again with --proof, --at TIME and --out, or verify without this file")
        };
        let bytes = input::read(file, TimeProof::MAX_BYTES)?.ok_or_else(|| invalid(&"the file is too large"))?;
        Self::verify(&bytes, state, invalid)
    }

    fn verify(
        bytes: &[u8],
        state: &VerifiedState,
        invalid: impl Fn(&dyn Display) -> CliError,
    ) -> Result<Self, CliError> {
        let proof = TimeProof::decode(bytes).map_err(|error| invalid(&error))?;
        let times = proof.verify(state).map_err(|error| invalid(&error))?;
        Ok(Self { times, proof })
    }

    /// Whether the state was that after the last block before `time`.
    pub(super) fn is_last_before(&self, time: TimeMs) -> bool {
        self.times.start < time && time <= self.times.end
    }

    /// The line `period`, after a line break.
    pub(super) fn line(&self) -> String {
        let PeriodView { from, until } = self.view();
        format!("\nperiod        this was the latest state from {from} until {until}, by the network's clock")
    }

    pub(super) fn view(&self) -> PeriodView {
        PeriodView { from: time_text(self.times.start), until: time_text(self.times.end) }
    }

    /// Writes the time proof of `period` beside the state proof at `path`, and returns its path. Without a period, it
    /// removes the time proof of an earlier state proof. Any other file of that name stays as it is.
    pub(super) fn save(period: Option<&Self>, path: &Path) -> Result<Option<PathBuf>, CliError> {
        let file = time_proof_of(path);
        let is_replaceable = holds_time_proof(&file);
        match period {
            Some(_) if file.exists() && !is_replaceable => {
                let text = format!("{}: is not a time proof, and will not be replaced", input::name(&file));
                Err(CliError::general("exists", text))
            }
            Some(period) => atomic_file::write(&file, &period.proof.encode()).map(|()| Some(file)),
            None if is_replaceable => {
                std::fs::remove_file(&file).map(|()| None).map_err(|error| CliError::file(&file, "remove", &error))
            }
            None => Ok(None),
        }
    }
}

/// The file does not count as an input, so it can still be replaced.
fn holds_time_proof(file: &Path) -> bool {
    let is_small = |length| usize::try_from(length).is_ok_and(|length| length <= TimeProof::MAX_BYTES);
    file.metadata().is_ok_and(|metadata| metadata.is_file() && is_small(metadata.len()))
        && std::fs::read(file).is_ok_and(|bytes| TimeProof::decode(&bytes).is_ok())
}
