//! Signers outside the process, through the Rust client: slow, refusing and faulty ones.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::change_request::RequestBundle;
use quipu_client::linked::Ledger;
use quipu_client::protocol::RequestBody;
use quipu_client::{Client, ClientSettings, Endpoint, KnownNetwork, WriteError};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signature::Signature;
use quipu_crypto::signer::{KeySigner, SignerError, SignerErrorKind};
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level, Upgrade};
use tokio::sync::Notify;

use crate::governed::WAIT;
use crate::processes::{Processes, body, slot};

/// Turns the correct signature into the signer's answer.
type Answer = fn(Signature) -> Result<Signature, SignerError>;

const FAULTS: [(Answer, SignerErrorKind); 3] = [
    (|_| Err(SignerError::new(SignerErrorKind::Refused, "no: never")), SignerErrorKind::Refused),
    (|_| Ok(Signature::from_bytes([7; 64])), SignerErrorKind::BadSignature),
    (|_| panic!("a faulty signer"), SignerErrorKind::Other),
];

/// Blocks until the test gives it an answer. Once the sender is dropped, it signs at once.
struct ScriptedSigner {
    key: SecretKey,
    asked: Notify,
    requests: AtomicUsize,
    answers: Mutex<mpsc::Receiver<Answer>>,
}

impl ScriptedSigner {
    fn new(key: &SecretKey) -> (Arc<Self>, mpsc::Sender<Answer>) {
        let (sender, receiver) = mpsc::channel();
        let key = key.clone();
        let asked = Notify::new();
        let answers = Mutex::new(receiver);
        (Arc::new(Self { key, asked, requests: AtomicUsize::new(0), answers }), sender)
    }

    fn answer(&self, signature: Signature) -> Result<Signature, SignerError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.asked.notify_one();
        match self.answers.lock().recv_timeout(WAIT) {
            Ok(answer) => answer(signature),
            Err(mpsc::RecvTimeoutError::Disconnected) => Ok(signature),
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("the test's runtime is blocked"),
        }
    }
}

impl KeySigner for ScriptedSigner {
    fn public(&self) -> PublicKey {
        self.key.public()
    }

    fn sign_hash(&self, hash: &Hash) -> Result<Signature, SignerError> {
        self.answer(self.key.sign(hash))
    }

    fn sign_handshake(&self, message: &[u8]) -> Result<Signature, SignerError> {
        self.answer(self.key.sign_handshake(message)?)
    }
}

/// The runtime has one thread, so the test could not go on if a signer blocked it.
#[tokio::test]
async fn a_signer_blocks_no_runtime_and_its_errors_reach_the_caller() {
    let network = Processes::start(1);
    check_transactions(&network).await;
    check_handshakes(&network).await;
    check_further_dials(&network).await;
}

/// A person may have to approve each signature, so a slow one must not make the client ask for one for every node.
async fn check_further_dials(network: &Processes) {
    let (signer, answers) = ScriptedSigner::new(&network.client_key);
    let only = Endpoint::from(&network.genesis.membership().nodes[0]);
    let nodes = (0..8).map(|index| Endpoint { slot: slot(index), ..only.clone() }).collect();
    let settings = ClientSettings { connect_timeout: WAIT, ..ClientSettings::default() };
    let client = Client::new_with(nodes, signer.clone(), settings).unwrap();
    let (first, second) = tokio::join!(client.call_node(slot(0), RequestBody::Status, WAIT), async {
        signer.asked.notified().await;
        let count = async {
            // The further dials are due after less than half of this time.
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert!(signer.requests.load(Ordering::Relaxed) <= 3);
            drop(answers);
        };
        tokio::join!(client.call(RequestBody::Status, WAIT), count).0
    });
    first.and(second).unwrap();
}

async fn check_transactions(network: &Processes) {
    let (signer, answers) = ScriptedSigner::new(&network.client_key);
    let ledger = Ledger::new_with(network.genesis.clone(), network.client(), signer.clone(), WAIT);
    let writer = ledger.writer();
    let put = body(&signer.key, ledger.network(), "k", "v").operations;
    let (applied, ()) = tokio::join!(writer.apply(&put), async {
        signer.asked.notified().await;
        answers.send(Ok).unwrap();
    });
    applied.unwrap();
    for (answer, kind) in FAULTS {
        answers.send(answer).unwrap();
        let result = writer.apply(&put).await;
        assert!(matches!(&result, Err(WriteError::Signer(error)) if error.kind() == kind), "{result:?}");
    }
}

async fn check_handshakes(network: &Processes) {
    let open = |connect_timeout| {
        let (signer, answers) = ScriptedSigner::new(&network.client_key);
        let settings = ClientSettings { connect_timeout, ..ClientSettings::default() };
        let client = Client::for_network_with(KnownNetwork::new(network.genesis.block()), signer, settings);
        (client.unwrap(), answers)
    };
    let failure = async |client: &Client, timeout| {
        let error = client.call(RequestBody::Status, timeout).await.err()?;
        Some(error.signer_error().ok_or(error).unwrap().kind())
    };
    for (answer, kind) in FAULTS {
        let (client, answers) = open(WAIT);
        (0..8).for_each(|_| answers.send(answer).unwrap());
        assert_eq!(failure(&client, WAIT).await, Some(kind));
    }
    let (client, answers) = open(Duration::from_secs(1));
    assert_eq!(failure(&client, WAIT).await, Some(SignerErrorKind::TimedOut));
    drop(answers);
    let recovered = async { while failure(&client, WAIT).await.is_some() {} };
    tokio::time::timeout(WAIT, recovered).await.unwrap();
    client.close().await;
    assert_eq!(failure(&client, WAIT).await, None);
}

#[test]
fn a_signer_approves_all_of_a_bundle_or_nothing() {
    let (signer, answers) = ScriptedSigner::new(&SecretKey::from_seed([1; 32]));
    let network = NetworkId::default();
    let expires_at = TimeMs(5);
    let mut bundle = RequestBundle::default();
    let request = Upgrade { network, level: Level::POLICIES, expires_at };
    bundle.upgrade = Some(Approved { request, approvals: Vec::new() });
    let request = GovernanceRequest { network, sequence: 0, expires_at, action: GovernanceAction::Unlink(network) };
    bundle.policy = Some(Approved { request, approvals: Vec::new() });
    let mut expected = bundle.clone();
    answers.send(Ok).unwrap();
    answers.send(FAULTS[1].0).unwrap();
    drop(answers);
    assert_eq!(bundle.approve_with("acme", &signer).unwrap_err().kind(), FAULTS[1].1);
    assert_eq!(bundle, expected);
    bundle.approve_with("acme", &signer).unwrap();
    expected.approve("acme", &signer.key);
    assert_eq!(bundle, expected);
}
