//! Several gateways with `--idempotency-namespace` give a request one outcome.

use std::fs;

use quipu_testkit::files::paths;

use super::*;
use crate::load::keep_busy;
use crate::provenance::prune_below;
use crate::run::words;
use crate::site::surroundings;

const OPTION: &str = "--idempotency-namespace markers";

fn start_two(network: &Network, options: &str) -> [(Gateway, Caller); 2] {
    network.ok("namespace add markers --writers member:client");
    let options = format!("{OPTION} {options}");
    ["gateway", "second"].map(|name| start(network, name, &words(options.trim())))
}

fn apply(operations: Value) -> Request {
    ("/v1/apply", Value::from_iter([("operations", operations)]))
}

/// Creates `key`, which only the first execution can do.
fn create(key: &str) -> Request {
    apply(json!([{"op": "require", "key": key, "absent": true}, {"op": "put", "key": key, "value": "v"}]))
}

/// Sends a request to both gateways at once. Their answers must agree.
fn send_to_both(callers: [&Caller; 2], key: &str, request: &Request, status: u16) -> Value {
    let [one, two] = thread::scope(|scope| {
        let threads = callers.map(|caller| scope.spawn(move || caller.send(key, request).expect(status)));
        threads.map(|thread| thread.join().unwrap())
    });
    assert_eq!(one, two, "{key}");
    one
}

#[test]
fn two_gateways_give_a_request_one_outcome() {
    let network = bank(1);
    let [(gateway, one), (second, two)] = start_two(&network, "");
    // The second gateway needs a proof of the first one's marker.
    let _writer = keep_busy(network.dir(), "default");
    for (key, request) in [("put", puts(&["a"])), ("create", create("b")), ("pay", payment(5))] {
        send_to_both([&one, &two], key, &request, 200);
    }
    assert_eq!((versions(&network, "a"), savings(&network).as_str()), (1, "5"));

    // A refusal holds although its cause is gone.
    let refusal = one.send("refused", &create("a")).expect(422);
    assert_eq!(refusal["failed_operation"], "0");
    one.send("delete", &apply(json!([{"op": "delete", "key": "a"}]))).expect(200);
    let again = two.send("refused", &create("a"));
    assert_eq!((again.expect(422), again.header("idempotent-replayed")), (refusal, Some("true")));

    // Another request with the key does not take it from the first.
    let first = one.send("reused", &puts(&["c"])).expect(200);
    let signed = signatures(&second);
    let reused = two.send("reused", &puts(&["d"])).expect(422);
    assert_eq!(reused["first_outcome"]["id"], first["id"]);
    assert_eq!(two.send("reused", &puts(&["c"])).expect(200), first);
    assert_eq!(signatures(&second), signed, "a repeat would leave its values in the chain");

    // A payment's own id still works under a new key.
    let mut invoice = payment(1);
    invoice.1["id"] = json!("invoice");
    let paid = one.send("attempt-1", &invoice).expect(200);
    let again = send_to_both([&one, &two], "attempt-2", &invoice, 200);
    assert_eq!((&again["id"], &again["already"]), (&paid["id"], &json!(true)));

    let forged = json!([{"op": "put", "namespace": "markers", "key": ".idempotency/00", "value": "v"}]);
    one.send("forged", &apply(forged)).refused(403, "forbidden");

    // The marker does not hide a transaction from the caller that made it.
    let limited = add_token(&network, &gateway, "client.key", "default");
    let id = text(&limited.send("k", &puts(&["e"])).expect(200)["id"]);
    let get = |path: String| gateway.send("GET", &path, &[("Authorization", &limited.1)], b"");
    let seen = get(format!("/v1/transactions/{id}")).expect(200);
    assert_eq!((&seen["redacted"], seen["operations"].rows().len()), (&Value::Null, 1));
    wait_until("the receipt is served", || get(format!("/v1/transactions/{id}/receipt")).status == 200);

    // This is what the loser of a race between two gateways sends. Its failure must not point at the hidden marker.
    let marker = network.ok("scan --namespace markers")["entries"][0]["key"].clone();
    let lost = json!([
        {"op": "put", "key": "f", "value": "v"},
        {"op": "require", "namespace": "markers", "key": marker, "absent": true},
    ]);
    let (_plain, plain) = start(&network, "plain", &[]);
    let lost = plain.send("lost", &apply(lost)).expect(422);
    assert_eq!(lost["failed_operation"], "1");
    let seen = get(format!("/v1/transactions/{}", text(&lost["id"]))).expect(200);
    assert_eq!((&seen["failed_operation"], seen["operations"].rows().len()), (&Value::Null, 1));
}

#[test]
fn only_the_markers_of_own_members_count_also_on_paxos_after_a_rotation_and_pruning() {
    let network = Network::created(1);
    network.ok_all(&[
        &format!("network up --detach --engine {}", quipu_testkit::engine("paxos")),
        "key generate other.key",
        "key generate new.key",
    ]);
    network.ok("member add other other.key --role writer");
    network.ok("namespace add markers --writers member:client");
    let variables = surroundings(network.dir());
    let open = |name| {
        let mut command = network.plain(&words(&format!("gateway --retention 30d {OPTION}")));
        command.envs(variables.clone());
        let gateway = Gateway::spawn(command, &network.path(name));
        let caller = Caller::of(&gateway);
        (gateway, caller)
    };
    let (gateway, caller) = open("gateway");
    caller.send("planted", &puts(&["a"])).expect(200);
    let marker = network.ok("scan --namespace markers")["entries"][0].clone();
    let first = caller.send("own", &puts(&["b"])).expect(200);
    drop(gateway);

    let key = text(&marker["key"]);
    let value = text(&marker["value"]);
    network.ok("namespace set-writers markers --writers everyone");
    network.ok(&format!("tx put {key} {value} --namespace markers --key other.key"));
    network.ok_all(&["namespace set-writers markers --writers member:client", "member rotate client new.key"]);
    fs::rename(network.path("new.key"), network.path("client.key")).unwrap();
    let check = |name| {
        let (gateway, caller) = open(name);
        let own = caller.send("own", &puts(&["b"])).expect(200);
        assert_eq!(own["height"], first["height"]);
        let planted = caller.try_once("planted", &puts(&["a"])).unwrap().expect(503);
        assert!(text(&planted["detail"]).contains(&key), "{planted}");
        wait_until("the log names the member", || gateway.log().contains("\"other\""));
        own["id"].clone()
    };
    assert_eq!(check("second"), first["id"]);
    let last = network.ok("tx put last v --wait certified");
    prune_below(&network, text(&last["height"]).parse().unwrap());
    assert_eq!(check("third"), Value::Null);
}

#[test]
fn the_rotation_or_loss_of_one_key_stops_no_other_caller_and_a_next_key_takes_over() {
    let network = Network::up(1);
    network.ok_all(&["key generate other.key", "member add other other.key --role writer"]);
    network.ok("namespace add markers --writers member:client,member:other");
    fs::create_dir(network.path("gateway")).unwrap();
    let line = "gateway token add other --dir gateway --key other.key --access write --namespace default";
    let token = text(&network.ok(line)["token"]);
    let (mut gateway, client) = start(&network, "gateway", &words(OPTION));
    let other = Caller(gateway.address, format!("Bearer {token}"));
    let number = AtomicUsize::new(0);
    let put = |caller: &Caller| {
        let key = number.fetch_add(1, Ordering::Relaxed).to_string();
        caller.try_once(&key, &puts(&["a"])).unwrap().status
    };
    // The gateway checks the namespace every second.
    let stays_served = |caller: &Caller| {
        let since = std::time::Instant::now();
        while since.elapsed().as_millis() < 2500 {
            assert_eq!(put(caller), 200);
        }
    };

    for _ in 0..2 {
        network.ok("key generate other.key.next");
        assert_eq!(put(&other), 200);
        network.ok("member rotate other other.key.next");
        assert_eq!(put(&other), 200);
        gateway.restart();
        assert_eq!((put(&other), put(&client)), (200, 200));
        fs::rename(network.path("other.key.next"), network.path("other.key")).unwrap();
        assert_eq!(put(&other), 200);
    }

    network.ok_all(&["key generate late.key", "member rotate other late.key"]);
    stays_served(&client);
    assert_eq!(put(&other), 403);
    gateway.restart();
    assert_eq!(put(&client), 200);
    assert!(!gateway.log().contains("has no member's key"), "a former key makes no room for a stranger");

    // The file is replaced before the rotation.
    network.ok("key generate early.key");
    fs::rename(network.path("early.key"), network.path("other.key")).unwrap();
    gateway.restart();
    assert_eq!(put(&client), 200);
    wait_until("the log names the file", || gateway.log().contains("has no member's key"));
    network.ok("member rotate other other.key");
    stays_served(&other);
    fs::remove_file(network.path("other.key")).unwrap();
    stays_served(&client);
    assert_eq!(gateway.get("/readyz").status, 200);

    // A key file that has been identified makes no room for a stranger.
    network.ok_all(&["key generate third.key", "member add third third.key"]);
    network.ok("namespace set-writers markers --writers member:client,member:other,member:third");
    wait_until("the stranger is noticed", || put(&client) == 503);
}

#[test]
fn a_key_from_an_edit_pays_and_the_markers_of_all_its_members_keys_count() {
    let network = bank(1);
    network.ok("organisation delegate development --rotate");
    network.ok("namespace add markers --writers member:client");
    let rotate = || {
        network.ok_all(&["key generate new.key", "member rotate client new.key --alone"]);
        fs::rename(network.path("new.key"), network.path("client.key")).unwrap();
    };
    let (_gateway, caller) = start(&network, "gateway", &words(OPTION));
    let listed = caller.send("listed", &payment(1)).expect(200);
    rotate();
    let given = caller.send("given", &payment(2)).expect(200);
    rotate();

    // This gateway has had neither of those keys, and no membership lists its own.
    let (_second, caller) = start(&network, "second", &words(OPTION));
    assert_eq!(caller.send("listed", &payment(1)).expect(200), listed);
    assert_eq!(caller.send("given", &payment(2)).expect(200), given);
    caller.send("new", &payment(4)).expect(200);
    assert_eq!(savings(&network), "7");
}

fn count_markers(network: &Network) -> usize {
    network.ok("scan --namespace markers")["entries"].rows().len()
}

#[test]
fn markers_expire_and_need_a_namespace_that_no_other_member_may_write() {
    let network = Network::up(1);
    let refusal = || {
        let line = format!("gateway --dir refused --listen 127.0.0.1:0 {OPTION}");
        network.run_text(&line).expect(2).err
    };
    assert!(refusal().contains("quipu namespace add markers --writers member:client"));
    network.ok("parameter set max_lifetime 10s");
    let [(gateway, one), (_second, two)] = start_two(&network, "--retention 2s");
    let sent = std::time::Instant::now();
    send_to_both([&one, &two], "k", &puts(&["a"]), 200);
    wait_until("the marker is deleted", || count_markers(&network) == 0);
    assert!(sent.elapsed().as_secs() >= 10, "a repeat could still be executed");
    two.send("k", &puts(&["b"])).expect(200);

    network.ok("key generate other.key");
    network.ok("member add other other.key --role writer");
    for (writers, cause) in [("role:writer", "the member 'other'"), ("everyone", "every member")] {
        network.ok(&format!("namespace set-writers markers --writers {writers}"));
        assert!(refusal().contains(cause));
        wait_until(cause, || gateway.log().contains(cause));
        let response = one.try_once("later", &puts(&["c"])).unwrap();
        assert_eq!(response.expect(503)["code"], "markers_unavailable");
        let unready = gateway.send("GET", "/readyz", &[], b"").expect(503);
        assert!(text(&unready["detail"]).contains("namespace"));
    }
    network.ok("namespace set-writers markers --writers member:client");
    one.send("later", &puts(&["c"])).expect(200);

    // A caller's member that may not write markers does not use up its key.
    let other = add_token(&network, &gateway, "other.key", "default");
    let response = other.try_once("k", &puts(&["d"])).unwrap();
    assert_eq!(response.expect(503)["code"], "markers_unavailable");
    network.ok("namespace set-writers markers --writers member:client,member:other");
    other.send("k", &puts(&["d"])).expect(200);
}

#[test]
fn a_private_put_happens_once_and_leaves_one_file() {
    let network = Network::up(1);
    network.ok("private init --namespace deals --vault vault --identity our.age");
    fs::create_dir(network.path("vault")).unwrap();
    let line = "gateway token add sales --dir gateway --key client.key --namespace deals --access read";
    let token = text(&network.ok(&format!("{line} --private write"))["token"]);
    let options = "--vault vault --identity our.age --config gateway/gateway.toml";
    let [(one, _), (two, _)] = start_two(&network, options);
    let bearer = format!("Bearer {token}");
    let put = |gateway: &Gateway, value: &str| {
        let headers = [("Authorization", &*bearer), ("Idempotency-Key", "k")];
        let body = json!({"value": value}).to_string();
        gateway.send("PUT", "/v1/private/deals/price?wait=certified", &headers, body.as_bytes())
    };
    let first = put(&one, "12").expect(200);
    put(&two, "13").refused(422, "idempotency_key_reused");
    assert_eq!(put(&two, "12").expect(200), first);
    assert_eq!(paths(network.path("vault")).len(), 1);
}

#[test]
fn a_write_with_a_key_to_a_sharded_namespace_is_refused() {
    let network = Network::sharded(2);
    network.ok("namespace add markers --writers member:client");
    network.ok("namespace add local --writers everyone");
    let (_gateway, caller) = start(&network, "gateway", &words(OPTION));
    let local = apply(json!([{"op": "put", "namespace": "local", "key": "a", "value": "v"}]));
    caller.send("local", &local).expect(200);
    let refusal = caller.send("k", &puts(&["a"])).expect(400);
    assert!(text(&refusal["detail"]).contains("is sharded"));
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches random faults"]
    fn a_thousand_writes_happen_once_while_both_gateways_are_killed() {
        const COUNT: usize = 1000;
        const CALLERS: usize = 8;
        const WRITES_PER_KILL: usize = 40;
        let network = Network::up(1);
        let [(first, one), (second, two)] = start_two(&network, "");
        let next = AtomicUsize::new(0);
        let kills = AtomicUsize::new(0);
        // Each caller counts up a key of its own, so a swap that is executed again would be refused.
        let work = |caller: usize| {
            let counter = format!("counter-{caller}");
            let mut swaps = 0_usize;
            let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            for number in numbers.take_while(|number| *number < COUNT) {
                wait_until("the kills keep up", || number / WRITES_PER_KILL <= kills.load(Ordering::Relaxed));
                let mut request = puts(&["a"]);
                if number % 2 == 1 {
                    let require = match swaps {
                        0 => json!({"op": "require", "key": counter, "absent": true}),
                        _ => json!({"op": "require", "key": counter, "value": swaps.to_string()}),
                    };
                    swaps += 1;
                    request = apply(json!([require, {"op": "put", "key": counter, "value": swaps.to_string()}]));
                }
                send_to_both([&one, &two], &number.to_string(), &request, 200);
            }
            (counter, swaps)
        };
        let mut gateways = [first, second];
        let counters = thread::scope(|scope| {
            let threads = Vec::from_iter((0..CALLERS).map(|caller| scope.spawn(move || work(caller))));
            for round in 0..COUNT / WRITES_PER_KILL {
                let [offset, victims] = random::bytes().unwrap().map(usize::from);
                kills.store(round, Ordering::Relaxed);
                let due = round * WRITES_PER_KILL + CALLERS + 2 + offset % 24;
                wait_until("the kill is due", || next.load(Ordering::Relaxed) >= due);
                let victims = &mut gateways[[0..1, 1..2, 0..2][victims % 3].clone()];
                victims.iter().for_each(Gateway::kill);
                victims.iter_mut().for_each(Gateway::restart);
            }
            kills.store(usize::MAX, Ordering::Relaxed);
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
        });
        assert_eq!(versions(&network, "a"), COUNT / 2);
        for (counter, swaps) in counters.into_iter().filter(|(_, swaps)| *swaps > 0) {
            assert_eq!(versions(&network, &counter), swaps);
        }
    }
}
