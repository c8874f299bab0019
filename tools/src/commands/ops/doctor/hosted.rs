//! Checks that no hosted member can read the chain at a node.

use std::time::Duration;

use quipu_client::Client;
use quipu_ledger::membership::Membership;

use super::Diagnosis;
use crate::commands::governance::hosted;

/// `None` if the network has no hosted members. Another check reports the nodes that do not respond.
pub(super) async fn run_check(client: &Client, membership: &Membership, timeout: Duration) -> Option<Diagnosis> {
    if !hosted::is_in_use(membership) {
        return None;
    }
    let (old, _) = hosted::unready_nodes(client, membership, timeout).await;
    Some(match (old, hosted::shared_key_warning(membership)) {
        (Some(names), _) => Diagnosis::failed(
            "hosted",
            format!("{names} runs release 0.5 or earlier, and lets hosted members read the chain"),
            "upgrade that node, or stop it; see docs/upgrading.md",
        ),
        (None, Some(warning)) => {
            Diagnosis::warning("hosted", warning, "give the member a key of its own with `quipu member rotate`")
        }
        (None, None) => Diagnosis::passed("hosted", "the nodes that respond refuse the keys of hosted members"),
    })
}
