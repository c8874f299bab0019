//! Recognises an instruction that is already in effect.

use quipu_ledger::asset::{AccountStatus, AssetAction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;

use super::{PlanError, Prepared};
use crate::Assets;

/// A key that shows that an instruction is in effect.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Record {
    /// The namespace of the key.
    pub namespace: Namespace,
    /// The key.
    pub key: Vec<u8>,
    /// `None` if any value shows it.
    pub value: Option<Vec<u8>>,
}

/// The key that shows that the instruction is in effect: its id, or else the record that it would write.
pub(super) async fn record_of(assets: Assets, prepared: &Prepared) -> Result<Option<Record>, PlanError> {
    let asset = &prepared.instruction.asset;
    if let Some(stored) = assets.instruction(&prepared.id).await? {
        let record = Record {
            namespace: prepared.namespace.clone(),
            key: codec::encode(&prepared.id),
            value: Some(codec::encode(&stored.value)),
        };
        return Ok(prepared.is_repeat_of(&stored.value).then_some(record));
    }
    let is_closed = async |account| {
        let status = assets.status(account, asset, None).await;
        status.map(|status| status == Some(AccountStatus::Closed))
    };
    let (key, value) = match &prepared.instruction.action {
        AssetAction::Define(wanted) if assets.definition(asset).await?.as_ref() == Some(wanted) => {
            (RecordKey::Asset(asset.clone()), Some(codec::encode(wanted)))
        }
        AssetAction::Open(account)
            if assets.balance(account, asset, None).await?.is_some() && !is_closed(account).await? =>
        {
            (RecordKey::Account(account.clone(), asset.clone()), None)
        }
        AssetAction::Close(account) if is_closed(account).await? => {
            (RecordKey::Status(account.clone(), asset.clone()), Some(codec::encode(&AccountStatus::Closed)))
        }
        AssetAction::TakeOver { to, .. } if assets.later_issuer(asset, None).await?.as_ref() == Some(to) => {
            (RecordKey::Issuer(asset.clone()), Some(codec::encode(to)))
        }
        _ => return Ok(None),
    };
    let namespace = assets.balances().clone();
    let key = codec::encode(&key);
    Ok(Some(Record { namespace, key, value }))
}
