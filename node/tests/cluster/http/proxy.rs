//! The API and the explorer behind a real nginx: with its defaults, and with the configuration in the manual.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quipu_node::config::CONFIG_FILE;
use quipu_node::config::http::HttpSettings;
use quipu_testkit::by_tier;
use quipu_testkit::http::{self, Connection};

use super::Served;
use super::access::{cookie, delivers, log_in, request, subscribe, token};
use super::nginx::Nginx;

const MANUAL: &str = include_str!("../../../../docs/proxies.md");
const HOST: &str = "ledger.example.org";
const BEARER: (&str, &str) = ("Authorization", "Bearer secret");

/// TLS and `proxy_pass`, and nothing else.
const DEFAULTS: &str = "server {
    listen 443 ssl;
    ssl_certificate /etc/ssl/certs/ledger.pem;
    ssl_certificate_key /etc/ssl/private/ledger.key;
    location / { proxy_pass http://127.0.0.1:7400; }
    location /quipu/ { proxy_pass http://127.0.0.1:7400/; }
}";

/// The first code block of this language in the manual.
fn documented(language: &str) -> &'static str {
    let (_, rest) = MANUAL.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// A node with the manual's configuration.
fn documented_node(tune: impl Fn(&mut HttpSettings)) -> Served {
    let text = documented("toml").replace("\"...\"", &format!("\"{}\"", hex::encode(token("secret").sha256)));
    let mut sections: toml::Table = toml::from_str(&text).unwrap();
    let settings: HttpSettings = sections.remove("http").unwrap().try_into().unwrap();
    let append = |dir: &Path| {
        let config = fs::read_to_string(dir.join(CONFIG_FILE)).unwrap();
        fs::write(dir.join(CONFIG_FILE), format!("{config}\n{sections}")).unwrap();
    };
    Served::start_in(1, append, |http| {
        *http = HttpSettings { listen: http.listen, ..settings.clone() };
        tune(http);
    })
}

fn submit(served: &Served, mut line: Connection, key: &str) -> String {
    let transaction = served.put(key, "value");
    let headers = [BEARER, ("Content-Type", "application/octet-stream")];
    line.request("POST /quipu/v1/transactions", &headers, transaction.bytes()).unwrap().expect(200);
    transaction.id().to_string()
}

#[test]
fn events_logins_and_keys_work_with_the_defaults_of_nginx() {
    quipu_testkit::needs_quiet("it needs a stream without transactions");
    let served = Served::start(1, |http| http.tokens = vec![token("secret")]);
    let Some(nginx) = Nginx::start(DEFAULTS, served.address) else {
        return;
    };
    let open = || nginx.connect(HOST);
    let mut stream = subscribe(open(), "/v1/events", &[BEARER]);
    // nginx cuts a stream that is silent for 60 seconds.
    std::thread::sleep(Duration::from_secs(by_tier(0, 65)));
    let id = submit(&served, open(), "account/1");
    assert!(delivers(&mut stream, &id));
    let entry = request(open(), "GET /quipu/v1/state/default/account%2F1", &[BEARER]).expect(200);
    assert_eq!(entry["key"], "account/1");
    // This nginx decodes a path, merges its slashes and resolves its dots, but it leaves the query alone.
    request(open(), "GET /quipu/v1/state/default/https%3A%2F%2Fa", &[BEARER]).refused(400, "invalid_request");
    submit(&served, open(), "/a//../b+\0");
    let exact = "GET /quipu/v1/state/default/-?exact_key=%2Fa%2F%2F..%2Fb%2B%00";
    assert_eq!(request(open(), exact, &[BEARER]).expect(200)["key"], "/a//../b+\0");

    let origin = ("Origin", "https://ledger.example.org");
    assert_eq!(request(open(), "GET /explorer.js", &[origin]).status, 200);
    let login = log_in(open(), "/login", "secret", &[origin, ("Sec-Fetch-Site", "same-origin")]);
    request(open(), "GET /v1/status", &[("Cookie", cookie(&login))]).expect(200);
    assert!(login.header("set-cookie").unwrap().ends_with("; Secure"));
    for (origin, site) in [
        ("https://other.example", "cross-site"),
        ("https://other.example.org", "same-site"),
        ("http://rebound.example", "same-origin"),
    ] {
        let headers = [("Origin", origin), ("Sec-Fetch-Site", site)];
        log_in(open(), "/login", "secret", &headers).refused(403, "foreign_origin");
    }
}

#[test]
fn the_configuration_in_the_manual_serves_everything_under_a_sub_path() {
    let served = documented_node(|_| {});
    let Some(nginx) = Nginx::start(documented("nginx"), served.address) else {
        return;
    };
    let open = || nginx.connect(HOST);
    let redirect = request(open(), "GET /quipu", &[]);
    assert!(redirect.header("location").unwrap().ends_with("/quipu/"));
    let description = request(open(), "GET /quipu/openapi.json", &[]).expect(200);
    assert_eq!(description["servers"][0]["url"], ".");

    let login = log_in(open(), "/quipu/login", "secret", &[("Origin", "https://ledger.example.org")]);
    let session = [("Cookie", cookie(&login))];
    let mut stream = subscribe(open(), "/quipu/v1/events?only=transactions", &session);
    let id = submit(&served, open(), "https://a/../b");
    assert!(delivers(&mut stream, &id));
    let path = "GET /quipu/v1/state/default/https%3A%2F%2Fa%2F..%2Fb";
    assert_eq!(request(open(), path, &session).expect(200)["key"], "https://a/../b");

    request(nginx.connect("rebound.example"), "GET /quipu/", &[]).refused(421, "wrong_host");
    for origin in ["https://other.example", "https://ledger.example.org:8443", "null"] {
        request(open(), "POST /quipu/logout", &[session[0], ("Origin", origin)]).refused(403, "foreign_origin");
    }
}

/// Sends requests until one is refused, and returns the address that the refusal names.
fn limited_address(mut send: impl FnMut() -> http::Response) -> String {
    let refusal = (0..1000).map(|_| send()).find(|said| said.status == 429).unwrap();
    refusal.json()["detail"].as_str().unwrap().split(' ').next().unwrap().to_owned()
}

#[test]
fn quotas_apply_to_the_forwarded_address_only_if_the_proxy_is_trusted() {
    let forged = [BEARER, ("X-Forwarded-For", "192.0.2.1")];
    let untrusting = Served::start(1, |http| http.requests_per_second = 1);
    assert_eq!(limited_address(|| http::request(untrusting.address, "GET /", &forged, b"").unwrap()), "127.0.0.1");

    let served = documented_node(|http| http.requests_per_second = 1);
    let Some(nginx) = Nginx::start(documented("nginx"), served.address) else {
        return;
    };
    // From another loopback address, so that the client is not the proxy itself.
    let from = |client: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--insecure", "--noproxy", "*", "--interface", client]);
        curl.args(["--header", "X-Forwarded-For: 192.0.2.1"]);
        let output = curl.arg(format!("https://{}/quipu/theme.js", nginx.address)).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert!((0..1000).any(|_| from("127.0.0.2").contains("127.0.0.2 has sent too many requests")));
    assert!(from("127.0.0.3").contains("theme"));
}

#[test]
fn one_client_behind_a_trusted_proxy_cannot_take_all_connections() {
    let served = documented_node(|http| http.max_connections = 8);
    let from = |client| [BEARER, ("X-Forwarded-For", client)];
    let open = || Connection::open(served.address).unwrap();
    let _streams = [(); 4].map(|()| subscribe(open(), "/v1/events", &from("192.0.2.1")));
    request(open(), "GET /v1/status", &from("192.0.2.1")).refused(429, "too_many_requests");
    request(open(), "GET /v1/status", &from("192.0.2.2")).expect(200);
}

#[test]
fn a_browser_logs_in_to_the_explorer_and_sees_new_transactions() {
    quipu_testkit::needs_quiet("it looks for its own transactions among the newest few");
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/tests/explorer");
    let Some(chromium) = quipu_testkit::chromium().filter(|_| tests.join("node_modules").is_dir()) else {
        return quipu_testkit::skip("no chromium, or no npm packages in tools/tests/explorer");
    };
    let served = documented_node(|_| {});
    let proxies = [DEFAULTS, documented("nginx")].map(|site| Nginx::start(site, served.address));
    let [Some(defaults), Some(manual)] = proxies else {
        return;
    };
    let mut browser = quipu_testkit::tool("node");
    browser.arg("proxy.js").arg(chromium).current_dir(tests);
    let cases = [(&defaults, "/quipu"), (&manual, "/quipu"), (&defaults, "/")];
    for (nginx, path) in &cases[..by_tier(1, 3)] {
        let transaction = served.put("account/1", "seen through the proxy");
        browser.arg(format!("https://localhost:{}{path}", nginx.address.port()));
        browser.arg(hex::encode(transaction.bytes()));
    }
    assert!(browser.status().unwrap().success());
}
