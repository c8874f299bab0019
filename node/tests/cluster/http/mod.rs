//! The HTTP API of real nodes: routes, access control, event streams and isolation of misbehaving clients.

mod abuse;
pub(crate) mod access;
mod access_log;
mod application_rules;
mod assets;
mod audit;
mod bank;
mod controls;
mod edits;
mod events;
mod fuzz;
mod instructions;
mod linked;
mod links;
mod nginx;
mod proxy;
mod reload;
mod request_ids;
mod routes;
mod rules;

use std::net::SocketAddr;
use std::path::Path;

use quipu_ledger::transaction::SignedTransaction;
use quipu_node::config::http::HttpSettings;
use quipu_testkit::{http, reserve_address};
use serde_json::Value;

use crate::processes::{Processes, put};

/// A network whose first node serves HTTP.
struct Served {
    network: Processes,
    address: SocketAddr,
}

impl Served {
    fn start(nodes: usize, tune: impl Fn(&mut HttpSettings)) -> Self {
        Self::start_in(nodes, |_| {}, tune)
    }

    /// The same; `place` prepares the first node's directory.
    fn start_in(nodes: usize, place: impl Fn(&Path), tune: impl Fn(&mut HttpSettings)) -> Self {
        let address = reserve_address();
        let first = std::cell::Cell::new(true);
        let mut network = Processes::make(
            nodes,
            |_| {},
            |config| {
                if first.replace(false) {
                    let mut settings = HttpSettings::local(address.port());
                    tune(&mut settings);
                    config.http = Some(settings);
                }
            },
        );
        place(&network.dir(0));
        (0..nodes).for_each(|node| network.launch(node));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let client = network.client();
            network.converged(&client).await;
            client.close().await;
        });
        network.await_writes();
        Self { network, address }
    }

    /// A transaction of the member `client` that sets a key.
    fn put(&self, key: &str, value: &str) -> SignedTransaction {
        self.network.put(key, value)
    }

    /// Submits it, and answers with what came of it.
    fn submit(&self, transaction: &SignedTransaction) -> Value {
        let kind = [("Content-Type", "application/octet-stream")];
        http::request(self.address, "POST /v1/transactions", &kind, transaction.bytes()).unwrap().expect(200)
    }
}
