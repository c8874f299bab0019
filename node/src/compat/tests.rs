//! Tests that call the released entry points.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;

use quipu_client::protocol::{ClockStatus, DiskStatus, NodeStatus};
use quipu_consensus::input::{SessionId, Tick};
use quipu_consensus::output::LogOperation;
use quipu_crypto::id::{Height, Term, TimeMs};
use quipu_fixtures::fixture;
use quipu_ledger::governance::Level;
use quipu_ledger::store::{Executor, Store};

use crate::clock::{MonotonicClock, SystemEntropy};
use crate::collections::drop_oldest::DropOldestQueue;
use crate::event_loop::peer_inbound::{FrameRoute, validate_frame};
use crate::event_loop::{EventLoop, Handles};
use crate::inbox::{ExitReason, Inbox, LoopEvent};
use crate::limits::ENGINE_SETTINGS;
use crate::membership::keyring::Keyring;
use crate::membership::{LocalNodeKeys, MembershipAt, MembershipPublisher};
use crate::network::Peers;
use crate::protocol::peer::decode_frame;
use crate::protocol::peer_v3::PeerFrameV3;
use crate::replica::{Action, Event, Replica, StepContext};
use crate::start::load::{self, LoadOptions, StartupState};
use crate::storage::corruption::CorruptionReporter;
use crate::storage::executor;
use crate::storage::log_writer::LogWriter;
use crate::storage::watermark::WatermarkFile;
use crate::telemetry::status::SharedStatus;
use crate::tests::genesis::{BEGIN_MS, Founding, slot_of};
use crate::validation::{MessageValidator, TipUpdate, ValidatedBlock};

/// Creates the store of a node in `dir`, and loads it.
fn load_new(founding: &Founding, index: usize, dir: &Path) -> (Store, StartupState) {
    let genesis = &founding.genesis;
    let keys = Keyring::new(founding.keys[index].clone(), None);
    let node = genesis.membership().node(slot_of(genesis, keys.in_use())).unwrap();
    let data = dir.join(&node.name);
    let store =
        Store::create_with(&data, genesis.network_id(), &genesis.block(), node.incarnation, &fixture::small_store())
            .unwrap();
    let options = LoadOptions { node, keys: &keys, watermark: None, settings: ENGINE_SETTINGS };
    let executed = genesis.block().header().executed;
    let state = load::read(&store, executed, &options, Tick(0), &mut SystemEntropy).unwrap();
    (store, state)
}

#[test]
fn two_bft_voters_commit_through_the_released_methods_and_each_lock_has_its_write() {
    let founding = Founding::bft(2, 0);
    let dir = tempfile::tempdir().unwrap();
    let session = SessionId(1);
    let slots = [0, 1].map(|index| slot_of(&founding.genesis, &founding.keys[index]));
    let mut nodes = [0, 1].map(|index| {
        let (store, state) = load_new(&founding, index, dir.path());
        let validator = MessageValidator::new(slots[index], Arc::default(), state.base, std::iter::empty());
        let stored = CorruptionReporter::new(store, crossbeam_channel::unbounded().0);
        (Replica::new(state.beginning), validator, stored)
    });
    let mut events = [1, 0].map(|peer| VecDeque::from([Event::PeerUp { peer: slots[peer], session }]));
    let mut frames: [VecDeque<bytes::Bytes>; 2] = Default::default();
    let mut locks = [Height::ZERO; 2];
    for (now, (index, peer)) in (0..400).zip([(0, 1), (1, 0)].into_iter().cycle()) {
        let (replica, validator, stored) = &mut nodes[index];
        let context = &mut StepContext { now: Tick(now), wall: TimeMs(BEGIN_MS + now), entropy: &mut SystemEntropy };
        let mut actions = Vec::new();
        events[index].drain(..).chain([Event::Tick]).for_each(|event| replica.handle(context, event, &mut actions));
        for bytes in frames[index].drain(..) {
            let from = slots[peer];
            if let Some(frame) = PeerFrameV3::decode(&bytes) {
                let frame = validator.validate_v3_from(stored, from, frame.unwrap()).unwrap();
                frame.into_iter().for_each(|frame| replica.on_frame_v3(context, from, session, frame, &mut actions));
            } else if let FrameRoute::On(event) =
                validate_frame(validator, stored, from, session, decode_frame(&bytes).unwrap())
            {
                replica.handle(context, event, &mut actions);
            }
        }
        replica.advance(context, &mut actions);
        replica.sign(&mut actions);
        for (seq, lock) in replica.take_locks() {
            assert!(actions.iter().any(|action| matches!(action, Action::Persist { seq: write, .. } if *write == seq)));
            locks[index] = lock.block.height;
        }
        for action in actions {
            match action {
                Action::Send { frame, .. } => frames[peer].push_back(frame),
                Action::Persist { seq, operations, .. } => {
                    events[index].push_back(Event::Persisted { seq });
                    for operation in operations {
                        let LogOperation::Append(blocks) = operation else { continue };
                        let appended = blocks.iter().filter_map(ValidatedBlock::of);
                        appended.for_each(|block| validator.on_tip_update(TipUpdate::Ends(block)));
                    }
                }
                Action::Halt(reason) => panic!("{reason}"),
                _ => {}
            }
        }
    }
    assert_eq!(nodes.each_ref().map(|(replica, ..)| replica.status().commit.height), [Height(1); 2]);
    assert_eq!(locks, [Height(1); 2]);
}

#[test]
fn the_released_loop_and_threads_elect_a_sole_voter_and_confirm_a_read() {
    let founding = Founding::new(1);
    let dir = tempfile::tempdir().unwrap();
    let (store, state) = load_new(&founding, 0, dir.path());
    let slot = state.beginning.slot;
    let (events, event_queue) = crossbeam_channel::unbounded();
    let (_admitted, admitted) = crossbeam_channel::unbounded();
    let (log, log_queue) = mpsc::channel();
    let (executions, execution_queue) = mpsc::channel();
    let damages = CorruptionReporter::new(store.clone(), events.clone());
    let status = NodeStatus {
        network: store.network(),
        slot,
        name: String::new(),
        role: String::new(),
        term: Term(0),
        leader: None,
        tip: store.tip(),
        commit: Height::ZERO,
        certified: Height::ZERO,
        executed: state.base.header().executed,
        waiting: 0,
        version: String::new(),
        disk: DiskStatus::default(),
        clock: ClockStatus::default(),
        arriving: None,
        accused: Vec::new(),
    };
    let status = Arc::new(SharedStatus::new(status, TimeMs::ZERO));
    let own =
        LocalNodeKeys { slot, key: founding.keys[0].public(), next_key: None, next_key_file: dir.path().join("none") };
    let committed = MembershipAt { height: Height::ZERO, membership: Arc::clone(state.base.membership()) };
    let handles = Handles {
        log,
        executor: executions,
        fetcher: mpsc::channel().0,
        inspector: DropOldestQueue::new(1),
        peers: Peers::new(Level::INITIAL),
        roll: MembershipPublisher::new(own, committed, None),
        store: store.clone(),
        damages: damages.clone(),
        suspicions: crossbeam_channel::bounded(1).0,
        status: Arc::clone(&status),
        stages: Arc::default(),
    };
    let watermark = WatermarkFile::open(dir.path(), store.incarnation()).unwrap().0;
    let writer = LogWriter { store: store.clone(), watermark, damages: damages.clone(), stages: Arc::default() };
    let executor = Executor::open(&store).unwrap();
    let written = events.clone();
    let executed = events.clone();
    let executor_status = Arc::clone(&status);
    let workers = [
        thread::spawn(move || writer.run(&log_queue, &written)),
        thread::spawn(move || {
            executor::run(executor, &damages, &execution_queue, &executed, &executor_status, &Default::default());
        }),
    ];
    let event_loop = EventLoop::new(Replica::new(state.beginning), MonotonicClock::start(), handles);
    let running = thread::spawn(move || event_loop.run(&Inbox { events: event_queue, admitted }));
    quipu_testkit::wait_until("a read is confirmed", || {
        let (reply, response) = tokio::sync::oneshot::channel();
        events.send(LoopEvent::Read(reply)).unwrap();
        response.blocking_recv().unwrap()
    });
    assert_eq!(*status.watch_executed().borrow(), Height(1));
    events.send(LoopEvent::Stop(ExitReason::Stopped)).unwrap();
    assert_eq!(running.join().unwrap(), Ok(ExitReason::Stopped));
    workers.into_iter().for_each(|worker| worker.join().unwrap());
}
