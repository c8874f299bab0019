//! Random traffic for a chain: mostly sensible operations, mixed with mistakes, false requests and corrupted bytes. The
//! same seed always gives the same chain.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::signature::Signature;
use quipu_ledger::asset::{self, Account, Amount, AssetAction, AssetDefinition, OpenHold, Payment, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Name, Owner, Policy};
use quipu_ledger::transaction::SignedTransaction;

use super::chain::{ExportedChain, UNKNOWN_LEVEL, approve_request, approve_upgrade, instruct};
use super::names::{ALICE, BOB, CAROL, STRANGER, member, name, namespace, put_bytes};
use super::{fixture, level_4};

const NAMESPACES: [&str; 11] = [
    "default",
    "audit",
    "cash",
    "cash.balance",
    "cash.owner",
    "deeds",
    "deeds.owner",
    "notary",
    "notary.owner",
    "unlisted",
    SYSTEM_NAMESPACE,
];

pub struct Traffic {
    state: u64,
    /// Earlier transactions, some of which are sent again.
    sent: Vec<SignedTransaction>,
    /// Whether the chain has been upgraded, so that an upgrade without a mistake can do no harm.
    pub is_upgraded: bool,
    /// Whether to send the actions of level 4 too, whatever the chain's level is.
    pub has_level_4_actions: bool,
}

impl Traffic {
    pub const fn new(seed: u64) -> Self {
        Self {
            state: seed,
            sent: Vec::new(),
            is_upgraded: false,
            has_level_4_actions: false,
        }
    }

    /// A number below `bound`, from the high bits of a linear congruential generator.
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.state >> 33) as usize % bound
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// Appends blocks of random transactions. About half of the headers commit to new results.
    pub fn fill(&mut self, chain: &mut ExportedChain, blocks: usize) {
        for _ in 0..blocks {
            let transactions: Vec<_> = (0..self.below(50)).map(|_| self.transaction(chain)).collect();
            chain.commits = self.one_in(2);
            chain.append(transactions);
        }
    }

    fn transaction(&mut self, chain: &mut ExportedChain) -> SignedTransaction {
        if !self.sent.is_empty() && self.one_in(30) {
            let age = self.below(self.sent.len().min(60));
            return self.sent[self.sent.len() - 1 - age].clone();
        }
        let (mut sender, first) = self.operation(chain);
        let mut operations = vec![first];
        while self.one_in(4) {
            // Prefer operations that the same sender may perform.
            let mut candidates = (0..4).map(|_| self.operation(chain));
            operations.extend(candidates.find(|(by, _)| *by == sender).map(|(_, operation)| operation));
        }
        if self.one_in(15) {
            sender = self.pick(&[ALICE, BOB, CAROL, STRANGER]);
        }
        let lifetime_ms = if self.one_in(20) {
            self.pick(&[0, 1, 60_000, 60_001])
        } else {
            30_000
        };
        let transaction = chain.sign(sender, lifetime_ms, operations);
        self.sent.push(transaction.clone());
        transaction
    }

    /// An operation, and a sender that is likely to be allowed to perform it.
    fn operation(&mut self, chain: &ExportedChain) -> (u8, Operation) {
        let anyone = self.pick(&[ALICE, BOB, CAROL]);
        let key = format!("key-{}", self.below(12));
        let (sender, mut operation) = match self.below(24) {
            0 | 1 => (anyone, self.false_upgrade(chain)),
            2 | 3 => (anyone, self.request(chain)),
            4 => (anyone, fixture::put("notary", &key, self.pick(&["", "hash"]))),
            5 | 6 => (anyone, put_bytes("deeds.owner", key.as_bytes(), &self.owner().encode())),
            7 => (anyone, fixture::put("deeds", &key, self.pick(&["", "deed"]))),
            8 => (anyone, fixture::delete("deeds", &key)),
            9 => (anyone, fixture::put(self.pick(&NAMESPACES), &key, "junk")),
            10 => (anyone, fixture::delete(self.pick(&NAMESPACES), &key)),
            11 => (anyone, self.require(chain, &key)),
            _ => self.instruction(chain),
        };
        if let Operation::Put { key, value, .. } = &mut operation
            && self.one_in(12)
        {
            let bytes = if value.is_empty() || self.one_in(3) { key } else { value };
            let at = self.below(bytes.len());
            match self.below(4) {
                0 => bytes.truncate(at.max(1)),
                1 => bytes.push(0),
                2 => bytes[at] = self.pick(&[0, 1, 2, 19, 0x80, 0xff]),
                _ => bytes[at] ^= 1 << self.below(8),
            }
        }
        (sender, operation)
    }

    /// A condition on an existing record, which may be a computed one, or on a key in any namespace.
    fn require(&mut self, chain: &ExportedChain, key: &str) -> Operation {
        let state = &chain.maps.state;
        let Some((key, stored)) = state.iter().nth(self.below(state.len() * 3 / 2 + 1)) else {
            return fixture::require(self.pick(&NAMESPACES), key, Condition::Absent);
        };
        Operation::Require {
            namespace: namespace(key.namespace()),
            key: key.key().to_vec(),
            condition: self.pick(&[
                Condition::Absent,
                Condition::Version(stored.version),
                Condition::Value(stored.value.clone()),
            ]),
        }
    }

    /// An upgrade that does not count. Most are to an unknown level, which would stop a verifier that accepted one.
    fn false_upgrade(&mut self, chain: &ExportedChain) -> Operation {
        let mut upgrade = chain
            .upgrade(self.pick(&[1, UNKNOWN_LEVEL, UNKNOWN_LEVEL, u32::MAX]))
            .request;
        match self.below(8) {
            0 => upgrade.network = NetworkId(Hash::ZERO),
            1 => upgrade.expires_at = chain.next_time(),
            2 => upgrade = chain.upgrade(0).request,
            3 if self.is_upgraded => upgrade = chain.upgrade(1).request,
            4 => {
                let value = codec::encode(&chain.upgrade(2));
                return put_bytes(SYSTEM_NAMESPACE, self.pick(&["level/1", "level/02"]).as_bytes(), &value);
            }
            _ => {
                let mut approved = approve_upgrade(upgrade);
                self.spoil(&mut approved.approvals);
                return approved.to_put();
            }
        }
        approve_upgrade(upgrade).to_put()
    }

    fn spoil(&mut self, approvals: &mut Vec<(String, Signature)>) {
        match self.below(6) {
            0 => approvals.truncate(1),
            1 => approvals.reverse(),
            2 => approvals[1] = approvals[0].clone(),
            3 => approvals[1].1 = approvals[0].1,
            4 => approvals.push(("org-2".to_owned(), approvals[0].1)),
            _ => approvals[1].0 = "org-9".to_owned(),
        }
    }

    fn request(&mut self, chain: &ExportedChain) -> Operation {
        let next = chain.next_sequence();
        let sequence = self.pick(&[next, next, next, next, next, next + 1, 0]);
        let (long, fresh) = ("n".repeat(56 + self.below(2)), format!("space-{}", self.below(9)));
        let taken = ["cash", "default", "audit", "x.owner", "x.balance", SYSTEM_NAMESPACE];
        let taken = self.pick(&taken);
        let space = self.pick(&[taken, taken, taken, &long, &fresh]);
        let policy = self.pick(&[Policy::WriteOnce, Policy::Owned, Policy::Assets]);
        let mut request = chain.request(sequence, space, policy);
        match self.below(12) {
            0 => request.network = NetworkId(Hash::ZERO),
            1 => request.expires_at = chain.next_time(),
            _ => (),
        }
        let mut approved = approve_request(request);
        if self.one_in(10) {
            self.spoil(&mut approved.approvals);
        }
        approved.to_put()
    }

    fn owner(&mut self) -> Owner {
        match self.below(16) {
            0 => member("org-1"),
            1 => Owner::Organisation(name("bob")),
            2..=5 => Owner::Organisation(name("org-1")),
            _ => member(self.pick(&["alice", "alice", "bob"])),
        }
    }

    fn account(&mut self) -> Account {
        let label = self.one_in(6).then(|| name(&"é".repeat(32)));
        let owner = self.owner();
        Account { owner, label }
    }

    fn amount(&mut self) -> Amount {
        let units = match self.below(20) {
            0 => return Amount::MAX,
            1 => 1 << 100,
            _ => self.below(12) as u128 + 1,
        };
        Amount::new(units).unwrap()
    }

    /// An instruction in `cash`, and a sender that is likely to be allowed to give it.
    pub fn instruction(&mut self, chain: &ExportedChain) -> (u8, Operation) {
        let rare = format!("rare-{}", self.below(40));
        let mut asset = name(self.pick(&["EUR", "EUR", "EUR", "EUR", "USD", "USD", &rare]));
        let mut payment = Payment {
            from: self.account(),
            to: self.account(),
            amount: self.amount(),
        };
        let (kind, mut hold) = (self.below(20), name("none"));
        let holds = open_holds(chain);
        if kind >= 15 && !holds.is_empty() {
            let (id, open) = self.pick(&holds);
            hold = id;
            match self.below(12) {
                0 => (payment.from, payment.to) = (open.payment.from, open.payment.to),
                1 => (asset, payment.from) = (open.asset, open.payment.from),
                2 => {
                    (asset, payment) = (open.asset, open.payment);
                    payment.from.label = Some(name("other"));
                }
                3..=6 => (asset, payment) = (open.asset, open.payment),
                _ => (asset, payment.from, payment.to) = (open.asset, open.payment.from, open.payment.to),
            }
        }
        let (payer, payee) = (payment.from.owner.clone(), payment.to.owner.clone());
        let (mut owner, action) = match kind {
            _ if self.has_level_4_actions && self.one_in(2) => {
                level_4::random_action(&chain.maps, &asset, payment, [(); 3].map(|()| self.below(1 << 16)))
            }
            0 => {
                let definition = AssetDefinition {
                    issuer: payment.from,
                    decimals: self.pick(&[0, 2, 18]).try_into().unwrap(),
                    cap: self.one_in(2).then_some(payment.amount),
                };
                (payer, AssetAction::Define(definition))
            }
            1..=4 => (payer, AssetAction::Open(payment.from)),
            5..=9 => (payer, AssetAction::Transfer(payment)),
            10..=14 => {
                let deadline = TimeMs(chain.next_time().0 + self.pick(&[0, 1_000, 2_000, 3_000, 90_000, 90_000]));
                (payer, AssetAction::Hold { payment, deadline })
            }
            15..=17 => (payee, AssetAction::Post { hold, payment }),
            _ => {
                let Payment { from, to, .. } = payment;
                (self.pick(&[payer, payee]), AssetAction::Void { hold, from, to })
            }
        };
        if self.one_in(20) {
            owner = self.owner();
        }
        let sender = match &owner {
            Owner::Member(name) if name.as_str() == "alice" => ALICE,
            Owner::Member(name) if name.as_str() == "carol" => CAROL,
            Owner::Member(_) => BOB,
            Owner::Organisation(_) => self.pick(&[BOB, CAROL]),
        };
        let ids = self.pick(&[2, 1 << 30, 1 << 30, 1 << 30, 1 << 30]);
        let id = format!("id-{}", self.below(ids));
        (sender, instruct(owner, &id, asset.as_str(), action))
    }
}

/// The id and the record of each open hold in `cash`.
fn open_holds(chain: &ExportedChain) -> Vec<(Name, OpenHold)> {
    let records = chain.maps.state.iter();
    let records = records.filter(|(key, _)| key.namespace() == "cash.balance");
    let holds = records.filter_map(|(key, stored)| match asset::decode(key.key()).unwrap() {
        RecordKey::Hold(id) => Some((id.id, asset::decode(&stored.value).unwrap())),
        _ => None,
    });
    holds.collect()
}
