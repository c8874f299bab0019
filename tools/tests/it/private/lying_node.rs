//! A node that falsifies the records of a private namespace, or proves outdated ones.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::protocol::ResponseBody;
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_ledger::block::{Block, Items};
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::proof::StateProof;
use quipu_node::network::Network;
use quipu_testkit::Process;

use crate::false_node::{self, Request, Respond};
use crate::lying_node::gateway::{self, Script};
use crate::private::Consortium;
use crate::run::daemon::{free_address, node_command};
use crate::run::text;

/// Replaces `truth` by a `lie` of the same length in the results of plain reads, and optionally in state proofs.
fn falsify(script: &Mutex<Script>, truth: &str, lie: &str, in_proofs: bool) {
    let truth = Vec::from(truth);
    let lie = Vec::from(lie);
    let replace = move |bytes: &mut [u8]| {
        if let Some(start) = bytes.windows(truth.len()).position(|part| part == truth) {
            bytes[start..][..truth.len()].copy_from_slice(&lie);
        }
    };
    script.lock().unwrap().edit = Some(Box::new(move |response| match response {
        ResponseBody::Value { entry: Some(entry), .. } => replace(&mut entry.value),
        ResponseBody::Entries { entries, .. } => entries.iter_mut().for_each(|entry| replace(&mut entry.value)),
        ResponseBody::StateProof { proof } if in_proofs => replace(proof),
        _ => {}
    }));
}

fn move_members_to_city(response: &mut ResponseBody) {
    let ResponseBody::Block { block: Some(bytes), .. } = response else {
        return;
    };
    let block = Block::decode(bytes).unwrap();
    let mut header = block.header().clone();
    let mut body = block.body().clone();
    if let Items::Membership(record) = &mut body.items
        && let MembershipRecord::Final { membership, .. } = &mut **record
    {
        for member in &mut membership.members {
            member.organisation = "city".into();
        }
        header.body_root = body.root();
        *bytes = Block::new(header, block.signature().copied(), body).unwrap().encode().into();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_false_hash_erasure_recipient_reader_or_membership_has_no_effect() {
    let test = Consortium::up();
    let script = Arc::default();
    let [old, current] = ["price"; 2].map(|key| text(&test.put(key)["hash"]));
    let [bank, city] = ["bank", "city"].map(|name| text(&test.private(name, "init").json()["recipient"]));
    test.down();
    let _node = gateway::start(&test.path("node1"), &script);
    for (truth, lie, line) in [
        (current.as_str(), old.as_str(), "get price"),
        (":false}", ":true }", "sync"),
        (&bank, &city, "put price --value-file value"),
        (&bank, &city, "share price --with bank"),
        (r#","bank"]"#, r#","city"]"#, "put price --value-file value"),
    ] {
        let before = test.files("shared");
        falsify(&script, truth, lie, true);
        test.assert_fails("acme", line, 3, "unproven");
        assert!(test.files("shared") == before, "{line}");

        falsify(&script, truth, lie, false);
        assert_ne!(test.private("acme", line).expect(0).json()["hash"], old);
        test.assert_reads("bank", "price");
    }

    script.lock().unwrap().edit = Some(Box::new(move_members_to_city));
    test.assert_fails("acme", "put price --value-file value", 3, "unproven");
}

/// The names in the record `signer/HEX` of acme's clerk, each after its length, and those of another member.
const ACME_CLERK: &str = "\x0aacme-clerk\x04acme";
const CITY_CLERK: &str = "\x0acity-clerk\x04city";

/// A stopped network in which acme has put `price`, and has then given its clerk a new key alone.
fn with_a_new_key(options: &str) -> Consortium {
    let test = Consortium::found(1, options, "raft").initialised();
    test.put("price");
    test.ok("organisation delegate acme --rotate");
    test.ok_all(&["key generate new.key", "member rotate acme-clerk new.key --alone"]);
    assert_ne!(test.private("acme", "get price").code, Some(0), "the old key is dead");
    test.shell("mv new.key acme.key; cp -p acme.key client.key");
    test.assert_reads("acme", "price");
    test.put("price");
    test.down();
    test
}

/// Like [`gateway::start`], but it admits acme's new key, which the genesis lacks. It only applies the script's `edit`.
fn start_for_new_key(test: &Consortium, script: &Arc<Mutex<Script>>) -> (Process, Network) {
    let dir = test.path("node1");
    let listed = Endpoint::from(&test.genesis("").membership().nodes[0]);
    let address = free_address();
    test.write("node1/node.toml", test.read_text("node1/node.toml").replacen(&listed.address, &address, 1));
    let process = Process::node(node_command(&dir, &[]), &dir);
    let key = test.secret_key("acme.key");
    let node = Client::new(vec![Endpoint { address, ..listed }], &key, ClientSettings::default()).unwrap();
    let script = Arc::clone(script);
    let respond = Respond(move |request| pass_on(node.clone(), Arc::clone(&script), request));
    (process, false_node::start(&dir, None, &[key.public()], respond))
}

async fn pass_on(node: Client, script: Arc<Mutex<Script>>, request: Request) -> ResponseBody {
    let timeout = Duration::from_secs(30);
    let response = match request {
        Request::Submit(transaction) => node.submit(&transaction, timeout).await,
        Request::Call(request) => node.call(request, timeout).await,
        Request::Extended(request) => node.call_extended(request, None, timeout).await,
    };
    let mut response = response.unwrap();
    if let Some(edit) = &script.lock().unwrap().edit {
        edit(&mut response);
    }
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_cannot_move_a_new_key_to_another_organisation() {
    for (options, has_proofs) in [("--approvals 1", true), ("--approvals 1 --without-state-proofs", false)] {
        let test = with_a_new_key(options);
        let script = Arc::default();
        let _node = start_for_new_key(&test, &script);
        let before = test.files("shared");
        falsify(&script, ACME_CLERK, CITY_CLERK, true);
        test.assert_fails("acme", "put other --value-file value", 3, "unproven");
        assert!(test.files("shared") == before);
        if has_proofs {
            falsify(&script, ACME_CLERK, CITY_CLERK, false);
            test.put("price");
            test.assert_reads("bank", "price");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_outdated_proof_cannot_commit_a_put_for_a_replaced_recipient() {
    let test = Consortium::up();
    let script = Arc::<Mutex<Script>>::default();
    test.down();
    let _node = gateway::start(&test.path("node1"), &script);
    // The node repeats its first proof of each record.
    let proofs = RefCell::new(Vec::new());
    let is_consistent = Arc::new(AtomicBool::new(false));
    let backdates_reads = Arc::clone(&is_consistent);
    script.lock().unwrap().edit = Some(Box::new(move |response| {
        if let ResponseBody::Value { entry: Some(entry), .. } = response
            && backdates_reads.load(Ordering::SeqCst)
            && entry.key == b".reader/bank"
        {
            entry.version.height.0 = 1;
        }
        if let ResponseBody::StateProof { proof } = response {
            let question = StateProof::decode(proof).unwrap().question;
            let mut proofs = proofs.borrow_mut();
            match proofs.iter().position(|(earlier, _)| *earlier == question) {
                None => proofs.push((question, proof.clone())),
                Some(index) => proof.clone_from(&proofs[index].1),
            }
        }
    }));
    test.put("before");
    test.private("bank", "init --rotate").expect(0);
    let put = "put after --value-file value --readers bank";
    test.assert_fails("acme", &format!("{put} --timeout 5s"), 5, "unproven");
    is_consistent.store(true, Ordering::SeqCst);
    test.assert_fails("acme", put, 6, "conflict");
    assert_eq!(test.files("shared").len(), 2, "the replaced key opens no new file");
    test.run("get after --namespace deals").expect(4);
}
