//! A simulated thread that processes items in order, each with a delay.
//!
//! An item's result is computed from the state when it begins, and becomes visible when it completes.

use std::collections::VecDeque;

/// A thread that turns each `I` into an `O`.
#[derive(Debug)]
pub(super) struct Worker<I, O> {
    waiting: VecDeque<I>,
    /// The completion time and result of the current item.
    busy: Option<(u64, O)>,
}

impl<I, O> Worker<I, O> {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new(), busy: None }
    }

    pub(super) fn push(&mut self, item: I) {
        self.waiting.push_back(item);
    }

    /// Takes the next item if the thread is idle. [`Self::begin`] must follow.
    pub(super) fn next(&mut self) -> Option<I> {
        if self.busy.is_some() {
            return None;
        }
        self.waiting.pop_front()
    }

    /// Gives back what cannot be begun yet.
    pub(super) fn put_back(&mut self, item: I) {
        self.waiting.push_front(item);
    }

    pub(super) fn begin(&mut self, until: u64, outcome: O) {
        assert!(self.busy.is_none(), "a thread does one thing at a time");
        self.busy = Some((until, outcome));
    }

    /// Makes the current item complete at `latest`, if it would take longer.
    pub(super) fn finish_by(&mut self, latest: u64) {
        if let Some((until, _)) = &mut self.busy {
            *until = latest.min(*until);
        }
    }

    /// Returns the current item's result if it has completed.
    pub(super) fn done(&mut self, now: u64) -> Option<O> {
        if self.busy.as_ref().is_none_or(|(until, _)| *until > now) {
            return None;
        }
        self.busy.take().map(|(_, outcome)| outcome)
    }
}
