//! Handlers for receipts, membership proofs and state proofs. The ledger crate builds the proofs.
//!
//! Invariant: a proof is sent only if it fits into a response.

use quipu_client::protocol::{MEMBERSHIP_PROOF, ResponseBody};
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::limits::{MAX_PROOF_BYTES, MAX_RECEIPT_BYTES};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::{AssembledProof, AssembledReceipt, ReceiptOptions};
use quipu_ledger::store::StoreError;

use super::{ClientService, clamp_page_size, invalid};

const TOO_MANY_CHANGES: &str = "the membership has changed too often for one proof; start from a later trusted block";
const NO_JOURNAL: &str = "this network keeps no state journal: `state_proofs` is disabled in its genesis";
const TOO_LONG_AGO: &str = "neighbouring keys have changed too often since that block; request a later height";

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

    pub(super) fn prove_state(
        &self,
        query: StateQuery,
        at: Option<Height>,
        since: Option<Height>,
        limit: u32,
    ) -> Result<ResponseBody, StoreError> {
        Ok(match self.store.prove_state(query, at, since, clamp_page_size(limit))? {
            AssembledProof::Proof(proof) => match proof.encode() {
                proof if proof.len() > MAX_PROOF_BYTES => invalid(TOO_MANY_CHANGES),
                proof => ResponseBody::StateProof { proof: proof.into() },
            },
            AssembledProof::NotCertified => ResponseBody::NotCertified,
            AssembledProof::NotExecuted(height) => ResponseBody::NotFound { height },
            AssembledProof::NoJournal => invalid(NO_JOURNAL),
            AssembledProof::TooLongAgo => invalid(TOO_LONG_AGO),
        })
    }
}
