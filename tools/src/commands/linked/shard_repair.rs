//! `shard repair`: gives a restored shard the buckets that it had received, ends its claim to those that it has handed over,
//! and deletes their stale keys.

use clap::Args;
use quipu_client::linked::{Ledger, LinkedError, MoveProgress, Shards};
use quipu_client::plan::shell_word;
use quipu_ledger::governance::GovernanceAction;
use serde::Serialize;
use serde_json::Value;

use super::link::report;
use super::shard::{NamespaceArgs, read_shard_set};
use super::shard_advice::{old_ring_warning, path_word};
use crate::args::GlobalArgs;
use crate::commands::governance::reconfigure::{ActionArgs, Requested};
use crate::commands::governance::{agreement, linking};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::to_json;
use crate::output::progress::Progress;
use crate::rpc::lost_buckets;
use crate::session::SUBMIT_TIMEOUT;
use crate::session::ledgers::{find_ledger, shard_dirs};

#[derive(Args, Debug)]
pub(crate) struct Repair {
    /// The restored shard's name, or its network id.
    name: String,
    #[command(flatten)]
    approval: ActionArgs,
    #[command(flatten)]
    target: NamespaceArgs,
}

/// What this run of the command has done.
#[derive(Serialize)]
struct RepairView {
    shard: String,
    requests: Vec<Value>,
    /// The buckets that the shard has given up, and their stale keys.
    buckets: String,
    keys: String,
    received_buckets: String,
    received_keys: String,
}

impl Repair {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.target.ledgers.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let shards = self.target.open(ledgers).await?;
            let shard = find_ledger(ledgers, &self.name).await?;
            let name = &shard.name;
            if shards.ring().all_ledgers().all(|listed| listed != shard.network()) {
                return Err(CliError::usage(format!("'{name}' is not a shard of this namespace"))
                    .hint("`quipu shard list` shows the shards"));
            }
            let mut requested = Requested::default();
            let mut discarded = MoveProgress::default();
            let mut received = MoveProgress::default();
            // A missing link takes a request in the middle, and so does a bucket that has left and returned.
            loop {
                let MoveProgress { buckets, keys, .. } = discard(&shards, &shard, output).await?;
                discarded.buckets = discarded.buckets.saturating_add(buckets);
                discarded.keys = discarded.keys.saturating_add(keys);
                let Some(actions) = self.receive(&shards, &shard, &mut received, global, output).await? else { break };
                let mut dirs = self.target.ledgers.paths(global);
                dirs.extend(global.network.iter().flat_map(|root| shard_dirs(root)));
                let next = self.approval.request(vec![(shard.clone(), actions)], &dirs, global, output).await?;
                if self.approval.is_offline() {
                    report(&next, "", output)?;
                    output.note("once this request has been sent, repeat the command to finish the repair");
                    return Ok(());
                }
                requested.lines.extend(next.lines);
                requested.json.extend(next.json);
            }
            if [discarded, received] == [MoveProgress::default(); 2] {
                let is_sound = CliError::from(LinkedError::NotRolledBack(name.clone()));
                return Err(match shards.refuse_rolled_back(&shards.survey().await).await {
                    Ok(()) => lost_buckets::find(&shards).await.unwrap_or(is_sound),
                    Err(LinkedError::RolledBack(other, _) | LinkedError::LostBuckets(other, _)) if other != *name => {
                        is_sound.hint(format!("nothing was changed; run `quipu shard repair {}`", shell_word(&other)))
                    }
                    Err(error) => error.into(),
                });
            }
            if let Err(error) = self.warn_of_differences(&shards, global, output).await {
                output.warn(format_args!("shards not compared: {}", error.message));
            }
            let mut lines = requested.lines;
            if received != MoveProgress::default() {
                lines.push(format!("{name}: received {} buckets with {} keys again", received.buckets, received.keys));
            }
            if discarded != MoveProgress::default() {
                lines.push(format!(
                    "{name}: discarded {} buckets with {} stale keys",
                    discarded.buckets, discarded.keys
                ));
            }
            let view = RepairView {
                shard: name.clone(),
                requests: requested.json,
                buckets: discarded.buckets.to_string(),
                keys: discarded.keys.to_string(),
                received_buckets: received.buckets.to_string(),
                received_keys: received.keys.to_string(),
            };
            output.done(&to_json(view), lines.join("\n"), "the shard was repaired")?;
            // Another restored shard is the subject of its own repair.
            let is_last = shards.refuse_rolled_back(&shards.survey().await).await.is_ok();
            if is_last { lost_buckets::find(&shards).await.map_or(Ok(()), Err) } else { Ok(()) }
        })
    }

    /// Calls [`Shards::repair`], and warns if that has brought keys back. Returns what the shard's administrators must approve
    /// next, if anything.
    async fn receive(
        &self,
        shards: &Shards,
        shard: &Ledger,
        received: &mut MoveProgress,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Option<Vec<GovernanceAction>>, CliError> {
        let before = *received;
        let result = shards.repair(shard.network(), received).await;
        if before == MoveProgress::default() && *received != before {
            output.warn(format_args!(
                "the keys that '{}' receives again have the values with which they were handed to it; later writes to \
                 them are lost",
                shard.name
            ));
        }
        match result {
            Ok(None) => Ok(None),
            Ok(Some(request)) => {
                output.warn(format_args!(
                    "writes to these {} buckets that '{}' has accepted since its restore are lost",
                    request.buckets.len(),
                    shard.name
                ));
                Ok(Some(vec![GovernanceAction::GiveUp(Box::new(request))]))
            }
            Err(LinkedError::NotLinked(_, source)) => plan_link(shards, shard, &source, global, output).await.map(Some),
            Err(error @ LinkedError::Read(..)) => Err(CliError::from(error)
                .add_hint("every shard must respond, also a removed one until `quipu link remove` has unlinked it")),
            Err(error @ LinkedError::NotJoined(_)) => Err(CliError::from(error).hint(format!(
                "give it the current ring and links with `quipu shard add FILE --namespace {}{}{}`, where FILE is the \
                 genesis of '{}', and repeat this command",
                shards.namespace(),
                network_option(global),
                self.key_options(),
                shard.name
            ))),
            Err(error) => Err(error.into()),
        }
    }

    /// Warns of what else the shard has forgotten, and of the level that only it may have now.
    async fn warn_of_differences(&self, shards: &Shards, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let Some(set) = read_shard_set(shards.ledgers(), global).await? else {
            return Ok(());
        };
        output.warn_all(old_ring_warning(shards, &set, &self.key_options(), global));
        let own_ring = format!("ring of {}:", shards.namespace());
        let mut other_rings = agreement::rings(&set);
        other_rings.retain(|line| !line.starts_with(&own_ring));
        let upgrade = format!("quipu network upgrade{}", network_option(global));
        for (lines, remedy) in [
            (other_rings, "`quipu shard move` with that --namespace names the next step".to_owned()),
            (agreement::access(&set), format!("repeat that change or, for the level, run `{upgrade}`")),
        ] {
            output.warn_all(lines.iter().map(|line| format!("the shards differ in {line}; {remedy}")));
        }
        output.warn_all(agreement::own_members(&set).iter().map(|line| format!("the shards differ in {line}")));
        output.warn_all([agreement::buckets(&set), agreement::missing(&set)].concat());
        Ok(())
    }

    /// The options with which this command has reached the ledgers and approved its request, each after a space.
    fn key_options(&self) -> String {
        let mut words = self.target.ledgers.words();
        for file in self.approval.administrator_files() {
            words.extend(["--administrator".to_owned(), file.display().to_string()]);
        }
        words.iter().map(|word| shell_word(word)).fold(String::new(), |line, word| line + " " + &word)
    }
}

/// What `shard` needs to receive from the shard named `source`, which has joined since its backup and may have left again.
async fn plan_link(
    shards: &Shards,
    shard: &Ledger,
    source: &str,
    global: &GlobalArgs,
    output: Output,
) -> Result<Vec<GovernanceAction>, CliError> {
    let source = find_ledger(shards.ledgers(), source).await?;
    let contacts = shard.contacts().await?;
    let mut actions = Vec::new();
    if contacts.iter().all(|(network, _)| *network != source.network()) {
        let known = shards.ledgers().first().contacts().await?;
        let urls = known.into_iter().find(|(network, _)| *network == source.network()).map(|(_, contact)| contact.urls);
        let link = linking::describe(&source, &urls.unwrap_or_default(), global, output).await?;
        linking::require_free_name(shard, &contacts, &link)?;
        linking::require_verifiable(shard, &source, &link.1).await?;
        actions.push(GovernanceAction::Link(link.0, Box::new(link.1)));
    }
    if shard.ring(shards.namespace()).await? != Some(shards.ring()) {
        actions.push(GovernanceAction::SetRing(shards.namespace().clone(), shards.ring()));
    }
    if actions.is_empty() {
        return Err(LinkedError::NotLinked(shard.name.clone(), source.name).into());
    }
    Ok(actions)
}

/// The command's `--network`, after a space.
fn network_option(global: &GlobalArgs) -> String {
    global.network.as_deref().map(|path| format!(" --network {}", path_word(path))).unwrap_or_default()
}

async fn discard(shards: &Shards, shard: &Ledger, output: Output) -> Result<MoveProgress, CliError> {
    let bar = Progress::new(output, "buckets", 0);
    let show = |progress: MoveProgress| {
        let counts = [progress.buckets, progress.buckets.saturating_add(progress.remaining)];
        let [done, total] = counts.map(|count| count.try_into().unwrap_or(u64::MAX));
        bar.set(done, total);
    };
    let resume = "the buckets are given up, but stale keys are left; repeat the command";
    let discarded = shards.discard(shard, show).await;
    discarded.map_err(|error| CliError::from(error).add_hint(resume))
}
