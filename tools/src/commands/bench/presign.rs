//! The queue of steps to send. Transactions are signed before the run as far as memory allows, and the rest during the
//! run, into a bounded buffer.
//!
//! The order of the steps depends only on the seed. If a sender finds nothing ready, that is counted as an underrun, so
//! the report shows when the load generator was the bottleneck. Values are random bytes, which do not compress.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_client::Writer;
use quipu_crypto::id::TimeMs;
use quipu_crypto::key::PublicKey;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};
use quipu_node::clock;
use rand::{Rng, RngExt, SeedableRng};
use rayon::iter::{IntoParallelIterator, ParallelIterator};

use super::Workload;
use super::keys::{BenchRng, KeySpace};
use super::payments::{BenchAsset, RankedPayment};
use super::shipments::Shipments;
use crate::error::CliError;

/// The number of steps that are generated and signed together, if each has one put.
const CHUNK_STEPS: u64 = 1024;
/// The default memory limit for signed transactions, in MiB.
pub(super) const DEFAULT_MEMORY_MIB: u64 = 512;
/// The memory of a signed transaction apart from its value, in bytes. It holds the value twice: decoded and encoded.
const TRANSACTION_OVERHEAD_BYTES: u64 = 600;
/// The memory of each further put of a transaction, apart from its value and the prefix of its key, in bytes.
const PUT_OVERHEAD_BYTES: u64 = 300;

/// One operation of a client.
#[derive(Debug)]
pub(super) enum BenchStep {
    /// Submit this transaction.
    Put(Box<SignedTransaction>),
    /// Submit this transaction, which makes this payment.
    Payment(Box<SignedTransaction>, RankedPayment),
    /// Read this key.
    Read(Vec<u8>),
    /// Transfer between the accounts with these ranks. It is signed once their versions have been read.
    Transfer { from: u64, to: u64 },
}

/// A generated step that may still need signing.
enum UnsignedStep<'p> {
    Payment { asset: &'p BenchAsset, number: u64, payment: RankedPayment },
    Puts { number: u64, puts: Vec<Operation> },
    Ready(BenchStep),
}

/// The parameters that determine all steps of a run.
#[derive(Clone)]
pub(super) struct BenchPlan {
    pub(super) workload: Workload,
    pub(super) space: KeySpace,
    /// The number of puts in each transaction.
    pub(super) operations: u64,
    pub(super) namespace: Namespace,
    /// The asset of the `payments` workload, and `None` for the others.
    pub(super) asset: Option<BenchAsset>,
    /// Set if the values are shipments instead of random bytes.
    pub(super) shipments: Option<Shipments>,
    pub(super) value_bytes: usize,
    /// The percentage of reads in a mixed workload.
    pub(super) reads: u32,
    pub(super) seed: u64,
    /// The signer of the session's member.
    pub(super) signer: Writer,
    /// The signers that take turns to sign puts, or that own the accounts. If there are none, `signer` signs all.
    pub(super) senders: Vec<Writer>,
    /// The public keys of `senders`, in the same order.
    pub(super) sender_keys: Vec<PublicKey>,
    /// A transaction that expires within this many milliseconds is signed again before it is sent.
    pub(super) min_lifetime_ms: u64,
    pub(super) count: u64,
    /// The memory limit for transactions that are signed but not yet sent, in bytes.
    pub(super) memory: u64,
}

impl BenchPlan {
    /// The signer of the put step with this number, which is also the signer of the sender with this number.
    pub(super) fn signer_of(&self, number: u64) -> &Writer {
        let turn = usize::try_from(number).ok();
        let turn = turn.and_then(|turn| turn.checked_rem(self.senders.len()));
        turn.and_then(|turn| self.senders.get(turn)).unwrap_or(&self.signer)
    }

    /// Fails if a transaction of the put workload exceeds a limit. It tries the last, whose keys are the longest.
    pub(super) fn check_transaction_size(&self) -> Result<(), CliError> {
        let last = self.generate_step(self.count.saturating_sub(1), &mut BenchRng::seed_from_u64(self.seed));
        let signed = self.sign(last).map(drop);
        signed.map_err(|error| error.hint("lower --operations or --value-bytes, or shorten --key-space"))
    }

    /// The number of steps in a chunk. Chunks have about the same number of puts, whatever the size of a transaction.
    fn chunk_steps(&self) -> u64 {
        CHUNK_STEPS.checked_div(self.operations).unwrap_or_default().max(1)
    }

    /// Estimates the memory of a signed step, in bytes.
    fn step_bytes(&self) -> u64 {
        let [value, prefix] =
            [self.value_bytes, self.space.prefix().len()].map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX));
        let first_put = value.saturating_mul(2).saturating_add(TRANSACTION_OVERHEAD_BYTES);
        // The encoding grows by doubling, so with many puts it can reserve twice its length.
        let further_put = value.saturating_add(prefix).saturating_mul(3);
        let further_put = further_put.saturating_add(PUT_OVERHEAD_BYTES);
        first_put.saturating_add(further_put.saturating_mul(self.operations.saturating_sub(1)))
    }

    /// Returns how many steps to prepare before the run, and how many chunks to buffer during it.
    fn presign_limits(&self) -> (u64, usize) {
        let chunk_steps = self.chunk_steps();
        let fit = self.memory.checked_div(self.step_bytes()).unwrap_or(chunk_steps);
        if self.count <= fit {
            return (self.count, 1);
        }
        // Use half of the memory for steps that are signed in advance, and half for the buffer that fills as they are
        // sent.
        let chunks = (fit / 2).div_ceil(chunk_steps).max(1);
        let buffered_chunks = usize::try_from(chunks).unwrap_or(1);
        (chunks.saturating_mul(chunk_steps).min(self.count), buffered_chunks)
    }

    /// Generates the steps of a chunk.
    fn generate_chunk(&self, chunk: u64) -> Vec<UnsignedStep<'_>> {
        // Do not add seed and chunk: the next seed would then give the same steps, one chunk earlier.
        let mut rng = BenchRng::seed_from_u64(self.seed.rotate_left(32) ^ chunk);
        let first = chunk.saturating_mul(self.chunk_steps());
        let last = first.saturating_add(self.chunk_steps()).min(self.count);
        (first..last).map(|number| self.generate_step(number, &mut rng)).collect()
    }

    fn generate_step(&self, number: u64, rng: &mut BenchRng) -> UnsignedStep<'_> {
        if let Some(asset) = &self.asset {
            let payment = asset.sample(rng);
            return UnsignedStep::Payment { asset, number, payment };
        }
        if self.workload == Workload::Transfer {
            let (from, to) = self.space.sample_pair(rng);
            return UnsignedStep::Ready(BenchStep::Transfer { from, to });
        }
        if let Some(shipments) = self.shipments {
            let puts = shipments.operations(self, number, rng);
            return UnsignedStep::Puts { number, puts };
        }
        let first = number.saturating_mul(self.operations);
        let mut puts = Vec::with_capacity(usize::try_from(self.operations).unwrap_or_default());
        for put_number in first..first.saturating_add(self.operations) {
            let key = self.space.choose(put_number, rng);
            if self.workload == Workload::Mixed && rng.random_range(0..100) < self.reads {
                return UnsignedStep::Ready(BenchStep::Read(key));
            }
            let namespace = self.namespace.clone();
            let value = self.random_value(rng);
            puts.push(Operation::Put { namespace, key, value });
        }
        UnsignedStep::Puts { number, puts }
    }

    /// Generates a random value, which does not compress.
    pub(super) fn random_value(&self, rng: &mut BenchRng) -> Vec<u8> {
        let mut value = vec![0; self.value_bytes];
        rng.fill_bytes(&mut value);
        value
    }

    fn sign(&self, unsigned: UnsignedStep<'_>) -> Result<BenchStep, CliError> {
        match unsigned {
            UnsignedStep::Ready(step) => Ok(step),
            UnsignedStep::Payment { asset, number, payment } => {
                let signer = self.signer_of(asset.payer(payment));
                let signed = signer.sign(asset.operations(number, payment)?)?;
                Ok(BenchStep::Payment(Box::new(signed), payment))
            }
            UnsignedStep::Puts { number, puts } => {
                let signed = self.signer_of(number).sign(puts)?;
                Ok(BenchStep::Put(Box::new(signed)))
            }
        }
    }

    /// Signs a step's transaction again if it expires before `time`. Returns whether it did.
    fn renew(&self, step: &mut BenchStep, time: TimeMs) -> Result<bool, CliError> {
        let (BenchStep::Put(signed) | BenchStep::Payment(signed, _)) = step else { return Ok(false) };
        let TransactionBody { sender, expires_at, operations, .. } = signed.body();
        if *expires_at >= time {
            return Ok(false);
        }
        let position = self.sender_keys.iter().position(|key| key == sender);
        let signer = position.and_then(|position| self.senders.get(position)).unwrap_or(&self.signer);
        **signed = signer.sign(operations.clone())?;
        Ok(true)
    }

    fn sign_chunk(&self, chunk: u64) -> Result<Vec<BenchStep>, CliError> {
        let steps = self.generate_chunk(chunk).into_iter();
        steps.map(|unsigned| self.sign(unsigned)).collect()
    }

    fn chunks(&self) -> u64 {
        self.count.div_ceil(self.chunk_steps())
    }
}

/// Statistics about signing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SigningStats {
    /// The number of transactions that were signed before the run.
    pub(super) presigned: u64,
    /// How long that took, using all cores.
    pub(super) duration: Duration,
    /// How often the queue ran empty while the remaining steps were being signed.
    pub(super) underruns: u64,
    /// The number of transactions that were signed again, because they were about to expire.
    pub(super) renewed: u64,
}

/// The result of taking a step from the queue.
pub(super) enum NextStep {
    Step(BenchStep),
    /// The next step is still being signed.
    NotYet,
    /// There are no more steps.
    End,
}

struct StepQueueState {
    current: std::vec::IntoIter<BenchStep>,
    presigned: VecDeque<Vec<BenchStep>>,
    /// Half the number of chunks that were signed in advance. Background signing starts when this many are left.
    half: usize,
    background: Option<Receiver<Result<Vec<BenchStep>, CliError>>>,
    /// Whether the last attempt found nothing ready, so that one underrun is counted only once.
    in_underrun: bool,
    underruns: u64,
    renewed: u64,
    failed: Option<CliError>,
}

/// The queue of a run's steps, shared by all senders.
pub(super) struct StepQueue {
    plan: Arc<BenchPlan>,
    state: Mutex<StepQueueState>,
    presigned: u64,
    signing_time: Duration,
}

impl StepQueue {
    /// Signs as many steps in advance as memory allows, on all cores.
    pub(super) fn prepare(plan: &Arc<BenchPlan>) -> Result<Self, CliError> {
        let started = Instant::now();
        let (ahead, _) = plan.presign_limits();
        let chunks = (0..ahead.div_ceil(plan.chunk_steps())).into_par_iter();
        let signed = chunks.map(|chunk| plan.sign_chunk(chunk));
        let signed = signed.collect::<Result<VecDeque<Vec<BenchStep>>, CliError>>()?;
        let took = started.elapsed();
        let is_signed = |step: &&BenchStep| matches!(step, BenchStep::Put(_) | BenchStep::Payment(..));
        let ahead = u64::try_from(signed.iter().flatten().filter(is_signed).count()).unwrap_or(u64::MAX);
        Ok(Self {
            plan: Arc::clone(plan),
            state: Mutex::new(StepQueueState {
                current: Vec::new().into_iter(),
                half: signed.len() / 2,
                presigned: signed,
                background: None,
                in_underrun: false,
                underruns: 0,
                renewed: 0,
                failed: None,
            }),
            presigned: ahead,
            signing_time: took,
        })
    }

    /// Starts a thread that signs the remaining steps, if there are any.
    fn spawn_signer(&self) -> Option<Receiver<Result<Vec<BenchStep>, CliError>>> {
        let (ahead, buffered_chunks) = self.plan.presign_limits();
        let first = ahead.div_ceil(self.plan.chunk_steps());
        if first >= self.plan.chunks() {
            return None;
        }
        let (sender, receiver) = sync_channel(buffered_chunks);
        let plan = Arc::clone(&self.plan);
        thread::spawn(move || sign_rest(&plan, first, &sender));
        Some(receiver)
    }

    /// Takes the next step, without waiting for one.
    pub(super) fn take(&self) -> NextStep {
        let mut next = self.take_signed();
        let NextStep::Step(step) = &mut next else { return next };
        // In a run that is longer than a transaction's lifetime, the ones signed in advance expire before their turn.
        match self.plan.renew(step, clock::wall().plus(self.plan.min_lifetime_ms)) {
            Ok(false) => {}
            Ok(true) => {
                let mut state = self.state.lock();
                state.renewed = state.renewed.saturating_add(1);
            }
            Err(error) => {
                self.state.lock().failed = Some(error);
                return NextStep::End;
            }
        }
        next
    }

    fn take_signed(&self) -> NextStep {
        let mut state = self.state.lock();
        let state = &mut *state;
        loop {
            if let Some(step) = state.current.next() {
                state.in_underrun = false;
                return NextStep::Step(step);
            }
            if let Some(chunk) = state.presigned.pop_front() {
                // Start signing only when half of the chunks are used, so that it does not disturb a shorter run.
                if state.presigned.len() == state.half {
                    state.background = self.spawn_signer().or(state.background.take());
                }
                state.current = chunk.into_iter();
                continue;
            }
            match state.background.as_ref().map(Receiver::try_recv) {
                Some(Ok(Ok(chunk))) => state.current = chunk.into_iter(),
                Some(Ok(Err(error))) => {
                    state.failed = Some(error);
                    state.background = None;
                }
                Some(Err(TryRecvError::Empty)) => {
                    if !std::mem::replace(&mut state.in_underrun, true) {
                        state.underruns = state.underruns.saturating_add(1);
                    }
                    return NextStep::NotYet;
                }
                Some(Err(TryRecvError::Disconnected)) | None => return NextStep::End,
            }
        }
    }

    /// Returns the statistics, or the error if background signing failed.
    pub(super) fn signing_stats(&self) -> Result<SigningStats, CliError> {
        let state = self.state.lock();
        match &state.failed {
            Some(error) => Err(error.clone()),
            None => Ok(SigningStats {
                presigned: self.presigned,
                duration: self.signing_time,
                underruns: state.underruns,
                renewed: state.renewed,
            }),
        }
    }
}

/// Signs the remaining chunks until the receiver is dropped. It uses one thread, to leave the cores to the nodes.
fn sign_rest(plan: &BenchPlan, first: u64, sender: &SyncSender<Result<Vec<BenchStep>, CliError>>) {
    for chunk in first..plan.chunks() {
        if sender.send(plan.sign_chunk(chunk)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quipu_crypto::key::SecretKey;

    use super::super::keys::KeyDistribution;
    use super::*;

    /// A plan with a network of its own.
    pub(crate) fn plan(workload: Workload, count: u64, value_bytes: usize) -> BenchPlan {
        let keys = if workload == Workload::Put { KeyDistribution::Fresh } else { KeyDistribution::Zipf };
        BenchPlan {
            workload,
            space: KeySpace::new("bench/".to_owned(), keys, 100, 0.99).unwrap(),
            operations: 1,
            namespace: Namespace::new("default").unwrap(),
            asset: None,
            shipments: None,
            value_bytes,
            reads: 30,
            seed: 1,
            signer: crate::rpc::write::offline_writer(&SecretKey::from_seed([1; 32])),
            senders: Vec::new(),
            sender_keys: Vec::new(),
            min_lifetime_ms: 0,
            count,
            memory: DEFAULT_MEMORY_MIB * 1024 * 1024,
        }
    }

    fn drain(supply: &StepQueue) -> Vec<BenchStep> {
        let mut steps = Vec::new();
        loop {
            match supply.take() {
                NextStep::Step(step) => steps.push(step),
                NextStep::NotYet => thread::sleep(Duration::from_millis(1)),
                NextStep::End => return steps,
            }
        }
    }

    #[test]
    fn presigned_steps_fit_into_memory() {
        for (value_bytes, wanted, ahead) in
            [(200, 300_000, 300_000), (200_000, 300_000, 1_024), (0, 4_000_000, 447_488)]
        {
            assert_eq!(plan(Workload::Put, wanted, value_bytes).presign_limits().0, ahead, "{value_bytes}");
        }
    }

    #[test]
    fn steps_beyond_the_memory_limit_are_signed_during_the_run_and_each_comes_once() {
        let all = plan(Workload::Put, 3 * CHUNK_STEPS + 5, 8);
        let plan = Arc::new(BenchPlan { memory: 1, ..all.clone() });
        assert_eq!(plan.presign_limits(), (CHUNK_STEPS, 1), "one chunk at least");
        let plan = Arc::new(BenchPlan { memory: 2 * CHUNK_STEPS * 616, ..all.clone() });
        assert_eq!(plan.presign_limits(), (CHUNK_STEPS, 1));
        let supply = StepQueue::prepare(&plan).unwrap();
        assert_eq!(supply.signing_stats().unwrap().presigned, CHUNK_STEPS);
        let mut ids: Vec<_> = drain(&supply)
            .into_iter()
            .map(|step| match step {
                BenchStep::Put(signed) => signed.id(),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(ids.len() as u64, plan.count);
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len() as u64, plan.count);
    }

    #[test]
    fn large_transactions_stay_within_the_memory_and_repeat_no_key() {
        let plan = Arc::new(BenchPlan { operations: 100, memory: 2 << 20, ..plan(Workload::Put, 95, 200) });
        let queue = StepQueue::prepare(&plan).unwrap();
        let presigned = queue.signing_stats().unwrap().presigned;
        let mut keys = Vec::new();
        for step in drain(&queue) {
            let BenchStep::Put(signed) = step else { panic!("{step:?}") };
            // A transaction is in memory twice: decoded and encoded.
            assert!(presigned * 2 * signed.bytes().len() as u64 <= plan.memory, "{presigned}");
            keys.extend(signed.body().operations.iter().map(|put| match put {
                Operation::Put { key, .. } => key.clone(),
                other => panic!("{other:?}"),
            }));
        }
        assert!(keys.into_iter().eq((0..9_500).map(|number| plan.space.fresh_key(number))));
    }

    #[test]
    fn a_sender_that_finds_nothing_is_counted_once_until_something_comes() {
        let supply = StepQueue::prepare(&Arc::new(plan(Workload::Transfer, 10, 8))).unwrap();
        let (sender, receiver) = sync_channel(4);
        supply.state.lock().background = Some(receiver);
        let ahead = std::iter::from_fn(|| match supply.take() {
            NextStep::Step(step) => Some(step),
            NextStep::NotYet | NextStep::End => None,
        });
        assert_eq!(ahead.count(), 10);
        assert!(matches!(supply.take(), NextStep::NotYet));
        assert_eq!(supply.signing_stats().unwrap().underruns, 1, "the second asking is the same dry spell");
        sender.send(Ok(vec![BenchStep::Read(vec![1])])).unwrap();
        assert!(matches!(supply.take(), NextStep::Step(BenchStep::Read(_))));
        assert!(matches!(supply.take(), NextStep::NotYet));
        assert_eq!(supply.signing_stats().unwrap().underruns, 2);
        drop(sender);
        assert!(matches!(supply.take(), NextStep::End));
    }

    #[test]
    fn the_next_seed_repeats_no_chunk() {
        let first_value = |(seed, chunk)| {
            let plan = BenchPlan { seed, ..plan(Workload::Put, 2 * CHUNK_STEPS, 16) };
            match plan.generate_chunk(chunk).remove(0) {
                UnsignedStep::Puts { mut puts, .. } => match puts.remove(0) {
                    Operation::Put { value, .. } => value,
                    other => panic!("{other:?}"),
                },
                UnsignedStep::Ready(_) | UnsignedStep::Payment { .. } => panic!("not a put"),
            }
        };
        let values = [(1, 0), (1, 1), (2, 0), (2, 1)].map(first_value);
        assert_eq!(std::collections::BTreeSet::from(values).len(), 4);
    }

    #[test]
    fn a_mixed_workload_reads_as_often_as_it_should_and_a_transfer_has_two_accounts() {
        let steps = drain(&StepQueue::prepare(&Arc::new(plan(Workload::Mixed, 10_000, 8))).unwrap());
        let reads = steps.iter().filter(|step| matches!(step, BenchStep::Read(_))).count();
        assert!((2_700..3_300).contains(&reads), "{reads} of 10000, 30 % wanted");
        for step in drain(&StepQueue::prepare(&Arc::new(plan(Workload::Transfer, 5_000, 8))).unwrap()) {
            let BenchStep::Transfer { from, to } = step else { panic!("{step:?}") };
            assert!(from != to && from < 100 && to < 100, "{from} to {to}");
        }
    }
}
