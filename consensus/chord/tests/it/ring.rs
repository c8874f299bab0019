//! Scenarios of ring maintenance, most of them outside Zave's assumptions. Each runs on several random rings.

use quipu_chord::{Chord, MAX_BACKOFF_INTERVALS, MAX_CONTACTS, MAX_HINTS, Position, Request, Response};
use quipu_testkit::by_tier;

use crate::simulator::invariants::ideal;
use crate::simulator::world::{INTERVAL_MS, Peer, World};

/// Runs `scenario` on ideal rings of 2 to 8 peers, and on one that is larger than a successor list.
fn on_rings(scenario: impl Fn(&mut World)) {
    for (seed, size) in (2..=8).chain([24]).cycle().take(24).enumerate() {
        println!("seed {seed}, {size} peers");
        scenario(&mut ring(seed as u64, size, MAX_CONTACTS));
    }
}

fn ring(seed: u64, size: usize, list_length: usize) -> World {
    let mut world = World::new(seed, list_length);
    world.add_host();
    for _ in 1..size {
        world.join(0);
    }
    world.settle(10).unwrap();
    world.run_for(8 * INTERVAL_MS).unwrap();
    world
}

fn peer(position: u64) -> Peer {
    Peer { position: Position(position), host: 0, address: 0 }
}

fn response(own: u64, successors: &[u64]) -> Response<Peer> {
    Response {
        own: peer(own),
        predecessor: None,
        successors: successors.iter().copied().map(peer).collect(),
        closer: Vec::new(),
    }
}

/// A peer at 100 whose only successor is at 200, with no query pending.
fn joined() -> Chord<Peer> {
    let mut chord = Chord::new(peer(100), INTERVAL_MS);
    chord.introduce(peer(200));
    while let Some(query) = chord.poll(0).pop() {
        chord.on_response(0, query.id, Some(response(200, &[])));
    }
    assert_eq!(chord.successors(), [peer(200)]);
    chord
}

/// Lets the peer stabilise, and answers for its first successor.
fn stabilise(chord: &mut Chord<Peer>, response: Response<Peer>) {
    chord.tick();
    let query = chord.poll(0).into_iter().find(|query| query.request == Request::Notify);
    chord.on_response(0, query.unwrap().id, Some(response));
}

#[test]
fn eight_peers_that_start_at_once_settle_within_three_intervals() {
    for seed in 0..50 {
        // Each peer knows the first one, its neighbour in a chain, or all others.
        for topology in 0..3 {
            let mut world = World::new(seed, MAX_CONTACTS);
            let hosts = [(); 8].map(|()| world.add_host());
            for host in hosts {
                let known = [vec![0], vec![(host + 1) % 8], hosts.to_vec()];
                known[topology].iter().for_each(|other| world.introduce(host, *other));
            }
            assert_eq!(world.settle(3).map(drop), Ok(()), "seed {seed}, topology {topology}");
        }
    }
}

/// A peer that moves to a nearer successor can drop the only link between two halves of such a ring.
#[test]
fn peers_that_join_through_peers_that_are_still_joining_form_one_ring() {
    for seed in 0..by_tier(1500, 10_000) {
        let mut world = World::new(seed, MAX_CONTACTS);
        world.add_host();
        for host in 1..10 {
            let through = world.rng.below(host);
            world.join(through);
        }
        assert_eq!(world.settle(10).map(drop), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_whole_ring_restarts_from_remembered_neighbours() {
    on_rings(|world| {
        let hosts = world.live();
        hosts.iter().for_each(|host| world.crash(*host));
        for host in hosts {
            world.start(host);
            world.run_for(300).unwrap();
        }
        world.settle(5).unwrap();
    });
}

#[test]
fn a_peer_restarts_without_hints_before_it_is_missed() {
    on_rings(|world| {
        world.crash(1);
        world.destroy_disk(1);
        world.start(1);
        world.settle(3).unwrap();
    });
}

#[test]
fn a_peer_restarts_with_a_new_address() {
    on_rings(|world| {
        world.crash(1);
        world.hosts[1].peer.address += 1;
        world.start(1);
        world.settle(4).unwrap();
    });
}

#[test]
fn the_ring_closes_when_an_organisation_dies() {
    on_rings(|world| {
        (0..world.hosts.len()).step_by(4).for_each(|host| world.crash(host));
        world.settle(8).unwrap();
    });
}

#[test]
fn a_leave_closes_the_ring_without_a_timeout() {
    on_rings(|world| {
        // A message from the leaver that arrives after its `Leave` would cost a timeout, as after a crash.
        world.has_atomic_queries = true;
        world.run_for(INTERVAL_MS).unwrap();
        world.leave(1);
        world.run_for(INTERVAL_MS / 5).unwrap();
        let ring = world.ring();
        for (chord, next) in ring.iter().zip(ring.iter().cycle().skip(1)) {
            assert_eq!(chord.successors().first().unwrap_or(chord.own()), next.own());
            assert_eq!(next.predecessor().unwrap_or(next.own()), chord.own());
        }
        world.settle(2).unwrap();
    });
}

#[test]
fn a_peer_that_loses_its_whole_list_joins_again() {
    for seed in 0..10 {
        let mut world = ring(seed, 24, 3);
        world.live()[4..9].iter().for_each(|host| world.crash(*host));
        world.settle(20).unwrap();
    }
}

#[test]
fn rings_that_formed_in_a_long_partition_merge_without_hints_from_the_host() {
    on_rings(|world| {
        for host in &mut world.hosts {
            host.side = host.peer.host % 2;
        }
        world.run_for(100 * INTERVAL_MS).unwrap();
        for side in 0..2 {
            let mut ring = world.ring();
            ring.retain(|chord| chord.own().host % 2 == side);
            ideal(&ring, MAX_CONTACTS).unwrap();
        }
        world.hosts.iter_mut().for_each(|host| host.side = 0);
        world.settle(u64::from(MAX_BACKOFF_INTERVALS) + 5).unwrap();
    });
}

#[test]
fn one_hint_merges_two_rings() {
    for seed in 0..20 {
        let mut world = ring(seed, 6, MAX_CONTACTS);
        let founder = world.add_host();
        for _ in 0..5 {
            world.join(founder);
        }
        world.run_for(10 * INTERVAL_MS).unwrap();
        world.introduce(0, founder);
        world.settle(5).unwrap();
    }
}

#[test]
fn a_ring_that_winds_twice_round_the_circle_is_repaired() {
    for (size, list_length) in [(3, MAX_CONTACTS), (7, MAX_CONTACTS), (21, 2)] {
        let mut world = World::new(1, list_length);
        for _ in 0..size {
            world.add_host();
        }
        let order: Vec<Peer> = world.live().iter().map(|host| world.hosts[*host].peer).collect();
        // Every peer joins the next but one, and is notified by the last but one. Stabilisation alone changes nothing.
        for (index, own) in order.iter().enumerate() {
            let chord = world.hosts[own.host].chord.as_mut().unwrap();
            let next = order[(index + 2) % size];
            chord.introduce(next);
            while let Some(query) = chord.poll(0).pop() {
                let alone = Response { own: next, ..response(0, &[]) };
                chord.on_response(0, query.id, Some(alone));
            }
            chord.answer(Some(&order[(index + size - 2) % size]), Request::Notify);
            assert_eq!(chord.successors(), [next]);
        }
        world.settle(15).unwrap();
    }
}

#[test]
fn dead_hints_are_bounded_and_retried_with_back_off() {
    let mut chord = Chord::new(peer(0), INTERVAL_MS);
    (0..1000).for_each(|position| chord.introduce(peer(position)));
    let mut attempts = Vec::new();
    for interval in 0..100 {
        // The probes that do not fit into the first batch follow in the second.
        for _ in 0..2 {
            for query in chord.poll(interval * INTERVAL_MS) {
                attempts.push((query.to, interval));
                chord.on_response(0, query.id, None);
            }
        }
    }
    let newest = attempts.iter().filter(|(to, _)| *to == peer(999));
    let intervals: Vec<u64> = newest.map(|(_, interval)| *interval).collect();
    assert_eq!(intervals, [0, 1, 3, 7, 15, 31, 63, 95]);
    assert_eq!(attempts.len(), MAX_HINTS * intervals.len());
}

#[test]
fn a_client_changes_nothing() {
    let mut chord = joined();
    let before = chord.clone();
    for request in [Request::Notify, Request::Leave, Request::Neighbours] {
        assert_eq!(chord.answer(None, request).successors, [peer(200)]);
        chord.answer(Some(&peer(100)), request);
    }
    assert_eq!(chord, before);
}

#[test]
fn a_farther_notifier_replaces_only_a_dead_predecessor() {
    for (answer, expected) in [(Some(response(90, &[])), 90), (None, 50)] {
        let mut chord = joined();
        chord.answer(Some(&peer(90)), Request::Notify);
        chord.answer(Some(&peer(50)), Request::Notify);
        let query = chord.poll(0).pop().unwrap();
        assert_eq!((query.to, chord.predecessor()), (peer(90), Some(&peer(90))));
        chord.on_response(0, query.id, answer);
        assert_eq!(chord.predecessor(), Some(&peer(expected)));
    }
}

#[test]
fn a_successor_list_is_sorted_and_cut_and_survives_an_empty_one() {
    let mut chord = joined();
    stabilise(&mut chord, response(200, &[50, 400, 100, 300, 150, 400, 200]));
    assert_eq!(chord.successors(), [200, 300, 400, 50].map(peer));
    stabilise(&mut chord, response(200, &[]));
    assert_eq!(chord.successors(), [200, 300, 400, 50].map(peer));
    // An answer from another peer at the successor's address is no answer.
    stabilise(&mut chord, response(250, &[260]));
    assert_eq!(chord.successors(), [300, 400, 50].map(peer));
}

#[test]
fn a_timeout_at_an_old_address_keeps_the_new_one() {
    let mut chord = joined();
    let moved = Peer { address: 1, ..peer(200) };
    let queries = chord.poll(INTERVAL_MS);
    chord.answer(Some(&moved), Request::Route(Position(0)));
    queries.iter().for_each(|query| chord.on_response(0, query.id, None));
    assert_eq!(chord.successors(), [moved]);
}
