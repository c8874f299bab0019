//! In-memory model of the store's derived data: state, replay-protection set, transaction index and execution
//! commitments.
//!
//! It is a function of the blocks executed so far, computed by `quipu_ledger::execute`.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::hash::{Hash as _, Hasher};
use std::sync::Arc;

use quipu_client::protocol::TransactionStatus;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, TimeMs, TransactionId};
use quipu_crypto::lthash::LtHash;
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::execute::{
    ExecutionProgress, GovernedView, ReplayKey, Sequential, StateView, execute_governed, replay_boundary,
};
use quipu_ledger::governance::{Governance, Level};
use quipu_ledger::journal::{self, InMemoryEntries, Journal};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Version;
use quipu_ledger::result::{Outcome, TransactionResult};
use quipu_ledger::state::{self, DigestMode, PriorValue, StateKey, StoredValue};

/// What one node has executed.
#[derive(Clone)]
pub(super) struct Derived {
    digesting: DigestMode,
    membership: Arc<Membership>,
    governance: Governance,
    progress: ExecutionProgress,
    pub(super) last: BlockId,
    pub(super) time: TimeMs,
    state: BTreeMap<StateKey, StoredValue>,
    recent: BTreeSet<ReplayKey>,
    index: BTreeMap<TransactionId, TransactionStatus>,
    places: InMemoryEntries,
    journal: Journal,
    quadruples: Vec<ExecutionCommitment>,
}

impl Derived {
    /// After block 0.
    pub(super) fn genesis(block: &Block) -> Self {
        let progress = ExecutionProgress::genesis();
        let membership = Arc::new(block.membership().unwrap().clone());
        Self {
            governance: Governance::genesis(&membership),
            membership,
            digesting: block.header().digesting(),
            quadruples: vec![progress.executed],
            progress,
            last: block.id(),
            time: block.header().time,
            state: BTreeMap::new(),
            recent: BTreeSet::new(),
            index: BTreeMap::new(),
            places: InMemoryEntries::default(),
            journal: Journal::default(),
        }
    }

    pub(super) const fn executed(&self) -> ExecutionCommitment {
        self.progress.executed
    }

    pub(super) const fn level(&self) -> Level {
        self.governance.level()
    }

    pub(super) fn executed_at(&self, height: Height) -> Option<ExecutionCommitment> {
        self.quadruples.get(height.get() as usize).copied()
    }

    pub(super) fn find(&self, id: TransactionId) -> Option<TransactionStatus> {
        self.index.get(&id).copied()
    }

    /// Executes the next block.
    pub(super) fn execute(&mut self, block: &Block) -> Vec<TransactionResult> {
        let id = block.id();
        let header = block.header();
        assert_eq!(header.previous, self.last.hash, "blocks are executed in order");
        if let Some(next) = block.membership() {
            self.membership = Arc::new(next.clone());
        }
        let membership = Arc::clone(&self.membership);
        let governed = execute_governed(&Sequential, self, block, &membership, &self.governance).unwrap();
        assert!(governed.computed.is_empty(), "no namespace has a policy");
        let effects = governed.effects;
        if let Some(next) = governed.governance {
            self.governance = next;
        }
        let Ok(entries) = journal::entries_for_block(&mut self.places, id.height, &effects.changes);
        self.journal.append_in_memory(&mut self.places, &entries);
        let kept = membership.parameters.state_proofs;
        let root = if kept { self.journal.root() } else { Hash::ZERO };
        self.progress = self.progress.after(&effects, root);
        let boundary = replay_boundary(header.time);
        if boundary > replay_boundary(self.time) {
            self.recent.retain(|entry| entry.expires_at > boundary);
        }
        let entry = |position: u32| {
            let transaction = &block.transactions()[position as usize];
            let outcome = effects.results[position as usize].outcome;
            (ReplayKey::of(transaction), receipt(id, position, transaction.id(), outcome))
        };
        for (entry, receipt) in effects.first.iter().map(|position| entry(*position)) {
            self.index.insert(entry.id, receipt);
            self.recent.insert(entry);
        }
        for (entry, receipt) in effects.expired.iter().map(|position| entry(*position)) {
            self.index.entry(entry.id).or_insert(receipt);
        }
        let changes: Vec<(StateKey, Option<StoredValue>)> =
            effects.changes.iter().map(|change| (change.key.clone(), change.after.map(owned))).collect();
        let results = effects.results;
        for (key, value) in changes {
            match value {
                Some(value) => self.state.insert(key, value),
                None => self.state.remove(&key),
            };
        }
        self.quadruples.push(self.progress.executed);
        self.last = id;
        self.time = header.time;
        results
    }

    /// A hash of the whole state and replay-protection set.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (key, stored) in &self.state {
            key.as_bytes().hash(&mut hasher);
            (stored.version, &stored.value).hash(&mut hasher);
        }
        self.recent.hash(&mut hasher);
        hasher.finish()
    }

    /// Whether the state digest is that of the state.
    pub(super) fn digest_is_right(&self) -> bool {
        let mut lattice = LtHash::new();
        for (key, stored) in &self.state {
            lattice.add_element(&self.digesting.element(key, stored.as_ref()));
        }
        lattice.digest() == self.executed().state_digest
    }
}

fn owned(stored: state::StoredRef<'_>) -> StoredValue {
    StoredValue { version: stored.version, value: stored.value.to_vec() }
}

fn receipt(block: BlockId, position: u32, id: TransactionId, outcome: Outcome) -> TransactionStatus {
    TransactionStatus { id, version: Version { height: block.height, position }, outcome, block: block.hash }
}

impl StateView for Derived {
    type Error = Infallible;

    fn values(&self, keys: &[StateKey], digesting: DigestMode) -> Result<Vec<Option<PriorValue>>, Infallible> {
        let held = |key| self.state.get(key).map(|stored| digesting.prior_value(stored.clone()));
        Ok(keys.iter().map(held).collect())
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Infallible> {
        Ok(ids.iter().map(|id| self.recent.contains(id)).collect())
    }
}

impl GovernedView for Derived {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, Infallible> {
        Ok(keys.iter().map(|key| Some(self.state.get(key)?.value.clone())).collect())
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, Infallible> {
        Ok(self.state.keys().any(|key| key.as_bytes().starts_with(prefix.as_bytes())))
    }
}
