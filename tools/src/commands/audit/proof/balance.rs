//! Proofs of balances.
//!
//! A balance record is only bytes. It is an amount of an asset only if its namespace has the assets policy, and with
//! the decimal places of the asset's definition. A balance proof therefore consists of three state proofs.

use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;
use quipu_ledger::asset::{self, Account, AssetDefinition, Balance, RecordKey};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::governance::policy_key;
use quipu_ledger::limits::MAX_PROOF_BYTES;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Name, Owner, Policy};
use quipu_ledger::proof::{StateProof, StateQuery, VerifiedState};
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::state::StateKey;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::disclosure::Disclosure;
use super::{ProofArgs, ProvenRead};
use crate::error::CliError;
use crate::rpc::certification::verification_error;
use crate::session::Session;

/// The first byte of a balance proof. It differs from that of every other kind of proof.
pub(super) const BALANCE_PROOF_VERSION: u8 = 130;
pub(super) const MAX_BALANCE_PROOF_BYTES: usize = 3 * MAX_PROOF_BYTES;

#[derive(Serialize, Deserialize)]
struct BalanceProof {
    version: u8,
    policy: StateProof,
    definition: StateProof,
    balance: StateProof,
}

/// What a balance proof shows.
pub(crate) struct ProvenBalance {
    namespace: Namespace,
    asset: Name,
    account: Account,
    pub(crate) definition: AssetDefinition,
    /// `None` if the account was not open.
    pub(crate) balance: Option<Balance>,
    pub(super) state: VerifiedState,
}

impl ProofArgs {
    /// Fetches and verifies the proof of an account's balance after the block `at`, or of the latest one. The caller
    /// must save it.
    pub(crate) async fn fetch_balance(
        &self,
        session: &Session,
        namespace: &Namespace,
        asset: &Name,
        account: &Account,
        at: Option<Height>,
    ) -> Result<(ProvenBalance, ProvenRead), CliError> {
        let fetch = async |key: Option<StateKey>, at| {
            let key = key.ok_or_else(|| CliError::usage(format!("'{namespace}' cannot be an assets namespace")))?;
            let query = StateQuery::Key(key);
            let (state, bytes) = self.fetch_unsaved(session, Consistency::Linearizable, &query, at, 1).await?;
            Ok::<_, CliError>((state, StateProof::decode(&bytes)?))
        };
        let balance = fetch(record_key(namespace, &RecordKey::Account(account.clone(), asset.clone())), at).await?;
        let policy = fetch(Some(policy_key(namespace)), None).await?;
        let definition = fetch(record_key(namespace, &RecordKey::Asset(asset.clone())), None).await?;
        let proven = ProvenBalance::combine(&policy.0, &definition.0, &balance.0).ok_or_else(|| {
            let height = balance.0.height;
            let text = format!("there is no asset {asset} in namespace '{namespace}' at height {height}");
            CliError::not_found(text)
        })?;
        let proof = BalanceProof {
            version: BALANCE_PROOF_VERSION,
            policy: policy.1,
            definition: definition.1,
            balance: balance.1,
        };
        let disclosure = Disclosure::of(&[&proof.policy, &proof.definition, &proof.balance]);
        Ok((proven, self.complete(session, balance.0, codec::encode(&proof), disclosure).await))
    }
}

/// Verifies a saved balance proof. `source` names the file.
pub(super) fn verify(
    bytes: &[u8],
    genesis: &Block,
    demanded: &VerifyPolicy,
    source: &str,
) -> Result<ProvenBalance, CliError> {
    let invalid = |problem: &str| {
        CliError::verification("false_proof", format!("{source}: not a proof of a balance: {problem}"))
            .hint("do not rely on it; get it again with `quipu asset balance --proof --out`")
    };
    let proof: BalanceProof =
        codec::decode(bytes, MAX_BALANCE_PROOF_BYTES).map_err(|error| invalid(&error.to_string()))?;
    let verify = |part: &StateProof| {
        // Decoding a part alone also checks its version.
        let part = StateProof::decode(&part.encode()).map_err(|error| invalid(&error.to_string()))?;
        part.verify(genesis, demanded).map_err(|error| verification_error(source, "proof", &error))
    };
    let policy = verify(&proof.policy)?;
    let definition = verify(&proof.definition)?;
    let balance = verify(&proof.balance)?;
    ProvenBalance::combine(&policy, &definition, &balance).ok_or_else(|| {
        invalid("it does not show an account of a defined asset in a namespace with the policy `assets`")
    })
}

/// An account in JSON. Without a membership, a bare name is a member.
pub(in crate::commands::audit) fn account_text(account: &Account) -> String {
    let prefix = if matches!(account.owner, Owner::Member(_)) { "" } else { "organisation:" };
    let label = account.label.as_ref().map(|label| format!("/{}", label.as_str()));
    format!("{prefix}{}{}", account.owner.name().as_str(), label.unwrap_or_default())
}

fn record_key(namespace: &Namespace, key: &RecordKey) -> Option<StateKey> {
    Some(StateKey::new(&Policy::Assets.companion(namespace)?, &codec::encode(key)))
}

impl ProvenBalance {
    /// `None` unless the three states are about the same asset, and the policy and the definition were in force at the
    /// height of the balance. Neither ever changes, so it is enough that they were written by then.
    fn combine(policy: &VerifiedState, definition: &VerifiedState, state: &VerifiedState) -> Option<Self> {
        let StateQuery::Key(key) = &state.question else {
            return None;
        };
        let RecordKey::Account(account, asset) = asset::decode(key.key()).ok()? else {
            return None;
        };
        let balances = Namespace::new(key.namespace()).ok()?;
        let namespace = Policy::base_of(&balances).filter(|base| Policy::Assets.companion(base) == Some(balances))?;
        let value = |proven: &VerifiedState, key: StateKey| {
            let entry = proven.entries.first().filter(|_| proven.question == StateQuery::Key(key))?;
            (entry.version.height <= state.height).then(|| entry.value.clone())
        };
        value(policy, policy_key(&namespace)).filter(|value| *value == codec::encode(&Policy::Assets))?;
        let definition = value(definition, record_key(&namespace, &RecordKey::Asset(asset.clone()))?)?;
        let balance = state.entries.first().map(|entry| asset::decode(&entry.value));
        Some(Self {
            namespace,
            asset,
            account,
            definition: asset::decode(&definition).ok()?,
            balance: balance.transpose().ok()?,
            state: state.clone(),
        })
    }

    fn amounts(&self) -> Option<[String; 2]> {
        let balance = self.balance?;
        Some([balance.available, balance.held].map(|units| self.definition.decimals.format(units)))
    }

    /// The line that says in words what is proven.
    pub(crate) fn text(&self) -> String {
        let namespace = &self.namespace;
        let asset = self.asset.quoted();
        let account = self.account.quoted();
        let had = match self.amounts() {
            Some([available, held]) => format!("{available} {asset} available and {held} {asset} held"),
            None => format!("no {asset} account"),
        };
        let height = self.state.height;
        let issuer = self.definition.issuer.quoted();
        let certified = &self.state.certified;
        format!(
            "proven        after block {height}, {account} had {had} (namespace {namespace}, first issuer {issuer}). \
             {certified}"
        )
    }

    pub(super) fn json(&self) -> Value {
        let (available, held) = self.amounts().map(|[available, held]| (available, held)).unzip();
        json!({
            "namespace": self.namespace.as_str(),
            "asset": self.asset.as_str(),
            "account": account_text(&self.account),
            "first_issuer": account_text(&self.definition.issuer),
            // The released name of `first_issuer`. The proof does not show a take-over.
            "issuer": account_text(&self.definition.issuer),
            "decimals": self.definition.decimals.places().to_string(),
            "available": available,
            "held": held,
        })
    }
}
