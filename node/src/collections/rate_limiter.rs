//! A limit on the request rate of each caller, by the generic cell rate algorithm.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Limits the request rate for each key, such as a client's address.
///
/// Each request costs a fixed time: the inverse of the allowed rate. A key's backlog is the time until its past requests
/// would have ended at that rate.
pub struct RateLimiter<K> {
    /// When the backlog of each key ends.
    busy_until: HashMap<K, Instant>,
}

impl<K> Default for RateLimiter<K> {
    fn default() -> Self {
        let busy_until = HashMap::new();
        Self { busy_until }
    }
}

impl<K: Eq + Hash> RateLimiter<K> {
    /// Adds `cost` to the backlog of `key`. If that already exceeds `max_backlog`, this counts nothing, and fails with
    /// the time that the caller must wait.
    pub fn admit(&mut self, key: K, cost: Duration, max_backlog: Duration, now: Instant) -> Result<(), Duration> {
        // Idle keys are dropped before the table would grow.
        if self.busy_until.len() == self.busy_until.capacity() && !self.busy_until.contains_key(&key) {
            self.busy_until.retain(|_, until| *until > now);
        }
        let until = self.busy_until.entry(key).or_insert(now);
        let backlog = until.saturating_duration_since(now);
        if backlog > max_backlog {
            return Err(backlog.saturating_sub(max_backlog));
        }
        *until = now.checked_add(backlog.saturating_add(cost)).unwrap_or(now);
        Ok(())
    }

    /// The number of keys in memory.
    pub fn key_count(&self) -> usize {
        self.busy_until.len()
    }
}
