//! The `payments` workload: its asset and accounts, the choice of each payment, and the check of the balances.
//!
//! Each run defines an asset of its own, so runs do not affect each other. An account is known by its rank: those below
//! the key count are drawn from the key distribution, and the hot account and the issuer follow them. The first sender
//! owns those two, and the others are dealt out to all senders in turn. The payer's owner signs a payment.

use std::collections::HashMap;
use std::time::Duration;

use clap::ValueEnum;
use quipu_client::{Client, ReadOptions};
use quipu_ledger::asset::{
    self, Account, Amount, AssetAction, AssetDefinition, Balance, Decimals, Instruction, InstructionId, Payment,
    RecordKey,
};
use quipu_ledger::codec;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner, Policy};
use rand::RngExt;

use super::MAX_OPERATIONS;
use super::keys::{BenchRng, KeySpace};
use super::preload::apply_batches;
use super::presign::BenchPlan;
use crate::error::CliError;

/// The default percentage of payments that involve the hot account.
pub(super) const DEFAULT_HOT_PERCENT: u32 = 50;
/// The size of a put's value that takes about as much memory as a payment's three operations.
pub(super) const PAYMENT_BYTES: u32 = 350;
/// The asset's decimal places.
const DECIMALS: u8 = 2;
/// The largest payment, in the asset's smallest unit.
const MAX_UNITS: u64 = 10_000;
/// What each account is issued. It could make every payment of the longest run, so it never lacks funds.
const FUNDS: u64 = MAX_OPERATIONS * MAX_UNITS;
/// The number of accounts that one transaction opens or funds.
const ACCOUNTS_PER_BATCH: usize = 256;

/// How the ids of payments are chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum PaymentIds {
    /// In ascending order, like invoice numbers.
    #[default]
    Ascending,
    /// Scattered like UUIDs: 32 hex digits.
    Random,
}

/// A payment between the accounts of two ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RankedPayment {
    from: u64,
    to: u64,
    units: u64,
}

/// What the acknowledged payments have added to each account, by rank.
#[derive(Debug, Default)]
pub(super) struct NetAmounts(HashMap<u64, i128>);

impl NetAmounts {
    pub(super) fn record(&mut self, payment: RankedPayment) {
        let units = i128::from(payment.units);
        for (rank, change) in [(payment.from, units.saturating_neg()), (payment.to, units)] {
            let net = self.0.entry(rank).or_default();
            *net = net.saturating_add(change);
        }
    }
}

/// The asset of one run, and its accounts.
#[derive(Clone, Debug)]
pub(super) struct BenchAsset {
    pub(super) namespace: Namespace,
    balances: Namespace,
    pub(super) name: Name,
    definition: AssetDefinition,
    guards: [Operation; 2],
    /// The senders, in order. There is at least one, and each has an account.
    owners: Vec<Owner>,
    pub(super) ids: PaymentIds,
    /// The labels of the accounts, and the ids of the payments.
    space: KeySpace,
    /// The percentage of payments that involve the hot account.
    pub(super) hot_percent: u32,
}

impl BenchAsset {
    /// Describes an asset that is named after the prefix of `space`. Nothing is sent.
    pub(super) fn new(
        namespace: &Namespace,
        owners: Vec<Owner>,
        space: KeySpace,
        hot_percent: u32,
        ids: PaymentIds,
    ) -> Result<Self, CliError> {
        let name = Name::new(space.prefix().trim_end_matches('/'))?;
        let label = Some(to_name(space.key(space.count.saturating_add(1)))?);
        let owner = owners.first().expect("a run has a sender").clone();
        let definition =
            AssetDefinition { issuer: Account { owner, label }, decimals: Decimals::try_from(DECIMALS)?, cap: None };
        let too_long = || CliError::usage(format!("the name '{namespace}' is too long for an assets namespace"));
        Ok(Self {
            namespace: namespace.clone(),
            balances: Policy::Assets.companion(namespace).ok_or_else(too_long)?,
            guards: asset::guards(namespace, &name, &definition).ok_or_else(too_long)?,
            name,
            definition,
            owners,
            ids,
            space,
            hot_percent,
        })
    }

    const fn hot_rank(&self) -> u64 {
        self.space.count
    }

    pub(super) fn hot_account(&self) -> Result<Account, CliError> {
        self.account(self.hot_rank())
    }

    /// The number of the sender that owns an account, from zero.
    fn sender_of(&self, rank: u64) -> u64 {
        let senders = u64::try_from(self.owners.len()).unwrap_or(u64::MAX);
        rank.checked_rem(senders).filter(|_| rank < self.hot_rank()).unwrap_or(0)
    }

    /// The number of the sender that must sign a payment.
    pub(super) fn payer(&self, payment: RankedPayment) -> u64 {
        self.sender_of(payment.from)
    }

    fn owner(&self, rank: u64) -> &Owner {
        let owner = usize::try_from(self.sender_of(rank)).ok().and_then(|sender| self.owners.get(sender));
        owner.expect("a sender's number is below the number of owners")
    }

    fn account(&self, rank: u64) -> Result<Account, CliError> {
        Ok(Account { owner: self.owner(rank).clone(), label: Some(to_name(self.space.key(rank))?) })
    }

    fn instruction(&self, owner: &Owner, id: Vec<u8>, action: AssetAction) -> Result<Operation, CliError> {
        let id = InstructionId { owner: owner.clone(), id: to_name(id)? };
        let asset = self.name.clone();
        Ok(Instruction { asset, action }.to_put(&self.namespace, &id))
    }

    fn guarded(&self, mut instructions: Vec<Operation>) -> Vec<Operation> {
        instructions.reserve_exact(self.guards.len());
        instructions.extend_from_slice(&self.guards);
        instructions
    }

    /// Defines the asset, has each sender open its accounts, and funds them.
    pub(super) async fn create(&self, client: &Client, plan: &BenchPlan, timeout: Duration) -> Result<(), CliError> {
        let issuer = &self.definition.issuer.owner;
        let id = format!("{}define", self.space.prefix());
        let define = self.instruction(issuer, id.into_bytes(), AssetAction::Define(self.definition.clone()))?;
        apply_batches(client, [(&plan.signer, Ok(self.guarded(vec![define])))], timeout).await?;
        let mut ranks = self.space.ranks_in_key_order();
        ranks.push(self.hot_rank());
        ranks.sort_by_key(|rank| self.sender_of(*rank));
        let by_sender = ranks.chunk_by(|left, right| self.sender_of(*left) == self.sender_of(*right));
        let openings = by_sender
            .zip(0..)
            .flat_map(|(ranks, sender)| std::iter::repeat(plan.signer_of(sender)).zip(self.batches(ranks, Self::open)));
        apply_batches(client, openings, timeout).await?;
        let issues = std::iter::repeat(&plan.signer).zip(self.batches(&ranks, Self::fund));
        apply_batches(client, issues, timeout).await
    }

    /// The operations of transactions that together have one instruction for each rank.
    fn batches(
        &self,
        ranks: &[u64],
        instruction: fn(&Self, u64) -> Result<Operation, CliError>,
    ) -> impl Iterator<Item = Result<Vec<Operation>, CliError>> {
        ranks.chunks(ACCOUNTS_PER_BATCH).map(move |ranks| {
            let instructions = ranks.iter().map(|rank| instruction(self, *rank));
            Ok(self.guarded(instructions.collect::<Result<_, _>>()?))
        })
    }

    fn open(&self, rank: u64) -> Result<Operation, CliError> {
        let id = [self.space.key(rank).as_slice(), b"/open"].concat();
        self.instruction(self.owner(rank), id, AssetAction::Open(self.account(rank)?))
    }

    fn fund(&self, rank: u64) -> Result<Operation, CliError> {
        let issuer = &self.definition.issuer;
        let id = [self.space.key(rank).as_slice(), b"/issue"].concat();
        self.instruction(&issuer.owner, id, transfer(issuer.clone(), self.account(rank)?, FUNDS)?)
    }

    /// Draws a payment. If it involves the hot account, that is the payer or the payee with equal probability.
    pub(super) fn sample(&self, rng: &mut BenchRng) -> RankedPayment {
        let (from, to) = if rng.random_range(0..100) >= self.hot_percent {
            self.space.sample_pair(rng)
        } else if rng.random() {
            (self.hot_rank(), self.space.sample_rank(rng))
        } else {
            (self.space.sample_rank(rng), self.hot_rank())
        };
        let units = rng.random_range(1..=MAX_UNITS);
        RankedPayment { from, to, units }
    }

    /// The operations of a payment as every client sends them: the instruction, and the two guards. `number` is unique
    /// in the run, and gives the instruction's id.
    pub(super) fn operations(&self, number: u64, payment: RankedPayment) -> Result<Vec<Operation>, CliError> {
        let action = transfer(self.account(payment.from)?, self.account(payment.to)?, payment.units)?;
        let id = match self.ids {
            PaymentIds::Ascending => self.space.fresh_key(number),
            PaymentIds::Random => self.space.random_key(number),
        };
        Ok(self.guarded(vec![self.instruction(self.owner(payment.from), id, action)?]))
    }

    /// Reads all balances at one height, and checks that they sum to zero. If `paid` is given, also checks that each
    /// account has exactly its funds and its net amount.
    pub(super) async fn check_balances(
        &self,
        client: &Client,
        paid: Option<&NetAmounts>,
        timeout: Duration,
    ) -> Result<(), CliError> {
        let mut options = ReadOptions::default();
        let mut balances = HashMap::new();
        for owner in &self.owners {
            let listing = client.scan(&self.balances, &self.record_prefix(owner)?, &options, timeout).await?;
            options.at = Some(listing.height);
            for entry in listing.items {
                let balance = asset::decode(&entry.value).map_err(|_| quipu_client::ReadError::Mismatch)?;
                balances.insert(entry.key, balance);
            }
        }
        self.compare(&balances, paid)
    }

    /// What the keys of all of an owner's accounts in this run start with.
    fn record_prefix(&self, owner: &Owner) -> Result<Vec<u8>, CliError> {
        // The labels of these two ranks differ in their first digit, so their keys share only what all keys share.
        let [first, second] = [self.account(0)?, self.account(1)?].map(|Account { label, .. }| {
            let owner = owner.clone();
            codec::encode(&RecordKey::Account(Account { owner, label }, self.name.clone()))
        });
        let shared = first.into_iter().zip(second).take_while(|(left, right)| left == right);
        Ok(shared.map(|(byte, _)| byte).collect())
    }

    fn record_key(&self, rank: u64) -> Result<Vec<u8>, CliError> {
        Ok(codec::encode(&RecordKey::Account(self.account(rank)?, self.name.clone())))
    }

    fn compare(&self, balances: &HashMap<Vec<u8>, Balance>, paid: Option<&NetAmounts>) -> Result<(), CliError> {
        let name = &self.name;
        let decimals = self.definition.decimals;
        let wrong = |text: String| CliError::verification("not_conserved", text);
        let parts = balances.values().flat_map(|balance| [balance.available, balance.held]);
        let sum = parts.fold(0, i128::saturating_add);
        if sum != 0 {
            let sum = decimals.format(sum);
            return Err(wrong(format!("the balances of {name} sum to {sum}, and not to zero")));
        }
        let Some(paid) = paid else { return Ok(()) };
        for rank in 0..=self.hot_rank() {
            let net = paid.0.get(&rank).copied().unwrap_or_default();
            let expected = net.saturating_add(FUNDS.into());
            let found = balances.get(&self.record_key(rank)?).map(|balance| balance.available);
            if found != Some(expected) {
                return Err(wrong(format!(
                    "the account {} has {} {name}, but the acknowledged payments leave {}: a payment was lost or \
                     applied twice, or another program used the account",
                    self.account(rank)?,
                    found.map_or_else(|| "no balance in".to_owned(), |found| decimals.format(found)),
                    decimals.format(expected),
                )));
            }
        }
        Ok(())
    }
}

fn transfer(from: Account, to: Account, units: u64) -> Result<AssetAction, CliError> {
    let amount = Amount::new(units.into()).map_err(|error| CliError::general("internal", error))?;
    Ok(AssetAction::Transfer(Payment { from, to, amount }))
}

/// Converts a key of the key space, which is short ASCII text.
fn to_name(key: Vec<u8>) -> Result<Name, CliError> {
    let text = String::from_utf8(key).map_err(|error| CliError::general("internal", error))?;
    Ok(Name::new(text)?)
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects)] // an overflow is a failed test
mod tests {
    use rand::SeedableRng;

    use super::super::keys::KeyDistribution;
    use super::*;

    fn asset(accounts: u32, hot_percent: u32) -> BenchAsset {
        let space = KeySpace::new("bench/run/".to_owned(), KeyDistribution::Zipf, accounts, 0.99).unwrap();
        let owner = Owner::Member(Name::new("client").unwrap());
        let namespace = Namespace::new("cash").unwrap();
        BenchAsset::new(&namespace, vec![owner], space, hot_percent, PaymentIds::Ascending).unwrap()
    }

    #[test]
    fn the_hot_account_pays_and_is_paid_in_its_share_of_the_payments() {
        for (percent, each_way) in [(0, 0..=0), (50, 2_300..=2_700), (100, 4_800..=5_200)] {
            let asset = asset(2, percent);
            let mut rng = BenchRng::seed_from_u64(1);
            let payments: Vec<_> = (0..10_000).map(|_| asset.sample(&mut rng)).collect();
            assert!(payments.iter().all(|payment| payment.from != payment.to));
            let pays = payments.iter().filter(|payment| payment.from == 2).count();
            let is_paid = payments.iter().filter(|payment| payment.to == 2).count();
            assert!(each_way.contains(&pays) && each_way.contains(&is_paid), "{percent}: {pays}, {is_paid}");
        }
    }

    #[test]
    fn a_payment_has_its_guards_so_that_its_receipt_explains_it() {
        let payment = RankedPayment { from: 0, to: 1, units: 1_250 };
        let operations = asset(2, 0).operations(7, payment).unwrap();
        assert_eq!(operations.len(), 3);
        let words = asset::instructions_in(&operations).remove(0).to_string();
        assert!(words.starts_with("payment of 12.50 bench/run from client/bench/run/"), "{words}");
        assert!(words.contains("(id bench/run/00000007, namespace cash, issuer "), "{words}");
    }

    #[test]
    fn created_money_and_lost_or_repeated_payments_are_found() {
        let asset = asset(2, 0);
        let funds = i128::from(FUNDS);
        let mut paid = NetAmounts::default();
        paid.record(RankedPayment { from: 2, to: 0, units: 5 });
        let check = |changes: [i128; 3], paid| {
            let amounts = changes.map(|change| funds + change).into_iter().chain([-3 * funds]);
            let record =
                |(rank, available)| (asset.record_key(rank).unwrap(), Balance { available, ..Balance::default() });
            let checked = asset.compare(&(0..).zip(amounts).map(record).collect(), paid);
            checked.map_err(|error| error.message)
        };
        assert_eq!(check([5, 0, -5], Some(&paid)), Ok(()));
        for changes in [[0, 0, 0], [10, 0, -10], [5, -5, 0]] {
            assert!(check(changes, Some(&paid)).unwrap_err().contains("acknowledged payments leave"));
            assert_eq!(check(changes, None), Ok(()));
        }
        assert!(check([5, 0, 0], None).unwrap_err().contains("sum to 0.05"));
    }
}
