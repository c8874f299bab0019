//! What a ring refuses: strangers, revoked members, forged segments, and uploads beyond a peer's limit.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quipu_archive::{Archive, ArchiveWriter, Backend as _, SegmentName, SegmentReader, directory_backend};
use quipu_client::KnownNetwork;
use quipu_client::protocol::CloseCode;
use quipu_client::transport::quic::{self, ConnectionTimeouts};
use quipu_client::transport::tls::{SERVER_NAME, TlsIdentity};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::members::MemberRecords;
use quipu_ledger::membership::Membership;
use quipu_ring::{Ledger, RemoteLedger, Ring, RingSettings};
use quipu_testkit::files::paths;
use quipu_testkit::wait_until;

use super::consortium::{Consortium, ROOMY, column};
use super::forgery;
use crate::run::daemon::free_address;

type Forge = fn(&Path, SegmentName) -> Vec<u8>;

const SECOND: SegmentName = SegmentName { first: Height(4), last: Height(7) };

fn client(consortium: &Consortium, key: &str) -> Ring {
    Ring::new(client_settings(consortium, key)).unwrap()
}

/// For a client of the ring with this key file. It keeps the membership of the genesis.
pub(super) fn client_settings(consortium: &Consortium, key: &str) -> RingSettings {
    let genesis = consortium.genesis("");
    let key = consortium.secret_key(key);
    let ledger = RemoteLedger::new(KnownNetwork::new(genesis.block()), genesis.block(), &key);
    RingSettings {
        network: genesis.network_id(),
        peers: vec![consortium.address("acme-0").to_owned()],
        key,
        ledger: Arc::new(ledger.unwrap()),
        scratch: consortium.dir().to_owned(),
        on_damage: Box::new(|_| {}),
    }
}

/// Two organisations with a dozen blocks, which are also in the directory `archive`.
fn with_archived_chain() -> Consortium {
    let consortium = Consortium::found(&["acme", "bank"]);
    for number in 0..7 {
        consortium.put(&format!("key{number}"));
    }
    consortium.ok("archive create acme --to archive --segment-blocks 4");
    consortium
}

/// Copies [`SECOND`] from the directory to the ring, without a place for temporary files.
fn stream_second_segment(consortium: &Consortium) {
    let mut settings = client_settings(consortium, "clerk-bank.key");
    settings.scratch = consortium.path("absent");
    let ring = Archive::open(Arc::new(Ring::new(settings).unwrap())).unwrap();
    let source = Archive::open(directory_backend(&consortium.path("archive"))).unwrap();
    let mut sealed = SegmentReader::new(source.segment(SECOND.last).unwrap()).unwrap();
    while sealed.next_block().unwrap().is_some() {}
    let read_block = move |height| Ok(source.segment(height).unwrap().block(height).unwrap());
    let mut writer = ArchiveWriter::open_streaming(ring, read_block.clone()).unwrap();
    while writer.stored() < Some(SECOND.last) {
        let height = writer.next_height();
        writer.push(&read_block(height).unwrap()).unwrap();
        writer.certify(sealed.certificate().unwrap()).unwrap();
    }
}

#[test]
fn a_peer_stores_only_segments_of_the_chain_and_only_within_its_limit() {
    let mut consortium = with_archived_chain();
    let archive = consortium.path("archive");
    let sound = |name: &str| fs::read(archive.join(name)).unwrap();
    let first = "000000000000-000000000003.qseg";
    let second = SECOND.to_string();
    let limit = sound(first).len() + sound(&second).len();
    consortium.start("acme-0", &limit.to_string());
    consortium.wait_for_status("acme-0", |_| true);
    let ring = client(&consortium, "clerk-bank.key");
    let store = |name: &str, bytes: Vec<u8>| ring.write(name, &mut bytes.as_slice()).map_err(|error| error.to_string());
    store(first, sound(first)).unwrap();

    let mut flipped = sound(&second);
    flipped[40] ^= 1;
    for (bytes, reason) in [
        (flipped, "do not match their checksum"),
        (forgery::with_wrong_context(&archive, SECOND), "does not continue the previous segment"),
    ] {
        let error = store(&second, bytes).unwrap_err();
        assert!(error.contains("does not verify against the chain") && error.contains(reason), "{error}");
    }
    stream_second_segment(&consortium);
    assert_eq!(Vec::from_iter(consortium.files("acme-0")), [first, &second]);

    let refused = consortium.run(&format!("archive create archive --to {}", consortium.place("acme-0")));
    let (code, message) = refused.expect(1).error();
    assert_eq!(code, "archive_unavailable");
    assert!(message.contains("it is full") && message.contains("--max-size"), "{message}");
    let status = consortium.wait_for_status("acme-0", |_| true);
    assert_eq!(status["peers"][0]["state"], "full");
    assert_eq!((&status["ok"], status["under_replicated"].as_array().unwrap().len()), (&false.into(), 2));
    assert_eq!(consortium.metric("acme-0", "quipu_ring_used_bytes"), limit as u64);
    wait_until("the peer reports the missing copies", || {
        consortium.metric("acme-0", "quipu_ring_under_replicated_segments") == 2
    });

    let node = consortium.genesis("").membership().nodes[0].address.clone();
    let (_, message) = consortium.run(&format!("archive status ring://{node}")).expect(1).error();
    assert!(message.contains("perhaps a node"), "{message}");
    let (_, message) = consortium.run(&format!("archive create archive --to {node}")).expect(2).error();
    assert!(message.contains("looks like an address"), "{message}");

    // Regression: SIGTERM killed a peer until shortly after it had logged its start.
    consortium.start_with("bank-1", &format!("--max-size 0 --join {}", free_address()));
    consortium.running["bank-1"].wait_for_log("waiting for a peer to join");
    consortium.running.remove("bank-1").unwrap().stop();

    // A peer that has founded a ring by mistake can still join, and one with a wrong address is warned.
    consortium.start_with("bank-0", "--max-size 0");
    consortium.running["bank-0"].wait_for_log("archive peer started");
    consortium.running.remove("bank-0").unwrap().stop();
    let join = format!("--max-size 0 --join {}", consortium.address("acme-0"));
    let own = format!("--address {}", consortium.address("bank-0"));
    let line = consortium.command_line("bank-0", &join).replace(&own, &format!("--address {}", free_address()));
    consortium.spawn("bank-0", &line);
    consortium.running["bank-0"].wait_for_log("no peer reaches it");
    consortium.running.remove("bank-0");

    // A peer with room takes what the full one cannot, but no forged signature.
    consortium.running.remove("acme-0").unwrap().stop();
    fs::remove_file(consortium.segments_dir("acme-0").join(&second)).unwrap();
    consortium.start("acme-0", ROOMY);
    consortium.wait_for_status("acme-0", |_| true);
    let ring = client(&consortium, "clerk-bank.key");
    let forged = forgery::with_wrong_signature(&archive, SECOND);
    let error = ring.write(&second, &mut forged.as_slice()).unwrap_err().to_string();
    assert!(error.contains("block 7") && error.contains("signature"), "{error}");
    assert_eq!(Vec::from_iter(consortium.files("acme-0")), [first]);
    assert_eq!(paths(consortium.path("peers/acme-0/incoming")).len(), 0);
}

/// A chain that ends before block 4.
struct ShortChain(Arc<Membership>);

impl Ledger for ShortChain {
    fn membership(&self) -> Arc<Membership> {
        Arc::clone(&self.0)
    }

    fn height(&self) -> Option<Height> {
        Some(Height(3))
    }

    fn block_hash(&self, _: Height) -> Result<Option<Hash>, String> {
        Ok(None)
    }
}

#[test]
fn one_organisations_claim_counts_only_if_it_is_readable_and_committed() {
    let mut consortium = with_archived_chain();
    let first = "000000000000-000000000003.qseg";
    let second = SECOND.to_string();
    for (peer, file) in [("acme-0", first), ("bank-0", first), ("bank-0", &second)] {
        let dir = consortium.segments_dir(peer);
        let archive = consortium.path("archive");
        fs::create_dir_all(&dir).unwrap();
        fs::copy(archive.join(file), dir.join(file)).unwrap();
    }
    consortium.start("acme-0", ROOMY);
    consortium.start_careless("bank-0", "acme-0");
    consortium.wait_for_status("acme-0", |status| status["segments"] == "2");
    let list = |ring: Ring| Vec::from_iter(ring.list("").unwrap().into_iter().map(|object| object.name));
    assert_eq!(list(client(&consortium, "clerk-acme.key")), [first, &second]);

    let mut settings = client_settings(&consortium, "clerk-acme.key");
    settings.ledger = Arc::new(ShortChain(settings.ledger.membership()));
    assert_eq!(list(Ring::new(settings).unwrap()), [first]);

    // The peer now claims a segment whose bytes it does not supply.
    let file = consortium.segments_dir("bank-0").join(&second);
    fs::remove_file(file).unwrap();
    assert_eq!(list(client(&consortium, "clerk-acme.key")), [first]);
}

#[test]
fn a_forged_copy_is_passed_over_and_its_peer_is_named_and_then_revoked() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let mut consortium = with_archived_chain();
    let archive = consortium.path("archive");
    consortium.start("acme-0", ROOMY);
    consortium.wait_for_status("acme-0", |_| true);
    let place = consortium.place("acme-0");
    consortium.ok(&format!("archive create archive --to {place}"));

    // The peers of one organisation have forgeries, and two that agree outnumber the only sound copy.
    for (peer, forge) in [
        ("bank-0", forgery::with_wrong_signature as Forge),
        ("bank-1", forgery::with_wrong_context),
        ("bank-2", forgery::with_wrong_context),
    ] {
        let forged = forge(&archive, SECOND);
        fs::create_dir_all(consortium.segments_dir(peer)).unwrap();
        fs::write(consortium.segments_dir(peer).join(SECOND.to_string()), forged).unwrap();
        consortium.start(peer, ROOMY);
    }
    let forgers = ["bank-0", "bank-1", "bank-2"].map(|peer| consortium.address(peer).to_owned()).into();
    let status = consortium.wait_for_status("acme-0", |status| column(&status["suspects"], "address") == forgers);
    assert!(column(&status["under_replicated"], "file").contains(&SECOND.to_string()));
    consortium.ok(&format!("verify {place} --genesis genesis.toml"));
    assert_eq!(
        fs::read(consortium.segments_dir("acme-0").join(SECOND.to_string())).unwrap(),
        fs::read(archive.join(SECOND.to_string())).unwrap()
    );

    // Mistakes on the command line.
    let join = format!("--max-size 1GiB --join {}", consortium.address("acme-0"));
    for (line, message) in [
        (consortium.command_line("bank-5", &format!("{join} --leave")), "nothing to hand over"),
        (consortium.command_line("bank-5", &join).replace("peers/bank-5", "acme"), "has a node.toml"),
        (consortium.command_line("bank-5", &join).replace("peers/bank-5", "archive"), "has a quipu-archive.txt"),
        (consortium.command_line("bank-4", &join).replace("--index 4", "--index 1"), "give another --index"),
        (consortium.command_line("bank-3", &format!("{join} --segment-blocks 8")), "the ring has segments of 4 blocks"),
        (consortium.command_line("bank-1", &join), "is in use by another process"),
    ] {
        consortium.daemon(&line).complains(1, message);
    }

    let revoked = client(&consortium, "clerk-bank.key");
    revoked.list("").unwrap();
    consortium.change("member revoke clerk-bank");
    wait_until("the ring refuses the key", || {
        revoked.list("").is_err_and(|error| error.to_string().contains("refuses this key"))
    });
    for peer in ["bank-0", "bank-1", "bank-2"] {
        let peer = consortium.running.remove(peer).unwrap();
        assert_eq!(peer.wait_for_exit().code(), Some(1));
        assert!(peer.log().contains("is not that of a current member"));
    }
    consortium.wait_for_status("acme-0", |_| true);

    // Without a node, a revoked peer still believes in its stored membership, and the other one in the newer.
    consortium.running.remove("acme-0").unwrap().stop();
    ["acme", "bank"].into_iter().for_each(|node| consortium.network.stop(node));
    consortium.start("acme-0", ROOMY);
    consortium.start("bank-0", ROOMY);
    consortium.running["bank-0"].wait_for_log("refuses this key");
    let verified = consortium.run(&format!("verify {place} --genesis genesis.toml")).expect(0);
    assert_eq!(verified.json()["transactions"], "7");
    assert_eq!(consortium.metric("acme-0", "quipu_ring_successors"), 0);
}

/// A connection of the bank's clerk to `acme-0`, on which it makes no request.
async fn idle_connection(consortium: &Consortium) -> quinn::Connection {
    let identity = TlsIdentity::new(&consortium.secret_key("clerk-bank.key")).unwrap();
    let peer_key = consortium.secret_key("clerk-acme.key").public();
    let (tls, _) = identity.client(peer_key, b"quipu-ring/1").unwrap();
    let mut config = quinn::ClientConfig::new(Arc::new(tls));
    let timeouts = ConnectionTimeouts { idle: Duration::from_secs(30), keep_alive: Some(Duration::from_secs(1)) };
    config.transport_config(Arc::new(quic::client_config(timeouts)));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = consortium.address("acme-0").parse().unwrap();
    endpoint.connect_with(config, address, SERVER_NAME).unwrap().await.unwrap()
}

#[test]
fn a_peer_follows_an_organisations_own_edit_and_remembers_it_without_a_node() {
    let mut consortium = with_archived_chain();
    consortium.change("organisation delegate bank --rotate");
    consortium.start("acme-0", ROOMY);
    consortium.start("bank-0", ROOMY);
    consortium.wait_for_status("acme-0", |_| true);
    consortium.ok(&format!("archive create archive --to {}", consortium.place("acme-0")));
    let is_refused = |ring: &Ring| ring.list("").is_err_and(|error| error.to_string().contains("refuses this key"));
    let stolen = client(&consortium, "clerk-bank.key");
    stolen.list("").unwrap();
    let runtime = quipu_client::transport::runtime().unwrap();
    let idle = runtime.block_on(idle_connection(&consortium));

    consortium.ok("key generate clerk-2.key");
    assert!(idle.close_reason().is_none());
    consortium.ok("member rotate clerk-bank clerk-2.key --alone --administrator bank.key");
    wait_until("the peer closes the old key's idle connection", || idle.close_reason().is_some());
    assert_eq!(idle.close_reason().as_ref().and_then(CloseCode::from_error), Some(CloseCode::Stranger));
    wait_until("the ring refuses the old key", || is_refused(&stolen));
    let peer = consortium.running.remove("bank-0").unwrap();
    assert_eq!(peer.wait_for_exit().code(), Some(1));
    assert!(peer.log().contains("if the member has a new key, start the peer again"));
    let join = format!("--max-size {ROOMY} --join {}", consortium.address("acme-0"));
    let line = consortium.command_line("bank-0", &join).replace("clerk-bank.key", "clerk-2.key");
    consortium.spawn("bank-0", &line);
    let status = consortium.wait_for_status("acme-0", |_| true);
    assert!(column(&status["peers"], "member").contains("clerk-bank"));

    let old_key = consortium.secret_key("clerk-bank.key").public();
    wait_until("the peer has stored the edit", || {
        let stored = fs::read(consortium.path("peers/acme-0/member-records")).unwrap();
        MemberRecords::decode(&stored).unwrap().is_replaced(&old_key)
    });
    for peer in ["acme-0", "bank-0"] {
        consortium.running.remove(peer).unwrap().stop();
    }
    ["acme", "bank"].into_iter().for_each(|node| consortium.network.stop(node));
    consortium.start("acme-0", ROOMY);
    wait_until("the restarted peer refuses the old key", || is_refused(&client(&consortium, "clerk-bank.key")));
}

#[test]
fn a_hosted_member_can_neither_read_the_ring_nor_be_a_peer() {
    let mut consortium = with_archived_chain();
    consortium.start("acme-0", ROOMY);
    consortium.start("bank-0", ROOMY);
    consortium.wait_for_status("acme-0", |_| true);
    let hosted = client(&consortium, "clerk-bank.key");
    hosted.list("").unwrap();
    consortium.change("member set-roles clerk-bank writer quipu.hosted");
    wait_until("the ring refuses the key", || {
        hosted.list("").is_err_and(|it| it.to_string().contains("refuses this key"))
    });
    let peer = consortium.running.remove("bank-0").unwrap();
    assert_eq!(peer.wait_for_exit().code(), Some(1));
    assert!(peer.log().contains("its member is hosted"));
}
