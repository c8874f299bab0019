//! The host's side of storage: the stateless repair of a segment, reads by clients, and the checks of both.

use quipu_chord::{
    COPIES, Candidate, CopyState, MAX_CANDIDATES, Position, Repair, Step, Walk, holders, is_enough, next_repair,
};

use super::world::{Conduct, Event, Host, INTERVAL_MS, Peer, World};

#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) key: Position,
    /// The number of copies that went down with a disk.
    pub(crate) destroyed: u32,
}

#[derive(Clone)]
enum Stage {
    Walking,
    Deciding,
    /// The holders that are still to be read. The own copy is deleted one step after the last.
    ReadingBack(Vec<usize>),
}

/// One host's repair of one segment. A step is one round trip, so repairs interleave with each other and with faults.
#[derive(Clone)]
pub(crate) struct RepairTask {
    host: usize,
    segment: usize,
    stage: Stage,
    walk: Walk<Peer>,
    peers: Vec<Peer>,
    candidates: Vec<Candidate<usize>>,
    destroyed_before: u32,
}

impl RepairTask {
    fn new(world: &World, host: usize, segment: usize) -> Self {
        let chord = world.hosts[host].chord.as_ref().unwrap();
        let starts = [chord.own()].into_iter().chain(chord.successors().first());
        Self {
            host,
            segment,
            stage: Stage::Walking,
            walk: Walk::new(world.segments[segment].key, starts.copied().collect()),
            peers: Vec::new(),
            candidates: Vec::new(),
            destroyed_before: world.segments[segment].destroyed,
        }
    }

    /// Takes one step, and returns whether there are more.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<bool, String> {
        let host = self.host;
        let segment = self.segment;
        if !world.hosts[host].segments.contains(&segment) {
            return Ok(false);
        }
        match &mut self.stage {
            Stage::Walking => self.walk(world),
            Stage::Deciding => return Ok(self.decide(world)),
            Stage::ReadingBack(unread) => {
                let Some(index) = unread.pop() else {
                    return self.delete(world).map(|()| false);
                };
                let holder = self.peers[index];
                return Ok(world.reaches(Some(host), holder) && world.hosts[holder.host].serves(segment));
            }
        }
        Ok(true)
    }

    fn walk(&mut self, world: &mut World) {
        match self.walk.poll() {
            Step::Ask(to, request) => self.walk.on_response(world.ask(Some(self.host), to, request)),
            Step::Peer(peer) => {
                let is_reached = world.reaches(Some(self.host), peer);
                let other = &world.hosts[peer.host];
                let copy = if is_reached { other.spot_check(self.segment) } else { CopyState::Unusable };
                self.peers.push(peer);
                self.candidates.push(Candidate { organisation: other.organisation, copy });
                if is_enough(&self.candidates) {
                    self.stage = Stage::Deciding;
                }
            }
            Step::End | Step::Failed => self.stage = Stage::Deciding,
        }
    }

    fn decide(&mut self, world: &mut World) -> bool {
        let host = self.host;
        let segment = self.segment;
        match next_repair(&self.candidates, self.peers.iter().position(|peer| peer.host == host)) {
            Repair::Keep => return false,
            Repair::HandOver => self.stage = Stage::ReadingBack(holders(&self.candidates)),
            Repair::SendTo(index) => {
                let to = self.peers[index];
                self.candidates[index].copy = CopyState::Unusable;
                if world.reaches(Some(host), to) {
                    self.candidates[index].copy = CopyState::Intact;
                    world.transfers += u64::from(world.hosts[to.host].segments.insert(segment));
                    world.note(|_| format!("{host} sends segment {segment} to {to:?}"));
                }
            }
        }
        true
    }

    fn delete(&self, world: &mut World) -> Result<(), String> {
        let host = self.host;
        let segment = self.segment;
        world.hosts[host].segments.remove(&segment);
        world.hand_overs += 1;
        world.note(|_| format!("{host} hands segment {segment} over"));
        let is_hit_by_fault = world.segments[segment].destroyed > self.destroyed_before;
        if is_hit_by_fault || world.hosts.iter().any(|other| other.segments.contains(&segment)) {
            return Ok(());
        }
        Err(format!("{host} deleted the last copy of segment {segment}"))
    }
}

impl Host {
    fn spot_check(&self, segment: usize) -> CopyState {
        match self.conduct {
            _ if self.is_leaving => CopyState::Unusable,
            Conduct::Withholds => CopyState::Unusable,
            Conduct::Bluffs => CopyState::Intact,
            _ if self.segments.contains(&segment) => CopyState::Intact,
            Conduct::Full => CopyState::Unusable,
            Conduct::Honest | Conduct::Misroutes | Conduct::Lies => CopyState::Missing,
        }
    }

    fn withholds(&self) -> bool {
        matches!(self.conduct, Conduct::Withholds | Conduct::Bluffs)
    }

    /// Whether a full read of the segment succeeds.
    fn serves(&self, segment: usize) -> bool {
        self.chord.is_some() && !self.withholds() && !self.is_leaving && self.segments.contains(&segment)
    }
}

impl World {
    /// Creates a segment with a random key, and one copy on `host`.
    pub(crate) fn add_segment(&mut self, host: usize) {
        self.hosts[host].segments.insert(self.segments.len());
        let key = Position(self.rng.bits());
        self.segments.push(Segment { key, destroyed: 0 });
    }

    pub(crate) fn destroy_disk(&mut self, host: usize) {
        self.hosts[host].remembered.clear();
        for segment in std::mem::take(&mut self.hosts[host].segments) {
            self.segments[segment].destroyed += 1;
        }
    }

    /// Starts a repair pass of `host`, which runs among the other events.
    pub(crate) fn start_repair_pass(&mut self, host: usize) {
        for task in self.repair_tasks(host) {
            let delay = self.rng.bits() % (INTERVAL_MS / 2);
            self.schedule(delay, host, Event::Repair(Box::new(task)));
        }
    }

    /// Runs one repair pass of every host, one after the other, in no simulated time.
    pub(crate) fn repair_all(&mut self) -> Result<(), String> {
        let tasks: Vec<RepairTask> = self.live().into_iter().flat_map(|host| self.repair_tasks(host)).collect();
        for mut task in tasks {
            while task.step(self)? {}
        }
        Ok(())
    }

    fn repair_tasks(&self, host: usize) -> Vec<RepairTask> {
        let state = &self.hosts[host];
        let segments = state.segments.iter().filter(|_| !state.withholds());
        segments.map(|segment| RepairTask::new(self, host, *segment)).collect()
    }

    /// For each segment, the hosts that serve it, ascending.
    pub(crate) fn copies(&self) -> Vec<Vec<usize>> {
        let mut copies = vec![Vec::new(); self.segments.len()];
        for (host, state) in self.hosts.iter().enumerate() {
            for segment in state.segments.iter().filter(|segment| state.serves(**segment)) {
                copies[*segment].push(host);
            }
        }
        copies
    }

    /// The segments that at least one host serves.
    pub(crate) fn surviving(&self) -> Vec<usize> {
        let copies = self.copies();
        (0..copies.len()).filter(|segment| !copies[*segment].is_empty()).collect()
    }

    /// Checks that a client finds each of `segments`, starting from a random peer that does not misroute.
    pub(crate) fn check_found(&mut self, segments: &[usize]) -> Result<(), String> {
        let mut starts = self.live();
        starts.retain(|host| self.hosts[*host].conduct != Conduct::Misroutes);
        for &segment in segments {
            let start = self.hosts[self.rng.pick(&starts)].peer;
            let mut walk = Walk::new(self.segments[segment].key, vec![start]);
            let is_found = (0..MAX_CANDIDATES).any(|_| match self.next_peer(&mut walk) {
                Step::Peer(peer) => self.hosts[peer.host].serves(segment),
                _ => false,
            });
            if !is_found {
                return Err(format!("segment {segment} is not found from {start:?}"));
            }
        }
        Ok(())
    }

    /// Checks that each of `segments` is on exactly the right hosts. This uses neither a lookup nor [`holders`].
    pub(crate) fn check_placement(&self, segments: &[usize]) -> Result<(), String> {
        let live = self.live();
        let copies = self.copies();
        for &segment in segments {
            let first = live.partition_point(|host| self.hosts[*host].peer.position < self.segments[segment].key);
            let clockwise = live[first..].iter().chain(&live[..first]).copied();
            let usable = clockwise.filter(|host| self.hosts[*host].spot_check(segment) != CopyState::Unusable);
            let mut expected: Vec<usize> = Vec::new();
            for needs_new_organisation in [true, false] {
                for host in usable.clone() {
                    if expected.len() == COPIES {
                        break;
                    }
                    let is_colleague = |other: &usize| self.hosts[*other].organisation == self.hosts[host].organisation;
                    if !(expected.contains(&host) || needs_new_organisation && expected.iter().any(is_colleague)) {
                        expected.push(host);
                    }
                }
            }
            expected.sort_unstable();
            if copies[segment] != expected {
                return Err(format!("segment {segment} is on {:?}, not on {expected:?}", copies[segment]));
            }
        }
        Ok(())
    }
}
