//! Handlers for receipts, and for proofs of the membership, a state and its time. The ledger crate builds the proofs.
//!
//! Invariant: a proof is sent only if it fits into a response.

use std::time::{Duration, Instant};

use quipu_client::protocol::{Consistency, ExtendedResponseBody, MEMBERSHIP_PROOF, ResponseBody, Unavailable};
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::block::Header;
use quipu_ledger::limits::{MAX_PROOF_BYTES, MAX_RECEIPT_BYTES};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::{AssembledProof, AssembledReceipt, ReceiptOptions};
use quipu_ledger::store::StoreError;
use tokio::time::timeout;

use super::{ClientService, clamp_page_size, invalid};

const TOO_MANY_CHANGES: &str = "the membership has changed too often for one proof; start from a later trusted block";
const NO_JOURNAL: &str = "this network keeps no state journal: `state_proofs` is disabled in its genesis";
const TOO_LONG_AGO: &str = "neighbouring keys have changed too often since that block; request a later height";

/// The shortest and the longest pause between two attempts to prove the latest state.
const MIN_PROOF_PAUSE: Duration = Duration::from_millis(2);
const MAX_PROOF_PAUSE: Duration = Duration::from_millis(64);

impl ClientService {
    pub(super) fn prove(&self, id: TransactionId, options: ReceiptOptions) -> Result<ResponseBody, StoreError> {
        if id == MEMBERSHIP_PROOF {
            return self.prove_membership(options.since);
        }
        Ok(match self.store.receipt(id, options)? {
            AssembledReceipt::Receipt(receipt) => match receipt.encode() {
                receipt if receipt.len() > MAX_RECEIPT_BYTES => invalid(TOO_MANY_CHANGES),
                receipt => ResponseBody::Proof { receipt: receipt.into() },
            },
            AssembledReceipt::NotCertified => ResponseBody::NotCertified,
            AssembledReceipt::Unknown => ResponseBody::NotFound { height: self.store.view()?.height() },
        })
    }

    fn prove_membership(&self, since: Option<Height>) -> Result<ResponseBody, StoreError> {
        let proof = self.store.newest_certification(since)?;
        Ok(match proof.as_ref().map(quipu_ledger::codec::encode) {
            Some(proof) if proof.len() > MAX_RECEIPT_BYTES => invalid(TOO_MANY_CHANGES),
            Some(proof) => ResponseBody::Proof { receipt: proof.into() },
            None => ResponseBody::NotCertified,
        })
    }

    pub(super) fn prove_state_at(
        &self,
        query: StateQuery,
        at: Height,
        since: Option<Height>,
        limit: u32,
    ) -> Result<ResponseBody, StoreError> {
        self.store.prove_state(query, Some(at), since, clamp_page_size(limit)).map(state_proof_response)
    }

    pub(super) async fn prove_time(&self, height: Height, certified: Height) -> Result<ResponseBody, Unavailable> {
        self.catch_up_to(certified).await?;
        Ok(match self.read_store(|| self.store.time_proof(height, certified))? {
            Some(proof) => ExtendedResponseBody::TimeProof(proof.encode().into()).to_response(),
            None => invalid("a time proof needs a later certified block, which this node has executed"),
        })
    }

    /// Proves the first certified state that includes every block executed when the request arrived, and waits up to
    /// `patience` for it. The height is fixed once, because on a busy chain the latest state is never certified.
    pub(crate) async fn prove_latest_state(
        &self,
        query: StateQuery,
        since: Option<Height>,
        limit: u32,
        consistency: Consistency,
        patience: Duration,
    ) -> ResponseBody {
        if let Some(unavailable) = self.not_a_member_error() {
            return ResponseBody::Unavailable(unavailable);
        }
        let deadline = Instant::now().checked_add(patience).expect("the callers wait only for seconds");
        let mut certified = self.status.watch_certified();
        let mut needed = Height::ZERO;
        let prove = |height| {
            let proof = self.store.prove_state_covering(query.clone(), height, since, clamp_page_size(limit));
            proof.map(state_proof_response)
        };
        let first_attempt = || {
            needed = self.store.view()?.height();
            prove(needed)
        };
        let response = self.serve_read(consistency, first_attempt).await;
        if response != ResponseBody::NotCertified || !self.expects_certificate(needed) {
            return response;
        }
        let Ok(_permit) = self.status.waiting_proofs.try_acquire() else { return response };
        let mut pause = MIN_PROOF_PAUSE;
        while Instant::now() < deadline {
            // A certificate is announced before it is stored, and its block may not be executed yet. So the attempts
            // follow each announcement closely, and then slow down.
            pause = match timeout(pause, certified.changed()).await {
                Ok(_) => MIN_PROOF_PAUSE,
                Err(_) => pause.saturating_mul(2).min(MAX_PROOF_PAUSE),
            };
            match self.serve_from_store(|| prove(needed)) {
                ResponseBody::NotCertified => {}
                response => return response,
            }
        }
        ResponseBody::NotCertified
    }

    /// Whether a certificate can be expected for the state after the block at `height`. None comes if the network has
    /// none, without a leader, or on a new chain until a client asks for a block.
    fn expects_certificate(&self, height: Height) -> bool {
        let is_new = |header: &Header| header.executed.height == Height::ZERO && !header.has_transactions();
        let header = self.read_store(|| self.store.header(height));
        self.members.now().parameters.certificates
            && self.status.get().leader.is_some()
            && header.is_ok_and(|header| header.is_some_and(|header| !is_new(&header)))
    }
}

fn state_proof_response(proof: AssembledProof) -> ResponseBody {
    match proof {
        AssembledProof::Proof(proof) => match proof.encode() {
            proof if proof.len() > MAX_PROOF_BYTES => invalid(TOO_MANY_CHANGES),
            proof => ResponseBody::StateProof { proof: proof.into() },
        },
        AssembledProof::NotCertified => ResponseBody::NotCertified,
        AssembledProof::NotExecuted(height) => ResponseBody::NotFound { height },
        AssembledProof::NoJournal => invalid(NO_JOURNAL),
        AssembledProof::TooLongAgo => invalid(TOO_LONG_AGO),
    }
}
