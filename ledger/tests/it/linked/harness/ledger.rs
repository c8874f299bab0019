//! One ledger with three voters. It runs in memory, and a store replays it whenever a proof is needed.

use quipu_crypto::id::{Height, Incarnation, NetworkId, Slot};
use quipu_ledger::asset::{self, AssetAction, AssetDefinition, Balance, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, GovernanceRequest, Level, SYSTEM_NAMESPACE};
use quipu_ledger::intent::{
    Decision, DecisionRecord, Intent, IntentRecords, IntentStatus, LOCK_PREFIX, OPEN_PREFIX, SignedIntent, StatusRecord,
};
use quipu_ledger::link::{Contact, Link};
use quipu_ledger::membership::{Grant, Membership};
use quipu_ledger::operation::Operation;
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::prover::AssembledProof;
use quipu_ledger::receipt::VoterSetTransition;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::stored_key;
use quipu_ledger::state::StateKey;
use quipu_ledger::step::Step;
use quipu_ledger::store::{Executor, LogChange, Store, StoreOptions};
use quipu_ledger::system::system_key;
use serde_bytes::ByteBuf;
use tempfile::TempDir;

use crate::fixture;
use crate::generated::chain::{ExportedChain, approve_request, grant, instruct};
use crate::generated::names::{ALICE, BOB, CAROL, account, member, name, namespace, payment, put_bytes};
use crate::generated::threads::Threads;

/// What Alice and Bob each have at first.
pub const FUNDS: i128 = 100;
/// An ordinary namespace in which everyone may write, and which tests shard.
pub const SPREAD: &str = "spread";

/// The outcome of a transaction. A failure has the code of its detail or, without one, of its reason.
pub type Verdict = Result<(), &'static str>;

pub struct Ledger {
    pub chain: ExportedChain,
    replica: Option<Replica>,
}

struct Replica {
    executor: Executor,
    store: Store,
    _dir: TempDir,
}

/// A transfer of EUR.
pub fn pay(id: &str, from: &str, to: &str, units: u128) -> Operation {
    instruct(member(from), id, "EUR", AssetAction::Transfer(payment(from, to, units)))
}

/// A put into a sharded namespace.
pub fn stored(space: &str, key: &str, value: &str) -> Operation {
    put_bytes(space, &stored_key(key.as_bytes()), value.as_bytes())
}

impl Ledger {
    /// A ledger at level 0. `number` determines its network id and its chain format. All ledgers have the same keys, so
    /// only the network id keeps a signature from counting on another one.
    pub fn founded(number: u8) -> Self {
        Self::founded_with(number, |_| ())
    }

    pub fn founded_with(number: u8, change: impl FnOnce(&mut Membership)) -> Self {
        let mut chain = ExportedChain::new(2 - number % 2, |membership| {
            membership.nodes = fixture::membership(3).nodes;
            membership.nodes[0].address = format!("ledger-{number}.example:7000");
            membership.next_slot = Slot(3);
            grant(membership, SPREAD, &[Grant::Everyone]);
            change(membership);
        });
        chain.threads = Some(Threads(3));
        Self { chain, replica: None }
    }

    /// A ledger with the policies of [`ExportedChain::add_policies`]. Carol has issued [`FUNDS`] EUR each to Alice and
    /// Bob, and Alice owns `plot` in `deeds`.
    pub fn at_level(number: u8, level: Level) -> Self {
        let mut ledger = Self::founded(number);
        ledger.upgrade(level);
        ledger.chain.add_policies();
        let definition = AssetDefinition {
            issuer: account("carol"),
            decimals: 2.try_into().unwrap(),
            cap: None,
        };
        let open = |owner| instruct(member(owner), "open", "EUR", AssetAction::Open(account(owner)));
        let outcomes = ledger.chain.send([
            (
                CAROL,
                instruct(member("carol"), "define", "EUR", AssetAction::Define(definition)),
            ),
            (ALICE, open("alice")),
            (BOB, open("bob")),
            (CAROL, pay("alice", "carol", "alice", FUNDS.unsigned_abs())),
            (CAROL, pay("bob", "carol", "bob", FUNDS.unsigned_abs())),
            (ALICE, put_bytes("deeds.owner", b"plot", &member("alice").encode())),
        ]);
        assert_eq!(outcomes, [Outcome::Applied; 6]);
        ledger
    }

    pub fn new(number: u8) -> Self {
        Self::at_level(number, Level::SHARDS)
    }

    /// New ledgers, each linked to all others.
    pub fn linked<const COUNT: usize>() -> [Self; COUNT] {
        let mut ledgers = std::array::from_fn(|number| Self::new(number as u8));
        Self::link_all(&mut ledgers);
        ledgers
    }

    pub fn link_all(ledgers: &mut [Self]) {
        let actions = Vec::from_iter(ledgers.iter().map(|ledger| (ledger.network(), ledger.link_action())));
        for ledger in ledgers {
            let here = ledger.network();
            for (_, action) in actions.iter().filter(|(network, _)| *network != here) {
                assert_eq!(ledger.approve(action.clone()), Ok(()));
            }
        }
    }

    pub fn upgrade(&mut self, level: Level) {
        assert_eq!(self.send(CAROL, [self.chain.upgrade(level.0).to_put()]), Ok(()));
    }

    pub fn network(&self) -> NetworkId {
        self.chain.tip.network()
    }

    /// A link to this ledger's current voters.
    pub fn as_link(&self) -> Link {
        Link::to(&self.chain.blocks[self.chain.tip.membership_height().get() as usize])
    }

    /// The action with which another ledger links this one.
    pub fn link_action(&self) -> GovernanceAction {
        let contact = Contact {
            name: name("other"),
            genesis: String::new(),
            nodes: Vec::new(),
            urls: Vec::new(),
        };
        GovernanceAction::Link(self.as_link(), Box::new(contact))
    }

    /// Replaces the oldest voter other than the leader.
    pub fn replace_voter(&mut self) {
        self.chain.change_membership(|membership| {
            let slot = membership.next_slot.get();
            membership.nodes.remove(1);
            membership.nodes.push(fixture::node(slot, &fixture::node_key(slot)));
            membership.next_slot = Slot(slot + 1);
        });
    }

    /// Appends a block with a transaction for each sender and its operations.
    pub fn run(&mut self, transactions: impl IntoIterator<Item = (u8, Vec<Operation>)>) -> Vec<Verdict> {
        let sign = |(sender, operations)| self.chain.sign(sender, 30_000, operations);
        let transactions = transactions.into_iter().map(sign).collect();
        let (outcomes, height) = (self.chain.append(transactions), self.chain.height());
        let verdict = |(position, outcome)| match outcome {
            Outcome::Applied => Ok(()),
            Outcome::Failed(reason) => {
                let detail = self.chain.details.get(&format!("{height}.{position}"));
                Err(detail.copied().unwrap_or(reason.code()))
            }
        };
        outcomes.into_iter().enumerate().map(verdict).collect()
    }

    pub fn send(&mut self, sender: u8, operations: impl Into<Vec<Operation>>) -> Verdict {
        self.run([(sender, operations.into())])[0]
    }

    /// The operations that carry `step` on this ledger.
    pub fn operations(&self, step: &Step) -> Vec<Operation> {
        step.operations(self.network(), &|namespace| self.chain.governance.policy(namespace))
    }

    /// Carol relays a step.
    pub fn step(&mut self, step: &Step) -> Verdict {
        self.send(CAROL, self.operations(step))
    }

    pub fn prepare(&mut self, signed: &SignedIntent) -> Verdict {
        self.step(&Step::Prepare(signed.clone()))
    }

    /// The operations of an approved request that follows `skipped` others in the next block.
    pub fn request(&self, skipped: u64, action: GovernanceAction) -> Vec<Operation> {
        let request = GovernanceRequest {
            network: self.network(),
            sequence: self.chain.next_sequence() + skipped,
            expires_at: self.chain.next_time().plus(600_000),
            action,
        };
        approve_request(request).operations()
    }

    pub fn approve(&mut self, action: GovernanceAction) -> Verdict {
        self.send(CAROL, self.request(0, action))
    }

    pub fn value(&self, space: &str, key: &[u8]) -> Option<&[u8]> {
        let stored = self.chain.maps.state.get(&StateKey::new(&namespace(space), key))?;
        Some(&stored.value)
    }

    /// The keys of a namespace that start with `prefix`, with their values.
    pub fn scan(&self, space: &str, prefix: &[u8]) -> Vec<(&[u8], &[u8])> {
        let start = StateKey::new(&namespace(space), prefix);
        let later = self.chain.maps.state.range(&start..);
        let found = later.take_while(|(key, _)| key.as_bytes().starts_with(start.as_bytes()));
        found.map(|(key, stored)| (key.key(), &*stored.value)).collect()
    }

    pub fn record(&self, key: &[u8]) -> Option<&[u8]> {
        self.value(SYSTEM_NAMESPACE, key)
    }

    pub fn balance(&self, owner: &str) -> i128 {
        let key = codec::encode(&RecordKey::Account(account(owner), name("EUR")));
        let balance: Balance = asset::decode(self.value("cash.balance", &key).unwrap()).unwrap();
        balance.available
    }

    pub fn status(&self, intent: &Intent) -> Option<IntentStatus> {
        let record = self.record(&StatusRecord::key(intent.id()))?;
        Some(StatusRecord::decode(record).unwrap().status)
    }

    pub fn decision(&self, intent: &Intent) -> Option<Decision> {
        let record = self.record(&DecisionRecord::key(intent.id()))?;
        Some(DecisionRecord::decode(record).unwrap().decision)
    }

    pub fn link(&self, network: NetworkId) -> Link {
        Link::decode(self.record(&Link::key(network)).unwrap()).unwrap()
    }

    pub fn lock_count(&self) -> usize {
        self.scan(SYSTEM_NAMESPACE, LOCK_PREFIX.as_bytes()).len()
    }

    pub fn open_intents(&self) -> Vec<SignedIntent> {
        let open = self.scan(SYSTEM_NAMESPACE, OPEN_PREFIX.as_bytes()).into_iter();
        open.map(|(_, value)| SignedIntent::decode(value).unwrap()).collect()
    }

    pub fn intent_records(&self) -> IntentRecords {
        let mut records = IntentRecords::default();
        for (key, value) in self.scan(SYSTEM_NAMESPACE, b"") {
            records.add(key, value);
        }
        records
    }

    /// A store that has executed every block to the same commitment, and has a certificate of each.
    pub fn store(&mut self) -> &Store {
        let (chain, network) = (&self.chain, self.network());
        let Replica { executor, store, .. } = self.replica.get_or_insert_with(|| {
            let dir = tempfile::tempdir().unwrap();
            let options = StoreOptions {
                block_cache: 1 << 20,
                write_buffers: 4 << 20,
                ..StoreOptions::default()
            };
            let store = Store::create_with(dir.path(), network, &chain.blocks[0], Incarnation([7; 16]), &options);
            let store = store.unwrap();
            let executor = Executor::open(&store).unwrap();
            Replica {
                executor,
                store,
                _dir: dir,
            }
        });
        for height in store.tip().height.next().get() as usize..chain.blocks.len() {
            let block = &chain.blocks[height];
            store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
            assert_eq!(executor.execute(block).unwrap().executed, chain.results[height - 1].0);
            store
                .write_log(&[LogChange::Certify(chain.certificate(height))], false)
                .unwrap();
        }
        store
    }

    /// A proof of the latest state, for a verifier that trusts the block at `since` or else the genesis.
    pub fn prove(&mut self, query: StateQuery, since: Option<Height>) -> StateProof {
        if self.chain.tip.header().item_count > 0 {
            self.chain.finish();
        }
        match self.store().prove_state(query, None, since, 100).unwrap() {
            AssembledProof::Proof(proof) => *proof,
            other => panic!("{other:?}"),
        }
    }

    /// A proof of a record that a link to the current voters accepts.
    pub fn proof(&mut self, key: &[u8]) -> ByteBuf {
        let mut proof = self.prove(StateQuery::Key(system_key(key)), None);
        (proof.certification.steps, proof.certification.certified.roll) = (Vec::new(), None);
        proof.encode().into()
    }

    /// The steps that take another ledger's `link` to the current voters. Empty after a forced recovery.
    pub fn advances(&mut self, mut link: Link) -> Vec<Step> {
        let query = StateQuery::Key(system_key(b"linked"));
        let certification = self.prove(query, Some(link.membership.height)).certification;
        let signed = certification.steps.into_iter().map_while(|step| match step {
            VoterSetTransition::Signed(header) => Some(*header),
            VoterSetTransition::Ruled(_) => None,
        });
        let advance = |header| {
            link = link.advanced_by(&header)?;
            Some(Step::Advance(link.clone(), Box::new(header)))
        };
        signed.chain([certification.certified]).filter_map(advance).collect()
    }
}
