//! A limit on connections that evicts instead of refusing, so that idle callers cannot lock others out.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::server::client_limits::ClientAddr;

pub(crate) struct Slots {
    capacity: usize,
    /// Oldest first. Dropping a sender evicts its holder.
    holders: Mutex<Vec<(ClientAddr, oneshot::Sender<()>)>>,
}

impl Slots {
    pub(crate) fn new(capacity: usize) -> Self {
        let holders = Mutex::default();
        Self { capacity, holders }
    }

    /// Takes a slot. If none is free, the address with the most slots loses its oldest. The result resolves when its
    /// holder is evicted in turn, and dropping it frees the slot.
    pub(crate) fn take(&self, address: ClientAddr) -> oneshot::Receiver<()> {
        let mut holders = self.holders.lock();
        let (evict, evicted) = oneshot::channel();
        holders.retain(|(_, evict)| !evict.is_closed());
        holders.push((address, evict));
        if holders.len() > self.capacity {
            let mut counts = HashMap::<ClientAddr, usize>::new();
            for (address, _) in holders.iter() {
                let count = counts.entry(*address).or_default();
                *count = count.saturating_add(1);
            }
            let most = counts.values().max();
            let oldest = holders.iter().position(|(address, _)| counts.get(address) == most);
            holders.remove(oldest.unwrap_or(0));
        }
        evicted
    }
}
