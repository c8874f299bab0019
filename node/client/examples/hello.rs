//! Writes a key and reads it back. Usage: `hello DIR KEY VALUE`, where `quipu network up` created `DIR`.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quipu_client::crypto::id::{NetworkId, TimeMs};
use quipu_client::crypto::key::SecretKey;
use quipu_client::crypto::{key_file, random};
use quipu_client::genesis::ceremony;
use quipu_client::ledger::operation::{Namespace, Operation};
use quipu_client::ledger::result::Outcome;
use quipu_client::ledger::transaction::{SignedTransaction, TRANSACTION_VERSION, TransactionBody};
use quipu_client::protocol::{Consistency, RequestBody, ResponseBody, TransactionStatus};
use quipu_client::{Client, ClientError, ClientSettings, KnownNetwork};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The deadline of one request, including its retries on other nodes.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a transaction stays valid. It must not exceed the network's `max_lifetime`.
const LIFETIME: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, key, value] = arguments.as_slice() else {
        return Err("usage: hello DIR KEY VALUE".into());
    };
    run(Path::new(dir), key, value, &mut std::io::stdout()).await
}

pub(crate) async fn run(dir: &Path, key: &str, value: &str, out: &mut impl Write) -> Result<()> {
    // The genesis lists the nodes and their keys. The member's key signs transactions and authenticates the client.
    let genesis = ceremony::read_complete(&dir.join("genesis.toml"))?;
    let secret = key_file::read(&dir.join("client.key"), None)?;
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &secret, ClientSettings::default())?;

    let namespace = Namespace::new("default")?;
    let put = Operation::Put {
        namespace: namespace.clone(),
        key: key.into(),
        value: value.into(),
    };
    let transaction = sign(genesis.network_id(), &secret, vec![put])?;
    let status = submit(&client, &transaction, TIMEOUT).await?;
    match status.outcome {
        Outcome::Applied => writeln!(out, "applied in block {}", status.version.height)?,
        Outcome::Failed(reason) => return Err(format!("in the chain, but without effect: {reason}").into()),
    }

    let get = RequestBody::Get {
        namespace,
        key: key.into(),
        at: None,
        consistency: Consistency::Linearizable,
    };
    match client.call(get, TIMEOUT).await? {
        ResponseBody::Value { entry: Some(entry), .. } => writeln!(out, "{key} = {}", entry.value.escape_ascii())?,
        ResponseBody::Value { entry: None, .. } => writeln!(out, "{key} has been deleted since")?,
        other => return Err(format!("cannot read {key}: {other:?}").into()),
    }
    client.close().await;
    Ok(())
}

/// Signs a transaction that applies `operations` atomically.
pub(crate) fn sign(network: NetworkId, secret: &SecretKey, operations: Vec<Operation>) -> Result<SignedTransaction> {
    let expires_at = SystemTime::now().duration_since(UNIX_EPOCH)?.saturating_add(LIFETIME);
    let body = TransactionBody {
        version: TRANSACTION_VERSION,
        network,
        sender: secret.public(),
        nonce: random::bytes()?,
        expires_at: TimeMs(expires_at.as_millis().try_into()?),
        operations,
        memo: Vec::new(),
    };
    Ok(SignedTransaction::sign(body, secret)?)
}

/// Submits a transaction, and returns its position and outcome once it is executed.
pub(crate) async fn submit(client: &Client, signed: &SignedTransaction, wait: Duration) -> Result<TransactionStatus> {
    match client.submit(signed, wait).await {
        Ok(ResponseBody::Executed(status)) => Ok(status),
        // The outcome is unknown. Send the same transaction again: it is executed at most once, whereas a newly signed
        // copy could be applied as well. An error now would not show what became of the first attempt.
        Ok(ResponseBody::Pending) | Err(ClientError::Unresolved { .. }) => match client.submit(signed, wait).await {
            Ok(ResponseBody::Executed(status)) => Ok(status),
            _ => Err(format!("outcome unknown: check `quipu tx show {}`", signed.id()).into()),
        },
        Ok(ResponseBody::Rejected(rejection)) => Err(format!("not accepted: {rejection}").into()),
        Ok(ResponseBody::Unavailable(reason)) => Err(format!("not accepted: {reason}").into()),
        Err(error) => Err(format!("not accepted: {error}").into()),
        Ok(other) => Err(format!("outcome unknown: unexpected response {other:?}").into()),
    }
}
