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
const RECORDS_PER_SCAN: usize = 10_000;

/// Only the keys of `owner` count, because it can erase no others, and another organisation must not block its erasures.
///
/// An alias with a segment like `x/..` can be anywhere in the order of keys, so this reads all access records.
pub(crate) async fn find(
    ledger: &Ledger,
    KeyPath { namespace, key }: &KeyPath,
    owner: &str,
) -> Result<Option<String>, ReadError> {
    let mut options = ReadOptions::default();
    options.limit = RECORDS_PER_SCAN;
    loop {
        let listing = ledger.client.scan(namespace, ACCESS_PREFIX.as_bytes(), &options, ledger.timeout).await?;
        let alias = listing.items.iter().find_map(|entry| {
            let other = str::from_utf8(&entry.key).ok()?.strip_prefix(ACCESS_PREFIX)?;
            let is_owned =
                || serde_json::from_slice::<Value>(&entry.value).is_ok_and(|it| it.get("owner") == Some(&owner.into()));
            (other != key && is_changed_into(other, key) && is_owned()).then_some(other)
        });
        if alias.is_some() || listing.next.is_none() {
            return Ok(alias.map(str::to_owned));
        }
        options.after = listing.next;
    }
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
