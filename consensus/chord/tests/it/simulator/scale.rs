//! Measurements of rings of 16 to 4,096 peers: hops, the cost of a join, and recovery from a mass failure.

use std::fmt;

use quipu_chord::{MAX_CONTACTS, Position, Step, Walk};

use super::world::{INTERVAL_MS, Peer, World};

pub(crate) const SIZES: [usize; 5] = [16, 64, 256, 1024, 4096];
/// The number of joins over which the published table takes its means.
pub(crate) const JOINS: usize = 128;
pub(crate) const HEADER: &str = "\
| Peers | Mean hops | Limit | First holder changes on a join | Copies moved on a join | Intervals to heal \
| Segments | With a surviving copy | Found | With three copies again |
| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |";
const LOOKUPS: usize = 2000;
const MAX_INTERVALS: u64 = 40;

/// One row of the table. Its shares are multiples of 1/n.
pub(crate) struct Row {
    size: usize,
    mean_hops: f64,
    first_holders_changed: f64,
    copies_moved: f64,
    intervals_to_heal: f64,
    segments: usize,
    /// Every one of these was found before and after the ring healed, and had three copies after one repair pass.
    surviving: usize,
}

impl fmt::Display for Row {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "| {} | {:.2} | {:.0} | {:.2}/n | {:.2}/n | {:.1} | {} | {surviving} | {surviving} | {surviving} |",
            self.size,
            self.mean_hops,
            hop_limit(self.size),
            self.first_holders_changed,
            self.copies_moved,
            self.intervals_to_heal,
            self.segments,
            surviving = self.surviving,
        )
    }
}

fn hop_limit(size: usize) -> f64 {
    0.5 * (size as f64).log2() + 1.0
}

/// Measures a ring of `size` peers, and fails if a result is outside its limit.
pub(crate) fn measure(size: usize, joins: usize, seed: u64) -> Result<Row, String> {
    let mut world = grow(size, seed)?;
    let mean_hops = mean_hops(&mut world)?;

    let segments = (2 * size).max(256);
    for _ in 0..segments {
        let host = world.rng.below(size);
        world.add_segment(host);
    }
    world.repair_all()?;
    world.check_placement(&world.surviving())?;
    let (first_holders_changed, copies_moved) = cost_of_joins(&mut world, joins)?;

    let mut live = world.live();
    for _ in 0..size.div_ceil(5) {
        let victim = live.swap_remove(world.rng.below(live.len()));
        world.crash(victim);
    }
    let surviving = world.surviving();
    world.check_found(&surviving)?;
    let intervals_to_heal = world.settle(MAX_INTERVALS)?;
    world.check_found(&surviving)?;
    world.repair_all()?;
    world.check_placement(&surviving)?;

    let row = Row {
        size,
        mean_hops,
        first_holders_changed,
        copies_moved,
        intervals_to_heal,
        segments,
        surviving: surviving.len(),
    };
    if mean_hops > hop_limit(size) {
        return Err(format!("lookups take too many hops: {row}"));
    }
    if ![first_holders_changed, copies_moved].iter().all(|share| (0.5..2.0).contains(share)) {
        return Err(format!("a join does not move about 1/n: {row}"));
    }
    Ok(row)
}

/// Builds a ring from one peer. It grows by half in each interval, and each peer joins through a random earlier one.
pub(crate) fn grow(size: usize, seed: u64) -> Result<World, String> {
    let mut world = World::new(seed, MAX_CONTACTS);
    world.add_host();
    while world.hosts.len() < size {
        let before = world.hosts.len();
        for _ in 0..before.div_ceil(2).min(size - before) {
            let through = world.rng.below(before);
            world.join(through);
        }
        world.run_for(INTERVAL_MS)?;
    }
    world.settle(MAX_INTERVALS)?;
    // A peer refreshes one finger in an interval.
    world.run_for(u64::from(size.ilog2()) * INTERVAL_MS)?;
    Ok(world)
}

/// Looks up `key` as a client that knows one random peer. Returns the result and the hops.
fn look_up(world: &mut World, key: Position) -> Result<(Peer, u32), String> {
    let start = world.rng.below(world.hosts.len());
    let mut walk = Walk::new(key, vec![world.hosts[start].peer]);
    match world.next_peer(&mut walk) {
        Step::Peer(peer) => Ok((peer, walk.hops())),
        step => Err(format!("the lookup of {key} ended with {step:?}")),
    }
}

fn mean_hops(world: &mut World) -> Result<f64, String> {
    let live = world.live();
    let mut total = 0;
    for _ in 0..LOOKUPS {
        let key = Position(world.rng.bits());
        let (peer, hops) = look_up(world, key)?;
        let owner = live.partition_point(|host| world.hosts[*host].peer.position < key) % live.len();
        if peer.host != live[owner] {
            return Err(format!("the lookup of {key} found {peer:?}, not host {}", live[owner]));
        }
        total += hops;
    }
    Ok(f64::from(total) / LOOKUPS as f64)
}

fn first_holders(world: &mut World) -> Result<Vec<Peer>, String> {
    let keys: Vec<Position> = world.segments.iter().map(|segment| segment.key).collect();
    keys.into_iter().map(|key| Ok(look_up(world, key)?.0)).collect()
}

/// The mean share of segments whose first holder changes on a join, and of copies that move, as multiples of 1/n.
///
/// Each trial joins one peer in 64, and at least one, to a copy of the ring.
fn cost_of_joins(world: &mut World, joins: usize) -> Result<(f64, f64), String> {
    let size = world.hosts.len();
    let batch = size.div_ceil(64);
    let before = first_holders(world)?;
    let mut changed = 0;
    let mut moved = 0;
    for _ in 0..joins / batch {
        let mut trial = world.clone();
        trial.rng.0 = world.rng.bits();
        for _ in 0..batch {
            let through = trial.rng.below(size);
            trial.join(through);
        }
        trial.settle(MAX_INTERVALS)?;
        let after = first_holders(&mut trial)?;
        changed += before.iter().zip(after).filter(|(old, new)| *old != new).count();
        trial.repair_all()?;
        trial.check_placement(&world.surviving())?;
        moved += trial.transfers - world.transfers;
    }
    let expected = (joins * before.len()) as f64 / size as f64;
    let copies = quipu_chord::COPIES as f64;
    Ok((changed as f64 / expected, moved as f64 / copies / expected))
}
