//! The requests between peers, and the one response that answers them all.

use serde::{Deserialize, Serialize};

use crate::position::{Contact, Position};

/// The length of a successor list, and of the longest list in a [`Response`]. A receiver ignores further entries.
pub const MAX_CONTACTS: usize = 16;

/// A request to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Asks for the predecessor and the successors. If it comes from its first successor, the receiver also
    /// stabilises at once, because the sender's neighbours may have changed.
    Neighbours,
    /// Asks for the same, and says that the sender may be the receiver's predecessor.
    Notify,
    /// Asks for the same, and for the fingers near this key.
    Route(Position),
    /// Says that the sender is leaving the ring.
    Leave,
}

/// A peer's view of the ring before it handled the request. The receiver trusts neither its order nor its content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Response<C> {
    /// The responder's current contact.
    pub own: C,
    /// The peer before the responder, if it knows one.
    pub predecessor: Option<C>,
    /// The peers after the responder, nearest first. Empty if it is alone.
    pub successors: Vec<C>,
    /// For [`Request::Route`], the responder's fingers nearest to the key. Otherwise empty.
    pub closer: Vec<C>,
}

impl<C: Contact> Response<C> {
    /// Cuts the lists to their limit. Returns `None` if a peer other than `asked` answered.
    pub(crate) fn checked(mut self, asked: &C) -> Option<Self> {
        self.successors.truncate(MAX_CONTACTS);
        self.closer.truncate(MAX_CONTACTS);
        (self.own.position() == asked.position()).then_some(self)
    }
}

/// A request that the host must send.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Query<C> {
    /// Identifies the query among those that await a response. It is used again after that response.
    pub id: u64,
    /// The receiver, which is never the sender itself.
    pub to: C,
    /// The request to send.
    pub request: Request,
}
