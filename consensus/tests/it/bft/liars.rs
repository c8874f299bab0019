//! Scripted liars, which withhold and forge selectively, as twins never do. Each stays connected to the end.

use std::rc::Rc;

use quipu_consensus::bft_message::{BftMessage, Branch, Phase, Status};
use quipu_consensus::engine::EngineSettings;
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::{BlockId, Height, Term};

use super::block::{Contents, FULL, Write};
use super::network::{Envelope, Packet};
use super::rules::{Rules, tolerated};
use super::work::Lie;
use super::world::{SETTINGS, World, promised_ms, slot};

/// The limit of [`World::footprint`], for each node of the network.
pub(super) const FOOTPRINT_PER_NODE: usize = 150;

/// Networks of four and seven voters. Their liars lead the first `f` terms, and pass what they send through `tamper`.
fn networks(rules: Rules, tamper: fn(&mut Envelope) -> bool) -> [World; 2] {
    [4, 7].map(|voters| {
        let liars: Vec<_> = (1..=tolerated(voters)).collect();
        let mut world = World::open(rules, voters, 0, &liars);
        world.filter(move |sent| !liars.contains(&sent.from) || tamper(sent));
        world
    })
}

/// Writes at the honest nodes in turn, and checks the promised time, `k`, the memory and a read.
fn endure(world: &mut World, seconds: usize) {
    let honest = world.honest();
    let nodes = world.machines.len();
    for node in honest.iter().copied().cycle().take(seconds * 2) {
        world.write(node, 100);
        world.run(500);
        let waited_ms = world.machines[node].longest_wait_ms;
        let footprint = world.footprint(node);
        assert!(waited_ms <= promised_ms(nodes), "progress: a write has waited {waited_ms} ms");
        assert!(footprint <= FOOTPRINT_PER_NODE * nodes, "node {node} keeps {footprint} values");
        assert_eq!(world.backoff(), 0);
    }
    world.expect_writes(&honest, promised_ms(nodes));
    assert!(world.serves_read(0));
}

pub(super) fn is_signature(sent: &Envelope) -> bool {
    matches!(sent.packet, Packet::Bft(BftMessage::Signed(_) | BftMessage::Certified(_) | BftMessage::Blocks(_)))
}

pub(super) fn signed_phase(sent: &Envelope) -> Option<Phase> {
    match &sent.packet {
        Packet::Bft(BftMessage::Signed(signed)) => Some(signed.phase),
        _ => None,
    }
}

pub(super) fn claim_false_heights(sent: &mut Envelope) -> bool {
    let inflate = |block: &mut BlockId| block.height = Height::MAX;
    match &mut sent.packet {
        Packet::Bft(BftMessage::Status(status)) => {
            inflate(&mut status.tip);
            inflate(&mut status.lock);
            status.commit = Height::MAX;
            status.executed.height = Height::MAX;
        }
        Packet::Bft(BftMessage::ReadResponse(_, block) | BftMessage::Proposed(block)) => inflate(block),
        _ => {}
    }
    true
}

fn want_the_highest_term(sent: &mut Envelope) -> bool {
    if let Packet::Bft(BftMessage::Status(status)) = &mut sent.packet {
        status.wanted = Term::MAX;
    }
    true
}

#[test]
fn false_heights_delay_nothing() {
    for mut world in networks(Rules::Standard, claim_false_heights) {
        endure(&mut world, 8);
        assert!(world.machines[0].longest_wait_ms < 100);
    }
}

#[test]
fn wanting_the_highest_term_ends_one_honest_term_in_five_seconds() {
    for mut world in networks(Rules::Standard, want_the_highest_term) {
        endure(&mut world, 12);
        assert_eq!(world.latest_term().0, world.oracle.liars.len() as u64 + 3);
    }
}

#[test]
fn leaders_that_send_heartbeats_but_no_certificates_are_replaced() {
    for mut world in networks(Rules::Standard, |sent| !is_signature(sent) && sent.packet.blocks().is_empty()) {
        endure(&mut world, 14);
    }
}

#[test]
fn a_liar_that_stalls_each_of_its_turns_does_not_raise_the_timeouts() {
    let mut world = World::open(Rules::Standard, 4, 0, &[1]);
    world.filter(|sent| match &mut sent.packet {
        _ if sent.from != 1 => true,
        Packet::Bft(BftMessage::Status(status)) => {
            status.wanted = status.term.plus(u64::from(status.term.0 % 4 != 1));
            true
        }
        _ => false,
    });
    endure(&mut world, 45);
    assert!(world.latest_term() > Term(9));
}

#[test]
fn a_leader_cannot_leave_a_node_behind() {
    for mut world in
        networks(Rules::Standard, |sent| sent.to != 0 || matches!(sent.packet, Packet::Bft(BftMessage::Status(_))))
    {
        endure(&mut world, 8);
        assert!(world.machines[0].longest_wait_ms < 1_000);
    }
}

#[test]
fn peers_that_serve_blocks_slowly_do_not_slow_a_download() {
    for (voters, delay_ms) in [(4, 100), (4, 2_500), (7, 140), (7, 2_500)] {
        let liars: Vec<_> = (1..=tolerated(voters)).collect();
        let mut world = World::open(Rules::Standard, voters, 0, &liars);
        world.crash(0, 0);
        world.grow(3, 120, FULL / 8);
        world.filter(move |sent| {
            if let (true, Packet::Bft(BftMessage::Blocks(branch))) = (liars.contains(&sent.from), &mut sent.packet) {
                branch.blocks.truncate(1);
                sent.delay_ms = delay_ms;
            }
            true
        });
        world.start(0);
        world.expect_writes(&[0], 1_500);
        endure(&mut world, 2);
    }
}

pub(super) fn censor_one_node(rules: Rules) {
    for mut world in networks(rules, |_| true) {
        let liars = world.oracle.liars.clone();
        world.filter(move |sent| {
            !(sent.from == 0 && liars.contains(&slot(sent.to)) && matches!(sent.packet, Packet::Forward(_)))
        });
        endure(&mut world, 14);
        assert_eq!(world.latest_term().0, world.oracle.liars.len() as u64 + 1);
    }
}

#[test]
fn a_leader_cannot_censor_a_node_by_keeping_it_far_behind() {
    let mut world = World::new(Rules::Standard, EngineSettings { near_blocks: 2, ..SETTINGS }, 4, 0, 1);
    world.oracle.liars.insert(slot(1));
    world.filter(|sent| {
        sent.delay_ms += 400 * u64::from(sent.class == StreamClass::Bulk);
        !matches!((sent.from, sent.to), (0, 1) | (1, 0)) || matches!(sent.packet, Packet::Bft(BftMessage::Status(_)))
    });
    world.write(0, 100);
    while world.network.now < promised_ms(4) {
        world.write(1, 100);
        world.run(25);
    }
    assert!(world.process(0).work.writes.is_empty());
}

#[test]
fn a_download_follows_a_peer_that_moves_on_without_a_pause() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    world.filter(|sent| sent.to != 0 || sent.class == StreamClass::Bulk);
    for _ in 0..4 {
        world.grow(2, 1, FULL);
        world.inject(2, 0, BftMessage::Status(world.status_like(2)));
    }
    world.expect(500, "the download reaches the first claim", |world| world.status(0).commit.height > Height(1));
    let reached = world.status(0).commit;
    world.expect(70, "it goes on", |world| world.status(0).commit != reached);
}

/// The leader is `busy` for the client, and then for the voter to which the client turns after 2 s.
#[test]
fn a_leader_that_is_always_busy_is_replaced() {
    let mut world = World::open(Rules::Standard, 4, 0, &[1]);
    world.filter(|sent| sent.to != 1 || !matches!(sent.packet, Packet::Forward(_)));
    world.run(2_000);
    world.expect_writes(&[2], promised_ms(4) - 2_000);
    endure(&mut world, 2);
}

pub(super) fn lie_in_headers(rules: Rules) {
    for lie in [Lie::WrongResults, Lie::FrozenResults, Lie::FrozenTime] {
        for mut world in networks(rules, |_| true) {
            let voters = world.machines.len();
            let liars = world.oracle.liars.len();
            world.machines[1..=liars].iter_mut().for_each(|machine| machine.lie = Some(lie));
            world.grow(0, 1, 100);
            let written = world.status(0).commit.height;
            let time = world.network.now + 1;
            for node in world.running() {
                let host = world.host(node);
                host.process.work.time = Some((time, host.clock()));
            }
            world.expect(promised_ms(voters), "a header has the results and the time", |world| {
                world.oracle.committed.executed >= written && world.oracle.committed.time >= time
            });
            assert!(world.latest_term() > Term(1));
            endure(&mut world, 2);
        }
    }
}

/// Lets the liar in slot 1 propose `count` blocks, hide their prepare certificates, and fall silent.
pub(super) fn hide_certificates(world: &mut World, count: usize) -> Vec<BlockId> {
    world.filter(|sent| !is_signature(sent));
    let mut hidden = Vec::new();
    for _ in 0..count {
        world.write(1, 100);
        hidden.push(world.status(1).tip);
    }
    world.run(50);
    world.isolate(&[1]);
    hidden
}

pub(super) fn reveal(world: &mut World, to: usize, lock: BlockId) {
    let certificate = world.oracle.certificate(Phase::Prepare, lock).unwrap();
    world.inject(1, to, BftMessage::Status(Status { lock, ..world.status_like(to) }));
    world.inject(1, to, BftMessage::Certified(certificate));
}

/// Each certificate comes just before the votes for the last one are complete.
pub(super) fn reveal_certificates_one_by_one(rules: Rules) {
    for victim in [2, 3] {
        let mut world = World::open(rules, 4, 0, &[1]);
        let hidden = hide_certificates(&mut world, 8);
        world.network.latency_ms = (100, 100);
        world.expect(1_000, "the term ends", |world| world.process(victim).term == Term(2));
        for lock in hidden {
            reveal(&mut world, victim, lock);
            world.run(350);
        }
        assert_eq!(world.status(0).commit.term, Term(2), "progress: the election is void");
        endure(&mut world, 2);
    }
}

/// The liar signs nothing, and supports one voter's complaint. If that voter left alone, no quorum would remain.
pub(super) fn lure_one_voter_out_of_its_term(rules: Rules) {
    let mut world = World::open(rules, 4, 0, &[3]);
    world.filter(|sent| sent.from != 3 || (sent.to == 0 && want_the_highest_term(sent)));
    world.time_out(0);
    world.run(500);
    world.expect_writes(&[0, 1, 2], 100);
}

#[test]
fn a_voter_on_a_fork_downloads_full_blocks_on_both_sides_of_the_fork() {
    let mut world = World::open(Rules::Standard, 4, 0, &[1]);
    world.filter(|sent| sent.to != 0 || !is_signature(sent));
    (0..2).for_each(|_| world.write(1, FULL));
    world.isolate(&[0]);
    let shared = world.machines[1].disk.view.tip().clone();
    (0..3).for_each(|_| world.write(1, FULL));
    world.run(200);
    let fork = world.propose_as(1, &shared, &[0]);
    assert_eq!(world.status(0).tip, fork.id);
    world.heal();
    world.expect_writes(&[0], 1_000);
}

/// Voter 0 prepares one block, learns that another at that height is certified, and is then offered that one's child.
pub(super) fn equivocate(rules: Rules) {
    let mut world = World::open(rules, 4, 0, &[1]);
    world.isolate(&[1]);
    let base = world.oracle.committed.clone();
    world.propose_as(1, &base, &[0]);
    let certified = world.propose_as(1, &base, &[2, 3]);
    world.run(10);
    reveal(&mut world, 2, certified.id);
    world.expect(500, "voter 0 switches", |world| world.status(0).tip == certified.id);
    world.propose_as(1, &certified, &[0, 2, 3]);
    endure(&mut world, 2);
}

/// A liar answers each request with one more full block that no certificate covers. The window does not apply to them,
/// because they have no leader, as recovery blocks have none.
pub(super) fn serve_an_endless_branch(rules: Rules) {
    const LIAR: usize = 3;
    let mut world = World::open(rules, 4, 0, &[LIAR]);
    world.filter(|sent| sent.from != LIAR);
    let mut blocks = vec![world.oracle.committed.clone()];
    for number in 0..20 {
        let parent = blocks.last().unwrap();
        blocks.push(world.oracle.seal(Contents {
            leader: None,
            writes: vec![Write { number, bytes: FULL }],
            hides_size: rules == Rules::UnlimitedDownload,
            ..parent.child(parent.id.term, slot(LIAR))
        }));
    }
    let blocks = &blocks[1..];
    let references = || blocks.iter().map(|block| Rc::strong_count(&block.0)).sum::<usize>();
    let before = references();
    world.inject(LIAR, 0, BftMessage::Status(Status { commit: Height::MAX, ..world.status_like(0) }));
    world.run(200);
    let mut most = 0;
    for block in blocks {
        world.inject(LIAR, 0, BftMessage::Blocks(Branch { blocks: vec![block.clone()], certificates: Vec::new() }));
        most = most.max(references() - before);
    }
    assert!(most > 8, "the node keeps a window of blocks, but kept only {most}");
    assert!(most <= 12, "L4: a download holds {most} blocks of a mebibyte");
    world.expect_writes(&[0], promised_ms(4));
}
