//! One asynchronous lock for each key. A key that is not locked takes no memory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::key::Key;

/// The locked keys. Nothing is sent on a channel: it wakes the waiters by closing.
#[derive(Clone, Debug, Default)]
pub(super) struct Locks(Arc<Mutex<HashMap<Key, watch::Sender<()>>>>);

/// Unlocks its key when it is dropped.
#[derive(Debug)]
pub(super) struct Lock(Locks, Key);

impl Locks {
    /// The number of locked keys: of writes that are in progress, or whose reply is not stored yet.
    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(super) fn try_lock(&self, key: Key) -> Result<Lock, watch::Receiver<()>> {
        match self.0.lock().entry(key) {
            Entry::Occupied(held) => Err(held.get().subscribe()),
            Entry::Vacant(free) => {
                free.insert(watch::Sender::default());
                Ok(Lock(self.clone(), key))
            }
        }
    }

    pub(super) async fn lock(&self, key: Key) -> Lock {
        loop {
            let _closed = match self.try_lock(key) {
                Ok(lock) => return lock,
                Err(mut held) => held.changed().await,
            };
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let Self(Locks(locked), key) = self;
        locked.lock().remove(key);
    }
}
