//! Keys that have ended, and what a revocation says.

use std::time::Duration;

use quipu_client::protocol::{ChangeRejection, RequestBody, ResponseBody};
use quipu_ledger::codec;
use quipu_ledger::membership::{ChangeRequest, Membership, Node, NodeRole, SignedRequest};
use quipu_testkit::wait_until;

use super::public_file;
use crate::organisations::Network;
use crate::run::assert_has;

const ADMIN: &str = "--administrator acme.key --timeout 60s";

/// Sends a change as a program without the command line's checks would, and returns why the node has refused it.
fn refusal(network: &Network, edit: impl FnOnce(&mut Membership)) -> String {
    let timeout = Duration::from_secs(60);
    quipu_client::transport::runtime().unwrap().block_on(async {
        let (client, _) = crate::load::connect(&network.path("genesis.toml"), &network.path("acme.key"));
        let (block, _) = client.reader(timeout).members().await.unwrap();
        let mut membership = block.membership().unwrap().clone();
        edit(&mut membership);
        let request = ChangeRequest {
            network: block.header().network,
            nonce: Default::default(),
            expires_at: quipu_node::clock::wall().plus(600_000),
            expected_height: block.header().height,
            expected_hash: block.hash(),
            membership,
        };
        let approvals = vec![("acme".to_owned(), network.secret_key("acme.key").sign(&request.hash()))];
        let request = codec::encode(&SignedRequest { request, approvals });
        match client.call(RequestBody::Change { request }, timeout).await.unwrap() {
            ResponseBody::Refused(ChangeRejection::Invalid(text)) => text,
            other => panic!("{other:?}"),
        }
    })
}

fn add_learner(membership: &mut Membership, edit: impl FnOnce(&mut Node)) {
    let slot = membership.next_slot;
    let first = membership.nodes[0].clone();
    let mut node = Node { slot, name: "new".into(), address: "127.0.0.1:1".into(), role: NodeRole::Learner, ..first };
    edit(&mut node);
    membership.nodes.push(node);
    membership.next_slot.0 += 1;
}

#[test]
fn an_ended_key_is_refused_by_the_nodes_or_draws_a_warning() {
    let network = Network::found(&["acme"]);
    let [laptop, staff] = ["laptop", "staff"].map(|name| {
        network.ok(&format!("key generate {name}.key"));
        network.secret_key(&format!("{name}.key")).public()
    });
    network.write("staff.csv", format!("name,key\nbea,{staff}\n"));
    network.ok(&format!("member add --file staff.csv {ADMIN}"));
    network.ok(&format!("organisation delegate acme --rotate {ADMIN}"));
    network.ok(&format!("member rotate bea laptop.key --alone {ADMIN}"));
    let revoked = network.ok(&format!("member revoke bea --alone {ADMIN}"));
    assert_has(&revoked["changes"].to_string(), &format!("the key that ends is {laptop}"));

    network.init("spare");
    let spare = public_file(&network, "spare");
    for ended in [staff, laptop] {
        let as_node = |node: &mut Node| {
            node.key = ended;
            node.incarnation = spare.incarnation;
        };
        assert_has(&refusal(&network, |membership| add_learner(membership, as_node)), "revoked or replaced");
        assert_has(&refusal(&network, |membership| membership.organisations[0].key = ended), "revoked or replaced");
    }
    let file = network.read_text("spare/node.pub.toml");
    network.write("stolen.toml", file.replace(&spare.key.to_string(), &laptop.to_string()));
    let added = network.run(&format!("node add stolen.toml {ADMIN} --sign stolen.request"));
    assert_has(&added.error().1, "revoked or replaced");

    network.ok(&format!("node add spare/node.pub.toml {ADMIN}"));
    network.ok(&format!("node remove spare {ADMIN}"));
    let as_before = |node: &mut Node| {
        node.key = spare.key;
        node.incarnation = spare.incarnation;
    };
    assert_has(&refusal(&network, |membership| add_learner(membership, as_before)), "cannot rejoin");
    let retired = public_file(&network, "acme").key;
    network.daemon("rotate --dir acme").expect(0);
    network.ok(&format!("node rotate acme acme/node.next.pub.toml {ADMIN}"));
    wait_until("the node has adopted its key", || !network.path("acme/node.next.key").exists());
    assert_has(&refusal(&network, |membership| membership.nodes[0].key = retired), "has been retired");

    // The administrators may bring back what they have taken out themselves.
    network.ok("key generate returning.key");
    let returning = network.secret_key("returning.key").public();
    network.write("staff.csv", format!("name,key\ncid,{returning}\n"));
    network.ok(&format!("member add --file staff.csv {ADMIN}"));
    network.ok(&format!("member revoke cid {ADMIN}"));
    let warning = format!("member 'cid' gets the key {returning}, which was revoked");
    for line in [
        format!("member add --file staff.csv {ADMIN} --sign staff.request"),
        // Without a network, only the file tells, and each command that rewrites it must keep that.
        format!("request sign staff.request {ADMIN} --network absent.toml"),
        "request merge staff.request --out merged.request".to_owned(),
        "request show merged.request --network absent.toml".to_owned(),
        format!("request sign staff.request {ADMIN}"),
        "request send staff.request".to_owned(),
    ] {
        assert_has(&network.ok(&line)["warnings"].to_string(), &warning);
    }
}

#[test]
fn a_revocation_lists_what_outlasts_the_key_and_its_commands_end_that() {
    let network = Network::found(&["acme"]);
    let euro = "--asset EUR --namespace cash";
    network.write("rules.toml", "[rule.allowances]\non = ['allow']\ncheck = 'true'\nmessage = 'Allowed.'\n");
    for line in [
        "key generate thief.key".to_owned(),
        "key generate new.key".to_owned(),
        "key generate listed.key".to_owned(),
        format!("member add thief listed.key {ADMIN}"),
        format!("organisation delegate acme --rotate {ADMIN}"),
        // No membership block has the stolen key.
        format!("member rotate thief thief.key --alone {ADMIN}"),
        format!("namespace add cash --policy assets --controls --writers everyone {ADMIN}"),
        format!("rules set rules.toml --namespace cash {ADMIN}"),
        format!("private init --namespace deals --identity thief.age --key thief.key {ADMIN}"),
        "asset define EUR --decimals 0 --namespace cash --key thief.key".to_owned(),
        format!("asset open {euro}"),
        format!("asset allow 10 --spender clerk-acme --deadline 30d {euro} --key thief.key"),
        format!("asset hold 5 --to clerk-acme --id order --deadline 30d {euro} --key thief.key"),
        format!("asset set-issuer clerk-acme {euro} --key thief.key"),
    ] {
        network.ok(&line);
    }
    let warnings = |line: &str| network.ok(&format!("{line} {ADMIN}"))["warnings"].to_string();
    let listed = [
        warnings("member revoke thief --sign revocation"),
        warnings("member revoke thief --alone"),
        warnings("member rotate thief new.key --alone"),
    ];
    for text in &listed {
        for part in ["an allowance lets clerk-acme", "a hold reserves EUR", "may take over", "encryption key"] {
            assert_has(text, part);
        }
    }
    for command in listed[2].split("`quipu ").filter_map(|rest| rest.split('`').next()) {
        if command.contains("--revoke") || command.contains("--withdraw") {
            network.ok(&format!("{command} --key new.key"));
        }
    }
    let rest = warnings("member revoke thief --alone");
    assert!(!rest.contains("an allowance") && !rest.contains("may take over"), "{rest}");
}

#[test]
fn a_member_without_a_named_organisation_draws_a_warning_if_there_are_several() {
    let network = Network::found(&["acme", "bank"]);
    network.ok("key generate farm.key");
    let key = network.secret_key("farm.key").public();
    network.write("named.csv", format!("name,key,organisation\nfarm,{key},bank\n"));
    network.write("bare.csv", format!("name,key\nfarm,{key}\n"));
    let cases = [
        ("farm farm.key", true),
        ("--file bare.csv", true),
        ("farm farm.key --organisation acme", false),
        ("--file named.csv", false),
    ];
    for (number, (member, warns)) in cases.into_iter().enumerate() {
        let written = network.ok(&format!("member add {member} {ADMIN} --sign {number}.request"));
        assert_eq!(written["warnings"].to_string().contains("joins 'acme'"), warns, "{member}");
    }
}
