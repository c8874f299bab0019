//! Misbehaving HTTP clients: one that sends malformed or oversized requests, sends slowly or does not read loses only
//! its own connection.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quipu_testkit::by_tier;
use quipu_testkit::http::{Connection, get};

use super::Served;

/// After this time, a node has cut off a client that reads nothing.
const UNREAD: Duration = Duration::from_secs(30);

/// Asserts that a well-behaved client is served.
fn others_are_served(served: &Served) {
    get(served.address, "/v1/status").expect(200);
    let done = served.submit(&served.put("still", "here"));
    assert_eq!(done["status"], "applied");
}

#[test]
fn nonsense_and_endless_heads_end_their_own_connection() {
    let served = Served::start(1, |_| {});
    let head = b"GET /v1/status HTTP/1.1\r\nHost: localhost\r\n";
    let long = [head.as_slice(), b"X: ", &[b'a'; 1024 * 1024], b"\r\n\r\n"].concat();
    let many = [head.as_slice(), "X: a\r\n".repeat(50_000).as_bytes(), b"\r\n"].concat();
    let path = [b"GET /".as_slice(), &[b'a'; 1024 * 1024], b" HTTP/1.1\r\n\r\n"].concat();
    let lies = [head.as_slice(), b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"].concat();
    for nonsense in [&long, &many, &path, &lies, &vec![0xff; 100_000], &b"\x16\x03\x01\x02\x00\x01\x00".repeat(99)] {
        let mut line = Connection::open(served.address).unwrap();
        line.write(nonsense);
        // It may be told why first.
        let said = line.head().ok();
        assert!(said.is_none_or(|said| said.status >= 400 || nonsense == &lies));
        others_are_served(&served);
    }
}

/// Opens connections that begin to ask, and never end.
fn half_asked(address: SocketAddr, begun: &[u8], count: usize) -> Vec<Connection> {
    let open = |_| {
        let mut line = Connection::open(address).unwrap();
        assert!(line.write(begun));
        line
    };
    (0..count).map(open).collect()
}

#[test]
fn a_client_that_stalls_is_cut_off_while_slow_and_other_clients_are_served() {
    let served = Served::start(1, |http| http.max_connections = 1000);
    // More than any system keeps for a connection that is not read.
    for number in 0..64 {
        served.submit(&served.put(&number.to_string(), &"x".repeat(250_000)));
    }
    let begun = Instant::now();
    let mut heads = half_asked(served.address, b"GET /v1/status HTTP/1.1\r\nHost: loc", 100);
    let body = b"POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\n\
                 Content-Length: 1000\r\n\r\nabc";
    let mut bodies = half_asked(served.address, body, 100);
    let never_read = b"GET /v1/events?from=0 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut subscribers = half_asked(served.address, never_read, by_tier(10, 100));
    let pages = b"GET /v1/state/default?limit=1000 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut readers = half_asked(served.address, pages, by_tier(2, 10));
    others_are_served(&served);
    super::links::an_upload_may_take_longer_than_any_timeout_while_it_makes_progress(&served);
    assert!(heads.iter_mut().all(Connection::is_ended));
    for line in &mut bodies {
        line.response().unwrap().refused(408, "slow_request");
    }
    others_are_served(&served);
    // Reading earlier would count as progress, and keep the connection open.
    std::thread::sleep(UNREAD.saturating_sub(begun.elapsed()));
    // What was on its way may still be read; then it ends, long before the last block.
    assert!(subscribers.iter_mut().chain(&mut readers).all(Connection::is_ended));
    others_are_served(&served);
}

#[test]
fn a_client_that_disconnects_frees_its_connection() {
    let served = Served::start(1, |http| http.max_connections = 16);
    for _ in 0..200 {
        let mut line = Connection::open(served.address).unwrap();
        line.send("GET /v1/blocks", &[], b"");
        let mut waits = Connection::open(served.address).unwrap();
        let id = "0".repeat(64);
        waits.send(&format!("GET /v1/transactions/{id}?wait=committed"), &[], b"");
    }
    let answered = || {
        let mut open: Vec<Connection> = (0..9).map(|_| Connection::open(served.address).unwrap()).collect();
        open.iter_mut().for_each(|line| line.send("GET /v1/status", &[], b""));
        open.iter_mut().filter_map(|line| line.response().ok()).count()
    };
    // One address gets half of the places, and no more.
    served.network.wait_until("the connections are free", || answered() == 8);
}

#[test]
fn a_client_over_its_rate_limit_is_told_when_to_retry() {
    let served = Served::start(1, |http| http.requests_per_second = 10);
    let mut line = Connection::open(served.address).unwrap();
    let refused = loop {
        line.send("GET /v1/status", &[], b"");
        let said = line.response().unwrap();
        if said.status != 200 {
            break said;
        }
    };
    refused.refused(429, "too_many_requests");
    assert!(refused.header("retry-after").unwrap().parse::<u64>().unwrap() >= 1);
}
