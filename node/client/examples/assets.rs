//! An asset register. Usage: `assets ASSET`, in a folder that has the network's folder `net`.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quipu_client::crypto::id::{Height, TimeMs};
use quipu_client::crypto::{key_file, random};
use quipu_client::genesis::ceremony;
use quipu_client::genesis::text::write_time;
use quipu_client::ledger::block::Block;
use quipu_client::ledger::operation::{Condition, Namespace, Operation};
use quipu_client::ledger::proof::{StateProof, StateQuery};
use quipu_client::ledger::receipt::VerifyPolicy;
use quipu_client::ledger::result::{Outcome, Reason};
use quipu_client::ledger::state::StateKey;
use quipu_client::ledger::transaction::{SignedTransaction, TRANSACTION_VERSION, TransactionBody};
use quipu_client::protocol::{Consistency, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork, ReadOptions};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<()> {
    let asset = std::env::args().nth(1).ok_or("usage: assets ASSET")?;
    run(Path::new("net"), &asset, &mut std::io::stdout()).await
}

pub(crate) async fn run(net: &Path, asset: &str, out: &mut impl Write) -> Result<()> {
    let genesis = ceremony::read_complete(&net.join("genesis.toml"))?;
    let secret = key_file::read(&net.join("client.key"), None)?;
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &secret, ClientSettings::default())?;
    let submit = async |operations| -> Result<Outcome> {
        let body = TransactionBody {
            version: TRANSACTION_VERSION,
            network: genesis.network_id(),
            sender: secret.public(),
            nonce: random::bytes()?,
            expires_at: TimeMs(now_ms()?.saturating_add(60_000)),
            operations,
            memo: Vec::new(),
        };
        match client.submit(&SignedTransaction::sign(body, &secret)?, TIMEOUT).await? {
            ResponseBody::Executed(result) => Ok(result.outcome),
            other => Err(format!("no outcome: {other:?}").into()),
        }
    };
    let (namespace, key) = (Namespace::new("default")?, format!("asset/{asset}"));
    let require = |condition| Operation::Require {
        namespace: namespace.clone(),
        key: key.clone().into(),
        condition,
    };
    let put = |key: &str, value: &str| Operation::Put {
        namespace: namespace.clone(),
        key: key.into(),
        value: value.into(),
    };
    let delete = |key: &str| Operation::Delete {
        namespace: namespace.clone(),
        key: key.into(),
    };
    let index = |owner| format!("owner/{owner}/{asset}");

    // Register the asset, unless it exists.
    let registration = vec![require(Condition::Absent), put(&key, "alice"), put(&index("alice"), "")];
    if let Outcome::Failed(reason) = submit(registration).await? {
        return Err(reason.to_string().into());
    }

    // Sell it twice, based on one read. The version condition lets only the first sale through.
    let get = RequestBody::Get {
        namespace: namespace.clone(),
        key: key.clone().into(),
        at: None,
        consistency: Consistency::Linearizable,
    };
    let ResponseBody::Value { entry: Some(entry), .. } = client.call(get, TIMEOUT).await? else {
        return Err("cannot read the asset".into());
    };
    for buyer in ["bob", "carol"] {
        let sale = vec![
            require(Condition::Version(entry.version)),
            put(&key, buyer),
            delete(&index("alice")),
            put(&index(buyer), ""),
        ];
        match submit(sale).await? {
            Outcome::Applied => writeln!(out, "sold to {buyer}")?,
            Outcome::Failed(Reason::RequirementFailed { operation }) => {
                writeln!(out, "not sold to {buyer}: operation {operation} failed")?;
            }
            Outcome::Failed(reason) => return Err(reason.to_string().into()),
        }
    }

    list_owners(&client, &namespace, &key, out).await?;
    let owner = prove(&client, &genesis.block(), StateKey::new(&namespace, key.as_bytes())).await?;
    writeln!(out, "proven: {owner} owns {asset}")?;
    client.close().await;
    Ok(())
}

/// Lists every owner, with the member who wrote the change and the block time.
async fn list_owners(client: &Client, namespace: &Namespace, key: &str, out: &mut impl Write) -> Result<()> {
    let options = ReadOptions::default();
    for change in client
        .history(namespace, key.as_bytes(), &options, TIMEOUT)
        .await?
        .items
    {
        let block = fetch_block(client, change.version.height).await?;
        let transaction = block.transactions().get(usize::try_from(change.version.position)?);
        let sender = transaction.ok_or("the block lacks the transaction")?.body().sender;
        let in_force = fetch_block(client, block.header().membership).await?;
        let member = in_force.membership().and_then(|members| members.member(&sender));
        let member = &member.ok_or("the sender was not a member")?.name;
        let owner = String::from_utf8(change.value.unwrap_or_default().into_vec())?;
        let time = write_time(block.header().time);
        writeln!(out, "owner {owner}, written by {member} at {time}")?;
    }
    Ok(())
}

async fn fetch_block(client: &Client, height: Height) -> Result<Block> {
    match client
        .call(RequestBody::Block { height: Some(height) }, TIMEOUT)
        .await?
    {
        ResponseBody::Block { block: Some(bytes), .. } => Ok(Block::decode(&bytes)?),
        other => Err(format!("no block {height}: {other:?}").into()),
    }
}

/// Proves the current value of a key. Verifying needs only the proof and the genesis block.
async fn prove(client: &Client, genesis: &Block, key: StateKey) -> Result<String> {
    let question = StateQuery::Key(key);
    let call = RequestBody::ProveState {
        question: question.clone(),
        at: None,
        since: None,
        limit: 1,
        consistency: Consistency::Linearizable,
    };
    let demands = VerifyPolicy {
        trust: None,
        not_before: Some(TimeMs(now_ms()?.saturating_sub(60_000))),
    };
    for _ in 0..300 {
        match client.call(call.clone(), TIMEOUT).await? {
            ResponseBody::StateProof { proof } => {
                let proven = StateProof::decode(&proof)?.verify(genesis, &demands)?;
                if proven.question != question {
                    return Err("the proof is for another key".into());
                }
                let entry = proven.entries.into_iter().next().ok_or("the key does not exist")?;
                return Ok(String::from_utf8(entry.value)?);
            }
            ResponseBody::NotCertified => tokio::time::sleep(Duration::from_millis(100)).await,
            other => return Err(format!("no proof: {other:?}").into()),
        }
    }
    Err("the state was not certified in time".into())
}

fn now_ms() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}
