//! End to end: forced recovery after the permanent loss of a quorum. The network continues from its last node with the
//! organisations' approval, and every copy of the chain shows the recovery record.

use std::process::Command;

use serde_json::{Value, json};

use crate::organisations::Network;
use crate::run::text;

/// Writes until nobody acknowledges any more; gives the height of each write that was, in order.
fn write(network: &Network) -> Vec<u64> {
    let mut heights = Vec::new();
    loop {
        let (key, value) = (format!("key{}", heights.len()), format!("value{}", heights.len()));
        let put = network.quipu(&["tx", "put", &key, &value, "--timeout", "5s"]);
        if put.code != Some(0) {
            return heights;
        }
        heights.push(text(&put.json()["height"]).parse().unwrap());
    }
}

#[test]
fn a_network_goes_on_from_its_last_node_as_its_organisations_decide_and_every_copy_shows_it() {
    let mut network = Network::found(&["acme", "bank", "city"]);
    network.until(&["tx", "put", "first", "value", "--wait", "certified"]);

    // While a quorum is there, nothing can be recovered: not on a running node, and not on a stopped one.
    let refused = network.daemon(&["recover", "--dir", "city"]).expect(1);
    assert!(refused.err.contains("in use"), "{}", refused.err);
    network.stop("city");
    let refused = network.daemon(&["recover", "--dir", "city"]).expect(1);
    assert!(refused.err.contains("3 of 3 voters are available"), "{}", refused.err);
    network.start("city");

    let written = std::thread::scope(|scope| {
        let load = scope.spawn(|| write(&network));
        network.until(&["get", "key50", "--proof"]);
        for name in ["acme", "bank"] {
            // A kill is all that another thread may do to them.
            network.running[name].kill();
        }
        load.join().unwrap()
    });
    network.destroy("acme");
    network.destroy("bank");
    network.stop("city");

    let stand = network
        .daemon(&["recover", "--dir", "city", "--request", "go-on"])
        .expect(0)
        .out;
    println!("{stand}");
    assert!(stand.contains("acme\tdoes not respond") && stand.contains("bank\tdoes not respond"));
    let go_on = ["recover", "--dir", "city", "--signed", "go-on"];
    let refused = network.daemon(&go_on).expect(1);
    assert!(refused.err.contains("0 approvals, 2 are needed"), "{}", refused.err);
    network
        .quipu(&["request", "sign", "go-on", "--administrator", "acme.key"])
        .expect(0);
    let refused = network.daemon(&go_on).expect(1);
    assert!(refused.err.contains("1 approvals, 2 are needed"), "{}", refused.err);
    let signed = network.quipu(&["request", "sign", "go-on", "--administrator", "city.key"]);
    let signed = signed.expect(0).json();
    assert_eq!(signed["approvals"], json!(["acme", "city"]));
    println!("{}", signed["changes"]);
    println!("{}", network.daemon(&go_on).expect(0).out);
    let refused = network.daemon(&go_on).expect(1);
    assert!(
        refused.err.contains("the quorum is not lost: 1 of 1"),
        "{}",
        refused.err
    );

    network.start("city");
    let after = network.until(&["tx", "put", "after", "value", "--wait", "certified"]);
    let scar = text(&after["recovered"]);
    let recovery = network.until(&["block", "show", &scar])["recoveries"][0].clone();
    assert_eq!(
        (&recovery["survivor"], &recovery["organisations"]),
        (&json!("city"), &json!(["acme", "city"]))
    );
    let certified: u64 = text(&recovery["certified"]).parse().unwrap();
    let ended = scar.parse::<u64>().unwrap() - 1;
    let kept = written.iter().filter(|height| **height <= ended).count();
    let proven = written.iter().filter(|height| **height <= certified).count();
    println!(
        "{} writes were acknowledged, {kept} are kept, {proven} of them certified",
        written.len()
    );
    assert!(proven > 5, "the load made progress: {written:?}, certified {certified}");

    // Two new machines, and the network has its three votes again.
    let city = &network.until(&["node", "list"])["nodes"][0];
    network.contacts = vec![format!("{}@{}", text(&city["key"]), text(&city["address"]))];
    for name in ["acme2", "bank2"] {
        network.init(name);
        network.start(name);
    }
    network.change(&["node", "add", "acme2/node.pub.toml", "bank2/node.pub.toml"]);
    network.change(&["node", "promote", "acme2", "bank2"]);
    network.until(&["tx", "put", "last", "value"]);
    for number in 0..kept {
        let value = network.until(&["get", &format!("key{number}")]);
        assert_eq!(value["value"], format!("value{number}"));
    }
    for report in network.verify(&["city", "acme2", "bank2"]) {
        assert_eq!(
            (&report["ok"], &report["recoveries"]),
            (&json!(true), &json!([recovery]))
        );
    }
}

/// Two organisations sign the request `go-on`; the survivor goes on as it says, and is there again. Gives what it said.
fn go_on(network: &mut Network, survivor: &str) -> String {
    let sign = ["request", "sign", "go-on", "--administrator", "acme.key"];
    let both = [&sign[..], &["--administrator", "bank.key"]].concat();
    network.quipu(&both).expect(0);
    let signed = ["recover", "--dir", survivor, "--signed", "go-on"];
    let said = network.daemon(&signed).expect(0).out;
    network.start(survivor);
    said
}

/// Three of five are gone. The other two go on together: one decides, the other follows it and gets its vote again.
#[test]
fn another_node_that_is_left_follows_the_survivor() {
    let names = ["acme", "bank", "city", "dune", "east"];
    let mut network = Network::found(&names);
    network.until(&["tx", "put", "first", "value", "--wait", "certified"]);
    names[..3].iter().for_each(|name| network.destroy(name));
    // It still runs, with its old membership, when the survivor comes back.
    network.stop("dune");
    let wrong = ["recover", "--dir", "dune", "--request", "go-on", "--keep", "nobody"];
    let refused = network.daemon(&wrong).expect(1);
    assert!(
        refused.err.contains("the other nodes are acme, bank, city, east"),
        "{}",
        refused.err
    );
    let request = ["recover", "--dir", "dune", "--request", "go-on", "--keep", "east"];
    let stand = network.daemon(&request).expect(0).out;
    assert!(stand.contains("east\treachable, its tip is block"), "{stand}");
    go_on(&mut network, "dune");
    network.until(&["tx", "put", "after", "value"]);
    network.change(&["node", "promote", "east"]);
    assert_eq!(network.until(&["get", "first"])["value"], "value");
    let reports = network.verify(&["dune", "east"]);
    assert_eq!(reports[0]["recoveries"], reports[1]["recoveries"]);
    assert_eq!(reports[0]["recoveries"].as_array().unwrap().len(), 1);
}

fn term(block: &Value) -> u64 {
    text(&block["term"]).parse().unwrap()
}

/// The last node that is left has itself lost something: that is said, and given up with the rest.
#[test]
fn what_the_survivor_has_lost_itself_is_told_and_given_up() {
    let mut network = Network::found(&["acme", "bank"]);
    network.until(&["tx", "put", "first", "value", "--wait", "certified"]);
    network.stop("acme");
    for copy in ["old", "older"] {
        let copied = Command::new("cp")
            .arg("-r")
            .args([network.path("acme/data"), network.path(copy)])
            .status();
        assert!(copied.unwrap().success());
    }
    network.start("acme");
    network.until(&["tx", "put", "later", "value", "--wait", "certified"]);
    network.destroy("bank");
    network.stop("acme");
    std::fs::remove_dir_all(network.path("acme/data")).unwrap();
    std::fs::rename(network.path("old"), network.path("acme/data")).unwrap();

    let stand = network
        .daemon(&["recover", "--dir", "acme", "--request", "go-on"])
        .expect(0)
        .out;
    assert!(stand.contains("This copy is incomplete"), "{stand}");
    go_on(&mut network, "acme");
    assert_eq!(network.until(&["get", "first"])["value"], "value");
    network.quipu(&["get", "later"]).expect(4);
    let last_term = term(&network.until(&["block", "show"]));
    assert_eq!(network.verify(&["acme"])[0]["recoveries"].as_array().unwrap().len(), 1);

    // What it wrote since is lost as well: nobody has decided to give that up.
    std::fs::remove_dir_all(network.path("acme/data")).unwrap();
    std::fs::rename(network.path("older"), network.path("acme/data")).unwrap();
    let refused = network
        .daemon(&["recover", "--dir", "acme", "--signed", "go-on"])
        .expect(1);
    assert!(refused.err.contains("was recovered once already"), "{}", refused.err);

    // Once they have, this node signs nothing in a term in which it has signed before: nobody can call it a liar.
    std::fs::remove_file(network.path("acme/watermark")).unwrap();
    go_on(&mut network, "acme");
    let again = network.until(&["tx", "put", "again", "value"]);
    let block = network.until(&["block", "show", &text(&again["height"])]);
    assert!(term(&block) > last_term, "{block}");
}

/// Who votes changes under certificates, or not at all: that is said before anybody signs, and after.
#[test]
fn a_network_without_certificates_is_told_that_it_stays_with_the_survivor() {
    let mut network = Network::found_with(&["acme", "bank"], &["--without-certificates"]);
    network.until(&["tx", "put", "first", "value"]);
    network.destroy("bank");
    network.stop("acme");
    let request = ["recover", "--dir", "acme", "--request", "go-on"];
    let before = network.daemon(&request).expect(0).out;
    let after = go_on(&mut network, "acme");
    for said in [before, after] {
        assert!(
            said.contains("create a new network") && !said.contains("add nodes"),
            "{said}"
        );
    }
    assert_eq!(network.until(&["get", "first"])["value"], "value");
}
