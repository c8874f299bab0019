//! A check of a ring whose last segment is replaced meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ring::{Ledger, Ring};
use quipu_testkit::wait_for;

use super::consortium::{Consortium, ROOMY};
use super::guards::client_settings;

/// Pauses [`Ring::status`] between the listing of the copies, which asks for the height, and their checks.
struct PausingLedger {
    ledger: Arc<dyn Ledger>,
    is_listed: AtomicBool,
    /// The pause lasts from the first rendezvous to the second.
    pause: Arc<Barrier>,
}

impl Ledger for PausingLedger {
    fn membership(&self) -> Arc<Membership> {
        self.ledger.membership()
    }

    fn members(&self) -> Members {
        if self.is_listed.swap(false, Ordering::Relaxed) {
            self.pause.wait();
            self.pause.wait();
        }
        self.ledger.members()
    }

    fn height(&self) -> Option<Height> {
        self.is_listed.store(true, Ordering::Relaxed);
        self.ledger.height()
    }

    fn block_hash(&self, height: Height) -> Result<Option<Hash>, String> {
        self.ledger.block_hash(height)
    }
}

#[test]
fn a_segment_that_a_longer_one_replaces_during_the_check_is_not_missing() {
    let _writes = quipu_testkit::beside_writes();
    let mut consortium = Consortium::found(&["acme", "bank"]);
    // With short segments, the background writes would add them faster than a busy machine archives them.
    consortium.start_with("acme-0", &format!("--max-size {ROOMY} --segment-blocks 1024"));
    consortium.wait_for_status("acme-0", |_| true);
    let grow = |key: &str| {
        consortium.put(key);
        consortium.ok(&format!("archive create acme --to {}", consortium.place("acme-0")));
    };
    let settings = || client_settings(&consortium, "clerk-acme.key");
    let listed = wait_for("the last segment is incomplete", || {
        grow("first");
        let status = Ring::new(settings()).unwrap().status().unwrap();
        let last = status.segments.last().unwrap().name;
        (last.blocks() < status.segment_length.get()).then_some(last).ok_or(last)
    });

    let pause = Arc::new(Barrier::new(2));
    let mut settings = settings();
    let is_listed = AtomicBool::new(false);
    settings.ledger = Arc::new(PausingLedger { ledger: settings.ledger, is_listed, pause: Arc::clone(&pause) });
    let check = thread::spawn(|| Ring::new(settings).unwrap().status().unwrap());
    pause.wait();
    grow("second");
    pause.wait();
    let status = check.join().unwrap();
    assert_eq!(status.missing(), []);
    let replaced = status.segments.iter().find(|segment| segment.name.first == listed.first).unwrap();
    assert!(replaced.name.last > listed.last && replaced.copies.len() == 1, "{replaced:?}");
}
