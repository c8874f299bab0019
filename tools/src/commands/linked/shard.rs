//! `shard`: spreads a namespace over linked ledgers, and changes which ledgers those are.
//!
//! A change has two parts, and each can be repeated: the administrators of every shard approve the new ring, and then
//! any member moves the buckets.

mod adopt;
mod lost;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quipu_client::linked::{Ledger, Ledgers, LinkedError, MoveProgress, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::limits::MAX_SHARDS;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Detail;
use quipu_ledger::shard::Ring;
use serde_json::json;

use super::link::{read_url, report};
use super::shard_advice::old_ring_warning;
use super::shard_list;
use super::shard_progress::RingProgress;
use super::shard_repair::Repair;
use crate::args::GlobalArgs;
use crate::commands::devnet::shards::{http_urls, is_running, shard_dir, shard_dirs};
use crate::commands::devnet::start_shard;
use crate::commands::governance::agreement;
use crate::commands::governance::hosted::ReadingArgs;
use crate::commands::governance::linking::{Urls, plan_ring, plan_urls};
use crate::commands::governance::reconfigure::{ActionArgs, ActionPlan, Inheritance};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::read_namespace;
use crate::output::progress::Progress;
use crate::rpc::lost_buckets;
use crate::rpc::shard_set::ShardSet;
use crate::session::ledgers::{LedgerArgs, find_ledger};
use crate::session::{ADMINISTRATOR_KEY_FILE, READ_TIMEOUT, SUBMIT_TIMEOUT, Session, genesis_of};

/// The subcommands of `shard`.
#[derive(Debug, Subcommand)]
pub(crate) enum ShardCommand {
    /// Spread an empty namespace over this ledger and others.
    ///
    /// Links the ledgers with each other, and gives each its share of the 4,096 buckets. Includes the upgrade to
    /// protocol level 3. The namespace must exist on every ledger, without keys and without owners. `quipu network up
    /// --shards` does all this for a development network. If the namespace has rules on one ledger, all get them.
    Init(Init),
    /// List the shards, with the buckets and the keys that each has.
    ///
    /// Also shows buckets that are frozen or still have to move. Counting reads every key of the namespace.
    List(NamespaceArgs),
    /// Add a shard, and move its share of the buckets to it.
    ///
    /// Keys move only to the new shard, and writes go on: those to the few buckets that are moving wait. If it is
    /// interrupted, repeat the command. On a sharded development network, it also creates and starts the new ledger.
    /// The new shard inherits the members with their current keys, and the delegations, namespaces, rules, parameters
    /// and protocol level of the others.
    Add(Add),
    /// Move a shard's buckets to the other shards.
    ///
    /// Writes go on meanwhile. If it is interrupted, repeat the command. The ledger keeps running, because it still has
    /// the history of its keys. This also cancels an addition that is not complete, even if the new shard is lost.
    Remove(Remove),
    /// Move buckets until every shard has those that the approved ring gives it.
    ///
    /// Needs no administrator. Use it after the requests of `shard add --sign` or `shard remove --sign` have been sent,
    /// or to resume a move that was interrupted.
    Move(NamespaceArgs),
    /// Bring a restored shard's buckets in line with the moves since its backup.
    ///
    /// The shard receives the buckets that it has forgotten once more, with the values that their sources handed over. It
    /// gives up those that have left it, and their stale keys are deleted. Writes to either kind that only this shard had
    /// are lost. Every shard must respond. Giving up needs the restored shard's administrators, and includes its upgrade to
    /// protocol level 6. If it is interrupted, or once the request of --sign has been sent, repeat the command.
    #[command(visible_alias = "give-up")]
    Repair(Repair),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct NamespaceArgs {
    /// The sharded namespace.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    #[command(flatten)]
    pub(super) ledgers: LedgerArgs,
}

/// Options of the subcommands that change the ring.
#[derive(Args, Clone, Debug)]
struct RingArgs {
    /// A base URL of the HTTP API of the ledger with this name, for the Python and TypeScript clients. Can be repeated.
    #[arg(long = "url", value_name = "NAME=URL", value_parser = read_named_url)]
    urls: Vec<(String, String)>,
    #[command(flatten)]
    approval: ActionArgs,
    #[command(flatten)]
    target: NamespaceArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Init {
    /// The other ledgers: their genesis files, or directories of `network up` (default for a sharded development
    /// network: the shards of `default`).
    #[arg(value_name = "DIR|FILE")]
    shards: Vec<PathBuf>,
    #[command(flatten)]
    ring: RingArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The new ledger, which must be running: its genesis file, or a directory of `network up` (default for a sharded
    /// development network: a new one).
    #[arg(value_name = "DIR|FILE")]
    shard: Option<PathBuf>,
    /// Have the new shard start with the buckets that no shard has, and with the keys that the other shards last had in
    /// them. Use it after `shard remove --lost`, or if `shard repair` cannot bring them back.
    #[arg(long, requires = "shard")]
    adopt_lost_buckets: bool,
    #[command(flatten)]
    reading: ReadingArgs,
    #[command(flatten)]
    ring: RingArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    /// The shard's name, or its network id.
    name: String,
    /// Use this if the shard can never return. It leaves the ring and is unlinked, without moving its buckets. Then use `shard add
    /// --adopt-lost-buckets`. Writes that only this shard had are lost.
    #[arg(long)]
    lost: bool,
    #[command(flatten)]
    ring: RingArgs,
}

fn read_named_url(text: &str) -> Result<(String, String), &'static str> {
    let (name, url) = text.split_once('=').ok_or("write the ledger's name, `=` and the URL")?;
    Ok((name.to_owned(), read_url(url)?))
}

impl ShardCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Init(init) => init.run(global, output),
            Self::List(target) => target.ledgers.run(global, READ_TIMEOUT, async |ledgers| {
                shard_list::print(&target.open(ledgers).await?, output).await
            }),
            Self::Add(add) => add.run(global, output),
            Self::Remove(remove) => remove.run(global, output),
            Self::Repair(repair) => repair.run(global, output),
            Self::Move(target) => target.ledgers.run(global, SUBMIT_TIMEOUT, async |ledgers| {
                move_buckets(&target.open(ledgers).await?, global, output).await
            }),
        }
    }
}

impl NamespaceArgs {
    /// The namespace's shards, with the newest ring that any of them has.
    pub(super) async fn open(&self, ledgers: &Ledgers) -> Result<Shards, CliError> {
        let shards = ledgers.shards(&self.namespace).await?.ok_or_else(|| {
            CliError::refused(Detail::NotSharded, format!("namespace '{}' is not sharded", self.namespace))
                .hint("shard an empty namespace with `quipu shard init`, or start with `quipu network up --shards N`")
        })?;
        shards.refresh().await;
        Ok(shards)
    }
}

impl RingArgs {
    /// The directories of the development networks involved.
    fn dirs(&self, global: &GlobalArgs) -> Vec<PathBuf> {
        let mut dirs = self.target.ledgers.paths(global);
        dirs.extend(global.network.iter().flat_map(|root| shard_dirs(root)));
        dirs
    }

    /// These options, with further ledgers to open.
    fn with_ledgers(&self, given: &[PathBuf]) -> Self {
        let mut args = self.clone();
        args.target.ledgers = args.target.ledgers.with_ledgers(given);
        args
    }

    /// The requests that give `ring` to `members`.
    async fn plan(
        &self,
        ledgers: &Ledgers,
        members: &[NetworkId],
        ring: &Ring,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<ActionPlan, CliError> {
        if ring.ledgers.len() > MAX_SHARDS {
            return Err(CliError::usage(format!("a namespace has at most {MAX_SHARDS} shards")));
        }
        let mut urls = http_urls(&self.dirs(global));
        let mut named = Urls::new();
        for (name, url) in &self.urls {
            let network = find_ledger(ledgers, name).await?.network();
            urls.entry(network).or_default().push(url.clone());
            named.entry(network).or_default().push(url.clone());
        }
        let mut plan = plan_ring(ledgers, members, &self.target.namespace, ring, urls, global, output).await?;
        plan_urls(&mut plan, &named).await?;
        Ok(plan)
    }

    /// Has `plan` approved. Returns whether it is in force, rather than written to request files.
    async fn approve(&self, plan: ActionPlan, global: &GlobalArgs, output: Output) -> Result<bool, CliError> {
        let requested = self.approval.request(plan, &self.dirs(global), global, output).await?;
        let is_written = self.approval.is_offline() && !requested.json.is_empty();
        if is_written {
            report(&requested, "", output)?;
        }
        Ok(!is_written)
    }

    /// Has `plan` approved, and moves the buckets as its `ring` says.
    async fn change(
        &self,
        ledgers: &Ledgers,
        plan: ActionPlan,
        ring: &Ring,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        if !self.approve(plan, global, output).await? {
            output.note("once these requests have been sent, run `quipu shard move`");
            return Ok(());
        }
        // A new shard may have inherited the revocation of the key with which it was opened.
        let ledgers =
            if self.approval.revokes_sender() { Ledgers::new(ledgers.first().clone()) } else { ledgers.clone() };
        let shards = Shards::new(ledgers, self.target.namespace.clone(), ring.clone());
        move_buckets(&shards, global, output).await
    }
}

/// Prints and returns what differs between the shards. Fails if a shard that has no buckets yet has missed a
/// revocation by the administrators, which happens if its requests were written before that.
async fn compare_shards(routed: &Shards, global: &GlobalArgs, output: Output) -> Result<Vec<String>, CliError> {
    let Some(shards) = read_shard_set(routed.ledgers(), global).await? else {
        return Ok(Vec::new());
    };
    let namespace = routed.namespace();
    let ring = routed.ring();
    for shard in shards.responding() {
        let record = shard.parts.get(namespace).map(|(_, record)| record);
        let has_no_buckets = record.is_some_and(|record| record.serving.is_empty() && record.received.is_empty());
        if has_no_buckets && ring.ledgers.contains(&shard.network()) {
            agreement::refuse_revoked(&shards, shard, routed.ledgers().first().timeout).await?;
        }
    }
    let mut warnings = agreement::warnings(&shards);
    warnings.extend(old_ring_warning(routed, &shards, "", global));
    for line in agreement::engines(&shards).await {
        warnings.push(format!("the shards differ in {line}"));
    }
    let others = shards.rings.iter().filter(|(_, other)| other.ledgers != ring.ledgers);
    warnings.extend(
        others.map(|(name, _)| format!("namespace '{name}' has other shards; this command covers only '{namespace}'")),
    );
    output.warn_all(&warnings);
    Ok(warnings)
}

pub(super) async fn read_shard_set(ledgers: &Ledgers, global: &GlobalArgs) -> Result<Option<ShardSet>, CliError> {
    let keys = Vec::from_iter(ledgers.known().into_iter().map(|ledger| ledger.connection_key()));
    let first = ledgers.first();
    ShardSet::read(&Session::of_ledger(first, global), &keys, first.timeout).await
}

/// Moves buckets until the shards match their ring, and shows the progress.
async fn rebalance(shards: &Shards, output: Output) -> Result<MoveProgress, CliError> {
    let bar = Progress::new(output, "buckets", 0);
    let mut noted = 0;
    let show = |progress: MoveProgress| {
        let done = progress.buckets;
        let total = progress.buckets.saturating_add(progress.remaining);
        bar.set(done.try_into().unwrap_or(u64::MAX), total.try_into().unwrap_or(u64::MAX));
        // Without a terminal there is no bar, so report each quarter.
        let quarter = done.saturating_mul(4).checked_div(total).unwrap_or_default();
        if !output.is_interactive() && std::mem::replace(&mut noted, quarter) < quarter {
            output.note(format_args!("moved {done} of {total} buckets"));
        }
    };
    let error = match shards.rebalance(shards.ledgers().first().timeout, show).await {
        Ok(moved) => return Ok(moved),
        Err(error) => error,
    };
    if matches!(error, LinkedError::UnknownLedger(_) | LinkedError::NotServed)
        && let Some(lost) = lost_buckets::find(shards).await
    {
        return Err(lost);
    }
    let is_permanent = error.is_permanent();
    let error = CliError::from(error);
    let resume = "frozen buckets wait; resume with `quipu shard move`, or check the shards with `quipu doctor`";
    Err(if error.is_from_agent() {
        error.add_hint(resume)
    } else if is_permanent {
        error
    } else {
        error.hint(resume)
    })
}

async fn move_buckets(shards: &Shards, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
    let warnings = compare_shards(shards, global, output).await?;
    let MoveProgress { buckets, keys, .. } = rebalance(shards, output).await?;
    let (json, table, _) = shard_list::describe(shards, output).await?;
    let moved = json!({"buckets": buckets.to_string(), "keys": keys.to_string()});
    let json = crate::output::format::with_fields(json, [("moved", moved), ("warnings", warnings.into())]);
    output.done(&json, format!("moved {buckets} buckets with {keys} keys\n{table}"), "the buckets were moved")
}

impl Init {
    /// The directories of the current shards, if the network is a sharded development network.
    fn development_shards(&self, global: &GlobalArgs) -> Result<Vec<PathBuf>, CliError> {
        let mut dirs = global.network.as_deref().map(shard_dirs).unwrap_or_default();
        if !dirs.is_empty() {
            let default = NamespaceArgs { namespace: Namespace::new("default")?, ..self.ring.target.clone() };
            let ring =
                default.ledgers.run(global, READ_TIMEOUT, async |ledgers| Ok(default.open(ledgers).await?.ring()))?;
            dirs.retain(|dir| {
                genesis_of(&global.for_ledger(dir)).is_ok_and(|it| ring.ledgers.contains(&it.network_id()))
            });
        }
        Ok(dirs)
    }

    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let others = if self.shards.is_empty() { self.development_shards(global)? } else { self.shards.clone() };
        let given = others.iter().map(|path| global.for_ledger(path)).chain([global.clone()]);
        let networks = given.map(|ledger| Ok(genesis_of(&ledger)?.network_id()));
        let ring = Ring::new(networks.collect::<Result<_, CliError>>()?);
        let args = self.ring.with_ledgers(&others);
        args.target.ledgers.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let plan = args.plan(ledgers, &ring.ledgers, &ring, global, output).await?;
            if args.approve(plan, global, output).await? {
                let shards = self.ring.target.open(ledgers).await?;
                compare_shards(&shards, global, output).await?;
                shard_list::print(&shards, output).await?;
            }
            Ok(())
        })
    }
}

impl Add {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let path = match &self.shard {
            Some(path) => path.clone(),
            None => self.start_development_shard(global, output)?,
        };
        let network = genesis_of(&global.for_ledger(&path))?.network_id();
        let opened = self.ring.with_ledgers(std::slice::from_ref(&path)).target.ledgers;
        opened.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let shards = self.ring.target.open(ledgers).await?;
            let joining = ledgers.get(network).await?;
            if self.adopt_lost_buckets
                && !shards.ring().ledgers.contains(&network)
                && !self.adopt(&shards, &joining, &path, global, output).await?
            {
                return Ok(());
            }
            let progress = RingProgress::read_for(&shards, network, global).await?;
            let mut ring = progress.ring.clone();
            if !ring.ledgers.contains(&network) {
                progress.refuse_stale_claim(&shards, &joining).await?;
                if let Err(unsettled) = progress.require_settled() {
                    return Err(lost_buckets::find(&shards).await.unwrap_or(unsettled));
                }
                ring = ring.with(network);
            }
            let args = if progress.has_admitted(network) {
                self.ring.with_ledgers(std::slice::from_ref(&path))
            } else {
                self.inheriting(&shards, &joining, &path, global).await?
            };
            let plan = args.plan(ledgers, &ring.ledgers, &ring, global, output).await?;
            args.change(ledgers, plan, &ring, global, output).await
        })
    }

    /// The options with which `joining`, which is at `path`, also gets what it lacks of the other shards' governance.
    async fn inheriting(
        &self,
        shards: &Shards,
        joining: &Ledger,
        path: &Path,
        global: &GlobalArgs,
    ) -> Result<RingArgs, CliError> {
        let mut args = self.ring.with_ledgers(&[path.to_owned()]);
        if let Some(others) = read_shard_set(shards.ledgers(), global).await? {
            let inheritance = Inheritance::plan(&others, joining, shards.namespace(), self.reading, global).await?;
            let founder = self.shard.is_none().then(|| path.join(ADMINISTRATOR_KEY_FILE));
            args.approval = args.approval.inheriting(inheritance, founder);
        }
        Ok(args)
    }

    /// Starts the next shard of a development network, or the last one again if adding it was interrupted.
    fn start_development_shard(&self, global: &GlobalArgs, output: Output) -> Result<PathBuf, CliError> {
        let root = global.network.clone().unwrap_or_default();
        let dirs = shard_dirs(&root);
        let Some(last) = dirs.last().filter(|_| global.network.is_some()) else {
            return Err(CliError::usage("the new shard's ledger was not given")
                .hint("pass its genesis file; only a network of `quipu network up --shards` can create one"));
        };
        let network = genesis_of(&global.for_ledger(last))?.network_id();
        let is_added = self.ring.target.ledgers.run(global, READ_TIMEOUT, async |ledgers| {
            let shards = self.ring.target.open(ledgers).await?;
            let progress = RingProgress::read(&shards, global).await?;
            if progress.is_adding(network) {
                return Ok(false);
            }
            progress.require_settled()?;
            Ok(progress.ring.all_ledgers().any(|listed| listed == network))
        })?;
        let dir = if is_added { shard_dir(&root, dirs.len().saturating_add(1)) } else { last.clone() };
        let model = dirs.iter().find(|dir| is_running(dir)).unwrap_or(last);
        start_shard(&root, &dir, model, global, output)?;
        Ok(dir)
    }
}

impl Remove {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.ring.target.ledgers.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let shards = self.ring.target.open(ledgers).await?;
            if self.lost {
                return self.declare_lost(&shards, global, output).await;
            }
            let ledger = find_ledger(ledgers, &self.name).await?;
            let progress = RingProgress::read(&shards, global).await?;
            let network = ledger.network();
            let name = &ledger.name;
            let mut ring = progress.ring.clone();
            let refusal =
                |problem| CliError::usage(format!("'{name}' {problem}")).hint("`quipu shard list` shows the shards");
            if ring.ledgers == [network] {
                return Err(refusal("is the only shard"));
            } else if ring.ledgers.contains(&network) {
                progress.require_removable(network)?;
                ring = ring.without(network);
            } else if !ring.former.contains(&network) {
                return Err(refusal("is not a shard of this namespace"));
            }
            if network == ledgers.first().network() {
                output.warn("this shard is the --network; commands need another shard for that once it is stopped");
            }
            let mut members = ring.ledgers.clone();
            if !progress.is_down(network) && shards.ledger(network).await.is_ok() {
                if progress.ring.former.contains(&network) {
                    progress.refuse_stale_claim(&shards, &ledger).await?;
                }
                members.push(network);
            } else if let stranded @ 1.. = progress.unserved_without(network) {
                let plan = self.ring.plan(ledgers, &members, &ring, global, output).await?;
                if !self.ring.approve(plan, global, output).await? {
                    return Ok(());
                }
                let text = format!(
                    "'{name}' has left the ring but does not respond; {stranded} buckets are on it or were moving to it"
                );
                return Err(CliError::new(ExitKind::Unavailable, "unreachable", text).hint(
                    "all other keys are available; start or restore that shard, and repeat the command, or repeat it \
                     with --lost if the shard can never return",
                ));
            }
            let plan = self.ring.plan(ledgers, &members, &ring, global, output).await?;
            self.ring.change(ledgers, plan, &ring, global, output).await
        })
    }
}
