//! The checks of a running node's background tasks and access log, whose failures the node reports at `/readyz`.

use quipu_node::start::PreparedNode;
use serde_json::Value;

use super::Diagnosis;
use super::operations::readiness;

const CHECK: &str = "tasks";

/// Returns one result for each failing task, or a single one if none fails. A failing access log adds another.
pub(super) fn run_checks(prepared: &PreparedNode) -> Vec<Diagnosis> {
    let Some(readiness) = readiness(prepared) else {
        let detail = "not checked: the node's operations endpoint does not answer over plain HTTP";
        let advice = "set operations.listen; with operations.tls, read the warnings of /readyz yourself";
        return vec![Diagnosis::warning(CHECK, detail, advice)];
    };
    diagnose(&readiness)
}

fn diagnose(readiness: &Value) -> Vec<Diagnosis> {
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
    // A node whose merges wait for disk space does all its work.
    let diagnose = |reason: &str| {
        let diagnosis = if reason.starts_with("merge: ") { Diagnosis::warning } else { Diagnosis::failed };
        diagnosis(CHECK, reason.to_owned(), advice)
    };
    let mut diagnoses = Vec::from_iter(reasons.map(diagnose));
    if diagnoses.is_empty() {
        diagnoses.push(Diagnosis::passed(CHECK, "no background task is failing"));
    }
    // The checks over QUIC cannot see this failure, because they connect with the node's key, whose reads are served.
    if readiness.get("part").is_some_and(|part| part == "access_log") {
        let detail = "it cannot be written, so the node refuses reads and HTTP requests";
        let advice = "the node's log has the cause; see \"When the disk is full\" in docs/access-log.md";
        diagnoses.push(Diagnosis::failed("access log", detail, advice));
    }
    diagnoses
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::DiagnosisStatus;
    use super::*;

    fn failed_checks(readiness: &Value) -> Vec<&'static str> {
        let failed = diagnose(readiness).into_iter().filter(|diagnosis| diagnosis.status == DiagnosisStatus::Failed);
        failed.map(|diagnosis| diagnosis.check).collect()
    }

    #[test]
    fn a_node_that_cannot_write_its_access_log_fails_a_check() {
        assert_eq!(failed_checks(&json!({"ready": false, "part": "access_log"})), ["access log"]);
        assert!(failed_checks(&json!({"ready": true})).is_empty());
    }
}
