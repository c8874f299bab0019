//! The `deny` entry of `node.toml`.

use quipu_crypto::key::PublicKey;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serializer};

/// Maximum number of keys in the list.
const MAX_DENIED: usize = 256;

pub(super) fn serialize<S: Serializer>(keys: &[PublicKey], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(keys.iter().map(ToString::to_string))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<PublicKey>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    if texts.len() > MAX_DENIED {
        return Err(D::Error::custom(format!(
            "deny has more than {MAX_DENIED} keys; delete those of nodes that were removed"
        )));
    }
    let parse = |text: &String| {
        text.trim().to_ascii_lowercase().parse().map_err(|_| {
            D::Error::custom(format!(
                "{text:?} is not a node's key: expected 64 hexadecimal digits, as shown by `quipu node list`"
            ))
        })
    };
    texts.iter().map(parse).collect()
}
