//! Passes submitted transactions to the ingress queue.
//!
//! A client that has seen an edit or a delegation applied may use it at once, at any node. If this node does not know a
//! sender, it therefore catches up with the chain before admission rejects the transaction.

use std::sync::Arc;

use quipu_client::protocol::{ResponseBody, Unavailable};
use quipu_crypto::id::Height;
use quipu_ledger::governance::Level;
use quipu_ledger::transaction::SignedTransaction;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::ClientService;
use crate::inbox::LoopEvent;
use crate::membership::in_force::is_known_key;
use crate::mempool::ingress::IngressSender;
use crate::protocol::responder::Responder;

impl ClientService {
    /// Calls `offer` at once, or after catching up if the transaction's sender may be new.
    pub(super) fn offer_when_current(
        &self,
        transaction: Vec<u8>,
        reply: Responder,
        offer: impl FnOnce(&IngressSender, Vec<u8>, Responder) + Send + 'static,
    ) {
        if !self.may_have_new_sender(&transaction) {
            return offer(&self.door, transaction, reply);
        }
        let (Ok(permit), Ok(runtime)) = (Arc::clone(&self.door.catching_up).try_acquire_owned(), Handle::try_current())
        else {
            return offer(&self.door, transaction, reply);
        };
        let (confirm, confirmed) = oneshot::channel();
        if self.events.try_send(LoopEvent::Read(confirm)).is_err() {
            return reply.respond(ResponseBody::Unavailable(Unavailable::Busy));
        }
        let ingress = self.door.clone();
        runtime.spawn(async move {
            match confirmed.await {
                Ok(true) => offer(&ingress, transaction, reply),
                Ok(false) => reply.respond(ResponseBody::Unavailable(Unavailable::NoLeader)),
                Err(_) => reply.respond(ResponseBody::Unavailable(Unavailable::Stopping)),
            }
            drop(permit);
        });
    }

    /// Whether the sender is unknown here, but may be known after a block that this node has not executed yet.
    fn may_have_new_sender(&self, transaction: &[u8]) -> bool {
        let members = self.members.in_force();
        SignedTransaction::claimed_sender(transaction).is_some_and(|sender| {
            !is_known_key(&sender, &members)
                && !members.records().is_replaced(&sender)
                && self.store.level_at(Height::MAX) >= Level::OWN_MEMBERS
        })
    }
}
