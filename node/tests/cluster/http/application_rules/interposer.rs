//! Fixture: a stand-in for a test's node. It forwards reads and counts them, and lets the test answer each submission.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quipu_client::protocol::RequestBody;
use quipu_client::{Client, ClientSettings, KnownNetwork, SeedNode};
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::network::Network;
use quipu_node::protocol::responder::Responder;
use quipu_testkit::{reserve_address, wait_for_async};
use tokio::sync::{mpsc, oneshot};

use crate::false_node::{self, Request, Respond};
use crate::governed::WAIT;
use crate::processes::Processes;

pub(super) struct Interposer {
    /// A client that verifies receipts, and reaches the node through the interposer.
    pub(super) client: Client,
    pub(super) submissions: mpsc::UnboundedReceiver<(SignedTransaction, Responder)>,
    state_reads: Arc<AtomicUsize>,
    _listener: Network,
}

impl Interposer {
    pub(super) async fn start(network: &Processes) -> Self {
        let (sender, submissions) = mpsc::unbounded_channel();
        let node = network.client();
        let state_reads = Arc::new(AtomicUsize::new(0));
        let reads = Arc::clone(&state_reads);
        let respond = Respond(move |request: Request| {
            let reads_state = matches!(request, Request::Call(RequestBody::Get { .. }) | Request::Extended(_));
            reads.fetch_add(reads_state.into(), Ordering::Relaxed);
            let node = node.clone();
            let sender = sender.clone();
            async move {
                match request {
                    Request::Call(request) => node.call(request, WAIT).await.unwrap(),
                    Request::Extended(request) => node.call_extended(request, None, WAIT).await.unwrap(),
                    Request::Submit(transaction) => {
                        let (reply, response) = oneshot::channel();
                        drop(sender.send((transaction, Responder::new(|body| drop(reply.send(body))))));
                        response.await.unwrap()
                    }
                }
            }
        });
        let key = network.genesis.membership().nodes[0].key;
        let address = reserve_address().to_string();
        let listener = false_node::start(&network.dir(0), Some(&address), &[], respond);
        let contact = SeedNode::try_from(format!("{key}@{address}")).unwrap();
        // The client must never give up on the interposer, and turn to the node itself.
        let patient = ClientSettings {
            connect_timeout: WAIT,
            request_timeout: WAIT,
            silence_timeout: WAIT,
            ..ClientSettings::default()
        };
        let known = KnownNetwork::new(network.genesis.block()).with_contacts(&[contact]);
        // A client also dials the node's own address if the first handshake is slow.
        let client = wait_for_async("a client is connected to the interposer", async || {
            let client = Client::for_network(known.clone(), &network.client_key, patient.clone()).unwrap();
            client.governance(WAIT).await.unwrap();
            (state_reads.swap(0, Ordering::Relaxed) > 0).then_some(client).ok_or(())
        })
        .await;
        Self { client, submissions, state_reads, _listener: listener }
    }

    /// The number of reads of keys, levels and details since the last call.
    pub(super) fn take_reads(&self) -> usize {
        self.state_reads.swap(0, Ordering::Relaxed)
    }
}
