//! Compares two sets of results: the ratio of each figure, and the median ratio of each kind of figure.

use serde_json::{Value, json};

use super::report::{Metric, median};

/// The figures that are compared: name, location, and whether more is better.
const FIGURES: [(&str, Metric, bool); 5] = [
    ("committed a second", Metric::At("/rate"), true),
    ("p50, us", Metric::At("/latency_us/p50"), false),
    ("p99, us", Metric::At("/latency_us/p99"), false),
    (
        "cpu us a transaction, all processes",
        Metric::ProcessSum("cpu_us_per_transaction"),
        false,
    ),
    (
        "bytes a transaction, all nodes",
        Metric::ProcessSum("written_per_transaction"),
        false,
    ),
];

/// Returns a row for each figure that both sets have, followed by the median ratio of each kind.
pub(super) fn rows(earlier: &Value, runs: &[Value]) -> Vec<Value> {
    let mut rows = Vec::new();
    let mut medians = Vec::new();
    for (figure, metric, more_is_better) in &FIGURES {
        let mut ratios = Vec::new();
        for run in runs {
            let name = run.get("name").and_then(Value::as_str).unwrap_or_default();
            let before = find_report(earlier, name).and_then(|before| metric.read(before));
            let now = run.get("report").and_then(|report| metric.read(report));
            let (Some(before), Some(now)) = (before, now) else {
                continue;
            };
            if before > 0.0 {
                let ratio = now / before;
                ratios.push(ratio);
                rows.push(json!({
                    "run": name, "figure": figure, "before": before, "now": now, "ratio": ratio,
                    "more_is_better": more_is_better,
                }));
            }
        }
        if let Some(ratio) = median(ratios) {
            medians.push(json!({
                "run": "median of all", "figure": figure, "ratio": ratio, "more_is_better": more_is_better,
            }));
        }
    }
    rows.extend(medians);
    rows
}

fn find_report<'a>(set: &'a Value, name: &str) -> Option<&'a Value> {
    let runs = set.get("runs")?.as_array()?;
    runs.iter()
        .find(|run| run.get("name").is_some_and(|found| found == name))?
        .get("report")
}

pub(super) fn print(rows: &[Value]) {
    if rows.is_empty() {
        return;
    }
    println!("\n== compared with the earlier set (one run each: a few percent are noise, and more on a busy machine)");
    for row in rows {
        let number = |name: &str| {
            let value = row.get(name).and_then(Value::as_f64);
            value.map_or_else(|| "-".to_owned(), |value| format!("{value:.1}"))
        };
        let text = |name: &str| row.get(name).and_then(Value::as_str).unwrap_or_default();
        let ratio = row.get("ratio").and_then(Value::as_f64).unwrap_or(1.0);
        let more_is_better = row.get("more_is_better") == Some(&Value::Bool(true));
        let verdict = match ratio {
            _ if (ratio - 1.0).abs() < 0.05 => "",
            _ if (ratio > 1.0) == more_is_better => "better",
            _ => "worse",
        };
        println!(
            "{:36} {:36} {:>10} {:>10}  x {ratio:.2} {verdict}",
            text("run"),
            text("figure"),
            number("before"),
            number("now"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(rates: &[(&str, f64)]) -> Vec<Value> {
        let run = |(name, rate): &(&str, f64)| json!({"name": name, "report": {"rate": rate}});
        rates.iter().map(run).collect()
    }

    #[test]
    fn it_matters_not_which_node_led() {
        let run = |costs: [f64; 2]| {
            let processes = costs.map(|cost| json!({"cpu_us_per_transaction": cost}));
            vec![json!({"name": "a", "report": {"processes": processes}})]
        };
        let rows = rows(&json!({"runs": run([30.0, 10.0])}), &run([10.0, 30.0]));
        assert_eq!(rows[0]["now"], 40.0);
        assert_eq!(rows[0]["ratio"], 1.0);
        assert!(super::rows(&json!({"runs": run([1.0, 1.0])}), &set(&[("a", 1.0)])).is_empty());
    }

    #[test]
    fn what_both_have_is_compared_and_the_middle_ratio_stands_at_the_end() {
        let earlier = json!({"runs": set(&[("a", 100.0), ("b", 100.0), ("c", 100.0), ("gone", 1.0)])});
        let rows = rows(&earlier, &set(&[("a", 50.0), ("b", 300.0), ("c", 110.0), ("new", 7.0)]));
        let ratios: Vec<f64> = rows.iter().map(|row| row["ratio"].as_f64().unwrap()).collect();
        assert_eq!(ratios, [0.5, 3.0, 1.1, 1.1]);
        assert_eq!(rows[3]["run"], "median of all");
        assert!(super::rows(&json!({}), &set(&[("a", 1.0)])).is_empty());
    }
}
