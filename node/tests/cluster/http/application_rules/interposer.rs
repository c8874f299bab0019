//! Fixture: a stand-in for a test's node. It forwards reads and counts them, and lets the test answer each submission.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::BoxFuture;
use quipu_client::protocol::{ExtendedRequestBody, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork, SeedNode};
use quipu_crypto::key::PublicKey;
use quipu_crypto::key_file;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::config::KEY_FILE;
use quipu_node::network::{ConnectionDirectory, Network, NetworkSettings, RequestHandler};
use quipu_node::protocol::responder::Responder;
use quipu_testkit::{reserve_address, wait_for_async};
use tokio::sync::{mpsc, watch};

use crate::governed::WAIT;
use crate::processes::Processes;

pub(super) struct Interposer {
    /// A client that verifies receipts, and reaches the node through the interposer.
    pub(super) client: Client,
    pub(super) submissions: mpsc::UnboundedReceiver<(SignedTransaction, Responder)>,
    handler: Arc<Forwarder>,
    _listener: (Network, watch::Sender<Arc<ConnectionDirectory>>),
}

struct Forwarder {
    node: Client,
    submissions: mpsc::UnboundedSender<(SignedTransaction, Responder)>,
    state_reads: AtomicUsize,
}

impl RequestHandler for Forwarder {
    fn submit(&self, _: PublicKey, bytes: Vec<u8>, reply: Responder) {
        drop(
            self.submissions
                .send((SignedTransaction::decode(bytes).unwrap(), reply)),
        );
    }

    fn call(&self, _: PublicKey, request: RequestBody) -> BoxFuture<'_, ResponseBody> {
        self.state_reads
            .fetch_add(matches!(request, RequestBody::Get { .. }).into(), Ordering::Relaxed);
        Box::pin(async { self.node.call(request, WAIT).await.unwrap() })
    }

    fn call_extended(&self, _: PublicKey, request: ExtendedRequestBody) -> BoxFuture<'_, ResponseBody> {
        self.state_reads.fetch_add(1, Ordering::Relaxed);
        Box::pin(async { self.node.call_extended(request, None, WAIT).await.unwrap() })
    }
}

impl Interposer {
    pub(super) async fn start(network: &Processes) -> Self {
        let (key, address) = (
            key_file::read(&network.dir(0).join(KEY_FILE), None).unwrap(),
            reserve_address(),
        );
        let (sender, submissions) = mpsc::unbounded_channel();
        let handler = Arc::new(Forwarder {
            node: network.client(),
            submissions: sender,
            state_reads: AtomicUsize::new(0),
        });
        let (peers, members) = (Vec::new(), [network.client_key.public()].into());
        let (keep, directory) = watch::channel(Arc::new(ConnectionDirectory { peers, members }));
        let settings = NetworkSettings::new(address, network.founders()[0], network.genesis.network_id());
        let listener = Network::start(
            settings,
            &key,
            directory,
            mpsc::channel(1).0,
            Arc::<Forwarder>::clone(&handler),
        )
        .unwrap();
        let contact = SeedNode::try_from(format!("{}@{address}", key.public())).unwrap();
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
            (handler.state_reads.swap(0, Ordering::Relaxed) > 0)
                .then_some(client)
                .ok_or(())
        })
        .await;
        Self {
            client,
            submissions,
            handler,
            _listener: (listener, keep),
        }
    }

    /// The number of reads of keys, levels and details since the last call.
    pub(super) fn take_reads(&self) -> usize {
        self.handler.state_reads.swap(0, Ordering::Relaxed)
    }
}
