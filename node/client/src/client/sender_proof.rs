//! Fetches what proves the name of a receipt's sender.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::members::Signer;
use quipu_ledger::operation::Version;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::receipt::VerifiedReceipt;
use quipu_ledger::sender::{SenderName, SenderProof, SenderProofError};
use quipu_ledger::system::{system_key, system_namespace};

use crate::protocol::{Consistency, RequestBody, ResponseBody, Unavailable};
use crate::{ReadError, Reader};

impl Reader {
    /// The sender proof for a receipt that was verified with `genesis` and `trust`. The caller must still verify it.
    /// `None` if the genesis is in force and names the sender, or if nothing names it.
    pub async fn sender_proof(
        &self,
        proven: &VerifiedReceipt,
        genesis: &Block,
        trust: Option<(Height, Hash)>,
    ) -> Result<Option<SenderProof>, ReadError> {
        let in_force = proven.certified.in_force.height;
        if in_force > Height::ZERO {
            let listed = SenderProof::listed(Box::pin(self.block_unless_pruned(in_force)).await?.block());
            if listed.verify(proven, genesis, trust) != Err(SenderProofError::NotListed) {
                return Ok(Some(listed));
            }
        }
        // No edit is needed for a key that the genesis lists while it is in force.
        if SenderName::from_genesis(proven, genesis).is_some_and(|name| name.at_transaction) {
            return Ok(None);
        }
        let key = Signer::key(&proven.transaction.body().sender);
        let (record, _) = Box::pin(self.get_at(&system_namespace(), &key, None, Consistency::Local)).await?;
        let Some(version) = record.map(|record| record.version).filter(|at| at.height < proven.version.height) else {
            return Ok(None);
        };
        let since = trust.map(|(height, _)| height);
        // The receipt comes first, because release 0.5 can read it, and a network may have no state proofs.
        match Box::pin(self.prove_edit(version, since)).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. }))
                if genesis.membership().is_some_and(|membership| membership.parameters.state_proofs) =>
            {
                let question = StateQuery::Key(system_key(&key));
                let consistency = Consistency::Linearizable;
                let request = RequestBody::ProveState { question, at: None, since, limit: 1, consistency };
                Box::pin(self.await_sender_proof(request)).await.map(Some)
            }
            proof => proof.map(Some),
        }
    }

    /// The sender proof with the receipt of the edit at `version`.
    async fn prove_edit(&self, version: Version, since: Option<Height>) -> Result<SenderProof, ReadError> {
        let block = self.block_unless_pruned(version.height).await?;
        let edit =
            usize::try_from(version.position).ok().and_then(|position| block.block().transactions().get(position));
        let id = edit.ok_or(ReadError::Mismatch)?.id();
        self.await_sender_proof(RequestBody::Prove { id, newest: false, since }).await
    }

    async fn await_sender_proof(&self, request: RequestBody) -> Result<SenderProof, ReadError> {
        let mut backoff = crate::backoff::Backoff::new(self.timeout());
        loop {
            match self.call(request.clone()).await? {
                ResponseBody::Proof { receipt } => return Ok(SenderProof::edit(receipt.into_vec())),
                ResponseBody::StateProof { proof } => return Ok(SenderProof::record(proof.into_vec())),
                // This node may lag behind the one that gave the receipt.
                ResponseBody::NotCertified if backoff.wait().await => {}
                _ => return Err(ReadError::Mismatch),
            }
        }
    }
}
