//! The queue of steps to send. Transactions are signed before the run as far as memory allows, and the rest during the
//! run, into a bounded buffer.
//!
//! The order of the steps depends only on the seed. If a sender finds nothing ready, that is counted as an underrun, so
//! the report shows when the load generator was the bottleneck. Values are random bytes, which do not compress.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::transaction::SignedTransaction;
use rand::{Rng, RngExt, SeedableRng};
use rayon::iter::{IntoParallelIterator, ParallelIterator};

use super::Workload;
use super::keys::{Chance, KeySpace};
use crate::error::CliError;
use crate::rpc::signer::TransactionSigner;

/// The number of steps that are generated and signed together.
const CHUNK: u64 = 1024;
/// The default memory limit for signed transactions, in MiB.
pub(super) const MEMORY_MIB: u64 = 512;
/// The memory of a signed transaction apart from its value, in bytes. It holds the value twice: decoded and encoded.
const BESIDE_VALUE: u64 = 600;

/// One operation of a client.
#[derive(Debug)]
pub(super) enum Step {
    /// Submit this transaction.
    Put(Box<SignedTransaction>),
    /// Read this key.
    Read(Vec<u8>),
    /// Transfer between the accounts with these ranks. It is signed once their versions have been read.
    Transfer { from: u64, to: u64 },
}

/// A generated step that may still need signing.
enum Wish {
    Put { key: Vec<u8>, value: Vec<u8> },
    Ready(Step),
}

/// The parameters that determine all steps of a run.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) workload: Workload,
    pub(super) space: KeySpace,
    /// Whether each transaction writes a new key.
    pub(super) fresh: bool,
    pub(super) namespace: Namespace,
    pub(super) value_bytes: usize,
    /// The percentage of reads in a mixed workload.
    pub(super) reads: u32,
    pub(super) seed: u64,
    pub(super) signer: TransactionSigner,
    pub(super) count: u64,
    /// The memory limit for transactions that are signed but not yet sent, in bytes.
    pub(super) memory: u64,
}

impl Plan {
    /// Returns how many steps to prepare before the run, and how many chunks to buffer during it.
    fn ahead(&self) -> (u64, usize) {
        let value = u64::try_from(self.value_bytes).unwrap_or(u64::MAX);
        let each = value.saturating_mul(2).saturating_add(BESIDE_VALUE);
        let fit = self.memory.checked_div(each).unwrap_or(CHUNK);
        if self.count <= fit {
            return (self.count, 1);
        }
        // Use half of the memory for steps that are signed in advance, and half for the buffer that fills as they are
        // sent.
        let chunks = (fit / 2).div_ceil(CHUNK).max(1);
        let waiting = usize::try_from(chunks).unwrap_or(1);
        (chunks.saturating_mul(CHUNK).min(self.count), waiting)
    }

    /// Generates the steps of a chunk.
    fn draw(&self, chunk: u64) -> Vec<Wish> {
        // Do not add seed and chunk: the next seed would then give the same steps, one chunk earlier.
        let mut chance = Chance::seed_from_u64(self.seed.rotate_left(32) ^ chunk);
        let first = chunk.saturating_mul(CHUNK);
        let last = first.saturating_add(CHUNK).min(self.count);
        (first..last).map(|number| self.wish(number, &mut chance)).collect()
    }

    fn wish(&self, number: u64, chance: &mut Chance) -> Wish {
        if self.workload == Workload::Transfer {
            let from = self.space.draw(chance);
            let drawn = self.space.draw(chance);
            let next = from.saturating_add(1).checked_rem(self.space.count).unwrap_or_default();
            let to = if drawn == from { next } else { drawn };
            return Wish::Ready(Step::Transfer { from, to });
        }
        let key = if self.fresh {
            self.space.fresh(number)
        } else {
            self.space.key(self.space.draw(chance))
        };
        if self.workload == Workload::Mixed && chance.random_range(0..100) < self.reads {
            return Wish::Ready(Step::Read(key));
        }
        let value = self.value(chance);
        Wish::Put { key, value }
    }

    /// Generates a random value, which does not compress.
    pub(super) fn value(&self, chance: &mut Chance) -> Vec<u8> {
        let mut value = vec![0; self.value_bytes];
        chance.fill_bytes(&mut value);
        value
    }

    fn sign(&self, wish: Wish) -> Result<Step, CliError> {
        match wish {
            Wish::Ready(step) => Ok(step),
            Wish::Put { key, value } => {
                let namespace = self.namespace.clone();
                let put = Operation::Put { namespace, key, value };
                let signed = self.signer.sign(vec![put], Vec::new())?;
                Ok(Step::Put(Box::new(signed)))
            }
        }
    }

    fn chunks(&self) -> u64 {
        self.count.div_ceil(CHUNK)
    }
}

/// Statistics about signing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Signing {
    /// The number of transactions that were signed before the run.
    pub(super) ahead: u64,
    /// How long that took, using all cores.
    pub(super) took: Duration,
    /// How often the queue ran empty while the remaining steps were being signed.
    pub(super) underruns: u64,
}

/// The result of taking a step from the queue.
pub(super) enum Taken {
    Step(Step),
    /// The next step is still being signed.
    NotYet,
    /// There are no more steps.
    End,
}

struct Stock {
    current: std::vec::IntoIter<Step>,
    ahead: VecDeque<Vec<Step>>,
    /// Half the number of chunks that were signed in advance. Background signing starts when this many are left.
    half: usize,
    rest: Option<Receiver<Result<Vec<Step>, CliError>>>,
    /// Whether the last attempt found nothing ready, so that one underrun is counted only once.
    dry: bool,
    underruns: u64,
    failed: Option<CliError>,
}

/// The queue of a run's steps, shared by all senders.
pub(super) struct Supply {
    plan: Arc<Plan>,
    stock: Mutex<Stock>,
    ahead: u64,
    took: Duration,
}

impl Supply {
    /// Signs as many steps in advance as memory allows, on all cores.
    pub(super) fn prepare(plan: &Arc<Plan>) -> Result<Self, CliError> {
        let begun = Instant::now();
        let (ahead, _) = plan.ahead();
        let chunks = (0..ahead.div_ceil(CHUNK)).into_par_iter();
        let signed = chunks.map(|chunk| plan.draw(chunk).into_iter().map(|wish| plan.sign(wish)).collect());
        let signed = signed.collect::<Result<VecDeque<Vec<Step>>, CliError>>()?;
        let took = begun.elapsed();
        let puts = signed.iter().flatten().filter(|step| matches!(step, Step::Put(_)));
        let ahead = u64::try_from(puts.count()).unwrap_or(u64::MAX);
        Ok(Self {
            plan: Arc::clone(plan),
            stock: Mutex::new(Stock {
                current: Vec::new().into_iter(),
                half: signed.len() / 2,
                ahead: signed,
                rest: None,
                dry: false,
                underruns: 0,
                failed: None,
            }),
            ahead,
            took,
        })
    }

    /// Starts a thread that signs the remaining steps, if there are any.
    fn go_on(&self) -> Option<Receiver<Result<Vec<Step>, CliError>>> {
        let (ahead, waiting) = self.plan.ahead();
        let first = ahead.div_ceil(CHUNK);
        if first >= self.plan.chunks() {
            return None;
        }
        let (sender, receiver) = sync_channel(waiting);
        let plan = Arc::clone(&self.plan);
        thread::spawn(move || sign_rest(&plan, first, &sender));
        Some(receiver)
    }

    /// Takes the next step, without waiting for one.
    pub(super) fn take(&self) -> Taken {
        let mut stock = self.stock();
        let stock = &mut *stock;
        loop {
            if let Some(step) = stock.current.next() {
                stock.dry = false;
                return Taken::Step(step);
            }
            if let Some(chunk) = stock.ahead.pop_front() {
                // Start signing only when half of the chunks are used, so that it does not disturb a shorter run.
                if stock.ahead.len() == stock.half {
                    stock.rest = self.go_on().or(stock.rest.take());
                }
                stock.current = chunk.into_iter();
                continue;
            }
            match stock.rest.as_ref().map(Receiver::try_recv) {
                Some(Ok(Ok(chunk))) => stock.current = chunk.into_iter(),
                Some(Ok(Err(failure))) => {
                    stock.failed = Some(failure);
                    stock.rest = None;
                }
                Some(Err(TryRecvError::Empty)) => {
                    if !std::mem::replace(&mut stock.dry, true) {
                        stock.underruns = stock.underruns.saturating_add(1);
                    }
                    return Taken::NotYet;
                }
                Some(Err(TryRecvError::Disconnected)) | None => return Taken::End,
            }
        }
    }

    /// Returns the statistics, or the error if background signing failed.
    pub(super) fn signing(&self) -> Result<Signing, CliError> {
        let stock = self.stock();
        match &stock.failed {
            Some(failure) => Err(failure.clone()),
            None => Ok(Signing {
                ahead: self.ahead,
                took: self.took,
                underruns: stock.underruns,
            }),
        }
    }

    fn stock(&self) -> std::sync::MutexGuard<'_, Stock> {
        self.stock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Signs the remaining chunks until the receiver is dropped. It uses one thread, to leave the cores to the nodes.
fn sign_rest(plan: &Plan, first: u64, rest: &SyncSender<Result<Vec<Step>, CliError>>) {
    for chunk in first..plan.chunks() {
        let signed = plan.draw(chunk).into_iter().map(|wish| plan.sign(wish)).collect();
        if rest.send(signed).is_err() {
            return;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quipu_crypto::key::SecretKey;

    use super::super::keys::Keys;
    use super::*;

    /// A plan with a network of its own.
    pub(crate) fn plan(workload: Workload, count: u64, value_bytes: usize) -> Plan {
        let keys = if workload == Workload::Put {
            Keys::Fresh
        } else {
            Keys::Zipf
        };
        Plan {
            workload,
            space: KeySpace::new("bench/".to_owned(), keys, 100, 0.99).unwrap(),
            fresh: workload == Workload::Put,
            namespace: Namespace::new("default").unwrap(),
            value_bytes,
            reads: 30,
            seed: 1,
            signer: TransactionSigner::with(
                Default::default(),
                SecretKey::from_seed([1; 32]),
                Duration::from_secs(60),
            ),
            count,
            memory: MEMORY_MIB * 1024 * 1024,
        }
    }

    fn drain(supply: &Supply) -> Vec<Step> {
        let mut steps = Vec::new();
        loop {
            match supply.take() {
                Taken::Step(step) => steps.push(step),
                Taken::NotYet => thread::sleep(Duration::from_millis(1)),
                Taken::End => return steps,
            }
        }
    }

    #[test]
    fn what_is_signed_ahead_fits_into_memory() {
        for (value_bytes, wanted, ahead) in [
            (200, 300_000, 300_000),
            (200_000, 300_000, 1_024),
            (0, 4_000_000, 447_488),
        ] {
            assert_eq!(
                plan(Workload::Put, wanted, value_bytes).ahead().0,
                ahead,
                "{value_bytes}"
            );
        }
    }

    #[test]
    fn what_does_not_fit_is_signed_while_the_rest_is_taken_and_all_of_it_comes_once() {
        let all = plan(Workload::Put, 3 * CHUNK + 5, 8);
        let plan = Arc::new(Plan {
            memory: 1,
            ..all.clone()
        });
        assert_eq!(plan.ahead(), (CHUNK, 1), "one chunk at least");
        let plan = Arc::new(Plan {
            memory: 2 * CHUNK * 616,
            ..all.clone()
        });
        assert_eq!(plan.ahead(), (CHUNK, 1));
        let supply = Supply::prepare(&plan).unwrap();
        assert_eq!(supply.signing().unwrap().ahead, CHUNK);
        let mut ids: Vec<_> = drain(&supply)
            .into_iter()
            .map(|step| match step {
                Step::Put(signed) => signed.id(),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(ids.len() as u64, plan.count);
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len() as u64, plan.count);
    }

    #[test]
    fn a_sender_that_finds_nothing_is_counted_once_until_something_comes() {
        let supply = Supply::prepare(&Arc::new(plan(Workload::Transfer, 10, 8))).unwrap();
        let (sender, receiver) = sync_channel(4);
        supply.stock().rest = Some(receiver);
        let ahead = std::iter::from_fn(|| match supply.take() {
            Taken::Step(step) => Some(step),
            Taken::NotYet | Taken::End => None,
        });
        assert_eq!(ahead.count(), 10);
        assert!(matches!(supply.take(), Taken::NotYet));
        assert_eq!(
            supply.signing().unwrap().underruns,
            1,
            "the second asking is the same dry spell"
        );
        sender.send(Ok(vec![Step::Read(vec![1])])).unwrap();
        assert!(matches!(supply.take(), Taken::Step(Step::Read(_))));
        assert!(matches!(supply.take(), Taken::NotYet));
        assert_eq!(supply.signing().unwrap().underruns, 2);
        drop(sender);
        assert!(matches!(supply.take(), Taken::End));
    }

    #[test]
    fn the_next_seed_repeats_no_chunk() {
        let first_value = |(seed, chunk)| {
            let plan = Plan {
                seed,
                ..plan(Workload::Put, 2 * CHUNK, 16)
            };
            match plan.draw(chunk).remove(0) {
                Wish::Put { value, .. } => value,
                Wish::Ready(step) => panic!("{step:?}"),
            }
        };
        let values = [(1, 0), (1, 1), (2, 0), (2, 1)].map(first_value);
        assert_eq!(std::collections::BTreeSet::from(values).len(), 4);
    }

    #[test]
    fn a_mixed_workload_reads_as_often_as_it_should_and_a_transfer_has_two_accounts() {
        let steps = drain(&Supply::prepare(&Arc::new(plan(Workload::Mixed, 10_000, 8))).unwrap());
        let reads = steps.iter().filter(|step| matches!(step, Step::Read(_))).count();
        assert!((2_700..3_300).contains(&reads), "{reads} of 10000, 30 % wanted");
        for step in drain(&Supply::prepare(&Arc::new(plan(Workload::Transfer, 5_000, 8))).unwrap()) {
            let Step::Transfer { from, to } = step else {
                panic!("{step:?}")
            };
            assert!(from != to && from < 100 && to < 100, "{from} to {to}");
        }
    }
}
