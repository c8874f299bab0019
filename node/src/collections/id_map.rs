//! Hash maps and sets of transaction ids.
//!
//! An id is already a cryptographic hash, so `SipHash` would be wasted on it. Its bits cannot serve as the hash either,
//! because a sender can try nonces until many ids share them. These maps mix the id with a random key, using `aHash`.

use std::collections::{HashMap, HashSet};

use quipu_crypto::id::TransactionId;

pub(crate) type IdMap<V> = HashMap<TransactionId, V, ahash::RandomState>;
pub(crate) type IdSet = HashSet<TransactionId, ahash::RandomState>;
