//! Fetches the current membership from a node.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{Answer, Call};
use quipu_crypto::hash::Hash;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::membership::{Membership, MembershipRecord};

use crate::args::{Global, Identity};
use crate::error::Failure;
use crate::session::{READ_TIMEOUT, Session};

/// The membership in force, as a node has executed it.
#[derive(Clone, Debug)]
pub(crate) struct InForce {
    /// The block that carries it.
    pub(crate) block: Block,
    pub(crate) membership: Membership,
}

impl InForce {
    /// What `block` carries.
    pub(crate) fn of(block: Block) -> Result<Self, Failure> {
        let Some(membership) = block.membership().cloned() else {
            return Err(Failure::general(
                "protocol",
                "the node sent a block without a membership for one with it",
            ));
        };
        Ok(Self { block, membership })
    }

    /// Asks any node.
    pub(crate) async fn read(client: &Client, wait: Duration) -> Result<Self, Failure> {
        let answer = match client.call(Call::Membership, wait).await? {
            Answer::Unavailable(unavailable) => return Err(unavailable.into()),
            answer => answer,
        };
        let (found, _) = crate::rpc::block::read(answer)?;
        let found = found.ok_or_else(|| Failure::general("protocol", "the node has no membership"))?;
        Self::of(found.block)
    }

    /// Connects to the network that the command line names, and reads its membership.
    pub(crate) fn fetch(global: &Global, identity: &Identity) -> Result<Self, Failure> {
        let session = Session::open(global, identity)?;
        session.run(Self::read(&session.client, global.timeout.unwrap_or(READ_TIMEOUT)))
    }

    /// Who takes part now, and a client to them. If no node says so within `wait`: the founders, and the session's
    /// client, which knows of rotated keys.
    pub(crate) async fn or_founders(session: &Session, wait: Duration) -> Result<(Membership, Client), Failure> {
        session.client.resolve_names().await;
        let Ok(Self { membership, .. }) = Self::read(&session.client, wait).await else {
            return Ok((session.genesis.membership().clone(), session.client.clone()));
        };
        let client = session.towards(&membership)?;
        Ok((membership, client))
    }

    /// The request that the block belongs to, and whether it is carried out.
    pub(crate) fn request(&self) -> Option<(Hash, bool)> {
        let Items::Membership(record) = &self.block.body().items else {
            return None;
        };
        match record.as_ref() {
            MembershipRecord::Genesis(_) | MembershipRecord::Recovery { .. } => None,
            MembershipRecord::Joint { request, .. } => Some((request.request.hash(), false)),
            MembershipRecord::Final { request, .. } => Some((*request, true)),
        }
    }
}
