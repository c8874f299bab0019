//! Fixture: a complete chain without a store, which the independent verifier can check from a genesis file and an
//! export. It has real membership blocks and real execution commitments.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs};
use quipu_ledger::asset::{AssetAction, Instruction, InstructionId};
use quipu_ledger::block::{Block, Body, ExecutionCommitment, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec;
use quipu_ledger::execute::{Effects, ExecutionProgress, Sequential, execute_governed};
use quipu_ledger::export::ExportWriter;
use quipu_ledger::governance::{Approved, Governance, GovernanceAction, GovernanceRequest, Level, Upgrade};
use quipu_ledger::membership::{ChangeRequest, Grant, Membership, NamespaceRights, SignedRequest};
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoveryRequest, SignedRecovery};
use quipu_ledger::result::Outcome;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::transaction::SignedTransaction;
use serde_json::{Value, json};

use super::fixture;
use super::maps::Maps;
use super::names::{ALICE, CAROL, approvals, name, namespace};
use super::threads::Threads;

/// The lowest level that this program does not implement.
pub const UNKNOWN_LEVEL: u32 = Level::HIGHEST.0 + 1;
const NETWORK_NAME: &str = "levels";

pub struct ExportedChain {
    pub maps: Maps,
    pub genesis_file: String,
    /// The code of each detail, by `HEIGHT.POSITION`.
    pub details: BTreeMap<String, &'static str>,
    /// The stored text of each refusal by a rule in the last block.
    pub rule_details: Vec<String>,
    /// Whether new headers commit to the latest results, rather than repeat their parent's commitment.
    pub commits: bool,
    /// Whether new blocks are executed as if there were no policies, as dishonest voters might.
    pub ignores_policies: bool,
    /// Whether each new block of transactions carries the certificate of the block this many heights below it.
    pub certificate_lag: Option<usize>,
    /// A false outcome to record for this position of the next block. The headers commit to it.
    pub false_outcome: Option<(usize, Outcome)>,
    /// The leader's clock. Without one, each block is a second after its parent.
    pub clock: Option<TimeMs>,
    /// If set, each block is also executed on these threads, and must have the same effects.
    pub threads: Option<Threads>,
    pub blocks: Vec<Block>,
    /// The execution commitment and the outcomes after each block, from block 1 on.
    pub results: Vec<(ExecutionCommitment, Vec<Outcome>)>,
    pub tip: ChainTip,
    pub governance: Governance,
    progress: ExecutionProgress,
    nonce: u64,
}

impl ExportedChain {
    /// A chain at level 0 with one voter. `change` edits the genesis membership, in which Alice belongs to `org-0`, Bob
    /// and Carol belong to `org-1`, and `deeds` is listed without writers.
    pub fn new(format: u8, change: impl FnOnce(&mut Membership)) -> Self {
        let mut membership = fixture::membership(1);
        let carol = membership.members.iter_mut().find(|member| member.name == "carol");
        carol.unwrap().organisation = "org-1".to_owned();
        grant(&mut membership, "deeds", &[]);
        change(&mut membership);

        let canonical = codec::encode(&(format, NETWORK_NAME, fixture::START, &membership));
        let network = NetworkId(Hash::of(Context::Network, &[&canonical]));
        let template = fixture::genesis_in(format, 0, membership.clone());
        let header = Header {
            network,
            ..*template.header()
        };
        let genesis = Block::new(header, None, template.body().clone()).unwrap();
        let mut chain = Self {
            maps: Maps::default(),
            genesis_file: genesis_file(format, network, &membership),
            details: BTreeMap::new(),
            rule_details: Vec::new(),
            commits: true,
            ignores_policies: false,
            certificate_lag: None,
            false_outcome: None,
            clock: None,
            threads: None,
            tip: ChainTip::genesis(&genesis).unwrap(),
            blocks: vec![genesis],
            results: Vec::new(),
            governance: Governance::genesis(&membership),
            progress: ExecutionProgress::genesis(),
            nonce: 0,
        };
        let voters = Vec::from_iter(membership.voters().map(|node| node.slot.get()));
        chain.execute(fixture::opening(&chain.tip, Term(1), 0, &voters));
        chain
    }

    /// A chain at level 1 in which everyone may write in `cash` (assets), `deeds` (owned) and `notary` (write-once).
    pub fn with_policies(format: u8) -> Self {
        let mut chain = Self::new(format, |_| ());
        chain.send([(CAROL, chain.upgrade(1).to_put())]);
        chain.add_policies();
        chain
    }

    /// Sets the three policies with the first three governance requests, and then grants the namespaces to everyone.
    pub fn add_policies(&mut self) {
        let request =
            |sequence, space, policy| (CAROL, approve_request(self.request(sequence, space, policy)).to_put());
        let outcomes = self.send([
            request(0, "cash", Policy::Assets),
            request(1, "deeds", Policy::Owned),
            request(2, "notary", Policy::WriteOnce),
            // The companion can be read only from the next block on.
            (ALICE, fixture::require("deeds.owner", "plot", Condition::Absent)),
        ]);
        assert_eq!(outcomes[..3], [Outcome::Applied; 3]);
        self.change_membership(|membership| {
            for space in ["cash", "deeds", "notary"] {
                grant(membership, space, &[Grant::Everyone]);
            }
        });
    }

    /// Appends the joint block and the final block of a membership change.
    pub fn change_membership(&mut self, change: impl FnOnce(&mut Membership)) {
        let mut membership = Membership::clone(self.tip.membership());
        change(&mut membership);
        let request = ChangeRequest {
            network: self.tip.network(),
            nonce: [5; 16],
            expires_at: self.next_time().plus(60_000),
            expected_height: self.tip.membership_height(),
            expected_hash: self.tip.membership_hash(),
            membership,
        };
        let approvals = approvals(&request.hash(), 2);
        let joint = self.tip.begin_change(SignedRequest { request, approvals });
        self.execute(self.next_block(fixture::membership_of(joint)));
        let last = self.tip.end_change(&self.certificate(self.height())).unwrap();
        self.execute(self.next_block(fixture::membership_of(last)));
    }

    /// Forces a recovery in which the leader is the only survivor.
    pub fn recover(&mut self) {
        let request = RecoveryRequest {
            network: self.tip.network(),
            expires_at: self.next_time().plus(60_000),
            tip: self.tip.id(),
            certified: Height::ZERO,
            expected_height: self.tip.membership_height(),
            expected_hash: self.tip.membership_hash(),
            survivor: Slot::ZERO,
            learners: Vec::new(),
        };
        let approvals = approvals(&request.hash(), 2);
        let body = fixture::membership_of(self.tip.recover(SignedRecovery { request, approvals }).unwrap());
        let term = self.tip.header().term.plus(RECOVERY_TERM_JUMP);
        self.execute(self.sealed(term, self.tip.header().executed, body));
        self.execute(fixture::opening(&self.tip, term.next(), 0, &[0]));
    }

    /// The height of the last block.
    pub fn height(&self) -> usize {
        self.blocks.len() - 1
    }

    /// The time of the next block.
    pub fn next_time(&self) -> TimeMs {
        let last = self.tip.header().time;
        self.clock.map_or(last.plus(1_000), |clock| clock.max(last))
    }

    /// The sequence number that the next governance request must have.
    pub fn next_sequence(&self) -> u64 {
        let keys = self.maps.state.keys();
        keys.filter(|key| key.key().starts_with(b"request/")).count() as u64
    }

    pub fn upgrade(&self, level: u32) -> Approved<Upgrade> {
        approve_upgrade(Upgrade {
            network: self.tip.network(),
            level: Level(level),
            expires_at: self.next_time().plus(600_000),
        })
    }

    pub fn request(&self, sequence: u64, space: &str, policy: Policy) -> GovernanceRequest {
        GovernanceRequest {
            network: self.tip.network(),
            sequence,
            expires_at: self.next_time().plus(600_000),
            action: GovernanceAction::SetPolicy(namespace(space), policy),
        }
    }

    /// Signs a transaction that expires `lifetime_ms` after the next block.
    pub fn sign(&mut self, sender: u8, lifetime_ms: u64, operations: Vec<Operation>) -> SignedTransaction {
        self.nonce += 1;
        let expires_at = self.next_time().plus(lifetime_ms);
        fixture::transaction(self.tip.network(), sender, self.nonce, expires_at, operations)
    }

    /// Appends a block with one transaction for each sender and operation.
    pub fn send(&mut self, operations: impl IntoIterator<Item = (u8, Operation)>) -> Vec<Outcome> {
        let sign = |(sender, operation)| self.sign(sender, 30_000, vec![operation]);
        let transactions = operations.into_iter().map(sign).collect();
        self.append(transactions)
    }

    pub fn append(&mut self, transactions: Vec<SignedTransaction>) -> Vec<Outcome> {
        let mut body = fixture::transactions_of(transactions);
        let certified = self.certificate_lag.and_then(|lag| self.blocks.len().checked_sub(lag));
        body.certificate = certified.map(|height| self.certificate(height));
        self.execute(self.next_block(body))
    }

    /// The certificate of a block by all its voters.
    pub fn certificate(&self, height: usize) -> Certificate {
        let header = self.blocks[height].header();
        let voters = self.blocks[header.membership.get() as usize].electorate().voters;
        let slots = voters.iter().map(|voter| voter.slot.get());
        let signers = Vec::from_iter(slots.map(|slot| (slot, false, fixture::node_key(slot))));
        fixture::certificate(header, header.term, &signers)
    }

    /// Appends an empty block that commits to all results, as the leader of a quiet network does, and certifies it.
    pub fn finish(&mut self) -> Certificate {
        self.commits = true;
        self.append(Vec::new());
        self.certificate(self.height())
    }

    /// Every block with its outcomes.
    pub fn recorded(&self) -> Vec<RecordedBlock> {
        let outcomes = [Vec::new()]
            .into_iter()
            .chain(self.results.iter().map(|(_, outcomes)| outcomes.clone()));
        let pair = |(block, outcomes): (&Block, _)| RecordedBlock::new(block.clone(), outcomes).unwrap();
        self.blocks.iter().zip(outcomes).map(pair).collect()
    }

    /// Appends a last block without executing it.
    pub fn end_with(&mut self, transactions: Vec<SignedTransaction>) {
        self.commits = true;
        self.blocks
            .push(self.next_block(fixture::transactions_of(transactions)));
    }

    fn next_block(&self, body: Body) -> Block {
        let parent = self.tip.header();
        let executed = if self.commits {
            self.progress.executed
        } else {
            parent.executed
        };
        self.sealed(parent.term, executed, body)
    }

    fn sealed(&self, term: Term, executed: ExecutionCommitment, body: Body) -> Block {
        let header = self.tip.next(term, self.next_time(), Slot::ZERO, executed, &body);
        rules::seal(header, body, &fixture::node_key(0)).unwrap()
    }

    fn execute(&mut self, block: Block) -> Vec<Outcome> {
        // `check` knows no ancestor but the parent, so it would refuse a lagging certificate.
        let check = if self.certificate_lag.is_some() {
            ChainTip::check_stored
        } else {
            ChainTip::check
        };
        self.tip = check(&self.tip, &block).unwrap();
        let membership = self.tip.membership();
        if self.ignores_policies {
            self.governance = Governance::genesis(membership);
        }
        let governed = execute_governed(&Sequential, &self.maps, &block, membership, &self.governance).unwrap();
        if let Some(threads) = self.threads.as_ref().filter(|_| block.transactions().len() > 1) {
            let parallel = execute_governed(threads, &self.maps, &block, membership, &self.governance);
            assert_eq!(parallel.as_ref(), Ok(&governed));
        }
        let mut effects = Effects {
            changes: governed.all_changes(),
            ..governed.effects.clone()
        };
        if let Some((position, outcome)) = self.false_outcome.take() {
            effects.results[position].outcome = outcome;
            effects.leaves[position] = effects.results[position].leaf();
        }
        self.maps.take(&block, &effects);
        let has_journal = membership.parameters.state_proofs;
        let state_root = if has_journal { self.maps.root() } else { Hash::ZERO };
        self.progress = self.progress.after(&effects, state_root);
        for (position, detail) in &governed.details {
            let place = format!("{}.{position}", block.header().height);
            self.details.insert(place, detail.code());
        }
        self.rule_details = Vec::from_iter(governed.rule_details.iter().map(|(_, text)| text.to_string()));
        let outcomes = Vec::from_iter(effects.results.iter().map(|result| result.outcome));
        self.results.push((self.progress.executed, outcomes.clone()));
        if let Some(next) = governed.governance {
            self.governance = next;
        }
        self.blocks.push(block);
        outcomes
    }

    pub fn export(&self) -> Vec<u8> {
        let mut writer = ExportWriter::begin(Vec::new()).unwrap();
        for block in &self.blocks {
            writer.put(block, None).unwrap();
        }
        writer.end().unwrap()
    }

    /// The chain with its details and its final state, as `verify_level_1.py` reads it.
    pub fn to_json(&self) -> Value {
        let records = self.maps.state.iter().map(|(key, stored)| {
            let (version, value) = (stored.version, hex::encode(&stored.value));
            (
                format!("{} {}", key.namespace(), hex::encode(key.key())),
                format!("{}.{} {value}", version.height, version.position),
            )
        });
        json!({
            "details": self.details,
            "export": hex::encode(self.export()),
            "genesis": self.genesis_file,
            "state": records.collect::<BTreeMap<_, _>>(),
        })
    }
}

pub fn approve_upgrade(request: Upgrade) -> Approved<Upgrade> {
    let approvals = approvals(&request.hash(), 2);
    Approved { request, approvals }
}

pub fn approve_request(request: GovernanceRequest) -> Approved<GovernanceRequest> {
    let approvals = approvals(&request.hash(), 2);
    Approved { request, approvals }
}

/// Lists `space` with exactly these writers.
pub fn grant(membership: &mut Membership, space: &str, writers: &[Grant]) {
    membership.namespaces.retain(|rights| rights.name.as_str() != space);
    membership.namespaces.push(NamespaceRights {
        name: namespace(space),
        writers: writers.to_vec(),
    });
    membership.namespaces.sort_by(|a, b| a.name.cmp(&b.name));
}

/// The put of an instruction into `cash`.
pub fn instruct(owner: Owner, id: &str, asset: &str, action: AssetAction) -> Operation {
    let (id, asset) = (InstructionId { owner, id: name(id) }, name(asset));
    Instruction { asset, action }.to_put(&namespace("cash"), &id)
}

/// The genesis file of section 8 of `FORMAT.md`, approved by every organisation.
fn genesis_file(format: u8, network: NetworkId, membership: &Membership) -> String {
    let mut file = format!(
        "format = {format}\nname = {NETWORK_NAME:?}\ntime = {}\n",
        fixture::START.0
    );
    // A JSON string, number or list is also a TOML value.
    let mut table = |title: &str, fields: Value| {
        writeln!(file, "{title}").unwrap();
        for (field, value) in fields.as_object().unwrap().iter().collect::<BTreeMap<_, _>>() {
            writeln!(file, "{field} = {value}").unwrap();
        }
    };
    let parameters = &membership.parameters;
    let fields = json!({
        "max_lifetime": parameters.max_lifetime_ms,
        "certificates": parameters.certificates,
        "approvals": parameters.approvals,
        "state_proofs": parameters.state_proofs,
    });
    table("[parameters]", fields);
    for organisation in &membership.organisations {
        let fields = json!({ "name": organisation.name, "key": encoded(&organisation.key) });
        table("[[organisation]]", fields);
    }
    for member in &membership.members {
        let fields = json!({
            "name": member.name,
            "organisation": member.organisation,
            "key": encoded(&member.key),
            "roles": member.roles,
        });
        table("[[member]]", fields);
    }
    for rights in &membership.namespaces {
        let writers = rights.writers.iter().map(|grant| match grant {
            Grant::Everyone => "everyone".to_owned(),
            Grant::Role(name) => format!("role:{name}"),
            Grant::Organisation(name) => format!("organisation:{name}"),
            Grant::Member(name) => format!("member:{name}"),
        });
        let fields = json!({ "name": rights.name.as_str(), "writers": writers.collect::<Vec<_>>() });
        table("[[namespace]]", fields);
    }
    for node in &membership.nodes {
        let fields = json!({
            "slot": node.slot.get(),
            "name": node.name,
            "organisation": node.organisation,
            "key": encoded(&node.key),
            "incarnation": encoded(&node.incarnation),
            "address": node.address,
            "role": "voter",
        });
        table("[[node]]", fields);
    }
    let approved = Hash::of(Context::GenesisApproval, &[network.0.as_bytes()]);
    for (organisation, signature) in approvals(&approved, 3) {
        let fields = json!({
            "organisation": organisation,
            "network": encoded(&network),
            "signature": encoded(&signature),
        });
        table("[[approval]]", fields);
    }
    file
}

/// The canonical encoding in hex.
pub fn encoded(value: &impl serde::Serialize) -> String {
    hex::encode(codec::encode(value))
}
