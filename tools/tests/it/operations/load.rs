//! The steady load: puts through a client, puts and payments through two gateways, a watch and a mirror. At the end it
//! checks that no acknowledged write was lost or doubled.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use quipu_testkit::http::Connection;
use quipu_testkit::{Process, wait_for, wait_until};
use serde_json::{Value, json};

use super::consortium::{ANCHOR, APPROVE, Consortium};
use crate::gateway::Gateway;
use crate::gateway::once::{Caller, puts};
use crate::load::{connect, put};
use crate::run::bursts::Bursts;
use crate::run::{Rows as _, number, text};

/// The pause between the writes of one writer, which leaves most of the machine to the operations.
const PAUSE: Duration = Duration::from_millis(1_000);

#[derive(Default)]
struct Progress {
    is_stopped: AtomicBool,
    /// The keys whose puts were acknowledged.
    keys: Mutex<Vec<String>>,
    client_puts: AtomicUsize,
    payments: AtomicUsize,
    /// Ends the writers' pauses.
    hurry: (Mutex<()>, Condvar),
}

impl Progress {
    fn pause(&self) {
        self.hurry.1.wait_for(&mut self.hurry.0.lock(), PAUSE);
    }
}

pub(super) struct Load {
    progress: Arc<Progress>,
    writers: Vec<JoinHandle<()>>,
    bursts: Option<Bursts>,
    gateways: [Gateway; 2],
    watch: Process,
    mirror: Process,
}

impl Drop for Load {
    fn drop(&mut self) {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Load {
    pub(super) fn start(network: &Consortium) -> Self {
        network.ok(&format!("namespace add markers --writers member:acme {APPROVE}"));
        network.ok(&format!("namespace add cash --policy assets --writers everyone {APPROVE}"));
        for command in ["define EUR --decimals 0", "open acme/savings --asset EUR"] {
            network.ok(&format!("asset {command} --namespace cash --key acme.key"));
        }
        let line =
            "gateway token add shop --config gateway.toml --key acme.key --namespace default,cash --access write";
        let token = text(&network.ok(line)["token"]);
        let gateways = ["gateway1", "gateway2"].map(|name| {
            let mut command = network.command("gateway --config gateway.toml --idempotency-namespace markers");
            command.env_remove("QUIPU_KEY");
            Gateway { token: token.clone(), ..Gateway::spawn(command, &network.path(name)) }
        });
        let mut watch = network.command("watch --from 1 --timeout 10min");
        watch.stdout(File::create(network.path("watched")).unwrap());
        let mirror = Process::spawn(network.command("mirror mirror.db --follow"), &network.path("mirror.log"));

        let progress = Arc::<Progress>::default();
        let callers = gateways.each_ref().map(Caller::of);
        let files = [network.path("genesis.toml"), network.path("city.key")];
        let bursts = Some(Bursts::start(&files[0], &files[1]));
        let [of_client, of_gateways] = [(); 2].map(|()| Arc::clone(&progress));
        let writers = vec![
            thread::spawn(move || write_through_client(&files, &of_client)),
            thread::spawn(move || write_through_gateways(&callers, &of_gateways)),
        ];
        Self { progress, writers, bursts, gateways, watch: Process::adopt(watch.spawn().unwrap()), mirror }
    }

    pub(super) fn kill_gateway(&mut self, index: usize) {
        self.gateways[index].kill();
        self.gateways[index].restart();
    }

    /// Waits until the client and the gateways have each had another write acknowledged.
    pub(super) fn wait_for_progress(&self) {
        let counters = [&self.progress.client_puts, &self.progress.payments];
        let before = counters.map(|counter| counter.load(Ordering::Relaxed));
        self.progress.hurry.1.notify_all();
        for ((what, counter), before) in ["the client puts", "the gateways pay"].into_iter().zip(counters).zip(before) {
            wait_until(what, || {
                assert!(!self.writers.iter().any(JoinHandle::is_finished), "a writer has failed");
                counter.load(Ordering::Relaxed) > before
            });
        }
        self.watch.assert_running();
        self.mirror.assert_running();
    }

    /// Ends the load, and checks what it has written. Returns the number of acknowledged writes.
    pub(super) fn finish(&mut self, network: &Consortium) -> usize {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        self.writers.drain(..).for_each(|writer| writer.join().unwrap());
        self.bursts.take().unwrap().finish();
        let height = number(&network.ok("tx put last yes --wait certified --timeout 60s")["height"]);

        let payments = self.progress.payments.load(Ordering::Relaxed);
        let balance = network.ok("asset balance acme/savings --asset EUR --namespace cash");
        assert_eq!(balance["available"], payments.to_string());

        let watched = watched_puts(network, height);
        let state = scan(network, height);
        let keys = self.progress.keys.lock();
        for key in keys.iter() {
            assert!(state.contains_key(key) && watched.contains_key(key), "{key} is lost");
        }
        let doubled = Vec::from_iter(watched.iter().filter(|(key, count)| key.contains('/') && **count > 1));
        assert_eq!(doubled, []);
        assert!(watched.keys().eq(state.keys()) && !state.contains_key("by-stranger"));
        let of_gateways = Vec::from_iter(keys.iter().filter(|key| key.starts_with("gateway/")).cloned());
        assert_eq!(events_of_gateways(network, of_gateways.len()), of_gateways);
        assert_eq!(mirrored(network, height), state);
        keys.len() + payments
    }
}

fn write_through_client([genesis, key]: &[std::path::PathBuf; 2], progress: &Progress) {
    quipu_client::transport::runtime().unwrap().block_on(async {
        let (client, writer) = connect(genesis, key);
        for number in (0..).take_while(|_| !progress.is_stopped.load(Ordering::Relaxed)) {
            let key = format!("client/{number}");
            match writer.apply(&[put("default", &key)]).await {
                Ok(_) => {
                    progress.keys.lock().push(key);
                    progress.client_puts.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => println!("{key} is not acknowledged: {error}"),
            }
            progress.pause();
        }
        client.close().await;
    });
}

/// Sends each put and each payment to one gateway and then, as after a lost answer, to the other.
fn write_through_gateways(callers: &[Caller; 2], progress: &Progress) {
    let payment = json!({"namespace": "cash", "asset": "EUR", "to": "acme/savings", "amount": "1"});
    for number in (0..).take_while(|_| !progress.is_stopped.load(Ordering::Relaxed)) {
        let key = format!("gateway/{number}");
        for (name, request) in [("put", puts(&[&key])), ("pay", ("/v1/payments", payment.clone()))] {
            for index in [number % 2, (number + 1) % 2] {
                callers[index].send(&format!("{name}-{number}"), &request).expect(200);
            }
        }
        progress.keys.lock().push(key);
        progress.payments.fetch_add(1, Ordering::Relaxed);
        progress.pause();
    }
}

/// Checks that the watch has printed each block up to `height` once. Returns how often each key of the default namespace
/// was put there.
fn watched_puts(network: &Consortium, height: u64) -> BTreeMap<String, usize> {
    let lines = wait_for("the watch has seen the last block", || {
        let lines = network.read_text("watched");
        let count = lines.matches('\n').count();
        if count as u64 >= height { Ok(lines) } else { Err(count) }
    });
    let mut puts = BTreeMap::new();
    for (expected, line) in (1..=height).zip(lines.lines()) {
        let block: Value = serde_json::from_str(line).unwrap();
        assert_eq!(number(&block["height"]), expected);
        let applied = block["transaction_details"].rows().iter().filter(|it| it["status"] == "applied");
        let operations = applied.flat_map(|transaction| transaction["operations"].rows());
        for operation in operations.filter(|it| it["namespace"] == "default" && it["kind"] == "put") {
            *puts.entry(text(&operation["key"])).or_default() += 1;
        }
    }
    puts
}

/// The keys of the first `count` puts in the event stream of the gateways' member, whose key has been rotated.
fn events_of_gateways(network: &Consortium, count: usize) -> Vec<String> {
    let path = "/v1/events?from=1&member=acme&namespace=default&status=applied&only=transactions";
    let mut stream = Connection::open(network.public_file(ANCHOR).address).unwrap().subscribe(path, &[]);
    // A quiet stream has an event without a name every 15 seconds.
    let deadline = Instant::now() + Duration::from_secs(120);
    let events = std::iter::repeat_with(|| stream.event().unwrap()).take_while(|_| Instant::now() < deadline);
    let puts = events.filter(|event| event.name == "transaction").take(count);
    puts.map(|event| text(&event.data["operations"][0]["key"])).collect()
}

/// The default namespace after the block at `height`, which is the last one that writes to it.
fn scan(network: &Consortium, height: u64) -> BTreeMap<String, String> {
    let mut state = BTreeMap::<String, String>::new();
    loop {
        let after = state.keys().next_back().map(|key| format!(" --after {key}")).unwrap_or_default();
        let page = network.ok(&format!("scan --limit 1000{after}"));
        assert!(number(&page["height"]) >= height);
        state.extend(page["entries"].rows().iter().map(|entry| (text(&entry["key"]), text(&entry["value"]))));
        if page["next"].is_null() {
            return state;
        }
    }
}

fn mirrored(network: &Consortium, height: u64) -> BTreeMap<String, String> {
    let database = rusqlite::Connection::open(network.path("mirror.db")).unwrap();
    wait_for("the mirror has the last block", || {
        match database.query_row("SELECT height FROM quipu_mirror", [], |row| row.get::<_, i64>(0)) {
            Ok(mirrored) if mirrored.unsigned_abs() >= height => Ok(()),
            other => Err(other),
        }
    });
    let mut query = database.prepare("SELECT key_text, value_text FROM state WHERE namespace = 'default'").unwrap();
    query.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap().map(Result::unwrap).collect()
}
