//! Cursors of the paged routes. A cursor of the state carries the height of the first page, so a client that only
//! follows `next` reads every page at that height, from any node. A cursor of the chain is a position in it.

use std::fmt::Display;
use std::ops::Range;

use quipu_client::At;
use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;
use quipu_ledger::operation::Version;

use super::Api;
use super::params::Params;
use crate::server::json::parse_version;
use crate::server::problem::Problem;

/// The parameters `after` and `at` of a request. `after` is `POSITION` or `POSITION-HEIGHT`.
pub(super) struct PageCursor<P> {
    /// The last key or version of the previous page.
    pub(super) after: Option<P>,
    /// The height to read at: `at` if that is a height, or else the height in `after`, or else that of `at`'s time.
    pub(super) at: Option<Height>,
    /// Whether the caller passes a height as `at`, so that `next` need not carry the height.
    has_at_parameter: bool,
}

impl<P> PageCursor<P> {
    /// Takes both parameters from the query. `parse_position` parses the position.
    pub(super) async fn from_params(
        api: &Api,
        params: &mut Params,
        consistency: Consistency,
        parse_position: fn(&[u8]) -> Option<P>,
    ) -> Result<Self, Problem> {
        let at: Option<At> = params.take_parsed("at")?;
        let invalid = || Problem::invalid("'after' must be the `next` of the previous page");
        let after = params.take_bytes("after")?;
        let after = after.map(|after| parse(&after, parse_position).ok_or_else(invalid));
        let (after, pinned) = after.transpose()?.unzip();
        let has_at_parameter = matches!(at, Some(At::Height(_)));
        // Only the first page resolves a time, because a local read may find a later block for it by the next page.
        let at = if has_at_parameter { at } else { pinned.flatten().map(At::Height).or(at) };
        let at = api.height_at(at, consistency).await?;
        Ok(Self { after, at, has_at_parameter })
    }

    /// The `next` of a page that was read at `height` and ends at `position`.
    pub(super) fn next(&self, position: impl Display, height: Height) -> String {
        if self.has_at_parameter { position.to_string() } else { format!("{position}-{height}") }
    }

    /// The consistency to read with. The previous page may come from a node that is ahead of this one. A linearizable
    /// read then waits until this node has caught up, or fails with an error that sends the client to another node.
    pub(super) fn consistency(&self, api: &Api, requested: Consistency) -> Consistency {
        if self.after.is_some() && self.at > Some(api.executed_height()) {
            Consistency::Linearizable
        } else {
            requested
        }
    }
}

fn parse<P>(cursor: &[u8], parse_position: impl Fn(&[u8]) -> Option<P>) -> Option<(P, Option<Height>)> {
    match str::from_utf8(cursor).ok()?.split_once('-') {
        Some((_, height)) if height.starts_with('+') => None,
        Some((position, height)) => Some((parse_position(position.as_bytes())?, Some(height.parse().ok()?))),
        None => Some((parse_position(cursor)?, None)),
    }
}

/// The bounds of a page that lists the chain from the newest block down. New blocks do not shift later pages.
pub(super) struct DescendingPage {
    /// Only what precedes this position remains to be listed.
    pub(super) before: Version,
    pub(super) limit: usize,
    /// The last executed block when the page was opened.
    pub(super) executed: Height,
    /// The list ends with this block.
    pub(super) lowest: Height,
}

impl DescendingPage {
    /// Takes `before`, `limit` and `consistency`, rejects other parameters, and waits until the page can be read.
    pub(super) async fn open(api: &Api, mut params: Params) -> Result<Self, Problem> {
        let invalid = || Problem::invalid("'before' must be the `next` of the previous page, or HEIGHT.POSITION");
        let parse = |text: Vec<u8>| parse_version(&text).filter(|_| !text.contains(&b'+')).ok_or_else(invalid);
        let before = params.take_bytes("before")?.map(parse).transpose()?;
        let limit = params.take_limit()?;
        let mut consistency = params.take_consistency()?;
        params.reject_unknown()?;
        if before > Some(start_of(api.executed_height().next())) {
            // The previous page may come from a node that is ahead. Catch up, or the blocks between would be skipped.
            consistency = Consistency::Linearizable;
        }
        let executed = api.latest_records(consistency).await?.height;
        let end = start_of(executed.next());
        Ok(Self {
            before: before.map_or(end, |before| before.min(end)),
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            executed,
            lowest: Height::ZERO,
        })
    }

    /// Leaves out what is not in these blocks.
    pub(super) fn restrict_to(&mut self, blocks: &Range<Height>) {
        self.before = self.before.min(start_of(blocks.end));
        self.lowest = blocks.start;
    }

    /// The newest block of which something may remain.
    pub(super) fn first_height(&self) -> Option<Height> {
        let height = match self.before.position {
            0 => self.before.height.previous(),
            _ => Some(self.before.height),
        };
        height.filter(|height| *height >= self.lowest)
    }

    /// The `next` of a page that ends here.
    pub(super) fn next(&self) -> Option<String> {
        self.first_height().map(|_| self.before.to_string())
    }
}

/// The position that only earlier blocks precede.
pub(super) const fn start_of(height: Height) -> Version {
    Version { height, position: 0 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read_key(text: &[u8]) -> Option<Vec<u8>> {
        hex::decode(text).ok()
    }

    proptest! {
        #[test]
        fn a_cursor_round_trips(key: Vec<u8>, height: u64, has_at_parameter: bool) {
            let cursor = PageCursor::<Vec<u8>> { after: None, at: None, has_at_parameter };
            let next = cursor.next(hex::encode(&key), Height(height));
            let pinned = (!has_at_parameter).then_some(Height(height));
            prop_assert_eq!(parse(next.as_bytes(), read_key), Some((key, pinned)));
        }

        #[test]
        fn a_malformed_height_is_rejected(height in "[0-9]{0,3}[^0-9][0-9-]{0,3}|[1-9][0-9]{20}|") {
            prop_assert_eq!(parse(format!("6b-{height}").as_bytes(), read_key), None);
        }
    }
}
