//! Fixture: parallel execution of every block, however small.

use quipu_ledger::execute::Parallelism;

/// Threads that are made for each job.
pub struct Threads(pub usize);

impl Parallelism for Threads {
    fn worth(&self, _: usize, _: usize) -> bool {
        true
    }

    fn enter<R: Send>(&self, lead: impl FnOnce() -> R + Send) -> R {
        lead()
    }

    fn share(&self, job: impl Fn() + Sync) {
        std::thread::scope(|scope| {
            for _ in 1..self.0 {
                scope.spawn(&job);
            }
            job();
        });
    }
}
