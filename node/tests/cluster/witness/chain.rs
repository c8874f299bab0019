//! Fixture: chains of the network in `tests/fixtures/witness`, with the same bytes in every run.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, Term, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture::{change_request, commit_statement, recovery_request, vote_statement};
use quipu_genesis::{ceremony, development};
use quipu_ledger::block::{Block, Body, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::{ChangeRequest, Membership, MembershipRecord, Node, SignedRequest};
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoveryRequest, SignedRecovery};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::sync::{HeaderBatch, HeaderLink};
use quipu_ledger::vote::SignatureEntry;

pub(super) const ADMINISTRATOR: u8 = 201;

pub(super) fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/witness")
}

/// The three founding voters have the keys 1 to 3. Later nodes may use those up to 9.
pub(super) fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

fn key_of(node: &Node) -> &'static SecretKey {
    static KEYS: LazyLock<Vec<SecretKey>> = LazyLock::new(|| (1..=9).map(key).collect());
    KEYS.iter().find(|key| key.public() == node.key).unwrap()
}

/// The signatures of all voters, including outgoing ones.
fn sign(membership: &Membership, statement: impl Fn(Slot) -> Hash) -> Vec<SignatureEntry> {
    let leaving = membership.outgoing.iter().filter(|node| !membership.nodes.contains(node));
    let signers = membership.voters().map(|node| (node, false));
    let signers = signers.chain(leaving.map(|node| (node, true)));
    let mut entries = Vec::from_iter(signers.map(|(node, outgoing)| SignatureEntry {
        slot: node.slot,
        outgoing,
        signature: key_of(node).sign(&statement(node.slot)),
    }));
    entries.sort_by_key(|entry| (entry.slot, entry.outgoing));
    entries
}

#[derive(Clone)]
pub(super) struct Chain {
    pub(super) tip: ChainTip,
    pub(super) blocks: Vec<Block>,
}

impl Chain {
    /// The genesis, an opening block and one more.
    pub(super) fn new() -> Self {
        let genesis = ceremony::read_complete(&fixture().join("genesis.toml")).unwrap().block();
        let tip = ChainTip::genesis(&genesis).unwrap();
        let blocks = vec![genesis];
        Self { tip, blocks }.elect().grow(1)
    }

    pub(super) fn height(&self) -> u64 {
        self.tip.id().height.get()
    }

    pub(super) fn hash(&self, height: u64) -> Hash {
        self.blocks[height as usize].hash()
    }

    fn leader(&self) -> &Node {
        self.tip.membership().voters().next().unwrap()
    }

    fn push(mut self, term: Term, items: Items, certificate: Option<Certificate>) -> Self {
        let parent = self.tip.header();
        let body = Body { items, certificate };
        let leader = self.leader();
        let header = self.tip.next(term, parent.time.plus(1), leader.slot, parent.executed, &body);
        let block = rules::seal(header, body, key_of(leader)).unwrap();
        self.tip = self.tip.extend(&block).unwrap();
        self.blocks.push(block);
        self
    }

    /// The block carries the certificate of block 1, for which a witness must read an old header and membership.
    fn push_record(self, later_terms: u64, record: MembershipRecord) -> Self {
        let term = self.tip.id().term.plus(later_terms);
        let certificate = self.batch(1..=1).certificate;
        self.push(term, Items::Membership(record.into()), Some(certificate))
    }

    pub(super) fn grow(self, blocks: u64) -> Self {
        let term = self.tip.id().term;
        (0..blocks).fold(self, |chain, _| chain.push(term, Items::Transactions(Vec::new()), None))
    }

    /// Opens the next term.
    pub(super) fn elect(self) -> Self {
        let term = self.tip.id().term.next();
        let vote = |voter| vote_statement(&self.tip, term, self.leader().slot, voter);
        let votes = sign(self.tip.membership(), |voter| vote(voter).hash());
        self.push(term, Items::Votes(votes), None)
    }

    /// Appends a joint block, an opening block and a final block.
    pub(super) fn change(self, approver: u8, edit: impl FnOnce(&mut Membership)) -> Self {
        let mut membership = Membership::clone(self.tip.membership());
        edit(&mut membership);
        let request = ChangeRequest { nonce: Default::default(), ..change_request(&self.tip, TimeMs::MAX, membership) };
        let approvals = vec![(development::ORGANISATION.into(), key(approver).sign(&request.hash()))];
        let record = self.tip.begin_change(SignedRequest { request, approvals });
        let joint = self.height() + 1;
        let chain = self.push_record(0, record).elect();
        let record = chain.tip.end_change(&chain.batch(joint..=joint).certificate).unwrap();
        chain.push_record(0, record)
    }

    /// Rotates the leader's key.
    pub(super) fn rotate(self) -> Self {
        self.change(ADMINISTRATOR, |membership| membership.nodes[0].key = key(4).public())
    }

    /// Appends a forced recovery, and the survivor's opening block.
    pub(super) fn recover(self) -> Self {
        let request =
            RecoveryRequest { certified: Height(1), ..recovery_request(&self.tip, TimeMs::MAX, self.leader().slot) };
        let approvals = vec![(development::ORGANISATION.into(), key(ADMINISTRATOR).sign(&request.hash()))];
        let record = self.tip.recover(SignedRecovery { request, approvals }).unwrap();
        self.push_record(RECOVERY_TERM_JUMP, record).elect()
    }

    pub(super) fn batch(&self, heights: RangeInclusive<u64>) -> HeaderBatch {
        let in_force = self.blocks[*heights.end() as usize].header().membership;
        self.batch_certified_under(in_force.get(), heights)
    }

    /// A batch whose certificate is signed by the voters of the membership block at `voters`.
    pub(super) fn batch_certified_under(&self, voters: u64, heights: RangeInclusive<u64>) -> HeaderBatch {
        let last = self.blocks[*heights.end() as usize].header();
        let statement = commit_statement(last, last.term);
        let links = heights.map(|height| &self.blocks[height as usize]).map(|block| HeaderLink {
            header: block.header_bytes().to_vec(),
            signature: block.signature().copied(),
            body: block.membership().map(|_| block.body_bytes().to_vec().into()),
        });
        let voters = self.blocks[voters as usize].membership().unwrap();
        HeaderBatch {
            links: links.collect(),
            certificate: statement.certified_by(sign(voters, |_| statement.digest())),
        }
    }
}
