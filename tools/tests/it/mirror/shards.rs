//! One database mirrors all shards of a network, also while shards come and go.

use super::compare;
use super::database::Database;
use crate::run::network::Network;

const KEYS: u64 = 60;

fn import_keys(network: &Network, value: &str) {
    let rows = String::from_iter((0..KEYS).map(|key| format!("key{key},{value}\n")));
    network.write("rows.csv", format!("id,value\n{rows}"));
    network.ok("tx import rows.csv --key id");
}

fn two_shards() -> (Network, Vec<Database>) {
    let network = Network::sharded(2);
    import_keys(&network, "first");
    let databases = Database::both(&network, "quipu");
    (network, databases)
}

fn ledgers_with_keys(database: &Database) -> String {
    database.sql("SELECT DISTINCT ledger FROM state WHERE namespace = 'default' ORDER BY 1")
}

#[test]
fn the_keys_of_all_shards_arrive_without_their_buckets() {
    let (network, databases) = two_shards();
    for database in &databases {
        database.catch_up(&network, "");
        assert_eq!(ledgers_with_keys(database), "shard1\nshard2");
    }
    compare::state(&network, &databases);
}

#[test]
fn stale_keys_leave_the_state_after_a_give_up() {
    let (network, _) = crate::linked::give_up::restored();
    let databases = Database::both(&network, "quipu");
    network.ok("shard give-up shard1");
    for database in &databases {
        database.catch_up(&network, "");
        assert_eq!(database.count("history WHERE namespace = 'default' AND ledger = 'shard1' AND deleted"), 0);
    }
    compare::state(&network, &databases);
}

#[test]
fn each_key_is_in_the_state_once_after_a_shard_is_added_or_removed() {
    let (network, followed) = two_shards();
    let siblings = |name| Vec::from_iter(followed.iter().map(|database| database.sibling(name)));
    let [resumed, fresh, stale] = ["resumed", "fresh", "stale"].map(siblings);
    let mirrors = Vec::from_iter(followed.iter().map(|database| database.follow(&network, "")));
    let check = |ledgers: &str, versions: u64| {
        for (followed, resumed) in followed.iter().zip(&resumed) {
            resumed.catch_up(&network, "");
            followed.wait_for_count("writes", resumed.count("writes"));
            assert_eq!(ledgers_with_keys(followed), ledgers);
            assert_eq!(followed.count("history WHERE namespace = 'default'"), versions * KEYS);
        }
        compare::state(&network, &[followed.as_slice(), &resumed].concat());
    };
    check("shard1\nshard2", 1);
    for database in &stale {
        database.catch_up(&network, "");
    }
    network.ok("shard add --timeout 120s");
    check("shard1\nshard2\nshard3", 1);
    import_keys(&network, "second");
    network.ok("shard remove shard2 --timeout 120s");
    check("shard1\nshard3", 2);
    mirrors.iter().for_each(quipu_testkit::Process::stop);

    // A new mirror also gets the history of the former shard.
    for database in &fresh {
        database.catch_up(&network, "");
    }
    compare::state(&network, &fresh);
    compare::tables(&network, ".", &[followed.as_slice(), &fresh].concat());

    // A former shard that has been switched off holds nothing up. If a mirror has missed its end, its archive helps.
    network.ok("archive create shard2/node1 --to former --network shard2");
    network.ok("network down --dir shard2");
    import_keys(&network, "third");
    for (resumed, stale) in resumed.iter().zip(&stale) {
        resumed.run(&network, "").expect(0);
        stale.run(&network, "--archive former").expect(0);
    }
    compare::state(&network, &[resumed, stale].concat());
}
