//! Arbitrary peer messages: the engine must not panic, halt or truncate committed blocks, and the network must make
//! progress once a Byzantine member is silent.

use quipu_consensus::engine::EngineSettings;
use quipu_consensus::input::{Entropy, SessionId, Tick};
use quipu_consensus::message::Message;
use quipu_consensus::raft::RaftRules;
use quipu_consensus::simulator::engine_host::{EngineHost, EngineSetup, HostMessage};
use quipu_consensus::simulator::process::{ProcessEvent, SimEffect, SimProcess};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{BlockId, Height, Slot};

use crate::byzantine::Liar;
use crate::byzantine::lying::{lies_at_each_start, lies_for_a_while};
use crate::network::{SETTINGS, voters};

type Host = EngineHost<RaftRules>;

#[test]
fn no_message_makes_an_engine_panic_halt_or_cut_what_is_committed() {
    for seed in 0..400 {
        let settings = EngineSettings {
            cache_bytes: seed % 3 * 200,
            ..SETTINGS
        };
        let setup = EngineSetup {
            settings,
            rules: RaftRules,
            configuration: voters(3),
            large_one_of: 0,
        };
        let mut disk = Host::blank(&setup, Slot(1));
        let mut random = SimRng::new(seed);
        let mut host = Host::start(&setup, Slot(1), &mut disk, Tick(0), &mut random);
        let mut liar = Liar::new(random.bits());
        let mut events: Vec<ProcessEvent<HostMessage>> = vec![
            ProcessEvent::PeerUp(Slot(2), SessionId(1)),
            ProcessEvent::PeerUp(Slot(3), SessionId(1)),
        ];
        let mut committed = BlockId {
            height: Height(0),
            ..BlockId::default()
        };
        for now in 0..600_u64 {
            if liar.random.chance(100) {
                events.push(ProcessEvent::Tick);
            }
            if liar.random.chance(100) {
                events.push(ProcessEvent::Submit(now.saturating_add(1)));
            }
            let from = Slot(u32::try_from(2_u64.saturating_add(liar.random.below(2))).unwrap_or(2));
            events.push(ProcessEvent::Receive(from, SessionId(1), liar.message().into()));
            let mut effects = Vec::new();
            for event in std::mem::take(&mut events) {
                host.handle(Tick(now.saturating_mul(7)), &mut random, &disk, event, &mut effects);
            }
            for effect in effects {
                match effect {
                    SimEffect::Write { seq, write, .. } => {
                        Host::apply(&mut disk, &write);
                        events.push(ProcessEvent::Written(seq));
                    }
                    SimEffect::Send {
                        message: HostMessage::Engine(Message::Hello(hello)),
                        ..
                    } => liar.nonce = hello.nonce,
                    SimEffect::Halt(reason, _) => panic!("seed {seed}, step {now}: halted: {reason}"),
                    SimEffect::Commit(upto) => {
                        assert!(upto.height > committed.height, "seed {seed}: commit falls");
                        committed = upto;
                    }
                    _ => {}
                }
            }
            liar.known = Host::blocks(&disk).to_vec();
            let place = usize::try_from(committed.height.get()).unwrap_or(0);
            let held = liar.known.get(place).map(|block| block.id);
            assert!(
                committed.height == Height(0) || held == Some(committed),
                "seed {seed}: a committed block is gone"
            );
        }
    }
}

#[test]
fn when_a_member_stops_lying_the_others_elect_and_commit() {
    for (seed, count) in (0..quipu_testkit::by_tier(30, 150)).flat_map(|seed| [(seed, 3), (seed, 5), (seed, 7)]) {
        let verdict = lies_for_a_while(RaftRules, seed, count);
        assert_eq!(verdict, Ok(()), "seed {seed}, {count} nodes");
    }
}

/// Regression: a false start number near the maximum stopped every later start of the node.
#[test]
fn what_a_member_said_at_a_start_stops_no_later_one() {
    for (seed, count) in (0..10).flat_map(|seed| [(seed, 3), (seed, 5), (seed, 7)]) {
        let verdict = lies_at_each_start(RaftRules, seed, count);
        assert_eq!(verdict, Ok(()), "seed {seed}, {count} nodes");
    }
}
