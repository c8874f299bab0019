//! The HTTP listeners over IPv6, and with clients on slow links.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use quipu_testkit::http::{self, Connection};
use quipu_testkit::{by_tier, reserve_address};

use super::Served;
use super::access::edit;

#[test]
fn both_listeners_serve_ipv6_and_ipv4_mapped_addresses() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return quipu_testkit::skip("this machine has no IPv6 loopback address");
    }
    let v4 = IpAddr::from(Ipv4Addr::LOCALHOST);
    let v6 = IpAddr::from(Ipv6Addr::LOCALHOST);
    let mapped = Ipv4Addr::LOCALHOST.to_ipv6_mapped().into();
    for (listen, connect) in [(v6, v6), (mapped, v4)] {
        let port = reserve_address().port();
        let operations = |dir: &Path| edit(dir, |config| config.operations.listen = Some((listen, port).into()));
        let served = Served::start_in(1, operations, |http| http.listen.set_ip(listen));
        let api = SocketAddr::new(connect, served.address.port());
        http::request(api, "GET /v1/status", &[("Origin", &format!("http://{api}"))], b"").unwrap().expect(200);
        http::request(api, "GET /v1/status", &[("Host", "[::1]")], b"").unwrap().expect(200);
        http::request(api, "GET /v1/status", &[("Host", "[::1].example")], b"").unwrap().refused(421, "wrong_host");
        // Without a token, this is allowed only from a loopback address.
        http::request(SocketAddr::new(connect, port), "PUT /log", &[], b"warn").unwrap().expect(200);
    }
}

/// The uploader pauses for longer in total than the node waits for one byte.
pub(super) fn an_upload_may_take_longer_than_any_timeout_while_it_makes_progress(served: &Served) {
    let transaction = served.put("slow", "upload");
    let length = transaction.bytes().len().to_string();
    let headers = [("Content-Type", "application/octet-stream"), ("Content-Length", &length)];
    let mut line = Connection::open(served.address).unwrap();
    line.send("POST /v1/transactions?timeout=10", &headers, b"");
    let (slow, rest) = transaction.bytes().split_at(11);
    for byte in slow {
        assert!(line.write(&[*byte]));
        std::thread::sleep(Duration::from_secs(1));
    }
    line.write(rest);
    assert_eq!(line.response().unwrap().expect(200)["status"], "applied");
}

#[test]
fn a_download_may_take_longer_than_any_timeout_while_it_makes_progress() {
    let served = Served::start(1, |_| {});
    for number in 0..8 {
        served.submit(&served.put(&number.to_string(), &"x".repeat(250_000)));
    }
    let mut stream = TcpStream::connect(served.address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let page = "GET /v1/state/default?limit=1000 HTTP/1.1\r\nHost: localhost\r\n";
    let requests = format!("{}{page}Connection: close\r\n\r\n", format!("{page}\r\n").repeat(7));
    stream.write_all(requests.as_bytes()).unwrap();
    // The node waits 20 seconds for progress, which only the full tier exceeds.
    let mut received = vec![0; by_tier(1, 25) * 20_000];
    for second in received.chunks_mut(20_000) {
        stream.read_exact(second).unwrap();
        std::thread::sleep(Duration::from_secs(1));
    }
    stream.read_to_end(&mut received).unwrap();
    assert_eq!(String::from_utf8(received).unwrap().matches("HTTP/1.1 200").count(), 8);
}
