//! How a thread takes over the work of an idle one, without letting an input overtake an earlier one.
//!
//! Waking a thread takes longer than most of the work on a write's path. So a thread that has an input does that work
//! itself if nothing is queued, and otherwise queues the input as usual.
//!
//! `tests/it/hand_over.rs` compiles this file with loom's types, and checks every interleaving with up to three
//! preemptions.

use super::primitives::{AtomicUsize, Mutex, Ordering};

/// Counts the inputs that were queued for a thread, and that it has not finished.
#[derive(Default)]
pub(super) struct Backlog(AtomicUsize);

impl Backlog {
    /// Calls `shortcut` if the backlog is empty. Otherwise, or if that returns `None`, the caller must queue its input,
    /// which is counted from now on.
    pub(super) fn try_shortcut<T>(&self, shortcut: impl FnOnce() -> Option<T>) -> Option<T> {
        // `Acquire` pairs with `finish`, so the shortcut sees everything that the thread has done for earlier inputs.
        let result = if self.0.load(Ordering::Acquire) == 0 { shortcut() } else { None };
        if result.is_none() {
            self.add();
        }
        result
    }

    /// Counts an input that the caller is about to queue.
    pub(super) fn add(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }

    /// Records that no shortcut can overtake these inputs any more.
    pub(super) fn finish(&self, count: usize) {
        self.0.fetch_sub(count, Ordering::AcqRel);
    }
}

/// An event loop that other threads may run while its own thread waits.
pub(super) struct SharedLoop<L> {
    /// Present only while the loop's own thread waits. So after an exit or a panic, no other thread finds it.
    event_loop: Mutex<Option<L>>,
    backlog: Backlog,
}

impl<L> SharedLoop<L> {
    pub(super) fn new() -> Self {
        Self { event_loop: Mutex::new(None), backlog: Backlog::default() }
    }

    /// Handles `input` now if that overtakes nothing and the loop `is_ready`. Otherwise returns it, and the caller must
    /// queue it.
    pub(super) fn try_run<I>(
        &self,
        input: I,
        is_ready: impl FnOnce(&L) -> bool,
        handle: impl FnOnce(&mut L, I),
    ) -> Option<I> {
        let mut input = Some(input);
        self.backlog.try_shortcut(|| {
            let mut guard = self.event_loop.try_lock()?;
            let event_loop = guard.as_mut().filter(|event_loop| is_ready(event_loop))?;
            input.take().map(|input| handle(event_loop, input))
        });
        input
    }

    /// Makes every later input wait in its queue.
    pub(super) fn close(&self) {
        self.backlog.add();
    }

    /// Lets other threads use `event_loop` while its own thread calls `wait`. `wait` returns what it has taken from
    /// the queues, and how many of those inputs came from [`Self::try_run`].
    pub(super) fn lend<T>(&self, event_loop: L, wait: impl FnOnce() -> (T, usize)) -> (L, T) {
        *self.event_loop.lock() = Some(event_loop);
        let (taken, count) = wait();
        let event_loop = self.event_loop.lock().take().expect("only the loop's own thread takes it");
        // Only now: these inputs are not handled yet, and another thread could have run a later one first.
        self.backlog.finish(count);
        (event_loop, taken)
    }
}
