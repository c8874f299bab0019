//! The examples in `tools/clients/gateway`, behind a relay that loses answers and cuts streams.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use quipu_testkit::{Process, find_program, skip};
use serde_json::{Value, json};

use super::Gateway;
use crate::run::network::Network;
use crate::run::{said, text, words};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/gateway");

/// An example whose connections to a gateway the test accepts and relays, one at a time.
struct Example<'a> {
    program: &'a [&'a str],
    relay: TcpListener,
    gateway: Gateway,
    network: Network,
}

/// A relayed connection. Requests pass, but responses pass only if the test delivers them. Dropping it cuts it.
struct Connection {
    client: TcpStream,
    gateway: TcpStream,
}

impl Connection {
    /// Reads the gateway's response up to and including `end`.
    fn receive(&mut self, end: &str) -> String {
        let mut bytes = Vec::new();
        let mut byte = [0];
        while !bytes.ends_with(end.as_bytes()) {
            let read = self.gateway.read_exact(&mut byte);
            read.unwrap_or_else(|error| panic!("{error} before {end:?}, after {}", bytes.escape_ascii()));
            bytes.extend(byte);
        }
        String::from_utf8(bytes).unwrap()
    }

    /// Passes the response on, up to and including `end`.
    fn deliver(&mut self, end: &str) -> String {
        let part = self.receive(end);
        self.client.write_all(part.as_bytes()).unwrap();
        part
    }

    /// Passes everything else on.
    fn deliver_rest(mut self) {
        thread::spawn(move || io::copy(&mut self.gateway, &mut self.client));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _already_closed = self.client.shutdown(Shutdown::Both);
    }
}

impl Example<'_> {
    fn command(&self, url: &str, arguments: &[&str]) -> Command {
        let mut command = quipu_testkit::tool(self.program[0]);
        command.args(&self.program[1..]).args(arguments).current_dir(EXAMPLES);
        command.env("QUIPU_GATEWAY", url).env("QUIPU_TOKEN", &self.gateway.token);
        command.env("LC_ALL", "C.UTF-8").env("no_proxy", "*");
        command
    }

    fn start(&self, arguments: &[&str]) -> Process {
        let mut command = self.command(&format!("http://{}", self.relay.local_addr().unwrap()), arguments);
        command.stdout(File::create(self.network.path("printed")).unwrap());
        Process::adopt(command.spawn().unwrap())
    }

    fn printed(&self) -> String {
        self.network.read_text("printed")
    }

    fn accept(&self, process: &Process) -> Connection {
        let mut accepted = None;
        process.wait_until("the example connects", || {
            accepted = self.relay.accept().ok();
            accepted.is_some()
        });
        let client = accepted.unwrap().0;
        let gateway = TcpStream::connect(self.gateway.address).unwrap();
        gateway.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let mut from = client.try_clone().unwrap();
        let mut to = gateway.try_clone().unwrap();
        thread::spawn(move || io::copy(&mut from, &mut to));
        Connection { client, gateway }
    }

    /// Runs a write whose first answer is lost, whose second is cut short, and whose third is a proxy's error.
    fn write_despite_lost_answers(&self, arguments: &[&str]) {
        let process = self.start(arguments);
        let lost = self.accept(&process).receive("}");
        assert!(lost.starts_with("HTTP/1.1 200"), "{lost}");
        self.accept(&process).deliver("applied");
        let mut third = self.accept(&process);
        third.receive("}");
        let error = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        third.client.write_all(error).unwrap();
        self.accept(&process).deliver_rest();
        assert!(process.wait_for_exit().success());
        assert_eq!(self.printed().trim_end(), lost.split_once("\r\n\r\n").unwrap().1);
    }

    fn puts_once(&self) {
        let key = "a b//../c+d?%&é";
        let value = "@\"quoted\" \\ é\n\tline";
        self.write_despite_lost_answers(&["put", "default", key, value]);
        let history = self.network.quipu(&["history", key]).expect(0).json();
        let versions = history["entries"].as_array().unwrap();
        assert_eq!(Vec::from_iter(versions.iter().map(|entry| &entry["value"])), [value]);
    }

    fn pays_once(&self) {
        self.network.ok("namespace add cash --policy assets --writers everyone");
        self.network.ok("asset define EUR --decimals 2 --namespace cash");
        let asset = |line: &str| self.network.ok(&format!("asset {line} --asset EUR --namespace cash"));
        for line in ["open client/a", "open client/b", "issue 100 --to client/a"] {
            asset(line);
        }
        self.write_despite_lost_answers(&words("pay cash invoice-1 12.50 EUR client/a client/b"));
        assert_eq!(asset("balance client/b")["available"], "12.50");
    }

    fn stops_at_a_refusal(&self) {
        for (line, code) in [
            ("pay cash invoice-2 999 EUR client/a client/b", "insufficient_funds"),
            ("watch default no-id", "invalid_request"),
        ] {
            let error = said(&mut self.command(&self.gateway.url(), &words(line))).expect(1).err;
            assert!(error.contains("refused with 4") && error.contains(code), "{error}");
        }
    }

    /// Follows `stops_at_a_refusal`, in which `invoice-2` lacked the funds.
    fn pays_any_id_once_after_a_refusal(&self) {
        let asset = |line: &str| self.network.ok(&format!("asset {line} --asset EUR --namespace cash"));
        asset("issue 3000 --to client/a");
        for id in ["invoice-2", "März \"17\" \\n %s"] {
            for is_repeat in [false, true] {
                let arguments = ["pay", "cash", id, "999", "EUR", "client/a", "client/b"];
                let paid = said(&mut self.command(&self.gateway.url(), &arguments)).expect(0).json();
                assert_eq!(paid["already"], is_repeat);
            }
            let path = format!(
                "/v1/instructions/cash/client/%{}",
                Vec::from_iter(id.bytes().map(|byte| format!("{byte:02x}"))).join("%")
            );
            assert_eq!(self.gateway.get(&path).expect(200)["id"], id);
        }
        assert_eq!(asset("balance client/b")["available"], "2010.50");
    }

    fn resumes_a_watch(&self) {
        // Longer than the default buffers of line readers.
        let body = json!({"operations": [{"op": "put", "key": "watched", "value": "v".repeat(70_000)}]});
        let put = || self.gateway.post("/v1/apply", &body).json();
        let event_id = |put: &Value| format!("{}.{}", text(&put["height"]), text(&put["position"]));
        let process = self.start(&["watch", "default", &event_id(&put())]);
        let mut stream = self.accept(&process);
        let whole = put();
        stream.deliver(&text(&whole["id"]));
        // The end of the event, and of its HTTP chunk.
        stream.deliver("\n\n\r\n");
        process.wait_until("the first event is printed", || self.printed().ends_with('\n'));
        // The example gets the id of the next event, and a part of its data.
        let torn = put();
        stream.deliver(&text(&torn["id"]));
        drop(stream);
        let missed = put();
        self.accept(&process).deliver_rest();
        let live = put();
        process.wait_until("the last event is printed", || {
            let printed = self.printed();
            printed.contains(&text(&live["id"])) && printed.ends_with('\n')
        });
        let events = Vec::from_iter(self.printed().lines().map(|line| {
            let (id, data) = line.split_once(' ').unwrap();
            (id.to_owned(), text(&serde_json::from_str::<Value>(data).unwrap()["id"]))
        }));
        assert_eq!(events, [whole, torn, missed, live].map(|put| (event_id(&put), text(&put["id"]))));
    }
}

fn check(program: &[&str]) {
    let network = Network::up(1);
    let example = Example {
        program,
        relay: TcpListener::bind("127.0.0.1:0").unwrap(),
        gateway: Gateway::start(network.dir(), &network.path("gateway"), &[]),
        network,
    };
    example.relay.set_nonblocking(true).unwrap();
    example.puts_once();
    example.pays_once();
    example.stops_at_a_refusal();
    example.pays_any_id_once_after_a_refusal();
    example.resumes_a_watch();
}

#[test]
fn curl_retries_and_resumes() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    if find_program("curl").is_none() {
        return skip("curl is not installed");
    }
    check(&["bash", "example.sh"]);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: needs a JDK"]
    fn java_retries_and_resumes() {
        quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
        if find_program("javac").is_none() {
            return skip("no JDK is installed");
        }
        check(&["java", "Example.java"]);
    }

    #[test]
    #[ignore = "full tier: needs Go"]
    fn go_retries_and_resumes() {
        quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
        if find_program("go").is_none() {
            return skip("Go is not installed");
        }
        // Killing `go run` would leave the watch running.
        let dir = tempfile::tempdir().unwrap();
        let program = format!("{}/example", dir.path().display());
        let mut build = quipu_testkit::tool("go");
        build.args(["build", "-o", &program, "example.go"]);
        said(build.current_dir(EXAMPLES).env("GOPROXY", "off")).expect(0);
        check(&[&program]);
    }
}
