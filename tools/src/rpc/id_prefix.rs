//! Completes an abbreviated transaction id.

use std::collections::BTreeSet;
use std::str::FromStr;

use futures_util::future::join_all;
use quipu_client::linked::{Ledgers, LinkedError};
use quipu_client::{ClientError, ReadError};
use quipu_crypto::id::TransactionId;
use quipu_ledger::id_prefix::{IdPrefix, IdPrefixError};

use super::shards::Rings;
use crate::error::{CliError, ExitKind};
use crate::output::Output;

/// An id as a user gives it: whole, its first digits, or as the explorer shortens it, `500ae6d4…3276d4`.
#[derive(Clone, Debug)]
pub(crate) struct ShortId {
    prefix: IdPrefix,
    suffix: String,
}

impl ShortId {
    pub(crate) fn whole(&self) -> Option<TransactionId> {
        self.prefix.whole().filter(|_| self.suffix.is_empty())
    }
}

impl FromStr for ShortId {
    type Err = IdPrefixError;

    fn from_str(text: &str) -> Result<Self, IdPrefixError> {
        let parts = text.split_once('…').or_else(|| text.split_once("..."));
        let (prefix, suffix) =
            parts.filter(|(_, end)| end.bytes().all(|byte| byte.is_ascii_hexdigit())).unwrap_or((text, ""));
        Ok(Self { prefix: prefix.parse()?, suffix: suffix.to_ascii_lowercase() })
    }
}

/// The only executed transaction that has the prefix, on the first ledger and all its shards. A whole id is returned
/// without a request. The nodes prove nothing here, so the caller must show the whole id.
pub(crate) async fn complete(ledgers: &Ledgers, short: &ShortId, output: Output) -> Result<TransactionId, CliError> {
    let ShortId { prefix, suffix } = short;
    if let Some(id) = short.whole() {
        return Ok(id);
    }
    let rings = Rings::read(ledgers.first(), ledgers.first().timeout).await?;
    let mut networks = rings.networks();
    let first = ledgers.first().network();
    networks.insert(first);
    let searches = networks.iter().map(async |&network| {
        let ledger = ledgers.get(network).await?;
        let found = ledger.client.transactions_with_prefix(prefix, ledger.timeout).await;
        found.map_err(|error| LinkedError::Read(ledger.name, error))
    });
    let mut ids = BTreeSet::new();
    for (&network, found) in networks.iter().zip(join_all(searches).await) {
        match found {
            Ok(found) => ids.extend(found),
            Err(error) if network != first && !rings.is_current(network) => {
                output.warn(format_args!("a removed shard was not searched: {error}"));
            }
            Err(LinkedError::Read(name, ReadError::Client(ClientError::Protocol { .. }))) => {
                let text = format!("no node of '{name}' that answered can complete an id; that needs version 0.4");
                return Err(CliError::general("protocol", text).hint("pass all 64 digits of the id"));
            }
            Err(error @ LinkedError::Read(_, ReadError::Unavailable(_))) => {
                return Err(CliError::from(error)
                    .hint("try again, or pass the whole id; a prefix needs a node that knows every block"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    match Vec::from_iter(ids).as_slice() {
        [id] if id.to_string().ends_with(suffix) => Ok(*id),
        [] | [_] => Err(CliError::not_found(format!("no executed transaction has the id {prefix}...{suffix}"))
            .hint("to ask about one that may still be pending, pass its whole id or its file to `quipu tx show`")),
        several => {
            let several = Vec::from_iter(several.iter().map(ToString::to_string)).join(", ");
            let text = format!("several transactions' ids start with {prefix}, such as {several}");
            Err(CliError::new(ExitKind::Usage, "ambiguous", text).hint("pass more digits"))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_ellipsis_may_be_followed_only_by_hex_digits(
            start in "[0-9a-f]{4,64}",
            ellipsis in "…|[.]{3}",
            end in "[0-9a-fA-F]{0,8}",
            stray in r"[^0-9a-fA-F\s]\PC*",
        ) {
            let text = format!("{start}{ellipsis}{end}");
            let short: ShortId = text.parse().unwrap();
            prop_assert_eq!(short.whole().is_some(), start.len() == 64 && end.is_empty());
            prop_assert_eq!((short.prefix.to_string(), short.suffix), (start, end.to_lowercase()));
            prop_assert!((text + &stray).parse::<ShortId>().is_err());
        }
    }
}
