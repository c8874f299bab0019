//! Reads the protocol level and the policies of a chain, also from nodes of a release without levels.

use std::fmt::Display;
use std::time::Duration;

use quipu_client::protocol::ChainGovernance;
use quipu_client::{Client, ClientError, ReadError};
use quipu_ledger::governance::{Governance, Level};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;

use crate::error::{CliError, ExitKind};
use crate::rpc::membership::FetchedMembership;

/// The error for an upgrade that is held back by the nodes that `message` names.
pub(crate) fn nodes_not_ready_error(message: impl Display) -> CliError {
    CliError::new(ExitKind::Rejected, "nodes_not_ready", message).hint(
        "nothing was changed; run the current quipu-node on these nodes, or remove them with `quipu node remove`, then \
         repeat the command",
    )
}

/// Reads the chain's level and policies. Nodes without levels can only run a chain at level 0.
pub(crate) async fn read_governance(
    client: &Client,
    current: &FetchedMembership,
    timeout: Duration,
) -> Result<ChainGovernance, CliError> {
    match client.governance(timeout).await {
        Err(ReadError::Client(ClientError::Protocol { .. })) => {
            let initial = Governance::genesis(&current.membership);
            Ok(ChainGovernance::new(&initial, 0, current.height()))
        }
        read => Ok(read?),
    }
}

/// Whether issuers may freeze accounts and order transfers in `namespace`.
pub(crate) async fn has_controls(
    client: &Client,
    governance: &ChainGovernance,
    namespace: &Namespace,
    timeout: Duration,
) -> Result<bool, CliError> {
    if governance.level >= Level::PAYMENTS
        && governance.policy(namespace) == Some(Policy::Assets)
        && let Some(assets) = client.assets(namespace, timeout).await?
    {
        return Ok(assets.has_controls().await?);
    }
    Ok(false)
}
