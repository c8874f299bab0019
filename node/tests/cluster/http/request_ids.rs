//! A node echoes and logs a caller's ids, whatever they contain.

use quipu_testkit::http::{self, Connection};

use super::Served;

const TRACE: &str = "0123456789abcdef0123456789abcdef";
const ORIGIN: &str = "https://shop.example";

#[test]
fn ids_are_echoed_and_logged_as_harmless_text() {
    let served = Served::start(1, |settings| settings.origins = vec![ORIGIN.to_owned()]);
    request_ids_are_sanitised(&served);
    only_a_valid_traceparent_counts(&served);
    other_origins_can_send_and_read_them(&served);
    a_flood_is_counted(&served);
}

fn request_ids_are_sanitised(served: &Served) {
    let long = "x".repeat(5_000);
    for (path, sent, kept) in [
        ("status", &b"Root=1-a/b"[..], "Root=1-a/b"),
        ("events", b"first\r\nX-Request-Id: second", "first"),
        ("none/hunter2", b"a\" status=\\\t\xff\xe2\x80\xa8", "a__status=______"),
        ("status?hunter2", long.as_bytes(), &long[..200]),
    ] {
        let mut connection = Connection::open(served.address).unwrap();
        let head = format!("GET /v1/{path} HTTP/1.1\r\nHost: localhost\r\nX-Request-Id: ");
        connection.write(&[head.as_bytes(), sent, b"\r\n\r\n"].concat());
        assert_eq!(connection.head().unwrap().header("x-request-id"), Some(kept));
        served.network.wait_for_log(0, &format!("request answered request_id=\"{kept}\""));
    }
    assert!(!served.network.logged(0).contains("hunter2"));
}

fn only_a_valid_traceparent_counts(served: &Served) {
    let is_echoed = |value: &str, copies| {
        let response =
            http::request(served.address, "GET /v1/status", &vec![("TraceParent", value); copies], b"").unwrap();
        response.expect(200);
        response.header("traceparent").inspect(|echo| assert_eq!(*echo, value)).is_some()
    };
    let valid = format!("00-{TRACE}-1111111111111111-01");
    assert!(is_echoed(&valid, 1) && !is_echoed(&valid, 2));
    assert!(is_echoed(&(valid.replace("00-", "01-") + "-more"), 1));
    for invalid in [
        valid.to_uppercase(),
        valid.replace("00-", "ff-"),
        valid.replace(TRACE, &"0".repeat(32)),
        valid.replace("11", "00"),
        valid.replace("ab", "é"),
        format!("{valid}-more"),
        valid[..54].to_owned(),
    ] {
        assert!(!is_echoed(&invalid, 1), "{invalid}");
    }
    served.network.wait_for_log(0, &format!("trace_id=\"{TRACE}\""));
}

fn other_origins_can_send_and_read_them(served: &Served) {
    let headers = [("Origin", ORIGIN), ("Access-Control-Request-Method", "GET")];
    for (method, list) in [("OPTIONS", "allow"), ("GET", "expose")] {
        let response = http::request(served.address, &format!("{method} /v1/status"), &headers, b"").unwrap();
        let names = response.header(&format!("access-control-{list}-headers")).unwrap();
        assert!(names.contains("x-request-id") && names.contains("traceparent"));
    }
}

fn a_flood_is_counted(served: &Served) {
    let send = |id| http::request(served.address, "GET /v1/status", &[("X-Request-Id", id)], b"").unwrap();
    (0..300).for_each(|_| drop(send("flood")));
    served.network.wait_until("a line counts the suppressed ones", || {
        send("later");
        served.network.logged(0).lines().any(|line| line.contains("\"later\"") && !line.ends_with("suppressed=0"))
    });
    assert!(served.network.logged(0).matches("\"flood\"").count() < 200);
}
