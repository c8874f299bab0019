//! Random instructions compared with a naive model, which copies all its books for each transaction.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::{
    self, Account, Amount, AssetAction, AssetDefinition, Balance, Instruction, InstructionId, OpenHold, Payment,
    RecordKey,
};
use quipu_ledger::block::HEADER_VERSIONS;
use quipu_ledger::policy::{Detail, Name, Owner};

use super::chain::{Chain, Verdict, member, name, namespace, refused_at};

/// What the model knows. It has no balances: they are sums over the postings and the holds.
#[derive(Clone, Default)]
struct Books {
    assets: BTreeMap<Name, AssetDefinition>,
    accounts: BTreeSet<(Account, Name)>,
    postings: Vec<(Name, Payment)>,
    holds: BTreeMap<InstructionId, OpenHold>,
    used: BTreeSet<InstructionId>,
}

fn check(condition: bool, detail: Detail) -> Result<(), Detail> {
    condition.then_some(()).ok_or(detail)
}

impl Books {
    fn available_and_held(&self, account: &Account, asset: &Name) -> (i128, i128) {
        let postings = self.postings.iter().filter(|(of, _)| of == asset);
        let sign = |payment: &Payment| i128::from(payment.to == *account) - i128::from(payment.from == *account);
        let posted: i128 = postings
            .map(|(_, payment)| sign(payment) * payment.amount.units())
            .sum();
        let holds = self
            .holds
            .values()
            .filter(|hold| hold.asset == *asset && hold.payment.from == *account);
        let held: i128 = holds.map(|hold| hold.payment.amount.units()).sum();
        (posted - held, held)
    }

    fn check_accounts(&self, asset: &Name, payment: &Payment) -> Result<(), Detail> {
        let is_open = |account: &Account| self.accounts.contains(&(account.clone(), asset.clone()));
        check(payment.from != payment.to, Detail::SameAccount)?;
        check(is_open(&payment.from), Detail::UnknownPayer)?;
        check(is_open(&payment.to), Detail::UnknownPayee)
    }

    fn check_funds(&self, asset: &Name, payment: &Payment) -> Result<(), Detail> {
        let left = self.available_and_held(&payment.from, asset).0 - payment.amount.units();
        let definition = &self.assets[asset];
        if definition.issuer == payment.from {
            check(
                definition.cap.is_none_or(|cap| -left <= cap.units()),
                Detail::CapExceeded,
            )
        } else {
            check(left >= 0, Detail::InsufficientFunds)
        }
    }

    fn remove_hold(&mut self, asset: &Name, id: &Name, from: &Account, to: &Account) -> Result<OpenHold, Detail> {
        let id = InstructionId {
            owner: from.owner.clone(),
            id: id.clone(),
        };
        let hold = self.holds.remove(&id).ok_or(Detail::UnknownHold)?;
        check(
            (&hold.asset, &hold.payment.from, &hold.payment.to) == (asset, from, to),
            Detail::HoldMismatch,
        )?;
        Ok(hold)
    }

    fn apply(&mut self, sender: u8, time: TimeMs, id: &InstructionId, instruction: &Instruction) -> Result<(), Detail> {
        let Instruction { asset, action } = instruction;
        check(owners_of(sender).contains(&id.owner), Detail::NotOwner)?;
        check(
            matches!(action, AssetAction::Void { .. }) || actor(action) == id.owner,
            Detail::NotOwner,
        )?;
        check(self.used.insert(id.clone()), Detail::IdUsed)?;
        match action {
            AssetAction::Define(definition) => {
                check(
                    self.assets.insert(asset.clone(), definition.clone()).is_none(),
                    Detail::AssetExists,
                )?;
                self.accounts.insert((definition.issuer.clone(), asset.clone()));
            }
            AssetAction::Open(account) => {
                check(self.assets.contains_key(asset), Detail::UnknownAsset)?;
                check(
                    self.accounts.insert((account.clone(), asset.clone())),
                    Detail::AccountExists,
                )?;
            }
            AssetAction::Transfer(payment) => {
                self.check_accounts(asset, payment)?;
                self.check_funds(asset, payment)?;
                self.postings.push((asset.clone(), payment.clone()));
            }
            AssetAction::Hold { payment, deadline } => {
                self.check_accounts(asset, payment)?;
                check(time < *deadline, Detail::DeadlinePassed)?;
                self.check_funds(asset, payment)?;
                let hold = OpenHold {
                    asset: asset.clone(),
                    payment: payment.clone(),
                    deadline: *deadline,
                };
                self.holds.insert(id.clone(), hold);
            }
            AssetAction::Post { hold, payment } => {
                let hold = self.remove_hold(asset, hold, &payment.from, &payment.to)?;
                check(time < hold.deadline, Detail::DeadlinePassed)?;
                check(payment.amount <= hold.payment.amount, Detail::ExceedsHold)?;
                self.postings.push((asset.clone(), payment.clone()));
            }
            AssetAction::Void { hold, from, to } => {
                let hold = self.remove_hold(asset, hold, from, to)?;
                check(id.owner == to.owner || time >= hold.deadline, Detail::NotOwner)?;
            }
            other => panic!("the model does not know {other:?}"),
        }
        Ok(())
    }

    fn execute(&mut self, sender: u8, time: TimeMs, steps: &[(InstructionId, Instruction)]) -> Verdict {
        let mut copy = self.clone();
        for (index, (id, instruction)) in (0..).zip(steps) {
            let applied = copy.apply(sender, time, id, instruction);
            applied.or_else(|detail| refused_at(index, detail))?;
        }
        *self = copy;
        Ok(())
    }

    /// Compares the companion namespace with the books, and checks the invariants on the records themselves.
    fn assert_matches(&self, chain: &Chain) {
        let mut sums: BTreeMap<Name, i128> = BTreeMap::new();
        let records = chain
            .maps
            .state
            .iter()
            .filter(|(key, _)| key.namespace() == "cash.balance");
        assert_eq!(
            records.clone().count(),
            self.assets.len() + self.accounts.len() + self.holds.len()
        );
        for (key, stored) in records {
            match asset::decode(key.key()).unwrap() {
                RecordKey::Asset(asset) => assert_eq!(asset::decode(&stored.value).as_ref(), Ok(&self.assets[&asset])),
                RecordKey::Hold(id) => assert_eq!(asset::decode(&stored.value).as_ref(), Ok(&self.holds[&id])),
                RecordKey::Account(account, asset) => {
                    let Balance { available, held, .. } = asset::decode(&stored.value).unwrap();
                    assert_eq!((available, held), self.available_and_held(&account, &asset));
                    assert!(held >= 0 && (available >= 0 || account == self.assets[&asset].issuer));
                    *sums.entry(asset).or_default() += available + held;
                }
                other => panic!("the model does not know {other:?}"),
            }
        }
        assert!(sums.values().all(|sum| *sum == 0), "{sums:?}");
    }
}

/// The owners for whom a sender acts.
fn owners_of(sender: u8) -> [Owner; 2] {
    let (own, organisation) = [("alice", "org-0"), ("bob", "org-1"), ("carol", "org-1")][usize::from(sender)];
    [member(own), Owner::Organisation(name(organisation))]
}

/// The owner who is meant to send this.
fn actor(action: &AssetAction) -> Owner {
    let account = match action {
        AssetAction::Define(definition) => &definition.issuer,
        AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } => &payment.from,
        AssetAction::Post { payment, .. } => &payment.to,
        AssetAction::Open(account) | AssetAction::Void { to: account, .. } => account,
        other => panic!("the model does not know {other:?}"),
    };
    account.owner.clone()
}

/// The random choices for one instruction. They are resolved against the books, so that most instructions are sensible.
type Choices = [u8; 8];

fn pick_account(choice: u8) -> Account {
    let (owner, label) = match choice % 5 {
        0 | 1 => (member("alice"), None),
        2 => (member("bob"), None),
        3 => (member("bob"), Some(name("savings"))),
        _ => (Owner::Organisation(name("org-1")), None),
    };
    Account { owner, label }
}

fn build(books: &Books, time: TimeMs, choices: Choices) -> (InstructionId, Instruction) {
    let [kind, asset, from, to, units, variant, id, mistake] = choices;
    let amount = Amount::new(u128::from(units % 9) + 1).unwrap();
    let mut asset = name(if asset % 6 == 0 { "USD" } else { "EUR" });
    let mut payment = Payment {
        from: pick_account(from),
        to: pick_account(to),
        amount,
    };
    let mut hold = name("unknown");
    if kind % 16 >= 12
        && let Some((id, open)) = books.holds.iter().nth(usize::from(variant % 2))
    {
        hold = id.id.clone();
        payment.from = open.payment.from.clone();
        if mistake % 7 != 0 {
            (asset, payment.to) = (open.asset.clone(), open.payment.to.clone());
        }
    }
    let action = match kind % 16 {
        0 => AssetAction::Define(AssetDefinition {
            issuer: payment.from,
            decimals: 2.try_into().unwrap(),
            cap: Amount::new(u128::from(variant % 3) * 20).ok(),
        }),
        1..=3 => AssetAction::Open(payment.from),
        4..=8 => AssetAction::Transfer(payment),
        9..=11 => AssetAction::Hold {
            payment,
            deadline: time.plus(u64::from(variant % 4) * 1_000),
        },
        12 | 13 => AssetAction::Post { hold, payment },
        _ => AssetAction::Void {
            hold,
            from: payment.from,
            to: payment.to,
        },
    };
    let owner = if mistake % 8 == 0 {
        pick_account(variant).owner
    } else {
        actor(&action)
    };
    (
        InstructionId {
            owner,
            id: name(&id.to_string()),
        },
        Instruction { asset, action },
    )
}

/// A block's transactions: for each, the choice of its sender and the choices for its instructions.
fn blocks() -> impl Strategy<Value = Vec<Vec<(u8, Vec<Choices>)>>> {
    let steps = prop_oneof![6 => prop::collection::vec(any::<Choices>(), 1), 1 => prop::collection::vec(any::<Choices>(), 2..4)];
    prop::collection::vec(prop::collection::vec((any::<u8>(), steps), 10..40), 6..10)
}

/// Runs the blocks on a chain and on the model, and returns every verdict.
fn compare(format: u8, blocks: &[Vec<(u8, Vec<Choices>)>]) -> Vec<Verdict> {
    let (mut chain, mut books, mut all) = (Chain::with_policies(format), Books::default(), Vec::new());
    for block in blocks {
        let (time, mut transactions, mut expected) = (chain.next_time(), Vec::new(), Vec::new());
        for (choice, choices) in block {
            let steps: Vec<_> = choices.iter().map(|choices| build(&books, time, *choices)).collect();
            let rightful = (0..3)
                .map(|offset| (choice % 3 + offset) % 3)
                .find(|sender| owners_of(*sender).contains(&steps[0].0.owner));
            let sender = rightful.filter(|_| choice % 10 != 0).unwrap_or(choice % 3);
            let puts = steps
                .iter()
                .map(|(id, instruction)| instruction.to_put(&namespace("cash"), id));
            transactions.push(chain.sign(sender, Vec::from_iter(puts)));
            expected.push(books.execute(sender, time, &steps));
        }
        assert_eq!(chain.run(transactions), expected);
        books.assert_matches(&chain);
        all.extend(expected);
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(15, 400)))]

    #[test]
    fn execution_agrees_with_the_model(format in prop::sample::select(Vec::from_iter(HEADER_VERSIONS)), blocks in blocks()) {
        compare(format, &blocks);
    }
}

/// The comparison would prove little if the random instructions never reached a rule.
#[test]
fn the_random_instructions_reach_every_refusal() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let verdicts = (0..10).flat_map(|_| compare(2, &blocks().new_tree(&mut runner).unwrap().current()));
    let codes = verdicts.map(|verdict| verdict.map_or_else(|(_, detail)| detail.unwrap().code(), |()| "applied"));
    let expected = "account_exists applied asset_exists cap_exceeded deadline_passed exceeds_hold hold_mismatch id_used \
        insufficient_funds not_owner same_account unknown_asset unknown_hold unknown_payee unknown_payer";
    assert_eq!(BTreeSet::from_iter(codes), BTreeSet::from_iter(expected.split(' ')));
}
