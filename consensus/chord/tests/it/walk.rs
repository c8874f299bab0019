//! Lookups on a ring with dead and lying peers.

use quipu_chord::{MAX_ASKS, MAX_CONTACTS, MAX_PEERS, Position, Request, Response, Step, Walk};

use crate::simulator::scale::grow;
use crate::simulator::world::{Conduct, Peer, World};

/// Walks once round the ring from a random key, and compares the result with the live peers.
fn check_walk(world: &mut World, starts: &[usize]) {
    let key = Position(world.rng.bits());
    let mut walk = Walk::new(key, starts.iter().map(|host| world.hosts[*host].peer).collect());
    let mut expected: Vec<Peer> = world.live().iter().map(|host| world.hosts[*host].peer).collect();
    expected.sort_by_key(|peer| key.distance_to(peer.position));
    for peer in expected {
        assert_eq!(world.next_peer(&mut walk), Step::Peer(peer));
    }
    assert_eq!([world.next_peer(&mut walk), walk.poll()], [Step::End, Step::End]);
}

#[test]
fn a_walk_lists_every_live_peer_once_in_ring_order() {
    for size in [1, 2, 3, 8, MAX_CONTACTS + 1, 100] {
        let mut world = grow(size, 1).unwrap();
        (0..size).for_each(|start| check_walk(&mut world, &[start]));
        // The ring has no time to notice these failures.
        (1..size).step_by(3).for_each(|host| world.crash(host));
        (0..20).for_each(|_| check_walk(&mut world, &[0, 1 % size]));
    }
}

#[test]
fn a_liar_hides_no_peer_even_as_one_of_the_starts() {
    for size in [2, 3, 8, 60] {
        let mut world = grow(size, 2).unwrap();
        world.hosts[1].conduct = Conduct::Misroutes;
        (0..300).for_each(|_| check_walk(&mut world, &[0, 1]));
    }
}

#[test]
fn a_walk_fails_if_no_start_answers() {
    let mut world = grow(3, 1).unwrap();
    world.crash(0);
    for starts in [vec![], vec![world.hosts[0].peer]] {
        assert_eq!(world.next_peer(&mut Walk::new(Position(0), starts)), Step::Failed);
    }
}

fn at(position: u64) -> Peer {
    Peer { position: Position(position), host: 0, address: 0 }
}

/// Runs a walk from key 0 in which every position answers with `neighbours`. Returns the steps other than requests.
fn walk_among(start: u64, neighbours: impl Fn(u64) -> (u64, u64)) -> (Vec<Step<Peer>>, u32) {
    let mut walk = Walk::new(Position(0), vec![at(start)]);
    let mut steps = Vec::new();
    let mut asks = 0;
    while matches!(steps.last(), None | Some(Step::Peer(_))) {
        match walk.poll() {
            Step::Ask(own, Request::Route(_)) => {
                asks += 1;
                assert!(asks <= MAX_ASKS, "too many requests for one peer");
                let (predecessor, successor) = neighbours(own.position.0);
                walk.on_response(Some(Response {
                    own,
                    predecessor: Some(at(predecessor)),
                    successors: vec![at(successor)],
                    closer: Vec::new(),
                }));
            }
            step => {
                steps.push(step);
                asks = 0;
                assert!(steps.len() <= MAX_PEERS as usize + 1, "too many peers");
            }
        }
    }
    (steps, walk.hops())
}

#[test]
fn liars_with_endless_identities_reach_the_limits() {
    // Each peer names one that is a little closer to the key.
    let (steps, hops) = walk_among(1 << 63, |own| (own - 1, own + 1));
    assert_eq!((steps.last(), hops), (Some(&Step::Failed), MAX_ASKS));
    // The ring never ends.
    let (steps, _) = walk_among(u64::MAX, |own| (own.wrapping_sub(1), own.wrapping_add(1)));
    assert_eq!((steps.last(), steps.len()), (Some(&Step::Failed), MAX_PEERS as usize + 1));
}
