//! Applies contacts to a list of nodes: a contact gives the node with its key another address.

use super::remote_node::Node;
use crate::{Contact, Endpoint};

/// The nodes of `endpoints`, those with a contact first. The listed address stays as a fallback, so a contact that is
/// out of date does no harm.
pub(super) fn routes(mut endpoints: Vec<Endpoint>, contacts: &[Contact]) -> impl Iterator<Item = Node> + use<> {
    let contacts: Vec<Endpoint> = contacts.iter().map(Contact::endpoint).collect();
    let place = |node: &Endpoint| contacts.iter().position(|contact| contact.key == node.key);
    endpoints.sort_by_key(|node| place(node).unwrap_or(usize::MAX));
    endpoints.into_iter().map(move |node| {
        let overrides = contacts.iter().filter(|contact| contact.key == node.key);
        let overrides = overrides.map(|contact| contact.address.clone()).collect();
        Node::new(node, overrides)
    })
}
