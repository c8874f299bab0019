//! No message that passes the host's verification panics the engine, halts it, or makes its memory grow.

use proptest::prelude::*;
use quipu_consensus::bft::Signer as _;
use quipu_consensus::bft_message::{BftMessage, Branch, Fetch, Phase, Signed, Status, Vote};
use quipu_consensus::input::Input;
use quipu_consensus::message::{ExecutionReport, Message, RepairRequest};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{BlockId, Height, Term};
use quipu_testkit::by_tier;

use super::block::{Contents, FULL, Key, TestBlock};
use super::liars::FOOTPRINT_PER_NODE;
use super::rules::Rules;
use super::twins::pick;
use super::world::{World, promised_ms, slot};

const LIAR: usize = 1;

/// Makes up messages. Claims are arbitrary, but blocks are valid and no honest signature is forged.
struct Forger<'a> {
    world: &'a mut World,
    random: SimRng,
}

impl Forger<'_> {
    fn near(&mut self, real: u64) -> u64 {
        [real, real, real, real + 1, real.saturating_sub(1), 0, u64::MAX, self.random.bits()][pick(&mut self.random, 8)]
    }

    fn block(&mut self) -> TestBlock {
        let blocks = &self.world.oracle.blocks;
        match self.random.chance(600) {
            true => self.world.machines[pick(&mut self.random, 4)].disk.view.tip().clone(),
            false => blocks[pick(&mut self.random, blocks.len())].clone(),
        }
    }

    fn claim(&mut self) -> BlockId {
        let real = self.block().id;
        BlockId { height: Height(self.near(real.height.0)), term: Term(self.near(real.term.0)), ..real }
    }

    fn phase(&mut self) -> Phase {
        [Phase::Prepare, Phase::Commit][pick(&mut self.random, 2)]
    }

    fn branch(&mut self, length: usize) -> Branch<TestBlock> {
        let mut last = self.block();
        for _ in 0..pick(&mut self.random, length + 1) * usize::from(last.leader == Some(slot(LIAR))) {
            let oracle = &mut self.world.oracle;
            let certificate = last.chain().find_map(|block| oracle.certificate(Phase::Commit, block.id));
            last = oracle.seal(Contents { certificate, ..last.child(last.id.term, slot(LIAR)) });
        }
        let mut blocks: Vec<_> = last.chain().take(length).cloned().collect();
        blocks.reverse();
        let wanted = [(self.phase(), self.block().id), (self.phase(), last.id)];
        let certificates =
            wanted.into_iter().filter_map(|(phase, block)| self.world.oracle.certificate(phase, block)).collect();
        Branch { blocks, certificates }
    }

    fn act(&mut self, kind: u8, to: usize) {
        let key = Key(slot(LIAR));
        let claim = self.claim();
        let block = self.block().id;
        let term = Term(self.near(self.world.latest_term().0));
        let BlockId { height, hash, .. } = self.claim();
        let executed = ExecutionReport { height, digest: hash };
        let message = match kind {
            0 | 1 => BftMessage::Status(Status {
                term,
                wanted: claim.term,
                tip: self.claim(),
                commit: height,
                lock: claim,
                executed,
                ..self.world.status_like(to)
            }),
            2 => BftMessage::Vote(Vote { term, last: block, signature: key.sign_vote(term, slot(to), block) }),
            3 | 4 => BftMessage::Propose(self.branch(1)),
            5 => BftMessage::Proposed(claim),
            6 => BftMessage::Signed(Signed { phase: self.phase(), block, signatures: vec![key.signature()], executed }),
            7 => self.branch(0).certificates.pop().map_or(BftMessage::Proposed(block), BftMessage::Certified),
            8 => BftMessage::Fetch(Fetch { after: claim, commit: height, to_tip: self.random.chance(500) }),
            9 => BftMessage::Blocks(self.branch(12)),
            10 => BftMessage::ReadRequest(height.0),
            11 => BftMessage::ReadResponse(self.near(2), claim),
            12 => {
                let session = self.world.process(to).sessions[&key.0];
                let message = Message::Want(RepairRequest { height, hash });
                return self.world.input(to, Input::Receive { from: key.0, session, message });
            }
            13 => return self.world.read(to),
            14 => return self.world.write(to, FULL),
            _ => return self.world.run(self.random.between(0, 60)),
        };
        self.world.inject(LIAR, to, message);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(by_tier(16, 500)))]

    #[test]
    fn no_message_panics_the_engine_or_grows_its_memory(
        actions in prop::collection::vec((0..17_u8, prop::sample::select(vec![0, 2, 3]), any::<u64>()), 1..800),
        flood_at in any::<prop::sample::Index>(),
    ) {
        let mut world = World::open(Rules::Standard, 4, 0, &[LIAR]);
        world.grow(0, 12, FULL);
        // Each kind of message comes so often that one value kept for each would exceed the limit.
        let flood = (0..=12).flat_map(|kind| (0..4 * FOOTPRINT_PER_NODE as u64).map(move |seed| (kind, 0, seed)));
        let (before, after) = actions.split_at(flood_at.index(actions.len()));
        for (kind, to, seed) in before.iter().copied().chain(flood).chain(after.iter().copied()) {
            Forger { world: &mut world, random: SimRng::new(seed) }.act(kind, to);
            let status = world.status(to);
            prop_assert!(status.tip.height.since(status.commit.height) <= 8 + status.term.since(status.commit.term));
        }
        for node in world.honest() {
            prop_assert!(world.footprint(node) <= 4 * FOOTPRINT_PER_NODE + world.process(node).reads.len());
        }
        world.expect_writes(&world.honest(), promised_ms(4));
    }
}
