//! State sync of real nodes: a node joins during writes, survives being killed, and backfills the whole chain. Invalid
//! data from a peer is rejected and fetched from another.

mod deceiver;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quipu_client::protocol::{CloseCode, RequestBody, ResponseBody, Unavailable};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::{Height, NetworkId, Slot, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_genesis::NodeFile;
use quipu_ledger::codec;
use quipu_ledger::membership::{Membership, Node, NodeRole};
use quipu_ledger::sync::SignedManifest;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::{self, SnapshotVerdict};
use quipu_node::clock;
use quipu_node::config::ConfigFile;
use quipu_testkit::{by_tier, wait_for_async};
use rustix::process::Signal;
use tokio::task::JoinHandle;

use self::deceiver::Lie;
use crate::change_request;
use crate::processes::{Processes, SHORT_LIFETIME_MS, body, copies, fetch_block};

const EAGER_BLOCKS: u64 = 50;
const WAIT: Duration = Duration::from_secs(10);

/// Makes a node prefer a snapshot as soon as it is [`EAGER_BLOCKS`] behind.
fn eager(config: &mut ConfigFile) {
    config.history.snapshot_blocks = EAGER_BLOCKS;
}

/// Writes large values one after the other, until it is told to stop; answers with how many.
struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<u64>,
}

impl Load {
    fn begin(network: &Processes) -> Self {
        let ahead_ms = network.now().since(clock::wall());
        let client = network.client();
        let key = network.client_key.clone();
        let id = network.genesis.network_id();
        let stop = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut count = 0;
            while !told.load(Ordering::Relaxed) {
                write(&client, &key, id, clock::wall().plus(ahead_ms), count).await;
                count += 1;
                tokio::time::sleep(Duration::from_millis(by_tier(50, 5))).await;
            }
            client.close().await;
            count
        });
        Self { stop, task }
    }

    async fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Writes a large value. It expires soon after `now`, as a network with the shortest lifetime requires.
async fn write(client: &Client, key: &SecretKey, network: NetworkId, now: TimeMs, number: u64) {
    let value = format!("{number} ").repeat(1_000);
    let mut body = body(key, network, &format!("key{}", number % 1_500), &value);
    body.expires_at = now.plus(SHORT_LIFETIME_MS - 1_000);
    let answer = client.submit(&SignedTransaction::sign(body, key).unwrap(), WAIT).await;
    assert!(matches!(answer, Ok(ResponseBody::Executed(_))), "{answer:?}");
}

/// Adds `count` blocks, and waits until `slots` have executed them. Returns the height.
pub(crate) async fn grow(network: &Processes, client: &Client, slots: &[Slot], count: u64) -> Height {
    network.converged_among(slots, client).await;
    let id = network.genesis.network_id();
    for number in 0..count {
        write(client, &network.client_key, id, network.now(), number).await;
    }
    network.converged_among(slots, client).await[0].tip.height
}

/// Adds a node to the membership as a learner, and returns its slot.
pub(crate) async fn add(network: &Processes, client: &Client, file: &NodeFile) -> Slot {
    wait_for_async("the node is added", async || {
        let in_force = fetch_block(client, RequestBody::Membership, WAIT).await?;
        let mut membership = in_force.membership().unwrap().clone();
        if let Some(node) = membership.node_by_key(&file.key).filter(|_| membership.outgoing.is_empty()) {
            return Ok(node.slot);
        }
        let slot = membership.next_slot;
        membership.outgoing.clear();
        membership.next_slot = slot.next();
        membership.nodes.retain(|node| node.key != file.key);
        membership.nodes.push(learner(&membership, slot, file));
        let request = codec::encode(&change_request::request(&in_force, membership, network.now()));
        let response = client.call(RequestBody::Change { request }, Duration::from_secs(1));
        Err(format!("{:?}", response.await))
    })
    .await
}

/// The entry of a new node in the first node's organisation.
pub(crate) fn learner(membership: &Membership, slot: Slot, file: &NodeFile) -> Node {
    Node {
        slot,
        name: file.name.clone(),
        organisation: membership.nodes[0].organisation.clone(),
        key: file.key,
        incarnation: file.incarnation,
        address: file.address.clone(),
        role: NodeRole::Learner,
    }
}

/// How a client reaches a node that is not in the genesis.
pub(crate) fn endpoint(slot: Slot, file: &NodeFile) -> Endpoint {
    Endpoint { slot, name: file.name.clone(), address: file.address.clone(), key: file.key }
}

/// A client of one node.
pub(crate) fn client_of(network: &Processes, slot: Slot, file: &NodeFile) -> Client {
    let endpoints = vec![endpoint(slot, file)];
    Client::new(endpoints, &network.client_key, ClientSettings::default()).unwrap()
}

/// Asks one node, and asks again while an election is under way.
async fn call_with_leader(client: &Client, slot: Slot, call: &RequestBody) -> ResponseBody {
    wait_for_async("the node has a leader", async || match client.call_node(slot, call.clone(), WAIT).await.unwrap() {
        ResponseBody::Unavailable(reason @ Unavailable::NoLeader) => Err(reason),
        answer => Ok(answer),
    })
    .await
}

/// Waits for a moment that lasts only a few milliseconds, which the pauses of the test kit's waits would miss.
fn poll_every_millisecond(network: &Processes, node: usize, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        network.process(node).assert_running();
        assert!(start.elapsed() < Duration::from_secs(120), "timed out");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_by_a_snapshot_while_writes_go_on_through_every_kill_and_ends_with_the_whole_chain() {
    let mut network = Processes::make_forgetful(3, |_| {});
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    let mut slots = network.founders();
    grow(&network, &client, &slots, by_tier(EAGER_BLOCKS, 3_000)).await;
    // The snapshot omits those blocks, so the new node has to backfill them.
    network.stop_and_skip_replay_window();
    (0..3).for_each(|node| network.launch(node));
    grow(&network, &client, &slots, by_tier(EAGER_BLOCKS, 1_000)).await;
    let load = Load::begin(&network);
    let file = network.join(eager);
    let slot = add(&network, &client, &file).await;
    // Each kill comes later after the start of the download, and so interrupts another step.
    const BEGUN: &str = "downloading a state snapshot";
    for life_ms in [5, 15, 30, 50, 80, 120, 170] {
        network.launch(3);
        poll_every_millisecond(&network, 3, || {
            let log = network.logged_since_launch(3);
            log.contains(BEGUN) || log.contains("node started")
        });
        std::thread::sleep(Duration::from_millis(life_ms));
        network.kill(3);
    }
    let interrupted = network.logged(3).matches(BEGUN).count();
    println!("it was interrupted {interrupted} times");
    assert!(interrupted > 1);
    network.launch(3);
    let newcomer = client_of(&network, slot, &file);
    network.in_role(&newcomer, 3, "learner").await;
    // A kill may come between the installation and its line in the log. But only a snapshot gives a node blocks
    // before it first starts.
    let log = network.logged(3);
    let first_start = log.lines().find(|line| line.contains("node started")).unwrap();
    assert!(first_start.contains(" tip=") && !first_start.contains(" tip=0@"), "{log}");
    // What it does not know it does not deny.
    let early = RequestBody::Block { height: Some(Height(3)) };
    let answer = call_with_leader(&newcomer, slot, &early).await;
    let unknown = matches!(answer, ResponseBody::Unavailable(Unavailable::NotKnownHere { .. }));
    assert!(unknown || matches!(answer, ResponseBody::Block { .. }), "{answer:?}");
    println!("unknown at first: {unknown}");

    // The backfill pauses after each batch, so the deadline applies to each step and not to the whole.
    // The count can fall: a node that lags again takes another snapshot, and each step counts from zero.
    let mut seen = None;
    loop {
        let further = network.status_of(&newcomer, 3, "further with its backfill", |status| {
            status.arriving.is_none() || status.arriving != seen
        });
        seen = further.await.arriving;
        if seen.is_none() {
            break;
        }
    }
    let answer = call_with_leader(&newcomer, slot, &early).await;
    assert!(matches!(answer, ResponseBody::Block { block: Some(_), .. }), "{answer:?}");
    println!("{} writes went on meanwhile", load.end().await);
    let founders = network.genesis.membership().nodes.iter().map(Endpoint::from);
    let endpoints = founders.chain([endpoint(slot, &file)]).collect();
    let all = Client::new(endpoints, &network.client_key, ClientSettings::default()).unwrap();
    slots.push(slot);
    network.converged_among(&slots, &all).await;
    newcomer.close().await;
    client.close().await;
    network.stop_all_alike();
    copies::compare(&network);
    copies::verify(&network);
}

/// The others have pruned what it lacks, and it is not so far behind that it would take a snapshot of its own accord.
/// Its data directory is a symbolic link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_next_block_is_pruned_everywhere_restarts_with_a_snapshot() {
    let forgetful = |config: &mut ConfigFile| {
        config.history.keep_blocks = 5;
        config.history.snapshot_blocks = 1_000_000;
    };
    let mut network = Processes::make_forgetful(3, forgetful);
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    let slots = network.founders();
    let missed = grow(&network, &client, &slots, 5).await;
    network.stop(2);
    grow(&network, &client, &slots[..2], 20).await;
    network.stop_and_skip_replay_window();
    (0..2).for_each(|node| network.launch(node));
    grow(&network, &client, &slots[..2], 1).await;
    network.wait_until("the others have pruned", || (0..2).all(|node| network.deleted_below(node) > missed.plus(5)));
    // A leader may still have the blocks in memory.
    network.stop_all();
    let data = network.dir(2).join("data");
    let volume = tempfile::tempdir().unwrap();
    std::fs::rename(&data, volume.path().join("data")).unwrap();
    std::os::unix::fs::symlink(volume.path().join("data"), &data).unwrap();
    (0..3).for_each(|node| network.launch(node));
    network.wait_for_log(2, "node started");
    network.converged_among(&slots[..2], &client).await;
    let load = Load::begin(&network);
    // SIGHUP must not kill the node, not even at the moment when it replaces its own process.
    poll_every_millisecond(&network, 2, || {
        network.process(2).signal(Signal::HUP);
        network.logged(2).contains("state sync complete")
    });
    println!("{} writes went on meanwhile", load.end().await);
    network.converged(&client).await;
    network.status_of(&client, 2, "without a backfill of pruned blocks", |status| status.arriving.is_none()).await;
    client.close().await;
    assert!(network.logged(2).contains("cannot catch up by replication") && data.is_symlink());
    // The scrubber and the thread that has served the snapshot take locks that writers need.
    (0..2).for_each(|node| assert_no_thread_has_the_lowest_priority(network.process(node).id()));
    network.stop_all();
    copies::verify(&network);
}

fn assert_no_thread_has_the_lowest_priority(process: u32) {
    // The nice value is the 17th field after the thread's name.
    let is_lowest = |stat: &str| stat.rsplit_once(") ").unwrap().1.split(' ').nth(16) == Some("19");
    let is_inherited = is_lowest(&std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap());
    for thread in std::fs::read_dir(format!("/proc/{process}/task")).unwrap() {
        // A thread may have ended meanwhile.
        if let Ok(stat) = std::fs::read_to_string(thread.unwrap().path().join("stat")) {
            assert!(is_inherited || !is_lowest(&stat), "{stat}");
        }
    }
}

/// The first node is in the hands of a deceiver: a new one asks it first. Gives what the new one has logged.
async fn deceived(lie: Lie) -> String {
    let mut network = Processes::start(3);
    let client = network.client();
    let file = network.join(eager);
    grow(&network, &client, &network.founders(), EAGER_BLOCKS + 10).await;
    let slot = add(&network, &client, &file).await;
    network.stop(0);
    let deceiver = deceiver::start(&network, lie);
    network.launch(3);
    let newcomer = client_of(&network, slot, &file);
    network
        .status_of(&newcomer, 3, "a learner that names who lies", |status| {
            // At the lowest priority, even a small snapshot takes minutes on a busy machine.
            assert_no_thread_has_the_lowest_priority(network.process(3).id());
            status.role == "learner" && status.accused.is_empty() == (lie != Lie::Manifest)
        })
        .await;
    newcomer.close().await;
    client.close().await;
    deceiver.close(CloseCode::Stopping).await;
    let log = network.logged(3);
    assert!(log.contains("state sync complete"), "{log}");
    network.stop_all();
    assert_evidence(&network, lie);
    log
}

/// Asserts that a false manifest is kept as evidence, which any holder of the chain can verify.
fn assert_evidence(network: &Processes, lie: Lie) {
    let kept = std::fs::read(network.dir(3).join("evidence-1-false_image")).ok();
    assert_eq!(kept.is_some(), lie == Lie::Manifest);
    if let Some(bytes) = kept {
        let signed = SignedManifest::decode(&bytes).unwrap();
        let genesis = network.genesis.block();
        let (report, verdict) = verify::verify_snapshot(&network.dir(1), &genesis, signed, &mut |_| ()).unwrap();
        let SnapshotVerdict::False(guilty) = verdict else { panic!("{verdict:?}, {report:?}") };
        assert_eq!((guilty.slot, guilty.node.node.as_str()), (Slot(1), "node1"));
    }
}

/// Asserts that exactly one log line contains `word`, and that it names the first node and `expected`.
fn assert_named(log: &str, word: &str, expected: &str) {
    let named: Vec<&str> = log.lines().filter(|line| line.contains(word)).collect();
    assert_eq!(named.len(), 1, "{log}");
    assert!(named[0].contains("node1") && named[0].contains(expected), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_false_chunk_is_refused_and_comes_from_another_node() {
    let log = deceived(Lie::Chunk).await;
    assert_named(&log, "sent invalid sync data", "invalid chunk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_false_manifest_is_refused_and_another_node_gives_its_own() {
    let log = deceived(Lie::Manifest).await;
    assert_named(&log, "sent invalid sync data", "invalid manifest");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn false_headers_are_refused_and_come_from_another_node() {
    let log = deceived(Lie::Headers).await;
    assert_named(&log, "sent invalid sync data", "invalid headers");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_without_the_chunks_of_its_manifest_does_not_block_state_sync() {
    let log = deceived(Lie::Promise).await;
    assert!(!log.contains("sent invalid sync data"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_for_which_there_is_no_room_does_not_block_the_start_and_leaves_nothing() {
    let mut network = Processes::start(3);
    let client = network.client();
    let file = network.join(|config| {
        eager(config);
        config.disk.min_free_mib = 1_048_576;
    });
    grow(&network, &client, &network.founders(), EAGER_BLOCKS + 10).await;
    add(&network, &client, &file).await;
    client.close().await;
    network.launch(3);
    network.wait_for_log(3, "node started");
    let log = network.logged(3);
    let reasons = || log.lines().filter(|line| line.contains("not enough free disk space for the snapshot"));
    assert_eq!(reasons().filter(|line| line.contains("banned")).count(), 3);
    assert_eq!(reasons().filter(|line| line.contains("state sync failed")).count(), 1);
    let chunks = network.dir(3).join("data/arrival/chunks");
    assert_eq!(std::fs::read_dir(chunks).unwrap().count(), 0);
    network.end_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_claims_to_be_far_ahead_makes_no_node_restart() {
    quipu_testkit::needs_quiet("after its first check, a node asks its peers only while its chain does not grow");
    let tune = |config: &mut ConfigFile| {
        eager(config);
        config.log = "info,quipu_node::sync::lag_monitor=debug".to_owned();
    };
    let mut network = Processes::make(3, |_| {}, tune);
    let deceiver = deceiver::start(&network, Lie::Ahead);
    (1..3).for_each(|node| network.launch(node));
    let dismissed = format!("claimed={} needs_snapshot=false", u64::MAX);
    for node in 1..3 {
        network.wait_until("the lag monitor has dismissed the claim", || {
            let log = network.logged(node);
            assert!(!log.contains("; restarting "));
            log.matches(&dismissed).count() >= by_tier(1, 2)
        });
    }
    deceiver.close(CloseCode::Stopping).await;
    network.stop_all();
    (1..3).for_each(|node| assert!(!network.logged(node).contains("; restarting ")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_believes_a_peer_of_release_0_1_only_with_a_valid_proof() {
    for (is_signed, expected) in [(false, "no reachable peer knows this node"), (true, "node started")] {
        let mut network = Processes::start(3);
        let client = network.client();
        let file = network.join(|_| {});
        add(&network, &client, &file).await;
        grow(&network, &client, &network.founders(), 3).await;
        client.close().await;
        network.stop(0);
        let deceiver = deceiver::start(&network, Lie::Release { is_signed });
        // The new node can reach only the deceiver.
        let path = network.dir(3).join("node.toml");
        let honest = [1, 2].map(|node| network.node_key(node).public().to_string());
        let settings = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, format!("deny = {honest:?}\n{settings}")).unwrap();
        network.launch(3);
        network.wait_for_log(3, expected);
        assert_eq!(network.logged(3).contains("node started"), is_signed);
        deceiver.close(CloseCode::Stopping).await;
    }
}

/// The node waits 20 seconds for progress. The unit tests of state sync check the same with a virtual clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_an_unreachable_height_is_given_up_for_that_of_another_node() {
    let log = deceived(Lie::Height).await;
    assert_named(&log, "trying the next peer's snapshot", "cannot be verified without a later one");
    // An honest peer's snapshot looks the same on a chain that stands still, so the node must not blame the peer.
    assert!(!log.contains("snapshot is unusable") && !log.contains("sent invalid sync data"), "{log}");
}
