//! A witness that lies or stalls, and a node that has not executed what it has certified.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quipu_client::protocol::{ResponseBody, Unavailable};
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_client::transport::tls::TlsIdentity;
use quipu_client::witness::protocol::{ALPN, MAX_FRAME_BYTES, Request, Response, WitnessHead};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};

use super::*;
use crate::lying_node::gateway;

/// The response to each request, or `None` to leave it unanswered on a live connection.
type Lie = Box<dyn Fn(Request) -> Option<Response> + Send>;

/// Serves `lie` with the key and the address of the stopped `witness1`. It needs a tokio runtime.
fn start_liar(net: &Network, lie: &Arc<Mutex<Lie>>) {
    let key = net.secret_key("witness1/data/witness.key");
    let address = net.read_text("witness1/address").parse().unwrap();
    let tls = TlsIdentity::new(&key).unwrap().server(&[ALPN]).unwrap();
    let endpoint = quinn::Endpoint::server(quinn::ServerConfig::with_crypto(Arc::new(tls)), address).unwrap();
    let lie = Arc::clone(lie);
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            tokio::spawn(serve(incoming, Arc::clone(&lie)));
        }
    });
}

async fn serve(incoming: quinn::Incoming, lie: Arc<Mutex<Lie>>) -> Option<()> {
    let connection = incoming.await.ok()?;
    loop {
        let (mut send, receive) = connection.accept_bi().await.ok()?;
        let request = FrameReader::new(receive, MAX_FRAME_BYTES).next_value().await.ok()??;
        let response = lie.lock().unwrap()(request);
        match response {
            Some(response) => send.write_chunk(framed(&response)).await.ok()?,
            None => drop(connection.closed().await),
        }
    }
}

#[test]
fn one_lying_or_silent_witness_hinders_no_other() {
    let net = &Network::created(1);
    let runtime = quipu_client::transport::runtime().unwrap();
    let _context = runtime.enter();
    net.ok(&format!("network up --detach --engine {}", quipu_testkit::engine("paxos")));
    start_witnesses(net, 4);
    net.ok("network stop feeder");
    net.ok("network stop witness1");
    let lie = Arc::new(Mutex::<Lie>::new(Box::new(|_| None)));
    start_liar(net, &lie);
    let genesis = net.genesis("");
    let network = genesis.network_id();
    let head = move |height, hash| Response::Head(WitnessHead { network, height, hash });
    let the_others_cosign = |id: &str| {
        let witnessed = receipt(net, id, "receipt");
        let highest = net.ok(&format!("witness get {POLICY} --out highest --timeout 60s"));
        assert_eq!(signers(&highest), ["witness2", "witness3", "witness4"]);
        assert!(number(&highest["height"]) >= number(&witnessed["height"]));
        highest
    };

    let conflict = Response::Conflict { hash: Hash::ZERO };
    let signature = quipu_crypto::key::SecretKey::generate().unwrap().sign(&Hash::ZERO);
    let forged = Response::Cosigned { time: TimeMs(0), signature };
    let lies = [
        (head(Height::MAX, Hash::ZERO), conflict.clone(), 3, "fork"),
        (head(Height(1), Hash::ZERO), conflict, 3, "fork"),
        (head(Height::MAX, Hash::ZERO), forged.clone(), 5, "unreachable"),
        (head(Height::ZERO, genesis.block().hash()), forged.clone(), 5, "behind"),
        (Response::Invalid("\u{1b}[2J".to_owned()), forged, 3, "refused"),
    ];
    for (head, cosign, exit, state) in lies.into_iter().step_by(quipu_testkit::by_tier(3, 1)) {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        *lie.lock().unwrap() = Box::new(move |request| {
            counter.fetch_add(1, Ordering::Relaxed);
            Some(if matches!(request, Request::Cosign { .. }) { cosign.clone() } else { head.clone() })
        });
        let id = put(net);
        let message = net.run(&format!("witness feed {POLICY} --once")).fails(exit, state);
        assert!(message.starts_with("witness1: ") && !message.contains('\u{1b}'), "{message}");
        assert!(requests.load(Ordering::Relaxed) < 10);
        the_others_cosign(&id);
    }

    // A witness that is left behind on another branch has no block at the cosigned height.
    *lie.lock().unwrap() = Box::new(move |request| match request {
        Request::Cosign { .. } => Some(Response::Behind { height: Height::ZERO }),
        _ => Some(head(Height(1), Hash::ZERO)),
    });
    wait_for("the conflict is reported", || {
        let highest = net.ok(&format!("witness get {POLICY} --out highest"));
        let conflict = highest["conflicts"][0].as_str().unwrap_or_default();
        let is_reported = conflict.starts_with("witness1 has another block 1 than witness2");
        (is_reported && highest["heads"][0]["height"] == "1").then_some(()).ok_or_else(|| highest.to_string())
    });

    let id = put(net);
    net.run(&format!("witness feed {POLICY} --once"));
    wait_for("a receipt reports the conflict", || {
        let conflicts =
            net.ok(&format!("receipt get {id} {POLICY} --out forked --timeout 60s"))["conflicts"].to_string();
        conflicts.contains("witness1 has another block 1 than witness2").then_some(()).ok_or(conflicts)
    });

    *lie.lock().unwrap() = Box::new(|_| None);
    net.ok("network start feeder");
    wait_for_gauge(net, "witness_up", "witness2", |up| up == 1);
    let highest = the_others_cosign(&put(net));
    assert_eq!(highest["heads"][3]["name"], "witness4");
    assert!(highest["heads"][0]["height"].is_null() && highest["heads"][0]["error"].is_string());
    wait_for_gauge(net, "lag_seconds", "witness1", |lag| lag > 0);
    let log = net.read_text("feeder/feeder.log");
    let (_, last_run) = log.rsplit_once("feeding 4").unwrap();
    assert!(!last_run.contains("witness1"), "its first request is still pending: {log}");
}

#[test]
fn the_feeder_sends_only_what_its_node_has_executed() {
    quipu_testkit::needs_quiet("the node's false height would soon pass the feeder's target");
    let net = &Network::created(1);
    let runtime = quipu_client::transport::runtime().unwrap();
    let _context = runtime.enter();
    start_witnesses(net, 1);
    net.ok("network stop feeder");
    net.ok("network stop node1");
    let script = Arc::default();
    let _node = gateway::start(&net.path("node1"), &script);
    let held = || net.ok(&format!("witness get {POLICY} --out highest"))["height"].clone();
    let before = held();
    let id = put(net);
    script.lock().unwrap().edit = Some(Box::new(|response| {
        if let ResponseBody::Status(status) = response {
            status.executed.height = status.certified.previous().unwrap();
        }
    }));
    let feed = format!("witness feed {POLICY} --once");
    wait_for("the feeder has waited for the execution", || {
        let (_, message) = net.run(&format!("{feed} --timeout 500ms")).expect(5).error();
        message.contains("has not executed block").then_some(()).ok_or(message)
    });
    assert_eq!(held(), before);
    script.lock().unwrap().edit = None;
    assert_eq!(net.ok(&feed)["state"], "current");
    receipt(net, &id, "receipt");

    // A node that is cut off or stuck still reports its status and its old headers.
    script.lock().unwrap().edit = Some(Box::new(|response| {
        if let ResponseBody::Value { .. } = response {
            *response = ResponseBody::Unavailable(Unavailable::NoLeader);
        }
    }));
    wait_for("the feeder has noticed it", || {
        let message = net.run(&format!("{feed} --timeout 300ms")).expect(5).error().1;
        message.contains("may lack newer ones").then_some(()).ok_or(message)
    });

    // A node without a leader may be cut off, so a witness that has all of its blocks still counts as lagging.
    script.lock().unwrap().edit = Some(Box::new(|response| {
        if let ResponseBody::Status(status) = response {
            status.leader = None;
        }
    }));
    net.ok("network start feeder");
    wait_for_gauge(net, "lag_seconds", "witness1", |lag| lag > 1);
    script.lock().unwrap().edit = None;
    wait_for_gauge(net, "lag_seconds", "witness1", |lag| lag == 0);
}
