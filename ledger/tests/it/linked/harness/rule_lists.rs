//! Ledgers with application rules, and random traffic under lists that keep changing.

use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::intent::Intent;
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::rule_list::{NamedRule, RuleList};
use quipu_ledger::shard::{Ring, stored_key};
use quipu_ledger::step::Step;

use super::{Ledger, SPREAD, leg, shard, signed};
use crate::fixture::put;
use crate::generated::chain::grant;
use crate::generated::names::{ALICE, BOB, CAROL, name, namespace, put_bytes};
use crate::generated::traffic::Traffic;

const SPACES: [&str; 7] = ["default", "default", "default", SPREAD, SPREAD, "deeds", "notary"];
const KEYS: [&str; 4] = ["key-0", "key-1", "key-10", "plot"];
const CHECKS: [&str; 12] = [
    "old == null || new == null || new.n >= old.n",
    "op != 'update' || old_raw != new_raw",
    "get('default', new.next).n != new.n",
    "raw('spread', key) != new_raw",
    "raw('default', key) == null || get('default', key).n > 0",
    "get('spread', 'key-0') != null || sender.member == 'alice'",
    "'writer' in sender.roles || sender.organisation == 'org-1' && time / 1000 % 2 == 0",
    "key.matches('^key-[0-9]$') || old.all(f, f in new)",
    // With a long `pad`, these two exhaust the budget of some transactions.
    "old.pad.split('a').size() > 0 || true",
    "new.all(f, old.pad.matches('a{1,2}b')) || true",
    "new.n * decimal('0.5') < 1",
    "unknown",
];
const PAYMENT_CHECKS: [&str; 5] = [
    "!has(new.amount) || new.amount <= 6",
    "new.from.owner == 'member:' + sender.member || new.account.label == null",
    "new.action != 'hold' || new.deadline - time > 2000",
    "key.matches('[0-6]$') && size(new_raw) < 80",
    "new.asset == 'EUR' || raw('default', 'key-0') != null",
];

/// A rule for every write of every key.
pub fn rule(name: &str, check: &str) -> NamedRule {
    NamedRule {
        name: name.to_owned(),
        prefix: Vec::new(),
        on: 7,
        check: check.to_owned(),
        message: String::new(),
    }
}

pub fn set_rules(space: &str, rules: impl Into<Vec<NamedRule>>) -> GovernanceAction {
    GovernanceAction::SetRules(namespace(space), RuleList(rules.into()))
}

/// A require on the key of `operation`.
pub fn declare(operation: &Operation, condition: Condition) -> Operation {
    Operation::Require {
        namespace: operation.namespace().clone(),
        key: operation.key().to_vec(),
        condition,
    }
}

impl Ledger {
    /// Replaces the rules of `space` by one rule with the name `only`.
    #[track_caller]
    pub fn enforce(&mut self, space: &str, check: &str) {
        assert_eq!(self.approve(set_rules(space, [rule("only", check)])), Ok(()), "{check}");
    }

    /// A linked ledger with a sharded namespace. It gets random writes, payments, intents and rule lists: for one round
    /// at level 4, and then for `rounds` rounds at level 5.
    pub fn with_random_rules(seed: u64, rounds: usize) -> Self {
        let (mut ledger, home) = (Self::new((seed % 2) as u8), Self::founded(2));
        let (ring, mut traffic) = (Ring::new(vec![ledger.network()]), Traffic::new(seed));
        (traffic.is_upgraded, traffic.has_level_4_actions) = (true, true);
        ledger.allow_controls();
        assert_eq!(ledger.approve(home.link_action()), Ok(()));
        shard(std::slice::from_mut(&mut ledger), SPREAD, &ring, &ring);
        ledger
            .chain
            .change_membership(|membership| grant(membership, "limits", &[Grant::Everyone]));
        assert_eq!(ledger.send(BOB, [put("limits", "most", "7")]), Ok(()));
        for round in 0..=rounds {
            if round == 1 {
                ledger.upgrade(Level::RULES);
            }
            for _ in 0..3 {
                let mut block = Vec::from_iter((0..16).map(|at| ledger.random_transaction(at, &home, &mut traffic)));
                let request = ledger.request(0, random_list(&mut traffic));
                block.insert(traffic.pick(&[0, 8, 16]), (CAROL, request));
                ledger.run(block);
            }
            traffic.fill(&mut ledger.chain, 1);
            ledger.commit_open_intents();
        }
        ledger
    }

    /// Continues a chain of [`Self::with_random_rules`]: a rule now limits the numbers in `default` to 7, by a value
    /// that is older than the upgrade. Returns the operations that write `number`.
    pub fn limit_and_write(&mut self, number: u8) -> [Operation; 2] {
        self.enforce("default", "new <= get('limits', 'most')");
        [
            put("default", "limited", &number.to_string()),
            declare(&put("limits", "most", ""), Condition::Present),
        ]
    }

    fn random_transaction(&self, nonce: u8, home: &Self, traffic: &mut Traffic) -> (u8, Vec<Operation>) {
        let (signer, operations) = self.random_operations(traffic);
        let (kind, code) = (
            traffic.pick(&[0, 0, 1, 2, 2]),
            traffic.pick(&["rule_failed", "undeclared_read"]),
        );
        if traffic.pick(&[true, true, false]) {
            return (signer, operations);
        }
        let (second, further) = self.random_operations(traffic);
        let mut legs = vec![leg(self, signer, operations), leg(self, second, further)];
        legs.truncate(traffic.pick(&[1, 2]));
        let signed = signed(Intent {
            nonce: [nonce; 16],
            deadline: self.chain.next_time().plus(600_000),
            home: if kind == 0 { self.network() } else { home.network() },
            legs,
        });
        let step = match kind {
            0 => Step::Execute(signed),
            1 => Step::Prepare(signed),
            _ => Step::Refuse(signed, name(code)),
        };
        (CAROL, self.operations(&step))
    }

    /// A sender, and writes or a payment with random requires.
    pub fn random_operations(&self, traffic: &mut Traffic) -> (u8, Vec<Operation>) {
        let (sender, payment) = traffic.instruction(&self.chain);
        let write = (traffic.pick(&[ALICE, BOB]), vec![random_write(traffic)]);
        let (sender, mut operations) = traffic.pick(&[(sender, vec![payment]), write.clone(), write]);
        for _ in 0..traffic.pick(&[0, 1, 3, 5]) {
            let write = random_write(traffic);
            let value = self.value(write.namespace().as_str(), write.key());
            let read = declare(&write, value.map_or(Condition::Absent, |_| Condition::Present));
            operations.insert(
                traffic.pick(&[0, operations.len()]),
                traffic.pick(&[write, read.clone(), read]),
            );
        }
        (sender, operations)
    }
}

fn random_write(traffic: &mut Traffic) -> Operation {
    let (space, key) = (traffic.pick(&SPACES), traffic.pick(&KEYS).as_bytes());
    let key = if space == SPREAD { stored_key(key) } else { key.to_vec() };
    let (number, next) = (traffic.pick(&["0", "1", "1.5", "2"]), traffic.pick(&KEYS));
    let pad = "a".repeat(traffic.pick(&[0, 15, 700, 900, 3_000]));
    let json = format!(r#"{{"n": {number}, "next": "{next}", "pad": "{pad}"}}"#);
    if traffic.pick(&[true, false, false, false, false]) {
        return Operation::Delete {
            namespace: namespace(space),
            key,
        };
    }
    put_bytes(
        space,
        &key,
        traffic.pick(&[&json, &json, &json, &json, "", "null"]).as_bytes(),
    )
}

/// A request for up to three random rules, which do not always compile.
pub fn random_list(traffic: &mut Traffic) -> GovernanceAction {
    let ordinary = (traffic.pick(&SPACES), &CHECKS[..]);
    let (space, checks) = traffic.pick(&[ordinary, ordinary, ordinary, ("cash", &PAYMENT_CHECKS[..])]);
    let rules = (0..traffic.pick(&[0, 1, 2, 2, 3])).map(|number| NamedRule {
        prefix: traffic.pick(&["", "", "", "", "key-1", "id-1"]).into(),
        on: traffic.pick(&[1, 2, 3, 4, 6, 7, 7, 7]),
        ..rule(&number.to_string(), traffic.pick(checks))
    });
    set_rules(space, Vec::from_iter(rules))
}
