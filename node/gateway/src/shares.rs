//! Divides the gateway's capacity among its callers, so that one cannot stop the others.
//!
//! A caller gets a further place only while it holds fewer than remain free. So a lone caller gets half of them, and a
//! newcomer finds room.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quipu_node::server::Problem;

use crate::auth::Caller;
use crate::reply::unavailable;

pub(crate) struct Shares {
    /// The reads that are forwarded to nodes, including streams.
    reads: Arc<Pool>,
    streams: Arc<Pool>,
    writes: Arc<Pool>,
    /// The lock of each caller that has a trial of rules in progress.
    trials: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Shares {
    pub(crate) fn new(max_connections: u16) -> Self {
        // Each read needs a connection from the caller and one to a node, and one address gets half of either's limit.
        let reads = usize::from(max_connections) / 2;
        Self {
            reads: Pool::new("reads and streams", reads),
            streams: Pool::new("open streams", reads.saturating_sub(reads / 4)),
            writes: Pool::new("writes in progress", max_connections.into()),
            trials: Mutex::default(),
        }
    }

    pub(crate) fn for_read(&self, caller: &Caller, is_stream: bool) -> Result<Vec<Place>, Problem> {
        if !is_stream {
            return Ok(vec![self.reads.take(caller.id())?]);
        }
        // They count apart from the caller's other reads, which they would otherwise stop.
        Ok(vec![self.streams.take(caller.id())?, self.reads.take(&format!("{} in streams", caller.id()))?])
    }

    pub(crate) fn for_write(&self, caller: &Caller) -> Result<Place, Problem> {
        self.writes.take(caller.id())
    }

    /// Waits for the caller's earlier trials, because a node runs only two at once.
    pub(crate) async fn for_trial(&self, caller: &Caller) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut trials = self.trials.lock();
            trials.retain(|_, lock| lock.strong_count() > 0);
            let lock = trials.get(caller.id()).and_then(Weak::upgrade).unwrap_or_default();
            trials.insert(caller.id().to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

struct Pool {
    /// What takes a place, for the error message.
    purpose: &'static str,
    usage: Mutex<Usage>,
}

struct Usage {
    free: usize,
    /// The number of places of each caller that holds any.
    held: HashMap<String, usize>,
}

/// A place in a pool, which is free again once this is dropped.
pub(crate) struct Place {
    pool: Arc<Pool>,
    caller: String,
}

impl Pool {
    fn new(purpose: &'static str, free: usize) -> Arc<Self> {
        Arc::new(Self { purpose, usage: Mutex::new(Usage { free, held: HashMap::new() }) })
    }

    fn take(self: &Arc<Self>, caller: &str) -> Result<Place, Problem> {
        let mut usage = self.usage.lock();
        let held = usage.held.get(caller).copied().unwrap_or_default();
        if held >= usage.free {
            return Err(unavailable(format!(
                "the gateway has too many {}, of which {caller} has {held}; end some, or raise --max-connections",
                self.purpose
            )));
        }
        usage.free = usage.free.saturating_sub(1);
        usage.held.insert(caller.to_owned(), held.saturating_add(1));
        Ok(Place { pool: Arc::clone(self), caller: caller.to_owned() })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut usage = self.pool.usage.lock();
        usage.free = usage.free.saturating_add(1);
        match usage.held.get_mut(&self.caller) {
            Some(held) if *held > 1 => *held = held.saturating_sub(1),
            _ => drop(usage.held.remove(&self.caller)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_gets_half_of_what_the_others_have_left() {
        let pool = Shares::new(16).writes;
        let fill = |caller| Vec::from_iter(std::iter::from_fn(|| pool.take(caller).ok()));
        let places = ["a", "b", "c", "d", "e", "f"].map(fill);
        assert_eq!(places.each_ref().map(Vec::len), [8, 4, 2, 1, 1, 0]);
        drop(places);
        assert!(pool.usage.lock().held.is_empty());
        assert_eq!(fill("f").len(), 8);
    }
}
