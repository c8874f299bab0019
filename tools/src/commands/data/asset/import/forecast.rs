//! The accounts of a dry run: read at one height, and then changed by the ledger's own rules.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::{Assets, ReadError, ReadOptions};
use quipu_crypto::id::Height;
use quipu_ledger::asset::{Account, AccountStatus, Balance};
use quipu_ledger::policy::{Detail, Name};

use super::payments::PaymentRow;
use crate::rpc::read_all;

/// An account and its asset.
type Key<'r> = (&'r Account, &'r Name);

pub(super) struct Forecast<'r> {
    pub(super) height: Height,
    balances: BTreeMap<Key<'r>, Balance>,
    statuses: BTreeMap<Key<'r>, AccountStatus>,
}

impl<'r> Forecast<'r> {
    pub(super) async fn read(assets: &Assets, rows: &[&'r PaymentRow]) -> Result<Self, ReadError> {
        let mut first = ReadOptions::default();
        first.limit = 1;
        let height = assets.definitions(&first).await?.height;
        let mut balances = BTreeMap::new();
        let mut statuses = BTreeMap::new();
        let at = Some(height);
        let keys = BTreeSet::from_iter(rows.iter().copied().flat_map(keys_of));
        let reads = keys.iter().map(|&(account, asset)| async move {
            tokio::try_join!(assets.balance(account, asset, at), assets.status(account, asset, at))
        });
        for (key, (balance, status)) in keys.iter().zip(read_all(reads).await?) {
            balances.extend(balance.map(|found| (*key, found.value)));
            statuses.extend(status.map(|status| (*key, status)));
        }
        Ok(Self { height, balances, statuses })
    }

    /// Returns why the policy would refuse the payment, with the payer's balance. Otherwise makes it, if `passes_rules`.
    pub(super) fn pay(&mut self, row: &'r PaymentRow, passes_rules: bool) -> Result<(), (Detail, Option<Balance>)> {
        let keys = keys_of(row);
        let before @ [payer, _] = keys.map(|key| self.balances.get(&key).copied());
        let after = row.payment.forecast(before, keys.map(|key| self.statuses.get(&key).copied()));
        let after = after.map_err(|detail| (detail, payer))?;
        if passes_rules {
            self.balances.extend(keys.into_iter().zip(after));
        }
        Ok(())
    }
}

fn keys_of(row: &PaymentRow) -> [Key<'_>; 2] {
    [&row.payment.from, &row.payment.to].map(|account| (account, &row.prepared.instruction.asset))
}
