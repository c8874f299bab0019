//! End to end: forced recovery after the permanent loss of a quorum. The network continues from its last node with the
//! organisations' approval, and every copy of the chain shows the recovery record.

use std::sync::Mutex;

use quipu_testkit::{by_tier, wait_until};
use serde_json::json;

use crate::organisations::Network;
use crate::run::Rows as _;
use crate::run::network::listed;
use crate::run::{number, text};

/// Writes until a write is not acknowledged, and records the height of each one that is.
fn write(network: &Network, heights: &Mutex<Vec<u64>>) {
    for count in 0.. {
        let key = format!("key{count:05}");
        let value = format!("value{count}");
        let put = network.quipu(&["tx", "put", &key, &value, "--timeout", "5s"]);
        if put.code != Some(0) {
            return;
        }
        heights.lock().unwrap().push(number(&put.json()["height"]));
    }
}

/// Kills acme and bank during writes, once city has a certificate for some. Returns the heights of all acknowledged ones.
fn lose_the_quorum_under_load(network: &Network) -> Vec<u64> {
    let heights = Mutex::default();
    std::thread::scope(|scope| {
        let load = scope.spawn(|| write(network, &heights));
        let height = || heights.lock().unwrap().get(by_tier(8, 50)).copied();
        wait_until("the load has made progress", || height().is_some() || load.is_finished());
        wait_until("city has a certificate for it", || {
            let status = network.ok("network status");
            let certified = listed(&status)[2]["certified"].as_str();
            certified.and_then(|certified| certified.parse().ok()) >= height()
        });
        network.running["acme"].kill();
        network.running["bank"].kill();
    });
    heights.into_inner().unwrap()
}

#[test]
fn a_network_goes_on_from_its_last_node_as_its_organisations_decide_and_every_copy_shows_it() {
    let mut network = Network::found(&["acme", "bank", "city"]);
    network.ok("tx put first value --wait certified");

    // While a quorum is there, nothing can be recovered: not on a running node, and not on a stopped one.
    network.daemon("recover --dir city").complains(1, "in use");
    network.stop("city");
    let refused = network.daemon("recover --dir city").expect(1);
    assert!(refused.err.contains("3 of 3 voters are available"), "{}", refused.err);
    // A denied voter cannot prevent a recovery by responding.
    let config = network.read_text("city/node.toml");
    let key = network.secret_key("acme/node.key").public();
    network.write("city/node.toml", format!("deny = ['{key}']\n{config}"));
    let refused = network.daemon("recover --dir city").expect(1);
    assert!(refused.err.contains("2 of 3 voters are available"), "{}", refused.err);
    network.write("city/node.toml", config);
    network.start("city");

    let written = lose_the_quorum_under_load(&network);
    network.destroy("acme");
    network.destroy("bank");
    network.stop("city");

    let stand = network.daemon("recover --dir city --request go-on").expect(0).out;
    println!("{stand}");
    assert!(stand.contains("acme\tdoes not respond") && stand.contains("bank\tdoes not respond"));
    let go_on = "recover --dir city --signed go-on";
    network.daemon(go_on).complains(1, "0 approvals, 2 are needed");
    network.ok("request sign go-on --administrator acme.key");
    network.daemon(go_on).complains(1, "1 approvals, 2 are needed");
    let signed = network.ok("request sign go-on --administrator city.key");
    assert_eq!(signed["approvals"], json!(["acme", "city"]));
    println!("{}", signed["changes"]);
    println!("{}", network.daemon(go_on).expect(0).out);
    network.daemon(go_on).complains(1, "the quorum is not lost: 1 of 1");

    network.start("city");
    let after = network.ok("tx put after value --wait certified");
    let height = text(&after["recovered"]);
    let recovery = network.ok(&format!("block show {height}"))["recoveries"][0].clone();
    assert_eq!((&recovery["survivor"], &recovery["organisations"]), (&json!("city"), &json!(["acme", "city"])));
    let certified: u64 = text(&recovery["certified"]).parse().unwrap();
    let ended = height.parse::<u64>().unwrap() - 1;
    let kept = written.iter().filter(|height| **height <= ended).count();
    let proven = written.iter().filter(|height| **height <= certified).count();
    println!("{} writes were acknowledged, {kept} are kept, {proven} of them certified", written.len());
    assert!(proven > 5, "the load made progress: {written:?}, certified {certified}");

    // Two new machines, and the network has its three votes again.
    let city = &network.ok("node list")["nodes"][0];
    network.contacts = vec![format!("{}@{}", text(&city["key"]), text(&city["address"]))];
    for name in ["acme2", "bank2"] {
        network.init(name);
        network.start(name);
    }
    network.change("node add acme2/node.pub.toml bank2/node.pub.toml");
    network.change("node promote acme2 bank2");
    network.ok("tx put last value");
    let scan = network.ok(&format!("scan key --limit {kept}"));
    let values = scan["entries"].column("value");
    assert_eq!(values, Vec::from_iter((0..kept).map(|count| format!("value{count}"))));
    for report in network.verify(&["city", "acme2", "bank2"]) {
        assert_eq!((&report["ok"], &report["recoveries"]), (&json!(true), &json!([recovery])));
    }
}

/// Two organisations sign the request `go-on`; the survivor goes on as it says, and is there again. Gives what it said.
fn go_on(network: &mut Network, survivor: &str) -> String {
    network.change("request sign go-on");
    let signed = format!("recover --dir {survivor} --signed go-on");
    let said = network.daemon(&signed).expect(0).out;
    network.start(survivor);
    said
}

/// Three of five are gone. The other two go on together: one decides, the other follows it and gets its vote again.
#[test]
fn another_node_that_is_left_follows_the_survivor() {
    let names = ["acme", "bank", "city", "dune", "east"];
    let mut network = Network::found(&names);
    network.ok("tx put first value --wait certified");
    names[..3].iter().for_each(|name| network.destroy(name));
    // It still runs, with its old membership, when the survivor comes back.
    network.stop("dune");
    network
        .daemon("recover --dir dune --request go-on --keep unknown")
        .complains(1, "the other nodes are acme, bank, city, east");
    let stand = network.daemon("recover --dir dune --request go-on --keep east").expect(0).out;
    assert!(stand.contains("east\treachable, its tip is block"), "{stand}");
    go_on(&mut network, "dune");
    network.ok("tx put after value");
    network.change("node promote east");
    assert_eq!(network.ok("get first")["value"], "value");
    let reports = network.verify(&["dune", "east"]);
    assert_eq!(reports[0]["recoveries"], reports[1]["recoveries"]);
    assert_eq!(reports[0]["recoveries"].rows().len(), 1);
}

/// The last node that is left has itself lost something: that is said, and given up with the rest.
#[test]
fn blocks_that_the_survivor_has_lost_are_reported_and_abandoned() {
    let mut network = Network::found(&["acme", "bank"]);
    network.ok("tx put first value --wait certified");
    network.stop("acme");
    for copy in ["old", "older"] {
        network.copy("acme/data", copy);
    }
    network.start("acme");
    network.ok("tx put later value --wait certified");
    network.destroy("bank");
    network.stop("acme");
    std::fs::remove_dir_all(network.path("acme/data")).unwrap();
    std::fs::rename(network.path("old"), network.path("acme/data")).unwrap();

    let stand = network.daemon("recover --dir acme --request go-on").expect(0).out;
    assert!(stand.contains("This copy is incomplete"), "{stand}");
    go_on(&mut network, "acme");
    assert_eq!(network.ok("get first")["value"], "value");
    network.run("get later").expect(4);
    let last_term = number(&network.ok("block show")["term"]);
    assert_eq!(network.verify(&["acme"])[0]["recoveries"].rows().len(), 1);

    // What it wrote since is lost as well: the organisations have not decided to give that up.
    std::fs::remove_dir_all(network.path("acme/data")).unwrap();
    std::fs::rename(network.path("older"), network.path("acme/data")).unwrap();
    let refused = network.daemon("recover --dir acme --signed go-on").expect(1);
    assert!(refused.err.contains("was recovered once already"), "{}", refused.err);

    // Once they have, this node signs nothing in a term in which it has signed before: there can be no evidence against it.
    std::fs::remove_file(network.path("acme/watermark")).unwrap();
    go_on(&mut network, "acme");
    let again = network.ok("tx put again value");
    let block = network.ok(&format!("block show {}", text(&again["height"])));
    assert!(number(&block["term"]) > last_term, "{block}");
}

/// Who votes changes under certificates, or not at all: that is said before the organisations sign, and after.
#[test]
fn a_network_without_certificates_is_told_that_it_stays_with_the_survivor() {
    let mut network = Network::found_with(&["acme", "bank"], &["--without-certificates"]);
    network.ok("tx put first value");
    network.destroy("bank");
    network.stop("acme");
    let before = network.daemon("recover --dir acme --request go-on").expect(0).out;
    let after = go_on(&mut network, "acme");
    for said in [before, after] {
        assert!(said.contains("create a new network") && !said.contains("add nodes"), "{said}");
    }
    assert_eq!(network.ok("get first")["value"], "value");
}
