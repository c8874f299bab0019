//! State sync from two peers, the first of which is Byzantine. It must not be able to abort or stall the sync, fill the
//! disk, or get the honest peer banned.

use std::cell::Cell;

use quipu_client::protocol::{ResponseBody, Unavailable};
use quipu_consensus::engine::EngineKind;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Slot, TimeMs};
use quipu_fixtures::fixture::small_store;
use quipu_ledger::block::{ExecutionCommitment, Header};
use quipu_ledger::codec;
use quipu_ledger::limits::FULL_CHUNK_BYTES;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::snapshot::StateSnapshot;

use super::*;
use crate::config::node_dir::INCARNATION_FILE;
use crate::evidence::EvidenceFiles;
use crate::membership::CurrentMembership;
use crate::network::tests::key;
use crate::sync::backfill::Backfiller;
use crate::sync::peer_set::tests::chain::{Chain, LAST};
use crate::sync::peer_set::tests::{Manner, World, arrived, honest, left_out, status};

const SECOND: Duration = Duration::from_secs(1);
const MIB: u64 = 1 << 20;

/// What came of it.
struct Joined {
    whole: bool,
    left_out: Vec<Slot>,
    took: Duration,
    least_free: u64,
    /// Bytes of chunks that are left.
    rest: u64,
}

/// That of a node in `dir`.
fn job(dir: &Path) -> StateSyncJob {
    StateSyncJob {
        dir: dir.join(DATA_DIR).join(STATE_SYNC_DIR),
        data: dir.join(DATA_DIR),
        store_options: small_store(),
        threads: 1,
        min_lag: 50,
        has_certificates: true,
        status: Arc::new(SharedStatus::new(status(Slot(4), ExecutionCommitment::default(), None), TimeMs::ZERO)),
        stop: Arc::default(),
        min_free: MIB,
    }
}

/// Brings a new node up, which has so many bytes free.
fn join_with(chain: &Chain, disk: u64, peers: Vec<Manner<'_>>) -> Joined {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join(STATE_SYNC_DIR);
    let own = chain.begun(&dir.path().join(DATA_DIR), Height::ZERO);
    let mut world = World::new(&chain.store, &place, peers);
    world.disk = disk;
    let mut suppliers = world.suppliers();
    let arrival = SnapshotDownload::open(&place, &own, &small_store()).unwrap();
    let arrival = job(dir.path()).fetch(arrival, &own, &mut suppliers, LAST).unwrap();
    if let Some(arrival) = &arrival {
        assert_eq!(arrival.tip(), chain.store.tip());
    }
    Joined {
        whole: arrival.is_some(),
        left_out: left_out(&suppliers),
        took: world.took(),
        least_free: world.least_free.get(),
        rest: arrived(&place),
    }
}

fn join(peers: Vec<Manner<'_>>) -> Joined {
    join_with(&Chain::new(), u64::MAX, peers)
}

/// With this peer, state sync stops at the replay window and leaves the older blocks to the backfill.
fn small_batches<'w>() -> Manner<'w> {
    Box::new(|_, mut answer| {
        if let ResponseBody::Supply(SyncResponse::Blocks(blocks)) = &mut answer {
            blocks.truncate(10);
        }
        (Some(answer), Duration::ZERO)
    })
}

#[test]
fn a_node_whose_peers_are_silent_retries_for_a_limited_time() {
    let chain = Chain::new();
    for (silent_for, is_brought_up) in [(5 * SECOND, true), (Duration::MAX, false)] {
        let dir = tempfile::tempdir().unwrap();
        let own = chain.begun(&dir.path().join(DATA_DIR), Height::ZERO);
        std::fs::write(own.dir().join(INCARNATION_FILE), own.incarnation().to_string()).unwrap();
        let job = job(dir.path());
        let mut world = World::new(&chain.store, &job.dir, vec![honest(), honest()]);
        world.silent_for = silent_for;
        let kept = job.run(own, world.suppliers()).unwrap();
        assert_eq!(kept.is_none(), is_brought_up, "silent for {silent_for:?}");
        assert!(world.took() < 15 * SECOND, "{:?}", world.took());
    }
}

#[test]
fn a_snapshot_whose_key_index_would_cross_the_floor_is_not_installed() {
    let chain = Chain::new();
    let dir = tempfile::tempdir().unwrap();
    // The chunks fit on the simulated disk, but the index is measured against the real one.
    let job = StateSyncJob { min_free: u64::MAX / 2, ..job(dir.path()) };
    let own = chain.begun(&job.data, Height::ZERO);
    let mut world = World::new(&chain.store, &job.dir, vec![honest()]);
    world.disk = u64::MAX;
    let kept = job.run(own, world.suppliers()).unwrap().unwrap();
    let error = kept.tasks().statuses().remove(CATCH_UP_TASK).unwrap().error.unwrap();
    assert!(error.contains("not enough space to build the key index"), "{error}");
    assert_eq!(kept.tip().height, Height::ZERO);
}

#[test]
fn the_first_status_after_state_sync_shows_the_backfill_the_evidence_and_the_free_space() {
    let chain = Chain::new();
    let dir = tempfile::tempdir().unwrap();
    let node = &chain.blocks[0].membership().unwrap().nodes[0];
    let first_status = |store: &Store| initial_status::from_disk(node, store, &EvidenceFiles::open(store.clone()), MIB);
    let job = job(dir.path());
    let data = job.data.clone();
    let joining = Arc::clone(&job.status);
    let own = chain.begun(&data, Height::ZERO);
    std::fs::write(own.dir().join(INCARNATION_FILE), own.incarnation().to_string()).unwrap();
    let before = first_status(&own);
    assert_eq!((before.arriving, before.accused), (None, Vec::new()));

    let world = World::new(&chain.store, &job.dir, vec![small_batches(), honest()]);
    assert!(job.run(own, world.suppliers()).unwrap().is_none());
    assert!(joining.get().disk.free > 0, "state sync publishes the free space");
    let snapshot = StateSnapshot::take(&chain.store).unwrap().unwrap();
    evidence::save_invalid_snapshot(dir.path(), Slot(2), &snapshot.manifest().clone().sign(&key(2))).unwrap();

    let store = Store::open_with(&data, &small_store()).unwrap();
    let after = first_status(&store);
    let step = SyncPhase::History;
    let total = store.gap().unwrap().last.height.get();
    assert_eq!(after.arriving, Some(SyncProgress { step, done: 0, total }));
    assert_eq!(Vec::from_iter(after.accused.iter().map(|node| node.slot)), [Slot(2)]);
    assert!(after.disk.free > 0 && after.disk.floor == MIB, "{:?}", after.disk);
}

/// Regression: each peer's oldest block counted as progress, so the node asked them in turn without end or pause.
#[test]
fn the_backfill_rests_if_the_peers_have_pruned_the_blocks_that_verify_their_oldest() {
    let chain = Chain::new();
    let dir = tempfile::tempdir().unwrap();
    let job = job(dir.path());
    let data = job.data.clone();
    let place = job.dir.clone();
    let status = Arc::clone(&job.status);
    let own = chain.begun(&data, Height::ZERO);
    std::fs::write(own.dir().join(INCARNATION_FILE), own.incarnation().to_string()).unwrap();
    let world = World::new(&chain.store, &place, vec![small_batches(), honest()]);
    assert!(job.run(own, world.suppliers()).unwrap().is_none());
    let store = Store::open_with(&data, &small_store()).unwrap();
    let gap = store.gap().unwrap();

    let from = gap.last.height;
    let requests = Cell::new(0);
    let pruned = || -> Manner<'_> {
        Box::new(|wanted, mut answer| {
            requests.set(requests.get() + 1);
            assert!(requests.get() <= 4, "the round does not end");
            match (wanted, &mut answer) {
                (SyncRequest::Blocks { last, .. }, ResponseBody::Supply(SyncResponse::Blocks(blocks)))
                    if *last == from =>
                {
                    blocks.truncate(1);
                }
                _ => answer = ResponseBody::Unavailable(Unavailable::NotKnownHere { from }),
            }
            (Some(answer), Duration::ZERO)
        })
    };
    let world = World::new(&chain.store, &place, vec![pruned(), pruned()]);
    let members = CurrentMembership::fixed(Arc::new(chain.blocks[0].membership().unwrap().clone()));
    status.set(|node| node.arriving = None);
    let backfiller = Backfiller { store, members, slot: Slot(1), key: key(1), status };
    assert_eq!(backfiller.fetch_round(&mut world.suppliers(), from.get()), Ok(()));
    assert_eq!((backfiller.store.gap(), backfiller.status.get().arriving), (Some(gap), None));
}

#[test]
fn an_honest_peer_is_not_banned_for_the_data_of_the_peer_before_it() {
    // The liar alters the latest block's results, which only the next block can expose. Then it stops responding.
    let lied = Cell::new(false);
    let liar: Manner<'_> = Box::new(|wanted, answer| match (wanted, answer) {
        _ if lied.get() => (None, SECOND),
        (SyncRequest::Blocks { last, .. }, ResponseBody::Supply(SyncResponse::Blocks(mut blocks))) if *last < LAST => {
            lied.set(true);
            blocks.truncate(1);
            blocks[0].outcomes = vec![Outcome::Failed(Reason::Expired)];
            (Some(ResponseBody::Supply(SyncResponse::Blocks(blocks))), SECOND)
        }
        (_, answer) => (Some(answer), SECOND),
    });
    let joined = join(vec![liar, honest()]);
    assert!(joined.whole && lied.get());
    assert_eq!(joined.left_out, [], "the honest one has sent nothing false");
}

#[test]
fn an_answer_to_another_question_ends_no_join() {
    let chain = Chain::new();
    let headers = chain.store.header_run(Height(1)).unwrap().map(Box::new);
    for odd in [
        SyncResponse::Chunk(None),
        SyncResponse::Chunk(Some(serde_bytes::ByteBuf::new())),
        SyncResponse::Headers(None),
        SyncResponse::Headers(headers),
        SyncResponse::Blocks(Vec::new()),
        SyncResponse::Later,
    ] {
        let peer: Manner<'_> = Box::new(|_, _| (Some(ResponseBody::Supply(odd.clone())), SECOND));
        let joined = join_with(&chain, u64::MAX, vec![peer, honest()]);
        assert!(joined.whole && !joined.left_out.contains(&Slot(3)), "{odd:?}");
    }
}

/// Says that it takes an image, for so long.
fn unready<'w>(until: Duration) -> Manner<'w> {
    let passed = Cell::new(Duration::ZERO);
    Box::new(move |_, answer| {
        passed.set(passed.get() + 5 * SECOND);
        let is_ready = passed.get() > until;
        let answer = if is_ready { answer } else { ResponseBody::Supply(SyncResponse::Later) };
        (Some(answer), 5 * SECOND)
    })
}

#[test]
fn a_peer_that_is_never_ready_delays_the_sync_only_briefly() {
    let joined = join(vec![unready(Duration::MAX), honest()]);
    assert!(joined.whole && joined.took < 240 * SECOND, "{:?}", joined.took);
}

#[test]
fn an_image_that_takes_minutes_is_waited_for_and_silence_is_not() {
    let joined = join(vec![unready(300 * SECOND), unready(300 * SECOND)]);
    assert!(joined.whole && joined.left_out.is_empty(), "after {:?}", joined.took);
    let never = join(vec![unready(Duration::MAX), unready(Duration::MAX)]);
    assert!(!never.whole && never.took < 1_000 * SECOND, "{:?}", never.took);
    let silent = || -> Manner<'_> { Box::new(|_, _| (None, 10 * SECOND)) };
    let silent = join(vec![silent(), silent()]);
    assert!(!silent.whole && silent.took < 90 * SECOND, "{:?}", silent.took);
}

#[test]
fn a_peer_that_sends_tiny_pieces_as_slowly_as_allowed_delays_the_sync_only_briefly() {
    let chain = Chain::new();
    let certificates = chain.store.clone();
    let slow: Manner<'_> = Box::new(move |_, answer| {
        let piece = match answer {
            ResponseBody::Supply(SyncResponse::Headers(Some(mut run))) => {
                run.links.truncate(1);
                let header = codec::decode::<Header>(&run.links[0].header, 512).unwrap();
                run.certificate = certificates.certificate(header.height).unwrap().unwrap();
                SyncResponse::Headers(Some(run))
            }
            ResponseBody::Supply(SyncResponse::Blocks(mut blocks)) => {
                blocks.truncate(1);
                SyncResponse::Blocks(blocks)
            }
            answer => return (Some(answer), 14 * SECOND),
        };
        (Some(ResponseBody::Supply(piece)), 14 * SECOND)
    });
    let joined = join_with(&chain, u64::MAX, vec![slow, honest()]);
    assert!(joined.whole && joined.took < 120 * SECOND, "{:?}", joined.took);
    assert_eq!(joined.left_out, [], "it may be its line");
}

#[test]
fn a_snapshot_of_an_unreachable_height_is_given_up_when_its_download_stalls() {
    let liar: Manner<'_> = Box::new(|_, answer| match answer {
        ResponseBody::Supply(SyncResponse::Image(signed)) => {
            let mut manifest = signed.manifest;
            manifest.height = Height::MAX;
            let image = SyncResponse::Image(Box::new(manifest.sign(&key(2))));
            (Some(ResponseBody::Supply(image)), SECOND)
        }
        answer => (Some(answer), SECOND),
    });
    let joined = join(vec![liar, honest()]);
    assert!(joined.whole && joined.took >= STALLED_SNAPSHOT_TIMEOUT);
    assert_eq!(joined.left_out, [], "an honest peer's snapshot looks the same on a chain that stands still");
}

/// Regression: each new header of a busy chain counted as progress towards the snapshot.
#[test]
fn new_headers_do_not_keep_a_snapshot_of_an_unreachable_height() {
    let chain = Chain::new();
    let has_offered = Cell::new(false);
    // Until the honest peer has offered its snapshot, the chain grows by a block every few seconds.
    let peer = |is_liar: bool| -> Manner<'_> {
        let chain = &chain;
        let has_offered = &has_offered;
        Box::new(move |_, mut answer| {
            match &mut answer {
                ResponseBody::Supply(SyncResponse::Image(signed)) if is_liar => {
                    signed.manifest.height = Height::MAX;
                    **signed = signed.manifest.clone().sign(&key(2));
                }
                ResponseBody::Supply(SyncResponse::Image(_)) => has_offered.set(true),
                ResponseBody::Supply(SyncResponse::Headers(Some(batch))) if !has_offered.get() => {
                    batch.links.truncate(1);
                    let header = codec::decode::<Header>(&batch.links[0].header, 512).unwrap();
                    batch.certificate = chain.store.certificate(header.height).unwrap().unwrap();
                }
                _ => {}
            }
            (Some(answer), 2 * SECOND)
        })
    };
    let dir = tempfile::tempdir().unwrap();
    let job = job(dir.path());
    let own = chain.begun(&job.data, Height::ZERO);
    let world = World::new(&chain.store, &job.dir, vec![peer(true), peer(false)]);
    let download = SnapshotDownload::open(&job.dir, &own, &small_store()).unwrap();
    let download = job.fetch(download, &own, &mut world.suppliers(), Height(3)).unwrap();
    assert!(download.is_some() && world.took() < 60 * SECOND, "{:?}", world.took());
}

/// Regression: the voter that a halted chain needed could verify no snapshot, and banned both honest peers.
#[test]
fn on_a_halted_bft_chain_two_voters_of_four_vouch_for_a_snapshot_and_nobody_is_banned() {
    let bft = Chain::halted(true);
    let raft = Chain::halted(false);
    for (chain, engine, false_reporters, is_installed) in [
        (&bft, EngineKind::Bft, vec![], true),
        (&bft, EngineKind::Bft, vec![Slot(3)], false),
        // One peer's word would let a single dishonest node of three forge the state.
        (&raft, EngineKind::Raft, vec![], false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let job = job(dir.path());
        let own = chain.begun(&job.data, Height::ZERO);
        let mut world = World::new(&chain.store, &job.dir, vec![honest(), honest()]);
        world.false_reporters = false_reporters;
        let mut peers = world.suppliers().with_engine(engine);
        let download = SnapshotDownload::open(&job.dir, &own, &small_store()).unwrap();
        let download = job.fetch(download, &own, &mut peers, LAST).unwrap();
        assert_eq!((download.is_some(), left_out(&peers)), (is_installed, vec![]), "{engine}");
        let Some(download) = download else {
            let error = own.tasks().statuses().remove(CATCH_UP_TASK).unwrap().error.unwrap();
            assert!(error.contains("if the chain stands still") && world.took() < 200 * SECOND, "{error}");
            continue;
        };
        assert!(world.took() < SECOND);
        download.install(own, &job.data, &[]).unwrap();
        let store = Store::open_with(&job.data, &small_store()).unwrap();
        assert_eq!(store.view().unwrap().executed(), chain.store.view().unwrap().executed());
    }
}

/// Offers an image of `count` chunks that are as long as they may be and hold no state.
fn junk<'w>(count: u8) -> Manner<'w> {
    let chunks: Vec<Vec<u8>> = (0..count).map(|number| vec![number; FULL_CHUNK_BYTES]).collect();
    let hash = |bytes: &Vec<u8>| Hash::of(Context::SnapshotChunk, &[bytes]);
    let listed: Vec<Hash> = chunks.iter().map(hash).collect();
    Box::new(move |wanted, answer| {
        let answer = match (wanted, answer) {
            (_, ResponseBody::Supply(SyncResponse::Image(signed))) => {
                let mut manifest = signed.manifest;
                manifest.chunks.clone_from(&listed);
                ResponseBody::Supply(SyncResponse::Image(Box::new(manifest.sign(&key(2)))))
            }
            (SyncRequest::Chunk { hash }, _) => {
                let at = listed.iter().position(|listed| listed == hash);
                let chunk = at.map(|at| chunks[at].clone().into());
                ResponseBody::Supply(SyncResponse::Chunk(chunk))
            }
            (_, answer) => answer,
        };
        (Some(answer), SECOND)
    })
}

#[test]
fn junk_does_not_fill_the_disk_and_leaves_room_for_the_honest_image() {
    // At first there seems to be room: an image is as long as its chunks usually are.
    let joined = join_with(&Chain::new(), 20 * MIB, vec![junk(8), honest()]);
    assert!(joined.whole && joined.left_out == [Slot(2)], "{:?}", joined.left_out);
    assert!(joined.least_free > MIB, "{} bytes were left", joined.least_free);
    assert!(joined.rest < MIB, "{} bytes of junk stay", joined.rest);
    // All of it has room, and is found to be no state only then. What it takes is wanted for the next image.
    let joined = join_with(&Chain::new(), 8 * MIB, vec![junk(2), honest()]);
    assert!(joined.whole && joined.left_out == [Slot(2)], "{:?}", joined.left_out);
}
