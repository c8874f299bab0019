//! Runs the scenarios in `tests/scenarios` on every surface, and on three kinds of ledger. `docs/contributing.md` has
//! their format.
//!
//! A runner only translates a step for its surface. All comparisons are here, and all expected values are in the scenarios.

mod command_line;
mod features;
mod http;
mod ledger;
mod program;
mod rust;
mod scenario;

use serde_json::{Value, json};

use self::features::Features;
use self::ledger::{Kind, TestLedger};
use self::scenario::{Run, Scenario};

/// The surfaces, as scenarios name them, in the order of the manual's table.
const SURFACES: [&str; 6] = ["cli", "node", "gateway", "rust", "python", "typescript"];

/// Carries out steps on one surface.
trait Runner {
    /// The answer has a `result` or an `error` code, and may have a `message` and `warnings`.
    fn run(&mut self, step: &Value) -> Value;
}

/// The answer to a step for which a surface has no call.
fn unsupported() -> Value {
    json!({"error": "unsupported"})
}

/// Text as it is, or the bytes of `{"hex": ...}`.
fn bytes(data: &Value) -> Vec<u8> {
    data.as_str().map_or_else(|| hex::decode(data["hex"].as_str().unwrap()).unwrap(), Into::into)
}

/// The inverse of [`bytes`].
fn data(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex::encode(bytes)}), Into::into)
}

/// The result of a read, from the JSON that the HTTP API and the command line have in common. Null means "not found".
fn read_result(step: &Value, json: &Value) -> Value {
    let list = |name: &str, item: &dyn Fn(&Value) -> Value| {
        Value::from_iter(json[name].as_array().into_iter().flatten().map(item))
    };
    match step["do"].as_str().unwrap() {
        "get" | "private_get" => {
            let part = |name: &str| json["version"][name].as_str();
            let version = part("height").zip(part("position")).map(|(height, position)| format!("{height}.{position}"));
            json!({"value": json["value"], "version": version})
        }
        "scan" => json!({"entries": list("entries", &|it| json!([it["key"], it["value"]]))}),
        "history" => {
            json!({"values": list("entries", &|it| it["value"].clone()), "times": list("entries", &|it| it["time"].clone())})
        }
        "statement" => json!({"postings": list("postings", &|it| json!([it["kind"], it["amount"]]))}),
        "instruct" => json!({"repeated": json["already"]}),
        _ => json!({"available": json["available"], "held": json["held"], "status": json["status"]}),
    }
}

/// The result of `watch` or `payments`, from transactions in that JSON.
fn stream_result(step: &Value, transactions: impl Iterator<Item = Value>) -> Value {
    let count = usize::try_from(step["count"].as_u64().unwrap()).unwrap();
    let is_watch = step["do"] == "watch";
    let items = transactions.filter(|it| it["status"] == "applied").flat_map(|transaction| {
        let list = |name: &str| {
            let items = transaction[name].as_array().into_iter().flatten();
            items.filter(|it| it["namespace"] == step["namespace"])
        };
        if is_watch {
            let writes = list("operations").filter(|it| it["kind"] != "require");
            let writes = writes.filter(|it| bytes(&it["key"]).starts_with(&bytes(&step["prefix"])));
            return Vec::from_iter(writes.map(|it| json!([it["key"], it["value"]])));
        }
        // A client decodes a payment from the put that its instruction names.
        let names_its_put = |instruction: &&Value| {
            let index: usize = instruction["operation"].as_str().unwrap().parse().unwrap();
            let put = &transaction["operations"][index];
            put["kind"] == "put" && put["namespace"] == step["namespace"]
        };
        let payments = list("instructions").filter(|it| it["asset"] == step["asset"] && it["to"] == step["payee"]);
        payments.filter(|it| it["kind"] != "hold").filter(names_its_put).map(|it| it["id"].clone()).collect()
    });
    json!({if is_watch { "writes" } else { "ids" }: Vec::from_iter(items.take(count))})
}

/// Runs each scenario once for each surface. All runs pause at their step `age`, so that the ledger ages only once.
fn run_all(kind: Kind) {
    let _writes = quipu_testkit::beside_writes();
    let ledger = TestLedger::start(kind);
    let features = Features::from_manual();
    let mut runners = ledger.runners();
    let scenarios = Scenario::all(kind);
    let mut runs = Vec::new();
    for scenario in &scenarios {
        let is_run = |surface: &&str| kind != Kind::Hosted || matches!(*surface, "python" | "typescript");
        for surface in SURFACES.into_iter().filter(|surface| runners.contains_key(surface)).filter(is_run) {
            runs.push(Run::new(scenario, surface, &ledger, runs.len()));
        }
    }
    let mut advance = |runs: &mut [Run<'_>]| runs.iter_mut().for_each(|run| run.advance(&mut runners, &features));
    advance(&mut runs);
    ledger.age();
    advance(&mut runs);
    let differences = Vec::from_iter(runs.iter().flat_map(Run::differences).map(String::as_str));
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
fn every_surface_agrees_on_a_plain_ledger() {
    run_all(Kind::Plain);
}

#[test]
fn every_surface_agrees_on_a_pruned_ledger() {
    run_all(Kind::Pruned);
}

#[test]
fn every_surface_agrees_on_shards_after_a_move() {
    run_all(Kind::Sharded);
}

#[test]
fn the_clients_of_hosted_members_agree_with_the_other_surfaces() {
    run_all(Kind::Hosted);
}
