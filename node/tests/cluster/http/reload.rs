//! SIGHUP replaces certificates, tokens and the log filter, and a bad configuration replaces nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use quipu_node::config::http::{HttpSettings, Tls};
use quipu_node::config::{CONFIG_FILE, ConfigFile};
use quipu_testkit::http::{self, Connection, get};
use quipu_testkit::reserve_address;
use rustix::process::Signal;

use super::Served;
use super::access::{certificate, connect_tls, cookie, delivers, edit, log_in, request, subscribe, token};
use super::rules::certify;

const RELOADED: &str = "reloaded the log filter";
const FAILED: &str = "reload failed";

/// Sends SIGHUP, waits for a log line that contains `outcome`, and returns the new lines.
fn reload(served: &Served, outcome: &str) -> String {
    let before = served.network.logged(0).len();
    served.network.process(0).signal(Signal::HUP);
    let logged = || served.network.logged(0).split_off(before);
    served.network.wait_until("the reload is logged", || [RELOADED, FAILED].iter().any(|text| logged().contains(text)));
    assert!(logged().contains(outcome), "{}", logged());
    logged()
}

fn set_tokens(served: &Served, secrets: &[&str]) {
    let tokens = secrets.iter().map(|secret| token(secret)).collect();
    edit(&served.network.dir(0), |config| {
        config.http.as_mut().unwrap().tokens = tokens;
    });
    reload(served, RELOADED);
}

#[test]
fn revoking_a_token_ends_its_logins_and_streams_and_no_others() {
    let served = Served::start(1, |_| {});
    let open = || Connection::open(served.address).unwrap();
    let status = |header: (&str, &str)| http::request(served.address, "GET /v1/status", &[header], b"").unwrap().status;
    let mut anonymous = subscribe(open(), "/v1/events", &[]);
    set_tokens(&served, &["kept", "revoked"]);
    assert_eq!(get(served.address, "/v1/status").status, 401);

    let logins = ["kept", "revoked"].map(|secret| log_in(open(), "/login", secret, &[]));
    let kept = [("Authorization", "Bearer kept"), ("Cookie", cookie(&logins[0]))];
    let revoked = [("Authorization", "Bearer revoked"), ("Cookie", cookie(&logins[1]))];
    let [kept_streams, revoked_streams] =
        [kept, revoked].map(|headers| headers.map(|header| subscribe(open(), "/v1/events", &[header])));
    set_tokens(&served, &["added", "kept"]);
    assert_eq!((kept.map(status), revoked.map(status)), ([200; 2], [401; 2]));
    assert_eq!(status(("Authorization", "Bearer added")), 200);

    let transaction = served.put("a", "1");
    let headers = [kept[0], ("Content-Type", "application/octet-stream")];
    http::request(served.address, "POST /v1/transactions", &headers, transaction.bytes()).unwrap().expect(200);
    let id = transaction.id().to_string();
    assert!(!delivers(&mut anonymous, &id));
    for mut stream in revoked_streams {
        assert!(!delivers(&mut stream, &id));
    }
    for mut stream in kept_streams {
        assert!(delivers(&mut stream, &id));
    }

    set_tokens(&served, &["revoked"]);
    assert_eq!(revoked.map(status), [200, 401], "an old login does not come back with its token");
    set_tokens(&served, &[]);
    assert_eq!(revoked.map(status), [401; 2], "removing the last token does not open the API");
}

fn tls() -> Option<Tls> {
    Some(Tls { certificate: "http.pem".into(), key: "http.key".into() })
}

#[test]
fn both_listeners_get_a_new_certificate_and_tokens_unless_anything_is_wrong() {
    let operations = reserve_address();
    let prepare = |dir: &Path| {
        certify(dir);
        edit(dir, |config| {
            config.operations.listen = Some(operations);
            config.operations.tls = tls();
            config.operations.tokens = vec![token("old")];
        });
    };
    let served = Served::start_in(1, prepare, |http| (http.tls, http.tokens) = (tls(), vec![token("old")]));
    let dir = served.network.dir(0);
    // The statuses of both listeners for a client with this certificate and token. The empty filter is a 400.
    let statuses = |certificate: &_, secret: &str| {
        let bearer = format!("Bearer {secret}");
        [(served.address, "GET /v1/status"), (operations, "PUT /log")].map(|(address, line)| {
            request(connect_tls(address, certificate, "localhost"), line, &[("Authorization", &bearer)]).status
        })
    };
    let old_certificate = certificate(&dir);
    let old_key = fs::read(dir.join("http.key")).unwrap();
    // The node follows the files that it uses, so only other files depend on the reload.
    let new = dir.join("new");
    fs::create_dir(&new).unwrap();
    certify(&new);
    let new_certificate = certificate(&new);
    let new_key = fs::read(new.join("http.key")).unwrap();
    edit(&dir, |config| {
        config.operations.tls = Some(Tls { certificate: "new/http.pem".into(), key: "new/http.key".into() });
        config.http.as_mut().unwrap().tls.clone_from(&config.operations.tls);
        config.log = "info,new=debug".to_owned();
        config.max_clients = 7;
        config.operations.tokens = vec![token("new")];
        config.http.as_mut().unwrap().tokens = vec![token("new")];
    });
    let good = ConfigFile::read(&dir).unwrap();
    let filter = |certificate: &_| {
        request(connect_tls(operations, certificate, "localhost"), "GET /log", &[]).expect(200)["filter"].clone()
    };
    let refused = |config: String, key: &[u8], reason: &str| {
        fs::write(dir.join(CONFIG_FILE), config).unwrap();
        fs::write(new.join("http.key"), key).unwrap();
        let logged = reload(&served, FAILED);
        assert!(logged.contains(reason), "{logged}");
        assert_eq!(statuses(&old_certificate, "old"), [200, 400]);
        assert_eq!(filter(&old_certificate), "info");
    };
    refused("listen = ".to_owned(), &new_key, CONFIG_FILE);
    refused(good.to_toml(), &old_key, "cannot be used with the key");
    refused(good.to_toml(), b"", "no private key");
    let mut plain = good.clone();
    plain.http = Some(HttpSettings::local(served.address.port()));
    refused(plain.to_toml(), &new_key, "[http.tls] needs a restart");

    fs::write(dir.join(CONFIG_FILE), format!("engine = 'paxos'\n{}", good.to_toml())).unwrap();
    fs::write(new.join("http.key"), [b"\xef\xbb\xbf", &new_key[..], b"\n"].concat()).unwrap();
    fs::set_permissions(new.join("http.key"), fs::Permissions::from_mode(0o440)).unwrap();
    let logged = reload(&served, RELOADED);
    assert!(logged.contains("at the next start") && !logged.contains("chmod"), "{logged}");
    assert!(logged.contains("changing the engine to paxos needs a restart"), "{logged}");
    assert_eq!(statuses(&new_certificate, "new"), [200, 400]);
    assert_eq!(statuses(&new_certificate, "old"), [401, 401]);
    assert_eq!(filter(&new_certificate), "info,new=debug");

    fs::remove_file(new.join("http.key")).unwrap();
    certify(&new);
    served.network.wait_until("both listeners have the renewed certificate", || {
        served.network.logged(0).matches("loaded a changed TLS certificate").count() == 2
    });
    assert_eq!(statuses(&certificate(&new), "new"), [200, 400]);
}
