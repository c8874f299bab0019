//! Membership changes during faults: a voter is demoted to learner, and later promoted again.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::membership::NodeRole;
use quipu_node::clock;
use quipu_testkit::wait_for;

use super::Lab;
use crate::change_request;
use crate::processes::fetch_block;

const WAIT: Duration = Duration::from_secs(1);

impl Lab {
    /// Requests once that `listener` is the only learner. Returns whether that is already so, or the change was
    /// accepted.
    pub(crate) fn ask_who_votes(&self, looker: &Client, listener: Option<usize>) -> bool {
        let listener = listener.map(|node| self.processes.genesis.membership().nodes[node].slot);
        let client = looker.clone();
        self.aside(async move {
            let Some(in_force) = in_force(&client).await else {
                return false;
            };
            let mut membership = in_force.membership().unwrap().clone();
            for node in &mut membership.nodes {
                node.role = match Some(node.slot) == listener {
                    true => NodeRole::Learner,
                    false => NodeRole::Voter,
                };
            }
            if membership == *in_force.membership().unwrap() {
                return true;
            }
            membership.outgoing.clear();
            let request = codec::encode(&change_request::request(&in_force, membership, clock::wall()));
            matches!(client.call(RequestBody::Change { request }, WAIT).await, Ok(ResponseBody::Changing { .. }))
        })
    }

    /// Asks until every node votes and no change is under way.
    pub(crate) fn let_all_vote(&self, looker: &Client) {
        let all_vote = || {
            let client = looker.clone();
            let voters = self.aside(async move {
                let in_force = in_force(&client).await?;
                let membership = in_force.membership().unwrap();
                membership.outgoing.is_empty().then(|| membership.voters().count())
            });
            voters == Some(self.nodes())
        };
        wait_for("every node votes again", || {
            if all_vote() {
                return Ok(());
            }
            self.ask_who_votes(looker, None);
            Err(self.statuses(looker))
        });
    }
}

/// Returns the block with the current membership, if a node responds in time.
async fn in_force(client: &Client) -> Option<Block> {
    fetch_block(client, RequestBody::Membership, WAIT).await.ok()
}
