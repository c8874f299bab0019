//! Passwords and server certificates, as the command takes and reports them.

use std::fs;
use std::process::Command;

use quipu_testkit::{PostgresServer, Process};

use super::database::Database;
use crate::run::network::Network;
use crate::run::{CommandOutput, said};

const PASSWORD: &str = PostgresServer::PASSWORD;

#[track_caller]
fn run_without_leak(command: &mut Command, code: i32) -> CommandOutput {
    let output = said(command).expect(code);
    let printed = format!("{}{}", output.out, output.err);
    assert!(!printed.contains(PASSWORD), "{printed}");
    output
}

/// Uses the default schema on the PostgreSQL server of `databases`.
pub(super) fn check(network: &Network, databases: &[Database]) {
    let Some(server) = databases.iter().find_map(Database::postgres) else {
        return;
    };
    let user = PostgresServer::PASSWORD_USER;
    let place = format!("localhost:{}/quipu", server.port());
    let [url, untrusted] = [server.root_certificate(), server.wrong_root_certificate()]
        .map(|root| format!("postgres://{user}@{place}?sslrootcert={}", root.display()));
    let mirror = |url: &str| {
        let mut command = network.plain(&["mirror", url]);
        command.env("PGPASSWORD", PASSWORD);
        command
    };

    for exposed in [format!("postgres://{user}:{PASSWORD}@{place}"), format!("{url}&password={PASSWORD}")] {
        run_without_leak(&mut mirror(&exposed), 2);
        run_without_leak(mirror(&exposed).args(["--output", "json"]), 2);
        // The argument parser quotes what it does not expect.
        run_without_leak(mirror("ledger.db").arg(&exposed), 2);
    }
    run_without_leak(&mut mirror("--help"), 0);
    // A refusal is final, also with `--follow`.
    let refused = run_without_leak(mirror(&untrusted).arg("--follow"), 1).err;
    assert!(refused.contains("certificate"), "{refused}");
    let refused = run_without_leak(mirror(&url).env("PGPASSWORD", format!("{PASSWORD}!")), 1).err;
    assert!(refused.contains("password"), "{refused}");
    let refused = run_without_leak(mirror(&server.url()).env("PGSSLMODE", "verify-full"), 1).err;
    assert!(refused.contains("certificate"), "{refused}");
    run_without_leak(mirror(&url).args(["--wait-for-tables", "--timeout", "1ms"]), 5);
    run_without_leak(&mut mirror(&url), 0);
    assert_eq!(server.admin_sql("SELECT ledger FROM quipu.quipu_mirror").unwrap(), "development");

    network.write("password", format!("{PASSWORD}\n"));
    let mut command = mirror(&url);
    command.env_remove("PGPASSWORD").args(["--follow", "--password-file", "password"]);
    let follower = Process::spawn(command, &network.path("guarded.log"));
    follower.wait_for_log("behind");
    let sessions = format!("pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = '{user}'");
    assert_eq!(server.admin_sql(&format!("SELECT bool_and(ssl) FROM {sessions}")).unwrap(), "t");
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", follower.id())).unwrap();
    follower.stop();
    assert!(!arguments.contains(PASSWORD) && !follower.log().contains(PASSWORD));
}
