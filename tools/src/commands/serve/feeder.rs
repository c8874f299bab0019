//! `witness feed`: chooses the node, runs a feeder for each witness, and reports their states.

pub(super) mod metrics;

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::future::{select_ok, try_join_all};
use parking_lot::Mutex;
use quipu_client::protocol::Consistency;
use quipu_client::transport::tls::TlsIdentity;
use quipu_client::witness::{FeedError, Feeder, WitnessCallError, WitnessConnection};
use quipu_client::{Client, ReadError, Reader};
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::members::NewKey;
use quipu_ledger::membership::{Membership, Node};
use quipu_node::server::Shutdown;
use serde::Serialize;
use tokio::time::MissedTickBehavior;

use self::metrics::WitnessGauges;
use super::metrics::serve_metrics;
use super::signals::handle_signals;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::audit::witness::{FORK_HINT, OTHER_POLICY_HINT, read_policy, require_network};
use crate::error::{CliError, ExitKind};
use crate::output::format::to_json;
use crate::output::{Output, unoptimised};
use crate::session::Session;
use crate::session::keys::until_declined;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub(crate) struct Feed {
    /// The witness policy. Every witness that has an address in it is fed.
    #[arg(long, value_name = "FILE")]
    witnesses: PathBuf,
    /// The node to read from (default: the node of the key's organisation that responds first).
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Bring each witness up to date once, and exit: with code 3 for a fork, 6 if a witness does not list this key, and
    /// 5 if one is unreachable or the node does not follow the network.
    #[arg(long)]
    once: bool,
    /// Serve Prometheus metrics of lag and forks at /metrics on this TCP address.
    #[arg(long, value_name = "IP:PORT", conflicts_with = "once")]
    metrics: Option<SocketAddr>,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Serialize)]
struct StateView<'a> {
    witness: &'a str,
    state: &'a str,
    height: Option<String>,
    detail: Option<&'a str>,
}

impl Feed {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if !self.once {
            output.warn_at_once();
            unoptimised::warn_of_service(output);
            handle_signals(output)?;
        }
        let session = Session::open(global, &self.identity)?;
        session.require_certificates()?;
        let policy = read_policy(&self.witnesses)?;
        require_network(&policy, session.genesis.network_id())?;
        // A witness authorises a feeder by the key of its connection, and may list `--connect-key` or `--key`. The
        // former comes first, because the latter may need a confirmation.
        let mut keys = vec![session.connection_key(), Arc::clone(&session.key)];
        keys.dedup_by_key(|key| key.public());
        let identities: Result<Vec<_>, _> = keys.into_iter().map(TlsIdentity::new_with).collect();
        let identities = identities.map_err(|error| CliError::general("key", error))?;
        let (witnesses, gauges): (Vec<_>, Vec<_>) = (policy.witnesses().iter())
            .filter_map(|it| {
                let address = it.address.as_ref()?;
                let connect = |identity| WitnessConnection::new(identity, policy.network(), it.key, address);
                let connections = Vec::from_iter(identities.iter().cloned().map(connect));
                Some((connections, Mutex::new(WitnessGauges::new(&it.name))))
            })
            .unzip();
        if witnesses.is_empty() {
            return Err(CliError::usage("no witness in the policy has an address")
                .hint("add `address = \"HOST:PORT\"` to each"));
        }
        let gauges = Arc::new(gauges);
        let timeout = global.read_timeout();
        let feed_all = async {
            let scraped = Arc::clone(&gauges);
            let _server = serve_metrics(self.metrics, move || metrics::render(&scraped))?;
            let (client, node) = self.choose_node(&session, timeout, output).await?;
            output.note(format_args!("feeding {} witness(es) from {}", witnesses.len(), node.name));
            let feeder = |connection| Feeder::new(client.clone(), node.slot, connection, timeout);
            let feeders = witnesses.into_iter().map(|it| it.into_iter().map(&feeder).collect());
            let failures =
                try_join_all(feeders.zip(gauges.iter()).map(|(feeders, gauges)| self.feed(feeders, gauges, output)))
                    .await;
            client.close().await;
            let rank = |it: &CliError| (it.exit != ExitKind::Verification, it.exit != ExitKind::Rejected);
            failures?.into_iter().flatten().min_by_key(rank).map_or(Ok(()), Err)
        };
        if self.once {
            return session.run(feed_all);
        }
        session.run(async { Shutdown::listen()?.run_until(until_declined(feed_all)).await.unwrap_or(Ok(())) })
    }

    /// Like [`Self::find_node`], but without `--once` it waits for a network that is down.
    async fn choose_node(
        &self,
        session: &Session,
        timeout: Duration,
        output: Output,
    ) -> Result<(Client, Node), CliError> {
        loop {
            match self.find_node(session, timeout).await {
                Err(error) if error.exit == ExitKind::Unavailable && !self.once => {
                    output.warn(format_args!("{}; trying again", error.message));
                    tokio::time::sleep(ROUND_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Finds the node in the verified membership. With a reported one, any node could pass itself off as the user's.
    async fn find_node(&self, session: &Session, timeout: Duration) -> Result<(Client, Node), CliError> {
        let unproven = |reason: &dyn Display| {
            CliError::new(ExitKind::Unavailable, "not_certified", format!("cannot verify the membership: {reason}"))
        };
        // This fails with a precise error if the nodes are down or refuse the key.
        let reader = session.client.reader(timeout);
        reader.status().await?;
        let proof = session.client.certification(Height::ZERO, timeout).await;
        let in_force = proof.map_err(|error| unproven(&error))?.in_force;
        let block = match in_force.height {
            Height::ZERO => session.genesis.block(),
            height => match reader.block(height).await {
                Err(error @ ReadError::NotExecuted { .. }) => return Err(unproven(&error)),
                recorded => recorded?.block().clone(),
            },
        };
        let membership = block.membership().filter(|_| block.hash() == in_force.hash);
        let membership = membership.ok_or_else(|| unproven(&"the node has not sent the block that holds it"))?;
        let mut own = None;
        for key in [session.key.public(), session.connection_key().public()] {
            if own.is_none() && self.node.is_none() {
                own = organisation_of(&key, membership, &reader).await?;
            }
        }
        let candidates = Vec::from_iter(membership.nodes.iter().filter(|node| match &self.node {
            Some(name) => node.name == *name,
            None => own.as_ref() == Some(&node.organisation),
        }));
        if candidates.is_empty() {
            let text = match &self.node {
                Some(name) => format!("there is no node '{}' in this network", name.escape_debug()),
                None => "the key is not that of a member whose organisation has a node".to_owned(),
            };
            return Err(CliError::usage(text).hint("pass a node that you trust with --node; see `quipu node list`"));
        }
        let client = &session.client_for(membership)?;
        let reader = |node: &Node| client.reader(timeout).node(node.slot);
        // A node that is cut off still reports its status, so one that can serve a linearizable read comes first.
        let follows = async |node: &Node| reader(node).height(Consistency::Linearizable).await.map(|_| node.clone());
        let responds = async |node: &Node| reader(node).status().await.map(|_| node.clone());
        if candidates.len() > 1
            && let Ok((node, _)) = select_ok(candidates.iter().map(|node| Box::pin(follows(node)))).await
        {
            return Ok((client.clone(), node));
        }
        let (node, _) = select_ok(candidates.iter().map(|node| Box::pin(responds(node)))).await?;
        Ok((client.clone(), node))
    }

    /// Feeds one witness forever or, with `--once`, returns the failure of one round. There is a feeder for each key.
    async fn feed(
        &self,
        mut feeders: Vec<Feeder>,
        gauges: &Mutex<WitnessGauges>,
        output: Output,
    ) -> Result<Option<CliError>, CliError> {
        let witness = &gauges.lock().name.clone();
        let mut printed = String::new();
        let mut ticks = tokio::time::interval(ROUND_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let (feeder, others) = feeders.split_first_mut().expect("a session has a key");
            let mut result = feeder.feed().await;
            if let (Err(FeedError::Witness(WitnessCallError::NotAllowed)), [other]) = (&result, others) {
                std::mem::swap(feeder, other);
                result = feeder.feed().await;
            }
            gauges.lock().record(feeder, &result);
            let failure = result.err().map(CliError::from);
            let state = failure.as_ref().map_or("current", |failure| &failure.code);
            if state != printed {
                state.clone_into(&mut printed);
                let height = feeder.height().map(|height| height.to_string());
                let detail = failure.as_ref().map(|failure| failure.message.as_str());
                let mut text = format!("{witness}: {state}");
                text.extend(height.iter().map(|height| format!(" at block {height}")));
                text.extend(detail.map(|detail| format!(": {detail}")));
                output.data(&to_json(StateView { witness, state, height, detail }), text)?;
            }
            if self.once {
                return Ok(failure.map(|it| it.context(witness)));
            }
        }
    }
}

/// The code of the error is also the name of the witness's state.
impl From<FeedError> for CliError {
    fn from(error: FeedError) -> Self {
        use ExitKind::{Rejected, Unavailable, Verification};
        let (exit, code, hint) = match error {
            FeedError::Fork { .. } => (Verification, "fork", FORK_HINT),
            FeedError::Witness(WitnessCallError::Invalid(_)) => {
                (Verification, "refused", "check the node with `quipu verify`")
            }
            FeedError::Witness(WitnessCallError::OtherNetwork(_)) => (Verification, "other_network", OTHER_POLICY_HINT),
            FeedError::Witness(WitnessCallError::NotAllowed) => {
                (Rejected, "not_allowed", "`quipu key show` prints the key")
            }
            FeedError::Witness(WitnessCallError::Signer(error)) => return error.into(),
            FeedError::Witness(_) => (Unavailable, "unreachable", "check that it runs, and its address in the policy"),
            FeedError::Behind => (Unavailable, "behind", "ask its operator to check it"),
            _ => (Unavailable, "node_failed", "see `quipu network status`"),
        };
        Self::new(exit, code, error).hint(hint)
    }
}

/// The organisation for which the verified `membership` lists `key`, or for which an edit has given it. A node cannot
/// misstate the latter, because the key itself has signed that name.
#[allow(deprecated, reason = "this only chooses a node, which refuses a revoked key")]
async fn organisation_of(
    key: &PublicKey,
    membership: &Membership,
    reader: &Reader,
) -> Result<Option<String>, ReadError> {
    if let Some(listed) = membership.member(key) {
        return Ok(Some(listed.organisation.clone()));
    }
    let Some((_, signer)) = reader.signer(key).await? else {
        return Ok(None);
    };
    let new = NewKey { key: *key, consent: signer.consent };
    Ok(new.is_proven_for(&signer.organisation, &signer.name).then(|| signer.organisation.as_str().to_owned()))
}
