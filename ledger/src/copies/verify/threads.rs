//! The thread pool of a verification.
//!
//! Callers collect results in submission order, so the report does not depend on scheduling.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the verifier consumes results in order")]

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuilder};

use super::report::VerifyError;

/// A pool with one thread per core. Cheap to clone.
#[derive(Clone)]
pub(super) struct VerifyPool(Arc<ThreadPool>);

/// A handle to the result of a spawned task.
pub(super) struct TaskHandle<T>(Receiver<T>);

impl VerifyPool {
    pub(super) fn new() -> Result<Self, VerifyError> {
        let pool = ThreadPoolBuilder::new().thread_name(|number| format!("verify-{number}"));
        let pool = pool.build().map_err(|error| VerifyError::Scratch(error.to_string()))?;
        Ok(Self(Arc::new(pool)))
    }

    pub(super) fn count(&self) -> usize {
        self.0.current_num_threads()
    }

    /// Runs `task` in the background.
    pub(super) fn spawn<T: Send + 'static>(&self, task: impl FnOnce() -> T + Send + 'static) -> TaskHandle<T> {
        let (sender, receiver) = mpsc::channel();
        self.0.spawn(move || {
            // The receiver is gone if the verification has already ended.
            let _ = sender.send(task());
        });
        TaskHandle(receiver)
    }

    /// Applies `work` to the items in parallel, and returns the results in order.
    pub(super) fn map<I: Send, T: Send>(&self, items: Vec<I>, work: impl Fn(I) -> T + Sync + Send) -> Vec<T> {
        self.0.install(|| items.into_par_iter().map(work).collect())
    }
}

impl<T> TaskHandle<T> {
    /// Blocks until the task has finished.
    pub(super) fn join(self) -> Result<T, VerifyError> {
        let lost = |_| VerifyError::Scratch("a verification thread exited unexpectedly".to_owned());
        self.0.recv().map_err(lost)
    }
}
