//! A network with many members, changes and blocks behind it costs a client no more than a young one. The tests count
//! bytes and requests, and measure no time.

mod counted;
mod everyday;

use std::fmt::Write as _;

use self::counted::Counted;
use self::everyday::new_key;

/// Makes the membership larger than 50,000 bytes.
fn add_staff(network: &Counted) {
    let mut members = "name,key,roles\n".to_owned();
    (0..1_000).for_each(|number| writeln!(members, "staff-{number},{},writer", new_key()).unwrap());
    network.write("staff.csv", members);
    network.ok(&format!("member add --file staff.csv {}", network.bypass()));
}

/// Regression: to learn whether a node's disk was full, a revocation downloaded the membership again in every second.
#[test]
fn a_slow_revocation_does_not_download_a_cached_membership() {
    quipu_testkit::needs_quiet("it counts the traffic of a command, and background writes would add theirs");
    let network = Counted::start_behind(150);
    add_staff(&network);
    network.ok(&format!("organisation delegate one {}", network.bypass()));
    let received = network.cost(|| drop(network.ok("member revoke staff-1 --alone --timeout 60s"))).received;
    println!("received {received} bytes");
    assert!((1..50_000).contains(&received));
}

mod full_tier {
    use quipu_testkit::{by_tier, wait_until};
    use serde_json::Value;

    use super::counted::Cost;
    use super::{Counted, add_staff, everyday, new_key};
    use crate::run::{assert_has, number};
    use crate::slow_links::fill;

    /// What an aged network may add to a command's bytes. Its proofs pass the replaced voters, and their paths are longer.
    /// One membership has over 50,000.
    const SLACK_BYTES: usize = 16_000;
    /// The joint block of a change has the membership twice.
    const JOINT_BLOCK_BYTES: usize = 114_000;

    fn change_roles(network: &Counted, times: usize) {
        for _ in 0..times {
            network.ok(&format!("member set-roles staff-0 writer desk-{}", rand::random::<u32>()));
        }
    }

    /// Whether one of three further runs of the command `what` has a cost that `fits`.
    fn a_later_run_fits(network: &Counted, what: &str, fits: impl Fn(&Cost) -> bool) -> bool {
        (0..3).any(|_| {
            let age = format!("later{}", rand::random::<u32>());
            network.put(&format!("{age}-versions"));
            everyday::costs(network, &age).iter().any(|(command, cost)| *command == what && fits(cost))
        })
    }

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn everyday_commands_and_clients_cost_no_more_on_an_aged_network() {
        quipu_testkit::needs_quiet("it compares the traffic of commands, and background writes would add theirs");
        let mut network = Counted::start();
        add_staff(&network);
        network.ok("member revoke staff-1");
        everyday::prepare(&network);
        (0..10).for_each(|_| network.put("young-versions"));
        let young = everyday::costs(&network, "young");

        let blocks = by_tier(2_000, 100_000);
        let changes = by_tier(20, 300);
        for name in ["b", "c", "d"] {
            network.replace_voter(name, blocks / 2);
        }
        // A listing outlasts --timeout while it makes progress. This one reads over 15 memberships in turn.
        let slow = network.contact_over(400);
        network.ok(&format!("request list --timeout 4s {slow}"));
        change_roles(&network, changes / 2);
        // A run signs its transactions first, and those of a longer one would expire.
        for _ in 0..blocks / 2_000 {
            let report = network.ok(&format!("bench --clients 1 --transactions 2000 {}", network.bypass()));
            assert_eq!(report["committed"], "2000");
        }
        for _ in 0..10 {
            network.put("aged-versions");
            change_roles(&network, changes / 20);
        }
        wait_until("the node has pruned", || {
            // Only blocks outside the lifetime of the newest transaction can go.
            network.put("tick");
            network.log("d").contains("pruned the transactions")
        });
        let aged = everyday::costs(&network, "aged");

        let mut grown = Vec::<&str>::new();
        for ((what, young), (_, aged)) in young.iter().zip(&aged) {
            println!("{what:44} young {young:?}, aged {aged:?}");
            if quipu_testkit::is_bft() && *what == everyday::COLD_PUT {
                // All founders are gone, so the client needs the membership to check the new node's answers.
                assert!(aged.received < 100_000 && aged.sent < 50_000, "more than one membership: {aged:?}");
                continue;
            }
            let fits =
                |cost: &Cost| cost.sent <= young.sent + SLACK_BYTES && cost.received <= young.received + SLACK_BYTES;
            // A change has a whole membership, and is sent again each time that the leader cannot propose yet. The command
            // also reads the joint block if it polls before the final one. On BFT both are usual. On Raft they are rare, so
            // a later run shows what age adds.
            let is_timing = || {
                if quipu_testkit::is_bft() {
                    aged.received <= young.received + SLACK_BYTES + JOINT_BLOCK_BYTES
                } else {
                    a_later_run_fits(&network, what, fits)
                }
            };
            let is_change = young.sent > 50_000;
            let has_grown = !(fits(aged) || is_change && is_timing()) || aged.http_requests > young.http_requests + 1;
            let has_fetched_members = everyday::is_plain(what) && aged.received > 40_000;
            grown.extend((has_grown || has_fetched_members).then_some(*what));
        }
        assert!(grown.is_empty(), "{grown:?}");
        assert_has(&network.run(&format!("member add staff-1 {}", new_key())).expect(1).err, "reuses the name");
    }

    /// The first ranges are chosen for tiny blocks, so the node must cut them short at the large ones.
    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn a_reader_gets_each_block_once_when_tiny_blocks_alternate_with_large_ones() {
        let network = Counted::start();
        for _ in 0..2 {
            network.ok("bench --clients 1 --transactions 600");
            fill(&network, &network.direct_contact(), 2_000);
        }
        let last = number(&network.ok("tx put last value")["height"]);
        let watched = network.run(&format!("watch --from 1 --limit {last}")).expect(0).out;
        let heights = watched.lines().map(|line| number(&serde_json::from_str::<Value>(line).unwrap()["height"]));
        assert!(heights.eq(1..=last));
    }
}
