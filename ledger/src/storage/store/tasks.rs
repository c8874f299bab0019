//! The health of background tasks: which of them are failing, why, and how long each should wait before it tries again.
//!
//! The store's own threads report here, and so do those of the node that has opened the store.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Store;

/// The back-off after a first failure. It doubles with each further one, up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The minimum time between two log lines of a task that keeps failing.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A longer error is cut off, because it may quote a peer or a server.
const MAX_ERROR_CHARS: usize = 1000;

/// The background tasks that have reported an attempt, by name. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct Tasks(Arc<Mutex<BTreeMap<&'static str, TaskStatus>>>);

/// How the attempts of one background task have ended.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TaskStatus {
    /// The number of failed attempts.
    pub failures: u64,
    /// The number of failed attempts since the last successful one.
    pub consecutive_failures: u32,
    /// The error of the last attempt, if that failed.
    pub error: Option<String>,
    logged_at: Option<Instant>,
}

impl Tasks {
    /// Runs one attempt of the task `name` and records its result. A panic counts as a failure.
    ///
    /// # Errors
    /// If the attempt fails, returns how long to wait before the next one.
    pub fn attempt<T, E: Display>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Duration> {
        match catch_unwind(AssertUnwindSafe(work)) {
            Ok(Ok(value)) => {
                self.succeeded(name);
                Ok(value)
            }
            Ok(Err(error)) => Err(self.failed(name, &error)),
            Err(panic) => {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
                Err(self.failed(name, &format_args!("panicked: {}", message.unwrap_or("see the log"))))
            }
        }
    }

    /// Records that the task `name` has succeeded or made progress.
    pub fn succeeded(&self, name: &'static str) {
        let mut tasks = self.0.lock();
        let task = tasks.entry(name).or_default();
        task.consecutive_failures = 0;
        task.logged_at = None;
        if task.error.take().is_some() {
            tracing::info!(task = name, "background task has recovered");
        }
    }

    /// Records and logs a failed attempt of the task `name`. Returns how long to wait before the next one.
    pub fn failed(&self, name: &'static str, error: &dyn Display) -> Duration {
        let error: String = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
        let mut tasks = self.0.lock();
        let task = tasks.entry(name).or_default();
        let backoff = MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(task.consecutive_failures));
        task.failures = task.failures.saturating_add(1);
        task.consecutive_failures = task.consecutive_failures.saturating_add(1);
        if task.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            task.logged_at = Some(Instant::now());
            let failures = task.consecutive_failures;
            tracing::error!(task = name, %error, failures, "background task failed");
        }
        task.error = Some(error);
        backoff.min(MAX_BACKOFF)
    }

    /// The status of every task, by name.
    #[must_use]
    pub fn statuses(&self) -> BTreeMap<&'static str, TaskStatus> {
        self.0.lock().clone()
    }
}

impl Store {
    /// The health of the store's background tasks. The owner of the store reports its own tasks there too.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.0.database.tasks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_a_minute_and_a_success_resets_it() {
        let tasks = Tasks::default();
        let fail = || tasks.attempt("a", || Err::<(), _>("no space")).unwrap_err().as_secs();
        let backoffs: Vec<u64> = (0..100).map(|_| fail()).collect();
        assert_eq!((&backoffs[..8], backoffs[99]), (&[1, 2, 4, 8, 16, 32, 60, 60][..], 60));
        assert_eq!(tasks.statuses()["a"].error.as_deref(), Some("no space"));

        assert_eq!(tasks.attempt("a", || Ok::<_, &str>(7)), Ok(7));
        let status = &tasks.statuses()["a"];
        assert_eq!((status.failures, status.consecutive_failures), (100, 0));
        assert_eq!((&status.error, fail()), (&None, 1));
    }

    #[test]
    fn a_panic_is_a_failure_and_a_long_error_is_cut_off() {
        let tasks = Tasks::default();
        let result = tasks.attempt("a", || -> Result<(), &str> { panic!("{}", "é".repeat(5000)) });
        assert_eq!(result, Err(MIN_BACKOFF));
        let error = tasks.statuses()["a"].error.clone().unwrap();
        assert!(error.starts_with("panicked: éé") && error.chars().count() == MAX_ERROR_CHARS);
    }
}
