//! One seeded run: build a ring, inject faults, heal, and check the outcome.

use quipu_chord::{MAX_BACKOFF_INTERVALS, MAX_CONTACTS};

use super::invariants;
use super::world::{Conduct, INTERVAL_MS, ORGANISATIONS, World};

const FAULT_INTERVALS: u64 = 40;
/// Time for two attempts at the longest back-off, and for lists of invented peers to time out.
const HEALING_INTERVALS: u64 = 3 * MAX_BACKOFF_INTERVALS as u64;
const REPAIR_INTERVALS: u64 = 8;
const SEGMENTS: usize = 12;
const MAX_HOSTS: usize = 48;

/// The faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Profile {
    /// Joins, leaves and crashes within Zave's assumptions, so her invariants must hold after each step.
    Zave,
    /// Partitions and message loss. Hosts introduce no peer after the start, so the ring must merge by itself.
    Partitions,
    /// Every fault. Hosts now and then introduce one configured peer.
    Everything,
}

/// Runs one seed, and returns the final world with the first violation, if any.
pub(crate) fn simulate(seed: u64, is_traced: bool) -> (World, Result<(), String>) {
    let mut world = World::new(seed, MAX_CONTACTS);
    world.trace = is_traced.then(Vec::new);
    let profile = match seed % 4 {
        0 => Profile::Zave,
        1 => Profile::Partitions,
        _ => Profile::Everything,
    };
    let result = build(&mut world, profile)
        .and_then(|()| inject_faults(&mut world, profile))
        .and_then(|()| heal(&mut world, profile));
    (world, result)
}

fn build(world: &mut World, profile: Profile) -> Result<(), String> {
    let mut size = world.rng.pick(&[1, 2, 3, 4, 5, 8, 8, 12, 20, 32]);
    world.list_length = world.rng.pick(&[2, 3, 4, MAX_CONTACTS, MAX_CONTACTS]);
    if profile == Profile::Zave {
        world.list_length = world.rng.pick(&[2, 3, 4, MAX_CONTACTS]);
        size = world.list_length + 1 + world.rng.below(6);
    }
    let organisations = world.rng.pick(&[1, 2, 3, ORGANISATIONS, ORGANISATIONS]);
    world.note(|world| format!("{profile:?}: {size} peers, lists of {}", world.list_length));
    world.add_host();
    for host in 1..size {
        let through = world.rng.below(host);
        world.join(through);
        world.hosts[host].organisation = host % organisations;
    }
    for _ in 0..SEGMENTS {
        let host = world.rng.below(size);
        world.add_segment(host);
    }
    world.settle(HEALING_INTERVALS)?;
    world.repair_all()?;
    if profile == Profile::Zave {
        // Responses from the time before the ring was ideal are still on their way.
        world.run_for(3 * INTERVAL_MS)?;
        world.has_atomic_queries = true;
        world.checks_ring = true;
    }
    Ok(())
}

fn inject_faults(world: &mut World, profile: Profile) -> Result<(), String> {
    let end = world.now_ms + FAULT_INTERVALS * INTERVAL_MS;
    // Short pauses make faults overlap with the reaction to earlier ones.
    let max_pause_ms = world.rng.pick(&[300, 1000, 5000]);
    while world.now_ms < end {
        match profile {
            Profile::Zave => churn_within_assumptions(world),
            Profile::Partitions => disturb_network(world),
            Profile::Everything if world.rng.percent(20) => disturb_network(world),
            Profile::Everything => disturb_host(world)?,
        }
        let pause_ms = world.rng.bits() % max_pause_ms;
        for host in world.live() {
            if world.rng.bits() % (REPAIR_INTERVALS * INTERVAL_MS) < pause_ms {
                world.start_repair_pass(host);
            }
        }
        world.run_for(pause_ms)?;
    }
    Ok(())
}

fn churn_within_assumptions(world: &mut World) {
    let host = world.rng.pick(&world.live());
    let is_member = !world.hosts[host].chord.as_ref().unwrap().successors().is_empty();
    if world.rng.percent(40) && is_member && world.hosts.len() < MAX_HOSTS {
        let joiner = world.join(host);
        // The first peer never fails, so the joiner always has a live hint.
        world.introduce(joiner, 0);
    } else if host != 0 && invariants::may_fail(&world.ring(), &world.hosts[host].peer, world.list_length) {
        if world.rng.percent(30) {
            world.leave(host);
        } else {
            world.crash(host);
        }
    }
}

fn disturb_network(world: &mut World) {
    if world.rng.percent(40) {
        world.loss_percent = world.rng.pick(&[0, 0, 2, 10, 25]);
        world.note(|world| format!("{} % of messages are lost", world.loss_percent));
    } else if world.rng.percent(50) {
        let sides = 1 + world.rng.below(3);
        for host in &mut world.hosts {
            host.side = world.rng.below(sides);
        }
        world.note(|world| format!("sides: {:?}", Vec::from_iter(world.hosts.iter().map(|host| host.side))));
    }
}

fn disturb_host(world: &mut World) -> Result<(), String> {
    let host = world.rng.below(world.hosts.len());
    if world.hosts[host].chord.is_none() {
        restart(world, host);
        return Ok(());
    }
    match world.rng.below(16) {
        0..=2 if world.hosts.len() < MAX_HOSTS => drop(world.join(host)),
        3 | 4 => world.crash(host),
        5 => {
            world.crash(host);
            world.destroy_disk(host);
        }
        6 | 7 => {
            world.crash(host);
            restart(world, host);
        }
        8 => {
            world.hosts[host].is_leaving = true;
            world.start_repair_pass(host);
            world.run_for(INTERVAL_MS)?;
            world.leave(host);
        }
        9 if world.rng.percent(30) => {
            let organisation = world.hosts[host].organisation;
            for other in world.live() {
                if world.hosts[other].organisation == organisation {
                    world.crash(other);
                }
            }
        }
        10 | 11 => {
            use Conduct::{Bluffs, Full, Honest, Lies, Misroutes, Withholds};
            let conduct = world.rng.pick(&[Honest, Misroutes, Lies, Withholds, Bluffs, Full]);
            world.hosts[host].conduct = conduct;
            world.note(|_| format!("{host} now {conduct:?}"));
        }
        12 => world.add_segment(host),
        _ => world.introduce(host, 0),
    }
    Ok(())
}

fn restart(world: &mut World, host: usize) {
    world.hosts[host].peer.address += u32::from(world.rng.percent(30));
    world.start(host);
}

/// Ends the faults, except that peers stay full or withhold, and one peer goes on misrouting.
fn heal(world: &mut World, profile: Profile) -> Result<(), String> {
    world.note(|_| "the faults end".to_owned());
    world.loss_percent = 0;
    let mut has_misrouter = false;
    for (index, host) in world.hosts.iter_mut().enumerate() {
        host.side = 0;
        host.conduct = match host.conduct {
            Conduct::Bluffs => Conduct::Withholds,
            Conduct::Misroutes | Conduct::Lies if index == 0 || has_misrouter => Conduct::Honest,
            Conduct::Misroutes | Conduct::Lies => Conduct::Misroutes,
            other => other,
        };
        has_misrouter |= host.conduct == Conduct::Misroutes;
    }
    if profile == Profile::Everything {
        if world.hosts[0].chord.is_none() {
            restart(world, 0);
        }
        // Once now, and once when the timeouts of lost messages have passed.
        for _ in 0..2 {
            for host in world.live() {
                world.introduce(host, 0);
            }
            world.run_for(5 * INTERVAL_MS)?;
        }
    }
    // A timeout that is still running may disturb a ring that looks ideal.
    world.run_for(2 * INTERVAL_MS)?;
    world.settle(HEALING_INTERVALS)?;
    world.run_for(2 * INTERVAL_MS)?;
    world.settle(HEALING_INTERVALS)?;

    let surviving = world.surviving();
    for _ in 0..3 {
        for host in world.live() {
            world.start_repair_pass(host);
        }
        world.run_for(REPAIR_INTERVALS * INTERVAL_MS)?;
        if world.check_placement(&surviving).is_ok() {
            break;
        }
    }
    invariants::ideal(&world.ring(), world.list_length)?;
    world.check_placement(&surviving)?;
    world.check_found(&surviving)
}
