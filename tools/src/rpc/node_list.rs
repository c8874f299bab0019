//! Finds the nodes of a network for an operator's commands, which must also work without a quorum.

use std::time::Duration;

use futures_util::future::{Either, select};
use quipu_client::Client;
use quipu_client::protocol::Consistency;
use quipu_ledger::membership::Membership;

use crate::error::CliError;
use crate::output::Output;
use crate::session::Session;

/// The longest wait for a linearizable read before a local one starts beside it.
pub(crate) const MAX_LOCAL_READ_DELAY: Duration = Duration::from_secs(3);

/// A membership, and a client for its nodes.
pub(crate) struct NodeList {
    pub(crate) membership: Membership,
    pub(crate) client: Client,
    /// Whether no node has sent a membership, so that this is the one of the genesis.
    pub(crate) is_assumed: bool,
}

impl NodeList {
    /// Reads the active membership. Without a quorum it takes that of any node, which may lag. If no node sends one
    /// within `timeout`, it takes that of the genesis.
    pub(crate) async fn read(session: &Session, timeout: Duration) -> Result<Self, CliError> {
        session.client.resolve_names().await;
        // Without a quorum the nodes hold the linearizable read up.
        let local = Box::pin(async {
            tokio::time::sleep(MAX_LOCAL_READ_DELAY.min(timeout.div_f32(4.0))).await;
            session.membership(Consistency::Local, timeout).await
        });
        let (active, local) = match select(Box::pin(session.client.membership(timeout)), local).await {
            Either::Left((active, _)) => (active, None),
            Either::Right((local, active)) => (active.await, local),
        };
        let membership = match active.map_err(CliError::from) {
            Ok(membership) => Some(membership),
            Err(error) if error.is_from_agent() => return Err(error),
            Err(_) => local,
        };
        Ok(match membership {
            Some(membership) => Self { client: session.client_for(&membership)?, membership, is_assumed: false },
            // The session's client knows about rotated keys.
            None => Self {
                membership: session.genesis.membership().clone(),
                client: session.client.clone(),
                is_assumed: true,
            },
        })
    }

    /// Warns if the list may be wrong. Call it once a node has answered, because otherwise the network is just down.
    pub(crate) fn warn_if_assumed(&self, output: Output) {
        if self.is_assumed {
            output.warn(
                "no node sent the membership in time, so this command knows only the nodes of the genesis; repeat it, \
                 or increase --timeout",
            );
        }
    }
}
