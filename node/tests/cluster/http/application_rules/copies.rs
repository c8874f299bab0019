//! Rules on nodes that have not executed them from the start: after a snapshot, a crash under Paxos, and pruning.

use std::time::Duration;

use quipu_client::rules::RulesError;
use quipu_consensus::engine::EngineKind;
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

use super::{shipment, trade_rules, verdict, writes};
use crate::governed::{Governor, WAIT, namespace};
use crate::processes::{Processes, SHORT_LIFETIME_MS, body, copies};
use crate::snapshot::{add, client_of};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joined_from_a_snapshot_enforces_the_rules() {
    let mut network = Processes::start(1);
    let founder = Governor::new(&network, network.client());
    founder.open_trade().await;
    let file = network.join(|config| config.history.snapshot_blocks = 3);
    let slot = add(&network, &founder.client, &file).await;
    network.launch(1);
    let newcomer = Governor::new(&network, client_of(&network, slot, &file));
    network
        .status_of(&newcomer.client, 1, "a learner with the history", |status| {
            status.role == "learner" && status.arriving.is_none()
        })
        .await;
    assert!(network.logged(1).contains("state sync complete"));
    // A node answers with the outcome of its own execution.
    writes::the_example_rules_hold(&newcomer).await;
    network.assert_no_peer_is_blamed();
}

mod full_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "full tier: no room in CI"]
    async fn paxos_nodes_enforce_the_rules_after_all_were_killed() {
        let mut network = Processes::make(3, |_| {}, |_| {});
        for node in 0..3 {
            network.set_engine(node, EngineKind::Paxos);
            network.launch(node);
        }
        let governor = Governor::new(&network, network.client());
        network.converged(&governor.client).await;
        governor.open_trade().await;
        writes::one_of_two_concurrent_approvals_wins(&governor).await;
        (0..3).for_each(|node| network.kill(node));
        (0..3).for_each(|node| network.launch(node));
        network.converged(&governor.client).await;
        writes::the_example_rules_hold(&governor).await;
        network.converged(&governor.client).await;
        network.stop_all_alike();
        copies::verify(&network);
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "full tier: no room in CI"]
    async fn a_pruning_node_explains_what_it_still_has_and_says_what_it_lacks() {
        let mut network = Processes::make_forgetful(1, |config| config.history.keep_blocks = 5);
        network.launch(0);
        let governor = Governor::new(&network, network.client());
        let client = &governor.client;
        governor.open_trade().await;
        let old = governor.writer("ann").apply(&shipment("1", "booked", "o1")).await.unwrap();
        network.stop_and_skip_replay_window();
        network.launch(0);
        for _ in 0..10 {
            let key = &governor.key;
            let expires_at = network.now().plus(SHORT_LIFETIME_MS - 1000);
            let body = TransactionBody { expires_at, ..body(key, governor.network, "k", "v") };
            client.submit(&SignedTransaction::sign(body, key).unwrap(), WAIT).await.unwrap();
        }
        network.wait_until("the node has pruned", || network.deleted_below(0) > old.version.height);

        let rules = client.rules(&namespace("trade"), Some(old.version.height), WAIT).await;
        assert_eq!(rules.unwrap().0, trade_rules());
        let booked = governor.writer("ann").apply(&shipment("2", "booked", "o1")).await.unwrap();
        assert!(client.explain_rules(booked.id.unwrap(), WAIT).await.unwrap().report.refusal.is_none());
        let update = shipment("1", "in-transit", "o1");
        assert_eq!(verdict(governor.writer("ann").apply(&update).await), "next-status");
        // The block of the first is gone, and with it the old value of the second.
        for applied in [old, governor.writer("bob").apply(&update).await.unwrap()] {
            let result = client.explain_rules(applied.id.unwrap(), Duration::from_secs(3)).await;
            assert!(matches!(result, Err(RulesError::HistoryUnavailable(_))), "{result:?}");
        }
    }
}
