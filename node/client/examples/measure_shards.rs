//! Measures what intents and shards cost, on running development networks. See `docs/performance.md`.
//!
//! - `measure_shards latency DIR` alternates certified puts with intents that span two shards of `DIR`.
//! - `measure_shards processor DIR...` sends single-shard puts to each network in turn, and reports the processor time
//!   that its nodes spent on a put. A network without shards can be among them. It loads one shard at a time, so that
//!   its blocks are as full as on a machine of its own.
//! - `measure_shards processor-mixed DIR...` loads all shards at once.

#![expect(clippy::print_stdout, reason = "the results are the output")]

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use quipu_client::crypto::{key_file, random};
use quipu_client::genesis::ceremony;
use quipu_client::ledger::operation::{Namespace, Operation};
use quipu_client::ledger::shard::Bucket;
use quipu_client::linked::{Ledger, Ledgers, Shards, Written};
use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const TIMEOUT: Duration = Duration::from_secs(60);
const LATENCY_PAIRS: usize = 200;
/// Longer than the leader's pauses between certificates and before an empty block, so that each write is a lone one.
const PAUSE: Duration = Duration::from_millis(150);
const ROUNDS: usize = 7;
const PUTS: u32 = 20_000;
const CLIENTS_PER_LEDGER: usize = 256;

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    quipu_client::transport::runtime()?.block_on(async {
        match arguments.split_first() {
            Some((mode, [dir])) if mode == "latency" => latency(dir.as_ref()).await,
            Some((mode, dirs)) if mode == "processor" => processor(dirs, false).await,
            Some((mode, dirs)) if mode == "processor-mixed" => processor(dirs, true).await,
            _ => Err("usage: measure_shards latency DIR | processor DIR... | processor-mixed DIR...".into()),
        }
    })
}

async fn connect(dir: &Path) -> Result<(Ledgers, Option<Shards>)> {
    let genesis = ceremony::read_complete(&dir.join("genesis.toml"))?;
    let key = key_file::read(&dir.join("client.key"), None)?;
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &key, ClientSettings::default())?;
    let ledgers = Ledgers::new(Ledger::new(genesis, client, key, TIMEOUT));
    ledgers.add_linked(ledgers.first()).await?;
    let shards = ledgers.shards(&Namespace::new("default")?).await?;
    Ok((ledgers, shards))
}

/// A put of 200 bytes under a new, random key.
fn put() -> Result<Operation> {
    Ok(Operation::Put {
        namespace: Namespace::new("default")?,
        key: hex::encode(random::bytes::<16>()?).into(),
        value: random::bytes::<200>()?.into(),
    })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

async fn latency(dir: &Path) -> Result<()> {
    let shards = connect(dir).await?.1.ok_or("the network has no shards")?;
    let (mut certified, mut provable, mut intents) = (Vec::new(), Vec::new(), Vec::new());
    while intents.len() < LATENCY_PAIRS {
        let pair = [put()?, put()?];
        if shards.split(&pair)?.len() < 2 {
            continue;
        }
        let started = Instant::now();
        shards.apply(&pair).await?;
        intents.push(started.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(PAUSE).await;

        let started = Instant::now();
        let Written::Transaction(ledger, applied) = shards.apply(&[put()?]).await? else {
            return Err("a single put became an intent".into());
        };
        let (height, id) = (applied.version.height, applied.id.ok_or("the put has no id")?);
        ledger
            .client
            .call(RequestBody::AwaitCertified { height }, TIMEOUT)
            .await?;
        certified.push(started.elapsed().as_secs_f64() * 1e3);
        ledger
            .client
            .call(RequestBody::AwaitCertified { height: height.next() }, TIMEOUT)
            .await?;
        let request = RequestBody::Prove {
            id,
            newest: false,
            since: None,
        };
        while !matches!(
            ledger.client.call(request.clone(), TIMEOUT).await?,
            ResponseBody::Proof { .. }
        ) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        provable.push(started.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(PAUSE).await;
    }
    let [certified, provable, intent] = [certified, provable, intents].map(median);
    println!("medians of {LATENCY_PAIRS}: intent {intent:.1} ms");
    println!(
        "put until its block is certified: {certified:.1} ms, ratio {:.2}",
        intent / certified
    );
    println!(
        "put until it has a receipt: {provable:.1} ms, ratio {:.2}",
        intent / provable
    );
    Ok(())
}

/// The processor time that all nodes have used, in seconds.
async fn processor_time(ledgers: &Ledgers) -> Result<f64> {
    let mut total = Duration::ZERO;
    for ledger in ledgers.known() {
        for node in &ledger.genesis.membership().nodes {
            let ResponseBody::Measures(metrics) = ledger
                .client
                .call_node(node.slot, RequestBody::Measures, TIMEOUT)
                .await?
            else {
                return Err("a node sent no metrics".into());
            };
            total = total.saturating_add(Duration::from_millis(
                metrics.usage.user_ms.saturating_add(metrics.usage.system_ms),
            ));
        }
    }
    Ok(total.as_secs_f64())
}

async fn processor(dirs: &[String], is_mixed: bool) -> Result<()> {
    let mut networks = Vec::new();
    for dir in dirs {
        networks.push((connect(dir.as_ref()).await?, Vec::new()));
    }
    for _ in 0..ROUNDS {
        for ((ledgers, shards), samples) in &mut networks {
            let (before, writer) = (processor_time(ledgers).await?, ledgers.first().writer());
            let write = async |put: Operation| -> Result<()> {
                match &shards {
                    Some(shards) => drop(shards.apply(&[put]).await?),
                    None => drop(writer.apply(&[put]).await?),
                }
                Ok(())
            };
            let mut puts = (0..PUTS).map(|_| put()).collect::<Result<Vec<_>>>()?;
            let mut clients = CLIENTS_PER_LEDGER;
            match &shards {
                Some(shards) if !is_mixed => puts.sort_by_cached_key(|put| shards.route(Bucket::of(put.key()))),
                _ => clients = clients.saturating_mul(ledgers.known().len()),
            }
            stream::iter(puts)
                .map(write)
                .buffer_unordered(clients)
                .try_collect::<()>()
                .await?;
            samples.push((processor_time(ledgers).await? - before) * 1e6 / f64::from(PUTS));
        }
    }
    let first = networks.first().map(|(_, samples)| samples.clone()).unwrap_or_default();
    for (dir, (_, samples)) in dirs.iter().zip(networks) {
        let ratio = median(
            samples
                .iter()
                .zip(&first)
                .map(|(sample, first)| sample / first)
                .collect(),
        );
        println!(
            "{dir}: {:.0} us of processor for each put, ratio to the first {ratio:.2}",
            median(samples)
        );
    }
    Ok(())
}
