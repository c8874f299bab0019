//! Block validity rules, which a follower checks before it accepts a block.
//!
//! A [`ChainTip`] represents a valid chain and checks whether a block may extend it. The rules depend only on the
//! chain, not on a clock or the state, so all nodes and auditors reach the same result. All special cases for block 0
//! are in [`ChainTip::genesis`]. Transaction signatures are checked separately, by [`signatures`].

mod error;
mod headers;
mod reconfiguration;
mod recovery;
pub mod signatures;

use std::sync::Arc;

pub use error::BlockValidationError;
pub use headers::{ProposerSignatures, check_proposer};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_crypto::merkle::{self, Frontier};
pub(crate) use reconfiguration::check_approvals;
use reconfiguration::check_membership_of;
pub use reconfiguration::{MembershipError, check_membership};
pub use recovery::RecoveryBlockError;

use crate::chain::block::{Block, BlockError, BlockKind, Body, ExecutionCommitment, Header, Items};
use crate::chain::certificate::{self, Certificate};
use crate::chain::membership::{Membership, MembershipRecord};
use crate::chain::quorum::QuorumRule;
use crate::chain::vote::{EngineId, SignatureEntry, VoteStatement};
#[doc(hidden)]
pub use crate::compat::in_rules::*;
use crate::encoding::limits::{MAX_BLOCK_BYTES, MAX_BLOCK_TRANSACTIONS};

/// The membership block in force, reduced to what is needed to validate later blocks.
#[derive(Debug)]
struct ActiveMembership {
    height: Height,
    hash: Hash,
    membership: Arc<Membership>,
    /// The change in progress, if this is a `Joint` block.
    pending_change: Option<PendingMembershipChange>,
    /// Whether the block's term has an elected leader. False for the genesis block and for a forced recovery.
    has_leader: bool,
}

/// A membership change whose `Final` block is still to come.
#[derive(Debug)]
struct PendingMembershipChange {
    /// The hash of the change request.
    request: Hash,
    membership: Arc<Membership>,
}

impl ActiveMembership {
    fn from_block(block: &Block) -> Result<Self, BlockValidationError> {
        let Items::Membership(record) = &block.body().items else {
            return Err(BlockValidationError::NoMembership(block.header().height));
        };
        let pending_change = match record.as_ref() {
            MembershipRecord::Joint { request, .. } => Some(PendingMembershipChange {
                request: request.request.hash(),
                membership: Arc::new(request.request.membership.clone()),
            }),
            MembershipRecord::Genesis(_) | MembershipRecord::Final { .. } | MembershipRecord::Recovery { .. } => None,
        };
        Ok(Self {
            has_leader: block.header().height > Height::ZERO && block.recovery().is_none(),
            height: block.header().height,
            hash: block.hash(),
            membership: Arc::new(record.membership().clone()),
            pending_change,
        })
    }
}

/// The last block of a valid chain, with the context needed to validate the next block. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ChainTip {
    header: Header,
    hash: Hash,
    /// The Merkle frontier over the [`chain_leaf`] of every block up to and including the tip.
    frontier: Frontier,
    in_force: Arc<ActiveMembership>,
}

/// Access to a chain's earlier blocks. Only one rule needs it: a block's certificate must be for an ancestor.
pub trait Ancestors {
    /// The hash and header of this chain's block at `height`, if available.
    fn header(&self, height: Height) -> Option<(Hash, Header)>;
    /// The membership in this chain's membership block at `height`, if available.
    fn membership(&self, height: Height) -> Option<Arc<Membership>>;
    /// Whether the caller has already verified exactly this commit certificate, signatures included. The rules then
    /// skip the verification of its signatures, and check everything else.
    fn is_verified(&self, _certificate: &Certificate) -> bool {
        false
    }
}

/// An empty [`Ancestors`], which suffices if a block has no certificate or certifies its parent.
pub struct NoAncestors;

impl Ancestors for NoAncestors {
    fn header(&self, _: Height) -> Option<(Hash, Header)> {
        None
    }

    fn membership(&self, _: Height) -> Option<Arc<Membership>> {
        None
    }
}

/// The Merkle leaf of a block in the tree under `chain_root`.
#[must_use]
pub fn chain_leaf(hash: &Hash) -> Hash {
    merkle::leaf(Context::ChainLeaf, hash.as_bytes())
}

/// The `chain_root` of the block that follows the blocks in `frontier`.
#[must_use]
pub fn chain_root(frontier: &Frontier) -> Hash {
    merkle::bind(Context::ChainRoot, frontier.count(), frontier.root())
}

/// Signs `header` and combines it with `body` into a block.
///
/// # Errors
/// [`BlockError`] if `body` does not match `header`.
pub fn seal(header: Header, body: Body, key: &SecretKey) -> Result<Block, BlockError> {
    let signature = key.sign(&header.hash());
    Block::new(header, Some(signature), body)
}

impl ChainTip {
    /// Validates a genesis block and starts a chain. The caller must check that it is the expected network's block.
    ///
    /// # Errors
    /// The first rule that the block breaks.
    pub fn genesis(block: &Block) -> Result<Self, BlockValidationError> {
        let header = block.header();
        let Items::Membership(record) = &block.body().items else {
            return Err(BlockValidationError::WrongGenesis("kind"));
        };
        let MembershipRecord::Genesis(membership) = record.as_ref() else {
            return Err(BlockValidationError::WrongGenesis("membership record"));
        };
        let expected = Header {
            version: header.version,
            network: header.network,
            height: Height::ZERO,
            term: Term::ZERO,
            previous: Hash::ZERO,
            kind: BlockKind::Membership,
            body_root: header.body_root,
            item_count: 1,
            membership: Height::ZERO,
            time: header.time,
            proposer: Slot::ZERO,
            executed: ExecutionCommitment::genesis(),
            certificate: Hash::ZERO,
            chain_root: chain_root(&Frontier::new()),
        };
        if let Some(field) = first_difference(header, &expected) {
            return Err(BlockValidationError::WrongGenesis(field));
        }
        if block.signature().is_some() {
            return Err(BlockValidationError::WrongGenesis("signature"));
        }
        check_membership_of(header, None, membership)?;
        if !membership.outgoing.is_empty() {
            return Err(BlockValidationError::WrongGenesis("outgoing voters"));
        }
        let mut frontier = Frontier::new();
        frontier.push(chain_leaf(&block.hash()));
        Ok(Self {
            header: header.clone(),
            hash: block.hash(),
            frontier,
            in_force: Arc::new(ActiveMembership::from_block(block)?),
        })
    }

    /// Rebuilds the tip of an already validated chain. `frontier` must cover all blocks up to and including the tip,
    /// and `in_force` must be the block at height `header.membership`.
    ///
    /// # Errors
    /// If the arguments are inconsistent.
    pub fn restore(
        header: Header,
        hash: Hash,
        frontier: Frontier,
        in_force: &Block,
    ) -> Result<Self, BlockValidationError> {
        if in_force.header().height != header.membership {
            return Err(BlockValidationError::NoMembership(header.membership));
        }
        if frontier.count() != header.height.next().get() {
            return Err(BlockValidationError::WrongChainRoot);
        }
        Ok(Self { header, hash, frontier, in_force: Arc::new(ActiveMembership::from_block(in_force)?) })
    }

    /// The last block's height, term and hash.
    #[must_use]
    pub fn id(&self) -> BlockId {
        BlockId { height: self.header.height, term: self.header.term, hash: self.hash }
    }

    /// The last block's header.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// The network that the chain belongs to.
    #[must_use]
    pub const fn network(&self) -> NetworkId {
        self.header.network
    }

    /// The Merkle frontier over the [`chain_leaf`] of every block up to and including the tip.
    #[must_use]
    pub const fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// The membership in force for the next block.
    #[must_use]
    pub fn membership(&self) -> &Arc<Membership> {
        &self.in_force.membership
    }

    /// Height of the membership block in force.
    #[must_use]
    pub fn membership_height(&self) -> Height {
        self.in_force.height
    }

    /// Builds the header of the next block for a proposer. The block's kind follows from `body`.
    #[must_use]
    pub fn next(&self, term: Term, time: TimeMs, proposer: Slot, executed: ExecutionCommitment, body: &Body) -> Header {
        let height = self.header.height.next();
        let kind = body.items.kind();
        Header {
            version: self.header.version,
            network: self.header.network,
            height,
            term,
            previous: self.hash,
            kind,
            body_root: body.root(),
            item_count: body.items.count(),
            membership: self.membership_height_for(kind, height),
            time,
            proposer,
            executed,
            certificate: body.certificate.as_ref().map_or(Hash::ZERO, Certificate::digest),
            chain_root: chain_root(&self.frontier),
        }
    }

    /// Validates `block` as the next block and returns the new tip. Transaction signatures are left to
    /// [`signatures::check`]. If the block may certify a block older than its parent, use
    /// [`Self::check_with_ancestors`].
    ///
    /// # Errors
    /// The first rule that the block breaks.
    pub fn check(&self, block: &Block) -> Result<Self, BlockValidationError> {
        self.check_with_ancestors(block, &NoAncestors)
    }

    /// Like [`Self::check`], with access to earlier blocks for validating a certificate.
    ///
    /// # Errors
    /// The first rule that the block breaks.
    pub fn check_with_ancestors(&self, block: &Block, ancestors: &dyn Ancestors) -> Result<Self, BlockValidationError> {
        self.check_and_extend(block, Some(ancestors))
    }

    /// Like [`Self::check`], but does not verify certificates, so it needs no earlier blocks. Use it for a block that
    /// was fully validated before it was stored.
    ///
    /// # Errors
    /// The first rule that the block breaks.
    pub fn check_stored(&self, block: &Block) -> Result<Self, BlockValidationError> {
        self.check_and_extend(block, None)
    }

    /// Like [`Self::check_with_ancestors`], but skips the proposer's signature. The caller must verify that under this
    /// tip's membership, typically in a batch with [`ProposerSignatures`].
    ///
    /// # Errors
    /// The first rule that the block breaks.
    pub fn check_except_signature(
        &self,
        block: &Block,
        ancestors: &dyn Ancestors,
    ) -> Result<Self, BlockValidationError> {
        self.check_rules(block, Some(ancestors))?;
        self.extend(block)
    }

    fn check_and_extend(&self, block: &Block, ancestors: Option<&dyn Ancestors>) -> Result<Self, BlockValidationError> {
        self.check_rules(block, ancestors)?;
        check_proposer(&self.in_force.membership, block)?;
        self.extend(block)
    }

    /// Checks every rule except the proposer's signature.
    fn check_rules(&self, block: &Block, ancestors: Option<&dyn Ancestors>) -> Result<(), BlockValidationError> {
        let header = block.header();
        self.check_parent_link(header)?;
        self.check_term(header, block.recovery().is_some())?;
        self.check_executed(header)?;
        if header.membership != self.membership_height_for(header.kind, header.height) {
            return Err(BlockValidationError::WrongMembershipHeight(header.membership));
        }
        if block.size() > MAX_BLOCK_BYTES {
            return Err(BlockValidationError::TooLarge(block.size()));
        }
        if let Some(certificate) = &block.body().certificate {
            self.check_certificate(certificate, ancestors)?;
        }
        match &block.body().items {
            Items::Votes(votes) => self.check_votes(header, votes)?,
            Items::Transactions(transactions) => {
                if transactions.len() > MAX_BLOCK_TRANSACTIONS {
                    return Err(BlockValidationError::TooManyTransactions(transactions.len()));
                }
                let latest = self.in_force.membership.parameters.latest_expiry(header.time);
                if let Some(too_late) = transactions.iter().find(|tx| tx.body().expires_at > latest) {
                    return Err(BlockValidationError::ExpiryBeyondMemory(too_late.body().expires_at));
                }
            }
            Items::Membership(record) => self.check_change(block, record, ancestors)?,
        }
        Ok(())
    }

    pub(crate) fn check_parent_link(&self, header: &Header) -> Result<(), BlockValidationError> {
        if header.version != self.header.version {
            return Err(BlockValidationError::WrongVersion(header.version));
        }
        if header.network != self.header.network {
            return Err(BlockValidationError::WrongNetwork(header.network));
        }
        if header.height != self.header.height.next() {
            return Err(BlockValidationError::WrongHeight {
                found: header.height,
                expected: self.header.height.next(),
            });
        }
        if header.previous != self.hash {
            return Err(BlockValidationError::WrongPrevious { found: header.previous, expected: self.hash });
        }
        if header.time < self.header.time {
            return Err(BlockValidationError::TimeFalls { found: header.time, parent: self.header.time });
        }
        if header.chain_root != chain_root(&self.frontier) {
            return Err(BlockValidationError::WrongChainRoot);
        }
        Ok(())
    }

    /// A term starts with an opening block, and all its blocks have the same proposer. The term of a forced recovery
    /// contains only the recovery block.
    fn check_term(&self, header: &Header, is_recovery: bool) -> Result<(), BlockValidationError> {
        let parent = &self.header;
        if header.term < parent.term {
            return Err(BlockValidationError::TermFalls { found: header.term, parent: parent.term });
        }
        if header.kind == BlockKind::Opening || is_recovery {
            if header.term == parent.term {
                return Err(BlockValidationError::TermOpenedTwice(header.term));
            }
            return Ok(());
        }
        let has_leader = self.in_force.has_leader || self.in_force.height < parent.height;
        if header.term != parent.term || !has_leader {
            return Err(BlockValidationError::TermNotOpened(header.term));
        }
        if header.proposer != parent.proposer {
            return Err(BlockValidationError::NotTheLeader { found: header.proposer, leader: parent.proposer });
        }
        Ok(())
    }

    fn check_executed(&self, header: &Header) -> Result<(), BlockValidationError> {
        let executed = &header.executed;
        let parent = &self.header.executed;
        if executed.height >= header.height {
            return Err(BlockValidationError::ExecutedAhead(executed.height));
        }
        if executed.height < parent.height {
            return Err(BlockValidationError::ExecutedFalls { found: executed.height, parent: parent.height });
        }
        if executed.height == parent.height && executed != parent {
            return Err(BlockValidationError::ExecutedChanged(executed.height));
        }
        Ok(())
    }

    fn check_votes(&self, header: &Header, votes: &[SignatureEntry]) -> Result<(), BlockValidationError> {
        if !votes.iter().any(|vote| vote.slot == header.proposer) {
            return Err(BlockValidationError::NoOwnVote(header.proposer));
        }
        let statement = |voter| {
            let statement = VoteStatement {
                network: self.header.network,
                engine: EngineId::Raft,
                term: header.term,
                candidate: header.proposer,
                voter,
                last: self.id(),
            };
            statement.hash()
        };
        QuorumRule::of(header.version)
            .check(&self.in_force.membership.electorate(), votes, &statement, false)
            .map_err(BlockValidationError::Votes)
    }

    fn check_certificate(
        &self,
        certificate: &Certificate,
        ancestors: Option<&dyn Ancestors>,
    ) -> Result<(), BlockValidationError> {
        let Some(ancestors) = ancestors else { return Ok(()) };
        let unknown = BlockValidationError::CertificateOfStranger(certificate.height);
        let (hash, header) = if certificate.height == self.header.height {
            (self.hash, self.header.clone())
        } else {
            ancestors.header(certificate.height).ok_or(unknown.clone())?
        };
        if certificate.hash != hash {
            return Err(unknown);
        }
        let membership = if header.membership == self.in_force.height {
            Arc::clone(&self.in_force.membership)
        } else {
            ancestors.membership(header.membership).ok_or(unknown)?
        };
        let verified = ancestors.is_verified(certificate);
        certificate::verify_with_voter_set(certificate, &header, &membership.electorate(), verified)
            .map_err(BlockValidationError::Certificate)
    }

    /// Returns the tip after `block` without validating it, for a block that was built locally or validated earlier.
    ///
    /// # Errors
    /// If a membership block contains no membership record.
    pub fn extend(&self, block: &Block) -> Result<Self, BlockValidationError> {
        let in_force = if block.header().kind == BlockKind::Membership {
            Arc::new(ActiveMembership::from_block(block)?)
        } else {
            Arc::clone(&self.in_force)
        };
        Ok(self.with_appended(block.header(), block.hash(), in_force))
    }

    fn with_appended(&self, header: &Header, hash: Hash, in_force: Arc<ActiveMembership>) -> Self {
        let mut frontier = self.frontier.clone();
        frontier.push(chain_leaf(&hash));
        let header = header.clone();
        Self { header, hash, frontier, in_force }
    }

    fn membership_height_for(&self, kind: BlockKind, height: Height) -> Height {
        if kind == BlockKind::Membership { height } else { self.in_force.height }
    }
}

/// The name of the first field in which two headers differ.
fn first_difference(found: &Header, expected: &Header) -> Option<&'static str> {
    let fields = [
        ("version", found.version == expected.version),
        ("network", found.network == expected.network),
        ("height", found.height == expected.height),
        ("term", found.term == expected.term),
        ("previous", found.previous == expected.previous),
        ("kind", found.kind == expected.kind),
        ("body_root", found.body_root == expected.body_root),
        ("item_count", found.item_count == expected.item_count),
        ("membership", found.membership == expected.membership),
        ("time", found.time == expected.time),
        ("proposer", found.proposer == expected.proposer),
        ("executed", found.executed == expected.executed),
        ("certificate", found.certificate == expected.certificate),
        ("chain_root", found.chain_root == expected.chain_root),
    ];
    fields.iter().find(|(_, equal)| !equal).map(|(name, _)| *name)
}
