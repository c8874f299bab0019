//! The gateway's access log. The node's tests cover the file's failures, because both programs have the same writer.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use quipu_testkit::{Process, http, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::gateway::Gateway;
use crate::run::network::Network;
use crate::run::words;

fn last_line(text: &str) -> Value {
    serde_json::from_str(text.lines().next_back().unwrap()).unwrap()
}

#[test]
fn it_logs_callers_and_plain_keys_of_shards_and_refuses_requests_that_it_cannot_log() {
    let network = Network::sharded(2);
    let log = network.path("access.log");
    let options = ["--access-log", log.to_str().unwrap(), "--max-body-bytes", "1024"];
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &options);
    let text = || fs::read_to_string(&log).unwrap();
    let last = |fields: &[&str]| Value::from_iter(fields.iter().map(|field| last_line(&text())[*field].clone()));

    let body =
        json!({"operations": [{"op": "put", "namespace": "default", "key": "a", "value": "hunter2"}]}).to_string();
    let written = gateway.send("POST", "/v1/apply", &[("Idempotency-Key", "hunter2")], body.as_bytes()).expect(200);
    let keys = json!([{"namespace": "default", "key": "a"}]);
    assert_eq!(last(&["caller", "keys", "target"]), json!(["development", keys, {"id": written["id"]}]));
    let target = json!({"namespace": "default", "key": "a"});
    gateway.send("GET", "/v1/state/default/a", &[("X-Forwarded-For", "192.0.2.7")], b"").expect(200);
    assert_eq!(last(&["member", "target", "forwarded_for"]), json!(["client", target, null]));
    gateway.send("GET", "/v1/state/default/a?access_token=hunter2", &[("Authorization", "Bearer hunter2")], b"");
    assert_eq!(last(&["caller", "target", "status"]), json!([null, target, 401]));
    gateway.send("PUT", "/v1/state/default/a", &[], &[b' '; 2000]);
    assert_eq!(last(&["caller", "status"]), json!(["development", 413]));
    assert!(!text().contains("hunter2") && !text().contains(&gateway.token), "{}", text());

    fs::rename(&log, network.path("access.log.1")).unwrap();
    fs::create_dir(&log).unwrap();
    gateway.process.signal(Signal::HUP);
    gateway.process.wait_for_log("cannot write the access log");
    gateway.send("PUT", "/v1/state/default/a", &[], b"").refused(503, "unavailable");
    assert_eq!(["/livez", "/readyz"].map(|path| gateway.get(path).status), [200, 503]);
    assert_eq!(gateway.get("/metrics").metric::<u8>("quipu_gateway_access_log_failing"), 1);
    fs::remove_dir(&log).unwrap();
    wait_until("the gateway serves again", || gateway.get("/v1/state/default/a").status == 200);
    assert_eq!(last(&["status"]), json!([200]));
}

#[test]
fn it_logs_to_standard_output_and_does_not_start_with_an_unusable_path() {
    let network = Network::created(1);
    let output = network.run("gateway --dir gateway --listen 127.0.0.1:0 --access-log missing/log").expect(2);
    assert!(output.err.contains("--access-log missing/log"), "{}", output.err);

    // A socket, as under systemd, cannot be opened by its path.
    let (stdout, socket) = UnixStream::pair().unwrap();
    stdout.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let mut command = network.plain(&words("gateway --dir gateway --listen 127.0.0.1:0 --access-log /dev/stdout"));
    let _gateway = Process::adopt(command.stdout(OwnedFd::from(socket)).spawn().unwrap());
    drop(command);
    let mut lines = BufReader::new(stdout).lines().map(Result::unwrap);
    let started = lines.next().unwrap();
    http::get(started.strip_prefix("listening on ").unwrap(), "/openapi.json").expect(200);
    assert_eq!(last_line(&lines.next().unwrap())["operation"], "GET /openapi.json");
}
