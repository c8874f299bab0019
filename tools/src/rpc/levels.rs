//! Reads the protocol level and the policies of a chain, also from nodes of a release without levels.

use std::time::Duration;

use quipu_client::protocol::ChainGovernance;
use quipu_client::{Client, ClientError, ReadError};
use quipu_ledger::governance::Governance;

use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;

/// Reads the chain's level and policies. Nodes without levels can only run a chain at level 0.
pub(crate) async fn read_governance(
    client: &Client,
    current: &FetchedMembership,
    timeout: Duration,
) -> Result<ChainGovernance, CliError> {
    match client.governance(timeout).await {
        Err(ReadError::Client(ClientError::Protocol { .. })) => {
            let initial = Governance::genesis(&current.membership);
            Ok(ChainGovernance::new(&initial, 0, current.block.header().height))
        }
        read => Ok(read?),
    }
}
