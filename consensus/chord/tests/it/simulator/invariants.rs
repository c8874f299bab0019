//! The properties of a ring, for the simulator and the model checker. `ring` is the live peers in ascending order.

use quipu_chord::{Chord, Rules};

use super::world::Peer;

/// Holds always: the extended successor list is in ring order, without duplicates, and not too long.
pub(crate) fn ordered_list<R: Rules>(peer: &Chord<Peer, R>, list_length: usize) -> Result<(), String> {
    let own = peer.own().position;
    let distances = peer.successors().iter().map(|other| own.distance_to(other.position));
    let is_ordered = [0].into_iter().chain(distances).is_sorted_by(|near, far| near < far);
    let is_own_predecessor = peer.predecessor().is_some_and(|other| other.position == own);
    if is_ordered && peer.successors().len() <= list_length && !is_own_predecessor {
        return Ok(());
    }
    Err(format!("OrderedSuccessorLists: {}", describe(peer)))
}

/// Zave's `OneLiveSuccessor` and `OneOrderedRing`. Her `ConnectedAppendages` follows from the two.
pub(crate) fn one_ordered_ring<R: Rules>(ring: &[&Chord<Peer, R>]) -> Result<(), String> {
    let members = members(ring);
    let mut next = Vec::new();
    for member in &members {
        let best = best_successor(member, &members);
        next.push(best.ok_or_else(|| format!("OneLiveSuccessor: {}", describe(member)))?);
    }
    // After as many steps as there are members, every path has reached a cycle.
    let mut on_cycle: Vec<usize> = (0..next.len()).collect();
    for _ in 0..next.len() {
        on_cycle.iter_mut().for_each(|index| *index = next[*index]);
    }
    on_cycle.sort_unstable();
    on_cycle.dedup();
    let following = on_cycle.iter().cycle().skip(1);
    match on_cycle.iter().zip(following).find(|(from, to)| next[**from] != **to) {
        Some((from, _)) => Err(format!("OneOrderedRing: {}", describe(members[*from]))),
        None => Ok(()),
    }
}

/// Zave's assumptions about a failure: every member keeps a live successor, and more principals remain than a list has
/// entries. A principal is a member that no successor list skips.
pub(crate) fn may_fail<R: Rules>(ring: &[&Chord<Peer, R>], victim: &Peer, list_length: usize) -> bool {
    let mut rest = members(ring);
    rest.retain(|member| member.own() != victim);
    let skips = |member: &Chord<Peer, R>, peer: &Peer| {
        let last = member.successors().last().unwrap();
        peer.position.is_between(member.own().position, last.position) && !member.successors().contains(peer)
    };
    let principals = rest.iter().filter(|peer| !rest.iter().any(|member| skips(member, peer.own())));
    principals.count() > list_length && rest.iter().all(|member| best_successor(member, &rest).is_some())
}

/// Zave's `Ideal`: every predecessor and every entry of every successor list is right, including its address.
pub(crate) fn ideal<R: Rules>(ring: &[&Chord<Peer, R>], list_length: usize) -> Result<(), String> {
    let size = ring.len();
    for (index, peer) in ring.iter().enumerate() {
        let after = |steps: usize| ring[(index + steps) % size].own();
        let successors = (1..size).take(list_length).map(after);
        if peer.predecessor() != (size > 1).then(|| after(size - 1)) || !successors.eq(peer.successors()) {
            return Err(format!("Ideal: {}", describe(peer)));
        }
    }
    Ok(())
}

pub(crate) fn describe<R: Rules>(peer: &Chord<Peer, R>) -> String {
    format!("{:?} < {:?} > {:?}", peer.predecessor(), peer.own(), peer.successors())
}

/// The peers that have joined.
fn members<'r, R: Rules>(ring: &[&'r Chord<Peer, R>]) -> Vec<&'r Chord<Peer, R>> {
    ring.iter().copied().filter(|peer| !peer.successors().is_empty()).collect()
}

/// The index of the first live member in the successor list of `peer`.
fn best_successor<R: Rules>(peer: &Chord<Peer, R>, members: &[&Chord<Peer, R>]) -> Option<usize> {
    let index = |successor| members.iter().position(|member| member.own() == successor);
    peer.successors().iter().find_map(index)
}
