//! Shares the work of one task with the idle threads of the pool, and keeps the results in order.
//!
//! A segment can only be read from its start, because each block's context follows from the previous one. So the task's
//! own thread reads, and other threads take the work on what it has read. Rayon's `par_bridge` would lose the order.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver};

use rayon::Yield;

/// The most items that have been read but not consumed. It bounds a task's memory, and the threads that can help it.
const READ_AHEAD: usize = 8;

/// Does what `items.map(work).try_for_each(consume)` does. On a thread of a pool, `work` may run on the pool's other
/// threads, and for a few items after the one that `consume` fails on. Elsewhere no thread is started, because a
/// cluster gives each task one core.
pub(super) fn run<T: Send, U: Send, E>(
    items: impl Iterator<Item = T>,
    work: impl Fn(T) -> U + Sync,
    mut consume: impl FnMut(U) -> Result<(), E>,
) -> Result<(), E> {
    if rayon::current_thread_index().is_none() || rayon::current_num_threads() == 1 {
        return items.map(work).try_for_each(consume);
    }
    let work = &work;
    rayon::in_place_scope_fifo(|scope| {
        let mut started = items.fuse().map(|item| {
            let (sender, receiver) = mpsc::sync_channel(1);
            scope.spawn_fifo(move |_| drop(sender.send(work(item))));
            receiver
        });
        let mut pending = VecDeque::from_iter(started.by_ref().take(READ_AHEAD));
        while let Some(oldest) = pending.pop_front() {
            consume(work_until_ready(&oldest))?;
            pending.extend(started.next());
        }
        Ok(())
    })
}

/// Runs this thread's own jobs until the result is there. If none is left, another thread is computing the result.
fn work_until_ready<U>(result: &Receiver<U>) -> U {
    loop {
        if let Ok(ready) = result.try_recv() {
            return ready;
        }
        if rayon::yield_local() != Some(Yield::Executed) {
            return result.recv().expect("a job sends its result unless it panics");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn threads_share_the_work_and_results_stay_in_order_with_a_bounded_lead() {
        let (second_ran, wait_for_second) = mpsc::channel();
        let wait_for_second = Mutex::new(wait_for_second);
        let work = |item| {
            match item {
                0 => wait_for_second.lock().recv_timeout(Duration::from_secs(60)).unwrap(),
                1 => second_ran.send(()).unwrap(),
                _ => {}
            }
            item
        };
        let pool = rayon::ThreadPoolBuilder::new().num_threads(2).build().unwrap();
        pool.install(|| {
            let last_read = Cell::new(0);
            let mut consumed = Vec::new();
            let ended = run((0..100).inspect(|item| last_read.set(*item)), work, |item| {
                consumed.push(item);
                if item < 50 { Ok(()) } else { Err(item) }
            });
            assert_eq!((ended, consumed), (Err(50), Vec::from_iter(0..=50)));
            assert!(last_read.get() < 50 + READ_AHEAD);
        });
    }
}
