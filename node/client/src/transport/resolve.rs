//! DNS look-ups for nodes and clients, with a cache of the last good answer for each name.
//!
//! Each look-up runs on a thread of its own, at most one per name, and continues if its caller times out. A slow or
//! dead resolver therefore delays only the first connection to a name. The cache is shared by the whole process,
//! because many of its clients are short-lived.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a look-up may take before the last good answer is used instead.
const FRESH_ANSWER_WAIT: Duration = Duration::from_millis(100);
/// How long glibc can take for a name by default: two tries of 5 s at each of three servers.
const LONGEST_LOOKUP: Duration = Duration::from_secs(31);
/// Maximum number of addresses cached per name.
const MAX_ADDRESSES: usize = 16;
/// Maximum number of cached names. A network has far fewer; if the limit is reached, the cache is cleared.
const MAX_NAMES: usize = 4_096;

/// The cache, keyed by `host:port`.
static NAMES: LazyLock<Mutex<HashMap<String, watch::Sender<DnsEntry>>>> = LazyLock::new(Mutex::default);

/// The cache entry of one name.
#[derive(Clone, Debug, Default)]
struct DnsEntry {
    /// The last good answer.
    addresses: Vec<SocketAddr>,
    /// Why the last look-up failed.
    error: Option<String>,
    /// When the running look-up started, if one is running.
    lookup_started: Option<Instant>,
}

/// Why a name has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsError {
    #[error("the DNS look-up of {name} failed: {reason}")]
    Failed { name: String, reason: String },
    #[error("the DNS look-up of {name} has not answered yet; check this machine's resolvers")]
    Slow { name: String },
}

/// Resolves all `host:port` names, and returns their addresses in order. If no name has a cached address, waits up to
/// `max_wait`; otherwise waits only briefly for fresh answers.
pub async fn resolve(names: &[String], max_wait: Duration) -> Result<Vec<SocketAddr>, DnsError> {
    let literal = |name: &String| name.parse::<SocketAddr>().ok();
    let entries: Vec<watch::Receiver<DnsEntry>> = names.iter().map(|name| refresh(name, literal(name))).collect();
    let has_address = entries.iter().any(|entry| !entry.borrow().addresses.is_empty());
    let wait = if has_address { FRESH_ANSWER_WAIT } else { max_wait };
    let start = Instant::now();
    let mut addresses = Vec::new();
    let mut error = None;
    for (name, mut entry) in names.iter().zip(entries) {
        // If an address is cached, count from the start of the look-up, so that an overdue one causes no further wait.
        let since = entry.borrow().lookup_started.filter(|_| has_address).unwrap_or(start);
        let deadline = since.checked_add(wait).unwrap_or(since);
        drop(timeout_at(deadline, entry.wait_for(|entry| entry.lookup_started.is_none())).await);
        let entry = entry.borrow();
        addresses.extend(entry.addresses.iter().copied());
        error = error.or_else(|| entry.error_for(name));
    }
    match error {
        Some(error) if addresses.is_empty() => Err(error),
        _ => Ok(addresses),
    }
}

/// Like [`resolve`], but waits as long as a look-up can take, unless each name has failed before.
pub async fn first_answer(names: &[String]) -> Result<Vec<SocketAddr>, DnsError> {
    let has_failed = |name: &String| matches!(pending_error(name), Some(DnsError::Failed { .. }));
    let max_wait = if names.iter().all(has_failed) { FRESH_ANSWER_WAIT } else { LONGEST_LOOKUP };
    resolve(names, max_wait).await
}

/// Why `name` has no address so far, if it was looked up and has none.
pub fn pending_error(name: &str) -> Option<DnsError> {
    let names = NAMES.lock();
    names.get(name)?.borrow().error_for(name)
}

impl DnsEntry {
    fn error_for(&self, name: &str) -> Option<DnsError> {
        let name = name.rsplit_once(':').map_or(name, |(host, _)| host).to_owned();
        self.addresses.is_empty().then(|| match self.error.clone() {
            Some(reason) => DnsError::Failed { name, reason },
            None => DnsError::Slow { name },
        })
    }

    fn on_answer(&mut self, answer: std::io::Result<Vec<SocketAddr>>) {
        self.lookup_started = None;
        match answer {
            Ok(addresses) if addresses.is_empty() => self.error = Some("it has no address".to_owned()),
            Ok(addresses) => {
                self.addresses = addresses;
                self.error = None;
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

/// Starts a look-up of `name`, unless it is a `literal` address or one is running.
fn refresh(name: &str, literal: Option<SocketAddr>) -> watch::Receiver<DnsEntry> {
    if let Some(address) = literal {
        let addresses = vec![address];
        return watch::channel(DnsEntry { addresses, ..DnsEntry::default() }).1;
    }
    let mut names = NAMES.lock();
    if names.len() >= MAX_NAMES {
        names.clear();
    }
    let entry = names.entry(name.to_owned()).or_default();
    if entry.borrow().lookup_started.is_none() {
        entry.send_modify(|entry| entry.lookup_started = Some(Instant::now()));
        let name = name.to_owned();
        let result = entry.clone();
        // Not a blocking task of the runtime: shutting the runtime down would wait for the resolver.
        let spawned = std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
            let answer = name.to_socket_addrs().map(|found| found.take(MAX_ADDRESSES).collect());
            result.send_modify(|entry| entry.on_answer(answer));
        });
        if let Err(error) = spawned {
            entry.send_modify(|entry| entry.on_answer(Err(error)));
        }
    }
    entry.subscribe()
}
