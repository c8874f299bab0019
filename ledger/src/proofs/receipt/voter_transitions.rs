//! Light-client verification of voter set transitions.
//!
//! A later voter set is trusted once a majority of the currently trusted voters has signed a header under it, because
//! at least one honest signer then validated every block in between. Such a step cannot skip a forced recovery, which
//! rests only on the organisations' approvals. A recovery block is instead checked by the block validity rules, and
//! reported to the caller.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term};
use quipu_crypto::key::PublicKey;
use quipu_crypto::merkle;

use super::certified_header::DecodedHeader;
use super::{
    CertifiedHeader, MembershipAnchor, MembershipBlockProof, ReceiptError, Signer, TrustedCheckpoint, VoterSetProof,
    VoterSetTransition,
};
use crate::chain::block::{Block, BlockKind, Header, Items};
use crate::chain::certificate::{self, Certificate};
use crate::chain::membership::MembershipRecord;
use crate::chain::quorum;
use crate::chain::quorum::{QuorumError, QuorumRule};
use crate::chain::recovery::{RECOVERY_TERM_JUMP, RecoverySummary};
use crate::chain::rules::{BlockValidationError, ChainTip};
use crate::chain::vote::SignatureEntry;
use crate::chain::voter_set::{Voter, VoterSet};

/// What determines the quorum rule by which a verifier checks a header's certificate.
#[derive(Clone, Copy)]
pub(crate) enum RuleSource {
    /// The genesis has this rule, and a header whose version has another is invalid.
    Genesis(QuorumRule),
    /// The header's version, because the verifier has no genesis. A forger gains nothing from a false version: each
    /// rule has its own hash context, and honest voters sign only under that of their chain.
    Header,
    /// Nothing: every header needs a majority under Raft's hash context, whatever its version.
    AlwaysMajority,
}

/// The voter set that a verifier currently trusts, and the membership blocks that led to it.
pub(crate) struct TrustedVoters {
    network: NetworkId,
    rule_source: RuleSource,
    in_force: BlockId,
    /// The last term that a quorum or the organisations vouched for. A jump of [`RECOVERY_TERM_JUMP`] from it indicates
    /// a forced recovery. An uncertified `Joint` block does not update it, because only its proposer signed that block
    /// and could have chosen any term.
    term: Term,
    voter_set: VoterSet,
    /// Whether the membership block is known to be committed. A forced recovery can abandon an uncommitted `Joint`
    /// block, so until then the next step also needs a majority of the outgoing voters.
    committed: bool,
    /// The complete membership block, if the verifier has it.
    block: Option<Block>,
    proven_blocks: Vec<BlockId>,
    recoveries: Vec<RecoverySummary>,
}

impl TrustedVoters {
    /// Starts with the genesis voters.
    pub(crate) fn from_genesis(genesis: Block) -> Self {
        Self {
            network: genesis.header().network,
            rule_source: RuleSource::Genesis(QuorumRule::of(genesis.header().version)),
            in_force: genesis.id(),
            term: genesis.header().term,
            voter_set: genesis.electorate(),
            committed: true,
            proven_blocks: vec![genesis.id()],
            recoveries: Vec::new(),
            block: Some(genesis),
        }
    }

    /// Starts with the voters of a committed membership block.
    pub(crate) fn from_voter_set(
        network: NetworkId,
        in_force: BlockId,
        voter_set: VoterSet,
        rule_source: RuleSource,
    ) -> Self {
        Self {
            network,
            rule_source,
            in_force,
            term: in_force.term,
            voter_set,
            committed: true,
            block: None,
            proven_blocks: vec![in_force],
            recoveries: Vec::new(),
        }
    }

    /// Starts with the voters in force at a checkpoint, which must be the block in `trust`.
    pub(super) fn from_checkpoint(
        checkpoint: &TrustedCheckpoint,
        genesis: &Block,
        trust: Option<(Height, Hash)>,
    ) -> Result<Self, ReceiptError> {
        let mut voters = Self::from_genesis(genesis.clone());
        if let Some(voter_proof) = &checkpoint.roll {
            let (block, voter_set) = voter_proof.verify(&checkpoint.footing)?;
            // Reject a claimed genesis voter set. No Merkle path is required for block 0, so it could list any keys.
            if block.height == Height::ZERO {
                return Err(ReceiptError::WrongVoters(block.height));
            }
            voters.advance_to(block, voter_set);
        }
        let trusted = voters.verify_anchor(&checkpoint.footing)?.id;
        if trust != Some((trusted.height, trusted.hash)) {
            return Err(ReceiptError::NeedsTrust(trusted));
        }
        voters.proven_blocks.push(trusted);
        Ok(voters)
    }

    /// Verifies one transition and returns the voters after it.
    pub(crate) fn apply_transition(self, step: &VoterSetTransition) -> Result<Self, ReceiptError> {
        match step {
            VoterSetTransition::Signed(certified) => Ok(self.verify_certified_header(certified)?.0),
            VoterSetTransition::Ruled(change) => self.apply_membership_block(change),
        }
    }

    /// Verifies a certified header, and returns it with the voters in force there, which may be later ones.
    pub(crate) fn verify_certified_header(
        mut self,
        certified: &CertifiedHeader,
    ) -> Result<(Self, DecodedHeader), ReceiptError> {
        let CertifiedHeader { footing: anchor, certificate, roll: voter_proof } = certified;
        if let Some(voter_proof) = voter_proof {
            let (block, later) = voter_proof.verify(anchor)?;
            if block != self.in_force {
                self.check_reachable(block)?;
                check_voter_overlap(&self.voter_set, self.committed, &later, certificate).map_err(|error| {
                    let height = certificate.height;
                    ReceiptError::Strangers { height, fault: error }
                })?;
                self.advance_to(block, later);
            }
        }
        let decoded = self.verify_certificate(anchor, certificate)?;
        Ok((self, decoded))
    }

    /// Checks that a single step can reach this membership block: it must be a later one, and its term must show that
    /// no forced recovery lies in between.
    fn check_reachable(&self, later: BlockId) -> Result<(), ReceiptError> {
        if later.height > self.in_force.height && later.term < self.term.plus(RECOVERY_TERM_JUMP) {
            Ok(())
        } else {
            Err(ReceiptError::TooFar(later.height))
        }
    }

    fn advance_to(&mut self, in_force: BlockId, voter_set: VoterSet) {
        self.in_force = in_force;
        self.term = in_force.term;
        self.voter_set = voter_set;
        self.committed = true;
        self.block = None;
        self.proven_blocks.push(in_force);
    }

    /// Advances to the next membership block after checking it by the block validity rules.
    fn apply_membership_block(mut self, proof: &MembershipBlockProof) -> Result<Self, ReceiptError> {
        let parent = DecodedHeader::decode(&proof.parent)?;
        let block = Block::decode(&proof.block).map_err(ReceiptError::Block)?;
        let height = block.header().height;
        let rule_error = |error: BlockValidationError| ReceiptError::Change { height, fault: Box::new(error) };
        let Items::Membership(record) = &block.body().items else {
            return Err(rule_error(BlockValidationError::NoMembership(height)));
        };
        self.rule_for(block.header())?;
        let before = self.membership_block(proof)?;
        let tip = ChainTip::restore(parent.header, parent.id.hash, proof.frontier.clone(), &before);
        // Check certificates below instead: the rules would accept any header supplied as an ancestor.
        tip.and_then(|tip| tip.check_stored(&block)).map_err(rule_error)?;
        match (record.as_ref(), &proof.certified) {
            (MembershipRecord::Final { certificate, .. }, Some(certified)) if certificate.height < height => {
                self.term = self.verify_certificate(certified, certificate)?.id.term;
            }
            (MembershipRecord::Joint { .. }, None) => {}
            (MembershipRecord::Recovery { .. }, None) => self.term = block.header().term,
            _ => return Err(ReceiptError::NotDecided(height)),
        }
        self.in_force = block.id();
        self.voter_set = block.electorate();
        self.committed = self.voter_set.outgoing.is_empty();
        self.proven_blocks.push(block.id());
        self.recoveries.extend(RecoverySummary::of(&block));
        self.block = Some(block);
        Ok(self)
    }

    /// The complete membership block in force. `proof` must include it if and only if the verifier lacks it.
    fn membership_block(&self, proof: &MembershipBlockProof) -> Result<Block, ReceiptError> {
        let not_decided = || ReceiptError::NotDecided(self.in_force.height);
        match (&self.block, &proof.before) {
            (Some(block), None) => Ok(block.clone()),
            (None, Some(bytes)) => {
                let block = Block::decode(bytes).map_err(ReceiptError::Block)?;
                // The receipt supplies the trusted membership block, which is checked by its hash alone. The hash does
                // not cover the proposer's signature, so a signature would be bytes that anyone could change, and is
                // forbidden.
                let is_in_force = block.id() == self.in_force && block.signature().is_none();
                is_in_force.then_some(block).ok_or_else(not_decided)
            }
            _ => Err(not_decided()),
        }
    }

    /// Verifies a header's certificate against exactly this voter set.
    fn verify_certificate(
        &self,
        anchor: &MembershipAnchor,
        certificate: &Certificate,
    ) -> Result<DecodedHeader, ReceiptError> {
        let decoded = self.verify_anchor(anchor)?;
        let height = decoded.id.height;
        let rule = self.rule_for(&decoded.header)?;
        certificate::verify_under(rule, certificate, &decoded.header, &self.voter_set, false)
            .map_err(|error| ReceiptError::Certificate { height, fault: error })?;
        Ok(decoded)
    }

    /// The rule for a certificate of `header`. Fails if the genesis rules out the header's version.
    fn rule_for(&self, header: &Header) -> Result<QuorumRule, ReceiptError> {
        let claimed = QuorumRule::of(header.version);
        match self.rule_source {
            RuleSource::Genesis(rule) if rule != claimed => Err(ReceiptError::WrongFormat(header.height)),
            RuleSource::Genesis(_) | RuleSource::Header => Ok(claimed),
            RuleSource::AlwaysMajority => Ok(QuorumRule::Majority),
        }
    }

    /// Decodes the header and checks that it commits to the trusted membership block.
    fn verify_anchor(&self, anchor: &MembershipAnchor) -> Result<DecodedHeader, ReceiptError> {
        let decoded = DecodedHeader::decode(&anchor.header)?;
        if decoded.header.network != self.network {
            return Err(ReceiptError::WrongNetwork);
        }
        if decoded.header.membership != self.in_force.height {
            return Err(ReceiptError::AnotherMembership {
                height: decoded.id.height,
                in_force: decoded.header.membership,
            });
        }
        match self.in_force.height {
            // All chains of a network share the genesis block, so it needs no path.
            Height::ZERO if anchor.path.is_empty() => {}
            _ => decoded.check_ancestor(self.in_force, &anchor.path)?,
        }
        Ok(decoded)
    }

    /// The signers of a certificate that has been verified.
    pub(super) fn signers(&self, certificate: &Certificate) -> Vec<Signer> {
        let signer = |entry: &SignatureEntry| self.voter_set.signer(entry).map(Signer::from_voter);
        certificate.signatures.iter().filter_map(signer).collect()
    }

    /// The keys and names of the voter in `slot`. There are two keys during a key rotation.
    pub(crate) fn keys(&self, slot: Slot) -> Vec<(PublicKey, Signer)> {
        let voters = self.voter_set.in_slot(slot);
        voters.map(|voter| (voter.key, Signer::from_voter(voter))).collect()
    }

    /// The membership block in force.
    pub(super) fn in_force(&self) -> BlockId {
        self.in_force
    }

    /// The genesis block, the trusted checkpoint if any, and every membership block verified so far.
    pub(super) fn proven_blocks(&self) -> &[BlockId] {
        &self.proven_blocks
    }

    /// The membership block in force, and its voters.
    pub(crate) fn into_voter_set(self) -> (BlockId, VoterSet) {
        (self.in_force, self.voter_set)
    }

    pub(super) fn into_recoveries(self) -> Vec<RecoverySummary> {
        self.recoveries
    }
}

impl VoterSetProof {
    /// Checks that the membership block commits to this voter set, and returns both.
    fn verify(&self, anchor: &MembershipAnchor) -> Result<(BlockId, VoterSet), ReceiptError> {
        let header = self.header.as_ref().map_or(anchor.header.as_slice(), |header| header);
        let DecodedHeader { id, header } = DecodedHeader::decode(header)?;
        let root = merkle::bind(Context::BodyRoot, 1, self.electorate.root_with(self.record));
        if (header.kind, header.item_count, header.body_root) == (BlockKind::Membership, 1, root) {
            Ok((id, self.electorate.clone()))
        } else {
            Err(ReceiptError::WrongVoters(id.height))
        }
    }
}

/// Checks that a majority of the `trusted` voters signed a certificate made under the `later` voters. Unless their
/// membership block is `committed`, a majority of its outgoing voters must have signed too. Voters are matched by key,
/// not by slot, so a voter that has rotated its key does not count. Does not verify the signatures.
///
/// A majority suffices on a BFT chain too, because it includes an honest voter.
pub(crate) fn check_voter_overlap(
    trusted: &VoterSet,
    committed: bool,
    later: &VoterSet,
    certificate: &Certificate,
) -> Result<(), QuorumError> {
    let signers = certificate.signatures.iter().filter_map(|entry| later.signer(entry));
    let keys: Vec<PublicKey> = signers.map(|signer| signer.key).collect();
    let signed = |voter: &Voter| keys.contains(&voter.key);
    quorum::require_majority(&trusted.voters, signed)?;
    if committed || trusted.outgoing.is_empty() {
        return Ok(());
    }
    quorum::require_majority(&trusted.outgoing, signed)
}
