//! The liar on a BFT chain. It has only its own key, but overhears every signature that any replica sends.

use crate::protocol::peer::BlockBytes;
use crate::validation::CommitSignature;
use bytes::Bytes;
use quipu_consensus::bft_message::{BftMessage, Branch, Phase, Signed, Status, Vote, VoterSignature};
use quipu_consensus::message::{ExecutionReport, VoteSignature};
use quipu_crypto::id::BlockId;
use quipu_crypto::signature::Signature;
use quipu_ledger::block::BlockKind;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::Node;
use quipu_ledger::vote::{SignatureEntry, VoteStatement};

use super::*;

pub(crate) type WireMessage = BftMessage<BlockBytes>;

/// The signatures that honest nodes have sent.
#[derive(Default)]
pub(super) struct SentSignatures {
    blocks: BTreeMap<(Phase, Hash), BTreeMap<Slot, Signature>>,
    /// By candidate, term and parent.
    votes: BTreeMap<(Slot, Term, Hash), BTreeMap<Slot, Signature>>,
}

pub(crate) fn encode(message: WireMessage) -> Bytes {
    PeerFrameV3::Bft(message).encode()
}

pub(crate) fn decode(frame: &[u8]) -> Option<WireMessage> {
    match PeerFrameV3::decode(frame)? {
        Ok(PeerFrameV3::Bft(message)) => Some(message),
        _ => None,
    }
}

/// A signature under the membership at `block`. No test here rotates a key.
fn entry(block: &ChainTip, (slot, signature): (Slot, Signature)) -> SignatureEntry {
    let outgoing = block.membership().voters().all(|voter| voter.slot != slot);
    SignatureEntry { slot, outgoing, signature }
}

fn voter_signature(block: &ChainTip, (slot, signature): (Slot, Signature)) -> VoterSignature {
    let outgoing = entry(block, (slot, signature)).outgoing;
    VoterSignature { slot, outgoing, signature }
}

/// Whether the signers of `known` and the voter `also` are two thirds of each voter set at `block`.
fn is_quorum(block: &ChainTip, known: &QuorumCertificate, also: Option<Slot>) -> bool {
    let members = block.membership();
    let has_signed =
        |voter: &&&Node| also == Some(voter.slot) || known.signatures.iter().any(|each| each.slot == voter.slot);
    let is_enough = |voters: Vec<&Node>| 3 * voters.iter().filter(has_signed).count() >= 2 * voters.len();
    is_enough(members.voters().collect()) && is_enough(members.outgoing.iter().collect())
}

/// The signatures of `certificate`, in the form that a block carries.
pub(crate) fn for_ledger(block: &ChainTip, certificate: &QuorumCertificate) -> Certificate {
    let entries = certificate.signatures.iter().map(|each| entry(block, (each.slot, each.signature)));
    CommitSignature::statement(block).certified_by(entries.collect())
}

impl Cluster {
    /// Records the signatures that an honest node sends. Asserts that it has stored what they vouch for, and has signed
    /// no other block of that term and height.
    pub(super) fn record_bft(&mut self, node: usize, to: Slot, message: WireMessage) {
        let (phase, block, signatures) = match message {
            BftMessage::Vote(vote) => {
                let stored = self.store(node).vote().unwrap();
                assert_eq!((stored.term, stored.voted_for), (vote.term, Some(to)));
                let entries: Vec<SignatureEntry> = codec::decode(&vote.signature.0, VoteSignature::MAX_BYTES).unwrap();
                let votes = self.history.bft.votes.entry((to, vote.term, vote.last.hash));
                return votes.or_default().extend([(entries[0].slot, entries[0].signature)]);
            }
            BftMessage::Signed(Signed { phase, block, signatures, .. }) => {
                assert_eq!(self.store(node).block_id(block.height).unwrap(), Some(block));
                assert!(phase == Phase::Prepare || self.lock(node).height >= block.height);
                let earlier = self.signed.insert((node, block.term, block.height), block.hash);
                assert!(earlier.is_none_or(|hash| hash == block.hash), "node {node} signs two blocks");
                (phase, block, signatures)
            }
            BftMessage::Certified(certificate) => (certificate.phase, certificate.block, certificate.signatures),
            _ => return,
        };
        let known = self.history.bft.blocks.entry((phase, block.hash)).or_default();
        known.extend(signatures.iter().map(|each| (each.slot, each.signature)));
    }

    /// The block of a node's stored lock.
    pub(crate) fn lock(&self, node: usize) -> BlockId {
        let bytes = self.store(node).lock().unwrap().unwrap();
        codec::decode::<QuorumCertificate>(&bytes, bytes.len()).unwrap().block
    }

    pub(crate) fn term(&self, node: usize) -> Term {
        self.replica(node).status().term
    }

    /// A block that was ever stored or forged, and its ancestors, without block 0.
    pub(crate) fn ancestry(&self, hash: Hash) -> impl Iterator<Item = &Arc<ChainTip>> {
        let find = |hash| self.history.blocks.get(&hash)?.tip();
        std::iter::successors(find(hash), move |tip| find(tip.header().previous))
    }

    pub(crate) fn tip_at(&self, block: BlockId) -> Arc<ChainTip> {
        Arc::clone(self.ancestry(block.hash).next().unwrap())
    }

    pub(crate) fn last_block(&self, node: usize) -> Arc<ChainTip> {
        self.tip_at(self.store(node).tip())
    }

    pub(crate) fn liars_slot(&self) -> Slot {
        self.slot(self.liar.as_ref().unwrap().node)
    }

    fn sign_as_liar(&self, hash: Hash) -> (Slot, Signature) {
        (self.liars_slot(), self.key(self.index(self.liars_slot())).sign(&hash))
    }

    /// A status in which the liar claims the state of `node`.
    pub(crate) fn status_like(&self, node: usize) -> Status {
        let status = self.replica(node).status();
        let executed = self.executed(node);
        Status {
            incarnation: self.membership().node(self.liars_slot()).unwrap().incarnation,
            term: status.term,
            wanted: status.term,
            complaint: None,
            tip: status.tip,
            commit: status.commit.height,
            lock: self.lock(node),
            executed: ExecutionReport { height: executed.height, digest: executed.hash() },
        }
    }

    /// Tells each of `nodes` that the liar has that node's state, changed by `edit`.
    pub(crate) fn claim(&mut self, nodes: &[usize], mut edit: impl FnMut(&mut Status)) {
        for &node in nodes {
            let mut status = self.status_like(node);
            edit(&mut status);
            self.lie(&[node], &encode(BftMessage::Status(status)));
        }
    }

    /// From now on, the liar's replica sends nothing but this status as its heartbeat.
    pub(crate) fn repeat_status(&mut self, status: Status) {
        self.liar().rewrite = Box::new(move |frame| {
            matches!(decode(&frame)?, BftMessage::Status(_)).then(|| encode(BftMessage::Status(status)))
        });
    }

    pub(crate) fn liars_signature(&self, phase: Phase, block: &ChainTip) -> Signed {
        let digest = match phase {
            Phase::Prepare => CommitSignature::statement(block).bft_prepare_digest(),
            Phase::Commit => CommitSignature::statement(block).bft_commit_digest(),
        };
        Signed {
            phase,
            block: block.id(),
            signatures: vec![voter_signature(block, self.sign_as_liar(digest))],
            executed: ExecutionReport::default(),
        }
    }

    fn sign_vote(&self, candidate: Slot, term: Term, parent: &ChainTip) -> (Slot, Signature) {
        let statement = fixture::vote_statement(parent, term, candidate, self.liars_slot());
        let last = parent.id();
        self.sign_as_liar(VoteStatement { last, ..statement }.hash())
    }

    /// The liar's vote for `node` to open its current term on its lock.
    pub(crate) fn liars_vote(&self, node: usize) -> Vote {
        let term = self.term(node);
        let last = self.lock(node);
        let parent = self.tip_at(last);
        let entries = vec![entry(&parent, self.sign_vote(self.slot(node), term, &parent))];
        let signature = VoteSignature(codec::encode(&entries));
        Vote { term, last, signature }
    }

    /// The liar votes for `node` and signs its last block, whatever it has signed for others.
    pub(crate) fn support(&mut self, node: usize) {
        self.lie(&[node], &encode(BftMessage::Vote(self.liars_vote(node))));
        for phase in [Phase::Prepare, Phase::Commit] {
            let signed = self.liars_signature(phase, &self.last_block(node));
            self.lie(&[node], &encode(BftMessage::Signed(signed)));
        }
    }

    /// The liar's signature of `block` and all that it has overheard, however few.
    pub(crate) fn signatures(&self, phase: Phase, block: &ChainTip) -> QuorumCertificate {
        let overheard = self.history.bft.blocks.get(&(phase, block.id().hash));
        let mut all = overheard.cloned().unwrap_or_default();
        all.insert(self.liars_slot(), self.liars_signature(phase, block).signatures[0].signature);
        QuorumCertificate {
            phase,
            block: block.id(),
            signatures: all.into_iter().map(|each| voter_signature(block, each)).collect(),
        }
    }

    /// Like [`Self::signatures`], if two thirds of each voter set have signed.
    pub(crate) fn quorum(&self, phase: Phase, block: &ChainTip) -> Option<QuorumCertificate> {
        let all = self.signatures(phase, block);
        is_quorum(block, &all, None).then_some(all)
    }

    /// Whether `node` can hold a commit certificate for `block`. A leader may not have sent its own signature yet.
    pub(crate) fn can_certify(&self, node: usize, block: &ChainTip) -> bool {
        let has_signed = self.lock(node).height >= block.id().height;
        is_quorum(block, &self.signatures(Phase::Commit, block), has_signed.then(|| self.slot(node)))
    }

    /// Like [`Self::forge`], with the present time and the newest commit certificate that the liar can make.
    pub(crate) fn build(&mut self, parent: &ChainTip, items: Items, edit: impl FnOnce(&mut Header)) -> Arc<ChainTip> {
        let certify = |block: &Arc<ChainTip>| Some(for_ledger(block, &self.quorum(Phase::Commit, block)?));
        let certificate = self.ancestry(parent.id().hash).find_map(certify);
        self.build_body(parent, Body { items, certificate }, edit)
    }

    pub(crate) fn build_body(
        &mut self,
        parent: &ChainTip,
        body: Body,
        edit: impl FnOnce(&mut Header),
    ) -> Arc<ChainTip> {
        let now = self.time();
        let block = self.forge_body(parent, body, |header| {
            header.time = header.time.max(now);
            edit(header);
        });
        let tip = Arc::clone(block.tip().unwrap());
        self.history.blocks.insert(tip.id().hash, block);
        tip
    }

    /// The liar's opening block, with the votes that it has for `parent`, however few.
    pub(crate) fn open(&mut self, term: Term, parent: &ChainTip, edit: impl FnOnce(&mut Header)) -> Arc<ChainTip> {
        let received = self.history.bft.votes.get(&(self.liars_slot(), term, parent.id().hash));
        let mut votes = received.cloned().unwrap_or_default();
        votes.extend([self.sign_vote(self.liars_slot(), term, parent)]);
        self.build(parent, Items::Votes(votes.into_iter().map(|vote| entry(parent, vote)).collect()), |header| {
            header.term = term;
            edit(header);
        })
    }

    /// `block`, with its parent's certificate if it opens a term.
    pub(crate) fn proposal(&self, block: &ChainTip) -> Branch<BlockBytes> {
        let parent = self.ancestry(block.id().hash).nth(1).filter(|_| block.header().kind == BlockKind::Opening);
        Branch {
            blocks: vec![self.history.blocks[&block.id().hash].block().encode().into()],
            certificates: Vec::from_iter(parent.and_then(|parent| self.quorum(Phase::Prepare, parent))),
        }
    }

    pub(crate) fn propose(&mut self, nodes: &[usize], block: &ChainTip) {
        self.lie(nodes, &encode(BftMessage::Propose(self.proposal(block))));
    }

    /// Sends a certificate if the liar can make it, and returns whether it could.
    pub(crate) fn reveal(&mut self, nodes: &[usize], phase: Phase, block: &ChainTip) -> bool {
        let frame = self.quorum(phase, block).map(BftMessage::Certified).map(encode);
        frame.inspect(|frame| self.lie(nodes, frame)).is_some()
    }

    /// Takes `nodes` through both phases, and withholds the commit certificate. Returns whether there is one.
    pub(crate) fn certify(&mut self, nodes: &[usize], block: &ChainTip) -> bool {
        self.propose(nodes, block);
        self.reveal(nodes, Phase::Prepare, block) && self.quorum(Phase::Commit, block).is_some()
    }

    pub(crate) fn commit(&mut self, nodes: &[usize], block: &ChainTip) -> bool {
        self.certify(nodes, block) && self.reveal(nodes, Phase::Commit, block)
    }

    /// Makes `nodes` download the branch that ends in `block`, with its prepare certificate if there is one.
    pub(crate) fn serve(&mut self, nodes: &[usize], block: &ChainTip) {
        let mut blocks =
            Vec::from_iter(self.ancestry(block.id().hash).take(4).flat_map(|each| self.proposal(each).blocks));
        blocks.reverse();
        let certificates = Vec::from_iter(self.quorum(Phase::Prepare, block));
        let lure = BlockId { term: Term(u64::MAX), height: Height::MAX, ..block.id() };
        self.lie(nodes, &encode(BftMessage::Proposed(lure)));
        self.lie(nodes, &encode(BftMessage::Blocks(Branch { blocks, certificates })));
    }

    /// Tries to move `nodes` to the next term in which the liar is the candidate, and returns that term. The other
    /// candidates give up, and their votes and downloads are lost, so no lock moves. No time passes.
    pub(crate) fn skip_to_liars_turn(&mut self, nodes: &[usize]) -> Term {
        let liar = self.liar().node;
        let mut status = self.status_like(nodes[0]);
        let voters = self.last_block(nodes[0]).membership().voters().count() as u64;
        status.wanted = Term((status.term.0 + 1..).find(|term| term % voters == liar as u64).unwrap());
        for &node in nodes.iter().cycle().take(nodes.len() * voters as usize) {
            let session = self.sessions[&(liar.min(node), liar.max(node))];
            self.wires.push_back((liar, node, session, encode(BftMessage::Status(status))));
            self.handle(node, Event::Transfer { to: None });
            while let Some((_, to, _, frame)) = self.wires.front() {
                if *to != liar && matches!(decode(frame), Some(BftMessage::Vote(_) | BftMessage::Fetch(_))) {
                    self.wires.pop_front();
                } else {
                    self.deliver_next();
                }
            }
        }
        status.wanted
    }

    /// Starts a write at `node`, and restarts `crashing` after this many messages.
    pub(crate) fn crash_during_write(&mut self, node: usize, messages: u64, crashing: &[usize]) {
        self.submit(node, put_operation("key", "interrupted"));
        (0..messages).for_each(|_| _ = self.deliver_next());
        crashing.iter().for_each(|node| self.kill(*node));
        crashing.iter().for_each(|node| self.restart(*node));
    }
}
