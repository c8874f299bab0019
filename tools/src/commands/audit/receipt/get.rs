//! `receipt get`: waits for a receipt, verifies it and writes it to a file.
//!
//! The node is not trusted: the receipt is verified against the user's genesis before it is written.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::receipt::{Receipt, VerifiedReceipt, VerifyPolicy};
use serde_json::json;

use super::origin::Origin;
use super::{proven_json, proven_text};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::audit::witness::{Witnessed, cosignatures_of, read_policy, require_network};
use crate::error::{CliError, ExitKind};
use crate::output::format::{read_block_ref, read_duration, to_json, with_fields};
use crate::output::{Output, atomic_file};
use crate::rpc::certification::ProofResult;
use crate::rpc::shards::{Rings, run_with_ledgers};
use crate::rpc::{certification, id_prefix};
use crate::session::Session;

/// Fetch the receipt of a transaction and write it to a file.
#[derive(Args, Debug)]
pub(crate) struct Get {
    /// The transaction's id, or a unique prefix of at least 4 digits.
    id: id_prefix::ShortId,
    /// The output file (default: ID.receipt in the current directory).
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Use the newest certificate instead of the first that covers the transaction.
    #[arg(long)]
    newest: bool,
    /// Require a certified block that is at most this old, for verifiers that use --max-age. Implies --newest. An idle
    /// network is asked for a fresh block.
    #[arg(long, value_name = "TIME", value_parser = read_duration)]
    max_age: Option<Duration>,
    /// Prove the voter set starting from this trusted block. Verifiers must pass the same block with --trust.
    #[arg(long, value_name = "HEIGHT:HASH", value_parser = read_block_ref)]
    trust: Option<(Height, Hash)>,
    /// A witness policy. Also collects cosignatures of the receipt's certified block, into the output file's name with
    /// `.cosignatures` appended. If too few witnesses sign, exits with 3 if one has another block, and with 5 otherwise.
    #[arg(long, value_name = "FILE")]
    witnesses: Option<PathBuf>,
    /// Do not write a sender proof. By default, a sender's name that the genesis lacks is proven in the output file's
    /// name with `.sender` appended, and that file can show all members.
    #[arg(long)]
    no_sender_proof: bool,
    /// Also write a sender proof for a founding member, if a membership change has left its name at the transaction
    /// unproven. That file shows all members.
    #[arg(long, conflicts_with = "no_sender_proof")]
    with_sender_proof: bool,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Get {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        session.require_certificates()?;
        let policy = self.witnesses.as_deref().map(read_policy).transpose()?;
        let timeout = session.read_timeout();
        let ((proven, bytes, mut origin), shard) = run_with_ledgers(&session, global, timeout, async |ledgers| {
            let given = ledgers.first();
            let id = id_prefix::complete(ledgers, &self.id, output).await?;
            let (fetched, rings) =
                tokio::join!(self.fetch_verified(&session, id, timeout, output), Rings::read(given, timeout));
            let failure = match fetched {
                Ok(fetched) => {
                    let is_shard = rings.is_ok_and(|rings| rings.shard_name(given).is_some());
                    return Ok((fetched, is_shard.then(|| given.clone())));
                }
                Err(failure) if failure.exit == ExitKind::NotFound => failure,
                Err(failure) => return Err(failure),
            };
            let rings = rings?;
            let Some((shard, _)) = rings.find_transaction(ledgers, id, None, output).await? else {
                let others = rings.shard_name(given).map(|name| format!(" of {name}, nor on another shard"));
                let message = failure.message + &others.unwrap_or_default();
                return Err(CliError { message, ..failure });
            };
            let fetched = self.fetch_verified(&Session::of_ledger(&shard, global), id, timeout, output).await?;
            Ok((fetched, Some(shard)))
        })?;
        let path = self.out.clone().unwrap_or_else(|| format!("{}.receipt", proven.transaction.id()).into());
        let witnessed = policy.map(|policy| {
            require_network(&policy, proven.transaction.body().network).map_err(|error| match &shard {
                Some(shard) => error.hint(format!("the transaction is on {}; pass that shard's policy", shard.name)),
                None => error,
            })?;
            Witnessed::collect(&policy, Some(proven.certified.block), global, output)
        });
        let witnessed = witnessed.transpose();
        let cosignatures = cosignatures_of(&path);
        // A receipt without cosignatures is still valid, but it must not replace one that has them.
        let is_kept = witnessed.is_err() && path.exists() && cosignatures.exists();
        let mut sender_proof = None;
        if !is_kept {
            atomic_file::write(&path, &bytes)?;
            if atomic_file::allows_side_file(&path) {
                match origin.save(&proven, &path) {
                    Ok(file) => sender_proof = file,
                    Err(error) if self.with_sender_proof => return Err(error),
                    Err(error) => output.warn(format_args!("the receipt has no sender proof: {}", error.message)),
                }
            }
        }
        if witnessed.is_err() {
            let effect = if is_kept { "is unchanged" } else { "has no cosignatures" };
            output.warn(format_args!("the receipt {} {effect}", path.display()));
        }
        let file = path.display().to_string();
        let length = bytes.len();
        let mut json = with_fields(
            certification::with_shard_network(proven_json(&proven, &origin), shard.as_ref()),
            [("file", json!(file)), ("bytes", json!(length.to_string()))],
        );
        let shard = shard.as_ref().map(certification::shard_line).unwrap_or_default();
        let mut text = format!("receipt       {file}, {length} bytes{shard}\n{}", proven_text(&proven, &origin));
        if let Some(file) = &sender_proof {
            output.warn_all(origin.disclosure.as_ref().map(|shown| shown.warning(&file.display().to_string())));
            text += &format!("\nsender proof  {}", origin.proof_text(file));
            json = with_fields(json, [("sender_proof", json!(file.display().to_string()))]);
        }
        if let Some(witnessed) = witnessed? {
            witnessed.save(&cosignatures)?;
            let file = cosignatures.display().to_string();
            text += &format!("\n{witnessed}\ncosignatures  {file}");
            json = with_fields(
                json,
                [
                    ("witnessed", to_json(&witnessed)),
                    ("cosignatures", json!(file)),
                    ("conflicts", json!(witnessed.conflicts)),
                ],
            );
        }
        output.done(&json, text, format!("the receipt was written to {file}"))
    }

    async fn fetch_verified(
        &self,
        session: &Session,
        id: TransactionId,
        timeout: Duration,
        output: Output,
    ) -> Result<(VerifiedReceipt, Vec<u8>, Origin), CliError> {
        let newest = self.newest || self.max_age.is_some();
        let since = self.trust.map(|(height, _)| height);
        let subject = format!("transaction {id}");
        let absent = |height| {
            let text = format!("{subject} is not in any block up to {height}");
            CliError::not_found(text).hint("`quipu tx show` shows whether it can still be executed")
        };
        let fetch = async |timeout| {
            let bytes =
                certification::request_receipt(session, id, newest, since, timeout, &subject, Some(&absent)).await?;
            let policy = certification::verify_policy(self.trust, self.max_age);
            verify(bytes, id, &session.genesis.block(), &policy)
        };
        let (proven, bytes) = certification::fetch_fresh(session, self.max_age, timeout, fetch)
            .await?
            .map_err(|error| certification::verification_error("the node's response", "receipt", &error))?;
        let mut origin = Origin::new(&proven, &session.genesis, self.trust);
        if !self.no_sender_proof
            && let Err(error) = Box::pin(origin.fetch(&proven, session, timeout, self.with_sender_proof)).await
        {
            let message = format!("no sender proof could be fetched: {}", error.message);
            if self.with_sender_proof {
                return Err(CliError::general("no_sender_proof", message));
            }
            output.warn(message);
        }
        if self.with_sender_proof && !origin.is_named_at_transaction() {
            output.warn(
                "no sender proof shows the name at the transaction: the receipt's certificate is from after a later \
                 membership change, as with --newest, or no membership block lists the key",
            );
        }
        Ok((proven, bytes, origin))
    }
}

/// Verifies a receipt that a node has sent, and that it is the receipt of transaction `id`.
pub(super) fn verify(
    bytes: Vec<u8>,
    id: TransactionId,
    genesis: &Block,
    policy: &VerifyPolicy,
) -> Result<ProofResult<(VerifiedReceipt, Vec<u8>)>, CliError> {
    let receipt = Receipt::decode(&bytes).map_err(|error| {
        CliError::general("protocol", format!("the node sent a receipt that cannot be decoded: {error}"))
    })?;
    let verified = match receipt.verify(genesis, policy) {
        Ok(verified) => verified,
        Err(error) => return Ok(Err(error.into())),
    };
    let other = verified.transaction.id();
    if other != id {
        let message = format!("the node sent the receipt of transaction {other} instead of {id}");
        return Err(CliError::verification("protocol", message).hint("ask another node with --contact"));
    }
    Ok(Ok((verified, bytes)))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Regression: any valid receipt was accepted, and saved under the id that the user had asked for.
    #[test]
    fn a_valid_receipt_of_another_transaction_is_refused() {
        let vectors: Value = serde_json::from_str(include_str!("../../../../../ledger/vectors.json")).unwrap();
        let bytes = |value: &Value| hex::decode(value.as_str().unwrap()).unwrap();
        let genesis = Block::decode(&bytes(&vectors["blocks"][0]["block"])).unwrap();
        let sample = &vectors["receipts"][0];
        let receipt = bytes(&sample["receipt"]);
        let policy = VerifyPolicy::default();
        let check = |id| verify(receipt.clone(), TransactionId(id), &genesis, &policy);

        assert!(matches!(check(sample["id"].as_str().unwrap().parse().unwrap()), Ok(Ok(_))));
        let refused = check(Hash::ZERO).err().unwrap();
        assert_eq!(refused.exit, ExitKind::Verification);
        assert!(refused.message.contains("instead of 0000"), "{refused:?}");
    }
}
