//! Bursts of transactions that are large enough for a node's pools of signatures and execution.
//!
//! The transactions have only conditions, so they change no state that a test checks.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::key_file;
use quipu_genesis::ceremony;
use quipu_ledger::operation::{Condition, Namespace, Operation};

const PAUSE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(10);
/// A node checks 16 signatures or more in its pool, and executes blocks with 256 keys or more in parallel.
const TRANSACTIONS: usize = 32;
const KEYS_EACH: usize = 32;

/// Sends a burst at once, and then every few seconds.
pub(crate) struct Bursts {
    stop: Sender<()>,
    thread: JoinHandle<usize>,
}

impl Bursts {
    /// Dropping the result ends the bursts.
    pub(crate) fn start(genesis: &Path, key: &Path) -> Self {
        let genesis = ceremony::read_complete(genesis).unwrap();
        let key = key_file::read(key, None).unwrap();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            let _context = runtime.enter();
            let network = KnownNetwork::new(genesis.block());
            let client = Client::for_network(network, &key, ClientSettings::default()).unwrap();
            let writer = client.writer(&key, genesis.network_id(), TIMEOUT);
            let mut executed = Vec::new();
            loop {
                // This learns the network's limit for the lifetime of a transaction.
                runtime.block_on(writer.refresh_expiry());
                let burst = Vec::from_iter((0..TRANSACTIONS).map(|number| writer.sign(conditions(number)).unwrap()));
                let sent = burst.iter().map(|signed| client.submit_until_final(signed, true, TIMEOUT));
                executed.extend(runtime.block_on(join_all(sent)).into_iter().flatten());
                if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                    return executed.len();
                }
            }
        });
        Self { stop, thread }
    }

    /// Ends the bursts, and checks that the ledger has executed some.
    pub(crate) fn finish(self) {
        drop(self.stop);
        assert!(self.thread.join().unwrap() >= TRANSACTIONS, "no burst was executed");
    }
}

fn conditions(transaction: usize) -> Vec<Operation> {
    let require = |number| Operation::Require {
        namespace: Namespace::new("default").unwrap(),
        key: format!("burst/{transaction}/{number}").into_bytes(),
        condition: Condition::Absent,
    };
    (0..KEYS_EACH).map(require).collect()
}
