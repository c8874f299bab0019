//! Blocks with their recorded outcomes, and the context that follows from them without any state.
//!
//! Given the outcomes, the membership, the policies and the results chain after a block follow from those before it.
//! An archive can therefore be written, cut into segments and read without executing a transaction. The outcomes are
//! claims: a header's execution commitment shows that the voters agreed on them, and only execution that they are true.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::merkle::Frontier;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::applications::members::{ContextFields, MemberRecords, Members};
use crate::applications::policy::Policy;
use crate::chain::block::{Block, ExecutionCommitment, Header};
use crate::chain::operation::{Namespace, Operation};
use crate::chain::result::{BlockResults, Outcome, TransactionResult};
use crate::chain::rules::{BlockValidationError, ChainTip};
use crate::chain::transaction::SignedTransaction;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::MAX_BLOCK_BYTES;
use crate::execution::governance::{Governance, Level, LinkState};

/// The maximum size of an encoded [`ChainContext`] in bytes: a membership block, and at least 160,000 replaced
/// keys. Execution does not enforce it, so whoever stores a context must.
pub const MAX_CONTEXT_BYTES: usize = 32 * MAX_BLOCK_BYTES;

/// A block, and one outcome for each of its transactions.
#[derive(Clone, Debug)]
pub struct RecordedBlock {
    block: Block,
    outcomes: Vec<Outcome>,
    /// Computed on first use, because it hashes every transaction's result.
    results: OnceLock<BlockResults>,
}

/// The error returned if a block and its outcomes differ in number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it has {transactions} transactions, but {outcomes} outcomes")]
pub struct OutcomeCountError {
    transactions: usize,
    outcomes: usize,
}

impl RecordedBlock {
    /// Pairs a block with the outcomes of its transactions, in order.
    ///
    /// # Errors
    /// If there is not exactly one outcome for each transaction.
    pub fn new(block: Block, outcomes: Vec<Outcome>) -> Result<Self, OutcomeCountError> {
        let transactions = block.transactions().len();
        if transactions != outcomes.len() {
            let outcomes = outcomes.len();
            return Err(OutcomeCountError { transactions, outcomes });
        }
        Ok(Self { block, outcomes, results: OnceLock::new() })
    }

    /// The block.
    #[must_use]
    pub const fn block(&self) -> &Block {
        &self.block
    }

    /// The block's height.
    #[must_use]
    pub fn height(&self) -> Height {
        self.block.header().height
    }

    /// The outcomes, in block order.
    #[must_use]
    pub fn outcomes(&self) -> &[Outcome] {
        &self.outcomes
    }

    /// Each transaction with its position and its outcome.
    pub fn transactions(&self) -> impl Iterator<Item = (u32, &SignedTransaction, Outcome)> {
        let pairs = self.block.transactions().iter().zip(&self.outcomes);
        (0..).zip(pairs).map(|(position, (transaction, outcome))| (position, transaction, *outcome))
    }

    /// What the block adds to the results chain.
    #[must_use]
    pub fn results(&self) -> BlockResults {
        let leaf = |(_, transaction, outcome): (u32, &SignedTransaction, Outcome)| {
            let id = transaction.id();
            TransactionResult { id, outcome }.leaf()
        };
        let compute = || BlockResults::of(&self.transactions().map(leaf).collect::<Vec<_>>());
        *self.results.get_or_init(compute)
    }

    /// The operations of each applied transaction.
    fn applied(&self) -> impl Iterator<Item = &[Operation]> {
        let applied = self.transactions().filter(|(.., outcome)| *outcome == Outcome::Applied);
        applied.map(|(_, transaction, _)| transaction.body().operations.as_slice())
    }
}

/// Everything but the state that is needed to check and interpret the next block. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ChainContext {
    tip: ChainTip,
    membership_block: Block,
    governance: Arc<Governance>,
    members: Members,
    results_chain: Hash,
}

/// Why there is no context after a block.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The block is not a genesis block or does not follow the previous one.
    #[error(transparent)]
    Invalid(#[from] BlockValidationError),
    /// The block has a valid upgrade to a level above [`Level::HIGHEST`].
    #[error("upgrade needed: the chain moves to protocol level {0}, which this version does not implement")]
    UpgradeNeeded(Level),
}

/// The encoding of a context. The membership block is whole in a segment, and only a hash in the digest.
#[derive(Serialize, Deserialize)]
struct ContextRecord<M> {
    header: Header,
    frontier: Frontier,
    membership_block: M,
    level: Level,
    is_upgradable: bool,
    policies: Vec<(Namespace, Policy)>,
    results_chain: Hash,
}

impl ChainContext {
    /// The context after `recorded`, given that before it, which is `None` for block 0. This checks only that the block
    /// links to the previous one. The other rules are left to [`ChainTip::check_with_ancestors`].
    ///
    /// # Errors
    /// If the block does not link to the previous one, or this program is too old for what follows it.
    pub fn after(before: Option<&Self>, recorded: &RecordedBlock) -> Result<Self, ContextError> {
        let block = recorded.block();
        let Some(before) = before else {
            let tip = ChainTip::genesis(block)?;
            return Ok(Self {
                governance: Arc::new(Governance::genesis(tip.membership())),
                members: Members::unedited(Arc::clone(tip.membership())),
                tip,
                membership_block: block.clone(),
                results_chain: ExecutionCommitment::genesis().results_chain,
            });
        };
        before.tip.check_parent_link(block.header())?;
        let tip = before.tip.extend(block)?;
        let appended = before.governance.after_append(block, tip.membership());
        let mut governance = appended.map_or_else(|| Arc::clone(&before.governance), Arc::new);
        if governance.level() > Level::HIGHEST {
            return Err(ContextError::UpgradeNeeded(governance.level()));
        }
        for operations in recorded.applied().filter(|operations| before.governance.is_changed_by(operations)) {
            Arc::make_mut(&mut governance).on_applied(operations);
        }
        let is_membership = block.membership().is_some();
        Ok(Self {
            members: before.members.updated(tip.membership(), governance.member_records()),
            tip,
            membership_block: if is_membership { block } else { &before.membership_block }.clone(),
            governance,
            results_chain: recorded.results().link(&before.results_chain),
        })
    }

    /// The last block, with the frontier and the membership after it.
    #[must_use]
    pub const fn tip(&self) -> &ChainTip {
        &self.tip
    }

    /// The height of the last block.
    #[must_use]
    pub const fn height(&self) -> Height {
        self.tip.header().height
    }

    /// The membership block that is in force.
    #[must_use]
    pub const fn membership_block(&self) -> &Block {
        &self.membership_block
    }

    /// The level and the policies that are in force for the next block.
    #[must_use]
    pub fn governance(&self) -> &Governance {
        &self.governance
    }

    /// The members in force for the next block, unless that is a membership block, which has no transactions.
    #[must_use]
    pub const fn members(&self) -> &Members {
        &self.members
    }

    /// The results chain over the recorded outcomes up to the last block.
    #[must_use]
    pub const fn results_chain(&self) -> Hash {
        self.results_chain
    }

    /// A [`ContextRecord`], the [`LinkState`], the namespaces with rules, and the [`ContextFields`] of the members.
    /// Trailing defaults are left out.
    fn record(&self, membership_block: impl Serialize) -> Vec<u8> {
        let policies = self.governance.policies();
        let links = &self.governance.links;
        let record = ContextRecord {
            header: self.tip.header().clone(),
            frontier: self.tip.frontier().clone(),
            membership_block,
            level: self.governance.level(),
            is_upgradable: self.governance.is_upgradable(),
            policies: policies.map(|(name, policy)| (name.clone(), policy)).collect(),
            results_chain: self.results_chain,
        };
        if let Some(members) = self.governance.member_records().context_fields() {
            codec::encode(&(record, links, &self.governance.with_rules, members))
        } else if !self.governance.with_rules.is_empty() {
            codec::encode(&(record, links, &self.governance.with_rules))
        } else if *links == LinkState::default() {
            codec::encode(&record)
        } else {
            codec::encode(&(record, links))
        }
    }

    /// A hash that is equal for two contexts only if they are.
    #[must_use]
    pub fn digest(&self) -> Hash {
        let record = self.record(self.membership_block.hash());
        Hash::of(Context::ChainContext, &[&record])
    }

    /// The bytes with which a segment of an archive stores the context.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.record(ByteBuf::from(self.membership_block.encode()))
    }

    /// Decodes the output of [`Self::encode`]. The result is a claim until its digest has been compared with that of a
    /// context that was derived from the genesis.
    ///
    /// # Errors
    /// If the bytes are malformed or contradict each other. [`DecodeError::Version`] if the chain's level is above
    /// [`Level::HIGHEST`]; [`Self::unimplemented_level`] then says which it is.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if Self::unimplemented_level(bytes).is_some() {
            return Err(DecodeError::Version("upgrade needed: this version does not implement the protocol level"));
        }
        if bytes.len() > MAX_CONTEXT_BYTES {
            return Err(DecodeError::TooLong { length: bytes.len(), cap: MAX_CONTEXT_BYTES });
        }
        let (record, rest): (ContextRecord<ByteBuf>, _) = codec::decode_prefix(bytes)?;
        let (links, names, records) = decode_appended_fields(rest)?;
        if record.level < Level::OWN_MEMBERS && records != MemberRecords::default() {
            return Err(DecodeError::NotCanonical);
        }
        let membership_block = Block::decode(&record.membership_block).map_err(|_| DecodeError::Malformed)?;
        let hash = record.header.hash();
        let tip = ChainTip::restore(record.header, hash, record.frontier, &membership_block);
        let governance = Governance::restore(record.level, record.is_upgradable, &record.policies);
        let mut governance = governance.with_member_records(Arc::new(records));
        governance.links = links;
        governance.with_rules = names;
        let listed = record.policies.iter().map(|(namespace, policy)| (namespace, *policy));
        if !governance.policies().eq(listed) {
            return Err(DecodeError::NotCanonical);
        }
        let tip = tip.map_err(|_| DecodeError::Malformed)?;
        Ok(Self {
            members: Members::new(Arc::clone(tip.membership()), Arc::clone(governance.member_records())),
            tip,
            membership_block,
            governance: Arc::new(governance),
            results_chain: record.results_chain,
        })
    }

    /// The level of an encoded context, if that is above [`Level::HIGHEST`]. Such bytes are not damaged: they need a
    /// later version of the program.
    #[must_use]
    pub fn unimplemented_level(bytes: &[u8]) -> Option<Level> {
        // A later level may have further policies and fields, so nothing after the level is decoded.
        let ((.., level), _) = codec::decode_prefix::<(Header, Frontier, ByteBuf, Level)>(bytes).ok()?;
        (level > Level::HIGHEST).then_some(level)
    }
}

/// The fields after a [`ContextRecord`]. The last one that is present must not have its default value.
fn decode_appended_fields(bytes: &[u8]) -> Result<(LinkState, BTreeSet<Namespace>, MemberRecords), DecodeError> {
    if bytes.is_empty() {
        return Ok(Default::default());
    }
    let (links, rest): (LinkState, _) = codec::decode_prefix(bytes)?;
    if rest.is_empty() && links != LinkState::default() {
        return Ok((links, BTreeSet::new(), MemberRecords::default()));
    }
    let (with_rules, rest): (BTreeSet<Namespace>, _) = codec::decode_prefix(rest)?;
    if rest.is_empty() && !with_rules.is_empty() {
        return Ok((links, with_rules, MemberRecords::default()));
    }
    let members: ContextFields = codec::decode(rest, MAX_CONTEXT_BYTES)?;
    Ok((links, with_rules, MemberRecords::from_context_fields(members)?))
}
