//! The names of nodes, for log lines. Most code knows a peer only by its slot.
//!
//! Like the log itself, the table belongs to the process. It keeps removed nodes, because their connections end later.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quipu_crypto::id::Slot;
use quipu_ledger::membership::Membership;

static NAMES: Mutex<BTreeMap<Slot, String>> = Mutex::new(BTreeMap::new());

pub(crate) fn learn(membership: &Membership) {
    let nodes = membership.outgoing.iter().chain(&membership.nodes);
    NAMES.lock().extend(nodes.map(|node| (node.slot, node.name.clone())));
}

pub(crate) fn get(slot: Slot) -> String {
    NAMES.lock().get(&slot).cloned().unwrap_or_else(|| format!("slot {slot}"))
}

/// The names separated by commas, or `None` if there are no slots.
pub(crate) fn list(slots: impl Iterator<Item = Slot>) -> Option<String> {
    let names = Vec::from_iter(slots.map(get));
    (!names.is_empty()).then(|| names.join(","))
}
