//! Runs all stages on this machine, with a thread pool for the tasks and temporary files for the shuffles.

use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quipu_ledger::verify::ChainAudit;

use super::packet::{COORDINATOR, read_packets, write_packet};
use super::{AuditError, Job, Stage};

/// Several partitions for each thread even out their sizes.
const PARTITIONS_PER_THREAD: usize = 4;
/// Each partition is an open file.
const MAX_PARTITIONS: usize = 256;

/// How far a stage is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditProgress {
    /// One of the stages that have several tasks.
    pub stage: Stage,
    /// The number of its tasks that are finished.
    pub done: u64,
    /// The number of its tasks.
    pub total: u64,
}

/// Packets in a temporary file, which has no name and so disappears with the process.
struct Spill(Mutex<File>);

impl Spill {
    fn new(job: &Job) -> Result<Self, AuditError> {
        let file = tempfile::tempfile_in(job.scratch()).map_err(AuditError::Scratch)?;
        Ok(Self(Mutex::new(file)))
    }

    fn push(&self, packet: &[u8]) -> Result<(), AuditError> {
        write_packet(&mut *self.0.lock(), 0, packet).map_err(AuditError::Scratch)
    }

    fn into_packets(self) -> Result<impl Iterator<Item = Result<Vec<u8>, AuditError>>, AuditError> {
        let mut file = self.0.into_inner();
        file.rewind().map_err(AuditError::Scratch)?;
        Ok(read_packets(BufReader::new(file)).map(|packet| packet.map_err(AuditError::Scratch)))
    }
}

/// Where the packets of a stage go.
struct Routes<'r> {
    partitions: Vec<Spill>,
    coordinator: &'r Spill,
}

impl<'r> Routes<'r> {
    fn new(job: &Job, partitions: u16, coordinator: &'r Spill) -> Result<Self, AuditError> {
        let partitions = (0..partitions).map(|_| Spill::new(job)).collect::<Result<_, _>>()?;
        Ok(Self { partitions, coordinator })
    }

    fn push(&self, partition: u32, packet: &[u8]) -> Result<(), AuditError> {
        let spill = usize::try_from(partition).ok().and_then(|at| self.partitions.get(at));
        spill.unwrap_or(self.coordinator).push(packet)
    }
}

impl Job {
    /// Runs the whole audit on `threads` threads, and chooses the number of partitions to match.
    ///
    /// # Errors
    /// If the audit cannot be carried out. Problems with the archive's contents are findings in the report.
    pub fn run_locally(
        mut self,
        threads: NonZeroUsize,
        progress: &(dyn Fn(AuditProgress) + Sync),
    ) -> Result<ChainAudit, AuditError> {
        let partitions = threads.get().saturating_mul(PARTITIONS_PER_THREAD).min(MAX_PARTITIONS);
        self.partitions = u16::try_from(partitions).ok().and_then(NonZeroU16::new).unwrap_or(NonZeroU16::MIN);
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads.get());
        let pool = pool.thread_name(|index| format!("audit-{index}")).build()?;
        pool.install(|| self.run_stages(progress))
    }

    fn run_stages(&self, progress: &(dyn Fn(AuditProgress) + Sync)) -> Result<ChainAudit, AuditError> {
        let summaries = Spill::new(self)?;
        let partials = Spill::new(self)?;
        let tasks = Spill::new(self)?;
        let mut count = 0_u64;
        self.run_stage(Stage::List, [], &mut |partition, packet| {
            if partition == COORDINATOR {
                return summaries.push(packet);
            }
            count = count.saturating_add(1);
            tasks.push(packet)
        })?;

        let by_key = Routes::new(self, self.partitions.get(), &summaries)?;
        let finished = task_counter(Stage::Map, count, progress);
        run_tasks(tasks.into_packets()?, |task| {
            let mapped = self.run_stage(Stage::Map, [task], &mut |to, packet| by_key.push(to, packet));
            mapped.map(|_| finished())
        })?;
        let by_key = by_key.partitions;

        let mut plan = Vec::new();
        self.run_stage(Stage::Plan, summaries.into_packets()?, &mut |_, packet| {
            plan.push(packet.to_vec());
            Ok(())
        })?;
        let after_plan = |spill: Spill| Ok::<_, AuditError>(plan.iter().cloned().map(Ok).chain(spill.into_packets()?));
        let run_partitions = |stage, inputs: Vec<Spill>, routes: &Routes<'_>| {
            let finished = task_counter(stage, self.partitions.get().into(), progress);
            run_tasks(inputs.into_iter(), |input| {
                let ran = self.run_stage(stage, after_plan(input)?, &mut |to, packet| routes.push(to, packet));
                ran.map(|_| finished())
            })
        };

        let by_height = Routes::new(self, self.partitions.get(), &partials)?;
        run_partitions(Stage::Reduce, by_key, &by_height)?;
        run_partitions(Stage::Replay, by_height.partitions, &Routes::new(self, 0, &partials)?)?;
        let report = self.run_stage(Stage::Report, after_plan(partials)?, &mut |_, _| Ok(()))?;
        Ok(report.expect("the last stage returns the report"))
    }
}

/// Has each thread of the pool run one task after another, until none is left or one has failed.
///
/// With a parallel iterator, a thread that waits within a task could start another, and hold the memory of both.
fn run_tasks<T>(
    tasks: impl Iterator<Item = T> + Send,
    run: impl Fn(T) -> Result<(), AuditError> + Sync,
) -> Result<(), AuditError> {
    let remaining = Mutex::new(Some(tasks));
    let results = rayon::broadcast(|_| {
        let result = std::iter::from_fn(|| remaining.lock().as_mut()?.next()).try_for_each(&run);
        result.inspect_err(|_| *remaining.lock() = None)
    });
    results.into_iter().collect()
}

/// Reports the start of a stage, and returns a function to call after each of its tasks.
fn task_counter(stage: Stage, total: u64, progress: &(dyn Fn(AuditProgress) + Sync)) -> impl Fn() + Sync {
    progress(AuditProgress { stage, done: 0, total });
    let finished = AtomicU64::new(0);
    move || {
        let done = finished.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        progress(AuditProgress { stage, done, total });
    }
}
