//! What only PostgreSQL has: roles, schemas, encodings, passwords, TLS and a connection.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use quipu_ledger::recorded::RecordedBlock;
use quipu_mirror::{Database, Target};
use quipu_testkit::{PostgresServer, Relay, reserve_address, wait_until};

use super::guards::{chain, create_trigger};
use super::stored_format::VERSION_1;
use super::{Tables, assert_fails, mirror, open};

pub fn check_all(server: &mut PostgresServer) {
    let chain = chain();
    a_role_needs_only_its_schema(server, &chain);
    the_encoding_must_hold_any_text(server, &chain);
    the_password_file_is_read_for_each_connection(server);
    views_and_new_tables_keep_row_level_security(server);
    errors_have_their_class(server, &chain);
    the_first_host_that_answers_is_used(server, &chain);
    a_lost_connection_is_transient(server, &chain);
    tls_is_verified_and_never_given_up(server);
}

fn a_role_needs_only_its_schema(server: &PostgresServer, chain: &[RecordedBlock]) {
    let schema = r#"A"; b'$1\.é"#;
    let quoted = r#""A""; b'$1\.é""#;
    let role = format!(
        "CREATE USER poor; REVOKE TEMP ON DATABASE quipu FROM PUBLIC; CREATE SCHEMA {quoted} AUTHORIZATION poor"
    );
    server.admin_sql(&role).unwrap();
    let url = format!("{}?user=poor&host={}", server.url(), server.socket_dir().display());
    mirror(&mut open(&url, schema), chain).unwrap();
    assert_eq!(server.admin_sql(&format!("SELECT count(*) FROM {quoted}.balances")).unwrap(), "3");
    assert_fails(open(&url, "other").positions(), "Refused", "schema \"other\": permission denied");
    mirror(&mut open(&server.url(), &schema.repeat(2)), chain).unwrap();
}

fn the_encoding_must_hold_any_text(server: &PostgresServer, chain: &[RecordedBlock]) {
    let [ascii, latin] = ["sql_ascii", "latin1"].map(|name| {
        server.admin_sql(&format!("CREATE DATABASE {name} OWNER quipu TEMPLATE template0 ENCODING {name}")).unwrap();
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

fn views_and_new_tables_keep_row_level_security(server: &PostgresServer) {
    let tables = Tables::Postgres(server, "secured".to_owned());
    server.admin_sql("CREATE ROLE reader ROLE quipu").unwrap();
    tables.execute("GRANT USAGE ON SCHEMA secured TO reader; ALTER DEFAULT PRIVILEGES IN SCHEMA secured GRANT SELECT ON TABLES TO reader");
    tables.execute(&VERSION_1[1].replace("stored.", "secured."));
    tables.execute(
        r#"ALTER TABLE postings ENABLE ROW LEVEL SECURITY; ALTER TABLE writes ENABLE ROW LEVEL SECURITY;
        UPDATE writes SET value = '"\\u0000"'"#,
    );
    tables.execute("ALTER TABLE writes FORCE ROW LEVEL SECURITY");
    assert_fails(tables.open().positions(), "Refused", "row-level security");
    tables.execute("ALTER TABLE writes NO FORCE ROW LEVEL SECURITY");
    open(&format!("{}?user=postgres", server.url()), "secured").positions().unwrap();
    let has_invoker = tables.rows("SELECT current_setting('server_version_num')::int >= 150000") == ["t"];
    for (name, is_hidden) in [("payments", has_invoker), ("history", has_invoker), ("json_omissions", true)] {
        let sees_none = |role| tables.rows(&format!("SET ROLE {role}; SELECT 1 FROM {name}")).is_empty();
        assert_eq!(["quipu", "reader"].map(sees_none), [false, is_hidden], "{name}");
    }
}

fn errors_have_their_class(server: &PostgresServer, chain: &[RecordedBlock]) {
    let tables = Tables::Postgres(server, "classes".to_owned());
    tables.open().positions().unwrap();
    create_trigger(&tables, "AFTER INSERT ON blocks", "RAISE USING ERRCODE = current_setting('application_name')");
    for (code, variant) in
        [("25P04", "Unavailable"), ("58030", "Unavailable"), ("55000", "Refused"), ("XX002", "Damaged")]
    {
        let url = format!("{}?application_name={code}", server.url());
        assert_fails(mirror(&mut open(&url, "classes"), chain), variant, code);
    }
    tables.execute("REVOKE INSERT ON blocks FROM quipu");
    for _ in 0..5 {
        assert_fails(mirror(&mut tables.open(), chain), "Refused", "permission denied");
    }
    let url = format!("{}?dbname=sql_ascii", server.url());
    let mut running = open(&url, "quipu");
    running.positions().unwrap();
    server.admin_sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'sql_ascii'").unwrap();
    wait_until("the connection ends", || running.positions().is_err());
    for (statement, at_the_start) in [
        ("ALTER DATABASE sql_ascii ALLOW_CONNECTIONS false", "Unavailable"),
        ("ALTER DATABASE sql_ascii RENAME TO gone", "Refused"),
    ] {
        server.admin_sql(statement).unwrap();
        assert_fails(running.positions(), "Unavailable", "sql_ascii");
        assert_fails(open(&url, "quipu").positions(), at_the_start, "sql_ascii");
    }
}

fn the_first_host_that_answers_is_used(server: &PostgresServer, chain: &[RecordedBlock]) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let hosts = format!("{},localhost:{}", reserve_address(), server.port());
    let url = format!("postgres://quipu@{},{hosts}?connect_timeout=1", silent.local_addr().unwrap());
    wait_until("a login takes less than a second", || mirror(&mut open(&url, "hosts"), chain).is_ok());
    let read_only = format!("postgres://quipu@{hosts}?options=-c%20default_transaction_read_only%3Don");
    assert_fails(open(&read_only, "hosts").positions(), "Unavailable", "does not allow writes");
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
    let url = server.url();
    let data = server.socket_dir().join("data");
    let connect =
        |host, roots: &Path| open(&format!("{url}?host={host}&sslrootcert={}", roots.display()), "tls").positions();
    let wrong = server.wrong_root_certificate();
    let check = |root: &Path| {
        connect("localhost", root).unwrap();
        assert_fails(connect("127.0.0.1", root), "Refused", "not valid for name");
        assert_fails(connect("localhost", &wrong), "Refused", "sslrootcert=FILE");
        connect("127.0.0.1&sslmode=verify-ca", root).unwrap();
        assert_fails(connect("127.0.0.1&sslmode=verify-ca", &wrong), "Refused", "certificate");
    };
    check(&server.root_certificate());
    assert_fails(connect("localhost", &data.join("PG_VERSION")), "Refused", "no usable root");
    // The resolver reads `127.1` as the loopback address, but to the mirror it is the name of any other host.
    for query in ["host=localhost&sslmode=require", "host=127.1"] {
        assert_fails(open(&format!("{url}?{query}"), "tls").positions(), "Refused", "");
    }
    open(&format!("{url}?host=127.1&sslmode=disable"), "tls").positions().unwrap();

    let self_signed =
        "req -x509 -key server.key -out server.crt -subj /CN=localhost -addext subjectAltName=DNS:localhost";
    assert!(Command::new("openssl").args(self_signed.split(' ')).current_dir(&data).status().unwrap().success());
    server.restart();
    check(&data.join("server.crt"));

    server.admin_sql("ALTER SYSTEM SET ssl = off").unwrap();
    server.restart();
    assert_fails(connect("localhost", &data.join("server.crt")), "Refused", "sslmode=disable");
}

#[test]
fn a_silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://quipu@{}?connect_timeout=1", listener.local_addr().unwrap());
    assert_fails(open(&url, "quipu").positions(), "Unavailable", "did not answer");
}

mod full_tier {
    use std::process::{Child, Stdio};

    use quipu_testkit::{Process, can_run};

    use super::*;

    /// Starts a session that keeps the locks of `statements` while it waits for the rows of a `COPY`.
    fn hang_after(server: &PostgresServer, statements: &str) -> Child {
        let mut psql = server.client("psql");
        psql.args(["-c", &format!("{statements}; COPY blocks FROM STDIN")]);
        let hung = psql.env("PGAPPNAME", "quipu mirror").stdin(Stdio::piped()).spawn().unwrap();
        wait_until("the copy begins", || server.sql("SELECT count(*) FROM pg_stat_progress_copy").unwrap() == "1");
        hung
    }

    #[test]
    #[ignore = "full tier: waits for a statement of 65 seconds"]
    fn a_slow_trigger_is_awaited_but_not_a_server_that_has_stopped_answering() {
        let Some(server) = PostgresServer::start() else { return };
        let tables = Tables::Postgres(&server, "quipu".to_owned());
        let chain = chain();
        tables.open().positions().unwrap();
        create_trigger(&tables, "AFTER INSERT ON quipu_mirror", "PERFORM pg_sleep(65)");
        let mut stalled = open(&format!("{}?application_name=stalled", server.url()), "quipu");
        stalled.positions().unwrap();
        let backend = server.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'stalled'").unwrap();
        let signal = |name: &str| assert!(Command::new("kill").args([name, &backend]).status().unwrap().success());
        signal("-STOP");
        let waiting = std::thread::spawn(move || stalled.positions());
        mirror(&mut tables.open(), &chain).unwrap();
        signal("-CONT");
        assert_fails(waiting.join().unwrap(), "Unavailable", "has not answered");
    }

    #[test]
    #[ignore = "full tier: needs PgBouncer"]
    fn behind_pgbouncer_a_wrong_login_is_final_and_an_outage_is_not() {
        let has_pooler = can_run("pgbouncer", &["--version"], "PgBouncer is not installed");
        let Some(server) = has_pooler.then(PostgresServer::start).flatten() else {
            return;
        };
        let dir = server.socket_dir();
        let address = reserve_address();
        let is_root = Command::new("id").arg("-u").output().unwrap().stdout == b"0\n";
        let settings = format!(
            "[databases]\nquipu = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
            unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users\npool_mode = transaction\nquery_wait_timeout = 5\n",
            server.port(),
            address.port()
        );
        for (name, text) in [("ini", &*settings), ("users", "\"quipu\" \"right\"\n"), ("right", "right")] {
            fs::write(dir.join(name), text).unwrap();
        }
        let mut command = quipu_testkit::tool("pgbouncer");
        command.current_dir(dir).args(is_root.then_some("--user=nobody")).arg("ini");
        let pooler = Process::spawn(command, &dir.join("pooler.log"));
        pooler.wait_for_log("process up");
        let pooled = |name: &str, file: &str| {
            let target = Target::parse(format!("postgres://quipu@{address}/{name}").as_ref(), None).unwrap();
            Database::new(target.with_password(Some(&dir.join(file))).unwrap())
        };
        mirror(&mut pooled("quipu", "right"), &chain()).unwrap();
        assert_fails(pooled("quipu", "ini").positions(), "Refused", "authentication failed");
        assert_fails(pooled("other", "right").positions(), "Refused", "no such database");
        server.stop();
        assert_fails(pooled("quipu", "right").positions(), "Unavailable", "");
    }

    #[test]
    #[ignore = "full tier: waits for two lock timeouts"]
    fn a_locked_schema_times_out_and_does_not_block_another() {
        let Some(server) = PostgresServer::start() else { return };
        let mut database = open(&server.url(), "quipu");
        let chain = chain();
        mirror(&mut database, &chain[..1]).unwrap();
        mirror(&mut open(&server.url(), "other"), &chain[..1]).unwrap();
        let key = i64::from_be_bytes(*b"quipusql");
        let mut hung = hang_after(&server, &format!("LOCK quipu_mirror; SELECT pg_advisory_xact_lock({key})"));
        mirror(&mut open(&server.url(), "other"), &chain).unwrap();
        // The first call has a connection, and the second opens one.
        for _ in 0..2 {
            assert_fails(database.positions(), "Unavailable", "lock timeout");
        }
        assert_eq!(server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted").unwrap(), "0");
        hung.wait().unwrap();
        mirror(&mut database, &chain).unwrap();
    }

    #[test]
    #[ignore = "full tier: waits for the timeout of a hung mirror"]
    fn a_mirror_that_hangs_in_copy_is_disconnected() {
        let Some(server) = PostgresServer::start() else { return };
        let mut database = open(&server.url(), "quipu");
        let chain = chain();
        mirror(&mut database, &chain[..1]).unwrap();
        let mut hung = hang_after(&server, "UPDATE quipu_mirror SET height = 1");
        assert_fails(mirror(&mut database, &chain), "Unavailable", "lock timeout");
        wait_until("the standby takes over", || mirror(&mut database, &chain).is_ok());
        assert!(!hung.wait().unwrap().success());
    }
}
