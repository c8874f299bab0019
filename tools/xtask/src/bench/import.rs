//! The workload `import`: the rate of `quipu tx import`, from the start of the command to its end.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::random_puts::RandomPuts;
use super::testbed::Testbed;
use super::usage;

/// The file has this many records for each second of the turn.
const RECORDS_PER_SECOND: u32 = 10_000;

pub(super) fn measure(testbed: &Testbed<'_>) -> anyhow::Result<Value> {
    let records = testbed.seconds.saturating_mul(RECORDS_PER_SECOND);
    let puts = RandomPuts::new();
    let mut text = String::new();
    for (key, value) in (0..records).map(|_| puts.draw()) {
        writeln!(text, r#"{{"id":"bench/import/{key}","value":"{value}"}}"#)?;
    }
    let file = testbed.network.dir.join("records.ndjson");
    std::fs::write(&file, text)?;
    // The command fails unless every record is applied.
    let usage = usage::measure(testbed.network.command(&["tx", "import", "--key=id", "--value=value"]).arg(file))?;
    Ok(json!({"figures": Value::from_iter(usage.figures("the command", records.into()))}))
}
