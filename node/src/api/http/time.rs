//! Times in a request: the parameters `at`, `since` and `until`, and the blocks that they select.
//!
//! Block times never decrease, and a node keeps every header, also of pruned blocks. So any node resolves any time. If
//! it lacks the state at that height, the read fails as it does for the height itself.

use std::ops::Range;
use std::str::FromStr;
use std::time::Instant;

use quipu_client::At;
use quipu_client::protocol::{Consistency, Unavailable};
use quipu_crypto::id::{Height, TimeMs};
use quipu_genesis::text::{period_bound_warning, read_period_bound};

use super::Api;
use super::freshness::{FRESH_BLOCK_TIMEOUT, POLL_INTERVAL};
use super::params::Params;
use crate::server::problem::Problem;

/// The value of `since` or `until`.
struct Bound(TimeMs);

impl FromStr for Bound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        read_period_bound(text).map(Self).map_err(str::to_owned)
    }
}

/// The block times from `since` on, and before `until`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) since: Option<TimeMs>,
    pub(super) until: Option<TimeMs>,
}

impl Period {
    /// Takes the parameters `since` and `until`.
    pub(super) fn from_params(params: &mut Params) -> Result<Self, Problem> {
        Ok(Self {
            since: params.take_parsed("since")?.map(|Bound(time)| time),
            until: params.take_parsed("until")?.map(|Bound(time)| time),
        })
    }

    /// Why a bound may not mean what the caller thinks.
    pub(super) fn warning(self) -> Option<String> {
        self.since.into_iter().chain(self.until).find_map(period_bound_warning)
    }
}

impl Api {
    /// The height that `at` selects.
    ///
    /// Only a later block settles which block is the last one before a time. This waits for one, so that a time always
    /// gives the same height. A future time takes the last executed block instead, and so does a local read, which must
    /// work without a leader.
    pub(super) async fn height_at(&self, at: Option<At>, consistency: Consistency) -> Result<Option<Height>, Problem> {
        let end = match at {
            None => return Ok(None),
            Some(At::Height(height)) => return Ok(Some(height)),
            Some(At::Before(end)) => end,
        };
        let started = Instant::now();
        loop {
            let (height, executed) = self.last_before(end)?;
            if height < executed {
                return Ok(Some(height));
            }
            if consistency == Consistency::Local {
                return Ok(Some(executed));
            }
            let Some(wait) = At::wait_until(end, self.service.status.time()) else {
                self.service.prepare_read(consistency).await?;
                return Ok(Some(self.last_before(end)?.0));
            };
            if started.elapsed() >= FRESH_BLOCK_TIMEOUT {
                return Err(Unavailable::NoLeader.into());
            }
            tokio::time::sleep(wait).await;
            self.request_block(end).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The heights of the blocks in `period`, up to the executed block `last`.
    pub(super) fn blocks_in(&self, period: Period, last: Height) -> Result<Range<Height>, Problem> {
        if period.until.is_some_and(|until| period.since > Some(until)) {
            return Err(Problem::invalid("'since' is later than 'until'; swap them"));
        }
        // This never selects block 0, which has no transactions.
        let first_since = |time: TimeMs| self.last_before(time).map(|(height, _)| height.min(last).next());
        let start = period.since.map_or(Ok(Height::ZERO), first_since)?;
        let end = period.until.map_or(Ok(last.next()), first_since)?;
        Ok(start..end)
    }

    /// The last executed block before `time` or else block 0, and the last executed block of all.
    fn last_before(&self, time: TimeMs) -> Result<(Height, Height), Unavailable> {
        self.service.read_store(|| {
            let view = self.service.store.view()?;
            Ok((view.last_before(time)?, view.height()))
        })
    }
}
