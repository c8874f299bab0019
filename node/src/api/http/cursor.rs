//! Cursors of the paged state routes. A cursor carries the height of the first page, so a client that only follows
//! `next` reads every page at that height, from any node.

use std::fmt::Display;

use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;

use super::Api;
use super::params::Params;
use crate::server::problem::Problem;

/// The parameters `after` and `at` of a request. `after` is `POSITION` or `POSITION-HEIGHT`.
pub(super) struct PageCursor<P> {
    /// The last key or version of the previous page.
    pub(super) after: Option<P>,
    /// The height to read at: `at` if it is given, otherwise the height in `after`.
    pub(super) at: Option<Height>,
    /// Whether the caller passes `at` itself, so that `next` need not carry the height.
    has_at_parameter: bool,
}

impl<P> PageCursor<P> {
    /// Takes both parameters from the query. `parse_position` parses the position.
    pub(super) fn from_params(
        params: &mut Params,
        parse_position: impl Fn(&[u8]) -> Option<P>,
    ) -> Result<Self, Problem> {
        let at = params.take_parsed("at")?;
        let invalid = || Problem::invalid("'after' must be the `next` of the previous page");
        let after = params.take_bytes("after")?;
        let after = after.map(|after| parse(&after, parse_position).ok_or_else(invalid));
        let (after, pinned) = after.transpose()?.unzip();
        Ok(Self {
            after,
            at: at.or(pinned.flatten()),
            has_at_parameter: at.is_some(),
        })
    }

    /// The `next` of a page that was read at `height` and ends at `position`.
    pub(super) fn next(&self, position: impl Display, height: Height) -> String {
        if self.has_at_parameter {
            position.to_string()
        } else {
            format!("{position}-{height}")
        }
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
