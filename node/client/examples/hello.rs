//! Writes a key and reads it back. Usage: `hello DIR KEY VALUE`, where `quipu network up` created `DIR`.

use std::{error::Error, io::Write, path::Path, time::Duration};

use quipu_client::ledger::operation::{Namespace, Operation};
use quipu_client::{Client, ClientSettings, KnownNetwork, crypto::key_file, genesis::ceremony};

/// The deadline of one request, including its retries on other nodes.
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match Vec::from_iter(std::env::args()).as_slice() {
        [_, dir, key, value] => run(Path::new(dir), key, value, &mut std::io::stdout()).await,
        _ => Err("usage: hello DIR KEY VALUE".into()),
    }
}

pub(crate) async fn run(dir: &Path, name: &str, text: &str, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    // The genesis lists the nodes and their keys. The member's key signs transactions and authenticates the client.
    let genesis = ceremony::read_complete(&dir.join("genesis.toml"))?;
    let secret = key_file::read(&dir.join("client.key"), None)?;
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &secret, ClientSettings::default())?;

    let default = Namespace::new("default")?;
    let namespace = default.clone();
    let key = name.into();
    let value = text.into();
    let writer = client.writer(&secret, genesis.network_id(), TIMEOUT);
    let applied = writer.apply(&[Operation::Put { namespace, key, value }]).await?;
    writeln!(out, "applied in block {}", applied.version.height)?;

    let entry = client.reader(TIMEOUT).get(&default, name.as_bytes()).await?;
    writeln!(out, "{name} = {}", entry.ok_or("deleted since")?.value.escape_ascii())?;
    client.close().await;
    Ok(())
}
