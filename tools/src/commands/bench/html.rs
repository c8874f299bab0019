//! Renders the report of one run, or a set of runs, as a single HTML file without scripts or external resources.
//!
//! All text from the report is escaped. Missing fields are left out, and are not an error.

use std::fmt::Write;

use serde_json::Value;

use super::plot::{Axis, Bar, Series, bar_chart, format_micros, format_short, line_chart};
use super::report::{array, describe_workload, field, is_several};
use super::resources::leader;
use crate::output::format::with_fields;
use crate::output::text::escape_html;

const STYLE: &str = include_str!("page.css");

/// Renders a report, or a set of the form `{"machine": {...}, "comparison": [...], "runs": [{"name", "report"}]}`.
pub(super) fn render_page(document: &Value) -> String {
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <title>quipu bench</title><style>{STYLE}</style></head><body>\n<h1>quipu bench</h1>\n"
    );
    match document.get("runs").and_then(Value::as_array) {
        None => out.push_str(&render_run("", document)),
        Some(runs) => {
            out.push_str(&render_machine(document.get("machine")));
            out.push_str(&render_overview(runs));
            out.push_str(&render_comparison(document.get("comparison")));
            for run in runs {
                let name = run.get("name").and_then(Value::as_str).unwrap_or_default();
                out.push_str(&render_run(name, run.get("report").unwrap_or(&Value::Null)));
            }
        }
    }
    out.push_str("</body></html>\n");
    out
}

/// Returns the number at a JSON pointer. Counts are stored as strings, so a string is parsed.
fn number(value: &Value, pointer: &str) -> Option<f64> {
    match value.pointer(pointer)? {
        Value::String(text) => text.parse().ok(),
        other => other.as_f64(),
    }
}

fn format_number(value: &Value, pointer: &str, show: impl Fn(f64) -> String) -> String {
    number(value, pointer).map_or_else(|| "-".to_owned(), show)
}

/// Returns the string or number at a JSON pointer as escaped text, or `-` if there is none.
fn text_at(value: &Value, pointer: &str) -> String {
    escape_html(&field(value, pointer))
}

/// A column of a table: its heading, the JSON pointer to its value in each row, and how to format that as a number.
/// Without a format, the value is shown as it is.
type Column = (&'static str, &'static str, Option<fn(f64) -> String>);

fn table(columns: &[Column], rows: &[Value]) -> String {
    let mut out = "<div class=\"scroll\"><table><tr>".to_owned();
    out.extend(columns.iter().map(|(heading, ..)| format!("<th>{}</th>", escape_html(heading))));
    out.push_str("</tr>");
    for row in rows {
        let cells = columns.iter().map(|(_, pointer, format)| {
            let text = format.map_or_else(|| text_at(row, pointer), |format| format_number(row, pointer, format));
            format!("<td>{text}</td>")
        });
        let _ = write!(out, "<tr>{}</tr>", String::from_iter(cells));
    }
    out.push_str("</table></div>\n");
    out
}

fn format_share(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Renders the commit, date and machine of a set.
fn render_machine(machine: Option<&Value>) -> String {
    let facts = machine.and_then(Value::as_object).into_iter().flatten();
    let facts: Vec<String> = facts
        .map(|(name, value)| {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            format!("{} {}", escape_html(name), escape_html(&value))
        })
        .collect();
    format!("<p>{}</p>\n", facts.join(" · "))
}

/// All runs in one table.
fn render_overview(runs: &[Value]) -> String {
    let with_leader = |run: &Value| {
        let processes = array(run, "/report/processes");
        let leader = processes.and_then(leader).cloned().unwrap_or_default();
        with_fields(run.clone(), [("leader", leader)])
    };
    let columns: &[Column] = &[
        ("run", "/name", None),
        ("committed/s", "/report/rate", Some(format_short)),
        ("p50", "/report/latency_us/p50", Some(format_micros)),
        ("p99", "/report/latency_us/p99", Some(format_micros)),
        ("failed", "/report/failed", Some(format_short)),
        ("rejected", "/report/rejected", Some(format_short)),
        ("bytes/tx, leader", "/leader/written_per_transaction", Some(format_short)),
        ("cpu µs/tx, leader", "/leader/cpu_us_per_transaction", Some(format_short)),
    ];
    table(columns, &Vec::from_iter(runs.iter().map(with_leader)))
}

/// Renders the comparison with an earlier set, if there is one.
fn render_comparison(rows: Option<&Value>) -> String {
    let Some(rows) = rows.and_then(Value::as_array).filter(|rows| !rows.is_empty()) else {
        return String::new();
    };
    let columns: &[Column] = &[
        ("run", "/run", None),
        ("figure", "/figure", None),
        ("before", "/before", Some(format_short)),
        ("now", "/now", Some(format_short)),
        ("ratio", "/ratio", Some(|ratio| format!("{ratio:.2}"))),
    ];
    format!(
        "<h2>Compared with an earlier run</h2><p>One run each, so differences of a few percent are noise.</p>{}",
        table(columns, rows)
    )
}

fn render_run(name: &str, report: &Value) -> String {
    let title = if name.is_empty() { text_at(report, "/workload") } else { escape_html(name) };
    let workload = describe_workload(report, |pointer| text_at(report, pointer));
    let mut out = format!("<h2>{title}</h2><p>{workload}</p>");
    out.push_str("<div class=\"tiles\">");
    let mut tile = |name: &str, pointer: &str, format: fn(f64) -> String| {
        let value = format_number(report, pointer, format);
        let _ = write!(out, "<div>{}<b>{value}</b></div>", escape_html(name));
    };
    tile("committed a second", "/rate", format_short);
    if is_several(report, "/operations") {
        tile("puts a second", "/puts_per_s", format_short);
    }
    tile("p50", "/latency_us/p50", format_micros);
    tile("p99", "/latency_us/p99", format_micros);
    tile("failed", "/failed", format_short);
    tile("rejected", "/rejected", format_short);
    if report.get("reads").is_some_and(Value::is_object) {
        tile("reads a second", "/reads/rate", format_short);
        tile("read p50", "/reads/latency_us/p50", format_micros);
    }
    tile("of the signature limit", "/ratio_to_verify_limit", format_share);
    tile("per synced write", "/ratio_to_synced_writes", format_short);
    tile("a bare put", "/limits/bare_put_us", format_micros);
    out.push_str("</div>\n");
    out.push_str(&render_timeline(report));
    out.push_str(&render_latencies(report));
    out.push_str(&render_limits(report));
    out.push_str(&render_processes(report));
    out
}

/// A line chart under a heading with its title.
fn titled_chart(title: &str, x: &Axis, y: &Axis, series: &[Series<'_>]) -> String {
    format!("<h3>{title}</h3>{}\n", line_chart(title, x, y, series))
}

fn y_values(series: &[Series<'_>]) -> impl Iterator<Item = f64> {
    series.iter().flat_map(|series| &series.points).map(|(_, y)| *y)
}

/// Plots the counts in each second of the run.
fn render_timeline(report: &Value) -> String {
    let Some(seconds) = report.get("course").and_then(Value::as_array) else {
        return String::new();
    };
    let all = ["committed", "failed", "rejected", "reads"].map(|name| {
        let counts = seconds.iter().map(|second| second.get(name).and_then(Value::as_f64).unwrap_or(0.0));
        let points = (0..3_600_u32).map(f64::from).zip(counts).collect();
        Series { name, points }
    });
    let used: Vec<Series<'_>> = all
        .into_iter()
        .filter(|series| series.name == "committed" || series.points.iter().any(|(_, count)| *count > 0.0))
        .collect();
    let max_count = y_values(&used).fold(0.0, f64::max);
    let last = u32::try_from(seconds.len()).map_or(1.0, f64::from) - 1.0;
    let x = Axis::linear(last.max(1.0), " s");
    titled_chart("Throughput over time", &x, &Axis::linear(max_count, "/s"), &used)
}

/// Plots latency by percentile, with logarithmic axes.
fn render_latencies(report: &Value) -> String {
    let curve = |pointer: &str| -> Vec<(f64, f64)> {
        let points = report.pointer(pointer).and_then(Value::as_array).into_iter().flatten();
        points
            .filter_map(|point| {
                let quantile = number(point, "/0")?;
                let micros = number(point, "/1")?;
                Some((-(1.0 - quantile).max(1e-5).log10(), micros.max(1.0).log10()))
            })
            .collect()
    };
    let all = [("transactions", "/latency_curve_us"), ("reads", "/reads/latency_curve_us")];
    let all: Vec<Series<'_>> = all
        .into_iter()
        .map(|(name, pointer)| Series { name, points: curve(pointer) })
        .filter(|series| !series.points.is_empty())
        .collect();
    let values = || y_values(&all).map(|y| 10_f64.powf(y));
    if all.is_empty() {
        return String::new();
    }
    let labels = ["0 %", "90 %", "99 %", "99.9 %", "99.99 %", "100 %"].map(str::to_owned);
    let x = Axis { low: 0.0, high: 5.0, ticks: (0..6_u8).map(f64::from).zip(labels).collect() };
    let y = Axis::logarithmic(values().fold(f64::MAX, f64::min), values().fold(0.0, f64::max), format_micros);
    titled_chart("Latency by percentile", &x, &y, &all)
}

/// Plots the commit rate next to the limits of the machine.
fn render_limits(report: &Value) -> String {
    let of = |pointer| number(report, pointer).unwrap_or(0.0);
    let bar = |name: &str, value: f64| Bar {
        name: name.to_owned(),
        parts: [0.0, value],
        text: format!("{}/s", format_short(value)),
    };
    let all = [
        bar("signature checks", of("/limits/verify_per_s")),
        bar("synced writes", of("/limits/synced_writes_per_s")),
        bar("signing", of("/signing/per_s")),
        bar("committed", of("/rate")),
    ];
    format!("<h3>Compared with the limits of the machine</h3>{}\n", bar_chart("Limits", &all))
}

/// Renders the resource use of each process, and the time in each pipeline stage of the leader.
fn render_processes(report: &Value) -> String {
    let Some(all) = report.get("processes").and_then(Value::as_array) else {
        return String::new();
    };
    let mut out = String::new();
    if let Some(leader_process) = leader(all) {
        let stages = array(leader_process, "/stages").unwrap_or_default();
        let bars_of = stages.iter().filter_map(|stage| {
            let queue = number(stage, "/queue_us/mean");
            let service = number(stage, "/service_us/mean");
            queue.or(service)?;
            let parts = [queue, service].map(|mean| mean.unwrap_or(0.0));
            let name = stage.get("name")?.as_str()?.to_owned();
            let text = parts.map(format_micros).join(" + ");
            Some(Bar { name, parts, text })
        });
        let bars: Vec<Bar> = bars_of.collect();
        let _ = writeln!(
            out,
            "<h3>Stages of {}: mean waiting time + mean processing time per transaction</h3>{}",
            text_at(leader_process, "/name"),
            bar_chart("Stages", &bars)
        );
    }
    let columns: &[Column] = &[
        ("process", "/name", None),
        ("cpu µs/tx", "/cpu_us_per_transaction", Some(format_short)),
        ("user s", "/cpu_user_s", Some(format_short)),
        ("system s", "/cpu_system_s", Some(format_short)),
        ("written bytes/tx", "/written_per_transaction", Some(format_short)),
        ("MiB", "/resident_mib", Some(format_short)),
        ("peak MiB", "/resident_peak_mib", Some(format_short)),
    ];
    out.push_str("<h3>Processes</h3>");
    out.push_str(&table(columns, all));
    for process in all {
        let _ = write!(out, "<details><summary>{} in detail</summary>", text_at(process, "/name"));
        out.push_str(&render_stages(process));
        out.push_str(&render_threads(process));
        out.push_str("</details>\n");
    }
    out
}

fn render_stages(process: &Value) -> String {
    let Some(stages) = process.get("stages").and_then(Value::as_array) else {
        return String::new();
    };
    let columns: &[Column] = &[
        ("stage", "/name", None),
        ("waiting: mean", "/queue_us/mean", Some(format_micros)),
        ("p50", "/queue_us/p50", Some(format_micros)),
        ("p99", "/queue_us/p99", Some(format_micros)),
        ("max", "/queue_us/max", Some(format_micros)),
        ("processing: mean", "/service_us/mean", Some(format_micros)),
        ("p50", "/service_us/p50", Some(format_micros)),
        ("p99", "/service_us/p99", Some(format_micros)),
        ("max", "/service_us/max", Some(format_micros)),
        ("batch size", "/mean_batch", None),
        ("busy", "/busy_share", Some(format_share)),
    ];
    table(columns, stages)
}

fn render_threads(process: &Value) -> String {
    let columns: &[Column] = &[
        ("threads", "/name", None),
        ("count", "/count", None),
        ("cpu s", "/cpu_s", None),
        ("waiting for a cpu s", "/ready_s", None),
    ];
    table(columns, array(process, "/threads").unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_rate_of_puts_is_shown_if_a_transaction_has_several() {
        let page = |operations| render_page(&json!({"rate": 3.0, "operations": operations, "puts_per_s": 21.0}));
        assert!(page("7").contains("puts a second<b>21"), "{}", page("7"));
        assert!(!page("1").contains("puts a second"));
    }

    #[test]
    fn a_page_has_nothing_from_elsewhere_and_no_markup_of_the_report() {
        let nasty = "<img src=x onerror=\"alert('1')\">&";
        let stage = json!({"name": nasty, "queue_us": {"count": "1", "mean": 5.0, "p50": 4}, "service_us": null});
        let process = json!({"name": nasty, "stages": [stage, {"name": "pool", "queue_us": {"count": "2"}}],
            "threads": [{"name": nasty, "count": 1, "cpu_s": nasty}]});
        let report = json!({
            "workload": nasty, "loop": nasty, "nodes": nasty, "rate": 10.0, "keys": {"choice": nasty},
            "course": [{"committed": 3}, {"committed": 5, "failed": 1}],
            "latency_curve_us": [[0.0, 10], [0.5, 100], [1.0, 1000]],
            "reads": {"latency_curve_us": [[0.5, 1]]},
            "processes": [process],
            "payments": {"hot_percent": nasty},
        });
        let document = json!({
            "machine": {nasty: nasty, "cores": 2},
            "comparison": [{"run": nasty, "figure": nasty, "before": 1.0, "now": 2.0, "ratio": 2.0}],
            "runs": [{"name": nasty, "report": report}],
        });
        for page in [
            render_page(&document),
            render_page(&report),
            render_page(&json!(null)),
            render_page(&json!({"runs": [1, {}]})),
        ] {
            assert!(!page.contains("<img") && !page.contains("onerror=\""), "{page}");
            for elsewhere in ["http:", "https:", "//", "<script", "<link", "@import", "url("] {
                assert!(!page.contains(elsewhere), "{elsewhere}");
            }
            assert!(page.contains("width=device-width") && page.contains("prefers-color-scheme: dark"));
            assert!(page.ends_with("</html>\n"));
        }
        let page = render_page(&document);
        assert!(page.matches("&lt;img").count() > 8);
        assert_eq!(page.matches("<svg").count(), 2, "the course and the latencies");
        assert_eq!(page.matches("<polyline").count(), 4, "committed, failed; transactions, reads");
    }
}
