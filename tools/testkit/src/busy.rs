//! Decides whether a test's ledgers get a [`BackgroundWriter`](crate::BackgroundWriter) without the test starting one.
//!
//! The choice belongs to the test's thread, so a test makes it before it creates a folder.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, thread};

/// Environment variable that gives every ledger of the end-to-end tests a background writer, if it is `1`.
pub const BUSY: &str = "QUIPU_TEST_BUSY";

/// A test beside fewer writes than this has not seen a busy ledger.
const MIN_WRITES: u64 = 5;

thread_local! {
    /// Counts the background writes of this test. `None` if it has none.
    static WRITES: RefCell<Option<Arc<AtomicU64>>> = RefCell::new(is_requested().then(Arc::default));
}

fn is_requested() -> bool {
    let check = |value: &_| assert!(value == "1", "{BUSY} must be 1 or unset");
    env::var_os(BUSY).inspect(check).is_some()
}

/// The counter for the background writes of the calling test, if it is to have any.
pub fn background_writes() -> Option<Arc<AtomicU64>> {
    WRITES.with_borrow(Clone::clone)
}

/// Keeps the ledgers of the calling test quiet, even if [`BUSY`] is set.
pub fn needs_quiet(reason: &str) {
    if WRITES.take().is_some() {
        println!("no background writes: {reason}");
    }
}

/// Gives the ledgers of the calling test background writes, even if [`BUSY`] is not set.
#[must_use = "it checks at the end of the test that there were writes"]
pub fn beside_writes() -> BesideWrites {
    BesideWrites(WRITES.with_borrow_mut(|writes| Arc::clone(writes.get_or_insert_default())))
}

/// Fails the test when it is dropped, unless the test has had background writes.
pub struct BesideWrites(Arc<AtomicU64>);

impl Drop for BesideWrites {
    fn drop(&mut self) {
        let count = self.0.load(Ordering::Relaxed);
        assert!(count >= MIN_WRITES || thread::panicking(), "the test had only {count} background writes");
    }
}
