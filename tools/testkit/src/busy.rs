//! Decides whether a test's ledgers get a [`BackgroundWriter`] without the test starting one.
//!
//! The choice belongs to the test's thread, so a test makes it before it creates a folder or a network.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{env, thread};

use crate::{BackgroundWrite, BackgroundWriter};

/// Environment variable that gives every ledger of the end-to-end tests a background writer, if it is `1`.
pub const BUSY: &str = "QUIPU_TEST_BUSY";

/// A test beside fewer writes than this has not seen a busy ledger.
const MIN_WRITES: u64 = 5;

thread_local! {
    /// Counts the background writes of this test. `None` if it has none.
    static WRITES: RefCell<Option<Arc<AtomicU64>>> = RefCell::new(is_requested().then(Arc::default));
    /// Whether this test has called [`needs_quiet`].
    static IS_QUIET: Arc<AtomicBool> = Arc::default();
}

fn is_requested() -> bool {
    let check = |value: &_| assert!(value == "1", "{BUSY} must be 1 or unset");
    env::var_os(BUSY).inspect(check).is_some()
}

/// For fixtures: starts a writer if the calling test is to have one. `connect` returns the function that sends a write.
pub fn writer_of_test<F>(connect: impl FnOnce() -> F) -> Option<BackgroundWriter>
where
    F: FnMut(BackgroundWrite) + Send + 'static,
{
    let applied = WRITES.with_borrow(Clone::clone)?;
    let is_quiet = IS_QUIET.with(Arc::clone);
    let mut send = connect();
    Some(BackgroundWriter::counting_in(applied, move |write| {
        if !is_quiet.load(Ordering::Relaxed) {
            send(write);
        }
    }))
}

/// Keeps the ledgers of the calling test quiet from now on, even if [`BUSY`] is set. Call it as late as possible.
/// Writes that have been sent may still be applied.
pub fn needs_quiet(reason: &str) {
    if WRITES.take().is_some() {
        println!("no further background writes: {reason}");
        IS_QUIET.with(|is_quiet| is_quiet.store(true, Ordering::Relaxed));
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
