//! Changes of organisations, namespaces, parameters and roles on real networks.

use std::fs;
use std::time::Duration;

use quipu_client::change_request::RequestFile;
use quipu_client::protocol::ResponseBody;
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::id::Slot;
use quipu_crypto::key::SecretKey;
use quipu_ledger::membership::SignedRequest;
use serde_json::{Value, json};

use crate::fixture::signed_by;
use crate::generated::names::put_bytes;
use crate::organisations::Network as Consortium;
use crate::run::network::Network;
use crate::run::web::python_is_there;
use crate::run::{quipu_json, text, words};

/// One field of every object in a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[track_caller]
fn assert_warns(output: &Value, part: &str) {
    assert!(output["warnings"].to_string().contains(part), "{output}");
}

impl Consortium {
    fn secret(&self, name: &str) -> SecretKey {
        self.secret_key(&format!("{name}.key"))
    }

    /// The first administrator writes a request. Each of the others signs it in a folder of its own, which has neither
    /// the genesis nor another key. Returns what `request show` said there.
    fn approve_apart(&self, change: &str, administrators: &[&str]) -> Value {
        let _ = fs::remove_file(self.path("request"));
        self.ok(&format!("{change} --sign request --administrator {}.key", administrators[0]));
        let mut shown = Value::Null;
        for name in &administrators[1..] {
            let desk = tempfile::tempdir().unwrap();
            fs::copy(self.path("request"), desk.path().join("request")).unwrap();
            fs::copy(self.path(&format!("{name}.key")), desk.path().join("own.key")).unwrap();
            shown = quipu_json(desk.path(), &words("request show request")).expect(0).json();
            quipu_json(desk.path(), &words("request sign request --administrator own.key")).expect(0);
            fs::copy(desk.path().join("request"), self.path("request")).unwrap();
        }
        shown
    }

    fn change_apart(&self, change: &str, administrators: &[&str]) -> Value {
        let shown = self.approve_apart(change, administrators);
        let sent = self.ok("request send request");
        assert_eq!(sent["changes"], shown["changes"]);
        shown
    }

    /// Has a current member's connection deliver a transaction that `sender` signed.
    fn relay(&self, sender: &str) -> ResponseBody {
        let genesis = self.genesis("");
        let sender = self.secret(sender);
        let transaction = signed_by(
            &sender,
            genesis.network_id(),
            quipu_node::clock::wall().plus(120_000),
            vec![put_bytes("default", b"relayed", b"")],
        );
        quipu_client::transport::runtime().unwrap().block_on(async {
            let network = KnownNetwork::new(genesis.block());
            let key = self.secret("clerk-acme");
            let client = Client::for_network(network, &key, ClientSettings::default()).unwrap();
            client.submit(&transaction, Duration::from_secs(60)).await.unwrap()
        })
    }
}

#[test]
fn a_consortium_admits_a_partner_replaces_a_key_and_removes_a_founder() {
    let mut network = Consortium::found(&["acme", "bank", "city"]);
    expect_skipped_slots_reported(&network);
    admit_dune(&mut network);
    share_a_namespace(&network);
    replace_the_key_of_bank(&network);
    remove_city(&network);
    let last = network.ok("tx put last value --wait certified");
    let last: u64 = text(&last["height"]).parse().unwrap();
    expect_removed_keys_refused(&network);

    let reports = network.verify(&["acme", "dune", "city"]);
    let height = |report: &Value| text(&report["height"]).parse::<u64>().unwrap();
    assert!(reports.iter().all(|report| report["ok"] == true), "{reports:?}");
    assert!(height(&reports[1]) >= last, "the new node has the chain");
    assert!(height(&reports[2]) < last, "the removed node got no more blocks");
    if python_is_there() {
        network.ok("export dune --out chain");
        let verified = network.verify_py(&["export", "chain"]).expect(0);
        let quorum = if quipu_testkit::is_bft() { "quorum" } else { "majority" };
        assert!(verified.out.contains(&format!("as a {quorum} has signed")), "{}", verified.out);
    }
}

/// The ledger accepts a request that uses up all slots, and no node could ever join afterwards.
fn expect_skipped_slots_reported(network: &Consortium) {
    network.approve_apart("parameter set max_lifetime 1h", &["acme"]);
    let mut file = RequestFile::<SignedRequest>::read(&network.path("request")).unwrap();
    file.signed.request.membership.next_slot = Slot(u32::MAX);
    file.replace(&network.path("request"), &[]).unwrap();
    let shown = network.ok("request show request");
    assert_warns(&shown, "do not approve this request: the change skips node slots");
}

fn admit_dune(network: &mut Consortium) {
    for name in ["dune", "clerk-dune", "auditor-dune"] {
        network.ok(&format!("key generate {name}.key"));
    }
    network.init("dune");
    let describe = "genesis organisation dune --administrator dune.key --node dune/node.pub.toml --out dune.toml \
                    --member clerk-dune=clerk-dune.key --member auditor-dune=auditor-dune.key";
    network.run(describe).expect(0);
    network.start("dune");
    let shown = network.change_apart("organisation add dune.toml --approvals 3", &["acme", "city"]);
    let changes = shown["changes"].to_string();
    let administrator = network.secret("dune").public();
    for part in [
        &format!("adds organisation dune with the administrator's key {administrator}"),
        "adds node dune of dune, learner",
        "adds member clerk-dune of dune",
        "adds member auditor-dune of dune",
        "parameter approvals becomes 3, was 2",
    ] {
        assert!(changes.contains(part), "{changes}");
    }
    // The new threshold applies, and the new organisation counts towards it.
    network.approve_apart("node promote dune", &["acme", "bank"]);
    network.run("request send request").complains(6, "2 approvals, 3 are needed");
    network.ok("request sign request --administrator dune.key");
    network.ok("request send request");
}

fn share_a_namespace(network: &Consortium) {
    let add = "namespace add trade --writers organisation:dune,organisation:city,member:clerk-city";
    network.change_apart(add, &["dune", "city", "bank"]);
    let put = |member: &str| network.run(&format!("tx put deal {member} --namespace trade --key {member}.key"));
    put("clerk-city").expect(0);
    put("clerk-dune").expect(0);
    put("clerk-acme").complains(6, "may not write");
    let read = network.ok("get deal --namespace trade");
    assert_eq!(read["value"], "clerk-dune");
}

/// The key has leaked, and bank does not take part in replacing it.
fn replace_the_key_of_bank(network: &Consortium) {
    network.ok("key generate bank-2.key");
    let old = network.secret("bank").public();
    let new = network.secret("bank-2").public();
    let shown = network.change_apart(&format!("organisation rotate bank {new}"), &["acme", "city", "dune"]);
    let line = format!("the administrator's key of organisation bank becomes {new}, was {old}");
    assert_eq!(shown["changes"], json!([line]));
}

fn remove_city(network: &Consortium) {
    // The harder case: the node that leaves is the leader.
    network.ok("node transfer-leader city --administrator acme.key");
    let shown = network.change_apart("organisation remove city", &["bank-2", "acme", "dune"]);
    assert_warns(&shown, "every administrator (3 of 3)");
    let list = |what: &str| network.ok(&format!("{what} list"))[format!("{what}s")].clone();
    let organisations = list("organisation");
    assert_eq!(column(&organisations, "name"), json!(["acme", "bank", "dune"]));
    assert_eq!(organisations[2]["members"], json!(["auditor-dune", "clerk-dune"]));
    assert_eq!(column(&list("node"), "name"), json!(["acme", "bank", "dune"]));
    assert_eq!(column(&list("member"), "organisation"), json!(["dune", "acme", "bank", "dune"]));
    assert_eq!(column(&list("namespace"), "writers"), json!([["everyone"], ["organisation:dune"]]));
    let remove = "organisation remove dune --administrator acme.key";
    network.run(remove).complains(1, "approvals = 3 could never be met");
}

fn expect_removed_keys_refused(network: &Consortium) {
    // The removed node still runs, and must not serve its former members either.
    for command in [
        "tx put k v --key clerk-city.key",
        "get last --key clerk-city.key",
        "get last --key city.key",
        "get last --key city/node.key",
        "get last --key bank.key",
        "node transfer-leader --administrator bank.key",
    ] {
        assert_eq!(network.run(command).expect(6).error().0, "stranger", "{command}");
    }
    let relayed = ["clerk-city", "clerk-bank"].map(|sender| network.relay(sender));
    assert!(matches!(relayed, [ResponseBody::Rejected(_), ResponseBody::Executed(_)]), "{relayed:?}");

    // `request sign` refuses the old keys. So do the nodes, if another program adds their signatures.
    for (name, refusal) in [("bank", "is not signed by its key"), ("city", "is not an organisation")] {
        network.approve_apart("namespace remove trade", &["acme", "dune"]);
        let sign = network.run(&format!("request sign request --administrator {name}.key"));
        assert_eq!(sign.expect(1).error().0, "not_an_administrator");
        let mut file = RequestFile::<SignedRequest>::read(&network.path("request")).unwrap();
        let signature = network.secret(name).sign(&file.signed.request.hash());
        file.signed.approvals.insert(1, (name.to_owned(), signature));
        file.replace(&network.path("request"), &[]).unwrap();
        let shown = network.ok("request show request");
        assert_warns(&shown, &format!("the approval of '{name}' is not valid"));
        network.run("request send request").complains(6, refusal);
    }
}

impl Network {
    fn generate_key(&self, name: &str) -> String {
        text(&self.ok(&format!("key generate {name}.key"))["public"])
    }
}

#[test]
fn changes_take_effect_at_once_and_mistakes_are_refused() {
    let _writes = quipu_testkit::beside_writes();
    let network = Network::up(1);
    expect_mistakes_refused(&network);
    add_members_from_a_file(&network);
    set_roles_and_writers(&network);
    remove_a_namespace_and_add_it_again(&network);
    hand_over_to_an_organisation_without_a_node(&network);
}

fn expect_mistakes_refused(network: &Network) {
    network.generate_key("other");
    network.ok("genesis organisation other --administrator other.key --member client=client.key --out a.toml");
    network.ok("genesis organisation other --administrator client.key --out b.toml");
    for (command, exit, part) in [
        ("parameter set certificates false", 1, "cannot be undone"),
        ("parameter set certificates off --sign file", 1, "cannot be undone"),
        ("parameter set state_proofs false", 1, "set in the genesis and cannot be changed"),
        ("parameter set approvals 2", 1, "could never be met"),
        ("parameter set approvals 0", 1, "from 1 to the number of organisations"),
        ("parameter set approvals 1", 1, "unchanged"),
        ("parameter set max_lifetime 9s", 1, "is not from 10s to 1d"),
        ("organisation add a.toml", 1, "already has a member named 'client'"),
        ("organisation add b.toml", 1, "already belongs to member 'client'"),
        ("organisation rotate development node1/node.key", 1, "already belongs to node 'node1'"),
        ("organisation remove development", 1, "the only organisation"),
        ("organisation remove other", 2, "no organisation 'other'"),
        ("namespace add default --writers everyone", 1, "already has a namespace"),
        ("namespace add orders --writers organisation:other", 2, "no organisation 'other'"),
        ("namespace set-writers default --writers member:ann", 2, "no member 'ann'"),
        ("namespace remove orders", 2, "no namespace 'orders'"),
        ("member set-roles client Writer", 2, "is not a name"),
        ("member set-roles client ,", 2, "use --none"),
    ] {
        network.run(command).complains(exit, part);
    }
    assert!(!network.path("file").exists());
    assert_eq!(network.ok("parameter list")["height"], "0");
}

fn add_members_from_a_file(network: &Network) {
    let [ann, bob] = ["ann", "bob"].map(|name| network.generate_key(name));
    fs::create_dir(network.path("staff")).unwrap();
    network.write("staff/bob.pub", bob);
    let rows = format!("\u{feff}Name;Key;Roles\r\nann;{ann};writer, buyer\r\nbob;bob.pub;\r\n;;\r\n");
    network.write("staff/all.csv", format!("{rows}eve;{ann};\r\n"));
    network.run("member add --file staff/all.csv").complains(2, "line 5");
    network.write("staff/all.csv", rows);
    let added = network.ok("member add --file staff/all.csv --role guest");
    assert_eq!(added["changes"].as_array().unwrap().len(), 2, "{added}");
    assert_warns(&added, "no namespace grants the role 'buyer' (given to ann)");
    let listed = network.ok("member list");
    assert_eq!(listed["height"], added["height"]);
    let roles = json!([["buyer", "writer"], ["guest"], ["writer"]]);
    assert_eq!(column(&listed["members"], "roles"), roles);
}

fn set_roles_and_writers(network: &Network) {
    let writes = |member: &str| {
        let put = network.run(&format!("tx put k v --key {member}.key"));
        assert!(matches!(put.code, Some(0 | 6)), "{}", put.err);
        put.code == Some(0)
    };
    let misspelt = network.run_text("member set-roles bob --role writre").expect(0);
    let warning = "warning: no namespace grants the role 'writre'";
    assert!(misspelt.err.starts_with(warning), "{}", misspelt.err);
    assert!(writes("ann") && !writes("bob"));
    assert_eq!(network.ok("member set-roles bob writer")["warnings"], json!([]));
    network.ok("member set-roles ann --none");
    assert!(!writes("ann") && writes("bob"));
    network.ok("namespace set-writers default --writers member:ann,member:client");
    assert!(writes("ann") && !writes("bob"));
}

fn remove_a_namespace_and_add_it_again(network: &Network) {
    let add = "namespace add archive --writers everyone";
    assert_eq!(network.ok(add)["warnings"], json!([]));
    network.ok("tx put old 1 --namespace archive");
    assert_warns(&network.ok("namespace remove archive"), "is not deleted");
    network.run("tx put old 2 --namespace archive").expect(6);
    assert_eq!(network.ok("get old --namespace archive")["value"], "1");
    assert_warns(&network.ok(add), "left keys in the state");
}

/// Also covers changes that remove the key with which `quipu` is connected.
fn hand_over_to_an_organisation_without_a_node(network: &Network) {
    network.ok("genesis organisation other --administrator other.key --out other.toml");
    assert_warns(&network.ok("organisation add other.toml"), "only 1 of 2");
    network.run("organisation remove development").complains(1, "no voter left");
    let revoked = network.ok("member revoke bob --key bob.key");
    assert!(revoked["height"].is_string(), "an approver's key reads the outcome");
    network.generate_key("other-2");
    network.ok("organisation rotate other other-2.key --administrator other.key --key other.key");
    network.ok("parameter set max_lifetime 1min --administrator other-2.key");
    network.ok("parameter set approvals 2 --administrator other-2.key");
    let expected = json!({"approvals": "2", "max_lifetime_ms": "60000", "certificates": true, "state_proofs": true});
    assert_eq!(network.ok("parameter list")["parameters"], expected);
    network.run("tx put k v --expires-in 5min").complains(6, "expiry_too_far");
    // The default expiry follows the new maximum, not the one in the genesis.
    network.ok("tx put k v");
    assert_eq!(network.ok("bench --transactions 5 --clients 1")["committed"], "5");
    network.run("organisation remove other").complains(1, "could never be met");
    let remove = "organisation remove other --approvals 1 --administrator other-2.key";
    network.run(remove).complains(6, "--sign FILE");
    network.ok(&format!("{remove} --administrator administrator.key"));
}
