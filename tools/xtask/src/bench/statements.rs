//! `cargo xtask bench statements`: whether a page of a statement gets slower as its account gains entries.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::network::Network;
use super::report::{field, median, median_and_range};
use super::{Programs, http};
use crate::cleanup::CleanupGuard;

/// The entries of the short and of the long statement. Each number is also the label of its account.
const ENTRIES: [usize; 2] = [100, 100_000];
const PAGE: usize = 50;
const ROUNDS: usize = 101;

pub(super) fn run(root: &Path, programs: &Programs) -> anyhow::Result<()> {
    let quipu = programs.quipu(root)?;
    CleanupGuard::scope("statements", &quipu, |folder| {
        let network = Network::new(&quipu, folder.join("net"));
        let address = network.start("1")?.pointer("/nodes/0").and_then(http::address);
        fill(&network, &folder.join("payments.csv"))?;
        let mut stream = http::connect(&address.context("the node serves no HTTP")?)?;
        // Returns the milliseconds that a page took, and the time of its first entry.
        let mut page = |entries: usize, query: &str| {
            let path = format!("/v1/assets/cash/EUR/accounts/client%2F{entries}/statement?limit={PAGE}&{query}");
            let started = Instant::now();
            let body = http::get(&mut stream, &path)?;
            let (elapsed, page) = (started.elapsed(), serde_json::from_slice::<Value>(&body)?);
            let postings = page.get("postings").and_then(Value::as_array).map_or(0, Vec::len);
            ensure!(postings >= PAGE, "{path} has only {postings} entries");
            anyhow::Ok((
                elapsed.as_secs_f64() * 1e3,
                field(&page, "/postings/0/time").parse::<u64>()?,
            ))
        };
        let ([short, long], newest) = (ENTRIES, "reverse=true");
        let times = [page(short, "")?.1, page(long, "")?.1.midpoint(page(long, newest)?.1)];
        let dated = times.map(|time| format!("since={time}"));
        for (name, [of_short, of_long]) in [("newest page", [newest; 2].map(String::from)), ("from a date", dated)] {
            let rounds = (0..ROUNDS).map(|_| Ok((page(short, &of_short)?.0, page(long, &of_long)?.0)));
            let rounds = rounds.collect::<anyhow::Result<Vec<_>>>()?;
            let ratios = Vec::from_iter(rounds.iter().map(|(short, long)| long / short));
            println!(
                "{name}: {:.2} ms with {long} entries, {} times as long as with {short}",
                median(rounds.iter().map(|(_, long)| *long)).unwrap_or_default(),
                median_and_range(&ratios, 2).unwrap_or_default(),
            );
        }
        network.stop()
    })
}

fn fill(network: &Network, file: &Path) -> anyhow::Result<()> {
    let asset = |arguments: &[&str]| network.run(&[&["asset"], arguments, &["--namespace=cash"]].concat());
    network.run(&["namespace", "add", "cash", "--policy=assets", "--writers=everyone"])?;
    asset(&["define", "EUR", "--decimals=2"])?;
    for entries in ENTRIES {
        let (account, mut rows) = (format!("client/{entries}"), "id,from,to,amount\n".to_owned());
        (0..entries).try_for_each(|row| writeln!(rows, "pay-{entries}-{row},client,{account},1"))?;
        std::fs::write(file, rows)?;
        asset(&["open", &account, "--asset=EUR"])?;
        asset(&["import", &file.to_string_lossy(), "--asset=EUR"])?;
    }
    Ok(())
}
