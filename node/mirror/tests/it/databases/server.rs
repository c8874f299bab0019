//! What only PostgreSQL has: roles, schemas, encodings, passwords, TLS and a connection.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use quipu_ledger::recorded::RecordedBlock;
use quipu_mirror::{Database, Target};
use quipu_testkit::{PostgresServer, Relay};

use super::guards::chain;
use super::{assert_fails, mirror, open};

pub fn check_all(server: &mut PostgresServer) {
    let chain = chain();
    a_role_needs_only_its_schema(server, &chain);
    the_encoding_must_hold_any_text(server, &chain);
    the_password_file_is_read_for_each_connection(server);
    a_lost_connection_is_transient(server, &chain);
    tls_is_verified_and_never_given_up(server);
}

fn a_role_needs_only_its_schema(server: &PostgresServer, chain: &[RecordedBlock]) {
    let (schema, quoted) = (r#"A"; b'$1\.é"#, r#""A""; b'$1\.é""#);
    let role = format!(
        "CREATE USER poor; REVOKE TEMP ON DATABASE quipu FROM PUBLIC; CREATE SCHEMA {quoted} AUTHORIZATION poor"
    );
    server.admin_sql(&role).unwrap();
    let url = format!("{}?user=poor&host={}", server.url(), server.socket_dir().display());
    mirror(&mut open(&url, schema), chain).unwrap();
    assert_eq!(
        server
            .admin_sql(&format!("SELECT count(*) FROM {quoted}.balances"))
            .unwrap(),
        "3"
    );
    assert_fails(
        open(&url, "other").positions(),
        "Refused",
        "schema \"other\": permission denied",
    );
    mirror(&mut open(&server.url(), &schema.repeat(2)), chain).unwrap();
}

fn the_encoding_must_hold_any_text(server: &PostgresServer, chain: &[RecordedBlock]) {
    let [ascii, latin] = ["sql_ascii", "latin1"].map(|name| {
        server
            .admin_sql(&format!(
                "CREATE DATABASE {name} OWNER quipu TEMPLATE template0 ENCODING {name}"
            ))
            .unwrap();
        mirror(&mut open(&format!("{}?dbname={name}", server.url()), "quipu"), chain)
    });
    ascii.unwrap();
    assert_fails(latin, "Refused", "UTF8");
}

fn the_password_file_is_read_for_each_connection(server: &PostgresServer) {
    let url = format!("{}?user={}", server.url(), PostgresServer::PASSWORD_USER);
    assert_fails(open(&url, "guarded").positions(), "Refused", "PGPASSWORD");
    let file = tempfile::NamedTempFile::new().unwrap();
    let target = Target::parse(url.as_ref(), Some("guarded")).unwrap();
    let mut database = Database::new(target.with_password(Some(file.path())).unwrap());
    for (length, detail) in [(8, "authentication failed"), (4097, "4096 bytes")] {
        fs::write(&file, "x".repeat(length)).unwrap();
        assert_fails(database.positions(), "Refused", detail);
    }
    fs::write(&file, format!("{}\r\n", PostgresServer::PASSWORD)).unwrap();
    database.positions().unwrap();
}

fn a_lost_connection_is_transient(server: &mut PostgresServer, chain: &[RecordedBlock]) {
    let mut database = open(&server.url(), "lost");
    mirror(&mut database, &chain[..1]).unwrap();
    for bytes in (0..15_000).step_by(1_500) {
        let relay = Relay::start(server.port(), bytes).unwrap();
        let url = relay.endpoint().replace("http://", "postgres://quipu@");
        assert_fails(mirror(&mut open(&url, "lost"), chain), "Unavailable", "");
    }
    server.stop();
    assert_fails(database.positions(), "Unavailable", "");
    assert_fails(database.positions(), "Unavailable", "refused");
    server.restart();
    mirror(&mut database, chain).unwrap();
}

fn tls_is_verified_and_never_given_up(server: &mut PostgresServer) {
    let (url, data) = (server.url(), server.socket_dir().join("data"));
    let connect =
        |host, roots: &Path| open(&format!("{url}?host={host}&sslrootcert={}", roots.display()), "tls").positions();
    let wrong = server.wrong_root_certificate();
    let check = |root: &Path| {
        connect("localhost", root).unwrap();
        assert_fails(connect("127.0.0.1", root), "Refused", "not valid for name");
        assert_fails(connect("localhost", &wrong), "Refused", "sslrootcert=FILE");
    };
    check(&server.root_certificate());
    assert_fails(
        connect("localhost", &data.join("PG_VERSION")),
        "Refused",
        "no usable root",
    );
    // The resolver reads `127.1` as the loopback address, but to the mirror it is the name of any other host.
    for query in ["host=localhost&sslmode=require", "host=127.1"] {
        assert_fails(open(&format!("{url}?{query}"), "tls").positions(), "Refused", "");
    }
    open(&format!("{url}?host=127.1&sslmode=disable"), "tls")
        .positions()
        .unwrap();

    let self_signed =
        "req -x509 -key server.key -out server.crt -subj /CN=localhost -addext subjectAltName=DNS:localhost";
    assert!(
        Command::new("openssl")
            .args(self_signed.split(' '))
            .current_dir(&data)
            .status()
            .unwrap()
            .success()
    );
    server.restart();
    check(&data.join("server.crt"));

    server.admin_sql("ALTER SYSTEM SET ssl = off").unwrap();
    server.restart();
    assert_fails(
        connect("localhost", &data.join("server.crt")),
        "Refused",
        "sslmode=disable",
    );
}

#[test]
fn a_silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://quipu@{}?connect_timeout=1", listener.local_addr().unwrap());
    assert_fails(open(&url, "quipu").positions(), "Unavailable", "did not answer");
}

mod full_tier {
    use std::process::{Child, Stdio};

    use quipu_testkit::wait_until;

    use super::*;

    /// Starts a session that keeps the locks of `statements` while it waits for the rows of a `COPY`.
    fn hang_after(server: &PostgresServer, statements: &str) -> Child {
        let mut psql = server.client("psql");
        psql.args(["-c", &format!("{statements}; COPY blocks FROM STDIN")]);
        let hung = psql
            .env("PGAPPNAME", "quipu mirror")
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        wait_until("the copy begins", || {
            server.sql("SELECT count(*) FROM pg_stat_progress_copy").unwrap() == "1"
        });
        hung
    }

    #[test]
    #[ignore = "waits for two lock timeouts"]
    fn a_locked_schema_times_out_and_does_not_block_another() {
        let Some(server) = PostgresServer::start() else { return };
        let (mut database, chain) = (open(&server.url(), "quipu"), chain());
        mirror(&mut database, &chain[..1]).unwrap();
        mirror(&mut open(&server.url(), "other"), &chain[..1]).unwrap();
        let key = i64::from_be_bytes(*b"quipusql");
        let mut hung = hang_after(
            &server,
            &format!("LOCK quipu_mirror; SELECT pg_advisory_xact_lock({key})"),
        );
        mirror(&mut open(&server.url(), "other"), &chain).unwrap();
        // The first call has a connection, and the second opens one.
        for _ in 0..2 {
            assert_fails(database.positions(), "Unavailable", "lock timeout");
        }
        assert_eq!(
            server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted").unwrap(),
            "0"
        );
        hung.wait().unwrap();
        mirror(&mut database, &chain).unwrap();
    }

    #[test]
    #[ignore = "waits for the timeout of a hung mirror"]
    fn a_mirror_that_hangs_in_copy_is_disconnected() {
        let Some(server) = PostgresServer::start() else { return };
        let (mut database, chain) = (open(&server.url(), "quipu"), chain());
        mirror(&mut database, &chain[..1]).unwrap();
        let mut hung = hang_after(&server, "UPDATE quipu_mirror SET height = 1");
        assert_fails(mirror(&mut database, &chain), "Unavailable", "lock timeout");
        wait_until("the standby takes over", || mirror(&mut database, &chain).is_ok());
        assert!(!hung.wait().unwrap().success());
    }
}
