//! Proofs of the latest state, and the operations that need one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::state::StateKey;
use quipu_testkit::{http, wait_for};

use crate::false_node::Request;
use crate::gateway::once::bank;
use crate::load::{connect, keep_busy, keep_busy_with, put};
use crate::proxy::Proxy;
use crate::run::network::Network;
use crate::run::{number, text};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_proof_of_the_latest_state_includes_the_last_acknowledged_write() {
    let network = bank(3);
    let writer = keep_busy(network.dir(), "default");
    the_command_line_gets_proofs(&network, "");
    one_request_over_quic_gets_a_proof(&network);
    one_request_over_http_gets_a_proof(&network);
    writer.wait_for_writes(1);
}

/// `options` are added to each command.
fn the_command_line_gets_proofs(network: &Network, options: &str) {
    let run = |line: &str| network.ok(&format!("{line} --timeout 60s{options}"));
    for (value, age) in [("one", ""), ("two", " --max-age 1m")] {
        let written = run(&format!("tx put greeting {value}"));
        assert_eq!(run(&format!("get greeting --proof --out proof{age}"))["value"], value);
        let verified = network.ok(&format!("proof verify proof --genesis genesis.toml{age}"));
        assert!(number(&verified["height"]) >= number(&written["height"]));
        assert_eq!(run(&format!("scan greet --proof{age}"))["entries"][0]["value"], value);
    }
    let height = text(&run("tx put closing done")["height"]);
    for at in [String::new(), format!(" --at {height}")] {
        let balance = run(&format!("asset balance client/savings --asset EUR --namespace cash --proof{at}"));
        assert_eq!(balance["available"], "0");
    }
}

/// A client of release 0.5 only repeats this request.
fn one_request_over_quic_gets_a_proof(network: &Network) {
    let written = network.ok("tx put greeting quic");
    let question = StateQuery::Key(StateKey::new(&Namespace::new("default").unwrap(), b"greeting"));
    let consistency = Consistency::Linearizable;
    let request = RequestBody::ProveState { question, at: None, since: None, limit: 1, consistency };
    let runtime = quipu_client::transport::runtime().unwrap();
    let (client, _) = runtime.block_on(async { connect(&network.path("genesis.toml"), &network.path("client.key")) });
    // On an overloaded machine, a certificate can take longer than the node waits for it.
    let proofs = wait_for("five requests in a row get a proof", || {
        let prove = |_| match runtime.block_on(client.call(request.clone(), TIMEOUT)) {
            Ok(ResponseBody::StateProof { proof }) => Ok(StateProof::decode(&proof).unwrap()),
            other => Err(other),
        };
        (0..5).map(prove).collect::<Result<Vec<_>, _>>()
    });
    assert!(proofs.iter().all(|proof| proof.height.get() >= number(&written["height"])));
}

fn one_request_over_http_gets_a_proof(network: &Network) {
    let node = quipu_node::config::ConfigFile::read(&network.path("node2")).unwrap().http.unwrap().listen;
    for query in ["", "?max_age=0"] {
        network.ok(&format!("tx put greeting http{query}"));
        let proof = wait_for("five requests in a row get a proof", || {
            let responses = [(); 5].map(|()| http::get(node, &format!("/v1/proof/default/greeting{query}")));
            let statuses = responses.each_ref().map(|response| response.status);
            (statuses == [200; 5]).then(|| responses[0].body.clone()).ok_or(statuses)
        });
        network.write("proof", proof);
        let verified = network.ok("proof verify proof --genesis genesis.toml");
        assert_eq!(verified["entries"][0]["value"], format!("http{query}"));
    }
}

/// On a busy chain, a node of release 0.5 proves only a fixed height. Here a proxy refuses every other proof.
#[test]
fn clients_fix_a_height_if_the_node_does_not_wait_for_a_certificate() {
    let network = bank(1);
    let files = || connect(&network.path("genesis.toml"), &network.path("client.key"));
    let writer = keep_busy_with(files, |_| vec![put("default", "hot")]);
    let refused = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&refused);
    let proxy = Proxy::start(&network, "node1", "client.key", move |request, forward| match request {
        Request::Call(RequestBody::ProveState { at: None, .. }) => {
            count.fetch_add(1, Ordering::Relaxed);
            ResponseBody::NotCertified
        }
        request => forward(request),
    });
    let contact = proxy.contact.clone();

    the_command_line_gets_proofs(&network, &format!(" --contact {contact}"));
    assert!(refused.swap(0, Ordering::Relaxed) >= 6);

    let key = StateKey::new(&Namespace::new("default").unwrap(), b"closing");
    let record = quipu_client::transport::runtime().unwrap().block_on(async {
        let known = KnownNetwork::new(network.genesis("").block()).with_contacts(&[contact.try_into().unwrap()]);
        let client = Client::for_network(known, &network.secret_key("client.key"), ClientSettings::default()).unwrap();
        client.proven_record(key, None, TIMEOUT).await
    });
    assert_eq!(record.unwrap(), b"done");
    assert!(refused.load(Ordering::Relaxed) > 0);
    writer.wait_for_writes(1);
}

/// The first shard must prove its link to the second.
#[test]
fn a_write_to_an_idle_shard_is_certified_while_the_first_shard_is_busy() {
    let network = Network::sharded(2);
    network.ok("namespace add other --writers everyone");
    let writer = keep_busy(&network.path("shard1"), "other");
    let put = |number| network.ok(&format!("tx put order/{number} paid --wait certified --timeout 60s"));
    let far = (0..100).map(put).find(|written| written["shard"] == "shard2").unwrap();
    assert!(number(&far["certified"]) >= number(&far["height"]), "{far}");
    writer.wait_for_writes(1);
}
