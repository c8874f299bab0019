//! What operators do on a BFT chain: remove a node whose key runs twice, rotate a key, and force a recovery.

use std::time::Duration;

use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_crypto::id::Slot;
use quipu_node::clock;
use quipu_testkit::wait_until;

use crate::run::daemon::{daemon, free_address};
use crate::run::founding::Founding;
use crate::run::web::{self, compile_client, node_js_is_there, python_is_there};
use crate::run::{Rows as _, text, words};
use crate::site::Site;
use crate::{fixture, load};

/// The promised `5f + 2` seconds, doubled for a busy test machine.
const WRITE_BOUND: Duration = Duration::from_secs(14);

pub(super) fn found(names: &[&str]) -> Site {
    let mut site = Site::new();
    names.iter().for_each(|name| site.init(name, &free_address(), &[]));
    let names = Vec::from_iter(names.iter().map(ToString::to_string));
    Founding::new(site.dir())
        .organisation("one", "administrator.key", "client=client.key", &names)
        .sign("--name site --namespace default=role:writer --engine bft");
    site
}

/// Gives one write to each of the nodes in slots 2 to 4, and checks that all of them report the same results. Returns
/// the last id, and how many of those nodes follow slot 1.
fn write_to_each_honest_node(site: &Site) -> (String, usize) {
    quipu_client::transport::runtime().unwrap().block_on(async {
        let (client, _) = load::connect(&site.path("genesis.toml"), &site.path("client.key"));
        let key = site.secret_key("client.key");
        let network = site.genesis("").network_id();
        let honest = [2, 3, 4].map(Slot);
        let mut last = String::new();
        let mut followers = 0;
        for node in honest {
            let put = fixture::signed_by(&key, network, clock::wall().plus(60_000), vec![load::put("default", "key")]);
            let transaction = put.bytes().to_vec();
            let submit = RequestBody::Submit { transaction };
            let result = client.call_node(node, submit.clone(), WRITE_BOUND).await;
            assert!(matches!(result, Ok(ResponseBody::Executed(_))), "slot {node}: {result:?}");
            for other in honest {
                assert_eq!(client.call_node(other, submit.clone(), WRITE_BOUND).await, result);
            }
            let status = client.reader(WRITE_BOUND).node(node).status().await.unwrap();
            assert!(status.accused.iter().all(|accused| accused.slot == Slot(1)), "{status:?}");
            followers += usize::from(status.leader == Some(Slot(1)));
            last = put.id().to_string();
        }
        client.close().await;
        (last, followers)
    })
}

#[test]
#[ignore = "full tier: no room in CI"]
fn a_key_that_runs_twice_delays_no_write_and_is_removed_while_it_leads() {
    let mut site = found(&["a", "b", "c", "d"]);
    site.copy("a", "twin");
    // Slot 1 dials all its peers. At another address no client finds it, so it ignores the request for its removal.
    for (copy, denied) in [("a", &["d"][..]), ("twin", &["b", "c"])] {
        site.configure(copy, |config| {
            let mut config: toml::Table = config.parse().unwrap();
            config.insert("listen".into(), free_address().into());
            config.remove("http");
            config.insert("deny".into(), Vec::from_iter(denied.iter().map(|name| site.key(name))).into());
            config.to_string()
        });
    }
    site.start_all();
    site.start("twin");
    site.put("first");
    let mut id = String::new();
    let mut is_led_by_the_liar = || {
        let followers;
        (id, followers) = write_to_each_honest_node(&site);
        followers >= 2
    };
    for round in 0..2 {
        wait_until("the liar leads", || {
            // This fails if the term has just ended anyway.
            site.run("node transfer-leader --timeout 2s");
            is_led_by_the_liar()
        });
        if round == 0 {
            wait_until("the node that it leaves out ends its term", || !is_led_by_the_liar());
        }
    }
    site.ok("node remove a --timeout 60s");
    assert_eq!(site.ok("node list")["nodes"].column("name"), ["b", "c", "d"]);
    assert_eq!(write_to_each_honest_node(&site).1, 0);
    site.ok(&format!("receipt get {id} --newest --out receipt"));
    ["b", "c", "d"].into_iter().for_each(|name| site.kill(name));
    for other in ["b", "c"] {
        site.ok(&format!("verify d --against {other} --genesis genesis.toml"));
    }
    assert_all_verifiers_accept(&site, "d");
}

/// Verifies the chain of the stopped `node`, and the file `receipt`.
fn assert_all_verifiers_accept(site: &Site, node: &str) {
    site.ok(&format!("export {node} --out chain"));
    site.ok("verify chain --genesis genesis.toml");
    site.ok("receipt verify receipt --genesis genesis.toml");
    if python_is_there() {
        site.verify_py(&["export", "chain"]).expect(0);
        site.verify_py(&["receipt", "receipt"]).expect(0);
    }
    if node_js_is_there("clients/typescript") {
        compile_client();
        let genesis = site.genesis("");
        let zero = hex::encode(genesis.block().encode());
        let receipt = hex::encode(site.read("receipt"));
        let zero = format!("q.readGenesis('{}', 'site', q.fromHex('{zero}'))", genesis.network_id());
        let script = format!("import('quipu-client').then((q) => q.verifyReceipt(q.fromHex('{receipt}'), {zero}))");
        web::run("clients/typescript", &["node", "-e", &script], &[]);
    }
}

#[test]
#[ignore = "full tier: no room in CI"]
fn five_voters_rotate_a_key_and_need_a_forced_recovery_once_two_are_lost() {
    let mut site = found(&["a", "b", "c", "d", "e"]);
    let node = |site: &Site, line: &str| daemon(site.dir(), &words(line));
    site.start_all();
    site.put("first");
    node(&site, "rotate --dir e").expect(0);
    site.ok("node rotate e e/node.next.pub.toml --timeout 60s");
    site.kill("a");
    let id = text(&site.ok("tx put rotated value --wait certified --timeout 60s")["id"]);
    quipu_testkit::needs_quiet("it waits until the nodes are at one block");
    wait_until("the four nodes are at one block", || {
        let nodes = site.status();
        nodes[1..].iter().all(|node| node["committed"].is_string() && node["committed"] == nodes[2]["height"])
    });

    site.kill("c");
    node(&site, "recover --dir c").complains(1, "4 of 5 voters are available");
    site.kill("b");
    node(&site, "recover --dir c --request go-on --keep d --keep e").expect(0);
    site.ok("request sign go-on");
    node(&site, "recover --dir c --signed go-on").expect(0);
    site.start("c");
    site.put("recovered");
    site.ok("node promote d e --timeout 60s");
    site.kill("c");
    site.ok("tx put promoted value --wait certified --timeout 60s");
    site.ok(&format!("receipt get {id} --newest --out receipt"));
    ["d", "e"].into_iter().for_each(|name| site.kill(name));
    assert_all_verifiers_accept(&site, "e");
}
