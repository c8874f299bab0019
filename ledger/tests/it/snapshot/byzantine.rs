//! State sync with Byzantine peers: invalid data is detected, attributed to its sender, and fetched from another peer.

use std::fmt::Debug;
use std::sync::LazyLock;

use proptest::prelude::*;
use proptest::sample::Index;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::signature::Signature;
use quipu_ledger::codec;
use quipu_ledger::result::Outcome;
use quipu_ledger::snapshot::{CertifiedTip, Chunk};
use quipu_ledger::sync::SnapshotManifest;
use quipu_ledger::verify::{self, SnapshotVerdict};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;

/// Everything comes from a liar until it is found out, then from an honest peer: the end is the same.
fn found_out(liar: &dyn Peer) -> InvalidSyncData {
    let newcomer = Newcomer::new();
    let own = newcomer.store();
    let Err((mut arrival, deceit)) = newcomer.fetch(&own, newcomer.arrival(&own), liar) else {
        panic!("it was believed")
    };
    arrival.forget_pending();
    let store = newcomer.complete(own, arrival, &Honest);
    close_gap(&store);
    assert_equal(&store, &ALL);
    store.flush().unwrap();
    drop(store);
    assert_sound(&newcomer.data());
    deceit
}

/// A peer that changes its manifest before it signs it.
struct FalseManifest(fn(&mut SnapshotManifest));

impl Peer for FalseManifest {
    fn manifest(&self, honest: SignedManifest) -> SignedManifest {
        let mut manifest = honest.manifest;
        (self.0)(&mut manifest);
        manifest.sign(&self.key())
    }
}

/// Makes a manifest say that its image is of the block at `height`.
fn claim(manifest: &mut SnapshotManifest, height: u64) {
    manifest.height = Height(height);
    manifest.block = block(height);
}

#[test]
fn false_chunks_are_found_by_their_hash() {
    struct Liar;
    impl Peer for Liar {
        fn chunk(&self, mut honest: Vec<u8>) -> Vec<u8> {
            let middle = honest.len() / 2;
            honest[middle] ^= 1;
            honest
        }
    }
    assert!(matches!(found_out(&Liar), InvalidSyncData::Chunk(_)));
}

#[test]
fn a_manifest_of_another_state_is_found_by_the_digest_that_a_header_names() {
    /// Leaves a chunk out; or lists one that it has made itself.
    struct Liar(Option<Vec<u8>>);
    impl Peer for Liar {
        fn manifest(&self, honest: SignedManifest) -> SignedManifest {
            let mut manifest = honest.manifest;
            match &self.0 {
                None => drop(manifest.chunks.pop()),
                Some(own) => manifest.chunks = vec![Hash::of(Context::SnapshotChunk, &[own])],
            }
            manifest.sign(&self.key())
        }
        fn chunk(&self, honest: Vec<u8>) -> Vec<u8> {
            self.0.clone().unwrap_or(honest)
        }
    }
    let changed = LAST.previous().unwrap();
    for own in [None, Some(vec![0]), Some(vec![1, 1, 1, 1]), Some(b"no chunk at all".to_vec())] {
        assert_eq!(found_out(&Liar(own)), InvalidSyncData::State(changed));
    }
}

#[test]
fn nothing_of_a_state_that_a_header_refutes_stays_behind() {
    // It says that its image is of an earlier block, whose result a header names.
    let liar = FalseManifest(|manifest| claim(manifest, 203));
    assert_eq!(found_out(&liar), InvalidSyncData::State(Height(203)));
}

#[test]
fn a_false_journal_is_found_out_where_no_header_names_its_root() {
    // One peer leaves out the journal, and the other everything else.
    let none = FalseManifest(|image| {
        claim(image, 204);
        image.chunks = image.parts().0.to_vec();
        image.journal = 0;
    });
    assert_eq!(found_out(&none), InvalidSyncData::State(Height(204)));
    let of_later = FalseManifest(|image| {
        claim(image, 0);
        image.chunks = image.parts().1.to_vec();
    });
    assert_eq!(found_out(&of_later), InvalidSyncData::State(Height::ZERO));
}

#[test]
fn an_image_of_another_history_is_of_no_use_and_no_false_one() {
    let left_behind = FalseManifest(|manifest| manifest.block = Hash::from_bytes([7; 32]));
    assert_eq!(found_out(&left_behind), InvalidSyncData::History(LAST.previous().unwrap()));
}

fn block(height: u64) -> Hash {
    source().filled.blocks[usize::try_from(height).unwrap()].hash()
}

/// The evidence is the manifest itself.
#[test]
fn a_copy_of_the_chain_exposes_a_false_manifest_and_its_signer() {
    type Change = fn(&mut SnapshotManifest);
    let newcomer = Newcomer::new();
    let store = newcomer.join();
    close_gap(&store);
    store.flush().unwrap();
    let manifest_of = |store: &Store| StateSnapshot::take(store).unwrap().unwrap().manifest().clone();
    let honest = manifest_of(&source().store);
    assert_eq!(manifest_of(&store), honest, "a node that joined later offers the same manifest");
    drop(store);
    let judged = |change: Change, key: SecretKey| {
        let mut manifest = honest.clone();
        change(&mut manifest);
        let signed = SignedManifest::decode(&manifest.sign(&key).encode()).unwrap();
        let genesis = &source().filled.genesis;
        let (report, verdict) = verify::verify_snapshot(&newcomer.data(), genesis, signed, &mut |_| ()).unwrap();
        assert!(report.ok(), "{report:?}");
        verdict
    };
    assert_eq!(judged(|_| (), node_key(1)), SnapshotVerdict::True);
    let last = LAST.get() - 1;
    let lies: [(Change, u64); 3] = [
        (|manifest| manifest.chunks.clear(), last),
        (|manifest| manifest.records += 1, last),
        (|manifest| claim(manifest, 203), 203),
    ];
    for (lie, height) in lies {
        let SnapshotVerdict::False(guilty) = judged(lie, node_key(1)) else { panic!("the verdict accuses no node") };
        let words = format!("a false snapshot of the state after block {height} {}", block(height));
        assert_eq!((guilty.slot, guilty.said.code()), (Slot(1), "false_image"));
        assert!(guilty.to_string().ends_with(&words), "{guilty}");
    }
    // It says nothing of another history, nor of what is yet to come, nor of who is no node.
    let nothing: [(Change, SecretKey); 3] = [
        (|manifest| manifest.block = Hash::ZERO, node_key(1)),
        (|manifest| manifest.height = Height(900), node_key(1)),
        (|manifest| manifest.chunks.clear(), key(99)),
    ];
    for (change, key) in nothing {
        assert_eq!(judged(change, key), SnapshotVerdict::Open);
    }
}

#[test]
fn a_manifest_that_somebody_else_signed_is_refused() {
    /// Names a key that did not sign, or signs with a key that belongs to no node and so cannot be blamed.
    struct Liar(Option<SecretKey>);
    impl Peer for Liar {
        fn manifest(&self, mut honest: SignedManifest) -> SignedManifest {
            match &self.0 {
                None => honest.signer = node_key(2).public(),
                Some(key) => honest = honest.manifest.sign(key),
            }
            honest
        }
    }
    assert_eq!(found_out(&Liar(None)), InvalidSyncData::Manifest);
    assert_eq!(found_out(&Liar(Some(key(99)))), InvalidSyncData::Manifest);
}

#[test]
fn false_headers_are_refused_before_any_of_them_is_kept() {
    type Change = fn(&mut HeaderBatch);
    struct Liar(Change);
    impl Peer for Liar {
        fn headers(&self, mut honest: HeaderBatch) -> HeaderBatch {
            (self.0)(&mut honest);
            honest
        }
    }
    let lies: [(Change, &str); 6] = [
        (|run| run.links[3].header[40] ^= 1, "previous hash"),
        (|run| drop(run.links.remove(3)), "height"),
        (|run| run.links[3].signature = Some(Signature::EMPTY), "signature"),
        (|run| run.links[3].signature = None, "signature"),
        (|run| run.links.truncate(run.links.len() - 1), "for a different block"),
        (|run| run.certificate.signatures.truncate(1), "not a majority"),
    ];
    for (lie, expected) in lies {
        let deceit = found_out(&Liar(lie));
        assert!(matches!(deceit, InvalidSyncData::Headers(_)), "{deceit}");
        assert!(deceit.to_string().contains(expected), "{deceit}");
    }
}

#[test]
fn false_blocks_and_false_results_are_found_by_what_headers_say_of_them() {
    struct Liar(fn(&mut [BackfillBlock]));
    impl Peer for Liar {
        fn blocks(&self, mut honest: Vec<BackfillBlock>) -> Vec<BackfillBlock> {
            (self.0)(&mut honest);
            honest
        }
    }
    let blocks = Liar(|blocks| blocks[0].block = source().filled.blocks[3].encode());
    assert!(matches!(found_out(&blocks), InvalidSyncData::Block { .. }));
    let results = Liar(|blocks| blocks.iter_mut().for_each(|past| past.outcomes.fill(Outcome::Applied)));
    assert!(matches!(found_out(&results), InvalidSyncData::Results { .. }));
}

#[test]
fn a_certified_chain_against_what_the_node_knows_to_be_committed_changes_nothing() {
    let newcomer = Newcomer::new();
    let mut blocks = source().filled.blocks[1..=50].to_vec();
    let tip = tip_of(&source().filled.blocks[..=50]);
    blocks.push(next(&tip, transactions_of(Vec::new())));
    with_blocks(&newcomer, 50, &blocks);
    let own = newcomer.store();
    own.write_log(&[LogChange::CommitHint(Height(51))], true).unwrap();
    let arrival = newcomer.fetch(&own, newcomer.arrival(&own), &Honest);
    let arrival = arrival.unwrap_or_else(|(_, deceit)| panic!("{deceit}"));
    let refused = arrival.install(own, &newcomer.data(), &[]);
    assert!(matches!(refused, Err(StateSyncError::Conflict(Height(51)))), "{refused:?}");
    assert_eq!(newcomer.store().tip(), blocks[50].id());
}

#[test]
fn that_others_are_ahead_is_believed_of_their_certified_headers_alone() {
    let newcomer = Newcomer::new();
    with_blocks(&newcomer, 50, &source().filled.blocks[1..=60]);
    let own = newcomer.store();
    let mut outlook = CertifiedTip::new(&own).unwrap();
    assert_eq!(outlook.height(), Height(50), "what is not committed may be replaced");
    let honest = source().store.header_run(Height(51)).unwrap().unwrap();
    let mut changed = honest.clone();
    changed.links[7].header[40] ^= 1;
    let mut uncertified = honest.clone();
    uncertified.links.pop();
    for lie in [changed, uncertified] {
        assert!(matches!(outlook.add(lie), Err(StateSyncError::Deceit(InvalidSyncData::Headers(_)))));
        assert_eq!(outlook.height(), Height(50));
    }
    outlook.add(honest).unwrap();
    assert_eq!((outlook.height(), own.tip().height), (LAST, Height(60)));
}

/// One honest message of each kind: headers, blocks, a manifest and a chunk.
static MESSAGES: LazyLock<(HeaderBatch, Vec<BackfillBlock>, SignedManifest, Vec<u8>)> = LazyLock::new(|| {
    let store = &source().store;
    let image = StateSnapshot::take(store).unwrap().unwrap();
    let headers = store.header_run(Height(1)).unwrap().unwrap();
    let blocks = store.backfill_blocks(Height(100), Height(101), 1).unwrap();
    let chunk = image.chunk(image.manifest().chunks[0]).unwrap().unwrap();
    (headers, blocks, image.manifest().clone().sign(&node_key(0)), chunk)
});

proptest! {
    /// What comes from others is read or refused: it never panics, and there is one encoding for one meaning.
    #[test]
    fn changed_bytes_are_refused_or_mean_something_else(at in any::<Index>(), flip in 1_u8.., cut in any::<bool>()) {
        fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(
            value: &T, at: Index, flip: u8, cut: bool,
        ) -> Result<(), TestCaseError> {
            let mut bytes = codec::encode(value);
            let place = at.index(bytes.len());
            bytes[place] ^= flip;
            if cut {
                bytes.truncate(place);
            }
            if let Ok(read) = codec::decode::<T>(&bytes, usize::MAX) {
                prop_assert_ne!(&read, value);
                prop_assert_eq!(codec::encode(&read), bytes);
            }
            Ok(())
        }
        let (headers, blocks, manifest, chunk) = &*MESSAGES;
        check(headers, at, flip, cut)?;
        check(blocks, at, flip, cut)?;
        check(manifest, at, flip, cut)?;
        let mut chunk = chunk.clone();
        let place = at.index(chunk.len());
        chunk[place] ^= flip;
        let _refused = Chunk::decode(&chunk);
    }
}
