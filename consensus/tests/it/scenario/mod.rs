//! Interpreter of scenario files: a network that does only what its script says, and records a transcript.
//!
//! Each line is a command, and the indented lines after it are its expected output. `QUIPU_UPDATE=1` regenerates the
//! output, but never the `expect` lines. The commands are listed at `Script::command`.
//!
//! A script runs on either engine. `heartbeats` explains how its commands apply to Paxos, and `checks` what must hold
//! besides its `expect` lines.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, clippy::arithmetic_side_effects)]
#![allow(dead_code, unreachable_pub)] // a test stops where it fails; each target uses its part

mod arguments;
mod checks;
mod course;
mod expect;
mod forge;
mod heartbeats;
mod show;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use quipu_consensus::block::Configuration;
use quipu_consensus::engine::{EngineKind, EngineStatus};
use quipu_consensus::input::{Entropy, PersistSeq, SessionId, Tick};
use quipu_consensus::message::Message;
use quipu_consensus::output::{LogOperation, VoteRecord};
use quipu_consensus::paxos::BallotRules;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::{AnyEngineHost, AnyEngineSetup, AnyHostMessage, EngineChoice};
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::checkers::Oracle;
use quipu_consensus::simulator::coverage::CoverageMark;
use quipu_consensus::simulator::disk::SimDisk;
use quipu_consensus::simulator::engine_host::{EngineSetup, HostMessage};
use quipu_consensus::simulator::process::{DiskFault, ProcessEvent, SimEffect, SimProcess};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use self::arguments::Arguments;
pub use self::checks::Checks;
use crate::network::{SETTINGS, voters};

type Host<R> = AnyEngineHost<R>;
type Block = SimulatedBlock;

struct Node<R: BallotRules + Clone> {
    process: Option<Host<R>>,
    /// The engine of its present or last process.
    engine: EngineKind,
    /// The status after the last step, while the process runs.
    status: Option<EngineStatus>,
    /// The heartbeat rounds that this process sent as a pre-candidate.
    election_rounds: BTreeSet<u64>,
    /// The blocks on its disk before the script damaged it, until the next start.
    before_damage: Option<Vec<BlockId>>,
    disk: SimDisk<Host<R>>,
    /// Messages that wait for a write.
    held: Vec<(PersistSeq, Slot, SessionId, AnyHostMessage)>,
    done: PersistSeq,
    /// Whether its disk waits for `sync`.
    slow: bool,
    random: SimRng,
    /// How many processes it has had; the nonce of the present one.
    processes: u64,
}

/// A random source that returns the process number, so that a scenario can refer to its nonce.
struct Number(u64);

impl Entropy for Number {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.min(bound.saturating_sub(1))
    }
}

/// A network under a script.
pub struct Script<R: BallotRules + Clone> {
    setup: EngineSetup<R>,
    /// The engine of every node, unless `start` names another.
    engine: EngineKind,
    /// `None` once the script has invented a history that the nodes did not produce.
    oracle: Option<Oracle>,
    /// The first failed check.
    violation: Option<String>,
    /// Heartbeats that are delivered before the script continues.
    background: Vec<(Slot, Slot, SessionId, AnyHostMessage)>,
    now: u64,
    nodes: BTreeMap<Slot, Node<R>>,
    /// Messages on their way, in order.
    wire: Vec<(Slot, Slot, SessionId, AnyHostMessage)>,
    cut: BTreeSet<(Slot, Slot)>,
    /// Directions in which heartbeats pass and blocks do not.
    stuck: BTreeSet<(Slot, Slot)>,
    /// Directions in which blocks wait until the script delivers them.
    busy: BTreeSet<(Slot, Slot)>,
    sessions: BTreeMap<(Slot, Slot), SessionId>,
    kept: BTreeMap<String, (Slot, Slot, SessionId, AnyHostMessage)>,
    given: u64,
    requests: u64,
    quiet: bool,
    /// When the present `run` began.
    running_since: Option<u64>,
    /// Processes that stand still: what comes to them waits.
    paused: BTreeSet<Slot>,
    said: Vec<String>,
    /// The output of the last command other than `expect`.
    followed: Vec<String>,
}

/// Why a scenario failed.
#[derive(Debug)]
pub struct Failure {
    /// The line, and what was wrong there.
    pub reason: String,
    /// The script with its output, up to that line.
    pub transcript: String,
}

/// The files of the scenarios, by name.
pub fn files() -> BTreeMap<String, PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let named = |path: PathBuf| (path.file_stem().unwrap().to_string_lossy().into_owned(), path);
    let texts = paths.filter(|path| path.extension().is_some_and(|kind| kind == "txt"));
    texts.map(named).collect()
}

/// The texts of the scenarios, by name.
pub fn scenarios() -> BTreeMap<String, String> {
    let read = |(name, path)| (name, fs::read_to_string(path).unwrap());
    files().into_iter().map(read).collect()
}

/// The only engine to which a scenario applies, and why. The scenario says so in a comment that starts with
/// `# Raft only:` or `# Paxos only:`.
pub fn only_engine(text: &str) -> Option<(EngineKind, &str)> {
    text.lines().find_map(|line| {
        let raft = line.strip_prefix("# Raft only:").map(|why| (EngineKind::Raft, why));
        raft.or_else(|| line.strip_prefix("# Paxos only:").map(|why| (EngineKind::Paxos, why)))
    })
}

/// The engine to which a line applies and its command, if the line starts with `raft:` or `paxos:`.
pub fn engine_of_line(line: &str) -> Option<(EngineKind, &str)> {
    let raft = line.strip_prefix("raft:").map(|command| (EngineKind::Raft, command));
    raft.or_else(|| line.strip_prefix("paxos:").map(|command| (EngineKind::Paxos, command)))
}

/// Whether a scenario applies to `engine`.
pub fn applies_to(engine: EngineKind, text: &str) -> bool {
    only_engine(text).is_none_or(|(only, _)| only == engine)
}

/// Runs a scenario on `engine`. Returns the script with its output, or the line that failed.
pub fn play<R: BallotRules + Clone>(
    engine: EngineKind,
    rules: R,
    checks: Checks,
    text: &str,
) -> Result<String, Failure> {
    let mut script = Script {
        setup: EngineSetup { settings: SETTINGS, rules, configuration: voters(0), large_one_of: 0 },
        engine,
        oracle: None,
        violation: None,
        background: Vec::new(),
        now: 0,
        nodes: BTreeMap::new(),
        wire: Vec::new(),
        cut: BTreeSet::new(),
        stuck: BTreeSet::new(),
        busy: BTreeSet::new(),
        sessions: BTreeMap::new(),
        kept: BTreeMap::new(),
        given: 0,
        requests: 0,
        quiet: false,
        running_since: None,
        paused: BTreeSet::new(),
        said: Vec::new(),
        followed: Vec::new(),
    };
    let mut played = String::new();
    for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with("    ")) {
        played.push_str(line);
        played.push('\n');
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let command = match engine_of_line(line) {
            Some((only, _)) if only != engine => continue,
            Some((_, command)) => command,
            None => line,
        };
        let words: Vec<&str> = command.split_whitespace().collect();
        script.quiet = words[0] == "quiet";
        let words = if script.quiet { &words[1..] } else { &words[..] };
        let result = script.command(words);
        for said in &script.said {
            played.push_str(&format!("    {said}\n"));
        }
        let violation = script.violation.take().filter(|_| checks == Checks::All);
        if let Some(why) = result.err().or(violation) {
            return Err(Failure { reason: format!("line {}: {line}: {why}", number + 1), transcript: played });
        }
        if words[0] != "expect" {
            script.followed = std::mem::take(&mut script.said);
        }
    }
    Ok(played)
}

impl<R: BallotRules + Clone> Script<R> {
    /// The commands. `N` and `M` are nodes, `N>M` a direction; a chain is the list of its blocks' terms (`1,1,2`;
    /// `2x` is another block of term 2, `2b` a block larger than every limit) or that of a node (`@N`).
    fn command(&mut self, words: &[&str]) -> Result<(), String> {
        let arguments = Arguments::new(&words[1..]);
        self.before_command(words[0], &arguments);
        match words[0] {
            // network COUNT voters=N,M outgoing=N,M learners=N,M: all are voters where nothing else is said.
            "network" => self.network(&arguments),
            // disk N term=T vote=M chain=C commit=H: what N finds when it starts.
            "disk" => self.disk(&arguments),
            // start N engine=E: N runs that engine, and not the one on which the scenario is played.
            "start" => {
                let engine = match arguments.value("engine") {
                    None => self.engine,
                    Some("raft") => EngineKind::Raft,
                    Some("paxos") => EngineKind::Paxos,
                    Some(other) => return Err(format!("no such engine: {other}")),
                };
                arguments.slots().for_each(|slot| self.start(slot, engine));
            }
            "crash" => arguments.slots().for_each(|slot| self.crash(slot)),
            // blank N: its disk is as new, as if an empty copy were restored.
            "blank" => {
                let blank = Host::<R>::blank(&self.setup_for(self.engine), arguments.slot(0));
                self.node(arguments.slot(0)).disk = SimDisk::new(blank);
            }
            // oracle off: what follows shows a known limit, which violates an invariant.
            "oracle" if arguments.plain == ["off"] => self.oracle = None,
            "began" => self.began(&arguments),
            // Everything on its way arrives and every disk that is not slow syncs, until all is quiet.
            "deliver" if arguments.plain.is_empty() => self.deliver_all(),
            "deliver" => self.deliver(arguments.way(0)),
            "drop" => self.wire.retain(|(from, to, ..)| (*from, *to) != arguments.way(0)),
            // keep N>M NAME: takes the first message off the wire; replay NAME: delivers it, as often as wanted.
            "keep" => self.keep(&arguments)?,
            "replay" => self.replay(arguments.plain[0])?,
            // cut N>M N-M: one direction, both; stuck N>M: contacts and answers pass there, blocks do not; mend: the
            // same, or all.
            "cut" => self.cut.extend(arguments.ways()),
            "stuck" => self.stuck.extend(arguments.ways()),
            // busy N>M: a slow link. Blocks arrive only at `deliver N>M`, and the host of N reports the backlog at each
            // tick.
            "busy" => self.busy.extend(arguments.ways()),
            "mend" if arguments.plain.is_empty() => {
                self.cut.clear();
                self.stuck.clear();
                self.busy.clear();
            }
            "mend" => arguments.ways().iter().for_each(|way| _ = self.cut.remove(way)),
            // pause N: its process stands still; what comes to it waits until it goes on.
            "pause" => self.paused.extend(arguments.slots()),
            "resume" => arguments.slots().for_each(|slot| _ = self.paused.remove(&slot)),
            "slow" => arguments.slots().for_each(|slot| self.node(slot).slow = true),
            "sync" => arguments.slots().for_each(|slot| self.sync(slot)),
            "fail" => self.fail(arguments.slot(0)),
            "wait" => self.now += arguments.plain[0].parse::<u64>().unwrap(),
            // run MS: time passes, see `course`.
            "run" => self.run(arguments.plain[0].parse().unwrap()),
            "tick" => arguments.slots().for_each(|slot| self.event(slot, ProcessEvent::Tick)),
            // The election timeout of N passes.
            "timeout" => {
                self.now += SETTINGS.election_max_ms + 1;
                self.event(arguments.slot(0), ProcessEvent::Tick);
            }
            "reconnect" => {
                let (left, right) = arguments.way(0);
                self.reconnect(left, right);
            }
            // propose N count=K: clients submit K requests to N, or one.
            "propose" => {
                for _ in 0..arguments.number("count").unwrap_or(1) {
                    self.requests += 1;
                    self.event(arguments.slot(0), ProcessEvent::Submit(self.requests));
                }
            }
            "read" => self.event(arguments.slot(0), ProcessEvent::Read(arguments.number("number").unwrap_or(1))),
            // transfer N to=M: the operator wants M to lead. Without `to`, the leader picks its successor.
            "transfer" => {
                let to = arguments.value("to").map(|slot| Slot(slot.parse().unwrap()));
                self.event(arguments.slot(0), ProcessEvent::Transfer(to));
            }
            // change N voters=N,M learners=N,M: the operator asks N for these members.
            "change" => {
                let next = Configuration {
                    voters: arguments.listed("voters"),
                    outgoing: BTreeSet::new(),
                    learners: arguments.listed("learners"),
                };
                self.event(arguments.slot(0), ProcessEvent::Change(next));
            }
            // certify N: the host of N wants a certificate.
            "certify" => self.event(arguments.slot(0), ProcessEvent::Certify),
            // report N seq=K: the host says that write K is done, whether it is or not.
            "report" => {
                let seq = PersistSeq(arguments.number("seq").unwrap());
                self.event(arguments.slot(0), ProcessEvent::Written(seq));
            }
            // tear N from=H: the disk of N, which is down, has lost height H and all above.
            "tear" => {
                let from = Height(arguments.number("from").unwrap());
                let node = self.node(arguments.slot(0));
                Host::<R>::apply(&mut node.disk.durable, &vec![LogOperation::Truncate { from }]);
            }
            // note N term=T chain=C upto=H: what is noted beside the log of N, which is down, is an older note.
            "note" => self.note(&arguments)?,
            // damage N at=H how=rot|misdirected|tail|tail-and-watermark: what the disk of N does by itself.
            "damage" => self.damage(&arguments)?,
            // full N: the disk of N has no room; room N: it has again.
            "full" | "room" => self.event(arguments.slot(0), ProcessEvent::DiskFull(words[0] == "full")),
            // Messages made by hand: append, vote, pre-vote, voted, accepted, refused, found, welcome,
            // timeout-now.
            "append" | "vote" | "pre-vote" | "voted" | "accepted" | "refused" | "found" | "welcome" | "timeout-now" => {
                self.forge(words[0], &arguments);
            }
            "expect" if matches!(words[1], "said" | "unsaid") => return self.heard(words[1], &words[2..].join(" ")),
            "expect" => return self.expected(&arguments),
            other => return Err(format!("no such command: {other}")),
        }
        Ok(())
    }

    fn node(&mut self, slot: Slot) -> &mut Node<R> {
        self.nodes.get_mut(&slot).unwrap()
    }

    fn setup_for(&self, engine: EngineKind) -> AnyEngineSetup<R> {
        AnyEngineSetup { host: self.setup.clone(), engines: EngineChoice::All(engine) }
    }

    fn say(&mut self, text: String) {
        if !self.quiet && self.running_since.is_none() {
            self.said.push(text);
        }
    }

    fn network(&mut self, arguments: &Arguments<'_>) {
        let count = arguments.slot(0).0;
        let mut configuration = voters(count);
        configuration.outgoing = arguments.listed("outgoing");
        configuration.learners = arguments.listed("learners");
        let incoming = arguments.listed("voters");
        if !incoming.is_empty() {
            configuration.voters = incoming;
        }
        configuration.voters.retain(|slot| !configuration.learners.contains(slot));
        self.oracle = Some(Oracle::new(configuration.clone()));
        self.setup.configuration = configuration;
        for slot in (1..=count).map(Slot) {
            let disk = SimDisk::new(Host::<R>::blank(&self.setup_for(self.engine), slot));
            let random = SimRng::new(u64::from(slot.0));
            let node = Node {
                process: None,
                engine: self.engine,
                status: None,
                election_rounds: BTreeSet::new(),
                before_damage: None,
                disk,
                held: Vec::new(),
                done: PersistSeq(0),
                slow: false,
                random,
                processes: 0,
            };
            self.nodes.insert(slot, node);
        }
    }

    /// A chain: block 0 and what the description says.
    fn chain(&self, text: &str) -> Vec<Block> {
        if let Some(slot) = text.strip_prefix('@') {
            return Host::<R>::blocks(&self.nodes[&Slot(slot.parse().unwrap())].disk.view).to_vec();
        }
        let mut chain = vec![Block::genesis()];
        for block in text.split(',').filter(|block| !block.is_empty()) {
            let mark = u64::from(block.ends_with('x'));
            let size = if block.ends_with('b') { 100_000 } else { 100 };
            let term = Term(block.trim_end_matches(['x', 'b']).parse().unwrap());
            let parent = chain.last().unwrap().id;
            chain.push(Block::child(parent, term, size, 1_000_000 * mark));
        }
        chain
    }

    fn disk(&mut self, arguments: &Arguments<'_>) {
        let chain = self.chain(arguments.value("chain").unwrap_or(""));
        let voted_for = arguments.number("vote").map(|slot| Slot(u32::try_from(slot).unwrap()));
        let record = VoteRecord { term: Term(arguments.number("term").unwrap_or(0)), voted_for };
        let mut write = vec![LogOperation::SetVote(record), LogOperation::Append(chain[1..].to_vec())];
        write.push(LogOperation::CommitHint(Height(arguments.number("commit").unwrap_or(0))));
        let node = self.node(arguments.slot(0));
        Host::<R>::apply(&mut node.disk.durable, &write);
        node.disk.view = node.disk.durable.clone();
    }

    fn start(&mut self, slot: Slot, engine: EngineKind) {
        let setup = self.setup_for(engine);
        let now = Tick(self.now);
        let node = self.node(slot);
        node.processes += 1;
        let mut number = Number(node.processes);
        let process = Host::<R>::start(&setup, slot, &mut node.disk.durable, now, &mut number);
        node.disk.view = node.disk.durable.clone();
        node.process = Some(process);
        node.engine = engine;
        node.election_rounds.clear();
        node.done = PersistSeq(0);
        self.check_start(slot);
        let others: Vec<Slot> = self.nodes.keys().copied().filter(|other| *other != slot).collect();
        for other in others {
            if self.nodes[&other].process.is_some() {
                self.reconnect(slot, other);
            }
        }
    }

    fn reconnect(&mut self, left: Slot, right: Slot) {
        self.given += 1;
        let session = SessionId(self.given);
        for (slot, peer) in [(left, right), (right, left)] {
            self.sessions.insert((slot, peer), session);
            self.event(slot, ProcessEvent::PeerUp(peer, session));
        }
        self.introduce(left, right, session);
        self.introduce(right, left, session);
    }

    fn crash(&mut self, slot: Slot) {
        let node = self.node(slot);
        node.process = None;
        node.status = None;
        node.held.clear();
        // A seed of zero loses everything that was not synced.
        let mut lost = SimDisk::new(node.disk.durable.clone());
        std::mem::swap(&mut node.disk, &mut lost);
        self.wire.retain(|(from, to, ..)| *from != slot && *to != slot);
        self.check_log(slot);
    }

    fn damage(&mut self, arguments: &Arguments<'_>) -> Result<(), String> {
        let damage = match arguments.value("how").unwrap() {
            "rot" => DiskFault::Rot,
            "misdirected" => DiskFault::Misdirected,
            "tail" => DiskFault::LostTail,
            "tail-and-old-watermark" => DiskFault::LostTailAndOldWatermark,
            _ => DiskFault::LostTailAndWatermark,
        };
        let at = Height(arguments.number("at").unwrap());
        let disk = &mut self.node(arguments.slot(0)).disk;
        for image in [&mut disk.durable, &mut disk.view] {
            if !Host::<R>::damage(image, damage, at) {
                return Err("nothing is there".to_owned());
            }
        }
        Ok(())
    }

    fn sync(&mut self, slot: Slot) {
        let node = self.node(slot);
        if node.process.is_none() || node.disk.begin().is_none() {
            return;
        }
        let seq = node.disk.complete().unwrap();
        node.done = seq;
        let (free, held) = std::mem::take(&mut node.held).into_iter().partition(|(after, ..)| *after <= seq);
        node.held = held;
        let free: Vec<(PersistSeq, Slot, SessionId, AnyHostMessage)> = free;
        for (_, to, session, message) in free {
            self.leave(slot, to, session, message);
        }
        self.event(slot, ProcessEvent::Written(seq));
    }

    fn fail(&mut self, slot: Slot) {
        if let Some(seq) = self.node(slot).disk.next() {
            self.event(slot, ProcessEvent::WriteFailed(seq));
        }
    }

    fn leave(&mut self, from: Slot, to: Slot, session: SessionId, message: AnyHostMessage) {
        self.check_message(from, to, &message);
        let is_background = self.is_background(from, to, &message);
        if !is_background {
            self.say(format!("{from}>{to} {}", show::message(&message)));
        }
        let way = (from, to);
        if self.cut.contains(&way) || (has_blocks(&message) && self.stuck.contains(&way)) {
            return;
        }
        let queue = if is_background { &mut self.background } else { &mut self.wire };
        queue.push((from, to, session, message));
    }

    fn event(&mut self, slot: Slot, event: ProcessEvent<AnyHostMessage>) {
        let now = Tick(self.now);
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        let Some(process) = &mut node.process else { return };
        let before = process.status();
        if matches!(event, ProcessEvent::Tick) {
            let waiting = self.wire.iter().filter(|(from, _, _, message)| *from == slot && has_blocks(message));
            for (_, to, ..) in waiting.filter(|(from, to, ..)| self.busy.contains(&(*from, *to))) {
                process.link_is_busy(now, *to);
            }
        }
        let mut effects = Vec::new();
        process.handle(now, &mut node.random, &node.disk.view, event, &mut effects);
        let after = process.status();
        node.status = Some(after.clone());
        if (before.role, before.term) != (after.role, after.term) {
            self.mark(&format!("{slot} {:?}, term {}", after.role, after.term));
        }
        for effect in effects {
            self.perform(slot, effect);
        }
        self.check_step(slot);
        self.deliver_background();
    }

    fn perform(&mut self, slot: Slot, effect: SimEffect<AnyHostMessage, Vec<LogOperation<Block>>>) {
        self.check_effect(slot, &effect);
        match effect {
            SimEffect::Write { seq, write, sync } => {
                self.say(format!("{slot} writes {}", show::write(&write)));
                self.node(slot).disk.submit(seq, write, sync);
                self.check_log(slot);
            }
            SimEffect::Send { to, session, message, after } => {
                let node = self.node(slot);
                match after.filter(|seq| *seq > node.done) {
                    Some(seq) => node.held.push((seq, to, session, message)),
                    None => self.leave(slot, to, session, message),
                }
            }
            SimEffect::Commit(upto) => self.mark(&format!("{slot} commits {}", show::id(upto))),
            SimEffect::Acknowledge(request, id) => {
                self.mark(&format!("{slot} acknowledges {request} in {}", show::id(id)));
            }
            SimEffect::ReadReady(1, height) => self.mark(&format!("{slot} reads at {height}")),
            SimEffect::ReadReady(number, height) => self.mark(&format!("{slot} reads at {height} for read {number}")),
            SimEffect::See(CoverageMark::Evidence) => self.mark(&format!("{slot} keeps evidence")),
            SimEffect::See(CoverageMark::ReadLost) => self.mark(&format!("{slot} loses a read")),
            SimEffect::See(_) | SimEffect::Broken(_) => {}
            SimEffect::Wake(_) | SimEffect::Restart(_) => {
                panic!("{slot}: a bare engine asks for no such thing")
            }
            SimEffect::Halt(reason, _) => {
                self.say(format!("{slot} halts: {reason}"));
                self.node(slot).process = None;
                self.node(slot).status = None;
            }
        }
    }

    fn deliver(&mut self, way: (Slot, Slot)) {
        let (now, later) = std::mem::take(&mut self.wire).into_iter().partition(|(from, to, ..)| (*from, *to) == way);
        self.wire = later;
        let now: Vec<(Slot, Slot, SessionId, AnyHostMessage)> = now;
        for (from, to, session, message) in now {
            self.event(to, ProcessEvent::Receive(from, session, message));
        }
    }

    fn deliver_all(&mut self) {
        for _ in 0..1000 {
            let quick: Vec<Slot> = self.nodes.iter().filter(|(_, node)| !node.slow).map(|(slot, _)| *slot).collect();
            let idle = quick.iter().all(|slot| self.nodes[slot].disk.next().is_none());
            quick.into_iter().for_each(|slot| self.sync(slot));
            let arrives = |(from, to, _, message): &(Slot, Slot, SessionId, AnyHostMessage)| {
                let is_queued = has_blocks(message) && self.busy.contains(&(*from, *to));
                !is_queued && !self.paused.contains(to)
            };
            let Some(place) = self.wire.iter().position(arrives) else {
                if idle {
                    return;
                }
                continue;
            };
            let (from, to, session, message) = self.wire.remove(place);
            self.event(to, ProcessEvent::Receive(from, session, message));
        }
    }

    fn keep(&mut self, arguments: &Arguments<'_>) -> Result<(), String> {
        let way = arguments.way(0);
        let place = self.wire.iter().position(|(from, to, ..)| (*from, *to) == way).ok_or("nothing on the wire")?;
        let message = self.wire.remove(place);
        self.kept.insert(arguments.plain[1].to_owned(), message);
        Ok(())
    }

    fn replay(&mut self, name: &str) -> Result<(), String> {
        let (from, to, session, message) = self.kept.get(name).cloned().ok_or("nothing was kept under that name")?;
        self.event(to, ProcessEvent::Receive(from, session, message));
        Ok(())
    }
}

fn has_blocks(message: &AnyHostMessage) -> bool {
    match message {
        AnyHostMessage::Shared(HostMessage::Engine(Message::Append(append))) => !append.blocks.is_empty(),
        AnyHostMessage::Paxos(PaxosMessage::Suffix(suffix)) => !suffix.blocks.is_empty(),
        _ => false,
    }
}
