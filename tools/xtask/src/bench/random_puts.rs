//! Keys and values like those of `quipu bench --keys random`, as text that needs no escapes in JSON.

use std::hash::{BuildHasher, RandomState};

const VALUE_BYTES: usize = 200;
/// Values are cut from a random text of this size, which is cheaper than generating each.
const TEXT_BYTES: usize = 1 << 20;

pub(super) struct RandomPuts(String);

impl RandomPuts {
    pub(super) fn new() -> Self {
        let random = RandomState::new();
        let bytes = (0..TEXT_BYTES / 8).flat_map(|word| random.hash_one(word).to_le_bytes());
        // None of the 32 characters from `^` on needs an escape in JSON.
        Self(bytes.map(|byte| char::from(b'^'.saturating_add(byte % 32))).collect())
    }

    /// Returns a new key of 32 hex digits, and a value.
    pub(super) fn draw(&self) -> (String, &str) {
        // Each `RandomState` is a different hash function.
        let random = RandomState::new();
        let key = format!("{:016x}{:016x}", random.hash_one("high"), random.hash_one("low"));
        let start = usize::try_from(random.hash_one("value")).unwrap_or_default() % (TEXT_BYTES - VALUE_BYTES);
        (key, self.0.get(start..start.saturating_add(VALUE_BYTES)).unwrap_or_default())
    }
}
