//! The `payments` workload: its asset and accounts, the choice of each payment, and the check of the balances.
//!
//! Each run defines an asset of its own, so runs do not affect each other. The sender owns every account. An account is
//! known by its rank: those below the key count are drawn from the key distribution, and the hot account and the issuer
//! follow them.

use std::collections::HashMap;
use std::time::Duration;

use quipu_client::{Client, ReadOptions};
use quipu_ledger::asset::{
    self, Account, Amount, AssetAction, AssetDefinition, Balance, Decimals, Instruction, InstructionId, Payment,
    RecordKey,
};
use quipu_ledger::codec;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner, Policy};
use rand::RngExt;

use super::keys::{BenchRng, KeySpace};
use super::{MAX_OPERATIONS, preload};
use crate::error::{CliError, ExitKind};
use crate::rpc::signer::TransactionSigner;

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
/// The number of accounts that one transaction opens and funds.
const ACCOUNTS_PER_BATCH: usize = 128;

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
    /// The labels of the accounts, and the ids of the payments.
    space: KeySpace,
    /// The percentage of payments that involve the hot account.
    pub(super) hot_percent: u32,
}

impl BenchAsset {
    /// Describes an asset that is named after the prefix of `space`. Nothing is sent.
    pub(super) fn new(
        namespace: &Namespace,
        owner: Owner,
        space: KeySpace,
        hot_percent: u32,
    ) -> Result<Self, CliError> {
        let name = Name::new(space.prefix().trim_end_matches('/'))?;
        let label = Some(to_name(space.key(space.count.saturating_add(1)))?);
        let definition = AssetDefinition {
            issuer: Account { owner, label },
            decimals: Decimals::try_from(DECIMALS)?,
            cap: None,
        };
        let too_long = || CliError::usage(format!("the name '{namespace}' is too long for an assets namespace"));
        Ok(Self {
            namespace: namespace.clone(),
            balances: Policy::Assets.companion(namespace).ok_or_else(too_long)?,
            guards: asset::guards(namespace, &name, &definition).ok_or_else(too_long)?,
            name,
            definition,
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

    fn account(&self, rank: u64) -> Result<Account, CliError> {
        Ok(Account {
            owner: self.definition.issuer.owner.clone(),
            label: Some(to_name(self.space.key(rank))?),
        })
    }

    fn instruction(&self, id: Vec<u8>, action: AssetAction) -> Result<Operation, CliError> {
        let id = InstructionId {
            owner: self.definition.issuer.owner.clone(),
            id: to_name(id)?,
        };
        let asset = self.name.clone();
        Ok(Instruction { asset, action }.to_put(&self.namespace, &id))
    }

    fn guarded(&self, mut instructions: Vec<Operation>) -> Vec<Operation> {
        instructions.reserve_exact(self.guards.len());
        instructions.extend_from_slice(&self.guards);
        instructions
    }

    /// Defines the asset, and then opens and funds every account.
    pub(super) async fn create(
        &self,
        client: &Client,
        signer: &TransactionSigner,
        timeout: Duration,
    ) -> Result<(), CliError> {
        let id = format!("{}define", self.space.prefix()).into_bytes();
        let define = self.instruction(id, AssetAction::Define(self.definition.clone()))?;
        preload::apply_batches(client, signer, [Ok(self.guarded(vec![define]))], timeout).await?;
        let mut ranks = self.space.ranks_in_key_order();
        ranks.push(self.hot_rank());
        let batches = ranks.chunks(ACCOUNTS_PER_BATCH).map(|ranks| self.open_and_fund(ranks));
        preload::apply_batches(client, signer, batches, timeout).await
    }

    fn open_and_fund(&self, ranks: &[u64]) -> Result<Vec<Operation>, CliError> {
        let mut instructions = Vec::new();
        for rank in ranks {
            let id = |suffix: &[u8]| [&self.space.key(*rank), suffix].concat();
            let account = self.account(*rank)?;
            let issue = transfer(self.definition.issuer.clone(), account.clone(), FUNDS)?;
            instructions.push(self.instruction(id(b"/open"), AssetAction::Open(account))?);
            instructions.push(self.instruction(id(b"/issue"), issue)?);
        }
        Ok(self.guarded(instructions))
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
        Ok(self.guarded(vec![self.instruction(self.space.fresh_key(number), action)?]))
    }

    /// Reads all balances at one height, and checks that they sum to zero. If `paid` is given, also checks that each
    /// account has exactly its funds and its net amount.
    pub(super) async fn check_balances(
        &self,
        client: &Client,
        paid: Option<&NetAmounts>,
        timeout: Duration,
    ) -> Result<(), CliError> {
        // The labels of these two ranks differ in their first digit, so their keys share only what all keys share.
        let (first, second) = (self.record_key(0)?, self.record_key(1)?);
        let shared = first.iter().zip(&second).take_while(|(left, right)| left == right);
        let prefix: Vec<u8> = shared.map(|(byte, _)| *byte).collect();
        let options = ReadOptions::default();
        let mut balances = HashMap::new();
        for entry in client.scan(&self.balances, &prefix, &options, timeout).await?.items {
            let balance = asset::decode(&entry.value).map_err(|_| quipu_client::ReadError::Mismatch)?;
            balances.insert(entry.key, balance);
        }
        self.compare(&balances, paid)
    }

    fn record_key(&self, rank: u64) -> Result<Vec<u8>, CliError> {
        Ok(codec::encode(&RecordKey::Account(
            self.account(rank)?,
            self.name.clone(),
        )))
    }

    fn compare(&self, balances: &HashMap<Vec<u8>, Balance>, paid: Option<&NetAmounts>) -> Result<(), CliError> {
        let (name, decimals) = (&self.name, self.definition.decimals);
        let wrong = |text: String| CliError::new(ExitKind::Verification, "not_conserved", text);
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
        BenchAsset::new(&Namespace::new("cash").unwrap(), owner, space, hot_percent).unwrap()
    }

    #[test]
    fn the_hot_account_pays_and_is_paid_in_its_share_of_the_payments() {
        for (percent, each_way) in [(0, 0..=0), (50, 2_300..=2_700), (100, 4_800..=5_200)] {
            let (asset, mut rng) = (asset(2, percent), BenchRng::seed_from_u64(1));
            let payments: Vec<_> = (0..10_000).map(|_| asset.sample(&mut rng)).collect();
            assert!(payments.iter().all(|payment| payment.from != payment.to));
            let pays = payments.iter().filter(|payment| payment.from == 2).count();
            let is_paid = payments.iter().filter(|payment| payment.to == 2).count();
            assert!(
                each_way.contains(&pays) && each_way.contains(&is_paid),
                "{percent}: {pays}, {is_paid}"
            );
        }
    }

    #[test]
    fn a_payment_has_its_guards_so_that_its_receipt_explains_it() {
        let payment = RankedPayment {
            from: 0,
            to: 1,
            units: 1_250,
        };
        let operations = asset(2, 0).operations(7, payment).unwrap();
        assert_eq!(operations.len(), 3);
        let words = asset::instructions_in(&operations).remove(0).to_string();
        assert!(
            words.starts_with("payment of 12.50 bench/run from client/bench/run/"),
            "{words}"
        );
        assert!(
            words.contains("(id bench/run/00000007, namespace cash, issuer "),
            "{words}"
        );
    }

    #[test]
    fn created_money_and_lost_or_repeated_payments_are_found() {
        let (asset, funds) = (asset(2, 0), i128::from(FUNDS));
        let mut paid = NetAmounts::default();
        paid.record(RankedPayment {
            from: 2,
            to: 0,
            units: 5,
        });
        let check = |changes: [i128; 3], paid| {
            let amounts = changes.map(|change| funds + change).into_iter().chain([-3 * funds]);
            let record = |(rank, available)| {
                (
                    asset.record_key(rank).unwrap(),
                    Balance {
                        available,
                        ..Balance::default()
                    },
                )
            };
            let checked = asset.compare(&(0..).zip(amounts).map(record).collect(), paid);
            checked.map_err(|error| error.message)
        };
        assert_eq!(check([5, 0, -5], Some(&paid)), Ok(()));
        for changes in [[0, 0, 0], [10, 0, -10], [5, -5, 0]] {
            assert!(
                check(changes, Some(&paid))
                    .unwrap_err()
                    .contains("acknowledged payments leave")
            );
            assert_eq!(check(changes, None), Ok(()));
        }
        assert!(check([5, 0, 0], None).unwrap_err().contains("sum to 0.05"));
    }
}
