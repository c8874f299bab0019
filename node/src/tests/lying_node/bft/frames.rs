//! The validator: changed frames, frames from the wrong sender, and its cache of blocks.

use std::cell::RefCell;

use crate::storage::corruption::CorruptionReporter;
use crate::validation::MessageValidator;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use quipu_consensus::bft_message::{Branch, Fetch, MAX_BRANCH_BLOCKS, MAX_BRANCH_CERTIFICATES};
use quipu_crypto::id::Slot;

use super::*;
use crate::tests::cluster::bft::WireMessage;

/// A validator at the tip of `node`, which caches two blocks for each peer. It returns what reaches the replica.
fn validator(cluster: &Cluster, node: usize) -> impl FnMut(Slot, WireMessage) -> Option<WireMessage> + use<> {
    let stored = CorruptionReporter::new(cluster.store(node).clone(), crossbeam_channel::unbounded().0);
    let slot = cluster.slot(node);
    let tip = cluster.last_block(node);
    let mut validator = MessageValidator::new(slot, Arc::default(), tip, std::iter::empty()).with_cache_limit(2);
    move |from, message| {
        let passed = validator.validate_bft(&stored, from, message).ok()??;
        let encoded = passed.map_branch(|Branch { blocks, certificates }| {
            let blocks = blocks.iter().map(|block| block.block().encode().into()).collect();
            Ok::<_, ()>(Branch { blocks, certificates })
        });
        encoded.ok()
    }
}

/// The parts of a message that a signature must cover.
fn signed_parts(message: &WireMessage) -> Vec<String> {
    match message {
        BftMessage::Vote(vote) => vec![format!("{vote:?}")],
        BftMessage::Signed(signed) => vec![format!("{:?}", (signed.phase, signed.block, &signed.signatures))],
        BftMessage::Certified(certificate) => vec![format!("{certificate:?}")],
        BftMessage::Propose(branch) | BftMessage::Blocks(branch) => {
            let certificates = branch.certificates.iter().map(|each| format!("{each:?}"));
            certificates.chain(branch.blocks.iter().map(|each| format!("{each:?}"))).collect()
        }
        _ => Vec::new(),
    }
}

#[test]
fn a_changed_frame_has_one_encoding_and_passes_nothing_that_was_not_signed() {
    let (mut cluster, honest, tip) = with_liar(Founding::bft(4, 0), 0);
    let validate = RefCell::new(validator(&cluster, LEADER));
    let liar = cluster.liars_slot();
    let after = tip.id();
    let term = cluster.skip_to_liars_turn(&honest);
    let opening = cluster.open(term, &tip, |_| ());
    let child = write_on(&mut cluster, &opening, |_| ());
    let mut branch = cluster.proposal(&opening);
    branch.blocks.extend(cluster.proposal(&child).blocks);
    let messages = vec![
        BftMessage::Status(cluster.status_like(LEADER)),
        BftMessage::Vote(cluster.liars_vote(LEADER)),
        BftMessage::Propose(cluster.proposal(&opening)),
        BftMessage::Proposed(after),
        BftMessage::Signed(cluster.liars_signature(Prepare, &tip)),
        BftMessage::Certified(cluster.signatures(Commit, &tip)),
        BftMessage::Fetch(Fetch { after, commit: after.height, to_tip: true }),
        BftMessage::Blocks(branch),
        BftMessage::ReadRequest(7),
        BftMessage::ReadResponse(7, after),
    ];
    for (variant, message) in (0..).zip(&messages) {
        assert_eq!(encode(message.clone())[..3], [0x7e, 2, variant]);
        assert_eq!(validate.borrow_mut()(liar, message.clone()).as_ref(), Some(message));
    }
    for message in [0, 1, 2, 4].map(|index| &messages[index]) {
        let passed = validate.borrow_mut()(cluster.slot(2), message.clone());
        assert_ne!(passed.as_ref(), Some(message), "another node cannot send it");
    }

    let changes = prop::collection::vec(any::<(Index, u8)>(), 1..3);
    let cut = prop::option::weighted(0.1, any::<Index>());
    proptest!(ProptestConfig::with_cases(by_tier(1_000, 20_000)), |(message in select(messages), changes in changes, cut in cut)| {
        let mut bytes = encode(message.clone()).to_vec();
        for (index, byte) in changes {
            *index.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(cut.map_or(usize::MAX, |cut| cut.index(bytes.len())));
        if let Some(changed) = bft::decode(&bytes) {
            prop_assert_eq!(encode(changed.clone()), bytes);
            for part in validate.borrow_mut()(liar, changed).iter().flat_map(signed_parts) {
                prop_assert!(signed_parts(&message).contains(&part), "{part}");
            }
        }
    });
}

#[test]
fn a_peer_evicts_only_its_own_blocks_and_cannot_send_overlong_lists() {
    let (mut cluster, _, tip) = led_by_liar(4);
    let mut validate = validator(&cluster, 0);
    let liar = cluster.liars_slot();
    let peer = cluster.slot(2);
    let mut passes = |from, message: WireMessage| validate(from, message.clone()) == Some(message);
    let blocks = [peer, liar, liar, liar].map(|from| {
        let block = write_on(&mut cluster, &tip, |_| ());
        assert!(passes(from, BftMessage::Blocks(cluster.proposal(&block))));
        block
    });
    let are_cached = blocks.each_ref().map(|block| {
        let child = write_on(&mut cluster, block, |_| ());
        passes(peer, BftMessage::Blocks(cluster.proposal(&child)))
    });
    assert_eq!(are_cached, [true, false, true, true]);

    let branch = |block_count, certificate_count| Branch {
        blocks: vec![cluster.proposal(&blocks[3]).blocks.remove(0); block_count],
        certificates: vec![cluster.signatures(Commit, &tip); certificate_count],
    };
    assert!(passes(liar, BftMessage::Blocks(branch(MAX_BRANCH_BLOCKS, MAX_BRANCH_CERTIFICATES))));
    assert!(!passes(liar, BftMessage::Blocks(branch(MAX_BRANCH_BLOCKS + 1, 0))));
    assert!(!passes(liar, BftMessage::Blocks(branch(1, MAX_BRANCH_CERTIFICATES + 1))));
    assert!(!passes(liar, BftMessage::Propose(branch(2, 0))));

    let large = cluster.sign(put_operation("key", &"x".repeat(50_000)));
    let block = cluster.build(&tip, Items::Transactions(vec![large]), |_| ());
    for (count, fits) in [(1, true), (20, true), (24, false)] {
        let mut branch = cluster.proposal(&block);
        branch.blocks.resize(count, branch.blocks[0].clone());
        assert_eq!(passes(liar, BftMessage::Blocks(branch)), fits);
    }
}

#[test]
fn the_blocks_of_a_term_are_not_verified_once_a_later_term_has_committed() {
    let (mut cluster, honest, tip) = led_by_liar(4);
    let invalid = write_on(&mut cluster, &tip, |header| header.time = TimeMs(0));
    for (term, faults) in [(1, 1), (2, 0)] {
        assert_eq!(committed(&cluster, 0).term, Term(term));
        cluster.lie(&[0], &encode(BftMessage::Blocks(cluster.proposal(&invalid))));
        assert_eq!(cluster.engines.faulty.drain(..).count(), faults);
        cluster.claim(&honest, |status| status.wanted = Term(2));
    }
}
