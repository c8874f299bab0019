//! The workload `archive`: the size of an archive, and the speed and memory of the commands that write and read one.

use serde_json::{Value, json};

use super::testbed::Testbed;
use super::usage::{self, size_of_tree};

/// The usual length of the chain.
const PUTS: u64 = 1_000_000;

pub(super) fn measure(testbed: &Testbed<'_>) -> anyhow::Result<Value> {
    let network = &testbed.network;
    let puts = testbed.sized(PUTS);
    let mut figures = Vec::new();
    network.bench(&format!("--transactions {puts} --clients 1024"))?;
    network.stop()?;
    for (name, line) in [
        ("archive create", "archive create node1 --to archive"),
        ("Parquet export", "export archive --format parquet --out tables"),
        ("verify", "verify archive --genesis genesis.toml"),
        ("audit", "audit archive --genesis genesis.toml"),
        ("audit on one thread", "audit archive --genesis genesis.toml --threads 1"),
    ] {
        let usage = usage::measure(network.command(&[]).args(line.split(' ')).current_dir(&network.dir))?;
        figures.extend(usage.figures(name, puts));
    }
    for folder in ["archive", "tables"] {
        let bytes = size_of_tree(&network.dir.join(folder))?;
        figures.push((format!("{folder}: bytes a put"), bytes as f64 / puts as f64));
    }
    Ok(json!({"figures": Value::from_iter(figures)}))
}
