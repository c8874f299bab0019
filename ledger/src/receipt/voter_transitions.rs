//! Keeps who may certify, from one membership block to a later one.
//!
//! Invariants: later voters are believed when a majority of the known ones has signed a header under them, for then one
//! that is honest has judged all that lies between. No such step leads over a recovery: what that decides rests on the
//! organisations' word alone, so it is judged by the rules of the chain, and remembered. Leaves what is certified to
//! `receipt`.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term};
use quipu_crypto::key::PublicKey;
use quipu_crypto::merkle;

use super::certified_header::Named;
use super::{Attested, Change, Footing, ReceiptFault, Roll, Signer, Since, Step};
use crate::block::{Block, Items, Kind};
use crate::certificate::{self, Certificate};
use crate::membership::MembershipRecord;
use crate::quorum;
use crate::quorum::QuorumFault;
use crate::recovery::{RECOVERY_LEAP, Recovered};
use crate::rules::{ChainTip, Fault};
use crate::vote::SignatureEntry;
use crate::voter_set::{Electorate, Voter};

/// Who votes by a membership block, and the blocks of those who did so before, as far as they were passed.
pub(crate) struct Voters {
    network: NetworkId,
    in_force: BlockId,
    /// The last term that the reader has from those who could decide: a recovery lifts it, and nothing else may. Nobody
    /// but its proposer has signed the block that begins a change, so that could name any term.
    term: Term,
    electorate: Electorate,
    /// Whether the block is certain to stay. The first half of a change may still be given up before a recovery: until
    /// it is certain, those who come cannot speak without those who leave.
    settled: bool,
    /// The whole block, where it was shown.
    block: Option<Block>,
    passed: Vec<BlockId>,
    recoveries: Vec<Recovered>,
}

impl Voters {
    /// Begins with block 0.
    pub(crate) fn of(genesis: Block) -> Self {
        Self {
            network: genesis.header().network,
            in_force: genesis.id(),
            term: genesis.header().term,
            electorate: genesis.electorate(),
            settled: true,
            passed: vec![genesis.id()],
            recoveries: Vec::new(),
            block: Some(genesis),
        }
    }

    /// Begins with those who were in force at a block that the reader trusts.
    pub(super) fn since(since: &Since, genesis: &Block, trust: Option<(Height, Hash)>) -> Result<Self, ReceiptFault> {
        let mut voters = Self::of(genesis.clone());
        if let Some(roll) = &since.roll {
            let (block, electorate) = roll.read(&since.footing)?;
            // The reader has block 0. No path would have to lead to this one, so its voters could be anybody.
            if block.height == Height::ZERO {
                return Err(ReceiptFault::WrongVoters(block.height));
            }
            voters.replace(block, electorate);
        }
        let trusted = voters.expect(&since.footing)?.id;
        if trust != Some((trusted.height, trusted.hash)) {
            return Err(ReceiptFault::NeedsTrust(trusted));
        }
        voters.passed.push(trusted);
        Ok(voters)
    }

    /// Goes on to later voters.
    pub(crate) fn follow(self, step: &Step) -> Result<Self, ReceiptFault> {
        match step {
            Step::Signed(attested) => Ok(self.hear(attested)?.0),
            Step::Ruled(change) => self.obey(change),
        }
    }

    /// The header that a majority has signed, and who votes there: these or later ones.
    pub(crate) fn hear(mut self, attested: &Attested) -> Result<(Self, Named), ReceiptFault> {
        let Attested {
            footing,
            certificate,
            roll,
        } = attested;
        if let Some(roll) = roll {
            let (block, later) = roll.read(footing)?;
            if block != self.in_force {
                self.check_reach(block)?;
                consent(&self.electorate, self.settled, &later, certificate).map_err(|fault| {
                    let height = certificate.height;
                    ReceiptFault::Strangers { height, fault }
                })?;
                self.replace(block, later);
            }
        }
        let named = self.judge(footing, certificate)?;
        Ok((self, named))
    }

    /// Whether one step may lead to this membership block: it is a later one, and no recovery lies between, which
    /// would have lifted the term.
    fn check_reach(&self, later: BlockId) -> Result<(), ReceiptFault> {
        if later.height > self.in_force.height && later.term < self.term.plus(RECOVERY_LEAP) {
            Ok(())
        } else {
            Err(ReceiptFault::TooFar(later.height))
        }
    }

    fn replace(&mut self, in_force: BlockId, electorate: Electorate) {
        (self.in_force, self.term) = (in_force, in_force.term);
        self.electorate = electorate;
        (self.settled, self.block) = (true, None);
        self.passed.push(in_force);
    }

    /// Goes on to the next membership block, by the rules of the chain.
    fn obey(mut self, change: &Change) -> Result<Self, ReceiptFault> {
        let parent = Named::read(&change.parent)?;
        let block = Block::decode(&change.block).map_err(ReceiptFault::Block)?;
        let height = block.header().height;
        let rule = |fault: Fault| ReceiptFault::Change {
            height,
            fault: Box::new(fault),
        };
        let Items::Membership(record) = &block.body().items else {
            return Err(rule(Fault::NoMembership(height)));
        };
        let before = self.whole(change)?;
        let tip = ChainTip::restore(parent.header, parent.id.hash, change.frontier.clone(), &before);
        // Certificates are judged here: the rules would take any header that they are given for an ancestor.
        tip.and_then(|tip| tip.check_stored(&block)).map_err(rule)?;
        match (record.as_ref(), &change.certified) {
            (MembershipRecord::Final { certificate, .. }, Some(certified)) if certificate.height < height => {
                self.term = self.judge(certified, certificate)?.id.term;
            }
            (MembershipRecord::Joint { .. }, None) => {}
            (MembershipRecord::Recovery { .. }, None) => self.term = block.header().term,
            _ => return Err(ReceiptFault::NotDecided(height)),
        }
        self.in_force = block.id();
        self.electorate = block.electorate();
        self.settled = self.electorate.outgoing.is_empty();
        self.passed.push(block.id());
        self.recoveries.extend(Recovered::of(&block));
        self.block = Some(block);
        Ok(self)
    }

    /// The membership block in force, which a change either shows or need not.
    fn whole(&self, change: &Change) -> Result<Block, ReceiptFault> {
        let refused = || ReceiptFault::NotDecided(self.in_force.height);
        match (&self.block, &change.before) {
            (Some(block), None) => Ok(block.clone()),
            (None, Some(bytes)) => {
                let block = Block::decode(bytes).map_err(ReceiptFault::Block)?;
                // Nobody would look at a signature: the hash binds the rest.
                let known = block.id() == self.in_force && block.signature().is_none();
                known.then_some(block).ok_or_else(refused)
            }
            _ => Err(refused()),
        }
    }

    /// The header that these very voters have certified.
    fn judge(&self, certified: &Footing, certificate: &Certificate) -> Result<Named, ReceiptFault> {
        let named = self.expect(certified)?;
        let height = named.id.height;
        certificate::judge_unless(certificate, &named.header, &self.electorate, false)
            .map_err(|fault| ReceiptFault::Certificate { height, fault })?;
        Ok(named)
    }

    /// The header, where it stands under this very membership block.
    fn expect(&self, footing: &Footing) -> Result<Named, ReceiptFault> {
        let named = Named::read(&footing.header)?;
        if named.header.network != self.network {
            return Err(ReceiptFault::WrongNetwork);
        }
        if named.header.membership != self.in_force.height {
            return Err(ReceiptFault::AnotherMembership {
                height: named.id.height,
                in_force: named.header.membership,
            });
        }
        match self.in_force.height {
            // Every chain of this network has the same block 0.
            Height::ZERO if footing.path.is_empty() => {}
            _ => named.expect_below(self.in_force, &footing.path)?,
        }
        Ok(named)
    }

    /// Who made the signatures of a certificate that was judged.
    pub(super) fn signers(&self, certificate: &Certificate) -> Vec<Signer> {
        let signer = |entry: &SignatureEntry| self.electorate.signer(entry).map(Signer::of);
        certificate.signatures.iter().filter_map(signer).collect()
    }

    /// The keys that the node in `slot` has here, with its name: two while one of them takes the place of the other.
    pub(crate) fn keys(&self, slot: Slot) -> Vec<(PublicKey, Signer)> {
        let voters = self.electorate.in_slot(slot);
        voters.map(|voter| (voter.key, Signer::of(voter))).collect()
    }

    /// The membership block in force.
    pub(super) fn in_force(&self) -> BlockId {
        self.in_force
    }

    /// Every membership block that was shown.
    pub(super) fn passed(&self) -> &[BlockId] {
        &self.passed
    }

    pub(super) fn into_recoveries(self) -> Vec<Recovered> {
        self.recoveries
    }
}

impl Roll {
    /// The membership block, and the voters that it commits to.
    fn read(&self, beside: &Footing) -> Result<(BlockId, Electorate), ReceiptFault> {
        let header = self.header.as_ref().map_or(beside.header.as_slice(), |header| header);
        let Named { id, header } = Named::read(header)?;
        let root = merkle::bind(Context::BodyRoot, 1, self.electorate.root_with(self.record));
        if (header.kind, header.item_count, header.body_root) == (Kind::Membership, 1, root) {
            Ok((id, self.electorate.clone()))
        } else {
            Err(ReceiptFault::WrongVoters(id.height))
        }
    }
}

/// Whether a majority of the voters that are `known` is among those who signed a certificate under `later` ones. Keys
/// count, not slots: whoever has a new key is a stranger.
pub(crate) fn consent(
    known: &Electorate,
    settled: bool,
    later: &Electorate,
    certificate: &Certificate,
) -> Result<(), QuorumFault> {
    let signers = certificate.signatures.iter().filter_map(|entry| later.signer(entry));
    let keys: Vec<PublicKey> = signers.map(|signer| signer.key).collect();
    let signed = |voter: &Voter| keys.contains(&voter.key);
    quorum::demand(&known.voters, signed)?;
    if settled || known.outgoing.is_empty() {
        return Ok(());
    }
    quorum::demand(&known.outgoing, signed)
}
