//! `get`: reads the current or a historical value of a key, optionally with a proof.

mod namespace;

use std::path::PathBuf;

use clap::Args;
use quipu_client::ReadError;
use quipu_client::linked::{Ledger, LinkedError, Shards};
use quipu_client::protocol::{Consistency, Entry};
use quipu_crypto::id::Height;
use quipu_ledger::display;
use quipu_ledger::limits::MAX_SHARDED_KEY_BYTES;
use quipu_ledger::policy::Detail;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::shard::{Bucket, BucketSet, stored_key};
use quipu_ledger::state::StateKey;
use quipu_node::api::http::view::EntryView;
use serde_json::json;

use crate::args::{GlobalArgs, ReadArgs};
use crate::commands::audit::proof::{ProofArgs, ProvenRead};
use crate::commands::audit::receipt::attest::{Attest, Attested};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{bytes_json, read_bytes, to_json, with_fields};
use crate::rpc::at::{At, resolve_at, shards_before, with_height};
use crate::rpc::locks::LockHolder;
use crate::rpc::shards::{Routed, route_read, run_with_ledgers, with_shard};
use crate::session::Session;

/// Read the value of a key.
#[derive(Args, Debug)]
pub(crate) struct Get {
    /// The key to read.
    key: String,
    /// Read an earlier state: after the block at a height, at a time such as 2030-01-31T17:00:00+01:00, or at the start
    /// of a date in UTC (default: the latest state). In a sharded namespace, a height is one of the shard that has the
    /// key now.
    #[arg(long, value_name = "WHEN")]
    at: Option<At>,
    /// Print only the value's bytes, without a trailing newline.
    #[arg(long)]
    raw: bool,
    /// Save a receipt that proves the value or its absence to an outsider, and shows nothing else. This sends a
    /// transaction that only requires it. Check the file with `quipu receipt verify --applied`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["proof", "at"])]
    receipt: Option<PathBuf>,
    #[command(flatten)]
    proving: ProofArgs,
    #[command(flatten)]
    reading: ReadArgs,
}

/// What a read has found.
struct Found {
    entry: Option<Entry>,
    /// The height of the state that was read.
    height: Height,
    proven: Option<ProvenRead>,
    attested: Option<Attested>,
    holder: LockHolder,
    shard: Option<String>,
}

impl Get {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        let consistency = self.reading.consistency.into();
        let key = read_bytes(&self.key, self.reading.hex)?;
        let session = Session::open(global, &self.reading.identity)?;
        let found = run_with_ledgers(&session, global, session.read_timeout(), async |ledgers| {
            let has_time = self.at.is_some_and(At::is_time);
            let ordinary = self.find(&session, &key, output);
            let (mut found, shards) = match route_read(ledgers, namespace, consistency, has_time, ordinary).await? {
                Routed::Ordinary(found) => (found, None),
                Routed::Sharded(shards) => (self.find_on_shard(&shards, global, &key, output).await?, Some(shards)),
            };
            found.proven.iter_mut().try_for_each(|proven| proven.save(output))?;
            if found.entry.is_none() && found.shard.is_none() {
                let checked = self.reading.require_namespace(&session, self.at.map(|_| found.height)).await;
                checked.inspect_err(|_| found.proven.iter().for_each(|proven| output.note(proven.note())))?;
            }
            if let Some(file) = &self.receipt {
                let attest = Attest { session: &session, shards: shards.as_deref(), namespace, key: &key, guards: &[] };
                let attested = Box::pin(attest.save(file, global, output)).await?;
                found.entry.clone_from(&attested.entry);
                found.height = attested.height();
                found.attested = Some(attested);
            }
            Ok(found)
        })?;
        self.print(&found, &key, output)
    }

    fn print(&self, found: &Found, key: &[u8], output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        let complete = |json| {
            let json = with_height(json, self.at, Some(found.height));
            found.holder.add_to(with_shard(json, found.shard.as_deref()))
        };
        let print_notes = || {
            found.proven.iter().for_each(|proven| output.note(proven.note()));
            found.attested.iter().for_each(|attested| output.note(attested.note()));
        };
        found.holder.warn(output, "the key");
        let Some(entry) = &found.entry else {
            print_notes();
            let shard = found.shard.as_ref().map(|name| format!(" of {name}"));
            let text = format!(
                "there is no key '{}' in namespace '{namespace}' at height {}{}",
                display::escape_inline(self.key.as_bytes()),
                found.height,
                shard.unwrap_or_default()
            );
            let is_in_doubt = found.holder.0.is_some();
            if is_in_doubt && output.is_json() && !self.raw {
                let json =
                    json!({"namespace": namespace.as_str(), "key": bytes_json(key), "value": null, "version": null});
                output.data(&complete(json), "")?;
            }
            return Err(CliError::not_found(text)
                .hint("`quipu scan` lists the keys; `quipu history` shows whether this one was deleted")
                .detail(is_in_doubt.then_some(Detail::Locked)));
        };
        if self.raw {
            output.bytes(&entry.value)?;
        } else {
            let json = to_json(EntryView::new(namespace.as_str(), entry));
            let json = match &found.proven {
                Some(proven) => with_fields(json, [("proof", proven.json())]),
                None => json,
            };
            let json = match &found.attested {
                Some(attested) => with_fields(json, [("receipt", to_json(attested.view()))]),
                None => json,
            };
            output.data(&complete(json), display::escape_multiline(&entry.value))?;
        }
        print_notes();
        Ok(())
    }

    /// Reads the key and its lock on the given ledger.
    async fn find(&self, session: &Session, key: &[u8], output: Output) -> Result<Found, CliError> {
        let namespace = &self.reading.namespace;
        let consistency = self.reading.consistency.into();
        let at = resolve_at(self.at, &session.reader(), consistency, output).await?;
        let state_key = StateKey::new(namespace, key);
        let value = async {
            if !self.proving.proof {
                let read = session.reader().get_at(namespace, key, at, consistency).await;
                let (entry, height) = read.map_err(|error| read_error(error, at))?;
                return Ok::<_, CliError>((entry, height, None));
            }
            let query = StateQuery::Key(state_key.clone());
            let proven = self.proving.at(self.at).fetch_proof(session, &self.reading, &query, at, 1).await?;
            let entry = proven.state.entries.first().cloned().map(Entry::from);
            Ok((entry, proven.state.height, Some(proven)))
        };
        let timeout = session.read_timeout();
        let holder = async { Ok(LockHolder::read(&session.client, &state_key, at, consistency, timeout).await) };
        let ((entry, height, proven), holder) = tokio::try_join!(value, holder)?;
        Ok(Found { entry, height, proven, attested: None, holder, shard: None })
    }

    /// Reads the key and its lock on its shard.
    async fn find_on_shard(
        &self,
        shards: &Shards,
        global: &GlobalArgs,
        key: &[u8],
        output: Output,
    ) -> Result<Found, CliError> {
        let namespace = &self.reading.namespace;
        let consistency = self.reading.consistency.into();
        let (mut entry, mut ledger, mut height) = read_on_shard(shards, key, self.at, consistency, output).await?;
        let mut proven = None;
        if self.proving.proof {
            let query = StateQuery::Key(StateKey::new(namespace, key));
            let past = self.at.map(|_| (&ledger, height));
            let fetched =
                self.proving.at(self.at).fetch_shard_proof(shards, global, consistency, &query, past, 1).await?;
            let read = proven.insert(fetched);
            entry = read.state.entries.first().cloned().map(Entry::from);
            height = read.state.height;
            ledger = read.shard.clone().unwrap_or(ledger);
        }
        let stored = StateKey::new(namespace, &stored_key(key));
        Ok(Found {
            entry,
            height,
            proven,
            attested: None,
            holder: LockHolder::read(&ledger.client, &stored, Some(height), consistency, ledger.timeout).await,
            shard: Some(ledger.name),
        })
    }
}

/// Reads a key of a sharded namespace. Also returns its shard, and the height there. A height in `at` is one of the
/// shard that serves the key now. A time selects the shard that served it then.
pub(super) async fn read_on_shard(
    shards: &Shards,
    key: &[u8],
    at: Option<At>,
    consistency: Consistency,
    output: Output,
) -> Result<(Option<Entry>, Ledger, Height), CliError> {
    if key.is_empty() || key.len() > MAX_SHARDED_KEY_BYTES {
        return Err(LinkedError::TooLarge.into());
    }
    if let Some(At::Before(time)) = at {
        let bucket = BucketSet::from_iter([Bucket::of(key)]);
        let past = shards_before(shards, &bucket, time, consistency, output).await?;
        let shard = past.into_iter().next().ok_or(LinkedError::NotServed)?;
        let stored = stored_key(key);
        let reader = shard.ledger.reader();
        let (entry, height) = reader.get_at(shards.namespace(), &stored, Some(shard.height), consistency).await?;
        return Ok((entry.map(|entry| Entry { key: key.to_vec(), ..entry }), shard.ledger, height));
    }
    // Only a read of the latest state corrects the route.
    let latest = shards.get(key, None, consistency).await?;
    let Some(At::Height(height)) = at else { return Ok(latest) };
    shards.get(key, Some(height), consistency).await.map_err(|error| match error {
        LinkedError::Read(name, ReadError::Unavailable(cause)) if cause.is_wrong_shard() => {
            let text = format!("{name} has the key's bucket now, but did not have it at its height {height}");
            CliError::not_found(text).hint("give a time with --at; `quipu history` shows the versions on all shards")
        }
        error => read_error(error, Some(height)),
    })
}

/// The error of a read at the height `at`, which the node may not have reached.
fn read_error(error: impl Into<CliError>, at: Option<Height>) -> CliError {
    match error.into() {
        failure if failure.code == "invalid" && at.is_some() => future_height_error(&failure),
        failure => failure,
    }
}

/// Converts the node's rejection of an `--at` height that it has not executed into a "not found" error.
pub(super) fn future_height_error(failure: &CliError) -> CliError {
    let message = failure.message.replace("the request is not valid: ", "");
    CliError::not_found(message).hint("`quipu block show` shows the last executed height")
}
