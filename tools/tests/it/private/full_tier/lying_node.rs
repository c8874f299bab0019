//! A node that falsifies the records of a private namespace, or proves outdated ones.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quipu_client::protocol::ResponseBody;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::proof::StateProof;

use crate::lying_node::gateway::{self, Script};
use crate::private::Consortium;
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
#[ignore = "full tier: it restarts a node"]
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

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "full tier: it restarts a node"]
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
