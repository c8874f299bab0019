//! Finds an *alias*: another stored key whose path a proxy would change into that of a request.
//!
//! With a fixed path in `proxy_pass`, nginx decodes a path, merges its slashes and resolves its dot segments. So `files//7`
//! arrives as `files/7`, and nothing in the request shows that.

use quipu_client::linked::Ledger;
use quipu_client::{ReadError, ReadOptions};
use serde_json::Value;

use super::KeyPath;

/// Precedes a key in that of its access record, which outlasts an erasure.
const ACCESS_PREFIX: &str = ".access/";
/// The most records that one scan reads.
const MAX_RECORDS: usize = 10_000;

/// Only the keys of `owner` count, because it can erase no others, and another organisation must not block its erasures.
///
/// An alias with a segment like `x/..` can be anywhere, so it is found only among the first [`MAX_RECORDS`] keys. Any other
/// begins like the key up to one of its slashes, and goes on with a slash or a dot.
pub(crate) async fn find(
    ledger: &Ledger,
    KeyPath { namespace, key }: &KeyPath,
    owner: &str,
) -> Result<Option<String>, ReadError> {
    let folders = key.match_indices('/').filter_map(|(index, _)| key.get(..=index));
    let beginnings = [""].into_iter().chain(folders).flat_map(|folder| [format!("{folder}/"), format!("{folder}.")]);
    let mut options = ReadOptions::default();
    options.limit = MAX_RECORDS;
    for beginning in [String::new()].into_iter().chain(beginnings) {
        let prefix = format!("{ACCESS_PREFIX}{beginning}");
        let listing = ledger.client.scan(namespace, prefix.as_bytes(), &options, ledger.timeout).await?;
        let alias = listing.items.iter().find_map(|entry| {
            let other = str::from_utf8(&entry.key).ok()?.strip_prefix(ACCESS_PREFIX)?;
            let is_owned =
                || serde_json::from_slice::<Value>(&entry.value).is_ok_and(|it| it.get("owner") == Some(&owner.into()));
            (other != key && is_changed_into(other, key) && is_owned()).then_some(other)
        });
        if let Some(alias) = alias {
            return Ok(Some(alias.to_owned()));
        }
        if beginning.is_empty() && listing.next.is_none() {
            break;
        }
    }
    Ok(None)
}

/// Whether the normal form of the path `stored` is `path`.
fn is_changed_into(stored: &str, path: &str) -> bool {
    let mut segments = Vec::new();
    for segment in stored.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    if matches!(stored.rsplit('/').next(), Some("" | "." | "..")) {
        segments.push("");
    }
    segments.join("/") == path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_changes_as_in_nginx() {
        for stored in ["a//b", "/a/b", "a/./b", "a/x/../b", "x/../a///b"] {
            assert!(is_changed_into(stored, "a/b"), "{stored}");
        }
        for stored in ["a//", "a/.", "a/b/.."] {
            assert!(is_changed_into(stored, "a/") && !is_changed_into(stored, "a"), "{stored}");
        }
        assert!(!is_changed_into("a/.b", "a/b"));
    }
}
