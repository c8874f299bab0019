//! A network of one voter, behind relays that count what its clients send and receive.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::ops::Deref;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

use crate::run::founding::Founding;
use crate::site::Site;
use crate::site::link::{INITIAL_MTU, Links, Quality};
use crate::slow_links::init_behind;

/// The traffic of some clients. The requests inside a QUIC connection are encrypted, and count only as bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) sent: usize,
    pub(super) received: usize,
    pub(super) http_requests: usize,
}

pub(super) struct Counted {
    site: Site,
    links: Links,
    voter: String,
    /// The voter's address that bypasses the relays.
    direct: String,
    /// The URL of the relay in front of its HTTP API.
    pub(super) url: String,
    http: Arc<Mutex<Cost>>,
}

impl Deref for Counted {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

impl Counted {
    pub(super) fn start() -> Self {
        Self::start_behind(0)
    }

    /// The link to the first voter's address has this round trip.
    pub(super) fn start_behind(round_trip_ms: u64) -> Self {
        let empty = String::new;
        let http = Arc::default();
        let mut network =
            Self { site: Site::new(), links: Links::new(), voter: empty(), direct: empty(), url: empty(), http };
        network.init("a", round_trip_ms);
        Founding::new(network.dir())
            .organisation("one", "administrator.key", "client=client.key", &["a".to_owned()])
            .sign("--name aged --namespace default=role:writer --max-lifetime 30s");
        network.site.start_all();
        network.put("first");
        network
    }

    fn init(&mut self, name: &str, round_trip_ms: u64) {
        self.direct = init_behind(&mut self.site, &self.links, name, link(round_trip_ms));
        self.url = relay_http(self.direct.clone(), Arc::clone(&self.http));
        self.voter = name.to_owned();
    }

    /// Replaces the voter with a new node, which prunes all but its last `keep_blocks`.
    pub(super) fn replace_voter(&mut self, name: &str, keep_blocks: usize) {
        let old = self.voter.clone();
        let old_contact = self.direct_contact();
        self.init(name, 0);
        self.configure(name, |config| {
            let config = config.replace("keep_blocks = 0", &format!("keep_blocks = {keep_blocks}"));
            format!("contacts = [{old_contact:?}]\n{config}")
        });
        self.ok(&format!("node add {name}/node.pub.toml"));
        self.site.start(name);
        self.ok(&format!("node promote {name} --timeout 2min"));
        let public = quipu_genesis::NodeFile::read(&self.path(&format!("{name}/node.pub.toml"))).unwrap();
        self.site.variables = vec![("QUIPU_CONTACTS", format!("{}@{}", public.key, public.address))];
        self.ok(&format!("node remove {old} --timeout 2min"));
        self.site.kill(&old);
    }

    pub(super) fn direct_contact(&self) -> String {
        format!("{}@{}", self.key(&self.voter), self.direct)
    }

    /// The option with which a command bypasses the relay.
    pub(super) fn bypass(&self) -> String {
        format!("--contact {}", self.direct_contact())
    }

    /// The option with which a command takes a link with this round trip. That traffic is counted too.
    pub(super) fn contact_over(&self, round_trip_ms: u64) -> String {
        format!("--contact {}@{}", self.key(&self.voter), self.links.to(&self.direct, link(round_trip_ms)))
    }

    pub(super) fn cost(&self, work: impl FnOnce()) -> Cost {
        *self.http.lock() = Cost::default();
        let [sent_before, received_before] = self.links.traffic(&self.direct);
        work();
        let [sent, received] = self.links.traffic(&self.direct);
        let http = *self.http.lock();
        Cost { sent: http.sent + sent - sent_before, received: http.received + received - received_before, ..http }
    }
}

/// A link that no MTU probe passes. How many of those QUIC sends depends on how long a connection lasts.
fn link(round_trip_ms: u64) -> Quality {
    Quality { mtu: INITIAL_MTU, ..Quality::lossless(round_trip_ms, 1_000_000_000) }
}

/// Returns the URL of a relay that adds its traffic to `cost`.
fn relay_http(node: String, cost: Arc<Mutex<Cost>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let node = TcpStream::connect(&node).unwrap();
            copy(&client, &node, Arc::clone(&cost), |cost, bytes| {
                cost.sent += bytes.len();
                cost.http_requests += String::from_utf8_lossy(bytes).matches(" HTTP/1.1\r\n").count();
            });
            copy(&node, &client, Arc::clone(&cost), |cost, bytes| cost.received += bytes.len());
        }
    });
    url
}

fn copy(from: &TcpStream, to: &TcpStream, cost: Arc<Mutex<Cost>>, count: fn(&mut Cost, &[u8])) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            count(&mut cost.lock(), &buffer[..length]);
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _closed = to.shutdown(Shutdown::Write);
    });
}
