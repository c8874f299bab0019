//! Which chains a witness follows, and which blocks it cosigns.

use futures_util::future::join;
use quipu_client::witness::{CosignOutcome, WitnessCallError};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::sync::HeaderBatch;
use quipu_ledger::witness::{self, Cosignatures, WitnessPolicy, WitnessStatement};

use super::chain::{ADMINISTRATOR, Chain, key};
use super::process::{FEEDERS, NETWORK, RUNTIME, STRANGER, Witness, assert_invalid};

/// Whether a block satisfies 3 of 4, with these witnesses and one that signs anything.
fn is_witnessed(honest: &[Witness; 3], chain: &Chain, height: Height) -> bool {
    let liar = key(70);
    let lie = WitnessStatement {
        network: *NETWORK,
        witness: liar.public(),
        height,
        hash: chain.hash(height.get()),
        time: TimeMs(1),
    };
    let mut entries = vec![(lie.witness, lie.time, liar.sign(&lie.hash()))];
    for witness in honest {
        if let CosignOutcome::Cosigned { time, signature } = witness.cosign(chain, height.get()) {
            entries.push((witness.key(), time, signature));
        }
    }
    let keys = honest.iter().map(Witness::key).chain([lie.witness]);
    let listed =
        keys.zip(1..).map(|(key, number)| witness::Witness { name: format!("witness{number}"), key, address: None });
    let policy = WitnessPolicy::new(*NETWORK, 3, listed.collect()).unwrap();
    let cosignatures = Cosignatures::new(*NETWORK, height, lie.hash, entries);
    cosignatures.verify(&policy, *NETWORK).is_ok()
}

#[test]
fn one_of_two_histories_satisfies_three_of_four_in_every_split() {
    let histories = [Chain::new().grow(4), Chain::new().elect().grow(3)];
    for split in 0..8_usize {
        let honest = [0, 1, 2].map(|index| {
            let witness = Witness::new();
            let first = split >> index & 1;
            assert_eq!(witness.extend(histories[first].batch(1..=4)), Ok(4));
            // The other history is offered from the start, from the fork and from the head, and is longer.
            let other = &histories[1 - first];
            assert_eq!([1, 3].map(|from| witness.extend(other.batch(from..=6))), [Ok(4), Ok(4)]);
            assert_invalid(&witness.feed(other), "header 5");
            witness
        });
        let second_wins = split.count_ones() >= 2;
        for height in [Height(3), Height(4)] {
            let witnessed = histories.each_ref().map(|chain| is_witnessed(&honest, chain, height));
            assert_eq!(witnessed, [!second_wins, second_wins], "split {split:03b}");
        }
    }
}

#[test]
fn of_two_racing_feeders_one_wins() {
    let witness = Witness::new();
    let mut chain = Chain::new();
    witness.feed(&chain).unwrap();
    let feeders = FEEDERS.map(|feeder| witness.connect(feeder));
    for round in 0..quipu_testkit::by_tier(10, 200) {
        let fork = chain.height() + 1;
        let branches = [chain.clone().grow(2), chain.elect().grow(2)];
        let race = async |side: usize| {
            let feeder = &feeders[side];
            let branch = &branches[side];
            let head = feeder.extend(branch.batch(fork..=branch.height())).await.unwrap();
            let outcome = feeder.cosign(Height(fork), branch.hash(fork)).await.unwrap();
            let has_won = matches!(outcome, CosignOutcome::Cosigned { .. });
            assert_eq!(head.hash == branch.tip.id().hash, has_won);
            has_won.then(|| branch.clone())
        };
        let (one, other) = RUNTIME.block_on(join(race(round % 2), race(1 - round % 2)));
        chain = one.xor(other).expect("exactly one branch is cosigned");
    }
}

#[test]
fn a_rotation_a_change_of_all_voters_and_a_recovery_are_followed() {
    let replaced = Chain::new().rotate().change(ADMINISTRATOR, |membership| {
        for (node, number) in membership.nodes.iter_mut().zip(5..) {
            node.slot = node.slot.plus(3);
            node.key = key(number).public();
        }
        membership.next_slot = membership.next_slot.plus(3);
    });
    let after_change = replaced.height() + 1;
    let chain = replaced.grow(1).recover().grow(1);
    let at_once = Witness::new();
    let mut stepwise = Witness::new();
    let by_former_voters = chain.batch_certified_under(0, 1..=after_change);
    assert_invalid(&at_once.extend(by_former_voters), "certificate");
    assert_eq!(at_once.feed(&chain), Ok(chain.height()));
    for height in 1..=chain.height() {
        assert_eq!(stepwise.extend(chain.batch(height..=height)), Ok(height));
        stepwise.restart();
    }
    assert!((0..=chain.height()).all(|height| at_once.cosigns(&chain, height) && stepwise.cosigns(&chain, height)));
}

#[test]
fn a_recovery_below_the_head_is_refused_and_reported() {
    let mut witness = Witness::new();
    let held = Chain::new().grow(2);
    let recovered = Chain::new().recover().grow(3);
    witness.feed(&held).unwrap();
    witness.restart();
    assert_eq!(witness.cosign(&recovered, 3), CosignOutcome::Conflict { hash: held.hash(3) });
    assert_eq!(witness.metric("conflicts_total"), 0.0, "a stranger cannot raise the alarm");
    assert_eq!(witness.extend(recovered.batch(3..=7)), Ok(4));
    assert_invalid(&witness.feed(&recovered), "header 5");
    witness.process().wait_for_log(&format!("locked on {}", held.hash(4)));
    RUNTIME.block_on(witness.connect(FEEDERS[1]).cosign(Height(3), recovered.hash(3))).unwrap();
    assert!(witness.cosigns(&held, 4));
    let counters = ["conflicts", "invalid_batches", "refused_cosignatures", "cosignatures"];
    assert_eq!(counters.map(|name| witness.metric(&format!("{name}_total"))), [2.0, 1.0, 2.0, 1.0]);
    assert_eq!(witness.feed(&held.grow(1)), Ok(5));
    assert_eq!(witness.metric("height"), 5.0);
}

#[test]
fn gaps_false_signatures_and_unlisted_feeders_change_nothing() {
    let witness = Witness::new();
    let chain = Chain::new().rotate().grow(200);
    let refuses = |cause, edit: &dyn Fn(&mut HeaderBatch)| {
        let mut batch = chain.batch(1..=7);
        edit(&mut batch);
        assert_invalid(&witness.extend(batch), cause);
    };
    let forged = key(STRANGER).sign(&Hash::ZERO);
    refuses("no headers", &|batch| batch.links.clear());
    refuses("header 1", &|batch| batch.links[0].header.push(0));
    refuses("header 2", &|batch| drop(batch.links.remove(1)));
    refuses("header 2", &|batch| batch.links[1].signature = Some(forged));
    refuses("header 3", &|batch| batch.links[2].body = None);
    refuses("certificate", &|batch| drop(batch.links.pop()));
    refuses("certificate", &|batch| batch.certificate.signatures.truncate(1));
    refuses("certificate", &|batch| {
        batch.certificate.signatures[0].signature = forged;
    });
    refuses("limit of 4194304 bytes", &|batch| {
        batch.links[0].header = vec![0; 4 << 20];
    });
    assert_invalid(&witness.feed(&Chain::new().change(STRANGER, |_| {})), "header 3");
    assert_eq!(witness.extend(chain.batch(2..=7)), Ok(0));

    // One batch fits into a short frame, and the other exceeds a stranger's receive window.
    let stranger = witness.connect(STRANGER);
    for last in [1, 200] {
        let result = RUNTIME.block_on(stranger.extend(chain.batch(1..=last)));
        assert_eq!(result, Err(WitnessCallError::NotAllowed));
    }
    for height in [Height(1), Height::MAX] {
        let outcome = RUNTIME.block_on(stranger.cosign(height, chain.hash(1)));
        assert_eq!(outcome, Ok(CosignOutcome::Behind { height: Height(0) }));
    }
    assert_eq!(witness.feed(&chain), Ok(205));
}
