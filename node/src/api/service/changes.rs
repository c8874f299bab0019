//! Admission of membership changes.
//!
//! The chain's rules accept any key and any directory. A node refuses those that could stop the chain or undo an edit, so
//! that the refusal holds for every client. These checks need the store and the other nodes, which the replica lacks.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::protocol::{
    ChangeRejection, Consistency, Listed, MAX_REQUEST_BYTES, OrderingEngine, ResponseBody, Unavailable,
};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature;
use quipu_ledger::block::Items;
use quipu_ledger::codec;
use quipu_ledger::governance::{Level, system_namespace};
use quipu_ledger::members::{Members, Signer};
use quipu_ledger::membership::{Membership, MembershipRecord, Node, SignedRequest};
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::store::{ReadView, StoreError};
use tokio::sync::oneshot;

use super::ClientService;
use crate::inbox::LoopEvent;
use crate::protocol::responder::Responder;

/// How long a node has to name its next key. It may have to decrypt that.
const NEXT_KEY_TIMEOUT: Duration = Duration::from_secs(5);

impl ClientService {
    /// Forwards a membership change to the event loop. Any client may send one, because its signatures authorise it.
    pub(super) async fn on_change_request(&self, request: Vec<u8>) -> ResponseBody {
        // On a BFT chain every voter takes note of the request, and ends the term of a leader that ignores it.
        if !self.status.leads() && self.status.engine() != OrderingEngine::Bft {
            return ResponseBody::Unavailable(Unavailable::NotLeader);
        }
        let refuse = |text: String| ResponseBody::Refused(ChangeRejection::Invalid(text));
        let request: SignedRequest = match codec::decode(&request, MAX_REQUEST_BYTES) {
            Ok(request) => request,
            Err(error) => return refuse(format!("cannot decode the change request: {error}")),
        };
        // Boxed, so that other requests do not pay for this future's size.
        match Box::pin(self.objection_to(&request)).await {
            Ok(None) => {}
            Ok(Some(objection)) => return refuse(objection),
            Err(unavailable) => return ResponseBody::Unavailable(unavailable),
        }
        let (sender, receiver) = oneshot::channel();
        let change =
            LoopEvent::Change { request: Box::new(request), reply: Responder::new(|result| drop(sender.send(result))) };
        if self.events.try_send(change).is_err() {
            return ResponseBody::Unavailable(Unavailable::Busy);
        }
        let full = self.status.disk_full().filter(|_| !self.status.reserve.is_open());
        match (receiver.await, full) {
            (Ok(ResponseBody::Refused(ChangeRejection::NotLeader)), _) => {
                ResponseBody::Unavailable(Unavailable::NotLeader)
            }
            (Ok(ResponseBody::Refused(ChangeRejection::NotYet)), Some(node)) => {
                ResponseBody::Unavailable(Unavailable::DiskFull { node })
            }
            (Ok(response), _) => response,
            (Err(_), _) => ResponseBody::Unavailable(Unavailable::Stopping),
        }
    }

    /// The key to which this node could switch in a rotation.
    pub(super) fn next_key(&self) -> Option<PublicKey> {
        tokio::task::block_in_place(|| self.members.next_key_file().key())
    }

    /// Why the node refuses `signed`, whether or not the chain's rules allow it.
    async fn objection_to(&self, signed: &SignedRequest) -> Result<Option<String>, Unavailable> {
        let expected = signed.request.expected_height;
        if expected > *self.status.watch_executed().borrow() {
            self.confirm_read(Consistency::Linearizable).await?;
        }
        let members = self.members.in_force();
        let before = members.membership();
        let after = &signed.request.membership;
        // The replica answers the others by the chain's rules: they are stale, repeated or not approved.
        if !self.read_store(|| self.is_last_membership(expected))? || !is_approved(signed, before) {
            return Ok(None);
        }
        // A refusal would be false: the change has begun, and takes effect once its block is committed.
        if self.read_store(|| self.has_begun(signed))? {
            return Ok(None);
        }
        if let Some(objection) =
            self.read_store(|| undone_edit(&self.store.view()?, &members, after, self.has_edits()))?
        {
            return Ok(Some(objection));
        }
        if let Some(objection) = self.returning_node(before, after, expected).await? {
            return Ok(Some(objection));
        }
        Ok(self.missing_keys(before, after).await)
    }

    fn is_last_membership(&self, height: Height) -> Result<bool, StoreError> {
        let executed = self.store.header(self.store.view()?.height())?;
        Ok(executed.is_some_and(|header| header.membership == height))
    }

    /// Whether the last membership block in this node's log, committed or not, results from `signed`.
    fn has_begun(&self, signed: &SignedRequest) -> Result<bool, StoreError> {
        let Some(tip) = self.store.header(self.store.tip().height)? else { return Ok(false) };
        let Some(block) = self.store.block(tip.membership)? else { return Ok(false) };
        let Items::Membership(record) = &block.body().items else { return Ok(false) };
        Ok(match record.as_ref() {
            MembershipRecord::Joint { request, .. } => request.request.hash() == signed.request.hash(),
            MembershipRecord::Final { request, .. } => *request == signed.request.hash(),
            MembershipRecord::Genesis(_) | MembershipRecord::Recovery { .. } => false,
        })
    }

    fn has_edits(&self) -> bool {
        self.store.level_at(Height::MAX) >= Level::OWN_MEMBERS
    }

    /// A removed node stops at its removal, and a rotation destroys the old key. So neither could sign again.
    async fn returning_node(
        &self,
        before: &Membership,
        after: &Membership,
        height: Height,
    ) -> Result<Option<String>, Unavailable> {
        let added = Vec::from_iter(after.nodes.iter().filter(|node| before.node(node.slot).is_none()));
        let rotated = rotated_nodes(before, after);
        if added.is_empty() && rotated.is_empty() {
            return Ok(None);
        }
        let names = self.names(height).await?;
        let was_listed = |entry| names.listed_at(&entry, height).is_some();
        let former = added.iter().find(|node| was_listed(Listed::Directory(node.incarnation))).map(|node| {
            format!(
                "the directory of node '{}' has been in this network before, and cannot rejoin; create a new node",
                node.name
            )
        });
        let retired = rotated.iter().find(|node| was_listed(Listed::NodeKey(node.key))).map(|node| {
            format!(
                "the key {} has been retired; run `quipu-node rotate` on node '{}' for a new one",
                node.key, node.name
            )
        });
        Ok(former.or(retired))
    }

    /// The change ends only once a quorum of the new voters has signed with the new keys, and cannot be cancelled.
    async fn missing_keys(&self, before: &Membership, after: &Membership) -> Option<String> {
        let mut rotated = rotated_nodes(before, after);
        rotated.retain(|node| after.voters().any(|voter| voter.slot == node.slot));
        let answers = join_all(rotated.iter().map(|node| self.lacks_key(before, node))).await;
        let lacking =
            Vec::from_iter(rotated.into_iter().zip(answers).filter(|(_, lacks)| *lacks).map(|(node, _)| node));
        let first = lacking.first()?;
        let links = self.status.links();
        let is_up = |slot: Slot| slot == self.status.slot() || links.is_reached(slot);
        let signers = after.voters().filter(|voter| is_up(voter.slot) && !lacking.contains(voter)).count();
        let is_bft = self.status.engine() == OrderingEngine::Bft;
        let rule = if is_bft { QuorumRule::Byzantine } else { QuorumRule::Majority };
        (signers < rule.size(after.voters().count())).then(|| {
            format!(
                "node '{}' does not have the key {}, and the chain would stop without its signature. Register the \
                 node.next.pub.toml that its directory has now; the node must be able to read its node.next.key",
                first.name, first.key
            )
        })
    }

    /// Whether the node is known to lack the key in its new record.
    async fn lacks_key(&self, before: &Membership, new: &Node) -> bool {
        if new.slot == self.status.slot() {
            return self.next_key() != Some(new.key);
        }
        // The replica does not count a voter that is down.
        let old = before.node(new.slot).filter(|_| self.status.links().is_reached(new.slot));
        let Some(old) = old else { return false };
        let endpoints = vec![Endpoint::from(old)];
        let contacts = self.members.contacts();
        let Ok(client) = Client::with_contacts(endpoints, contacts, self.images.key(), ClientSettings::default())
        else {
            return false;
        };
        let lacks = client.lacks_next_key(new.slot, new.key, NEXT_KEY_TIMEOUT).await;
        client.close().await;
        lacks
    }
}

/// The records in `after` that give a node of `before` another key.
fn rotated_nodes<'m>(before: &Membership, after: &'m Membership) -> Vec<&'m Node> {
    after.nodes.iter().filter(|new| before.node(new.slot).is_some_and(|old| old.key != new.key)).collect()
}

/// Whether an administrator has signed the request. No other member may make the node ask its peers.
fn is_approved(signed: &SignedRequest, current: &Membership) -> bool {
    signed.approvals.first().is_some_and(|(name, approval)| {
        let mut signers = current.organisations.iter().filter(|listed| listed.name == *name);
        signers.any(|listed| signature::verify(&listed.key, &signed.request.hash(), approval))
    })
}

/// Finds a key that `after` gives a new use, although an edit has ended it.
#[allow(deprecated, reason = "this checks a membership block")]
fn undone_edit(
    view: &ReadView<'_>,
    current: &Members,
    after: &Membership,
    has_edits: bool,
) -> Result<Option<String>, StoreError> {
    if !has_edits {
        return Ok(None);
    }
    let before = current.membership();
    let members = after.members.iter().filter(|new| before.member(&new.key).is_none_or(|old| old.name != new.name));
    let administrators = after.organisations.iter().filter(|new| !before.organisations.contains(new));
    let nodes = after.nodes.iter().filter(|new| before.node_by_key(&new.key).is_none());
    for key in members.map(|new| new.key).chain(administrators.map(|new| new.key)).chain(nodes.map(|new| new.key)) {
        let was_given = || Ok::<_, StoreError>(view.get(&system_namespace(), &Signer::key(&key))?.is_some());
        if current.records().is_replaced(&key) || (current.get(&key).is_none() && was_given()?) {
            return Ok(Some(format!(
                "key {key} has been revoked or replaced by its organisation, and cannot be used again"
            )));
        }
    }
    Ok(None)
}
