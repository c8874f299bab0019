//! Parallel execution of a block.
//!
//! The effects equal those of sequential execution under any schedule. Transactions run under locks that are granted in
//! block order. Each key is loaded before its first transaction and added to the state hash after its last one, and
//! that hash is commutative.
//!
//! No thread waits for another's transaction. A thread that finds nothing runnable returns, and a thread that finishes
//! a transaction runs the ones that this unblocks. The caller provides the threads through [`Parallelism`].

use parking_lot::Mutex;
use quipu_crypto::lthash::LtHash;

use super::cell::{HASH_BATCH_SIZE, KeyCell, KeyCells, WriteBuffer, update_state_hash};
use super::locks::Locks;
use super::plan::{ExecutionPlan, RunOutput};
use super::sync::{AtomicUsize, Ordering};
use super::{ReplayKey, StateView};
use crate::chain::state::{DigestMode, PriorValue, StateKey};

/// A thread pool on which a block can be executed.
pub trait Parallelism: Sync {
    /// Whether a block with this many distinct keys and operations is worth running in parallel. Keys dominate the cost
    /// and determine which transactions are independent. If this returns false, the block runs sequentially on the
    /// calling thread.
    fn worth(&self, keys: usize, operations: usize) -> bool;

    /// Runs `task` on one of the pool's threads and returns its result.
    fn enter<R: Send>(&self, task: impl FnOnce() -> R + Send) -> R;

    /// Runs `job` on the current thread and on any other available threads of the pool, and returns when all have
    /// finished. Called from within [`Self::enter`].
    fn share(&self, job: impl Fn() + Sync);
}

/// A [`Parallelism`] that runs everything on the calling thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sequential;

impl Parallelism for Sequential {
    fn worth(&self, _: usize, _: usize) -> bool {
        false
    }

    fn enter<R: Send>(&self, task: impl FnOnce() -> R + Send) -> R {
        task()
    }

    fn share(&self, job: impl Fn() + Sync) {
        job();
    }
}

/// The number of keys or transaction ids in one read from the [`StateView`].
const LOAD_BATCH_SIZE: usize = 128;

/// One batch of a read from the [`StateView`]: either its request or its response.
enum LoadBatch<V, S> {
    Values(V),
    Seen(S),
}

/// The prior value of each key, and whether each transaction id is in the replay-protection set.
pub(super) type LoadedState = (Vec<Option<PriorValue>>, Vec<bool>);

/// Reads a block's keys and replay-protection entries in parallel batches.
pub(super) fn load_parallel<V>(
    pool: &impl Parallelism,
    view: &V,
    digest_mode: DigestMode,
    keys: &[StateKey],
    ids: &[ReplayKey],
) -> Result<LoadedState, V::Error>
where
    V: StateView + Sync,
    V::Error: Send,
{
    let values = keys.chunks(LOAD_BATCH_SIZE).map(LoadBatch::Values);
    let batches: Vec<_> = values.chain(ids.chunks(LOAD_BATCH_SIZE).map(LoadBatch::Seen)).collect();
    let responses = map_parallel(pool, &batches, |batch| match batch {
        LoadBatch::Values(keys) => view.values(keys, digest_mode).map(LoadBatch::Values),
        LoadBatch::Seen(ids) => view.seen(ids).map(LoadBatch::Seen),
    });
    let mut loaded = (Vec::with_capacity(keys.len()), Vec::with_capacity(ids.len()));
    for response in responses {
        match response? {
            LoadBatch::Values(values) => loaded.0.extend(values),
            LoadBatch::Seen(seen) => loaded.1.extend(seen),
        }
    }
    Ok(loaded)
}

/// Applies `work` to each item in parallel and returns the results in input order.
fn map_parallel<P: Sync, T: Send>(pool: &impl Parallelism, items: &[P], work: impl Fn(&P) -> T + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::with_capacity(items.len()));
    pool.share(|| {
        while let Some((index, item)) = claim_next(&next, items) {
            let result = work(item);
            done.lock().push((index, result));
        }
    });
    let mut done = done.into_inner();
    done.sort_unstable_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, result)| result).collect()
}

fn claim_next<'p, P>(next: &AtomicUsize, items: &'p [P]) -> Option<(usize, &'p P)> {
    let index = next.fetch_add(1, Ordering::Relaxed);
    items.get(index).map(|item| (index, item))
}

/// Runs each transaction under its locks, and adds each key to the state hash once its last transaction has finished.
pub(super) fn run_parallel<'b>(
    pool: &impl Parallelism,
    plan: &ExecutionPlan<'b, '_>,
    cells: Vec<KeyCell<'b>>,
) -> RunOutput<'b> {
    let locks = Locks::new(plan.transactions.len(), cells.len(), plan.lock_requests());
    let cells: Vec<Mutex<KeyCell<'b>>> = cells.into_iter().map(Mutex::new).collect();
    let done = Mutex::new((Vec::with_capacity(plan.transactions.len()), LtHash::new()));
    pool.share(|| {
        let mut outputs = Vec::new();
        let mut difference = LtHash::new();
        let mut buffer = WriteBuffer::default();
        let run = |number: usize| {
            if let Some(planned) = plan.transactions.get(number) {
                let mut cells = cells.as_slice();
                outputs.push((number, plan.execute_transaction(planned, &mut cells, &mut buffer)));
            }
        };
        // No transaction needs a cell after its final release, so it can stay locked until its batch is hashed.
        let mut finished = Vec::with_capacity(HASH_BATCH_SIZE);
        let on_final_release = |slot: usize| {
            finished.extend(cells.get(slot).map(Mutex::lock));
            if finished.len() == HASH_BATCH_SIZE {
                update_state_hash(finished.iter().map(|cell| &**cell), plan.digest_mode, &mut difference);
                finished.clear();
            }
        };
        // A key that only expired or duplicate transactions name is never locked or released. It is not written either,
        // so the state hash does not need it.
        locks.work(run, on_final_release);
        update_state_hash(finished.iter().map(|cell| &**cell), plan.digest_mode, &mut difference);
        let mut done = done.lock();
        done.0.append(&mut outputs);
        done.1.combine(&difference);
    });
    let (mut outputs, difference) = done.into_inner();
    outputs.sort_unstable_by_key(|(number, _)| *number);
    let cells = cells.into_iter().map(Mutex::into_inner);
    RunOutput { outputs: outputs.into_iter().map(|(_, output)| output).collect(), cells: cells.collect(), difference }
}

/// Cells shared between threads. The lock table already excludes writers, so only concurrent readers contend for a
/// mutex.
impl<'b> KeyCells<'b> for &[Mutex<KeyCell<'b>>] {
    fn visit<R>(&mut self, slot: usize, visit: impl FnOnce(&mut KeyCell<'b>) -> R) -> Option<R> {
        self.get(slot).map(|slot| visit(&mut slot.lock()))
    }
}
