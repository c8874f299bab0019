//! An audit and queries in Spark's local mode, which has a single JVM.

use std::path::Path;

use quipu_testkit::SparkCluster;
use serde_json::json;

use super::harness::Spark;
use super::{audit, sql};
use crate::audit::cases::{Cases, verdict};

#[test]
fn spark_gives_the_verdict_of_verify_and_the_answers_of_the_state() {
    if !std::env::var_os(SparkCluster::PACKAGES).is_some_and(|folder| Path::new(&folder).is_dir()) {
        return quipu_testkit::skip("Java or Spark is not installed; see `cargo xtask setup`");
    }
    let cases = Cases::new();
    let spark = Spark::local();
    let mut session = spark.session(cases.dir());
    let forged = cases.all.last().unwrap();
    assert_eq!(verdict(&session.ask(&audit(forged.name, json!({})))), cases.verified(forged));
    sql::answers_as_the_state_does(&mut session, cases.dir());
}
