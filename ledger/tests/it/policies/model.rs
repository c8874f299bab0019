//! Random instructions compared with a naive model, which copies all its books for each transaction.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::{
    self, Account, AccountStatus, Amount, AssetAction, AssetDefinition, Balance, FreezeScope, Instruction,
    InstructionId, OpenHold, Payment, RecordKey,
};
use quipu_ledger::block::HEADER_VERSIONS;
use quipu_ledger::codec;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::policy::{Detail, Name, Owner};

use super::chain::{CAROL, Chain, Verdict, member, name, namespace, refused_at};
use crate::generated::level_4::{NEW_DETAILS, random_action};
use crate::generated::names::{hold_action, instruction_of};

/// What the model knows. It has no balances: they are sums over the postings and the holds.
#[derive(Clone, Default)]
struct Books {
    assets: BTreeMap<Name, AssetDefinition>,
    accounts: BTreeSet<(Account, Name)>,
    postings: Vec<(Name, Payment)>,
    holds: BTreeMap<InstructionId, OpenHold>,
    used: BTreeMap<InstructionId, Instruction>,
    statuses: BTreeMap<(Account, Name), AccountStatus>,
    later_issuers: BTreeMap<Name, Account>,
    nominees: BTreeMap<Name, Account>,
    refunds: BTreeMap<InstructionId, i128>,
    has_level_4: bool,
    has_controls: bool,
}

fn check(condition: bool, detail: Detail) -> Result<(), Detail> {
    condition.then_some(()).ok_or(detail)
}

impl Books {
    fn available_and_held(&self, account: &Account, asset: &Name) -> (i128, i128) {
        let postings = self.postings.iter().filter(|(of, _)| of == asset);
        let sign = |payment: &Payment| i128::from(payment.to == *account) - i128::from(payment.from == *account);
        let posted: i128 = postings.map(|(_, payment)| sign(payment) * payment.amount.units()).sum();
        let holds = self.holds.values().filter(|hold| hold.asset == *asset && hold.payment.from == *account);
        let held: i128 = holds.map(|hold| hold.payment.amount.units()).sum();
        (posted - held, held)
    }

    fn issuer(&self, asset: &Name) -> Result<&Account, Detail> {
        let definition = self.assets.get(asset).ok_or(Detail::UnknownAsset)?;
        Ok(self.later_issuers.get(asset).unwrap_or(&definition.issuer))
    }

    fn limit(&self, account: &Account, asset: &Name) -> Option<Amount> {
        (self.issuer(asset) == Ok(account)).then(|| self.assets[asset].cap.unwrap_or(Amount::MAX))
    }

    fn status(&self, account: &Account, asset: &Name) -> Option<AccountStatus> {
        self.statuses.get(&(account.clone(), asset.clone())).copied()
    }

    fn check_active(&self, account: &Account, asset: &Name) -> Result<(), Detail> {
        match self.status(account, asset) {
            None => Ok(()),
            Some(AccountStatus::Closed) => Err(Detail::AccountClosed),
            Some(_) => Err(Detail::AccountFrozen),
        }
    }

    fn is_frozen(&self, account: &Account, asset: &Name) -> bool {
        self.check_active(account, asset) == Err(Detail::AccountFrozen)
    }

    fn check_open(&self, account: &Account, asset: &Name) -> Result<(), Detail> {
        check(self.accounts.contains(&(account.clone(), asset.clone())), Detail::UnknownAccount)?;
        check(self.status(account, asset) != Some(AccountStatus::Closed), Detail::AccountClosed)
    }

    fn check_payee(&self, asset: &Name, payment: &Payment) -> Result<(), Detail> {
        match self.status(&payment.to, asset) {
            Some(AccountStatus::DebitsFrozen) => Ok(()),
            _ => self.check_active(&payment.to, asset),
        }
    }

    fn check_statuses(&self, asset: &Name, payment: &Payment) -> Result<(), Detail> {
        self.check_active(&payment.from, asset)?;
        self.check_payee(asset, payment)
    }

    fn transfer(&mut self, asset: &Name, payment: &Payment) -> Result<(), Detail> {
        self.check_accounts(asset, payment)?;
        self.check_statuses(asset, payment)?;
        self.check_funds(asset, payment)?;
        self.postings.push((asset.clone(), payment.clone()));
        Ok(())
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
        if *self.issuer(asset)? == payment.from {
            check(definition.cap.is_none_or(|cap| -left <= cap.units()), Detail::CapExceeded)
        } else {
            check(left >= 0, Detail::InsufficientFunds)
        }
    }

    fn remove_hold(&mut self, asset: &Name, id: &Name, from: &Account, to: &Account) -> Result<OpenHold, Detail> {
        let id = InstructionId { owner: from.owner.clone(), id: id.clone() };
        let hold = self.holds.remove(&id).ok_or(Detail::UnknownHold)?;
        check((&hold.asset, &hold.payment.from, &hold.payment.to) == (asset, from, to), Detail::HoldMismatch)?;
        Ok(hold)
    }

    fn apply(&mut self, sender: u8, time: TimeMs, id: &InstructionId, instruction: &Instruction) -> Result<(), Detail> {
        let Instruction { asset, action } = instruction;
        check(self.has_level_4 || codec::encode(action)[0] < 6, Detail::Malformed)?;
        check(owners_of(sender).contains(&id.owner), Detail::NotOwner)?;
        check(actor(action).is_none_or(|actor| actor == id.owner), Detail::NotOwner)?;
        check(self.used.insert(id.clone(), instruction.clone()).is_none(), Detail::IdUsed)?;
        match action {
            AssetAction::Define(definition) => {
                check(self.assets.insert(asset.clone(), definition.clone()).is_none(), Detail::AssetExists)?;
                self.accounts.insert((definition.issuer.clone(), asset.clone()));
            }
            AssetAction::Open(account) => {
                check(self.assets.contains_key(asset), Detail::UnknownAsset)?;
                check(self.accounts.insert((account.clone(), asset.clone())), Detail::AccountExists)?;
            }
            AssetAction::Transfer(payment) => self.transfer(asset, payment)?,
            AssetAction::Hold { payment, deadline } => {
                self.check_accounts(asset, payment)?;
                check(time < *deadline, Detail::DeadlinePassed)?;
                self.check_statuses(asset, payment)?;
                self.check_funds(asset, payment)?;
                let hold = OpenHold { asset: asset.clone(), payment: payment.clone(), deadline: *deadline };
                self.holds.insert(id.clone(), hold);
            }
            AssetAction::Post { hold, payment } => {
                let hold = self.remove_hold(asset, hold, &payment.from, &payment.to)?;
                check(time < hold.deadline, Detail::DeadlinePassed)?;
                check(payment.amount <= hold.payment.amount, Detail::ExceedsHold)?;
                self.check_statuses(asset, payment)?;
                self.postings.push((asset.clone(), payment.clone()));
            }
            AssetAction::Void { hold, from, to } => {
                let hold = self.remove_hold(asset, hold, from, to)?;
                let is_enforced = self.is_frozen(from, asset) && self.issuer(asset)?.owner == id.owner;
                check(id.owner == to.owner || time >= hold.deadline || is_enforced, Detail::NotOwner)?;
            }
            AssetAction::Freeze(..) | AssetAction::Order(_) | AssetAction::Nominate(_) => {
                check(self.issuer(asset)?.owner == id.owner, Detail::NotOwner)?;
                check(self.has_controls || matches!(action, AssetAction::Nominate(_)), Detail::NoControls)?;
                self.apply_level_4(asset, action)?;
            }
            _ => self.apply_level_4(asset, action)?,
        }
        Ok(())
    }

    fn apply_level_4(&mut self, asset: &Name, action: &AssetAction) -> Result<(), Detail> {
        match action {
            AssetAction::Freeze(account, scope) => {
                self.check_open(account, asset)?;
                let key = (account.clone(), asset.clone());
                match scope {
                    Some(FreezeScope::Debits) => self.statuses.insert(key, AccountStatus::DebitsFrozen),
                    Some(FreezeScope::All) => self.statuses.insert(key, AccountStatus::Frozen),
                    None => self.statuses.remove(&key),
                };
            }
            AssetAction::Order(payment) => {
                self.check_accounts(asset, payment)?;
                check(self.is_frozen(&payment.from, asset), Detail::NotFrozen)?;
                self.check_payee(asset, payment)?;
                self.check_funds(asset, payment)?;
                self.postings.push((asset.clone(), payment.clone()));
            }
            AssetAction::Close(account) => {
                self.check_open(account, asset)?;
                self.check_active(account, asset)?;
                let is_empty = self.available_and_held(account, asset) == (0, 0);
                check(is_empty && self.issuer(asset)? != account, Detail::AccountNotEmpty)?;
                self.statuses.insert((account.clone(), asset.clone()), AccountStatus::Closed);
            }
            AssetAction::Refund { original, payment } => {
                let stored = self.used.get(original).ok_or(Detail::UnknownPayment)?;
                let (AssetAction::Transfer(paid) | AssetAction::Post { payment: paid, .. }) = &stored.action else {
                    return Err(Detail::UnknownPayment);
                };
                let is_reversed = (&stored.asset, &paid.to, &paid.from) == (asset, &payment.from, &payment.to);
                check(is_reversed, Detail::RefundMismatch)?;
                let refunded = self.refunds.entry(original.clone()).or_default();
                *refunded += payment.amount.units();
                check(*refunded <= paid.amount.units(), Detail::ExceedsPayment)?;
                self.transfer(asset, payment)?;
            }
            AssetAction::Nominate(Some(account)) => {
                self.check_open(account, asset)?;
                check(self.issuer(asset)? != account, Detail::SameAccount)?;
                self.nominees.insert(asset.clone(), account.clone());
            }
            AssetAction::Nominate(None) => drop(self.nominees.remove(asset)),
            AssetAction::TakeOver { from, to, issued, limit } => {
                check(self.nominees.remove(asset).as_ref() == Some(to), Detail::NotOwner)?;
                self.check_active(from, asset)?;
                self.check_active(to, asset)?;
                let found = (self.available_and_held(from, asset), self.limit(from, asset));
                let stated = ((-issued.map_or(0, Amount::units), 0), Some(*limit));
                check(found == stated, Detail::IssuerMismatch)?;
                self.later_issuers.insert(asset.clone(), to.clone());
                let (from, to) = (to.clone(), from.clone());
                self.postings.extend(issued.map(|amount| (asset.clone(), Payment { from, to, amount })));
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
        let records = chain.maps.state.iter().filter(|(key, _)| key.namespace() == "cash.balance");
        assert_eq!(
            records.clone().count(),
            self.assets.len()
                + self.accounts.len()
                + self.holds.len()
                + self.statuses.len()
                + self.later_issuers.len()
                + self.nominees.len()
                + self.refunds.len()
        );
        for (key, stored) in records {
            match asset::decode(key.key()).unwrap() {
                RecordKey::Asset(asset) => assert_eq!(asset::decode(&stored.value).as_ref(), Ok(&self.assets[&asset])),
                RecordKey::Hold(id) => assert_eq!(asset::decode(&stored.value).as_ref(), Ok(&self.holds[&id])),
                RecordKey::Account(account, asset) => {
                    let Balance { available, held, credit_limit } = asset::decode(&stored.value).unwrap();
                    assert_eq!(credit_limit, self.limit(&account, &asset), "only the issuer has a limit");
                    assert_eq!((available, held), self.available_and_held(&account, &asset));
                    assert!(held >= 0 && available >= -credit_limit.map_or(0, Amount::units));
                    *sums.entry(asset).or_default() += available + held;
                }
                RecordKey::Status(account, asset) => {
                    assert_eq!(asset::decode(&stored.value), Ok(self.statuses[&(account, asset)]));
                }
                RecordKey::Issuer(asset) => assert_eq!(stored.value, codec::encode(&self.later_issuers[&asset])),
                RecordKey::Nominee(asset) => assert_eq!(stored.value, codec::encode(&self.nominees[&asset])),
                RecordKey::Refunded(id) => {
                    assert_eq!(asset::decode(&stored.value).map(Amount::units), Ok(self.refunds[&id]));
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

/// The owner who must send this, unless that depends on the books.
fn actor(action: &AssetAction) -> Option<Owner> {
    let account = match action {
        AssetAction::Define(definition) => &definition.issuer,
        AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } | AssetAction::Refund { payment, .. } => {
            &payment.from
        }
        AssetAction::Post { payment, .. } => &payment.to,
        AssetAction::Open(account) | AssetAction::Close(account) | AssetAction::TakeOver { to: account, .. } => account,
        _ => return None,
    };
    Some(account.owner.clone())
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

fn build(books: &Books, chain: &Chain, choices: Choices) -> (InstructionId, Instruction) {
    let [kind, asset, from, to, units, variant, id, mistake] = choices;
    let amount = Amount::new(u128::from(units % 9) + 1).unwrap();
    let mut asset = name(if asset % 6 == 0 { "USD" } else { "EUR" });
    let mut payment = Payment { from: pick_account(from), to: pick_account(to), amount };
    let mut hold = name("unknown");
    if kind % 16 >= 12
        && let Some((id, open)) = books.holds.iter().nth(usize::from(variant % 2))
    {
        hold = id.id.clone();
        payment.from = open.payment.from.clone();
        if mistake % 7 != 0 {
            asset = open.asset.clone();
            payment.to = open.payment.to.clone();
        }
    }
    // The payee sends two of three voids, and the issuer tries the rest.
    let issuer = books.issuer(&asset).ok().filter(|_| units % 3 == 0);
    let mut sender = issuer.unwrap_or(&payment.to).owner.clone();
    let action = match kind % 16 {
        _ if kind < if books.has_level_4 { 112 } else { 16 } => {
            let action;
            (sender, action) = random_action(&chain.maps, &asset, payment, [kind, variant, mistake].map(usize::from));
            action
        }
        0 => AssetAction::Define(AssetDefinition {
            issuer: payment.from,
            decimals: 2.try_into().unwrap(),
            cap: Amount::new(u128::from(variant % 3) * 10).ok(),
        }),
        1..=3 => AssetAction::Open(payment.from),
        4..=8 => AssetAction::Transfer(payment),
        9..=11 => hold_action(payment, chain.next_time().plus(u64::from(variant % 4) * 1_000)),
        12 | 13 => AssetAction::Post { hold, payment },
        _ => AssetAction::Void { hold, from: payment.from, to: payment.to },
    };
    let owner = if mistake % 8 == 0 { pick_account(variant).owner } else { actor(&action).unwrap_or(sender) };
    (instruction_of(owner, &id.to_string()), Instruction { asset, action })
}

/// A block's transactions: for each, the choice of its sender and the choices for its instructions.
fn blocks() -> impl Strategy<Value = Vec<Vec<(u8, Vec<Choices>)>>> {
    let steps = prop_oneof![6 => prop::collection::vec(any::<Choices>(), 1), 1 => prop::collection::vec(any::<Choices>(), 2..4)];
    prop::collection::vec(prop::collection::vec((any::<u8>(), steps), 10..40), 10..14)
}

/// Runs the blocks on a chain and on the model, and returns every verdict and the final books. The chain moves from
/// level 1 to level 4 before the block with the index `upgrade`, and gets controls a block later.
fn compare(format: u8, upgrade: usize, blocks: &[Vec<(u8, Vec<Choices>)>]) -> (Vec<Verdict>, Books) {
    let mut chain = Chain::with_policies(format);
    let mut books = Books::default();
    let mut all = Vec::new();
    for (index, block) in blocks.iter().enumerate() {
        if index == upgrade {
            assert_eq!(chain.send(CAROL, [chain.upgrade(4).to_put()]), Ok(()));
            books.has_level_4 = true;
        } else if index == upgrade + 1 {
            let request = chain.request(3, GovernanceAction::AllowControls(namespace("cash")));
            assert_eq!(chain.send(CAROL, request.operations()), Ok(()));
            books.has_controls = true;
        }
        let time = chain.next_time();
        let mut transactions = Vec::new();
        let mut expected = Vec::new();
        for (choice, choices) in block {
            let steps: Vec<_> = choices.iter().map(|choices| build(&books, &chain, *choices)).collect();
            let rightful = (0..3)
                .map(|offset| (choice % 3 + offset) % 3)
                .find(|sender| owners_of(*sender).contains(&steps[0].0.owner));
            let sender = rightful.filter(|_| choice % 10 != 0).unwrap_or(choice % 3);
            let puts = steps.iter().map(|(id, instruction)| instruction.to_put(&namespace("cash"), id));
            transactions.push(chain.sign(sender, Vec::from_iter(puts)));
            expected.push(books.execute(sender, time, &steps));
        }
        assert_eq!(chain.run(transactions), expected);
        books.assert_matches(&chain);
        all.extend(expected);
    }
    (all, books)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(10, 400)))]

    #[test]
    fn execution_agrees_with_the_model(
        format in prop::sample::select(Vec::from_iter(HEADER_VERSIONS)),
        upgrade in 0_usize..10,
        blocks in blocks(),
    ) {
        compare(format, upgrade, &blocks);
    }
}

/// The comparison would prove little if the random instructions never reached a rule.
#[test]
fn the_random_instructions_reach_every_action_and_refusal() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let runs = Vec::from_iter((0..12).map(|_| compare(2, 3, &blocks().new_tree(&mut runner).unwrap().current())));
    let applied = runs.iter().flat_map(|(_, books)| books.used.values());
    let variants = applied.map(|instruction| codec::encode(&instruction.action)[0]);
    assert_eq!(BTreeSet::from_iter(variants), BTreeSet::from_iter(0..12));
    let verdicts = runs.into_iter().flat_map(|(verdicts, _)| verdicts);
    let codes = verdicts.map(|verdict| verdict.map_or_else(|(_, detail)| detail.unwrap().code(), |()| "applied"));
    let expected = "account_exists applied asset_exists cap_exceeded deadline_passed exceeds_hold hold_mismatch id_used \
        insufficient_funds malformed not_owner same_account unknown_asset unknown_hold unknown_payee unknown_payer";
    assert_eq!(BTreeSet::from_iter(codes), BTreeSet::from_iter(expected.split(' ').chain(NEW_DETAILS)));
}
