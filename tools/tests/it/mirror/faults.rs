//! Each block is applied exactly once, although mirrors are killed or hang and the database restarts or is restored.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::AssetAction;
use quipu_ledger::operation::Operation;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::database::Database;
use super::{compare, put, put_and_read_back, wait_for_metric};
use crate::generated::chain::instruct;
use crate::generated::names::{member, name, namespace, payment, put_bytes};
use crate::load::connect;
use crate::run::daemon::free_address;
use crate::run::network::Network;

fn network_with_accounts() -> Network {
    let network = Network::up(1);
    network.ok("namespace add cash --policy assets --writers everyone");
    network.ok("asset define EUR --decimals 2 --namespace cash");
    network.ok("asset open client/till --asset EUR --namespace cash");
    network
}

/// A writer's transaction of one round: it overwrites a key, deletes another, and pays, or opens or closes a hold.
fn operations(writer: u32, round: u32) -> [Operation; 3] {
    let id = |round: u32| format!("{writer}-{round}");
    let mut payment = payment("client", "client", u128::from(100 - round % 6));
    payment.to.label = Some(name("till"));
    let from = payment.from.clone();
    let to = payment.to.clone();
    let hold = name(&id(round.saturating_sub(2)));
    let deadline = TimeMs(4_000_000_000_000);
    let action = match round % 6 {
        0 => AssetAction::Transfer(payment),
        3 => AssetAction::Post { hold, payment },
        4 => AssetAction::Void { hold, from, to },
        _ => AssetAction::Hold { payment, deadline },
    };
    let namespace = namespace("default");
    let key = id(round % 7 * 3).into();
    [
        Operation::Delete { namespace, key },
        put_bytes("default", id(round % 50).as_bytes(), round.to_string().as_bytes()),
        instruct(member("client"), &id(round), "EUR", action),
    ]
}

/// Runs `faults` while four clients write.
fn under_load(network: &Network, faults: impl FnOnce()) {
    thread::scope(|scope| {
        // It is also dropped if `faults` panics.
        let running = Arc::new(());
        let watched = Arc::downgrade(&running);
        let load = async move {
            let (client, writer) = connect(&network.path("genesis.toml"), &network.path("client.key"));
            let write = async |own| {
                for round in (0..).take_while(|_| watched.strong_count() > 0) {
                    writer.apply(&operations(own, round)).await.unwrap();
                    // This bounds the size of the tables on a fast machine.
                    tokio::time::sleep(Duration::from_millis(40)).await;
                }
            };
            join_all((0..4).map(write)).await;
            client.close().await;
        };
        scope.spawn(|| quipu_client::transport::runtime().unwrap().block_on(load));
        faults();
    });
}

/// Checks in one snapshot that the tables have whole blocks, and exactly those up to the position.
fn assert_consistent(database: &Database) {
    let differences = "SELECT height + 1 - (SELECT count(*) FROM blocks), \
        (SELECT sum(transactions) FROM blocks) - (SELECT count(*) FROM transactions), \
        (SELECT coalesce(sum(CAST(amount AS bigint)), 0) FROM payments) \
        - (SELECT coalesce(max(CAST(available AS bigint)), 0) FROM balances) FROM quipu_mirror";
    assert_eq!(database.sql(differences), "0|0|0", "{database}");
}

/// Runs two mirrors for each database, and kills one of each pair `kills` times.
fn kill_mirrors(kills: usize) {
    let network = network_with_accounts();
    let databases = Database::both(&network, "quipu");
    let mut random = StdRng::seed_from_u64(quipu_testkit::first_seed());
    let start_pair = |database: &Database| [(); 2].map(|()| database.follow(&network, ""));
    let mut pairs = Vec::from_iter(databases.iter().map(start_pair));
    under_load(&network, || {
        for round in 1..=kills {
            for (database, pair) in databases.iter().zip(&mut pairs) {
                thread::sleep(Duration::from_millis(random.random_range(0..200)));
                let victim = &mut pair[random.random_range(0..2)];
                victim.kill();
                victim.restart();
                if round % 25 == 2 {
                    database.postgres().inspect(|server| server.crash());
                }
                if matches!(round % 25, 2 | 15) {
                    database.restart();
                }
                // Otherwise, a slow machine would kill only mirrors that are still starting.
                if round % 2 == 0 {
                    database.wait_for_height(database.height().map_or(0, |height| height + 1));
                    assert_consistent(database);
                }
            }
        }
    });
    put_and_read_back(&network, &databases, "last");
    pairs.iter().flatten().for_each(quipu_testkit::Process::kill);
    for database in &databases {
        // The server may still be executing the `COMMIT` of a killed mirror.
        database.catch_up(&network, "");
        println!("{database}: {} transactions", database.count("transactions"));
    }
    compare::everything(&network, &databases);
}

#[test]
fn a_few_kills_and_a_database_crash_leave_each_block_once() {
    let _writes = quipu_testkit::beside_writes();
    kill_mirrors(6);
}

#[test]
fn a_database_that_is_restored_or_down_gets_what_it_has_missed() {
    let network = network_with_accounts();
    let databases = Database::both(&network, "quipu");
    let pay = || network.ok("asset issue 1 --to client/till --asset EUR --namespace cash");
    for database in &databases {
        let metrics = free_address();
        let mut mirror = database.follow(&network, &format!("--metrics {metrics}"));
        pay();
        database.wait_for_height(put(&network, "saved"));
        let backup = database.back_up();
        pay();
        let height = put(&network, "lost");
        database.wait_for_height(height);
        if database.postgres().is_none() {
            mirror.stop();
            database.restore(backup);
            mirror.restart();
            database.wait_for_height(height);
            continue;
        }
        // The running mirror notices it, although the ledger is idle.
        database.restore(backup);
        database.wait_for_height(height);

        database.postgres().unwrap().stop();
        let height = put(&network, "missed");
        database.run(&network, "--timeout 5s").fails(5, "database_unavailable");
        for name in ["database_errors_total", "lag_seconds"] {
            wait_for_metric(&metrics, name, |value| value > 1.0);
        }
        database.restart();
        database.wait_for_height(height);
    }
    for database in &databases {
        database.catch_up(&network, "");
    }
    compare::everything(&network, &databases);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches random faults"]
    fn a_hundred_kills_and_database_restarts_leave_each_block_once() {
        kill_mirrors(100);
    }

    /// Whether a paused mirror holds the write lock.
    fn is_locked(database: &Database) -> bool {
        if database.postgres().is_some() {
            return database.count("pg_stat_activity WHERE backend_xid IS NOT NULL AND wait_event = 'ClientRead'") > 0;
        }
        let connection = rusqlite::Connection::open(database.file()).unwrap();
        connection.busy_timeout(Duration::ZERO).unwrap();
        connection.execute_batch("BEGIN IMMEDIATE").is_err()
    }

    #[test]
    #[ignore = "full tier: waits for the timeout of a hung mirror"]
    fn a_standby_takes_over_from_a_mirror_that_hangs_in_a_transaction() {
        let network = network_with_accounts();
        let databases = Database::both(&network, "quipu");
        under_load(&network, || {
            for database in &databases {
                let hung = database.follow(&network, "");
                database.wait_for_height(1);
                hung.wait_until("the mirror hangs in a transaction", || {
                    (0..20).any(|millis| {
                        hung.resume();
                        thread::sleep(Duration::from_millis(millis));
                        hung.pause();
                        is_locked(database)
                    })
                });
                let standby = database.follow(&network, "");
                if database.postgres().is_none() {
                    // Nothing can take SQLite's lock from a live process, so the standby reports it and keeps trying.
                    standby.wait_for_log("lock");
                    hung.resume();
                }
                database.wait_for_height(put(&network, "standby"));
                standby.stop();
                hung.resume();
                database.wait_for_height(put(&network, "resumed"));
                hung.stop();
            }
        });
        for database in &databases {
            database.catch_up(&network, "");
        }
        compare::everything(&network, &databases);
    }
}
