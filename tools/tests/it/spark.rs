//! The package `tools/spark`, installed and run on a standalone cluster. A cluster has six JVMs, so the quick tier
//! runs only the test of Spark's local mode.

mod harness;
mod local;
mod shards;
mod sql;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use quipu_testkit::{S3Server, wait_until};
use serde_json::{Value, json};

use self::harness::{Session, Spark};
use crate::audit::cases::{Cases, GENESIS, SOUND, verdict};
use crate::run::{quipu, said};

const PARTITIONS: usize = 3;

#[test]
#[ignore = "full tier: needs a Spark cluster"]
fn a_cluster_gives_the_verdict_of_verify_also_if_a_worker_is_killed() {
    let cases = Cases::new();
    let mut spark = Spark::start();
    let mut session = spark.session(cases.dir());
    for case in &cases.all {
        let report = session.ask(&audit(case.name, json!({})));
        assert_eq!(verdict(&report), cases.verified(case), "{}: {report}", case.name);
    }
    options_arrive(&mut session);
    errors_of_executors_are_no_verdict(&mut session, cases.dir());
    sql::reads_rows_from_every_table(&mut session);
    sql::answers_as_the_state_does(&mut session, cases.dir());
    shards::answer_as_one_ledger(&mut session);
    a_killed_worker_changes_no_verdict(&mut spark, &mut session, &cases);
}

/// The request for an audit. The paths are relative to the driver's folder, and executors have other ones.
fn audit(archive: &str, mut options: Value) -> Value {
    options["archive"] = json!(archive);
    options["genesis"] = json!(GENESIS);
    options["partitions"] = json!(PARTITIONS);
    json!({"audit": options})
}

/// Writes a program that runs the shell lines `first`, and then `quipu`. They find the folder as `$DIR`.
fn wrap_quipu(dir: &Path, name: &str, first: &str) {
    let path = dir.join(name);
    let quipu = quipu_testkit::cli_program();
    let script = format!("#!/bin/sh\nDIR='{}'\n{first}\nexec '{quipu}' \"$@\"\n", dir.display());
    fs::write(&path, script).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn options_arrive(session: &mut Session) {
    let options = json!({"expect": format!("9:{}", "1".repeat(64)), "scratch": "new/scratch"});
    let report = session.ask(&audit(SOUND, options));
    assert_eq!(report["findings"][0]["kind"], "unexpected_block", "{report}");
}

fn errors_of_executors_are_no_verdict(session: &mut Session, dir: &Path) {
    // The archive is visible to the driver only.
    let hide = r#"case "$*" in *--stage=map*) shift 3; set -- --output=json audit /unmounted "$@";; esac"#;
    wrap_quipu(dir, "unmounted", hide);
    let error = session.ask(&audit(SOUND, json!({"quipu": "unmounted"})))["error"].take();
    assert_eq!((&error["code"], &error["exit_code"]), (&json!("no_archive"), &json!(1)), "{error}");
    let text = error["text"].as_str().unwrap();
    assert!(text.contains("/unmounted") && text.contains("stage map on") && text.lines().count() == 2, "{text}");

    for (name, stage, exit, passed_on) in
        [("too-old", "map", 7, 7), ("claims-findings", "map", 3, 1), ("prints-no-report", "report", 0, 1)]
    {
        wrap_quipu(dir, name, &format!(r#"case "$*" in *--stage={stage}*) exit {exit};; esac"#));
        assert_eq!(session.ask(&audit(SOUND, json!({"quipu": name})))["error"]["exit_code"], passed_on);
    }
}

/// The first task of the replay stops and names its folder. Its worker then dies with its part of both shuffles.
fn a_killed_worker_changes_no_verdict(spark: &mut Spark, session: &mut Session, cases: &Cases) {
    let stop_once = r#"
case "$*" in *--stage=replay*)
    echo >>"$DIR/replays"
    if mkdir "$DIR/stopped" 2>/dev/null; then
        pwd >"$DIR/stopped/new" && mv "$DIR/stopped/new" "$DIR/stopped/folder"
        while [ -e "$DIR/stopped/folder" ]; do sleep 0.1; done
    fi
esac"#;
    wrap_quipu(cases.dir(), "stops once", stop_once);
    session.send(&audit(SOUND, json!({"quipu": "stops once"})));
    let marker = cases.dir().join("stopped/folder");
    wait_until("the replay has started", || marker.exists());
    let folder = fs::read_to_string(&marker).unwrap();
    assert!(spark.cluster.kill_worker_of(Path::new(folder.trim())), "{folder}");
    fs::remove_file(marker).unwrap();
    assert_eq!(verdict(&session.receive()), cases.verified(&cases.all[0]));
    let replays = fs::read_to_string(cases.dir().join("replays")).unwrap().lines().count();
    assert!(replays > PARTITIONS, "Spark repeated no task");
}

#[test]
#[ignore = "full tier: needs a Spark cluster"]
fn the_command_and_spark_submit_report_and_exit_as_quipu_does() {
    let cases = Cases::new();
    let spark = Spark::start();
    let dir = cases.dir();
    let master = spark.cluster.url();
    let run = |words: &[&str]| said(spark.command(dir).args(words));

    for (words, exit, code) in [
        (&["nowhere", "--genesis", GENESIS][..], 1, "no_archive"),
        (&[SOUND, "--genesis", "nothing.toml"], 1, "genesis"),
        (&[SOUND, "--genesis", GENESIS, "--quipu", "nothing"], 1, "no_program"),
        (&[SOUND, "--genesis", GENESIS, "--partitions", "0"], 2, "usage"),
        (&[SOUND, "--genesis", GENESIS, "--expect", "tip"], 2, "usage"),
        (&[SOUND], 2, "usage"),
        (&[SOUND, "--genesis", GENESIS, "--master", "host:7077"], 2, "usage"),
        (&[SOUND, "--genesis", GENESIS, "--master", "local[many]"], 1, "spark"),
    ] {
        let output = run(&[&["audit", "--output", "json"], words].concat()).expect(exit);
        assert_eq!((output.error().0.as_str(), output.out.as_str()), (code, ""), "{words:?}");
        assert!(!output.err.contains("\tat "), "{}", output.err);
    }

    let forged = cases.all.last().unwrap();
    let words = ["audit", forged.name, "--genesis", GENESIS];
    let local = quipu(dir, &words).expect(3);
    said(spark.command(dir).args(words).env("JAVA_HOME", "/nowhere")).complains(1, "Java 17");
    let output = run(&[&words[..], &["--master", "local[2]"]].concat()).expect(3);
    assert_eq!(output.out, local.out);

    let mut submit = spark.cluster.driver(spark.cluster.submit(), dir);
    submit.args(["--master", master, run(&["script"]).expect(0).out.trim()]);
    let output = said(submit.args(words).args(["--output", "json"]).current_dir(dir)).expect(3);
    // spark-submit adds the script's standard error to its standard output.
    let report = serde_json::from_str(output.out.lines().next().unwrap()).unwrap();
    assert_eq!(verdict(&report), cases.verified(forged));

    an_archive_in_s3_needs_the_key_only_on_the_driver(&spark, &cases);
}

fn an_archive_in_s3_needs_the_key_only_on_the_driver(spark: &Spark, cases: &Cases) {
    let Some(server) = S3Server::start() else { return };
    let place = format!("s3://{}/chain", S3Server::BUCKET);
    let mut create = crate::run::command(cases.dir(), &["archive", "create", SOUND, "--to", &place]);
    said(create.args(["--segment-blocks", "8"]).envs(server.environment())).expect(0);

    wrap_quipu(cases.dir(), "logs", r#"echo "$*" >>"$DIR/command-lines""#);
    let mut audit = spark.command(cases.dir());
    audit.args(["audit", &place, "--genesis", GENESIS, "--quipu", "logs"]);
    audit.args(["--master", spark.cluster.url(), "--verbose", "--output", "json"]);
    let output = said(audit.envs(server.environment())).expect(0);
    assert_eq!(verdict(&output.json()), cases.verified(&cases.all[0]));
    let command_lines = fs::read_to_string(cases.dir().join("command-lines")).unwrap();
    for log in [output.err, command_lines, spark.logs()] {
        assert!(!log.is_empty() && !log.contains(S3Server::SECRET), "{log}");
    }
}
