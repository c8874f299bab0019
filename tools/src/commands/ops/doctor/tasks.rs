//! The check of a running node's background tasks, which the node lists among the warnings of `/readyz` if they fail.

use quipu_node::start::PreparedNode;
use serde_json::Value;

use super::Diagnosis;
use super::archive::readiness;

const CHECK: &str = "tasks";

/// Returns one result for each failing task, or a single one if none fails.
pub(super) fn run_checks(prepared: &PreparedNode) -> Vec<Diagnosis> {
    let Some(readiness) = readiness(prepared) else {
        let detail = "not checked: the node's operations endpoint does not answer over plain HTTP";
        let advice = "set operations.listen; with operations.tls, read the warnings of /readyz yourself";
        return vec![Diagnosis::warning(CHECK, detail, advice)];
    };
    if readiness.get("part").is_some_and(|part| part == "start") {
        let advice = "watch the node's log, and run `quipu doctor` again once the node has started";
        return vec![Diagnosis::warning(CHECK, "not checked: the node is starting", advice)];
    }
    let warnings = readiness.get("warnings").and_then(Value::as_array);
    let warnings = warnings.into_iter().flatten();
    let reasons = warnings
        .filter(|warning| warning.get("part").is_some_and(|part| part == "task"))
        .filter_map(|warning| warning.get("reason")?.as_str());
    let advice = "see \"Background tasks\" in docs/operating.md";
    let mut diagnoses = Vec::from_iter(reasons.map(|reason| Diagnosis::failed(CHECK, reason, advice)));
    if diagnoses.is_empty() {
        diagnoses.push(Diagnosis::passed(CHECK, "no background task is failing"));
    }
    diagnoses
}
