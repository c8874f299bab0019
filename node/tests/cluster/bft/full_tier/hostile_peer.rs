//! The test takes over the leader's key. It equivocates, sends invalid frames, and floods the other three nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quipu_client::protocol::{RequestBody, ResponseBody, Unavailable};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_consensus::bft_message::{BftMessage, Branch, Fetch, Phase, QuorumCertificate, Status, VoterSignature};
use quipu_consensus::message::ExecutionReport;
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::{BlockId, Height, Term};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture;
use quipu_ledger::block::Block;
use quipu_ledger::rules::{self, ChainTip};
use quipu_node::config::GENESIS_FILE;
use quipu_node::network::{Network, PeerEvent};
use quipu_node::protocol::peer::BlockBytes;
use quipu_node::protocol::peer_v3::PeerFrameV3;
use quipu_testkit::{reserve_address, wait_for_async};
use tokio::sync::mpsc;

use super::{WAIT, start};
use crate::liar::impersonate;
use crate::processes::{Processes, copies, fetch_block, slot};

/// The promised `5f + 2` seconds, doubled for a busy test machine.
const WRITE_BOUND: Duration = Duration::from_secs(14);

/// Transfers leadership until the first node has it, and returns its tip and its last block.
async fn make_first_node_lead(network: &Processes, client: &Client) -> (ChainTip, Block) {
    let endpoints = network.genesis.membership().nodes.iter().map(Endpoint::from).collect();
    let administrator = Client::new(endpoints, &SecretKey::from_seed([201; 32]), ClientSettings::default()).unwrap();
    let transfer = async |leader, to| administrator.call_node(leader, RequestBody::Transfer { to }, WAIT).await;
    let last = wait_for_async("the first node leads, and refuses a successor out of turn", async || {
        let status = network.converged(client).await.remove(0);
        let leader = status.leader.unwrap();
        match transfer(leader, (leader == slot(0)).then_some(slot(2))).await {
            Ok(ResponseBody::Unavailable(Unavailable::Invalid(why))) if why.contains("slot 2 is next") => {
                Ok(status.tip)
            }
            other => Err(other),
        }
    });
    let mut block = network.genesis.block();
    let mut tip = ChainTip::genesis(&block).unwrap();
    for height in (1..=last.await.height.get()).map(Height).map(Some) {
        block = fetch_block(client, RequestBody::Block { height }, WAIT).await.unwrap();
        tip = tip.check_stored(&block).unwrap();
    }
    (tip, block)
}

/// The frames that the liar sends.
struct Script {
    heartbeat: Bytes,
    /// Two proposals for the next height.
    rivals: [Bytes; 2],
    /// Another version of its last block. That is evidence even if its term has ended.
    rewritten: Bytes,
    flood: Vec<Bytes>,
}

fn encode(message: BftMessage<BlockBytes>) -> Bytes {
    PeerFrameV3::Bft(message).encode()
}

fn propose(block: Vec<u8>) -> Bytes {
    let blocks = vec![block.into()];
    let certificates = Vec::new();
    encode(BftMessage::Propose(Branch { blocks, certificates }))
}

impl Script {
    fn new(network: &Processes, tip: &ChainTip, last: &Block) -> Self {
        let key = network.node_key(0);
        let id = tip.id();
        let rivals = ["one", "other"].map(|value| {
            let mut body = fixture::transactions_of(vec![network.put("rival", value)]);
            body.certificate.clone_from(&last.body().certificate);
            let header = tip.next(id.term, network.now(), slot(0), tip.header().executed, &body);
            propose(rules::seal(header, body, &key).unwrap().encode())
        });
        let mut header = last.header().clone();
        header.time = header.time.next();
        let status = |wanted, tip: BlockId| {
            encode(BftMessage::Status(Status {
                incarnation: network.genesis.membership().nodes[0].incarnation,
                term: id.term,
                wanted,
                complaint: None,
                tip,
                commit: tip.height,
                lock: tip,
                executed: ExecutionReport::default(),
            }))
        };
        let forged = |node| VoterSignature { slot: slot(node), outgoing: false, signature: key.sign(&id.hash) };
        let flood = vec![
            status(Term(u64::MAX), BlockId { height: Height::MAX, ..id }),
            encode(BftMessage::Certified(QuorumCertificate {
                phase: Phase::Prepare,
                block: id,
                signatures: (0..4).map(forged).collect(),
            })),
            encode(BftMessage::Fetch(Fetch {
                after: network.genesis.block().id(),
                commit: Height::ZERO,
                to_tip: true,
            })),
            encode(BftMessage::ReadRequest(1)),
            propose(vec![0xff; 1_000]),
            rivals[0].clone(),
        ];
        Self {
            heartbeat: status(id.term, id),
            rewritten: propose(rules::seal(header, last.body().clone(), &key).unwrap().encode()),
            rivals,
            flood,
        }
    }

    /// Equivocates in the first session with each peer, and ends it with a malformed frame. Floods all later ones.
    async fn play(self, network: Network, mut events: mpsc::Receiver<PeerEvent>) {
        let peers = network.peers();
        let mut deceived = BTreeSet::new();
        let mut flooded = BTreeMap::new();
        let mut refill = tokio::time::interval(Duration::from_millis(10));
        loop {
            refill.tick().await;
            while let Ok(event) = events.try_recv() {
                let PeerEvent::Up { slot, session } = event else {
                    continue;
                };
                if deceived.insert(slot) {
                    let rival = &self.rivals[deceived.len() % 2];
                    let malformed = Bytes::from_static(&[0xff; 9]);
                    for frame in [&self.heartbeat, rival, &self.rewritten, &malformed] {
                        assert!(peers.send(slot, session, StreamClass::Log, frame.clone()));
                    }
                } else {
                    flooded.insert(slot, session);
                }
            }
            for (peer, session) in &flooded {
                for class in [StreamClass::Control, StreamClass::Log] {
                    let mut frames = self.flood.iter().cycle().take(600);
                    frames.all(|frame| peers.send(*peer, *session, class, frame.clone()));
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: no room in CI"]
async fn a_leader_that_equivocates_and_floods_is_named_and_delays_no_write() {
    let (mut network, client) = start().await;
    network.lies = true;
    let (tip, last) = make_first_node_lead(&network, &client).await;
    let script = Script::new(&network, &tip, &last);
    network.kill(0);
    let (liar_network, liar_events) = impersonate(&network, 0, reserve_address());
    let liar = tokio::spawn(script.play(liar_network, liar_events));

    // The liar asks for a new term all the time. Write until its own turn has come and gone.
    let started = Instant::now();
    let mut slowest = Duration::ZERO;
    let mut term = Term(0);
    while term <= tip.id().term.plus(4) {
        for node in 1..4 {
            let transaction = network.put("key", "value").bytes().to_vec();
            let since = Instant::now();
            let result = client.call_node(slot(node), RequestBody::Submit { transaction }, WRITE_BOUND).await;
            assert!(matches!(result, Ok(ResponseBody::Executed(_))), "node {node}: {result:?}");
            slowest = slowest.max(since.elapsed());
        }
        term = client.reader(WAIT).node(slot(1)).status().await.unwrap().term;
        assert!(started.elapsed() < 4 * WAIT && !liar.is_finished());
    }
    println!("the slowest write took {slowest:?}");
    for node in 1..4 {
        let status = network.status_of(&client, node, "accusing", |status| !status.accused.is_empty());
        for accused in status.await.accused {
            assert_eq!(accused.slot, slot(0));
            assert_command_names_first_node(&network, &accused.file);
        }
        let log = network.logged(node);
        assert!(log.contains("peer sent a malformed frame") && log.contains("peer sent an invalid message"));
        assert!(log.lines().count() < 300, "the flood has filled the log");
    }
    liar.abort();
    network.stop_all();
    copies::verify(&network);
}

fn assert_command_names_first_node(network: &Processes, file: &str) {
    let mut quipu = Command::new(quipu_testkit::cli_program());
    quipu.args(["evidence", "verify", file, "--genesis"]);
    let output = quipu.arg(network.dir(0).join(GENESIS_FILE)).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("node1 of development"), "{output:?}");
}
