//! Proofs of keys in a sharded namespace: a state proof of the keys, and one that their shard served the bucket.

use quipu_client::linked::{Ledger, LinkedError, Shards};
use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::proof::{StateProof, StateQuery, VerifiedState};
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::shard::{Bucket, SHARD_PROOF_VERSION, ShardProof, ShardProofError, stored_key};
use quipu_ledger::state::StateKey;

use super::disclosure::Disclosure;
use super::{ProofArgs, ProvenRead, false_proof, not_a_proof};
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::rpc::certification::{verification_error, verify_policy};
use crate::session::Session;

impl ProofArgs {
    /// Like [`Self::fetch_proof`], for a query with plain keys. `past` is a shard, and a height at which it served
    /// them.
    pub(crate) async fn fetch_shard_proof(
        &self,
        shards: &Shards,
        global: &GlobalArgs,
        consistency: Consistency,
        query: &StateQuery,
        past: Option<(&Ledger, Height)>,
        limit: u32,
    ) -> Result<ProvenRead, CliError> {
        let (bucket, stored) = stored_query(shards, query).ok_or_else(|| {
            CliError::usage("--proof needs a prefix with a {tag} here: other keys are spread over all shards")
                .hint("prove single keys with `quipu get --proof`, or a prefix such as '{customer7}/'")
        })?;
        let stored = &stored;
        let at = past.map(|(_, height)| height);
        let prove = |ledger: Ledger| async move {
            let session = Session::of_ledger(&ledger, global);
            let (state, keys) = self.fetch_unsaved(&session, consistency, stored, at, limit).await?;
            let ownership = self.fetch_shard_record(&session, consistency, shards.namespace(), state.height);
            let proof = ShardProof {
                version: SHARD_PROOF_VERSION,
                ownership: StateProof::decode(&ownership.await?.1)?,
                keys: StateProof::decode(&keys)?,
            };
            match proof.verify(&session.genesis.block(), &verify_policy(self.trust, None)) {
                Ok(state) => {
                    let disclosure = Disclosure::of(&[&proof.ownership, &proof.keys]);
                    let read = self.complete(&session, state, proof.encode(), disclosure).await;
                    Ok(Some(ProvenRead { shard: Some(ledger), ..read }))
                }
                Err(ShardProofError::NotServed) => Ok(None),
                Err(error) => Err(rejection("the node's response", error)),
            }
        };
        match past {
            Some((ledger, _)) => prove(ledger.clone()).await?.ok_or_else(|| LinkedError::NotServed.into()),
            None => shards.on_shard(bucket, prove).await,
        }
    }
}

/// The bucket of a query, and the query for its stored keys. `None` for a prefix without a tag.
fn stored_query(shards: &Shards, query: &StateQuery) -> Option<(Bucket, StateQuery)> {
    match query {
        StateQuery::Key(key) => {
            let stored = StateKey::new(shards.namespace(), &stored_key(key.key()));
            Some((Bucket::of(key.key()), StateQuery::Key(stored)))
        }
        StateQuery::Prefix { prefix, after, .. } => {
            let bucket = Bucket::of_prefix(prefix)?;
            let in_bucket = |key: &[u8]| [&bucket.prefix(), key].concat();
            let stored = StateQuery::Prefix {
                namespace: shards.namespace().clone(),
                prefix: in_bucket(prefix),
                after: after.as_ref().map(|after| in_bucket(after).into()),
            };
            Some((bucket, stored))
        }
    }
}

/// Verifies a saved proof. `source` names the file.
pub(super) fn verify(
    bytes: &[u8],
    genesis: &Block,
    demanded: &VerifyPolicy,
    source: &str,
) -> Result<VerifiedState, CliError> {
    let proof = ShardProof::decode(bytes).map_err(|error| not_a_proof(source, error))?;
    proof.verify(genesis, demanded).map_err(|error| rejection(source, error))
}

fn rejection(source: &str, error: ShardProofError) -> CliError {
    match error {
        ShardProofError::Proof(error) => verification_error(source, "proof", &error),
        other => false_proof(format_args!("{source}: the proof is invalid: {other}")),
    }
}
