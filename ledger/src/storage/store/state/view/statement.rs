//! The statement of an account: the history of its balance, joined with the instructions that changed it.

use super::{HistoryItem, Page, ReadView};
use crate::applications::asset::{
    self, Account, AssetAction, Balance, FoundInstruction, Instruction, InstructionId, Payment, Posting, PostingKind,
    RecordKey,
};
use crate::applications::policy::{Name, Policy};
use crate::chain::block::Block;
use crate::chain::operation::{Namespace, Version};
use crate::chain::state::StateKey;
use crate::encoding::codec;
use crate::execution::governance::{policy_key, system_namespace};
use crate::storage::store::corrupt_record;
use crate::storage::store::error::{RecordCorruption, StoreError};
use crate::storage::store::log::missing_header;
use crate::storage::store::schema::Family;

/// A page ends once it has read this many bytes of transactions.
const MAX_BYTES_READ: usize = 32 * 1024 * 1024;

impl ReadView<'_> {
    /// Lists the postings of an account after the transaction at `after`, oldest first. `None` if `namespace` has no
    /// such account.
    ///
    /// A page ends with the transaction that brings it to `limit` postings, or earlier if it has read many blocks. Only
    /// `next` shows whether there are more.
    ///
    /// # Errors
    /// Like [`Self::history`].
    pub fn statement(
        &self,
        namespace: &Namespace,
        account: &Account,
        asset: &Name,
        after: Option<Version>,
        limit: usize,
    ) -> Result<Option<Page<Posting, Version>>, StoreError> {
        let key = codec::encode(&RecordKey::Account(account.clone(), asset.clone()));
        let Some(balances) = Policy::Assets.companion(namespace) else {
            return Ok(None);
        };
        if self.governance()?.policy(namespace) != Some(Policy::Assets) || self.get(&balances, &key)?.is_none() {
            return Ok(None);
        }
        let reader = StatementReader {
            view: self,
            namespace,
            account,
            asset,
            record: StateKey::new(&balances, &key),
        };
        // Before the policy, the companion was an ordinary namespace, and this key may have held anything.
        let policy = self.get(&system_namespace(), policy_key(namespace).key())?;
        let after = after.max(policy.map(|policy| policy.version));
        // The first version is the opening of the account, which is not a posting.
        let history = self.history(&balances, &key, after, limit.saturating_add(1), usize::MAX)?;
        reader.page(&history, limit).map(Some)
    }
}

struct StatementReader<'r> {
    view: &'r ReadView<'r>,
    namespace: &'r Namespace,
    account: &'r Account,
    asset: &'r Name,
    /// The key of the account's balance.
    record: StateKey,
}

impl StatementReader<'_> {
    fn page(&self, history: &Page<HistoryItem, Version>, limit: usize) -> Result<Page<Posting, Version>, StoreError> {
        let (mut items, mut last, mut bytes_read) = (Vec::new(), None, 0_usize);
        let deadline = self.view.store().page_deadline();
        for writes in history.items.chunk_by(|a, b| a.version.height == b.version.height) {
            let mut cached: Option<Block> = None;
            for write in writes {
                if last.is_some() && (items.len() >= limit || bytes_read >= MAX_BYTES_READ || deadline.has_passed()) {
                    return Ok(Page { items, next: last });
                }
                let height = write.version.height;
                if cached.is_none() {
                    cached = self.view.store().block(height)?;
                    let transactions = cached.iter().flat_map(Block::transactions);
                    bytes_read = transactions.fold(bytes_read, |sum, read| sum.saturating_add(read.bytes().len()));
                }
                items.extend(self.postings(write, cached.as_ref().ok_or_else(|| missing_header(height))?)?);
                last = Some(write.version);
            }
        }
        let next = history.next;
        Ok(Page { items, next })
    }

    /// The postings of one transaction. The history has only the balance after it, so this works backwards from there.
    fn postings(&self, write: &HistoryItem, block: &Block) -> Result<Vec<Posting>, StoreError> {
        let position = usize::try_from(write.version.position).ok();
        let transaction = position.and_then(|position| block.transactions().get(position));
        let balance = write.value.as_deref().and_then(|value| asset::decode(value).ok());
        let (transaction, mut balance): (_, Balance) = transaction.zip(balance).ok_or_else(|| self.corrupt())?;
        let mut postings = Vec::new();
        for found in asset::instructions_in(&transaction.body().operations).into_iter().rev() {
            let Some(change) = self.change(&found)? else { continue };
            postings.push(Posting {
                version: write.version,
                transaction: write.id,
                time: block.header().time,
                id: found.id.clone(),
                kind: change.kind,
                counterparty: change.counterparty.clone(),
                hold: change.hold.cloned(),
                amount: change.amount,
                held_change: change.held,
                available: balance.available,
                held: balance.held,
            });
            // Every intermediate value is below 10^38 in magnitude, so nothing saturates.
            let available_change = change.amount.saturating_sub(change.held);
            balance.available = balance.available.saturating_sub(available_change);
            balance.held = balance.held.saturating_sub(change.held);
        }
        postings.reverse();
        Ok(postings)
    }

    /// What an applied instruction did to the account, if anything.
    fn change<'f>(&self, found: &'f FoundInstruction) -> Result<Option<Change<'f>>, StoreError> {
        if found.namespace != *self.namespace || found.instruction.asset != *self.asset {
            return Ok(None);
        }
        let (kind, hold, from, to, paid) = match &found.instruction.action {
            AssetAction::Define(_) | AssetAction::Open(_) => return Ok(None),
            AssetAction::Transfer(Payment { from, to, amount }) => {
                (PostingKind::Transfer, None, from, to, amount.units())
            }
            AssetAction::Hold { payment, .. } => (PostingKind::Hold, None, &payment.from, &payment.to, 0),
            AssetAction::Post { hold, payment } => {
                let Payment { from, to, amount } = payment;
                (PostingKind::Post, Some(hold), from, to, amount.units())
            }
            AssetAction::Void { hold, from, to } => (PostingKind::Void, Some(hold), from, to, 0),
        };
        let (counterparty, amount, held) = if from == self.account {
            let held = match (&found.instruction.action, hold) {
                (AssetAction::Hold { payment, .. }, _) => payment.amount.units(),
                (_, Some(hold)) => self.held_amount(hold)?.saturating_neg(),
                _ => 0,
            };
            (to, paid.saturating_neg(), held)
        } else if to == self.account && paid != 0 {
            (from, paid, 0)
        } else {
            return Ok(None);
        };
        Ok(Some(Change {
            kind,
            counterparty,
            hold,
            amount,
            held,
        }))
    }

    /// The amount of one of the account's holds, from the instruction that placed it.
    fn held_amount(&self, hold: &Name) -> Result<i128, StoreError> {
        let (owner, id) = (self.account.owner.clone(), hold.clone());
        let entry = self
            .view
            .get(self.namespace, &codec::encode(&InstructionId { owner, id }))?;
        match entry.and_then(|entry| asset::decode::<Instruction>(&entry.value).ok()) {
            Some(Instruction {
                action: AssetAction::Hold { payment, .. },
                ..
            }) => Ok(payment.amount.units()),
            _ => Err(self.corrupt()),
        }
    }

    fn corrupt(&self) -> StoreError {
        corrupt_record(Family::History, self.record.as_bytes(), RecordCorruption::Dangling)
    }
}

/// The fields of a [`Posting`] that follow from its instruction.
struct Change<'f> {
    kind: PostingKind,
    counterparty: &'f Account,
    hold: Option<&'f Name>,
    amount: i128,
    held: i128,
}
