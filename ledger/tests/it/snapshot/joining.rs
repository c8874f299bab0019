//! State sync with honest peers: a new node, a lagging node and an interrupted node all end with the same chain.

use std::collections::BTreeMap;

use quipu_ledger::codec;
use quipu_ledger::limits::{BLOCK_BATCH_BYTES, MAX_CHUNK_BYTES, MAX_MEMBERS};
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::snapshot::{CertifiedTip, Chunk};
use quipu_ledger::state::{StateKey, StoredRef};
use quipu_ledger::store::StoreError;
use quipu_ledger::store::schema::{encode_state_value, height_key, meta};
use rocksdb::PerfMetric;

use super::chain::{Chain, with_counter, with_newcomer};
use super::*;
use crate::fixture::raw::{delete_record, open_db};
use crate::generated::names::prefix_query;

#[test]
fn a_new_node_has_the_state_at_once_and_the_rest_of_the_chain_in_the_end() {
    let newcomer = Newcomer::new();
    let store = newcomer.join();
    assert_eq!(store.tip(), source().store.tip());
    assert_eq!(store.view().unwrap().executed(), source().store.view().unwrap().executed());
    assert_equal(&store, &STATE);
    // What it has promised is its own.
    assert_eq!((store.incarnation(), store.starts().unwrap()), (Incarnation([9; 16]), 3));
    assert_eq!(store.vote().unwrap().voted_for, Some(Slot(2)));

    let gap = store.gap().expect("the chain is longer than transactions are remembered");
    assert!(gap.first == Height(1) && gap.last.height > Height(20), "{gap:?}");
    let unknown = store.block(Height(5)).unwrap_err();
    let from = gap.last.height.next();
    assert_eq!(unknown, StoreError::NotHere { height: Height(5), from });
    assert!(store.block(Height(0)).unwrap().is_some() && store.block(from).unwrap().is_some());
    assert_eq!(store.to_restore(Height(5)), None, "it is not damage");

    // The ranges above a false block in the same response are stored.
    let mut blocks = source().store.backfill_blocks(gap.first, gap.last.height, usize::MAX).unwrap();
    blocks[12].block.clear();
    assert!(matches!(Backfill::new(store.clone()).add(blocks), Err(StateSyncError::Deceit(_))));
    let stored = gap.last.height.since(store.gap().unwrap().last.height);
    assert!((6..=12).contains(&stored), "{stored} blocks");

    close_gap(&store);
    assert_eq!(store.gap(), None);
    assert_equal(&store, &ALL);
    store.flush().unwrap();
    drop(store);
    assert_sound(&newcomer.data());
}

/// What was written in blocks that a node did not see, it does not make up from later ones.
#[test]
fn a_new_node_tells_the_past_as_it_was_or_says_that_it_does_not_know() {
    let newcomer = Newcomer::new();
    let store = newcomer.join();
    let question = prefix_query("default", b"");
    let read = |store: &Store, height| store.scan_at(&question, Height(height), 1000, usize::MAX);
    let mut unknown = 0;
    let heights = Vec::from_iter(quipu_testkit::sample(1..LAST.get(), 7).chain([LAST.get()]));
    for &height in &heights {
        match read(&store, height) {
            Err(StoreError::NotHere { .. }) => unknown += 1,
            told => assert_eq!(told, read(&source().store, height), "at {height}"),
        }
    }
    assert!(0 < unknown && unknown < heights.len(), "{unknown}");
}

#[test]
fn after_every_interruption_it_goes_on_with_what_is_there() {
    let newcomer = Newcomer::new();
    let own = newcomer.store();
    let mut arrival = newcomer.killed(newcomer.arrival(&own), &own);
    let mut asked = Vec::new();
    loop {
        let wanted = arrival.wanted().unwrap();
        if wanted == NextFetch::Nothing {
            break;
        }
        assert!(!asked.contains(&wanted), "{wanted:?} is fetched twice");
        give(&mut arrival, &wanted, &Honest).unwrap();
        asked.push(wanted);
        arrival = newcomer.killed(arrival, &own);
    }
    assert!(asked.len() > 10, "{asked:?}");
    // Put together, and interrupted before it takes the place of the old store.
    let RestoreOutcome::Whole(whole) = arrival.assemble(&own, &small_store(), ExecutionPool::none()).unwrap() else {
        panic!("the snapshot of honest peers is rejected")
    };
    let arrival = newcomer.killed(whole, &own);
    assert_eq!(own.tip().height, Height(0), "the old store is as it was");
    assert_eq!(arrival.wanted().unwrap(), NextFetch::Nothing);
    let store = newcomer.complete(own, arrival, &Honest);
    close_gap(&store);
    assert_equal(&store, &ALL);
}

#[test]
fn a_copy_with_a_gap_is_verified_as_far_as_it_goes_and_says_what_is_open() {
    let newcomer = Newcomer::new();
    let store = newcomer.join();
    let gap = store.gap().unwrap();
    drop(store);
    let sound = report(&newcomer.data());
    assert_eq!((sound.findings, sound.height, sound.executed), (vec![], LAST, LAST));
    assert_eq!(sound.certified, Some(LAST));
    let open = format!("blocks 1 to {}: only their headers are here", gap.last.height);
    assert!(sound.unchecked[0].starts_with(&open), "{:?}", sound.unchecked);

    let at = |height: Height| move |key: &[u8]| key == height_key(height);
    let below = gap.last.height;
    let above = below.next().next();
    type Pick = Box<dyn Fn(&[u8]) -> bool>;
    let changes: [(Family, Pick, &str); 6] = [
        (Family::State, Box::new(|_| true), "changed_record"),
        (Family::Headers, Box::new(at(below)), "damaged_block"),
        (Family::Bodies, Box::new(at(above)), "damaged_block"),
        (Family::Results, Box::new(at(above)), "changed_record"),
        (Family::Certificates, Box::new(at(LAST)), "wrong_stored_certificate"),
        (Family::Meta, Box::new(|key| key == meta::NETWORK), "changed_record"),
    ];
    for (family, pick, kind) in changes {
        let copy = raw::copy_of(&newcomer.data());
        raw::flip_first(copy.path(), family, pick);
        let found = report(copy.path());
        assert_eq!(found.findings.first().map(|first| first.kind), Some(kind), "{family:?}");
    }
    // A body that the copy should have.
    let copy = raw::copy_of(&newcomer.data());
    delete_record(&open_db(copy.path()), Family::Bodies, height_key(above));
    assert_eq!(report(copy.path()).findings[0].kind, "truncated");
}

/// Such a copy cannot be replayed, and execution believes its journal.
#[test]
fn a_forged_journal_is_found_in_a_copy_with_a_gap() {
    let newcomer = Newcomer::new();
    drop(newcomer.join());
    let found = |dir: &Path, family, key: &[u8], value: Option<&[u8]>| {
        let database = raw::Raw::of(dir);
        match value {
            Some(value) => database.put(family, key, value),
            None => database.delete(family, key),
        };
        report(database.into_dir().path()).findings[0].kind
    };
    let old = raw::Raw::in_format_3(&newcomer.data());
    let places = old.records(Family::Places);
    let new = newcomer.data();
    let old = old.into_dir();
    assert_sound(old.path());

    let key = &*places[1].0;
    let other = Some(&*places[2].1);
    for (key, place, kind) in [
        (key, None, "missing_record"),
        (key, other, "changed_record"),
        (b"\x01ab", other, "extra_record"),
        (b"\x7f", other, "extra_record"),
    ] {
        assert_eq!(found(old.path(), Family::Places, key, place), kind, "{key:?}");
    }
    assert_eq!(found(&new, Family::Places, key, other), "extra_record");

    for dir in [old.path(), &new] {
        let (key, mut run) = raw::Raw::of(dir).records(Family::Journal).remove(0);
        assert_eq!(found(dir, Family::Journal, &key, None), "damaged_database");
        // The version in entry 0, which has been superseded. Only the root shows that change.
        run[1] ^= 1;
        assert_eq!(found(dir, Family::Journal, &key, Some(&run)), "changed_record");
    }
}

#[test]
fn a_node_that_was_away_keeps_what_it_has_executed() {
    let newcomer = Newcomer::new();
    with_blocks(&newcomer, 50, &source().filled.blocks[1..=60]);
    let store = newcomer.join();
    assert_eq!(store.gap().map(|gap| gap.first), Some(Height(51)));
    assert!(store.block(Height(50)).unwrap().is_some() && store.block(Height(51)).is_err());
    close_gap(&store);
    assert_equal(&store, &ALL);
}

/// It stands in the way of nothing, and has no say in who votes.
#[test]
fn a_change_that_was_never_committed_is_gone_with_a_snapshot() {
    let newcomer = Newcomer::new();
    let mut blocks = source().filled.blocks[1..=50].to_vec();
    let mut elsewhere = Chain::founded(1);
    elsewhere.tip = tip_of(&source().filled.blocks[..=50]);
    let change = elsewhere.tip.begin_change(elsewhere.request(with_newcomer(3)));
    blocks.push(next(&elsewhere.tip, membership_of(change)));
    with_blocks(&newcomer, 50, &blocks);
    assert_eq!(newcomer.store().tip(), blocks[50].id());
    let store = newcomer.join();
    let tip = store.header(store.tip().height).unwrap().unwrap();
    assert_eq!((tip.height, tip.membership), (LAST, Height(0)));
}

/// A slot that comes back with an empty directory has promised nothing yet.
#[test]
fn a_download_is_not_resumed_after_its_node_was_recreated() {
    let newcomer = Newcomer::new();
    let own = newcomer.store();
    let mut arrival = newcomer.arrival(&own);
    while arrival.tip() == own.tip() {
        let wanted = arrival.wanted().unwrap();
        give(&mut arrival, &wanted, &Honest).unwrap();
    }
    let arrived = arrival.tip();
    drop(arrival);
    let arrival = newcomer.arrival(&own);
    assert_eq!(arrival.tip(), arrived);
    drop(arrival);
    let genesis = &source().filled.genesis;
    let place = newcomer.dir.path().join("anew");
    let anew = Store::create_with(&place, own.network(), genesis, Incarnation([8; 16]), &small_store()).unwrap();
    assert_eq!(newcomer.arrival(&anew).tip(), anew.tip());
}

#[test]
fn an_image_of_a_node_that_lags_is_no_step_back_behind_what_is_committed() {
    let (_dir, store, filled) = filled_store(Height(60), Height(100));
    certify(&store, &filled, Height(70));
    let newcomer = Newcomer::new();
    with_blocks(&newcomer, 50, &filled.blocks[1..=90]);
    let own = newcomer.store();
    own.write_log(&[LogChange::CommitHint(Height(90))], true).unwrap();
    let mut arrival = newcomer.arrival(&own);
    let image = StateSnapshot::take(&store).unwrap().unwrap();
    let signed = image.manifest().clone().sign(&node_key(1));
    arrival.add_manifest(signed, &node_key(1).public()).unwrap();
    for hash in &image.manifest().chunks {
        arrival.add_chunk(*hash, &image.chunk(*hash).unwrap().unwrap()).unwrap();
    }
    arrival.add_headers(store.header_run(Height(51)).unwrap().unwrap()).unwrap();
    assert_eq!(arrival.tip().height, Height(70));
    assert_eq!(arrival.wanted().unwrap(), NextFetch::Headers(Height(71)));
}

#[test]
fn a_store_whose_place_was_taken_is_not_gone_on_with() {
    let newcomer = Newcomer::new();
    let other = Newcomer::new();
    with_blocks(&other, 50, &source().filled.blocks[1..=60]);
    // A kill came between the exchange and the removal of the old store, whose last blocks may exist nowhere else.
    let arrival = newcomer.dir.path().join("arrival");
    std::fs::create_dir(&arrival).unwrap();
    std::fs::rename(other.data(), arrival.join("store")).unwrap();
    let own = newcomer.store();
    assert_eq!(newcomer.arrival(&own).tip(), own.tip());
}

fn chunks(records: &BTreeMap<Vec<u8>, Vec<u8>>) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    let mut chunk = Chunk::default();
    for (key, value) in records {
        if chunk.push(key, value) {
            chunks.push(std::mem::take(&mut chunk).encode());
        }
    }
    chunks.push(chunk.encode());
    chunks
}

#[test]
fn a_chunk_of_the_smallest_records_is_no_longer_than_one_may_be() {
    let namespace = Namespace::new("d").unwrap();
    let version = Version::default();
    let value = encode_state_value(StoredRef { version, value: &[] });
    let mut chunk = Chunk::default();
    for number in 0_u32.. {
        let key = StateKey::new(&namespace, &number.to_be_bytes());
        // Only those behind which no chunk ends by itself.
        if Chunk::default().push(key.as_bytes(), &value) {
            continue;
        }
        if chunk.push(key.as_bytes(), &value) {
            break;
        }
    }
    assert_eq!(Chunk::decode(&chunk.encode()).unwrap().len(), chunk.len());
}

#[test]
fn images_of_nearby_states_have_most_chunks_in_common() {
    let namespace = Namespace::new("default").unwrap();
    let record = |number: u32, value: &[u8]| {
        let key = StateKey::new(&namespace, format!("key{number:06}").as_bytes());
        let version = Version::default();
        let stored = encode_state_value(StoredRef { version, value });
        (key.as_bytes().to_vec(), stored)
    };
    let mut records: BTreeMap<_, _> = (0..40_000).map(|number| record(number * 2, &[7; 500])).collect();
    let before = chunks(&records);
    assert!(before.len() > 8, "{} chunks", before.len());
    assert!(before.iter().all(|chunk| chunk.len() <= MAX_CHUNK_BYTES));
    records.extend([record(1, b"new"), record(30_000, b"changed")]);
    records.remove(&record(60_000, b"").0);
    let after = chunks(&records);
    let fresh = after.iter().filter(|chunk| !before.contains(chunk)).count();
    assert!(fresh <= 6, "{fresh} of {} chunks are new", after.len());
    let read: usize = after.iter().map(|chunk| Chunk::decode(chunk).unwrap().len()).sum();
    assert_eq!(read, records.len());
}

/// A change of a large membership takes most of a megabyte. Where several stand in the chain, one message does not hold
/// them all.
#[test]
fn headers_between_large_memberships_travel_in_messages_of_bounded_length() {
    let many = (0_u32..).take(MAX_MEMBERS).map(|number| {
        let mut seed = [77; 32];
        seed[..4].copy_from_slice(&number.to_le_bytes());
        Member {
            key: SecretKey::from_seed(seed).public(),
            name: format!("a member with the number {number}"),
            organisation: "org-1".to_owned(),
            roles: Vec::new(),
        }
    });
    let mut members: Vec<Member> = many.collect();
    members.sort_by_key(|member| member.key);
    let mut chain = Chain::founded(1);
    for newcomer in 3..9 {
        let mut membership = with_newcomer(newcomer);
        membership.members.clone_from(&members);
        chain.change(membership, &by(&[0, 1]));
    }
    chain.idle();
    chain.certify(&by(&[0, 1]));

    let newcomer = Newcomer::new();
    let mut outlook = CertifiedTip::new(&newcomer.store()).unwrap();
    let mut sent = 0;
    while outlook.height() < chain.tip.id().height {
        let first = outlook.height().next();
        let (run, read) = with_counter(PerfMetric::GetReadBytes, || chain.store.header_run(first).unwrap().unwrap());
        assert!(read as usize <= 2 * BLOCK_BATCH_BYTES, "{read} bytes were read for one message");
        let length = codec::encode(&run).len();
        assert!(length <= 2 * BLOCK_BATCH_BYTES, "{length} bytes");
        sent += length;
        outlook.add(run).unwrap();
    }
    assert!(sent > 2 * BLOCK_BATCH_BYTES, "{sent} bytes are no test");

    // One write does not hold them all either. Each step of pruning is flushed into a blob file of its own.
    let body = transactions_of(vec![chain.transaction(vec![put("default", "late", "")])]);
    let a_day_later = chain.tip.header().time.plus(86_400_000);
    let header = chain.tip.next(Term(1), a_day_later, Slot(0), chain.executed(), &body);
    chain.write(&quipu_ledger::rules::seal(header, body, &node_key(0)).unwrap());
    chain.store.flush().unwrap();
    let blobs = || quipu_testkit::files::with_extension(chain.store.dir(), "blob");
    let before = blobs();
    let last = chain.tip.id().height;
    assert_eq!((chain.store.prune(Height::MAX).unwrap(), chain.store.pruned()), (last, last));
    assert!(blobs().iter().filter(|blob| !before.contains(blob)).count() > 1);
    for height in (0..last.get()).map(Height) {
        let is_membership = chain.store.header(height).unwrap().unwrap().membership == height;
        assert_eq!(chain.store.block(height).is_ok(), is_membership, "block {height}");
    }
}

#[test]
fn only_new_membership_blocks_are_read_for_the_replay_window_and_the_governance() {
    let with_lifetime = |newcomer: u32, lifetime_ms: u64| {
        let mut membership = with_newcomer(newcomer);
        membership.parameters.max_lifetime_ms = lifetime_ms;
        membership
    };
    let mut chain = Chain::founded(1);
    let mut reads = Vec::new();
    for newcomer in 3..9 {
        chain.change(with_lifetime(newcomer, if newcomer == 3 { 90_000 } else { 60_000 }), &by(&[0, 1]));
        let store = &chain.store;
        let (window_ms, for_window) = with_counter(PerfMetric::GetReadBytes, || store.replay_window_ms().unwrap());
        let (_, for_governance) =
            with_counter(PerfMetric::GetReadBytes, || store.governance_in_log(store.tip().height).unwrap());
        assert_eq!(window_ms, 180_000);
        reads.push((for_window, for_governance));
    }
    assert!(reads[5].0 < 2 * reads[0].0 && reads[5].1 < 2 * reads[0].1, "{reads:?} bytes");

    // A membership counts only for as long as it is in the log.
    let joint = next(&chain.tip, membership_of(chain.tip.begin_change(chain.request(with_lifetime(9, 500_000)))));
    let tip = chain.tip.extend(&joint).unwrap();
    let certified = certificate(joint.header(), Term(1), &by(&[0, 1]));
    let last = next(&tip, membership_of(tip.end_change(&certified).unwrap()));
    let from = last.header().height;
    chain.store.write_log(&[LogChange::Append(joint), LogChange::Append(last)], false).unwrap();
    assert_eq!(chain.store.replay_window_ms().unwrap(), 1_000_000);
    chain.store.write_log(&[LogChange::Truncate { from }], false).unwrap();
    assert_eq!(chain.store.replay_window_ms().unwrap(), 180_000);
}

#[test]
fn backfill_corrects_the_position_of_a_transaction_that_was_sent_again_meanwhile() {
    let newcomer = Newcomer::new();
    let blocks = &source().filled.blocks;
    let store = newcomer.join();
    let old = blocks.iter().find_map(|block| block.transactions().first()).unwrap();
    let again = next(&tip_of(blocks), transactions_of(vec![old.clone()]));
    store.write_log(&[LogChange::Append(again.clone())], true).unwrap();
    Executor::open(&store).unwrap().execute(&again).unwrap();
    let position = |store: &Store| store.view().unwrap().transaction(old.id()).unwrap().unwrap().version;
    assert_eq!(position(&store).height, LAST.next());

    close_gap(&store);
    assert_eq!(position(&store), position(&source().store));
}
