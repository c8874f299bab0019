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
use crate::block::{Block, BlockKind, Items};
use crate::certificate::{self, Certificate};
use crate::membership::MembershipRecord;
use crate::quorum;
use crate::quorum::QuorumError;
use crate::recovery::{RECOVERY_TERM_JUMP, RecoverySummary};
use crate::rules::{BlockValidationError, ChainTip};
use crate::vote::SignatureEntry;
use crate::voter_set::{Voter, VoterSet};

/// The voter set that a verifier currently trusts, and the membership blocks that led to it.
pub(crate) struct TrustedVoters {
    network: NetworkId,
    in_force: BlockId,
    /// The last term that a quorum or the organisations vouched for. A jump of [`RECOVERY_TERM_JUMP`] from it indicates
    /// a forced recovery. An uncertified `Joint` block does not update it, because only its proposer signed that block
    /// and could have chosen any term.
    term: Term,
    electorate: VoterSet,
    /// Whether the membership block is known to be committed. A forced recovery can abandon an uncommitted `Joint`
    /// block, so until then the next step also needs a majority of the outgoing voters.
    committed: bool,
    /// The complete membership block, if the verifier has it.
    block: Option<Block>,
    passed: Vec<BlockId>,
    recoveries: Vec<RecoverySummary>,
}

impl TrustedVoters {
    /// Starts with the genesis voters.
    pub(crate) fn from_genesis(genesis: Block) -> Self {
        Self {
            network: genesis.header().network,
            in_force: genesis.id(),
            term: genesis.header().term,
            electorate: genesis.electorate(),
            committed: true,
            passed: vec![genesis.id()],
            recoveries: Vec::new(),
            block: Some(genesis),
        }
    }

    /// Starts with the voters in force at a checkpoint, which must be the block in `trust`.
    pub(super) fn from_checkpoint(
        since: &TrustedCheckpoint,
        genesis: &Block,
        trust: Option<(Height, Hash)>,
    ) -> Result<Self, ReceiptError> {
        let mut voters = Self::from_genesis(genesis.clone());
        if let Some(roll) = &since.roll {
            let (block, electorate) = roll.verify(&since.footing)?;
            // Reject a claimed genesis voter set. No Merkle path is required for block 0, so it could list any keys.
            if block.height == Height::ZERO {
                return Err(ReceiptError::WrongVoters(block.height));
            }
            voters.advance_to(block, electorate);
        }
        let trusted = voters.verify_anchor(&since.footing)?.id;
        if trust != Some((trusted.height, trusted.hash)) {
            return Err(ReceiptError::NeedsTrust(trusted));
        }
        voters.passed.push(trusted);
        Ok(voters)
    }

    /// Verifies one transition and returns the voters after it.
    pub(crate) fn apply_transition(self, step: &VoterSetTransition) -> Result<Self, ReceiptError> {
        match step {
            VoterSetTransition::Signed(attested) => Ok(self.verify_certified_header(attested)?.0),
            VoterSetTransition::Ruled(change) => self.apply_membership_block(change),
        }
    }

    /// Verifies a certified header, and returns it with the voters in force there, which may be later ones.
    pub(crate) fn verify_certified_header(
        mut self,
        attested: &CertifiedHeader,
    ) -> Result<(Self, DecodedHeader), ReceiptError> {
        let CertifiedHeader {
            footing,
            certificate,
            roll,
        } = attested;
        if let Some(roll) = roll {
            let (block, later) = roll.verify(footing)?;
            if block != self.in_force {
                self.check_reachable(block)?;
                check_voter_overlap(&self.electorate, self.committed, &later, certificate).map_err(|fault| {
                    let height = certificate.height;
                    ReceiptError::Strangers { height, fault }
                })?;
                self.advance_to(block, later);
            }
        }
        let named = self.verify_certificate(footing, certificate)?;
        Ok((self, named))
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

    fn advance_to(&mut self, in_force: BlockId, electorate: VoterSet) {
        (self.in_force, self.term) = (in_force, in_force.term);
        self.electorate = electorate;
        (self.committed, self.block) = (true, None);
        self.passed.push(in_force);
    }

    /// Advances to the next membership block after checking it by the block validity rules.
    fn apply_membership_block(mut self, change: &MembershipBlockProof) -> Result<Self, ReceiptError> {
        let parent = DecodedHeader::decode(&change.parent)?;
        let block = Block::decode(&change.block).map_err(ReceiptError::Block)?;
        let height = block.header().height;
        let rule = |fault: BlockValidationError| ReceiptError::Change {
            height,
            fault: Box::new(fault),
        };
        let Items::Membership(record) = &block.body().items else {
            return Err(rule(BlockValidationError::NoMembership(height)));
        };
        let before = self.membership_block(change)?;
        let tip = ChainTip::restore(parent.header, parent.id.hash, change.frontier.clone(), &before);
        // Check certificates below instead: the rules would accept any header supplied as an ancestor.
        tip.and_then(|tip| tip.check_stored(&block)).map_err(rule)?;
        match (record.as_ref(), &change.certified) {
            (MembershipRecord::Final { certificate, .. }, Some(certified)) if certificate.height < height => {
                self.term = self.verify_certificate(certified, certificate)?.id.term;
            }
            (MembershipRecord::Joint { .. }, None) => {}
            (MembershipRecord::Recovery { .. }, None) => self.term = block.header().term,
            _ => return Err(ReceiptError::NotDecided(height)),
        }
        self.in_force = block.id();
        self.electorate = block.electorate();
        self.committed = self.electorate.outgoing.is_empty();
        self.passed.push(block.id());
        self.recoveries.extend(RecoverySummary::of(&block));
        self.block = Some(block);
        Ok(self)
    }

    /// The complete membership block in force. `change` must include it if and only if the verifier lacks it.
    fn membership_block(&self, change: &MembershipBlockProof) -> Result<Block, ReceiptError> {
        let refused = || ReceiptError::NotDecided(self.in_force.height);
        match (&self.block, &change.before) {
            (Some(block), None) => Ok(block.clone()),
            (None, Some(bytes)) => {
                let block = Block::decode(bytes).map_err(ReceiptError::Block)?;
                // A signature here would not be verified, so forbid it. The hash covers everything else.
                let known = block.id() == self.in_force && block.signature().is_none();
                known.then_some(block).ok_or_else(refused)
            }
            _ => Err(refused()),
        }
    }

    /// Verifies a header's certificate against exactly this voter set.
    fn verify_certificate(
        &self,
        certified: &MembershipAnchor,
        certificate: &Certificate,
    ) -> Result<DecodedHeader, ReceiptError> {
        let named = self.verify_anchor(certified)?;
        let height = named.id.height;
        certificate::verify_with_voter_set(certificate, &named.header, &self.electorate, false)
            .map_err(|fault| ReceiptError::Certificate { height, fault })?;
        Ok(named)
    }

    /// Decodes the header and checks that it commits to the trusted membership block.
    fn verify_anchor(&self, footing: &MembershipAnchor) -> Result<DecodedHeader, ReceiptError> {
        let named = DecodedHeader::decode(&footing.header)?;
        if named.header.network != self.network {
            return Err(ReceiptError::WrongNetwork);
        }
        if named.header.membership != self.in_force.height {
            return Err(ReceiptError::AnotherMembership {
                height: named.id.height,
                in_force: named.header.membership,
            });
        }
        match self.in_force.height {
            // All chains of a network share the genesis block, so it needs no path.
            Height::ZERO if footing.path.is_empty() => {}
            _ => named.check_ancestor(self.in_force, &footing.path)?,
        }
        Ok(named)
    }

    /// The signers of a certificate that has been verified.
    pub(super) fn signers(&self, certificate: &Certificate) -> Vec<Signer> {
        let signer = |entry: &SignatureEntry| self.electorate.signer(entry).map(Signer::from_voter);
        certificate.signatures.iter().filter_map(signer).collect()
    }

    /// The keys and names of the voter in `slot`. There are two keys during a key rotation.
    pub(crate) fn keys(&self, slot: Slot) -> Vec<(PublicKey, Signer)> {
        let voters = self.electorate.in_slot(slot);
        voters.map(|voter| (voter.key, Signer::from_voter(voter))).collect()
    }

    /// The membership block in force.
    pub(super) fn in_force(&self) -> BlockId {
        self.in_force
    }

    /// The genesis block, the trusted checkpoint if any, and every membership block verified so far.
    pub(super) fn passed(&self) -> &[BlockId] {
        &self.passed
    }

    pub(super) fn into_recoveries(self) -> Vec<RecoverySummary> {
        self.recoveries
    }
}

impl VoterSetProof {
    /// Checks that the membership block commits to this voter set, and returns both.
    fn verify(&self, beside: &MembershipAnchor) -> Result<(BlockId, VoterSet), ReceiptError> {
        let header = self.header.as_ref().map_or(beside.header.as_slice(), |header| header);
        let DecodedHeader { id, header } = DecodedHeader::decode(header)?;
        let root = merkle::bind(Context::BodyRoot, 1, self.electorate.root_with(self.record));
        if (header.kind, header.item_count, header.body_root) == (BlockKind::Membership, 1, root) {
            Ok((id, self.electorate.clone()))
        } else {
            Err(ReceiptError::WrongVoters(id.height))
        }
    }
}

/// Checks that a majority of the `known` voters signed a certificate made under the `later` voters. Voters are matched
/// by key, not by slot, so a voter that has rotated its key does not count. Does not verify the signatures.
pub(crate) fn check_voter_overlap(
    known: &VoterSet,
    settled: bool,
    later: &VoterSet,
    certificate: &Certificate,
) -> Result<(), QuorumError> {
    let signers = certificate.signatures.iter().filter_map(|entry| later.signer(entry));
    let keys: Vec<PublicKey> = signers.map(|signer| signer.key).collect();
    let signed = |voter: &Voter| keys.contains(&voter.key);
    quorum::require_majority(&known.voters, signed)?;
    if settled || known.outgoing.is_empty() {
        return Ok(());
    }
    quorum::require_majority(&known.outgoing, signed)
}
