//! Ends the process if a thread or an async task panics that the node cannot do without. Otherwise only that thread or
//! task would end, and the node would look healthy while a part of its work was no longer done.
//!
//! A task that serves one request or connection is not guarded, so that a client cannot stop the node.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt as _;

use crate::telemetry::logging;

/// Runs `work`, and aborts the process if it panics.
pub(crate) fn guard_thread(name: &str, work: impl FnOnce()) {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| abort(name));
}

/// Runs `task`, and aborts the process if it panics.
pub(crate) async fn guard_task(name: &str, task: impl Future<Output = ()>) {
    let ended = AssertUnwindSafe(task).catch_unwind().await;
    ended.unwrap_or_else(|_| abort(name));
}

/// `exit` would destroy RocksDB's statics while other threads use them.
fn abort(name: &str) -> ! {
    tracing::error!(task = name, "background task panicked; stopping the process");
    logging::flush();
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    /// The test runs itself in a child process, once for each guard.
    #[test]
    fn a_panic_in_a_guarded_thread_or_task_ends_the_process() {
        const GUARD: &str = "QUIPU_TEST_GUARD";
        if let Ok(guard) = std::env::var(GUARD) {
            rlimit::Resource::CORE.set(0, 0).unwrap();
            let work = move || match guard.as_str() {
                "thread" => guard_thread("test", || panic!("a bug")),
                _ => guard_task("test", async { panic!("a bug") }).now_or_never().unwrap(),
            };
            return drop(std::thread::spawn(work).join());
        }
        for guard in ["thread", "task"] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let output = child.arg("panics::tests::").env(GUARD, guard).output().unwrap();
            assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{guard}: {output:?}");
        }
    }
}
