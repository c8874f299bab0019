//! `backup create`: chooses a node, requests a backup and polls until it is complete.
//!
//! Every poll carries the same random id, so one run creates exactly one backup.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use quipu_client::protocol::{BackupState, RequestBody, ResponseBody};
use quipu_client::{Client, ReadError, Reader};
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_crypto::random;
use quipu_ledger::membership::Membership;
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs, path_parser};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::progress::Progress;
use crate::rpc::chain_end::{ChainEnd, FetchError};
use crate::rpc::node_list::NodeList;
use crate::rpc::shards::warn_of_one_shard;
use crate::session::{ADMINISTRATOR_KEY_FILE, Session, unexpected_response};

/// Timeout of each membership or status request while a node is being chosen.
const NODE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Request a backup from a running node.
#[derive(Args, Debug)]
pub(crate) struct Create {
    /// The node to back up (default: a node of the administrator's organisation, if possible not the leader).
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The key file of the administrator of the organisation that runs the node (default for a development network: its
    /// administrator.key), or agent:KEY.
    #[arg(long, visible_alias = "administrator", value_name = "FILE", value_parser = path_parser(), env = "QUIPU_KEY", hide_env_values = true)]
    key: Option<PathBuf>,
}

impl Create {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let identity = IdentityArgs { key: self.key.clone() };
        // The node authorises the request by the key of the connection.
        let session = Session::open_as(&global.without_connect_key(), &identity, ADMINISTRATOR_KEY_FILE)?;
        let probe_timeout = NODE_PROBE_TIMEOUT.min(session.read_timeout());
        session.run(async {
            let list = self.list_nodes(&session, probe_timeout).await?;
            let NodeList { membership, client, .. } = &list;
            let backup = async {
                let slot = match &self.node {
                    Some(name) => find_node_slot(membership, name)?,
                    None => choose_node(membership, client, &session.key.public(), probe_timeout).await?,
                };
                let node = client.reader(session.read_timeout()).node(slot);
                // The node copies what it has at that moment, so it must first have every acknowledged write and a
                // certificate for it. A node in trouble needs a backup most, so a failure here does not prevent one.
                if let Err(FetchError { error, .. }) = ChainEnd::find(&node, output).await {
                    output.warn(format_args!("the backup may lack the newest blocks: {error}"));
                }
                await_backup(&node, output).await
            };
            let backup = backup.await;
            client.close().await;
            let backup = backup?;
            if self.node.is_none() {
                list.warn_if_assumed(output);
            }
            warn_of_one_shard(&session, global, output, "this backup").await;
            print_backup(&backup, output)
        })
    }

    /// Waits longer than `probe_timeout` only for a node that is not in the genesis.
    async fn list_nodes(&self, session: &Session, probe_timeout: Duration) -> Result<NodeList, CliError> {
        let list = NodeList::read(session, probe_timeout).await?;
        let is_unknown = |name: &&String| list.is_assumed && find_node_slot(&list.membership, name).is_err();
        let Some(name) = self.node.as_ref().filter(is_unknown) else {
            return Ok(list);
        };
        let list = NodeList::read(session, session.read_timeout()).await?;
        if list.is_assumed {
            let text = format!("the genesis has no node '{name}', and no node sent a later membership in time");
            let hint = "check that the nodes are running (`quipu network status`), or increase --timeout";
            return Err(CliError::new(ExitKind::Unavailable, "unreachable", text).hint(hint));
        }
        Ok(list)
    }
}

/// Polls the node until its backup is complete.
async fn await_backup(node: &Reader, output: Output) -> Result<BackupState, CliError> {
    let request = RequestBody::Backup { id: random::bytes()? };
    let progress = Progress::new(output, "bytes", 0);
    loop {
        match node.call(request.clone()).await? {
            ResponseBody::Backup(BackupState::Running { done, total }) => progress.set(done, total),
            ResponseBody::Backup(BackupState::Failed(reason)) => {
                let text = format!("the backup failed: {reason}");
                return Err(CliError::general("backup_failed", text));
            }
            ResponseBody::Backup(state) => return Ok(state),
            response => return Err(unexpected_response(&response)),
        }
    }
}

fn find_node_slot(membership: &Membership, name: &str) -> Result<Slot, CliError> {
    let mut nodes = membership.nodes.iter();
    let node = nodes.find(|node| node.name == name);
    node.map(|node| node.slot).ok_or_else(|| CliError::usage(format!("there is no node '{name}' in this network")))
}

/// Chooses a reachable node of the administrator's organisation. Prefers a follower, because the leader has the highest
/// load.
async fn choose_node(
    membership: &Membership,
    client: &Client,
    key: &PublicKey,
    timeout: Duration,
) -> Result<Slot, CliError> {
    let is_administered = |name: &str| {
        membership.organisations.iter().any(|organisation| organisation.name == name && organisation.key == *key)
    };
    // If the key administers no node, try them all: the node then reports the authorisation error.
    let try_all = !membership.nodes.iter().any(|node| is_administered(&node.organisation));
    let mut fallback = Err(CliError::usage("this network has no nodes"));
    let candidates = membership.nodes.iter().filter(|node| try_all || is_administered(&node.organisation));
    let probe = |slot: Slot| async move { (slot, client.reader(timeout).node(slot).status().await) };
    // Each node gets one request. The responses are taken in order, so that repeated runs choose the same node.
    let mut probes = FuturesOrdered::from_iter(candidates.map(|node| probe(node.slot)));
    while let Some((slot, status)) = probes.next().await {
        match status {
            Ok(status) if status.leader != Some(slot) => return Ok(slot),
            Err(ReadError::Client(error)) => fallback = fallback.map_err(|_| error.into()),
            _ => fallback = Ok(slot),
        }
    }
    fallback
}

fn print_backup(state: &BackupState, output: Output) -> Result<(), CliError> {
    let BackupState::Made { dir, tip, executed, certified, files, bytes } = state else {
        return Ok(());
    };
    let json = json!({
        "backup": dir,
        "height": tip.height.to_string(),
        "tip": tip.hash.to_string(),
        "executed": executed.to_string(),
        "certified": certified.to_string(),
        "files": files.to_string(),
        "bytes": bytes.to_string(),
    });
    let text = format!(
        "backup     {dir}\ntip        {} {}\nexecuted   {executed}\ncertified  {certified}\n\
         files      {files}, {bytes} bytes",
        tip.height, tip.hash
    );
    output.done(&json, text, format_args!("the backup {dir} was created"))
}
