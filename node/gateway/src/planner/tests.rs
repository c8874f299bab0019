//! Plans requests against a node that runs in the test's process.

use std::path::Path;
use std::time::Duration;

use quipu_client::genesis::{ceremony, development};
use quipu_client::linked::Ledger;
use quipu_client::protocol::RequestBody;
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::key::SecretKey;
use quipu_ledger::asset::Account;
use quipu_ledger::codec;
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level, Upgrade};
use quipu_ledger::membership::{ChangeRequest, Grant, NamespaceRights, SignedRequest};
use quipu_ledger::policy::Policy;
use quipu_node::config::node_dir::{self, InitOptions};
use quipu_node::telemetry::logging::LogFilter;
use quipu_node::{clock, config, start};
use quipu_testkit::{reserve_address, wait_for_async};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

fn cash() -> Namespace {
    Namespace::new("cash").unwrap()
}

/// Creates the only node of a network in `dir`. `key` is that of the member `client`.
fn found(dir: &Path, key: &SecretKey) -> Ledger {
    let listen = reserve_address();
    let options = InitOptions {
        dir: dir.to_owned(),
        name: "node1".to_owned(),
        address: listen.to_string(),
        listen,
        passphrase: None,
    };
    let node = node_dir::init_with(&options, &config::ConfigFile::new(listen)).unwrap();
    let document = development::genesis("test", clock::wall(), &[node], &administrator(), key.public()).unwrap();
    document.write(&dir.join(config::GENESIS_FILE)).unwrap();
    let genesis = ceremony::require_complete(&document).unwrap();
    let client = Client::for_network(KnownNetwork::new(genesis.block()), key, ClientSettings::default()).unwrap();
    Ledger::new(genesis, client, key.clone(), TIMEOUT)
}

fn administrator() -> SecretKey {
    SecretKey::from_seed([1; 32])
}

/// Adds the assets namespace `cash`. A namespace can get its policy only while it has no writers.
async fn add_cash(ledger: &Ledger) {
    let approve = |hash| vec![(development::ORGANISATION.to_owned(), administrator().sign(&hash))];
    let network = ledger.network();
    let expires_at = clock::wall().plus(60_000);
    let level = Level::POLICIES;
    let request = Upgrade { network, level, expires_at };
    let writer = ledger.writer();
    let approvals = approve(request.hash());
    writer.apply(&[Approved { request, approvals }.to_put()]).await.unwrap();

    let request = GovernanceRequest {
        network,
        sequence: ledger.client.governance(TIMEOUT).await.unwrap().next_sequence,
        expires_at,
        action: GovernanceAction::SetPolicy(cash(), Policy::Assets),
    };
    let approvals = approve(request.hash());
    writer.apply(&Approved { request, approvals }.operations()).await.unwrap();

    let genesis = ledger.genesis.block();
    let mut membership = ledger.genesis.membership().clone();
    let name = cash();
    let writers = vec![Grant::Everyone];
    membership.namespaces.insert(0, NamespaceRights { name, writers });
    let request = ChangeRequest {
        network,
        nonce: Default::default(),
        expires_at,
        expected_height: genesis.header().height,
        expected_hash: genesis.hash(),
        membership: membership.clone(),
    };
    let approvals = approve(request.hash());
    let request = codec::encode(&SignedRequest { request, approvals });
    wait_for_async("the namespace is added", async || {
        let request = request.clone();
        let response = ledger.client.call(RequestBody::Change { request }, TIMEOUT).await;
        let is_added = ledger.client.membership(TIMEOUT).await.unwrap() == membership;
        is_added.then_some(()).ok_or(response)
    })
    .await;
}

async fn plan(planner: &dyn Planner, operations: &str, owner: Option<&str>) -> Result<Planned, PlanError> {
    let body = format!(r#"{{"operations": [{operations}]}}"#);
    let options =
        PlanOptions { owned: Vec::new(), owner: owner.map(str::to_owned), default_id: &|_| None, has_memo: false };
    let draft = planner.parse(Source::List(body.as_bytes()), &cash()).unwrap();
    draft.plan(options).await
}

async fn pay_and_refuse(ledger: &Ledger) {
    add_cash(ledger).await;
    let planner = MemberPlanner::new(Ledgers::new(ledger.clone()), TIMEOUT);
    let bank =
        r#"{"op": "define", "asset": "EUR", "decimals": 2}, {"op": "open", "asset": "EUR", "account": "client/shop"}"#;
    let payment = r#"{"op": "transfer", "asset": "EUR", "to": "client/shop", "amount": "12.50"}"#;
    // The second payment uses the cache. Each transaction has two guards after its instructions.
    for (operations, steps) in [(bank, 2), (payment, 1), (payment, 1)] {
        let planned = plan(&planner, operations, None).await.unwrap();
        assert_eq!(planned.origins, [Some(0), Some(1)][..steps]);
        assert_eq!(planned.operations[steps..].len(), 2);
        ledger.writer().apply(&planned.operations).await.unwrap();
    }
    let assets = ledger.client.assets(&cash(), TIMEOUT).await.unwrap().unwrap();
    let shop = Account::parse("client/shop", ledger.genesis.membership()).unwrap();
    let balance = assets.balance(&shop, &Name::new("EUR").unwrap(), None).await.unwrap();
    assert_eq!(balance.unwrap().value.available, 2500);

    let error = async |operations: &str, owner| format!("{:?}", plan(&planner, operations, owner).await.err().unwrap());
    assert_eq!(
        error(&payment.replace("EUR", "USD"), None).await,
        r#"Refused("unknown_asset", "operation 0: there is no asset USD in namespace 'cash'")"#
    );
    let text = error(payment, Some("client")).await;
    assert!(text.starts_with("Invalid(\"`owner` applies only to puts"), "{text}");
    // The caller's own text is quoted as it was written, even if it looks like an option.
    let text = error(&payment.replace("12.50", "--owner"), None).await;
    assert!(text.starts_with("Invalid(\"operation 0: the amount '--owner'"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_payment_is_applied_and_errors_name_fields() {
    let dir = tempfile::tempdir().unwrap();
    let ledger = found(dir.path(), &SecretKey::from_seed([2; 32]));
    let node = start::prepare(dir.path(), None).unwrap();
    let logs = LogFilter::begin(&node.config, Some("warn")).unwrap();
    let (finished, stop) = tokio::sync::oneshot::channel();
    let test = async {
        pay_and_refuse(&ledger).await;
        finished.send(()).unwrap();
        Ok(())
    };
    tokio::try_join!(start::run(node, logs, async { stop.await.unwrap() }), test).unwrap();
}
