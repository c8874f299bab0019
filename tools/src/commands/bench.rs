//! `quipu bench`: a load generator that also measures the limits of the machine, for comparison.
//!
//! Transactions are signed before the measurement starts, as far as memory allows. Only applied transactions count as
//! committed. In an open loop, latency counts from the time an operation was due and not from when it could be sent,
//! which avoids coordinated omission.

mod accounts;
mod assets_namespace;
mod baseline;
mod calibration;
mod html;
mod keys;
mod load;
mod payments;
mod plot;
mod preload;
mod presign;
mod report;
mod resources;
mod schedule;
mod senders;
mod shipments;
mod stats;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use assets_namespace::NetworkChanges;
use clap::builder::{PossibleValue, RangedI64ValueParser};
use clap::{Args, ValueEnum};
use keys::{KeyDistribution, KeySpace};
use load::LoadGenerator;
use payments::{BenchAsset, DEFAULT_HOT_PERCENT, PAYMENT_BYTES, PaymentIds};
use presign::{BenchPlan, DEFAULT_MEMORY_MIB, StepQueue};
use quipu_client::Client;
use quipu_client::Writer;
use quipu_client::protocol::{Consistency, Rejection};
use quipu_genesis::development;
use quipu_ledger::limits;
use quipu_ledger::members::Members;
use quipu_ledger::membership::{Member, Membership};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner};
use quipu_ledger::transaction::SignedTransaction;
use resources::Executed;
use senders::Senders;
use serde_json::Value;
use shipments::Shipments;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::format::{read_namespace, with_fields};
use crate::output::{Output, atomic_file, unoptimised};
use crate::rpc::write::long_lifetime;
use crate::session::keys::refuse_agent;
use crate::session::{ADMINISTRATOR_KEY_FILE, READ_TIMEOUT, SUBMIT_TIMEOUT, Session, block_on};

/// An upper estimate of one client's operations per second, which sizes the plan of a timed run.
const MAX_RATE_PER_CLIENT: u64 = 4_000;
/// The same estimate for all clients together.
const MAX_TOTAL_RATE: u64 = 40_000;
/// The maximum number of operations in one run.
const MAX_OPERATIONS: u64 = 1_000_000_000;
const DEFAULT_VALUE_BYTES: u32 = 200;
const DEFAULT_READ_PERCENT: u32 = 50;

/// What the transactions do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Each transaction sets one key, or --operations keys, to --value-bytes random bytes.
    #[default]
    Put,
    /// Each transaction reads two of --key-count accounts and moves 1 from one to the other, if neither has changed
    /// since the read. Contention is high with few keys or a Zipf distribution. A conflicting transfer fails, is
    /// counted under `requirement_failed`, and is not retried. Transfers are signed after the reads, within the
    /// measured time. At the end, the balances are summed to check that the total is unchanged.
    Transfer,
    /// Reads and puts on --key-count preloaded keys; --reads sets the percentage of reads.
    Mixed,
    /// Each transaction is a payment that the ledger enforces, between two of --key-count Zipf accounts or, for --hot
    /// percent of them, between such an account and one hot account. Each run defines and issues its own asset first.
    /// At the end, every balance is checked against the acknowledged payments.
    Payments,
}

const LONG_HELP: &str = "\
Latency: the time from sending a transaction (with --rate: from its scheduled time) until the node has executed it \
and the response has arrived. For a transfer, this includes reading both accounts. Committed transactions were \
executed and took effect; `failed` ones are in the chain but had no effect; `rejected` ones are in no block.

Retries: in a closed loop, a request that a node was too busy to accept is retried after the delay that the node asks \
for (counted as busy_answers); with --rate it is not retried and counts as rejected. A request without a response is \
resent until its outcome is known (counted as resent), and its latency includes that time. After a busy response, the \
client sends only slightly more than the node completes and answers the rest with busy itself; both kinds of busy \
response are counted together.

Baselines, measured just before the run: signature verifications and synced writes per second on this machine. The \
signatures are those of the run's --senders; batch verification is cheaper with one sender than with many. The bare put is \
the time that one thread per voting node takes for the messages, signature checks and synced writes that every put \
requires, in sequence. Any latency that a single client sees beyond that is software overhead.

Stolen time: how long the hypervisor paused the cores of the machine that runs this command during the \
benchmark, summed over all cores. Requests in flight wait during that time, so even a little can determine the p99.

Per process, from the first operation to the last response: CPU time, bytes written to disk, and memory. Per node: \
the waiting time and processing time of each pipeline stage, accurate to within one eighth. Per-transaction figures \
count executed transactions. Data that a store still buffers in memory is not counted as written, and data buffered \
by an earlier run may be written during this one, so bytes written are meaningful only for long runs.

Signing: transactions are signed before the measurement starts if they all fit in --memory. Otherwise half of it is \
filled in advance, and one thread signs the rest during the run; each time a sender finds no signed transaction ready \
counts as an underrun. Transfers are always signed during the run.

Senders: the first is the member of --key. The keys of the others are the files 2.key, 3.key and so on in the folder \
`bench-senders` next to the genesis. On a development network, missing keys are created and added as members with the \
roles of the first sender, and later runs reuse them. On any other network, the files and the members must exist. All \
senders share the connections, which are authenticated with --key.

Payments need a namespace with the assets policy. On a development network, without --namespace, the first run adds \
the namespace `bench-payments` and upgrades the chain to the protocol level that it needs; neither can be undone. Any \
other network is never upgraded: add an assets namespace with `quipu namespace add`, and pass it with --namespace.";

/// Measure throughput and latency of signed transactions.
///
/// Sends a generated workload to a running network, and reports the commit rate, latency percentiles and the resource
/// use of each node. The transactions are real, and stay in the chain; their keys start with `bench/`.
#[derive(Args, Debug)]
#[command(after_long_help = LONG_HELP)]
pub(crate) struct Bench {
    /// Number of concurrent clients, each waiting for a response before its next request (closed loop). With --rate:
    /// the maximum number of requests in flight.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    clients: u32,
    /// Send all requests to this node instead of the leader or, with BFT, a node of the key's organisation.
    #[arg(long, value_name = "NODE")]
    through: Option<String>,
    /// Number of connections that the clients share. A connection carries at most a few thousand requests in flight and
    /// the rest wait in the client, so overloading a node takes several connections.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    connections: u32,
    /// Duration of the run, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// Run this many operations instead of running for a fixed time.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=MAX_OPERATIONS))]
    transactions: Option<u64>,
    /// Prepare this many operations for a timed closed loop, which ends early if it uses them up (default: 4,000 for
    /// each client and second, up to 40,000 for each second).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=MAX_OPERATIONS))]
    #[arg(conflicts_with_all = ["transactions", "rate"])]
    prepare: Option<u64>,
    /// Open loop: schedule this many operations per second, whether or not earlier ones have completed.
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Size of each value (default: 200). Values are random bytes, which do not compress.
    #[arg(long, value_name = "BYTES")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=200_000))]
    value_bytes: Option<u32>,
    /// Memory for transactions signed before the measurement starts. Those that do not fit are signed during the run,
    /// which takes CPU time from nodes on the same machine.
    #[arg(long, value_name = "MIB", default_value_t = DEFAULT_MEMORY_MIB)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=65_536))]
    memory: u64,
    /// What the transactions do.
    #[arg(long, value_enum, default_value_t)]
    workload: Workload,
    /// Number of members that sign, up to 4096. They take turns to sign puts. With payments, each owns a share of the
    /// accounts and signs the payments from them. A development network gets the members that it lacks.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count_up_to(limits::MAX_MEMBERS))]
    senders: u32,
    /// Number of puts in each transaction of the put workload, up to 1024 and 256 KiB in total. --transactions and
    /// --rate still count transactions.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count_up_to(limits::MAX_OPERATIONS))]
    operations: u32,
    /// Put shipments as JSON under `shipment/`, each of which names one of --key-count orders. For `cargo xtask bench
    /// ratios --workloads rules`, which writes those orders.
    #[arg(long, value_enum, hide = true, conflicts_with_all = ["workload", "operations"])]
    shipments: Option<Shipments>,
    /// Key distribution for writes and reads (default: fresh for put, zipf for payments, uniform for the other workloads).
    #[arg(long, value_enum)]
    keys: Option<KeyDistribution>,
    /// Number of keys, or accounts, to choose from.
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=100_000_000))]
    key_count: u32,
    /// Prefix of all keys, after `bench/` (default: a new name). Runs with the same name share their keys and overwrite
    /// each other's fresh keys. Random keys are new in every run.
    #[arg(long, value_name = "NAME")]
    key_space: Option<String>,
    /// Skew of the Zipf distribution: 0 is uniform, 0.99 is typical.
    #[arg(long, value_name = "EXPONENT", default_value_t = 0.99, value_parser = parse_exponent)]
    zipf_exponent: f64,
    /// Percentage of payments in which one hot account is the payer or the payee (default: 50).
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    hot: Option<u32>,
    /// How the ids of payments are chosen (default: ascending).
    #[arg(long, value_enum)]
    ids: Option<PaymentIds>,
    /// Random seed for choosing keys, values and reads; the same seed gives the same sequence, except for
    /// `--keys random` and `--ids random`.
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    seed: u64,
    /// Percentage of operations that are reads in the mixed workload (default: 50).
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=100))]
    reads: Option<u32>,
    /// Read the queried node's local state, which may be stale, instead of the latest committed state.
    #[arg(long)]
    local_reads: bool,
    /// Also write the report as a self-contained HTML file with all plots.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Instead of running a benchmark, render a saved report (--output json) as HTML, or a set of reports saved by
    /// `cargo xtask bench`.
    #[arg(long, value_name = "FILE", requires = "html")]
    render: Option<PathBuf>,
    /// The namespace to write to (default: `default`, and `bench-payments` for payments).
    #[arg(long, value_parser = read_namespace)]
    namespace: Option<Namespace>,
    #[command(flatten)]
    identity: IdentityArgs,
}

/// The name under which an option takes `value`.
fn value_name(value: &impl ValueEnum) -> String {
    String::from_iter(value.to_possible_value().iter().map(PossibleValue::get_name))
}

fn count_up_to(limit: usize) -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::try_from(limit).unwrap_or(i64::MAX))
}

fn parse_exponent(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(exponent) if (0.0..=10.0).contains(&exponent) => Ok(exponent),
        _ => Err("expected a number from 0 to 10".to_owned()),
    }
}

impl Bench {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if let Some(saved) = &self.render {
            return self.write_html(&read_saved_report(saved)?, output);
        }
        for key in self.identity.key.iter().chain(&global.connect_key) {
            refuse_agent(key, "`quipu bench`")?;
        }
        let session = Session::open(global, &self.identity)?;
        self.check_options()?;
        unoptimised::warn(output, unoptimised::this_program());
        let membership = Membership::clone(current_members(&session)?.membership());
        let mut plan = self.plan(presigner(&session, &membership, output), &membership)?;
        // Check the transactions and --through before the network is changed.
        if self.workload == Workload::Put {
            plan.check_transaction_size()?;
        }
        self.connect(&session, &membership)?;
        let changes = self.prepare_network(global, &session, &mut plan, output)?;
        let plan = Arc::new(plan);
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        // Preload before signing anything, because writing many keys can take longer than a transaction's lifetime.
        if self.workload != Workload::Put {
            preload(&session, &plan, timeout, output)?;
        }
        output.note(format_args!("preparing {} operations", plan.count));
        let queue = StepQueue::prepare(&plan)?;
        output.note("measuring the limits of this machine: batch signature checks, synced writes, bare puts");
        let directory = global.network.as_ref().filter(|network| network.is_dir()).cloned();
        let directory = directory.unwrap_or_else(std::env::temp_dir);
        let voters = membership.voters().count();
        let limits = calibration::measure(&directory, voters, &sample(&plan)?)?;
        let load = self.load(&session, &membership, &plan, queue, timeout)?;
        let nodes = &membership.nodes;
        let (measured, before, after, unoptimised_nodes) = session.run(async {
            // This connects, and tells the client which node is the leader.
            session.client.reader(READ_TIMEOUT).status().await?;
            let length = match self.transactions {
                Some(_) => format!("{} transactions", plan.count),
                None => format!("{} s", self.seconds),
            };
            output.note(format_args!("sending for {length} with {} clients", self.clients));
            // The session's client need not know the nodes that are not in the genesis. A node limits the connections of
            // a key, so none of these stays open during the load.
            let observer = session.client_for(&membership)?;
            let before = resources::sample(&observer, nodes).await;
            observer.close().await;
            let measured = load.run(output).await?;
            let observer = session.client_for(&membership)?;
            let after = resources::sample(&observer, nodes).await;
            let versions = after.node_versions(&observer).await;
            observer.close().await;
            if self.workload == Workload::Transfer {
                accounts::check_total_balance(&session.client, &plan, timeout).await?;
            }
            if let Some(asset) = &plan.asset {
                let paid = (measured.stats.unresolved == 0).then_some(&measured.paid);
                asset.check_balances(&session.client, paid, timeout).await?;
            }
            let unoptimised_nodes =
                unoptimised::nodes(versions.iter().map(|(name, version)| (*name, version.as_str())));
            Ok((measured, before, after, unoptimised_nodes))
        })?;
        unoptimised::warn(output, unoptimised_nodes.as_deref());
        if measured.ran_out_of_steps {
            output.warn("the run ended early because all prepared operations were sent");
        }
        if let renewed @ 1.. = measured.queue.signing_stats()?.renewed {
            output.warn(format_args!(
                "{renewed} transactions were about to expire, and were signed again within the measured time; to avoid \
                 that, shorten the run or raise the network's max_lifetime"
            ));
        }
        let transactions = measured.stats.executed();
        let puts = self.puts_in(transactions);
        let processes = resources::report(&before, &after, Executed { transactions, puts }, measured.elapsed);
        let report = self.report(&measured, &limits, nodes.len())?;
        let is_unoptimised = unoptimised::this_program().is_some() || unoptimised_nodes.is_some();
        let mut report = with_fields(report, [("processes", processes), ("unoptimised", is_unoptimised.into())]);
        if let Some(asset) = &plan.asset {
            let payments = report::payments_report(asset, changes, &measured.stats, &membership)?;
            report = with_fields(report, [("payments", payments)]);
        }
        output.data(&report, report::text(&report))?;
        self.write_html(&report, output)?;
        measured.stats.check_valid()
    }

    /// Ensures that the network has the run's namespace and senders, and adds the senders and the asset to `plan`.
    fn prepare_network(
        &self,
        global: &GlobalArgs,
        session: &Session,
        plan: &mut BenchPlan,
        output: Output,
    ) -> Result<NetworkChanges, CliError> {
        let identity = &self.identity;
        let namespace = &plan.namespace;
        let changes = match self.workload {
            Workload::Payments => assets_namespace::ensure(global, identity, session, namespace, output)?,
            _ if self.senders == 1 => return Ok(NetworkChanges::default()),
            _ => NetworkChanges::default(),
        };
        let members = &current_members(session)?;
        let senders = Senders { global, identity, session, members, namespace };
        let (keys, names) = senders.ensure(self.senders, output)?;
        let signer = |key| presigner(&session.clone().signing_with(key), members.membership(), output);
        plan.sender_keys = keys.iter().map(|key| key.public()).collect();
        plan.senders = keys.into_iter().map(signer).collect();
        if self.workload == Workload::Payments {
            let owners = names.into_iter().map(|name| Name::new(name).map(Owner::Member));
            let owners = owners.collect::<Result<_, _>>()?;
            let hot_percent = self.hot.unwrap_or(DEFAULT_HOT_PERCENT);
            let ids = self.ids.unwrap_or_default();
            plan.asset = Some(BenchAsset::new(namespace, owners, plan.space.clone(), hot_percent, ids)?);
        }
        Ok(changes)
    }

    fn write_html(&self, report: &Value, output: Output) -> Result<(), CliError> {
        let Some(path) = &self.html else { return Ok(()) };
        atomic_file::write(path, html::render_page(report).as_bytes())?;
        output.note(format_args!("wrote the HTML report to {}", path.display()));
        Ok(())
    }

    fn load(
        &self,
        session: &Session,
        membership: &Membership,
        plan: &Arc<BenchPlan>,
        queue: StepQueue,
        timeout: Duration,
    ) -> Result<LoadGenerator, CliError> {
        let is_timed = self.transactions.is_none();
        let connect = |_| self.connect(session, membership);
        let connections = match (self.connections, &self.through) {
            (1, None) => vec![session.client.clone()],
            (count, _) => (0..count).map(connect).collect::<Result<_, _>>()?,
        };
        Ok(LoadGenerator {
            connections,
            plan: Arc::clone(plan),
            queue,
            clients: self.clients,
            rate: self.rate,
            duration: is_timed.then(|| Duration::from_secs(u64::from(self.seconds))),
            consistency: if self.local_reads { Consistency::Local } else { Consistency::Linearizable },
            timeout,
        })
    }

    /// Creates a client for the load, with its own connections.
    fn connect(&self, session: &Session, membership: &Membership) -> Result<Client, CliError> {
        self.through.as_ref().map_or_else(|| session.new_client(), |name| session.client_for_node(membership, name))
    }

    fn keys(&self) -> KeyDistribution {
        self.keys.unwrap_or(match self.workload {
            Workload::Put => KeyDistribution::Fresh,
            Workload::Transfer | Workload::Mixed => KeyDistribution::Uniform,
            Workload::Payments => KeyDistribution::Zipf,
        })
    }

    /// The number of puts in this many transactions, or `None` unless the workload is `put`.
    fn puts_in(&self, transactions: u64) -> Option<u64> {
        (self.workload == Workload::Put).then(|| transactions.saturating_mul(u64::from(self.operations)))
    }

    fn value_bytes(&self) -> u32 {
        match self.workload {
            Workload::Payments => PAYMENT_BYTES,
            _ => self.value_bytes.unwrap_or(DEFAULT_VALUE_BYTES),
        }
    }

    fn namespace(&self) -> Result<Namespace, CliError> {
        match (&self.namespace, self.workload) {
            (Some(namespace), _) => Ok(namespace.clone()),
            (None, Workload::Payments) => Ok(Namespace::new(assets_namespace::DEFAULT_NAME)?),
            (None, _) => Ok(Namespace::new("default")?),
        }
    }

    fn check_options(&self) -> Result<(), CliError> {
        if matches!(self.keys(), KeyDistribution::Fresh | KeyDistribution::Random) && self.workload != Workload::Put {
            let text = format!(
                "--workload {} needs existing keys, so it cannot use --keys {}",
                value_name(&self.workload),
                value_name(&self.keys())
            );
            return Err(CliError::usage(text).hint("choose --keys uniform or --keys zipf"));
        }
        if self.senders > 1 && !matches!(self.workload, Workload::Put | Workload::Payments) {
            let text = "--senders applies only to --workload put and --workload payments";
            return Err(CliError::usage(text).hint("leave out --senders"));
        }
        if self.operations > 1 && self.workload != Workload::Put {
            return Err(CliError::usage("--operations applies only to --workload put").hint("leave out --operations"));
        }
        if self.key_space.is_some() && self.workload == Workload::Transfer {
            let text = "--workload transfer checks the sum of all its accounts, so it cannot share its keys with other \
                 runs";
            return Err(CliError::usage(text).hint("leave out --key-space"));
        }
        if self.workload == Workload::Payments {
            return self.check_payment_options();
        }
        for (option, is_given) in [("--hot", self.hot.is_some()), ("--ids", self.ids.is_some())] {
            if is_given {
                let text = format!("{option} applies only to payments");
                return Err(CliError::usage(text).hint("add --workload payments"));
            }
        }
        Ok(())
    }

    fn check_payment_options(&self) -> Result<(), CliError> {
        if self.senders > self.key_count {
            let text = format!("{} senders cannot each own one of {} accounts", self.senders, self.key_count);
            return Err(CliError::usage(text).hint("raise --key-count, or lower --senders"));
        }
        let unused = [
            (self.key_space.is_some(), "--key-space", "each run checks the balances of its own accounts"),
            (self.value_bytes.is_some(), "--value-bytes", "its values are payment instructions"),
            (self.reads.is_some(), "--reads", "it does not read"),
            (self.local_reads, "--local-reads", "it does not read"),
        ];
        match unused.into_iter().find(|(is_given, ..)| *is_given) {
            Some((_, option, reason)) => {
                let text = format!("--workload payments cannot use {option}, because {reason}");
                Err(CliError::usage(text).hint(format!("leave out {option}")))
            }
            None => Ok(()),
        }
    }

    fn plan(&self, signer: Writer, membership: &Membership) -> Result<BenchPlan, CliError> {
        let keys = self.keys();
        let name = match &self.key_space {
            Some(name) => name.clone(),
            None => hex::encode(quipu_crypto::random::bytes::<4>()?),
        };
        let root = if self.shipments.is_some() { "shipment" } else { "bench" };
        let space = KeySpace::new(format!("{root}/{name}/"), keys, self.key_count, self.zipf_exponent)?;
        Ok(BenchPlan {
            workload: self.workload,
            asset: None,
            shipments: self.shipments,
            space,
            operations: u64::from(self.operations),
            namespace: self.namespace()?,
            value_bytes: usize::try_from(self.value_bytes()).unwrap_or(usize::MAX),
            reads: self.reads.unwrap_or(DEFAULT_READ_PERCENT),
            seed: self.seed,
            signer,
            senders: Vec::new(),
            sender_keys: Vec::new(),
            min_lifetime_ms: membership.parameters.max_lifetime_ms / 4,
            count: self.operation_count(),
            memory: self.memory.saturating_mul(1024 * 1024),
        })
    }

    /// Returns the number of operations to prepare: an upper bound for what the run can send.
    fn operation_count(&self) -> u64 {
        let by_clients = u64::from(self.clients).saturating_mul(MAX_RATE_PER_CLIENT);
        let rate = self.rate.map_or(by_clients.min(MAX_TOTAL_RATE), u64::from);
        let timed = u64::from(self.seconds).saturating_mul(rate);
        self.transactions.or(self.prepare).unwrap_or(timed).min(MAX_OPERATIONS)
    }
}

/// Signs sample transactions for measuring signature verification, which sees only their hashes. They are never sent.
fn sample(plan: &BenchPlan) -> Result<Vec<SignedTransaction>, CliError> {
    let put = |number: u64| Operation::Put {
        namespace: plan.namespace.clone(),
        key: plan.space.fresh_key(number),
        value: vec![0x51; plan.value_bytes],
    };
    let sign = |number| Ok(plan.signer_of(number).sign(vec![put(number)])?);
    (0..calibration::SAMPLE_TRANSACTIONS).map(sign).collect()
}

/// A writer whose transactions last long enough to be signed before the measurement.
fn presigner(session: &Session, membership: &Membership, output: Output) -> Writer {
    session.writer(Some(long_lifetime(membership)), Duration::ZERO, output)
}

/// Builds the workload's initial state.
fn preload(session: &Session, plan: &BenchPlan, timeout: Duration, output: Output) -> Result<(), CliError> {
    let count = plan.space.count;
    with_own_client(session, async |client| {
        if let Some(asset) = &plan.asset {
            output.note(format_args!("opening {count} accounts and a hot one in the new asset {}", asset.name));
            asset.create(client, plan, timeout).await
        } else {
            output.note(format_args!("preloading {count} keys"));
            accounts::preload(client, plan, timeout).await
        }
    })
}

/// The member whose key signs the transactions.
fn sender<'m>(session: &Session, members: &'m Members) -> Result<&'m Member, CliError> {
    let member = members.get(&session.key.public());
    member.ok_or_else(|| Rejection::UnknownMember.into())
}

/// Whether the user gave the directory of `quipu network up`, and no other organisation has joined its network.
fn is_development(global: &GlobalArgs, membership: &Membership) -> bool {
    let directory = global.network.as_ref();
    directory.is_some_and(|directory| directory.join(ADMINISTRATOR_KEY_FILE).is_file())
        && matches!(membership.organisations.as_slice(), [only] if only.name == development::ORGANISATION)
}

fn read_saved_report(path: &Path) -> Result<Value, CliError> {
    let bytes = std::fs::read(path).map_err(|error| CliError::file(path, "read", &error))?;
    serde_json::from_slice(&bytes)
        .map_err(|error| CliError::usage(format!("{}: not a saved report: {error}", path.display())))
}

fn current_members(session: &Session) -> Result<Members, CliError> {
    let timeout = session.read_timeout();
    with_own_client(session, async |client| Ok(client.members(timeout).await?))
}

/// Runs `work` with a client of its own, because the session's connections belong to the run.
fn with_own_client<T>(
    session: &Session,
    work: impl AsyncFnOnce(&Client) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let client = session.new_client()?;
    block_on(async {
        let result = work(&client).await;
        client.close().await;
        result
    })
}

/// Converts a count to `f64`, which is exact below 2^52.
#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
const fn to_f64(count: u64) -> f64 {
    count as f64
}

fn per_second(count: u64, elapsed: Duration) -> f64 {
    to_f64(count) / elapsed.as_secs_f64().max(1e-9)
}
