//! The precheck: finds out, without sending a transaction, whether the ledger would refuse it. A refused transaction
//! stays in the chain, where every member can read its values.
//!
//! The verdict may depend on the block's time. No later block is older than the last one, so the transaction must pass at
//! that time, which no local clock can move. The time of an idle chain stands still, however. So if the verdict changes
//! before the transaction expires, the precheck first asks for a block at the moment of that change. The leader adds one
//! only if its own clock has reached that moment.

use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{TimeMs, TransactionId};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

use super::forecast::Forecast;
use crate::backoff::Backoff;
use crate::rules::RulesError;
use crate::{Client, ReadError, SendError};

/// How many changes of the verdict the precheck follows: the start of a period, and its end.
const MAX_CHANGES: usize = 2;
/// The longest wait for a block at a moment that has passed by the local clock. The leader adds one block a second.
const DUE_BLOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a moment that is still to come. The block arrives only if the local clock is slow.
const EARLY_BLOCK_TIMEOUT: Duration = Duration::from_millis(250);

impl Client {
    /// The check of [`Writer::with_precheck`](crate::Writer::with_precheck), for a transaction that is already signed. It
    /// sends no write. A transaction that is in the chain passes, because sending it again reveals nothing.
    ///
    /// # Errors
    /// [`SendError::Unsent`], with [`RulesError::WouldFail`] if the ledger would refuse the transaction. Any other error
    /// means that the verdict is unknown.
    pub async fn precheck(&self, transaction: &SignedTransaction, timeout: Duration) -> Result<(), SendError> {
        let Some(failure) = self.foresee_failure(transaction.body(), timeout).await? else {
            return Ok(());
        };
        let lookup = self.reader(timeout).lookup(transaction.id(), None).await;
        if lookup.is_ok_and(|lookup| lookup.executed().is_some()) { Ok(()) } else { Err(failure.into()) }
    }

    /// The [`RulesError::WouldFail`] of a transaction with this body. `None` if it would be applied.
    pub(super) async fn foresee_failure(
        &self,
        body: &TransactionBody,
        timeout: Duration,
    ) -> Result<Option<RulesError>, SendError> {
        let mut changes_left = MAX_CHANGES;
        let mut failure = loop {
            // Each round reads the state again, because it may have changed during the wait for a block.
            let mut forecast = Box::pin(Forecast::begin(self, body, timeout)).await?;
            let earliest = Box::pin(self.last_block_time(timeout)).await.map_err(RulesError::from)?;
            let now = self.expected_block_time().max(earliest);
            let latest = body.expires_at.previous().unwrap_or(now).max(now);
            if changes_left > 0
                && let Some(change) = Box::pin(find_change(&mut forecast, earliest, [now, latest])).await?
            {
                let wait = if change <= now { DUE_BLOCK_TIMEOUT } else { EARLY_BLOCK_TIMEOUT };
                let reached = Box::pin(self.await_block_at(change, wait.min(timeout), timeout)).await;
                changes_left = if reached.map_err(RulesError::from)? { changes_left.saturating_sub(1) } else { 0 };
                continue;
            }
            // The local time counts too, but only against the transaction: the block may have failed to arrive.
            break match forecast.failure_at(earliest).await? {
                None => forecast.failure_at(now).await?,
                failure => failure,
            };
        };
        if let Some(RulesError::WouldFail { rule: Some(rule), .. }) = &mut failure {
            let error = Box::pin(self.rule_error(rule, body.sender, &body.operations, &body.memo, timeout)).await;
            rule.error = error;
        }
        Ok(failure)
    }

    async fn last_block_time(&self, timeout: Duration) -> Result<TimeMs, ReadError> {
        match self.membership_summary(None, timeout).await? {
            Some(summary) => Ok(summary.time),
            None => Ok(self.reader(timeout).last_block().await?.block().header().time),
        }
    }

    /// Asks for a block of this time or a later one. Returns whether the chain has one within `wait`.
    async fn await_block_at(&self, time: TimeMs, wait: Duration, timeout: Duration) -> Result<bool, ReadError> {
        let mut backoff = Backoff::new(wait);
        let reader = self.reader(timeout.min(DUE_BLOCK_TIMEOUT));
        loop {
            // The leader adds a block to decide whether a transaction with this expiry can still be executed.
            let _best_effort = reader.lookup(TransactionId(Hash::ZERO), Some(time)).await;
            let may_repeat = backoff.wait().await;
            let is_reached = self.last_block_time(timeout).await? >= time;
            if is_reached || !may_repeat {
                return Ok(is_reached);
            }
        }
    }
}

/// A moment after `start` at which the transaction begins or ceases to pass, if it does so by one of the `later` times.
async fn find_change(
    forecast: &mut Forecast<'_>,
    start: TimeMs,
    later: [TimeMs; 2],
) -> Result<Option<TimeMs>, SendError> {
    let passes = forecast.failure_at(start).await?.is_none();
    let mut before = start;
    for mut after in later {
        if forecast.failure_at(after).await?.is_none() == passes {
            before = after;
            continue;
        }
        while before.next() < after {
            let middle = TimeMs(before.0.midpoint(after.0));
            if forecast.failure_at(middle).await?.is_none() == passes {
                before = middle;
            } else {
                after = middle;
            }
        }
        return Ok(Some(after));
    }
    Ok(None)
}
