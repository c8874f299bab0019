//! Placement and repair of one segment, given the peers in ring order from its key.

/// The number of copies of a segment.
pub const COPIES: usize = 3;
/// The number of peers after which the search for further organisations stops.
pub const MAX_CANDIDATES: usize = 64;

/// What a peer has of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CopyState {
    /// The peer has a copy that passed the spot check.
    Intact,
    /// The peer has no copy, but has room for one.
    Missing,
    /// The peer is dead or full, its copy is damaged, or a transfer to it has just failed.
    Unusable,
}

/// A peer that may hold a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate<O> {
    /// The organisation that runs the peer.
    pub organisation: O,
    /// What the peer has of the segment.
    pub copy: CopyState,
}

/// The next thing to do for a peer that has a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// Send the segment to the candidate with this index, mark it as intact or unusable, and ask again.
    SendTo(usize),
    /// Keep the copy; there is nothing else to do.
    Keep,
    /// Read the copies of all [`holders`] back in full, and if they verify, delete the own copy.
    HandOver,
}

/// The indices of the candidates that should hold the segment, ascending.
///
/// `candidates` are in ring order from the key. The holders are the first usable candidate of each of the first
/// [`COPIES`] organisations. If there are fewer organisations, the next usable candidates make up the number.
#[must_use]
pub fn holders<O: Eq>(candidates: &[Candidate<O>]) -> Vec<usize> {
    let mut holders = first_of_each_organisation(usable(candidates));
    for (index, _) in usable(candidates) {
        if holders.len() < COPIES && !holders.contains(&index) {
            holders.push(index);
        }
    }
    holders.sort_unstable();
    holders
}

/// Whether the walk may stop: [`COPIES`] organisations have a usable candidate, or there are [`MAX_CANDIDATES`].
#[must_use]
pub fn is_enough<O: Eq>(candidates: &[Candidate<O>]) -> bool {
    candidates.len() >= MAX_CANDIDATES || first_of_each_organisation(usable(candidates)).len() == COPIES
}

/// Decides the next step for a peer that has a copy. `own` is its index, or `None` if it is not among the candidates
/// or is leaving.
///
/// The peer hands over only if it is no holder and [`COPIES`] holders are intact, in no fewer organisations than with
/// its own copy. With `None` its organisation is unknown, so the holders must be in [`COPIES`] organisations. A leaving
/// peer can name its organisation by listing itself as [`CopyState::Unusable`].
#[must_use]
pub fn next_repair<O: Eq>(candidates: &[Candidate<O>], own: Option<usize>) -> Repair {
    let holders = holders(candidates);
    let held = || usable(candidates).filter(|(index, _)| holders.contains(index));
    if let Some((index, _)) = held().find(|(index, holder)| holder.copy == CopyState::Missing && Some(*index) != own) {
        return Repair::SendTo(index);
    }
    if holders.len() < COPIES || own.is_some_and(|own| holders.contains(&own)) {
        return Repair::Keep;
    }
    let own = own.and_then(|own| candidates.get(own));
    let is_represented = own.is_some_and(|own| held().any(|(_, holder)| holder.organisation == own.organisation));
    if is_represented || first_of_each_organisation(held()).len() == COPIES { Repair::HandOver } else { Repair::Keep }
}

fn usable<O>(candidates: &[Candidate<O>]) -> impl Iterator<Item = (usize, &Candidate<O>)> {
    let indexed = candidates.iter().enumerate();
    indexed.filter(|(_, candidate)| candidate.copy != CopyState::Unusable)
}

/// The index of the first candidate of each of the first [`COPIES`] organisations.
fn first_of_each_organisation<'c, O: Eq + 'c>(
    candidates: impl Iterator<Item = (usize, &'c Candidate<O>)>,
) -> Vec<usize> {
    let mut seen = Vec::new();
    let firsts = candidates.filter(|(_, candidate)| {
        let is_new = !seen.contains(&&candidate.organisation);
        if is_new {
            seen.push(&candidate.organisation);
        }
        is_new
    });
    firsts.map(|(index, _)| index).take(COPIES).collect()
}
