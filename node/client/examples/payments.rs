//! Payments between members, with a refused theft, a retry and a receipt. Usage: `payments ASSET`, after:
//!
//! ```sh
//! quipu network up --nodes 1 --dir net --detach
//! export QUIPU_NETWORK=net
//! for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
//! quipu namespace add cash --policy assets --writers everyone
//! ```

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use quipu_client::crypto::key_file;
use quipu_client::genesis::ceremony;
use quipu_client::ledger::asset::{Account, AssetAction, AssetDefinition, Payment, instructions_in};
use quipu_client::ledger::operation::Namespace;
use quipu_client::ledger::policy::Name;
use quipu_client::ledger::result::Outcome;
use quipu_client::{Asset, Client, ClientSettings, KnownNetwork, WriteError};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<()> {
    let name = std::env::args().nth(1).ok_or("usage: payments ASSET")?;
    run(Path::new("."), &name, &mut std::io::stdout()).await
}

pub(crate) async fn run(dir: &Path, name: &str, out: &mut impl Write) -> Result<()> {
    // In production, each party runs its own program and holds only its own key.
    let genesis = ceremony::read_complete(&dir.join("net/genesis.toml"))?;
    let key = |member| key_file::read(&dir.join(format!("{member}.key")), None);
    let network = KnownNetwork::new(genesis.block());
    let client = Client::for_network(network, &key("alice")?, ClientSettings::default())?;
    let writer = |member| key(member).map(|key| client.writer(&key, genesis.network_id(), TIMEOUT));
    let mint = writer("mint")?;
    let alice = writer("alice")?;
    let bob = writer("bob")?;

    let membership = client.membership(TIMEOUT).await?;
    let account = |text| Account::parse(text, &membership);
    let id = |purpose| Name::new(format!("{name}-{purpose}"));
    let decimals = 2.try_into()?;
    let definition = AssetDefinition { issuer: account("mint")?, decimals, cap: None };
    let transfer = |amount, from, to| -> Result<AssetAction> {
        let from = account(from)?;
        let to = account(to)?;
        let amount = decimals.parse(amount)?;
        Ok(AssetAction::Transfer(Payment { from, to, amount }))
    };
    let cash = Namespace::new("cash")?;
    let asset = Asset::new(cash.clone(), Name::new(name)?, definition.clone()).ok_or("the namespace is too long")?;

    let define = AssetAction::Define(definition);
    mint.instruct(&asset, id("define")?, define).await?;
    for (owner, text) in [(&alice, "alice"), (&bob, "bob")] {
        let open = AssetAction::Open(account(text)?);
        owner.instruct(&asset, id("open")?, open).await?;
    }
    let issue = transfer("100", "mint", "alice")?;
    mint.instruct(&asset, id("issue-1")?, issue).await?;

    // Bob signs a payment out of Alice's account. The ledger refuses it.
    let theft = transfer("100", "alice", "bob")?;
    match bob.instruct(&asset, id("theft")?, theft).await {
        Err(WriteError::Failed { detail: Some(why), .. }) => writeln!(out, "theft refused: {}: {why}", why.code())?,
        other => return Err(format!("the theft was not refused: {other:?}").into()),
    }

    // Alice pays, and then repeats the payment as she would after a crash. Its id pays once.
    let payment = transfer("12.50", "alice", "bob")?;
    let paid = alice.instruct(&asset, id("invoice-17")?, payment.clone()).await?;
    let again = alice.instruct(&asset, id("invoice-17")?, payment).await?;
    let verdict = if again.repeated { "already paid" } else { "paid twice" };
    writeln!(out, "retry: {verdict}")?;

    let assets = client.assets(&cash, TIMEOUT).await?.ok_or("cash has no assets")?;
    for text in ["alice", "bob"] {
        let balance = assets.balance(&account(text)?, asset.name(), None).await?;
        let available = balance.ok_or("the account is not open")?.value.available;
        writeln!(out, "{text} has {} {name}", decimals.format(available))?;
    }

    // The client verifies the receipt from the genesis. Only an applied instruction with its guards has paid.
    let transaction = paid.id.ok_or("the block has been pruned")?;
    let proven = client.receipt(transaction, TIMEOUT).await?;
    for found in instructions_in(&proven.transaction.transaction().body().operations) {
        if proven.outcome == Outcome::Applied && found.definition.is_some() {
            writeln!(out, "proven: {found}")?;
        }
    }
    client.close().await;
    Ok(())
}
