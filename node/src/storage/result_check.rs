//! The executor's check of the results that committed blocks name, on a BFT chain.
//!
//! A node that catches up appends certified blocks before it has executed their ancestors. Without this check, it would
//! never notice that its state differs from the one that a quorum has signed.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::{ExecutionCommitment, Header};
use quipu_ledger::store::{Store, StoreError};

use crate::evidence::divergence::Divergence;

/// The number of results kept in memory. A header names an older one only if execution lagged that far behind.
const RECENT_RESULTS: usize = 128;
/// How long to wait for the log writer to store the certificate that has committed a block.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(10);
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// This node's latest results, newest first.
#[derive(Default)]
pub(super) struct ResultCheck(VecDeque<ExecutionCommitment>);

impl ResultCheck {
    pub(super) fn record(&mut self, result: ExecutionCommitment) {
        self.0.push_front(result);
        self.0.truncate(RECENT_RESULTS);
    }

    /// Compares the result in the committed `header` with this node's. If they differ, saves the evidence and returns
    /// why the node must halt.
    pub(super) fn find_divergence(&self, store: &Store, header: &Header) -> Result<Option<String>, StoreError> {
        let named = header.executed;
        // The first blocks repeat the placeholder in block 0.
        if !header.is_bft() || named.height == Height::ZERO {
            return Ok(None);
        }
        let own = match self.0.iter().find(|own| own.height == named.height) {
            Some(own) => Some(*own),
            // A node has no digest of the states before its snapshot.
            None => store.executed_at(named.height)?.filter(|own| own.state_digest != Hash::ZERO),
        };
        Ok(own.filter(|own| *own != named).map(|own| report(store, own, header)))
    }
}

fn report(store: &Store, own: ExecutionCommitment, header: &Header) -> String {
    let started = Instant::now();
    while started.elapsed() < CERTIFICATE_TIMEOUT {
        if let Some(divergence) = with_certificate(store, own, header) {
            return divergence.save_evidence(store);
        }
        thread::sleep(CERTIFICATE_POLL_INTERVAL);
    }
    format!(
        "committed block {} names another result of executing the chain up to block {} than this node computed. No \
         evidence was saved, because its certificate cannot be read. Check this node's data with `quipu verify`",
        header.height, own.height
    )
}

/// Finds the first stored certificate that covers `named`.
fn with_certificate(store: &Store, found: ExecutionCommitment, named: &Header) -> Option<Divergence> {
    let mut height = named.height;
    let mut above = Vec::new();
    loop {
        if let Some(certificate) = store.certificate(height).ok()? {
            let named = named.clone();
            return Some(Divergence { found, named, above, certificate });
        }
        height = height.next();
        above.push(store.header(height).ok()??);
    }
}
