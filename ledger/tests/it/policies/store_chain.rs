//! Fixture: a stored chain that can be upgraded, reopened, copied and restored from a snapshot.

use std::path::Path;

use quipu_crypto::id::{Height, Incarnation, Term};
use quipu_ledger::asset::{self, AssetAction, Balance, Instruction, InstructionId};
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level, Upgrade};
use quipu_ledger::membership::{Grant, SignedRequest};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Policy;
use quipu_ledger::result::Outcome;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::snapshot::{NextFetch, RestoreOutcome, SnapshotDownload, StateSnapshot, StateSyncError};
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{ExecutionPool, Executor, LogChange, Store};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::{self, AuditFinding, VerifyError, VerifyReport};
use tempfile::TempDir;

use super::chain::{ALICE, BOB, CAROL, account, approvals, member, name, namespace, payment};
use crate::fixture;
use crate::fixture::raw::at_level;
use crate::fixture::{by, small_store};
use crate::generated::names::{instruction_of, issued_by, rights};

/// A chain format, and whether the network has state proofs.
pub type Kind = (u8, bool);

/// Runs `test` on every kind of chain, concurrently.
pub fn for_every_kind(test: impl Fn(Kind) + Sync) {
    std::thread::scope(|scope| {
        for kind in [(1, false), (1, true), (2, false), (2, true)] {
            let test = &test;
            let thread = std::thread::Builder::new().name(format!("{kind:?}"));
            thread.spawn_scoped(scope, move || test(kind)).unwrap();
        }
    });
}

pub fn create(dir: &Path, genesis: &Block) -> Store {
    let network = genesis.header().network;
    Store::create_with(dir, network, genesis, Incarnation([7; 16]), &small_store()).unwrap()
}

pub fn open(dir: &Path) -> Store {
    Store::open_with(dir, &small_store()).unwrap()
}

pub fn copy_of(store: &Store) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::remove_dir(dir.path()).unwrap();
    store.checkpoint(dir.path()).unwrap();
    dir
}

pub fn records(store: &Store, family: Family) -> Vec<(Vec<u8>, Vec<u8>)> {
    let records = store.records(family).unwrap().map(Result::unwrap);
    records.map(|(key, value)| (key.into(), value.into())).collect()
}

pub fn meta_record(store: &Store, key: &str) -> Option<Vec<u8>> {
    let mut records = records(store, Family::Meta).into_iter();
    records.find(|record| record.0 == key.as_bytes()).map(|record| record.1)
}

pub fn format_of(store: &Store) -> u32 {
    u32::from_be_bytes(meta_record(store, "format").unwrap().try_into().unwrap())
}

pub fn instruction_id(owner: &str, id: &str) -> InstructionId {
    instruction_of(member(owner), id)
}

pub fn instruct(owner: &str, id: &str, action: AssetAction) -> Operation {
    let asset = name("EUR");
    Instruction { asset, action }.to_put(&namespace("cash"), &instruction_id(owner, id))
}

pub fn available(value: &[u8]) -> i128 {
    asset::decode::<Balance>(value).unwrap().available
}

pub struct StoredChain {
    pub store: Store,
    /// Only absent while it is being reopened.
    executor: Option<Executor>,
    pub tip: ChainTip,
    /// By height.
    pub blocks: Vec<Block>,
    nonce: u64,
    _dir: TempDir,
}

impl StoredChain {
    pub fn new((format, state_proofs): Kind) -> Self {
        let mut membership = fixture::membership(3);
        membership.parameters.state_proofs = state_proofs;
        let genesis = fixture::genesis_in(format, 1, membership);
        let dir = tempfile::tempdir().unwrap();
        let store = create(dir.path(), &genesis);
        let mut chain = Self {
            executor: Some(Executor::open(&store).unwrap()),
            store,
            tip: ChainTip::genesis(&genesis).unwrap(),
            blocks: vec![genesis],
            nonce: 0,
            _dir: dir,
        };
        chain.write(fixture::opening(&chain.tip, Term(1), 0, &[0, 1]));
        chain
    }

    /// A chain that is upgraded in block 2, and in whose last block Carol issues 100 EUR to Alice.
    pub fn bank(kind: Kind) -> Self {
        let mut chain = Self::new(kind);
        chain.apply(CAROL, chain.upgrade(1, 2));
        chain.apply(CAROL, chain.set_policy(0, "cash", Policy::Assets));
        chain.list(&["cash", "default"]);
        let definition = issued_by(account("carol"));
        let issue = AssetAction::Transfer(payment("carol", "alice", 100));
        let block = vec![
            chain.sign(CAROL, instruct("carol", "define", AssetAction::Define(definition))),
            chain.sign(ALICE, instruct("alice", "open", AssetAction::Open(account("alice")))),
            chain.sign(BOB, instruct("bob", "open", AssetAction::Open(account("bob")))),
            chain.sign(CAROL, instruct("carol", "issue", issue)),
        ];
        assert_eq!(chain.run(block), [Outcome::Applied; 4]);
        chain
    }

    pub fn executor(&mut self) -> &mut Executor {
        self.executor.as_mut().unwrap()
    }

    /// Replaces the executor with one that knows only what is stored.
    pub fn reopen_executor(&mut self) {
        self.executor = None;
        self.executor = Some(Executor::open(&self.store).unwrap());
    }

    pub fn height(&self) -> Height {
        self.tip.id().height
    }

    /// Appends a block without executing it.
    pub fn append(&mut self, block: Block) {
        self.tip = self.tip.extend(&block).unwrap();
        let change = LogChange::Append(block.clone());
        self.store.write_log(&[change], false).unwrap();
        self.blocks.push(block);
    }

    pub fn write(&mut self, block: Block) -> Vec<Outcome> {
        self.append(block);
        let executor = self.executor.as_mut().unwrap();
        let results = executor.execute(self.blocks.last().unwrap()).unwrap().results;
        results.iter().map(|result| result.outcome).collect()
    }

    pub fn next_block(&self, transactions: Vec<SignedTransaction>) -> Block {
        fixture::next(&self.tip, fixture::transactions_of(transactions))
    }

    pub fn run(&mut self, transactions: Vec<SignedTransaction>) -> Vec<Outcome> {
        self.write(self.next_block(transactions))
    }

    pub fn sign(&mut self, sender: u8, operation: Operation) -> SignedTransaction {
        self.nonce += 1;
        let expires_at = self.tip.header().time.plus(30_000);
        fixture::transaction(self.tip.network(), sender, self.nonce, expires_at, vec![operation])
    }

    pub fn send(&mut self, sender: u8, operation: Operation) -> Outcome {
        let transaction = self.sign(sender, operation);
        self.run(vec![transaction])[0]
    }

    /// Executes a block with one transaction, which must be applied. Returns its height.
    #[track_caller]
    pub fn apply(&mut self, sender: u8, operation: Operation) -> Height {
        assert_eq!(self.send(sender, operation), Outcome::Applied);
        self.height()
    }

    /// A payment from Alice to Bob.
    pub fn pay(&mut self, units: u128) -> SignedTransaction {
        let action = AssetAction::Transfer(payment("alice", "bob", units));
        self.sign(ALICE, instruct("alice", &self.nonce.to_string(), action))
    }

    /// An upgrade with this many approvals, of which two are needed.
    pub fn upgrade(&self, level: u32, approvers: u8) -> Operation {
        let request = Upgrade {
            network: self.tip.network(),
            level: Level(level),
            expires_at: self.tip.header().time.plus(600_000),
        };
        let approvals = approvals(&request.hash(), approvers);
        Approved { request, approvals }.to_put()
    }

    pub fn set_policy(&self, sequence: u64, space: &str, policy: Policy) -> Operation {
        let request = GovernanceRequest {
            network: self.tip.network(),
            sequence,
            expires_at: self.tip.header().time.plus(600_000),
            action: GovernanceAction::SetPolicy(namespace(space), policy),
        };
        let approvals = approvals(&request.hash(), 2);
        Approved { request, approvals }.to_put()
    }

    /// Changes the membership so that it lists exactly these namespaces, given in order, for everyone.
    pub fn list(&mut self, spaces: &[&str]) {
        let mut membership = (**self.tip.membership()).clone();
        membership.namespaces = spaces.iter().map(|space| rights(space, &[Grant::Everyone])).collect();
        let request = fixture::change_request(&self.tip, self.tip.header().time.plus(60_000), membership);
        let approvals = approvals(&request.hash(), 2);
        let joint = self.tip.begin_change(SignedRequest { request, approvals });
        self.write(fixture::next(&self.tip, fixture::membership_of(joint)));
        self.run(Vec::new());
        let certificate = self.keep(fixture::certificate(self.tip.header(), Term(1), &by(&[0, 1])));
        let last = self.tip.end_change(&certificate).unwrap();
        self.write(fixture::next(&self.tip, fixture::membership_of(last)));
    }

    fn keep(&self, certificate: Certificate) -> Certificate {
        let change = LogChange::Certify(certificate.clone());
        self.store.write_log(&[change], false).unwrap();
        certificate
    }

    /// Appends a certified block that commits to the execution of all earlier ones.
    pub fn settle(&mut self) {
        let executed = self.executor().executed();
        self.settle_on(executed);
    }

    /// Appends a certified block with this execution commitment.
    pub fn settle_on(&mut self, executed: ExecutionCommitment) {
        let body = fixture::transactions_of(Vec::new());
        self.write(fixture::next_executed(&self.tip, executed, body));
        self.keep(fixture::certificate(self.tip.header(), Term(1), &by(&[0, 1])));
    }

    pub fn export(&self) -> Vec<u8> {
        fixture::export(&self.blocks)
    }

    pub fn verify(&self, dir: &Path, level: verify::Level) -> Result<VerifyReport, VerifyError> {
        let options = at_level(level);
        verify::run(dir, &self.blocks[0], options, &mut |_| ())
    }

    pub fn findings(&self, dir: &Path) -> Vec<AuditFinding> {
        self.verify(dir, verify::Level::Replay).unwrap().findings
    }

    /// Restores a store in `dir` from `snapshot`, with this chain's headers and blocks. Also returns the store that it
    /// would replace.
    pub fn restore(&self, dir: &Path, snapshot: &StateSnapshot<'_>) -> (Store, Result<RestoreOutcome, StateSyncError>) {
        let (own, download) = self.download(dir, snapshot);
        let outcome = download.assemble(&own, &small_store(), ExecutionPool::none());
        (own, outcome)
    }

    /// The first half of [`Self::restore`].
    pub fn download(&self, dir: &Path, snapshot: &StateSnapshot<'_>) -> (Store, SnapshotDownload) {
        download_from(&self.store, &self.blocks[0], dir, snapshot)
    }

    /// Like [`Self::restore`], for an honest snapshot. Returns the new store.
    pub fn join(&self, dir: &Path, snapshot: &StateSnapshot<'_>) -> Store {
        join_from(&self.store, &self.blocks[0], dir, snapshot)
    }
}

/// Downloads `snapshot` into a new store in `dir`, with the headers and blocks of `source`.
fn download_from(
    source: &Store,
    genesis: &Block,
    dir: &Path,
    snapshot: &StateSnapshot<'_>,
) -> (Store, SnapshotDownload) {
    let own = create(&dir.join("data"), genesis);
    let mut download = SnapshotDownload::open(&dir.join("staging"), &own, &small_store()).unwrap();
    let key = fixture::node_key(1);
    loop {
        let added = match download.wanted().unwrap() {
            NextFetch::Nothing => break,
            NextFetch::Manifest => download.add_manifest(snapshot.manifest().clone().sign(&key), &key.public()),
            NextFetch::Chunk(hash) => download.add_chunk(hash, &snapshot.chunk(hash).unwrap().unwrap()),
            NextFetch::Headers(first) => download.add_headers(source.header_run(first).unwrap().unwrap()),
            NextFetch::Blocks(first, last) => download.add_blocks(source.backfill_blocks(first, last, 1).unwrap()),
        };
        added.unwrap();
    }
    (own, download)
}

/// Restores and opens a store in `dir` from an honest `snapshot`, with the headers and blocks of `source`.
pub fn join_from(source: &Store, genesis: &Block, dir: &Path, snapshot: &StateSnapshot<'_>) -> Store {
    let (own, download) = download_from(source, genesis, dir, snapshot);
    let Ok(RestoreOutcome::Whole(download)) = download.assemble(&own, &small_store(), ExecutionPool::none()) else {
        panic!("the snapshot was refused");
    };
    download.install(own, &dir.join("data"), &[]).unwrap();
    open(&dir.join("data"))
}

/// Executes the rest of a chain, and appends those of its `blocks` that `store` lacks.
pub fn catch_up(store: &Store, blocks: &[Block]) -> Executor {
    let mut executor = Executor::open(store).unwrap();
    for block in &blocks[executor.executed().height.next().get() as usize..] {
        if block.header().height > store.tip().height {
            store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
        }
        executor.execute(block).unwrap();
    }
    executor
}
