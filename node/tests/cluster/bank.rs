//! The bank test: payments on real nodes under the faults of the chaos test, after one node has joined from a snapshot.
//! Every linearizable scan of the balances sums to zero, and every acknowledged payment is there exactly once. Meanwhile
//! payments are refunded, accounts are frozen and closed, and the issuer changes.
//!
//! It takes the same variables as `network_faults`, apart from the number of nodes.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::protocol::{ResponseBody, TransactionStatus};
use quipu_client::{Assets, ClientSettings, ReadOptions};
use quipu_consensus::input::Entropy;
use quipu_consensus::simulator::random::SimRng;
use quipu_fixtures::generated::names::hold_action;
use quipu_ledger::asset::{
    self, Account, Amount, AssetAction, FreezeScope, Instruction, InstructionId, Payment, PostingKind,
};
use quipu_ledger::result::Outcome;
use quipu_node::{clock, config};
use quipu_testkit::{by_tier, number};

use crate::chaos::nemesis::Nemesis;
use crate::chaos::{self, CLIENT_SITES, Lab};
use crate::governed::{Governor, WAIT, account, instruct, instruction_id, name, namespace, payment};
use crate::processes::copies;

const ACCOUNTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// These accounts take the asset over from each other.
const ISSUERS: [&str; 2] = ["mint", "treasury"];
/// The funds of each account. They are small, so that some payments are overdrafts.
const FUNDS: u128 = 100;
const PAYERS_A_SITE: usize = 4;
/// The timeout of a request. It is shorter than many faults, so that payers must send payments again.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// The node that joins from a snapshot, and the lag in blocks from which it does.
const LATE_NODE: usize = 2;
const SNAPSHOT_BLOCKS: u64 = 30;

/// What the payers and the auditors share.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The number of transactions whose outcome a payer has learned.
    acknowledged: AtomicU64,
    /// The greatest height of those transactions.
    height: AtomicU64,
    /// A refund of most of the latest transfer, which several payers may send at once.
    refund: Mutex<Option<AssetAction>>,
}

/// What a payer knows about one instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Applied,
    Refused,
    Unknown,
}

type Sent = BTreeMap<String, (AssetAction, Fate)>;

#[test]
fn balances_sum_to_zero_and_each_payment_is_made_once_under_faults() {
    let seconds = number("QUIPU_CHAOS_SECONDS", by_tier(3, 45));
    let seed = chaos::seed();
    let mut random = SimRng::new(seed);
    let mut lab = Lab::start(3, seed);
    let looker = lab.looker();
    lab.wait_for_leader(&looker);
    let governor = Governor::new(&lab.processes, lab.client(CLIENT_SITES, ClientSettings::default()));
    let founder = governor.clone();
    lab.aside(async move {
        founder.open_bank(&ACCOUNTS, FUNDS).await;
        founder.allow_controls().await;
        founder.apply(instruct("treasury", AssetAction::Open(account(ISSUERS[1])))).await;
    });

    let shared = Arc::new(Shared::default());
    let mut payers = Vec::new();
    let mut auditors = Vec::new();
    for site in 0..CLIENT_SITES {
        let governor = Governor::new(&lab.processes, lab.client(site, ClientSettings::default()));
        for _ in 0..PAYERS_A_SITE {
            let payer = Payer {
                name: payers.len(),
                governor: governor.clone(),
                random: random.split(),
                shared: Arc::clone(&shared),
                sent: Sent::new(),
            };
            payers.push(lab.site(site).spawn(payer.work()));
        }
        let client = governor.client;
        let runtime = lab.site(site);
        let assets = runtime.spawn(async move { client.assets(&namespace("cash"), PATIENCE * 4).await });
        let assets = runtime.block_on(assets).unwrap().unwrap().unwrap();
        auditors.push(runtime.spawn(audit(assets, Arc::clone(&shared))));
    }
    join_from_a_snapshot(&mut lab, &shared);
    let mut nemesis = Nemesis::new(&mut lab, &shared.acknowledged, looker.clone(), random);
    nemesis.kill_partition_and_reconfigure();
    nemesis.rage(Duration::from_secs(seconds));
    nemesis.report(Duration::ZERO);

    shared.stop.store(true, Ordering::Relaxed);
    let sent: Sent = payers.into_iter().flat_map(|payer| lab.site(0).block_on(payer).unwrap()).collect();
    let scans: u64 = auditors.into_iter().map(|auditor| lab.site(0).block_on(auditor).unwrap()).sum();
    let count = |wanted| sent.values().filter(|(_, fate)| *fate == wanted).count();
    let [applied, refused, unknown] = [Fate::Applied, Fate::Refused, Fate::Unknown].map(count);
    println!("{scans} scans; {applied} instructions applied, {refused} refused, {unknown} with an unknown outcome");
    assert!(scans > 10 && applied > 50, "the load made progress");
    lab.aside(reconcile(governor, sent));
    lab.finish(&looker);
    copies::verify(&lab.processes);
}

/// Kills a node, and restarts it so far behind that it downloads a snapshot while payments continue.
fn join_from_a_snapshot(lab: &mut Lab, shared: &Shared) {
    lab.kill(LATE_NODE);
    let far = shared.height.load(Ordering::Relaxed).max(50) + 2 * SNAPSHOT_BLOCKS;
    lab.processes.wait_until("the node is far behind", || shared.height.load(Ordering::Relaxed) > far);
    let path = lab.processes.dir(LATE_NODE).join(config::CONFIG_FILE);
    let usual = std::fs::read_to_string(&path).unwrap();
    let mut eager: toml::Table = toml::from_str(&usual).unwrap();
    eager["history"]["snapshot_blocks"] = i64::try_from(SNAPSHOT_BLOCKS).unwrap().into();
    std::fs::write(&path, eager.to_string()).unwrap();
    // The lag monitor requests state sync in the same way, but replication would catch the node up before its first check.
    std::fs::create_dir(lab.processes.dir(LATE_NODE).join("arrival")).unwrap();
    lab.launch(LATE_NODE);
    lab.processes.wait_for_log(LATE_NODE, "state sync complete");
    lab.kill(LATE_NODE);
    std::fs::write(&path, usual).unwrap();
    lab.launch(LATE_NODE);
}

struct Payer {
    name: usize,
    governor: Governor,
    random: SimRng,
    shared: Arc<Shared>,
    sent: Sent,
}

impl Payer {
    async fn work(mut self) -> Sent {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let from = self.random.below(ACCOUNTS.len() as u64) as usize;
            let to = (from + self.random.between(1, ACCOUNTS.len() as u64 - 1) as usize) % ACCOUNTS.len();
            let from = ACCOUNTS[from];
            let to = ACCOUNTS[to];
            let units = self.random.between(2, 60).into();
            match (self.name, self.random.below(8)) {
                (0, _) => self.freeze_and_order(from, to).await,
                (1, _) => self.change_issuer_and_close().await,
                (_, 0 | 1) => self.hold_and_settle(from, to, units).await,
                (_, 2 | 3) => self.refund().await,
                _ => {
                    let id = self.instruct(AssetAction::Transfer(payment(from, to, units))).await;
                    *self.shared.refund.lock().unwrap() = Some(AssetAction::Refund {
                        original: instruction_id(&id),
                        payment: payment(to, from, units * 2 / 3),
                    });
                }
            }
            tokio::time::sleep(Duration::from_millis(self.random.below(40))).await;
        }
        self.sent
    }

    async fn refund(&mut self) {
        let refund = self.shared.refund.lock().unwrap().clone();
        for refund in [refund.clone(), refund].into_iter().flatten() {
            self.instruct(refund).await;
        }
    }

    async fn freeze_and_order(&mut self, from: &str, to: &str) {
        let scope = [FreezeScope::Debits, FreezeScope::All][self.random.below(2) as usize];
        self.instruct(AssetAction::Freeze(account(from), Some(scope))).await;
        self.instruct(AssetAction::Order(payment(from, to, 1))).await;
        self.instruct(AssetAction::Freeze(account(from), None)).await;
    }

    async fn change_issuer_and_close(&mut self) {
        for (from, to) in ISSUERS.into_iter().zip(ISSUERS.into_iter().rev()) {
            let from = account(from);
            let to = account(to);
            let limit = Amount::MAX;
            let issued = Amount::new(FUNDS * ACCOUNTS.len() as u128).ok();
            self.instruct(AssetAction::Nominate(Some(to.clone()))).await;
            self.instruct(AssetAction::TakeOver { from, to, issued, limit }).await;
        }
        let label = format!("closed-{}", self.sent.len());
        self.instruct(AssetAction::Open(account(&label))).await;
        self.instruct(AssetAction::Close(account(&label))).await;
        self.instruct(AssetAction::Transfer(payment("a", &label, 1))).await;
    }

    async fn hold_and_settle(&mut self, from: &str, to: &str, units: u128) {
        let hold = hold_action(payment(from, to, units), clock::wall().plus(86_400_000));
        let hold = name(&self.instruct(hold).await);
        let payment = payment(from, to, units / 2);
        let from = account(from);
        let to = account(to);
        let settlement = match self.random.chance(700) {
            true => AssetAction::Post { hold, payment },
            false => AssetAction::Void { hold, from, to },
        };
        self.instruct(settlement).await;
    }

    /// Sends an instruction under a new id, which it returns. It signs the instruction anew after every unknown outcome,
    /// and sometimes after a known one, so only the id prevents a second payment.
    async fn instruct(&mut self, action: AssetAction) -> String {
        let id = format!("{}-{}", self.name, self.sent.len());
        let mut applied = 0;
        let mut is_uncertain = false;
        while !self.shared.stop.load(Ordering::Relaxed) {
            match self.submit(&id, &action).await {
                Some(status) => {
                    applied += u32::from(status.outcome == Outcome::Applied);
                    if self.random.chance(850) {
                        break;
                    }
                }
                None => is_uncertain = true,
            }
        }
        let fate = match (applied, is_uncertain) {
            (0, false) => Fate::Refused,
            (0, true) => Fate::Unknown,
            (1, _) => Fate::Applied,
            _ => panic!("{id} was applied {applied} times"),
        };
        self.sent.insert(id.clone(), (action, fate));
        id
    }

    async fn submit(&self, id: &str, action: &AssetAction) -> Option<TransactionStatus> {
        let transaction = self.governor.sign(instruct(id, action.clone()));
        let Ok(ResponseBody::Executed(status)) = self.governor.client.submit(&transaction, PATIENCE).await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            return None;
        };
        self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.shared.height.fetch_max(status.version.height.get(), Ordering::SeqCst);
        Some(status)
    }
}

/// Scans the balances until the end, and returns how many scans were answered.
async fn audit(assets: Assets, shared: Arc<Shared>) -> u64 {
    let mut scans = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        let acknowledged = shared.height.load(Ordering::SeqCst);
        if let Ok(listing) = assets.accounts(&ReadOptions::default()).await {
            let total = listing.items.iter().map(|(_, _, balance)| balance.available + balance.held);
            let mut customers = listing.items.iter().filter(|(.., balance)| balance.credit_limit.is_none());
            let issuers = listing.items.len() - customers.clone().count();
            assert!(listing.items.len() >= ACCOUNTS.len() + ISSUERS.len(), "{listing:?}");
            assert_eq!((issuers, total.sum()), (1, 0_i128), "{listing:?}");
            assert!(customers.all(|(.., balance)| balance.available.min(balance.held) >= 0), "{listing:?}");
            assert!(listing.height.get() >= acknowledged, "a stale scan: {listing:?}");
            scans += 1;
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    scans
}

/// Compares what the payers know with the stored instructions, the balances and the statements, all at one height.
async fn reconcile(governor: Governor, sent: Sent) {
    let client = governor.client;
    let cash = namespace("cash");
    let stored = client.scan(&cash, b"", &ReadOptions::default(), WAIT).await.unwrap();
    let read = |key, value| {
        let id: InstructionId = asset::decode(key).unwrap();
        let instruction: Instruction = asset::decode(value).unwrap();
        (id.id.as_str().to_owned(), instruction.action)
    };
    let actions: BTreeMap<_, _> = stored.items.iter().map(|entry| read(&entry.key, &entry.value)).collect();
    for (id, (action, fate)) in &sent {
        match (fate, actions.get(id)) {
            (Fate::Applied | Fate::Unknown, Some(found)) => assert_eq!(found, action),
            (Fate::Refused | Fate::Unknown, None) => {}
            (fate, found) => panic!("{id} was {fate:?}, but the ledger has {found:?}"),
        }
    }
    let mut in_order = Vec::from_iter(&stored.items);
    in_order.sort_by_key(|entry| entry.version);
    check_statuses_and_refunds(in_order.into_iter().map(|entry| read(&entry.key, &entry.value)));
    let payments = actions.iter().filter_map(|(id, action)| Some((id.as_str(), action.paid()?.1)));
    let payments: Vec<(&str, Payment)> = payments.collect();
    let assets = client.assets(&cash, WAIT).await.unwrap().unwrap();
    for holder in ACCOUNTS.into_iter().chain(ISSUERS).map(account) {
        let expected = payments.iter().filter_map(|(id, payment)| Some((*id, effect(payment, &holder)?)));
        let expected: BTreeSet<(&str, i128)> = expected.collect();
        let mut options = ReadOptions::default();
        options.at = Some(stored.height);
        let statement = assets.statement(&holder, &name("EUR"), &options).await.unwrap().unwrap();
        let paid = statement.items.iter().filter(|line| matches!(line.kind, PostingKind::Transfer | PostingKind::Post));
        let mut paid: Vec<(&str, i128)> = paid.map(|line| (line.id.id.as_str(), line.amount)).collect();
        paid.sort_unstable();
        assert_eq!(paid, Vec::from_iter(expected), "the statement of {holder}");
        let balance = assets.balance(&holder, &name("EUR"), options.at).await.unwrap().unwrap().value;
        let total: i128 = paid.iter().map(|(_, amount)| amount).sum();
        assert_eq!(balance.available + balance.held, total, "the balance of {holder}");
    }
}

/// Checks that no applied instruction has ignored a status or refunded too much, and that each action of level 4 occurs.
fn check_statuses_and_refunds(applied: impl Iterator<Item = (String, AssetAction)>) {
    let mut stopped = BTreeMap::new();
    let mut refundable = BTreeMap::new();
    let mut kinds = HashSet::new();
    for (id, action) in applied {
        kinds.extend(action.needs_level_4().then(|| std::mem::discriminant(&action)));
        let moved = match &action {
            AssetAction::Hold { payment, .. } => Some((PostingKind::Hold, payment.clone())),
            _ => action.paid(),
        };
        if let Some((kind, Payment { from, to, amount })) = moved {
            assert_eq!(stopped.contains_key(&from), kind == PostingKind::Order, "{id}: {action:?}");
            assert_ne!(stopped.get(&to), Some(&FreezeScope::All), "{id}: {action:?}");
            refundable.insert(instruction_id(&id), amount.units());
        }
        match action {
            AssetAction::Freeze(account, Some(scope)) => stopped.extend([(account, scope)]),
            AssetAction::Freeze(account, None) => stopped.retain(|frozen, _| *frozen != account),
            AssetAction::Close(account) => stopped.extend([(account, FreezeScope::All)]),
            AssetAction::Refund { original, payment } => {
                let rest = refundable.get_mut(&original).unwrap();
                *rest -= payment.amount.units();
                assert!(*rest >= 0, "{id} refunds too much of {original:?}");
            }
            _ => {}
        }
    }
    assert_eq!(kinds.len(), 6, "{kinds:?}");
}

/// By how much a payment changes the total of `holder`, if it involves that account.
fn effect(payment: &Payment, holder: &Account) -> Option<i128> {
    let units = payment.amount.units();
    (payment.from == *holder).then_some(-units).or((payment.to == *holder).then_some(units))
}
