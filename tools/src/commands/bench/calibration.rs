//! Measures the limits of this machine: signature verifications and synced writes per second, and the latency of a bare
//! put.
//!
//! This happens just before the run, while nothing is being sent, with transactions like those of the run. Files are
//! written in the network's directory if there is one, and otherwise in the temporary directory.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use quipu_crypto::signature::{SignedHash, verify_batch};
use quipu_ledger::transaction::SignedTransaction;
use rayon::iter::ParallelIterator;
use rayon::slice::ParallelSlice;

use super::baseline;
use super::baseline::BarePut;
use crate::error::CliError;

/// The number of signatures in one batch: about those of a full block.
const BATCH_SIZE: usize = 512;
/// The number of distinct transactions that are verified repeatedly.
pub(super) const SAMPLE_TRANSACTIONS: u64 = 512;
/// The number of signatures that are verified between two checks of the elapsed time.
const SIGNATURES_PER_ROUND: usize = 8 * BATCH_SIZE;
/// The payload of a synced write.
pub(super) const WRITE_PAYLOAD: [u8; 256] = [0x51; 256];
/// Without a limit, the measurement would fill a small file system in memory, where a sync costs nothing.
const MAX_SYNCED_WRITES: u64 = 10_000;
/// How long each limit is measured.
pub(super) const CALIBRATION_TIME: Duration = Duration::from_millis(700);

/// The measured limits of this machine.
pub(super) struct MachineLimits {
    /// Batch signature verifications per second, on all cores together.
    pub(super) verify_per_s: f64,
    /// The number of cores that verified.
    pub(super) cores: usize,
    /// Sequential 256-byte writes per second, each followed by an fsync.
    pub(super) synced_writes_per_s: f64,
    /// The latency of a minimal replicated write, or `None` if measuring it failed.
    pub(super) bare_put: Option<BarePut>,
}

/// Measures all limits, for a network with `voters` voters.
pub(super) fn measure(
    dir: &Path,
    voters: usize,
    transactions: &[SignedTransaction],
) -> Result<MachineLimits, CliError> {
    Ok(MachineLimits {
        verify_per_s: measure_verify_rate(transactions)?,
        cores: rayon::current_num_threads(),
        synced_writes_per_s: measure_fsync_rate(dir)?,
        bare_put: baseline::measure_bare_put(dir, voters, transactions).ok(),
    })
}

fn measure_verify_rate(transactions: &[SignedTransaction]) -> Result<f64, CliError> {
    let signatures: Vec<SignedHash> =
        transactions.iter().cycle().take(SIGNATURES_PER_ROUND).map(SignedTransaction::signed_hash).collect();
    let started = Instant::now();
    let mut checked = 0_u64;
    while started.elapsed() < CALIBRATION_TIME {
        if !signatures.par_chunks(BATCH_SIZE).all(verify_batch) {
            return Err(CliError::general("internal", "a signature that was just made does not verify"));
        }
        checked = checked.saturating_add(u64::try_from(signatures.len()).unwrap_or(u64::MAX));
    }
    Ok(super::per_second(checked, started.elapsed()))
}

fn measure_fsync_rate(dir: &Path) -> Result<f64, CliError> {
    let failed = |error: std::io::Error| CliError::file(dir, "write into", &error);
    let mut file: File = tempfile::tempfile_in(dir).map_err(failed)?;
    let started = Instant::now();
    let mut written = 0_u64;
    while started.elapsed() < CALIBRATION_TIME && written < MAX_SYNCED_WRITES {
        file.write_all(&WRITE_PAYLOAD).and_then(|()| file.sync_data()).map_err(failed)?;
        written = written.saturating_add(1);
    }
    Ok(super::per_second(written, started.elapsed()))
}
