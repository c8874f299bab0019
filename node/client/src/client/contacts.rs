//! Address overrides: a [`SeedNode`] gives the node with the same key an additional address.

use super::remote_node::RemoteNode;
use crate::{Endpoint, SeedNode};

/// Builds the nodes for `endpoints`, those with a contact first. The listed address remains as a fallback, so a stale
/// contact does no harm.
pub(super) fn apply_contacts(
    mut endpoints: Vec<Endpoint>,
    contacts: &[SeedNode],
) -> impl Iterator<Item = RemoteNode> + use<> {
    let contacts: Vec<Endpoint> = contacts.iter().map(SeedNode::endpoint).collect();
    let contact_index = |node: &Endpoint| contacts.iter().position(|contact| contact.key == node.key);
    endpoints.sort_by_key(|node| contact_index(node).unwrap_or(usize::MAX));
    endpoints.into_iter().map(move |node| {
        let overrides = contacts.iter().filter(|contact| contact.key == node.key);
        let overrides = overrides.map(|contact| contact.address.clone()).collect();
        RemoteNode::new(node, overrides)
    })
}
