//! Attestations: receipts of transactions that only require values.
//!
//! Such a transaction is applied only if its conditions hold, so its receipt proves them for one moment. Unlike a state
//! proof, it shows no other key.

use std::path::{Path, PathBuf};

use quipu_client::Delivery;
use quipu_client::linked::{LinkedError, Shards};
use quipu_client::protocol::{Consistency, Entry};
use quipu_crypto::id::{Height, TimeMs, TransactionId};
use quipu_ledger::asset::{self, AssetDefinition, Balance, RecordKey, guards};
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::policy::{Detail, Policy};
use quipu_ledger::receipt::{VerifiedReceipt, VerifyPolicy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::shard::{Bucket, ShardRecord};
use quipu_ledger::system::system_namespace;
use serde::Serialize;

use crate::args::GlobalArgs;
use crate::commands::audit::proof::balance::account_text;
use crate::error::{CliError, ExitKind};
use crate::output::format::time_text;
use crate::output::{Output, atomic_file};
use crate::rpc::{certification, refusal};
use crate::session::{SUBMIT_TIMEOUT, Session};

/// How often a value that keeps changing is read again. Each failed transaction stays in the chain.
const MAX_ATTEMPTS: usize = 8;

/// What to attest.
pub(crate) struct Attest<'a> {
    pub(crate) session: &'a Session,
    /// The shards, if the namespace has any.
    pub(crate) shards: Option<&'a Shards>,
    pub(crate) namespace: &'a Namespace,
    pub(crate) key: &'a [u8],
    /// Further conditions, which say what the value means.
    pub(crate) guards: &'a [Operation],
}

/// A value or its absence, whose receipt has been saved.
pub(crate) struct Attested {
    pub(crate) entry: Option<Entry>,
    proven: VerifiedReceipt,
    file: PathBuf,
    /// The line that names the shard, or nothing.
    shard_line: String,
}

/// The `receipt` field in the JSON output of a read.
#[derive(Serialize)]
pub(crate) struct SavedView {
    file: String,
    id: String,
    network: String,
    attested: Option<AttestationView>,
}

/// What a receipt attests.
#[derive(Serialize)]
pub(super) struct AttestationView {
    no_later_than: String,
    balances: Vec<BalanceView>,
}

#[derive(Serialize)]
struct BalanceView {
    namespace: String,
    asset: String,
    account: String,
    first_issuer: String,
    /// `None` if the account was not open.
    available: Option<String>,
    held: Option<String>,
    /// The same in words.
    text: String,
}

impl Attest<'_> {
    /// Reads the key, sends a transaction that requires what it has read, and saves the verified receipt in `file`.
    pub(crate) async fn save(&self, file: &Path, global: &GlobalArgs, output: Output) -> Result<Attested, CliError> {
        self.session.require_certificates()?;
        for _ in 0..MAX_ATTEMPTS {
            let entry = self.read().await?;
            let condition = entry.as_ref().map_or(Condition::Absent, |entry| Condition::Value(entry.value.clone()));
            let require = Operation::Require { namespace: self.namespace.clone(), key: self.key.to_vec(), condition };
            let operations = [&[require], self.guards].concat();
            let delivery = Box::pin(self.send(&operations, global, output)).await?;
            let is_unmet = delivery.status.outcome == Outcome::Failed(Reason::RequirementFailed { operation: 0 });
            if is_unmet && matches!(delivery.detail, None | Some(Detail::ConditionFailed)) {
                continue;
            }
            refusal::require_applied(&delivery.status, delivery.detail, None, &operations)?;
            let shard = match self.shards {
                Some(shards) => Some(shards.ledger(delivery.transaction.body().network).await?),
                None => None,
            };
            let session = shard.as_ref().map_or_else(|| self.session.clone(), |it| Session::of_ledger(it, global));
            let id = delivery.transaction.id();
            let later = |error: CliError| {
                error.add_hint(format_args!("the transaction was sent; `quipu receipt get {id}` fetches its receipt"))
            };
            let (proven, bytes) = Box::pin(fetch_receipt(&session, id)).await.map_err(later)?;
            atomic_file::write(file, &bytes).map_err(later)?;
            let shard_line = shard.as_ref().map(certification::shard_line).unwrap_or_default();
            return Ok(Attested { entry, proven, file: file.to_owned(), shard_line });
        }
        let text =
            format!("the value changed {MAX_ATTEMPTS} times between its read and the transaction that requires it");
        Err(CliError::new(ExitKind::Unavailable, "keeps_changing", text)
            .hint("no receipt was written; try again when it changes less often, or use --proof"))
    }

    async fn read(&self) -> Result<Option<Entry>, CliError> {
        Ok(match self.shards {
            Some(shards) => shards.get(self.key, None, Consistency::Linearizable).await?.0,
            None => self.session.reader().get_at(self.namespace, self.key, None, Consistency::Linearizable).await?.0,
        })
    }

    async fn send(&self, operations: &[Operation], global: &GlobalArgs, output: Output) -> Result<Delivery, CliError> {
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let Some(shards) = self.shards else {
            let writer = self.session.writer(None, timeout, output);
            return Ok(writer.send(writer.draft(operations).await?).await?);
        };
        let send = |network, mut stored: Vec<Operation>| async move {
            stored.push(shard_guard(shards.namespace()));
            let ledger = shards.ledger(network).await?;
            let writer = Session::of_ledger(&ledger, global).writer(None, timeout, output);
            Ok::<_, CliError>(writer.send(writer.draft(&stored).await?.proving(Shards::MOVED)).await?)
        };
        shards.deliver(operations, send).await?.ok_or_else(|| LinkedError::NotServed.into())
    }
}

/// The condition that `namespace` is sharded. Only then are the first two bytes of a key its bucket.
fn shard_guard(namespace: &Namespace) -> Operation {
    Operation::Require {
        namespace: system_namespace(),
        key: ShardRecord::key(namespace),
        condition: Condition::Present,
    }
}

/// The receipt of a transaction that a node has reported as applied.
async fn fetch_receipt(session: &Session, id: TransactionId) -> Result<(VerifiedReceipt, Vec<u8>), CliError> {
    let subject = format!("transaction {id}");
    let bytes =
        certification::request_receipt(session, id, false, None, session.read_timeout(), &subject, None).await?;
    let (proven, bytes) = super::get::verify(bytes, id, &session.genesis.block(), &VerifyPolicy::default())?
        .map_err(|error| certification::verification_error("the node's response", "receipt", &error))?;
    if proven.outcome != Outcome::Applied {
        let text = format!("a node reported {subject} as applied, but its receipt shows that it failed");
        return Err(CliError::verification("protocol", text).hint("ask another node with --contact"));
    }
    Ok((proven, bytes))
}

impl Attested {
    /// The block in which the value held.
    pub(crate) const fn height(&self) -> Height {
        self.proven.version.height
    }

    /// The note on standard error that says what was proven.
    pub(crate) fn note(&self) -> String {
        format!("receipt       {}{}{}", self.file.display(), lines(&self.proven), self.shard_line)
    }

    pub(crate) fn view(&self) -> SavedView {
        SavedView {
            file: self.file.display().to_string(),
            id: self.proven.transaction.id().to_string(),
            network: self.proven.transaction.body().network.to_string(),
            attested: view(&self.proven),
        }
    }
}

/// The latest time at which the conditions can have held, if the receipt is an attestation. The expiry counts too,
/// because a receipt can be fetched again with a much later certificate.
fn latest_time(proven: &VerifiedReceipt) -> Option<TimeMs> {
    let body = proven.transaction.body();
    let is_attestation = proven.outcome == Outcome::Applied && !body.operations.iter().any(Operation::writes);
    is_attestation.then(|| body.expires_at.min(proven.certified.time))
}

/// The lines that say what a receipt attests, each after a line break. Empty for any other receipt.
pub(super) fn lines(proven: &VerifiedReceipt) -> String {
    let Some(AttestationView { no_later_than: time, balances }) = view(proven) else { return String::new() };
    let balances = balances.iter().map(|balance| format!("\nbalance       {}", balance.text));
    format!("\nattested      its conditions held at one moment, no later than {time}{}", String::from_iter(balances))
}

/// Warns if an attestation can pass for one about a key of a sharded namespace. `is_one_of_several` says that the user
/// trusts a directory of ledgers.
pub(super) fn warning(proven: &VerifiedReceipt, is_one_of_several: bool) -> Option<&'static str> {
    latest_time(proven)?;
    let operations = &proven.transaction.body().operations;
    let mut unsharded = operations.iter().filter(|it| !operations.contains(&shard_guard(it.namespace())));
    let is_absence = |it: &Operation| matches!(it, Operation::Require { condition: Condition::Absent, .. });
    if unsharded.clone().any(|it| Bucket::of_stored(it.key()).is_some()) {
        Some(
            "the receipt does not show that the namespace is sharded, so it may be about another key, which \
             begins with the two bytes of that bucket",
        )
    } else if is_one_of_several && unsharded.any(is_absence) {
        Some("the receipt is only about its own network, and another ledger in the directory may have the absent key")
    } else {
        None
    }
}

/// `None` if the receipt is no attestation.
pub(super) fn view(proven: &VerifiedReceipt) -> Option<AttestationView> {
    let no_later_than = time_text(latest_time(proven)?);
    let operations = &proven.transaction.body().operations;
    let balances = operations.iter().filter_map(|operation| balance_view(operation, operations)).collect();
    Some(AttestationView { no_later_than, balances })
}

/// What `operation` says about an account, if it requires a balance and `operations` have the guards of its asset.
fn balance_view(operation: &Operation, operations: &[Operation]) -> Option<BalanceView> {
    let Operation::Require { namespace: companion, key, condition } = operation else { return None };
    let namespace =
        Policy::base_of(companion).filter(|base| Policy::Assets.companion(base).as_ref() == Some(companion))?;
    let RecordKey::Account(account, name) = asset::decode(key).ok()? else { return None };
    let definition = operations.iter().find_map(|guard| {
        let Operation::Require { condition: Condition::Value(value), .. } = guard else { return None };
        let definition: AssetDefinition = asset::decode(value).ok()?;
        let [policy, defined] = guards(&namespace, &name, &definition)?;
        (defined == *guard && operations.contains(&policy)).then_some(definition)
    })?;
    let balance: Option<Balance> = match condition {
        Condition::Absent => None,
        Condition::Value(value) => Some(asset::decode(value).ok()?),
        Condition::Present | Condition::Version(_) => return None,
    };
    let amounts = balance.map(|it| (definition.decimals.format(it.available), definition.decimals.format(it.held)));
    let asset = name.quoted();
    let had = match &amounts {
        Some((available, held)) => format!("{available} {asset} available and {held} {asset} held"),
        None => format!("no {asset} account"),
    };
    let issuer = &definition.issuer;
    let (available, held) = amounts.unzip();
    Some(BalanceView {
        text: format!("{} had {had} (namespace {namespace}, first issuer {})", account.quoted(), issuer.quoted()),
        namespace: namespace.to_string(),
        asset: name.as_str().to_owned(),
        account: account_text(&account),
        first_issuer: account_text(issuer),
        available,
        held,
    })
}
