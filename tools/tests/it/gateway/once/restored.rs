//! Repeats at a gateway whose directory is an older copy, in which three writes are signed and have no outcome.

use super::*;
use crate::provenance::prune_below;
use crate::run::founding::Founding;
use crate::run::words;
use crate::site::{replace_file, surroundings};

fn requests() -> [(&'static str, Request); 3] {
    let mut failing = puts(&["missing", "b"]);
    failing.1["operations"][0] = json!({"op": "require", "key": "missing", "present": true});
    [("applied", puts(&["a"])), ("failed", failing), ("unsent", puts(&["c"]))]
}

/// Makes the copy while the node is down. Then completes two of the writes, and runs `afterwards`. Returns the
/// outcome of the applied write and that of `afterwards`, with the node stopped.
fn make_copy<T>(network: &Network, afterwards: impl Fn(&Caller) -> T) -> (Value, T) {
    let mut node = daemon::start(network.dir(), "node1");
    let (mut gateway, caller) = start(network, "gateway", &["--timeout", "3s"]);
    caller.send("first", &puts(&["first"])).expect(200);
    node.kill();
    let before = signatures(&gateway);
    let requests = requests();
    thread::scope(|scope| {
        for (key, request) in &requests {
            scope.spawn(|| caller.try_once(key, request).unwrap().expect(503));
        }
    });
    assert_eq!(signatures(&gateway), before + 3);
    gateway.kill();
    network.copy("gateway", "copy");
    node.restart();
    gateway.restart();
    caller.send("failed", &requests[1].1).expect(422);
    (caller.send("applied", &requests[0].1).expect(200), afterwards(&caller))
}

/// Starts a gateway on the copy, with the clock of the file `clock`, and repeats the three writes.
fn restore(network: &Network, first: &Value) -> (Gateway, Caller) {
    let mut command = network.plain(&words("gateway --retention 30d --timeout 3s"));
    command.envs(surroundings(network.dir()));
    let gateway = Gateway::spawn(command, &network.path("copy"));
    let caller = Caller::of(&gateway);
    let [applied, failed, unsent] = requests().map(|(key, request)| caller.send(key, &request));
    assert_eq!(&applied.expect(200), first);
    assert_eq!(failed.expect(422)["code"], "requirement_failed");
    assert_eq!((unsent.status, versions(network, "c")), (200, 1));
    (gateway, caller)
}

#[test]
fn only_a_put_that_the_copy_lacks_is_executed_again() {
    let network = bank(1);
    network.down();
    let later = |caller: &Caller| {
        caller.send("put", &puts(&["lost"])).expect(200);
        caller.send("pay", &payment(5)).expect(200)
    };
    let (first, mut paid) = make_copy(&network, later);
    let _node = daemon::start(network.dir(), "node1");
    let (_gateway, caller) = restore(&network, &first);
    paid["already"] = json!(true);
    assert_eq!((later(&caller), &*savings(&network)), (paid, "5"));
    assert_eq!(["a", "lost"].map(|key| versions(&network, key)), [1, 2]);
}

#[test]
fn writes_in_pruned_blocks_are_not_executed_again() {
    let network = bank(1);
    network.down();
    let (first, (mut paid, last)) = make_copy(&network, |caller| {
        let paid = caller.send("pay", &payment(5)).expect(200);
        (paid, network.ok("tx put last v --wait certified"))
    });
    prune_below(&network, text(&last["height"]).parse().unwrap());
    let (gateway, caller) = restore(&network, &first);
    paid["id"] = Value::Null;
    paid["already"] = json!(true);
    assert_eq!(caller.send("pay", &payment(5)).expect(200), paid);
    assert_eq!(savings(&network), "5");

    let certified = caller.try_once("applied", &("/v1/apply?wait=certified", puts(&["a"]).1));
    assert_eq!(certified.unwrap().expect(503)["code"], "outcome_unknown");
    for (route, field) in [("/v1/transactions/", "id"), ("/v1/events?from=", "height")] {
        let read = gateway.get(&format!("{route}{}", text(&first[field])));
        assert_eq!(read.expect(404)["code"], "not_known_here");
    }
}

#[test]
fn expired_writes_are_settled_without_certificates() {
    let network = Network::none();
    daemon::init(network.dir(), "node1");
    Founding::new(network.dir())
        .organisation("acme", "administrator.key", "client=client.key", &["node1".to_owned()])
        .sign("--name development --without-certificates");
    let certified = ("/v1/apply?wait=certified", puts(&["a"]).1);
    let (first, _) = make_copy(&network, |caller| caller.send("certified", &certified).expect(400));
    replace_file(&network.path("clock"), "3600");
    let mut node = daemon::node_command(network.dir(), &[]);
    node.envs(surroundings(network.dir()));
    let _node = daemon::start_with(node, network.dir(), "node1");
    restore(&network, &first);
    assert_eq!(versions(&network, "a"), 1);
}
