//! Fixture: upgrades a running network, gives namespaces their policies, and builds asset instructions.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{RequestBody, ResponseBody, TransactionStatus};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::Signature;
use quipu_fixtures::fixture::signed_by;
use quipu_fixtures::generated::names::{instruction_of, issued_by, with_label};
pub(crate) use quipu_fixtures::generated::names::{name, namespace};
use quipu_genesis::development;
use quipu_ledger::asset::{self, Account, Amount, AssetAction, AssetDefinition, Instruction, InstructionId, Payment};
use quipu_ledger::block::{Block, Items};
use quipu_ledger::codec;
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level, Upgrade};
use quipu_ledger::membership::{Grant, Membership, MembershipRecord, NamespaceRights};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use quipu_testkit::wait_for_async;

use crate::change_request;
use crate::processes::{Processes, fetch_block};

pub(crate) const WAIT: Duration = Duration::from_secs(60);

/// The member `client` of a test network, who also holds the administrator's key.
#[derive(Clone)]
pub(crate) struct Governor {
    pub(crate) client: Client,
    pub(crate) key: SecretKey,
    pub(crate) network: NetworkId,
    lifetime_ms: u64,
}

impl Governor {
    pub(crate) fn new(processes: &Processes, client: Client) -> Self {
        Self {
            client,
            key: processes.client_key.clone(),
            network: processes.genesis.network_id(),
            lifetime_ms: (processes.genesis.membership().parameters.max_lifetime_ms - 1000).min(60_000),
        }
    }

    pub(crate) fn sign(&self, operations: Vec<Operation>) -> SignedTransaction {
        signed_by(&self.key, self.network, clock::wall().plus(self.lifetime_ms), operations)
    }

    /// Submits a transaction, which must be executed.
    pub(crate) async fn send(&self, operations: Vec<Operation>) -> TransactionStatus {
        match self.client.submit(&self.sign(operations), WAIT).await {
            Ok(ResponseBody::Executed(status)) => status,
            other => panic!("not executed: {other:?}"),
        }
    }

    /// Submits a transaction, which must be applied.
    pub(crate) async fn apply(&self, operations: Vec<Operation>) -> TransactionStatus {
        let status = self.send(operations).await;
        let detail = self.client.detail(&status, WAIT).await;
        assert_eq!(status.outcome, Outcome::Applied, "{detail:?}");
        status
    }

    /// An approved upgrade to `level`.
    pub(crate) fn upgrade(&self, level: Level) -> Operation {
        let request = Upgrade { network: self.network, level, expires_at: clock::wall().plus(600_000) };
        let approvals = approvals(&request.hash());
        Approved { request, approvals }.to_put()
    }

    /// Applies a governance request.
    pub(crate) async fn approve(&self, action: GovernanceAction) {
        let request = GovernanceRequest {
            network: self.network,
            sequence: self.client.governance(WAIT).await.unwrap().next_sequence,
            expires_at: clock::wall().plus(600_000),
            action,
        };
        let approvals = approvals(&request.hash());
        self.apply(Approved { request, approvals }.operations()).await;
    }

    /// Adds a namespace in which everyone may write, after the upgrade if the chain needs one.
    pub(crate) async fn add_namespace(&self, space: &str, policy: Policy) {
        let governance = self.client.governance(WAIT).await.unwrap();
        if governance.level < Level::POLICIES {
            self.apply(vec![self.upgrade(Level::POLICIES)]).await;
        }
        self.approve(GovernanceAction::SetPolicy(namespace(space), policy)).await;
        self.change_membership(|membership| {
            let name = namespace(space);
            let writers = vec![Grant::Everyone];
            membership.namespaces.push(NamespaceRights { name, writers });
            membership.namespaces.sort_by(|a, b| a.name.cmp(&b.name));
        })
        .await;
    }

    /// Changes the membership, and waits until the change is complete.
    pub(crate) async fn change_membership(&self, change: impl FnOnce(&mut Membership)) {
        let mut wanted = self.membership_block().await.membership().unwrap().clone();
        change(&mut wanted);
        wait_for_async("the membership changes", async || {
            let block = self.membership_block().await;
            if is_joint(&block) {
                return Err(None);
            }
            if *block.membership().unwrap() == wanted {
                return Ok(());
            }
            let request = codec::encode(&change_request::request(&block, wanted.clone(), clock::wall()));
            Err(Some(self.client.call(RequestBody::Change { request }, WAIT).await))
        })
        .await;
    }

    async fn membership_block(&self) -> Block {
        fetch_block(&self.client, RequestBody::Membership, WAIT).await.unwrap()
    }

    /// Upgrades the chain to level 4, and allows controls in `cash`.
    pub(crate) async fn allow_controls(&self) {
        self.apply(vec![self.upgrade(Level::PAYMENTS)]).await;
        self.approve(GovernanceAction::AllowControls(namespace("cash"))).await;
    }

    /// Adds the namespace `cash` with the asset `EUR`, and issues `units` to an account for each label.
    pub(crate) async fn open_bank(&self, labels: &[&str], units: u128) {
        self.add_namespace("cash", Policy::Assets).await;
        self.apply(instruct("define", AssetAction::Define(euro()))).await;
        for label in labels {
            let open = instruct(&format!("open {label}"), AssetAction::Open(account(label)));
            let issue = AssetAction::Transfer(payment("mint", label, units));
            self.apply([open, instruct(&format!("issue {label}"), issue)].concat()).await;
        }
    }
}

fn approvals(request: &Hash) -> Vec<(String, Signature)> {
    let administrator = SecretKey::from_seed([201; 32]);
    vec![(development::ORGANISATION.to_owned(), administrator.sign(request))]
}

fn is_joint(block: &Block) -> bool {
    matches!(&block.body().items, Items::Membership(record) if matches!(**record, MembershipRecord::Joint { .. }))
}

pub(crate) fn put(space: &str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Operation {
    let namespace = namespace(space);
    let key = key.into();
    let value = value.into();
    Operation::Put { namespace, key, value }
}

/// The account `client/LABEL`.
pub(crate) fn account(label: &str) -> Account {
    with_label(Owner::Member(name("client")), label)
}

/// `EUR`, with two decimal places and the issuer `client/mint`.
pub(crate) fn euro() -> AssetDefinition {
    issued_by(account("mint"))
}

pub(crate) fn payment(from: &str, to: &str, units: u128) -> Payment {
    Payment { from: account(from), to: account(to), amount: Amount::new(units).unwrap() }
}

pub(crate) fn instruction_id(id: &str) -> InstructionId {
    instruction_of(Owner::Member(name("client")), id)
}

/// An instruction on `EUR` in `cash`, with its guards.
pub(crate) fn instruct(id: &str, action: AssetAction) -> Vec<Operation> {
    let cash = namespace("cash");
    let asset = name("EUR");
    let guards = asset::guards(&cash, &asset, &euro()).unwrap();
    let put = Instruction { asset, action }.to_put(&cash, &instruction_id(id));
    [put].into_iter().chain(guards).collect()
}
