//! The queries in `tools/sql/spark` on the tables of several shards, and on tables that a release wrote.

use serde_json::{Value, json};

use super::harness::Session;
use crate::linked::give_up;
use crate::packages::source;
use crate::parquet::shards::{DEPARTURE, check_queries, check_released_queries};
use crate::shard_copies::stopped_ledgers;

pub(super) fn query(session: &mut Session, name: &str, args: &Value) -> Vec<Value> {
    let sql = std::fs::read_to_string(source(&format!("tools/sql/spark/{name}.sql"))).unwrap();
    serde_json::from_value(session.ask(&json!({"sql": sql, "args": args}))).unwrap()
}

pub(super) fn answer_as_one_ledger(session: &mut Session) {
    let net = stopped_ledgers();
    net.ok("export net --format parquet --out tables");
    let by_url = session.ask(&json!({"tables": format!("file://{}", net.path("tables").display())}));
    assert_eq!(session.ask(&json!({"tables": net.path("tables")})), by_url);
    let departure = session.ask(&json!({"sql": DEPARTURE, "args": {}}))[0]["time"].clone();
    check_queries(|name, args| query(session, name, args), &departure);

    session.ask(&json!({"tables": net.path("released/east")}));
    check_released_queries(|name, args| query(session, name, args));

    let (net, _) = give_up::restored();
    net.ok("shard give-up shard1");
    give_up::export(&net);
    session.ask(&json!({"tables": net.path("tables")}));
    give_up::check_queries(|name, args| query(session, name, args));
}
