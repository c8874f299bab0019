//! Instructions that a receipt can explain without the state.
//!
//! An instruction holds its amount in the asset's smallest unit, and the same bytes could be put into an ordinary
//! namespace, where they pay nothing. Clients therefore add two `require` operations, the *guards*: that the namespace
//! has the assets policy, and that the asset has the definition that the client has read. If the transaction is applied,
//! its receipt then proves what was paid. A node that reports the wrong decimal places also cannot make a client pay a
//! multiple of what it meant to.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{
    Account, AssetAction, AssetDefinition, FreezeScope, Instruction, InstructionId, Payment, RecordKey, decode,
};
use crate::applications::policy::{Name, Owner, Policy};
use crate::chain::operation::{Condition, Namespace, Operation};
use crate::chain::system::{SYSTEM_NAMESPACE, policy_key, system_namespace};
use crate::encoding::codec;

/// The two guards of the instructions on one asset. They go after the instructions, so that a refusal names its precise
/// cause, and a transaction needs them only once. `None` if `namespace` is too long to have a policy.
#[must_use]
pub fn guards(namespace: &Namespace, asset: &Name, definition: &AssetDefinition) -> Option<[Operation; 2]> {
    let definition = Operation::Require {
        namespace: Policy::Assets.companion(namespace)?,
        key: codec::encode(&RecordKey::Asset(asset.clone())),
        condition: Condition::Value(codec::encode(definition)),
    };
    Some([policy_guard(namespace), definition])
}

/// The third guard, for an asset that `issuer` has taken over. The definition proves only the first issuer. An intent
/// must not have it, because it would lock a record that all payments read. Nor must a take-over, which changes it.
#[must_use]
pub fn issuer_guard(namespace: &Namespace, asset: &Name, issuer: &Account) -> Option<Operation> {
    Some(Operation::Require {
        namespace: Policy::Assets.companion(namespace)?,
        key: codec::encode(&RecordKey::Issuer(asset.clone())),
        condition: Condition::Value(codec::encode(issuer)),
    })
}

fn policy_guard(namespace: &Namespace) -> Operation {
    Operation::Require {
        namespace: system_namespace(),
        key: policy_key(namespace).key().to_vec(),
        condition: Condition::Value(codec::encode(&Policy::Assets)),
    }
}

/// A put of a transaction that decodes as an instruction. `Display` says in words what it asks for, such as
/// `payment of 12.50 EUR from alice to bob (id invoice-17, namespace cash, issuer mint)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundInstruction {
    /// The index of the put in its transaction.
    pub operation: u32,
    /// The namespace of the put.
    pub namespace: Namespace,
    /// The key of the put.
    pub id: InstructionId,
    /// The value of the put.
    pub instruction: Instruction,
    /// The asset's definition, if the transaction has both guards. They are proven only if it was applied. Without them,
    /// the transaction alone does not show that the put is more than ordinary data.
    pub definition: Option<AssetDefinition>,
    /// The issuer who has taken the asset over, if the transaction has an [`issuer_guard`].
    pub later_issuer: Option<Account>,
}

/// The puts among `operations` that decode as instructions, in order.
#[must_use]
pub fn instructions_in(operations: &[Operation]) -> Vec<FoundInstruction> {
    let guards = LazyCell::new(|| GuardIndex::new(operations));
    let find = |(operation, index): (&Operation, u32)| {
        let Operation::Put { namespace, key, value } = operation else {
            return None;
        };
        let id: InstructionId = decode(key).ok()?;
        let instruction: Instruction = decode(value).ok()?;
        Some(FoundInstruction {
            operation: index,
            namespace: namespace.clone(),
            definition: guards.definition(namespace, &instruction.asset),
            later_issuer: guards.issuer(namespace, &instruction.asset),
            id,
            instruction,
        })
    };
    operations.iter().zip(0..).filter_map(find).collect()
}

/// The guards of one transaction, so that its instructions need not each search all its operations.
#[derive(Default)]
struct GuardIndex<'a> {
    /// The keys in the system namespace that must hold the assets policy.
    policies: BTreeSet<&'a [u8]>,
    /// The first definition that each namespace and key must hold.
    definitions: BTreeMap<(&'a str, &'a [u8]), AssetDefinition>,
    /// The same for issuers.
    issuers: BTreeMap<(&'a str, &'a [u8]), Account>,
}

impl<'a> GuardIndex<'a> {
    fn new(operations: &'a [Operation]) -> Self {
        let mut index = Self::default();
        for operation in operations {
            let Operation::Require { namespace, key, condition: Condition::Value(value) } = operation else {
                continue;
            };
            if namespace.as_str() == SYSTEM_NAMESPACE && matches!(decode(value), Ok(Policy::Assets)) {
                index.policies.insert(key);
            } else if let Ok(definition) = decode(value) {
                index.definitions.entry((namespace.as_str(), key)).or_insert(definition);
            } else if let Ok(issuer) = decode(value) {
                index.issuers.entry((namespace.as_str(), key)).or_insert(issuer);
            }
        }
        index
    }

    fn definition(&self, namespace: &Namespace, asset: &Name) -> Option<AssetDefinition> {
        if !self.policies.contains(policy_key(namespace).key()) {
            return None;
        }
        let balances = Policy::Assets.companion(namespace)?;
        let record = codec::encode(&RecordKey::Asset(asset.clone()));
        self.definitions.get(&(balances.as_str(), record.as_slice())).cloned()
    }

    fn issuer(&self, namespace: &Namespace, asset: &Name) -> Option<Account> {
        self.issuers.first_key_value()?;
        let balances = Policy::Assets.companion(namespace)?;
        let record = codec::encode(&RecordKey::Issuer(asset.clone()));
        self.issuers.get(&(balances.as_str(), record.as_slice())).cloned()
    }
}

impl FoundInstruction {
    /// The issuer, if the definition is known. For a take-over, this is the issuer before it.
    #[must_use]
    pub fn issuer(&self) -> Option<&Account> {
        let first = &self.definition.as_ref()?.issuer;
        Some(match &self.instruction.action {
            AssetAction::TakeOver { from, .. } => from,
            _ => self.later_issuer.as_ref().unwrap_or(first),
        })
    }

    fn amount_text(&self, units: i128) -> String {
        let asset = self.instruction.asset.quoted();
        match &self.definition {
            Some(definition) => format!("{} {asset}", definition.decimals.format(units)),
            None => format!("{units} of the smallest unit of {asset}"),
        }
    }

    fn payment_text(&self, Payment { from, to, amount }: &Payment) -> String {
        format!("{} from {} to {}", self.amount_text(amount.units()), from.quoted(), to.quoted())
    }
}

impl fmt::Display for FoundInstruction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let asset = self.instruction.asset.quoted();
        let issuer = self.issuer();
        let party = |owner: &Owner| Account { owner: owner.clone(), label: None }.quoted();
        match &self.instruction.action {
            AssetAction::Define(AssetDefinition { decimals, cap, .. }) => {
                write!(f, "definition of {asset} with {} decimal places", decimals.places())?;
                if let Some(cap) = cap {
                    write!(f, " and a cap of {}", decimals.format(cap.units()))?;
                }
            }
            AssetAction::Open(account) => write!(f, "opening of the account {} in {asset}", account.quoted())?,
            AssetAction::Transfer(payment) if Some(&payment.from) == issuer => {
                write!(f, "issue of {}", self.payment_text(payment))?;
            }
            AssetAction::Transfer(payment) => write!(f, "payment of {}", self.payment_text(payment))?,
            AssetAction::Hold { payment, .. } => write!(f, "hold of {}, not yet paid", self.payment_text(payment))?,
            AssetAction::Post { hold, payment } => {
                let hold = hold.quoted();
                write!(f, "payment of {} out of the hold {hold}", self.payment_text(payment))?;
            }
            AssetAction::Void { hold, from, to } => {
                let hold = hold.quoted();
                let from = from.quoted();
                let to = to.quoted();
                write!(f, "release of the hold {hold} in {asset} from {from} to {to}, without payment")?;
            }
            AssetAction::Freeze(account, scope) => {
                let change = match scope {
                    Some(FreezeScope::All) => "freezing of",
                    Some(FreezeScope::Debits) => "freezing of debits from",
                    None => "unfreezing of",
                };
                write!(f, "{change} the account {} in {asset}", account.quoted())?;
            }
            AssetAction::Order(payment) => {
                write!(f, "payment of {}, ordered by the issuer", self.payment_text(payment))?;
            }
            AssetAction::Close(account) => write!(f, "closing of the account {} in {asset}", account.quoted())?,
            AssetAction::Refund { original, payment } => {
                let original = original.id.quoted();
                write!(f, "refund of {} for the payment {original}", self.payment_text(payment))?;
            }
            AssetAction::Nominate(Some(account)) => {
                write!(f, "nomination of {} as the issuer of {asset}", account.quoted())?;
            }
            AssetAction::Allow { account, spender, grant } => {
                match grant {
                    Some(grant) => write!(f, "allowance of {}", self.amount_text(grant.limit.units()))?,
                    None => write!(f, "revocation of the allowance in {asset}")?,
                }
                write!(f, " for {} on the account {}", party(spender), account.quoted())?;
            }
            AssetAction::Draw(payment) => {
                write!(f, "payment of {}, drawn by {}", self.payment_text(payment), party(&self.id.owner))?;
            }
            AssetAction::Nominate(None) => write!(f, "withdrawal of the nomination of an issuer of {asset}")?,
            AssetAction::TakeOver { from, to, issued, .. } => {
                let from = from.quoted();
                let to = to.quoted();
                let issued = self.amount_text(issued.map_or(0, super::Amount::units));
                write!(f, "change of the issuer from {from} to {to}, with {issued} issued")?;
            }
        }
        write!(f, " (id {}, namespace {}", self.id.id.quoted(), self.namespace)?;
        match issuer {
            Some(issuer) => write!(f, ", issuer {})", issuer.quoted()),
            None => f.write_str("; the transaction does not show that this namespace enforces assets)"),
        }
    }
}
