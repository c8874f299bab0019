//! Background writes to a network of processes. A write puts a key and deletes it again.

use std::time::Duration;

use quipu_client::protocol::ResponseBody;
use quipu_fixtures::fixture;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};
use quipu_node::clock;
use quipu_testkit::BackgroundWrite;

use super::{Processes, SHORT_LIFETIME_MS};

/// Writes to a stopped network must not pile up.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Processes {
    /// Starts the background writes, if the test is to have any and the nodes are on loopback.
    pub(crate) fn resume_writes(&self) {
        let is_local = self.genesis.membership().nodes.iter().all(|node| node.address.starts_with("127."));
        if is_local && self.writer.borrow().is_none() {
            self.writer.replace(quipu_testkit::writer_of_test(|| self.sender()));
        }
    }

    /// Like [`Self::resume_writes`], and waits until one is applied. A short test could otherwise end before the first.
    pub(crate) fn await_writes(&self) {
        self.resume_writes();
        self.writer.borrow().iter().for_each(|writer| writer.wait_for_writes(1));
    }

    /// Ends the background writes, until the test launches a node or calls [`Self::resume_writes`].
    pub(crate) fn pause_writes(&self) {
        self.writer.take();
    }

    /// Returns the function that sends one write.
    fn sender(&self) -> impl FnMut(BackgroundWrite) + use<> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let context = runtime.enter();
        let client = self.client();
        drop(context);
        let key = self.client_key.clone();
        let network = self.genesis.network_id();
        let ahead_ms = self.ahead_ms;
        move |write| {
            let operations = vec![fixture::put("default", "background", ""), fixture::delete("default", "background")];
            let expires_at = clock::wall().plus(ahead_ms + SHORT_LIFETIME_MS / 2);
            let nonce = quipu_crypto::random::bytes().unwrap();
            let body = TransactionBody { nonce, ..fixture::body_of(&key, network, expires_at, operations) };
            let transaction = SignedTransaction::sign(body, &key).unwrap();
            let client = client.clone();
            runtime.spawn(async move {
                let response = client.submit(&transaction, TIMEOUT).await;
                if matches!(response, Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Applied) {
                    write.applied();
                }
            });
        }
    }
}
