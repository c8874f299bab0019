//! One peer goes on reporting a false successor list, which its predecessors copy.

use quipu_chord::{MAX_ASKS, MAX_CONTACTS, Request, Step, Walk};

use crate::simulator::scale::grow;
use crate::simulator::world::{INTERVAL_MS, Peer, World};

/// Time for a peer to refresh each of its fingers.
const REFRESH_MS: u64 = 16 * INTERVAL_MS;

/// An ideal ring with all its fingers, and its peers in ring order.
fn ring(size: usize) -> (World, Vec<Peer>) {
    let mut world = grow(size, 1).unwrap();
    world.run_for(REFRESH_MS).unwrap();
    let peers = world.ring().iter().map(|chord| *chord.own()).collect();
    (world, peers)
}

fn lie(world: &mut World, liar: Peer, successors: &[Peer]) {
    world.hosts[liar.host].false_successors = Some(successors.to_vec());
    world.run_for(REFRESH_MS).unwrap();
}

#[test]
fn lookups_from_the_predecessors_of_a_liar_find_the_right_peer() {
    // Without fingers a lookup goes back from the reported peers one at a time, which must take too many requests.
    let (mut world, peers) = ring(3 * MAX_ASKS as usize);
    let predecessors = &peers[..MAX_CONTACTS];
    let liar = peers[MAX_CONTACTS];
    let half_way = peers.partition_point(|peer| peers[0].position.distance_to(peer.position) < 1 << 63);
    lie(&mut world, liar, &peers[half_way - MAX_CONTACTS..half_way]);
    for start in predecessors {
        for owner in &peers[..half_way] {
            let mut walk = Walk::new(owner.position, vec![*start]);
            assert_eq!(world.next_peer(&mut walk), Step::Peer(*owner), "from {start:?}");
        }
    }
}

#[test]
fn a_peer_keeps_its_fingers_if_its_successor_reports_a_ring_of_two() {
    let (mut world, peers) = ring(64);
    let fingers = |world: &mut World| {
        let request = Request::Route(peers[63].position);
        world.ask(None, peers[0], request).unwrap().closer
    };
    let before = fingers(&mut world);
    assert!(!before.is_empty());
    lie(&mut world, peers[1], &peers[..1]);
    assert_eq!(world.ring()[0].successors(), [peers[1]]);
    assert_eq!(fingers(&mut world), before);
}
