//! A dishonest node. The test sends what it likes in that node's name, but has only that node's key: every other vote
//! or signature must come from a replica.

use crate::protocol::block::to_wire;
use crate::protocol::peer::encode_frame;
use crate::validation::CommitSignature;
use bytes::Bytes;
use quipu_consensus::block::Block as _;
use quipu_consensus::message::{VoteRequest, VoteSignature};
use quipu_crypto::id::BlockId;
use quipu_fixtures::fixture::vote_statement;
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::vote::{SignatureEntry, VoteStatement};

use super::*;

/// Changes or drops a frame that the liar's own replica sends.
pub(crate) type Rewrite = Box<dyn FnMut(Bytes) -> Option<Bytes>>;

pub(crate) struct Liar {
    pub(crate) node: usize,
    pub(crate) rewrite: Rewrite,
    /// The frames that it has received, with their senders.
    pub(crate) heard: Vec<(usize, PeerFrame)>,
}

/// What the nodes have ever stored, signed and computed.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) blocks: BTreeMap<Hash, ChainBlock>,
    pub(crate) signers: BTreeMap<Hash, BTreeSet<usize>>,
    pub(crate) computed: Vec<(usize, ExecutionCommitment)>,
    pub(super) bft: bft::SentSignatures,
}

impl History {
    pub(super) fn record(&mut self, node: usize, operation: &LogOperation<ChainBlock>) {
        match operation {
            LogOperation::Append(blocks) => {
                self.blocks.extend(blocks.iter().map(|block| (block.id().hash, block.clone())));
            }
            LogOperation::Signed { block, .. } => self.signers.entry(block.hash).or_default().extend([node]),
            _ => {}
        }
    }
}

pub(crate) fn decode(frame: &[u8]) -> Option<PeerFrame> {
    codec::decode(frame, MAX_PEER_FRAME_BYTES).ok()
}

impl Cluster {
    /// Makes `node` the liar, and returns the others. Its replica now only answers the handshake of a restarted peer.
    pub(crate) fn take_over(&mut self, node: usize) -> Vec<usize> {
        let rewrite = |frame: Bytes| matches!(decode(&frame)?, PeerFrame::Engine(Message::Welcome(_))).then_some(frame);
        let rewrite = Box::new(rewrite);
        let heard = Vec::new();
        self.lies = true;
        self.liar = Some(Liar { node, rewrite, heard });
        (0..self.members.len()).filter(|other| *other != node).collect()
    }

    pub(crate) fn liar(&mut self) -> &mut Liar {
        self.liar.as_mut().unwrap()
    }

    /// Sends a frame from the liar to each of `nodes`, and delivers all that follows. No time passes.
    pub(crate) fn lie(&mut self, nodes: &[usize], frame: &Bytes) {
        let from = self.liar().node;
        self.deliver();
        for &to in nodes {
            let session = self.sessions[&(from.min(to), from.max(to))];
            self.wires.push_back((from, to, session, frame.clone()));
        }
        self.deliver();
    }

    /// Sends `blocks`, which follow `previous`, and asks for signatures of the last one.
    pub(crate) fn lie_append(
        &mut self,
        nodes: &[usize],
        term: Term,
        previous: BlockId,
        blocks: &[&ChainBlock],
        commit: BlockId,
    ) {
        let append = Append {
            term,
            previous,
            blocks: blocks.iter().copied().cloned().collect(),
            commit,
            read_token: 0,
            sign_at: blocks.last().map_or(Height::ZERO, |last| last.id().height),
        };
        self.lie(nodes, &encode_frame(&PeerFrame::Engine(to_wire(Message::Append(append)))));
    }

    /// Sends a certificate with the header of its block.
    pub(crate) fn show_certificate(&mut self, nodes: &[usize], block: &ChainBlock, certificate: &Certificate) {
        let certificate = Box::new(certificate.clone());
        let header = SignedHeader::of(block.block()).map(Box::new);
        self.lie(nodes, &encode_frame(&PeerFrame::Certified { certificate, header }));
    }

    /// A block of the liar. Its header repeats the parent's term, time and execution commitment, before `edit`.
    pub(crate) fn forge(&mut self, parent: &ChainTip, items: Items, edit: impl FnOnce(&mut Header)) -> ChainBlock {
        let certificate = None;
        self.forge_body(parent, Body { items, certificate }, edit)
    }

    pub(super) fn forge_body(&mut self, parent: &ChainTip, body: Body, edit: impl FnOnce(&mut Header)) -> ChainBlock {
        let liar = self.liar().node;
        let below = parent.header();
        let mut header = parent.next(below.term, below.time, self.slot(liar), below.executed, &body);
        edit(&mut header);
        let block = rules::seal(header, body, self.key(liar)).unwrap();
        let tip = Arc::new(parent.extend(&block).unwrap());
        ChainBlock::new(block, tip)
    }

    /// Asks `voters` to elect the liar, and returns its opening block if a quorum does.
    pub(crate) fn elect_liar(&mut self, voters: &[usize], term: Term, parent: &ChainTip) -> Option<ChainBlock> {
        let last = parent.id();
        let slot = self.slot(self.liar.as_ref()?.node);
        let request = VoteRequest { term, round: 0, last, membership: parent.membership_height(), transfer: true };
        self.lie(voters, &encode_frame(&PeerFrame::Engine(Message::RequestVote(request))));
        let statement = VoteStatement { last, ..vote_statement(parent, term, slot, slot) };
        let votes = self.collect_signatures(parent, statement.hash(), |_, frame| match frame {
            PeerFrame::Engine(Message::VoteAnswer(vote)) if vote.granted && (vote.term, vote.last) == (term, last) => {
                codec::decode::<Vec<_>>(&vote.signature.0, VoteSignature::MAX_BYTES).unwrap().pop()
            }
            _ => None,
        });
        let opening = self.forge(parent, Items::Votes(votes), |header| header.term = term);
        parent.check(opening.block()).is_ok().then_some(opening)
    }

    /// The certificate of `block`, if the liar has received enough signatures.
    pub(crate) fn liars_certificate(&self, block: &ChainBlock) -> Option<Certificate> {
        let tip = block.tip().unwrap();
        let statement = CommitSignature::statement(tip);
        let signatures = self.collect_signatures(tip, statement.digest(), |slot, frame| match *frame {
            PeerFrame::Signed { block, outgoing, signature } if block == tip.id() => {
                Some(SignatureEntry { slot, outgoing, signature })
            }
            _ => None,
        });
        let certificate = statement.certified_by(signatures);
        certificate::verify(&certificate, tip.header(), tip.membership()).ok().map(|()| certificate)
    }

    /// The liar's own signature of `hash`, and those that `find` picks from the frames that it has received.
    fn collect_signatures(
        &self,
        tip: &ChainTip,
        hash: Hash,
        find: impl Fn(Slot, &PeerFrame) -> Option<SignatureEntry>,
    ) -> Vec<SignatureEntry> {
        let Liar { node, heard, .. } = self.liar.as_ref().unwrap();
        let mut entries = Keyring::new(self.key(*node).clone(), None).sign(self.slot(*node), tip.membership(), &hash);
        entries.extend(heard.iter().filter_map(|(from, frame)| find(self.slot(*from), frame)));
        entries.sort_by_key(|entry| (entry.slot, entry.outgoing));
        entries.dedup_by_key(|entry| (entry.slot, entry.outgoing));
        entries
    }

    /// Disconnects the liar, as `deny` does, and returns whether a write then reaches all of `nodes` within 20 s.
    pub(crate) fn goes_on_without_liar(&mut self, nodes: &[usize]) -> bool {
        let liar = self.liar().node;
        self.kill(liar);
        self.mend();
        let ticket = self.put(nodes[0], "after", "the liar");
        (0..100).any(|_| {
            self.run(200);
            let status = self.members[nodes[0]].receipts.get(&ticket);
            let has_write = |node: &usize| {
                self.value(*node, "after").is_some()
                    && status.is_some_and(|status| self.certified(*node) >= status.version.height)
            };
            nodes.iter().all(has_write)
        })
    }
}
