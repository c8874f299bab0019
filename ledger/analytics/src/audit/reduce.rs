//! The stage `reduce`: follows each key and each transaction id through the chain, taking the outcomes as true.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::lthash::LtHash;
use quipu_ledger::asset::RunningBalance;
use quipu_ledger::codec;
use quipu_ledger::operation::Version;
use quipu_ledger::state::StateKey;

use super::packet::{self, COORDINATOR, Input, Output, Packet, Partial};
use super::plan::Plan;
use super::row::{self, BlockInput, KeyChange, KeyEvent, Subject, Value};
use super::{AuditError, Job};

pub(super) fn run(job: &Job, input: &mut Input<'_>, output: &mut Output<'_>) -> Result<(), AuditError> {
    let plan = Plan::receive(input)?;
    plan.check_partitions(job)?;
    let mut sorter = job.sorter();
    let mut balance = packet::receive_rows(input, &mut sorter)?;
    let mut reducer = Reducer::new(job, &plan, output);
    // The encoded subject of the previous row, and what is known of it.
    let mut current: Option<(Vec<u8>, Group)> = None;
    for row in sorter.finish().map_err(AuditError::Scratch)? {
        let (key, value) = row.map_err(AuditError::Scratch)?;
        let (subject, height) = row::split_event_key(&key)?;
        if !plan.covers(height) {
            continue;
        }
        if let Some((_, finished)) = current.take_if(|(previous, _)| previous != subject) {
            reducer.finish_group(finished)?;
        }
        let (_, group) = match &mut current {
            Some(current) => current,
            None => current.insert((subject.to_vec(), Group::new(packet::decode(subject)?, height))),
        };
        reducer.reduce(group, height, &value)?;
    }
    current.map_or(Ok(()), |(_, finished)| reducer.finish_group(finished))?;
    let state_changes = reducer.state_changes.iter();
    let state_changes = state_changes.map(|change| change.to_bytes().to_vec().into()).collect();
    balance.add(output.flush()?);
    let partial = Partial { balance, state_changes, findings: Vec::new() };
    output.send(COORDINATOR, &Packet::Partial(partial))
}

/// What the earlier rows of a subject have shown.
enum Group {
    Key(StateKey, Option<Value>, RunningBalance),
    /// With the first block that has the id.
    Id(TransactionId, Height),
    Block,
}

impl Group {
    fn new(subject: Subject, height: Height) -> Self {
        match subject {
            Subject::Key(key) => Self::Key(key, None, RunningBalance::default()),
            Subject::Id(id) => Self::Id(id, height),
            Subject::Block(_) => Self::Block,
        }
    }
}

struct Reducer<'r, 'o> {
    job: &'r Job,
    plan: &'r Plan,
    output: &'r mut Output<'o>,
    /// For each checkpoint, the change of the state hash since the previous one.
    state_changes: Vec<LtHash>,
    /// By their prefix, the heights of the plan's probes at which no key has been found yet.
    probes: BTreeMap<&'r [u8], BTreeSet<Height>>,
    /// The lengths of those prefixes.
    probe_lengths: BTreeSet<usize>,
}

impl<'r, 'o> Reducer<'r, 'o> {
    fn new(job: &'r Job, plan: &'r Plan, output: &'r mut Output<'o>) -> Self {
        let mut probes: BTreeMap<&[u8], BTreeSet<Height>> = BTreeMap::new();
        for (height, prefix) in &plan.probes {
            probes.entry(prefix).or_default().insert(*height);
        }
        Self {
            probe_lengths: probes.keys().map(|prefix| prefix.len()).collect(),
            job,
            plan,
            output,
            state_changes: vec![LtHash::new(); plan.checkpoints.len()],
            probes,
        }
    }

    fn reduce(&mut self, group: &mut Group, height: Height, row: &[u8]) -> Result<(), AuditError> {
        match group {
            Group::Key(key, value, account) => match packet::decode(row)? {
                KeyEvent::Read => match value {
                    Some(value) => self.send(height, &BlockInput::Value(key.clone(), value.clone())),
                    None => Ok(()),
                },
                KeyEvent::Write(position, change) => {
                    let written = written_value(Version { height, position }, change, account);
                    let replaced = std::mem::replace(value, written);
                    replaced.map_or(Ok(()), |replaced| self.retire(key, &replaced, height))
                }
            },
            // Execution itself finds a repetition within a block.
            Group::Id(_, first) if *first == height => Ok(()),
            Group::Id(id, _) => self.send(height, &BlockInput::Seen(*id)),
            Group::Block => self.send_encoded(height, row),
        }
    }

    fn finish_group(&mut self, group: Group) -> Result<(), AuditError> {
        match group {
            Group::Key(key, Some(value), _) => self.retire(&key, &value, Height::MAX),
            _ => Ok(()),
        }
    }

    /// Accounts for a value that the block at `end` replaces: it is in the state after each block from its own up to
    /// the one before `end`.
    fn retire(&mut self, key: &StateKey, value: &Value, end: Height) -> Result<(), AuditError> {
        let start = value.version.height;
        if start >= end {
            return Ok(());
        }
        let first_from = |height| self.plan.checkpoints.partition_point(|point| point.executed < height);
        let added = first_from(start);
        let removed = first_from(end);
        if added < removed {
            let element = value.to_prior(self.job.genesis.header().digesting()).element(key);
            let changes = &mut self.state_changes;
            changes.get_mut(added).into_iter().for_each(|sum| sum.add_element(&element));
            changes.get_mut(removed).into_iter().for_each(|sum| sum.remove_element(&element));
        }
        let mut found = Vec::new();
        for prefix in self.probe_lengths.iter().filter_map(|length| key.as_bytes().get(..*length)) {
            if let Some(heights) = self.probes.get_mut(prefix) {
                found.extend(heights.extract_if(start.next()..=end, |_| true).map(|height| (height, prefix)));
            }
        }
        let send = |(height, prefix): (Height, &[u8])| self.send(height, &BlockInput::InUse(prefix.to_vec().into()));
        found.into_iter().try_for_each(send)
    }

    fn send(&mut self, height: Height, input: &BlockInput) -> Result<(), AuditError> {
        self.send_encoded(height, &codec::encode_sized(input, 256))
    }

    fn send_encoded(&mut self, height: Height, input: &[u8]) -> Result<(), AuditError> {
        row::send_input(self.output, self.job.archive()?.segment_length(), height, input)
    }
}

fn written_value(version: Version, change: KeyChange, account: &mut RunningBalance) -> Option<Value> {
    let (bytes, is_whole) = match change {
        KeyChange::Put(stand_in) => (stand_in, false),
        KeyChange::PutRecord(whole) => (whole, true),
        KeyChange::Balance(change) => (account.apply(change).into(), true),
        KeyChange::Delete => return None,
    };
    Some(Value { version, bytes, is_whole })
}
