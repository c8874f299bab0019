//! Event streams: a subscriber receives each matching event exactly once, across reconnections.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quipu_testkit::http::{Connection, Event, get, request};

use super::Served;

/// A subscriber that goes on after the last id that it has seen.
struct Reader {
    address: SocketAddr,
    query: &'static str,
    last: String,
    line: Connection,
}

impl Reader {
    fn open(address: SocketAddr, query: &'static str) -> Self {
        let line = Self::connect(address, query, "");
        let last = String::new();
        Self { address, query, last, line }
    }

    fn connect(address: SocketAddr, query: &str, last: &str) -> Connection {
        let headers = &[("Last-Event-ID", last)][usize::from(last.is_empty())..];
        Connection::open(address).unwrap().subscribe(&format!("/v1/events?{query}"), headers)
    }

    fn next(&mut self) -> Event {
        let event = self.line.event().unwrap();
        self.last.clone_from(&event.id);
        event
    }

    /// The next one that says something.
    fn told(&mut self) -> Event {
        loop {
            let event = self.next();
            if !event.name.is_empty() {
                return event;
            }
        }
    }

    /// The line breaks.
    fn resume(&mut self) {
        self.line = Self::connect(self.address, self.query, &self.last);
    }
}

/// Submits `count` transactions while `reader` reads and reconnects again and again. Returns the ids that were
/// submitted, and those that were read.
fn follow(served: &Served, reader: &mut Reader, count: usize) -> (Vec<String>, Vec<String>) {
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut read = Vec::new();
            let mut events = 0;
            while read.len() < count {
                let event = reader.told();
                if event.name == "transaction" {
                    read.push(event.data["id"].as_str().unwrap().to_owned());
                }
                events += 1;
                if events % 7 == 0 || events % 11 == 0 {
                    reader.resume();
                }
            }
            read
        });
        let submitted = (0..count).map(|number| {
            let transaction = served.put(&format!("key{number}"), "value");
            served.submit(&transaction);
            transaction.id().to_string()
        });
        (submitted.collect(), reading.join().unwrap())
    })
}

#[test]
fn nothing_is_missed_and_nothing_comes_twice_however_often_the_line_breaks() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let served = Served::start(1, |_| {});
    let mut reader = Reader::open(served.address, "");
    // The stream has begun once it says how far it is.
    reader.next();
    let (submitted, read) = follow(&served, &mut reader, 60);
    assert_eq!(read, submitted);
    let mut late = Reader::open(served.address, "from=0&only=transactions");
    let again: Vec<_> = submitted.iter().map(|_| late.told().data["id"].as_str().unwrap().to_owned()).collect();
    assert_eq!(again, submitted, "the past is told as the present is");
    let mut blocks = Reader::open(served.address, "from=0&only=blocks");
    let newest: u64 = get(served.address, "/v1/status").expect(200)["executed"].as_str().unwrap().parse().unwrap();
    for height in 0..=newest {
        assert_eq!(blocks.told().id, height.to_string());
    }
    expect_foreign_ids_to_be_refused(served.address);
}

/// Needs a chain with at least two transactions.
fn expect_foreign_ids_to_be_refused(address: SocketAddr) {
    let query = "from=0&only=transactions";
    let mut reader = Reader::open(address, query);
    let first = reader.told();
    let second = reader.told();
    reader.last = format!("{}@{}", first.id, first.data["block"].as_str().unwrap());
    reader.resume();
    assert_eq!(reader.told().id, second.id);

    let height = first.data["height"].as_str().unwrap();
    let other_hash = "0".repeat(64);
    for (id, status, cause) in [
        ("99999".to_owned(), 404, "the chain ends at block"),
        (format!("{}.0", u64::MAX), 404, "the chain ends at block"),
        (format!("{height}.9999"), 404, "no such transaction"),
        (format!("{height}@{other_hash}"), 404, "another hash"),
        (format!("{}@{other_hash}", first.id), 404, "another hash"),
        (format!("{height}@ab"), 400, "not a valid event id"),
    ] {
        let headers = [("Last-Event-ID", id.as_str())];
        let problem = request(address, "GET /v1/events", &headers, b"").unwrap().expect(status);
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{id}: {problem}");
    }
}

#[test]
fn a_subscriber_hears_only_of_what_it_wants_and_how_far_that_is() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let served = Served::start(1, |_| {});
    let mut nothing = Reader::open(served.address, "from=0&namespace=elsewhere");
    let mut member = Reader::open(served.address, "member=client&namespace=default");
    member.next();
    let (submitted, read) = follow(&served, &mut member, 20);
    assert_eq!(read, submitted);
    let moved = nothing.next();
    assert!(moved.name.is_empty() && moved.id.parse::<u64>().is_ok(), "{moved:?}");
    nothing.resume();
    get(served.address, "/v1/events?member=unknown").refused(404, "not_found");
    get(served.address, "/v1/events?from=x").refused(400, "invalid_request");
    // One transaction in many blocks has one event, and its block another.
    let mut all = Reader::open(served.address, "from=0&member=client");
    let ids: BTreeSet<String> = (0..40).map(|_| all.told().id).collect();
    assert_eq!(ids.len(), 40);
}
