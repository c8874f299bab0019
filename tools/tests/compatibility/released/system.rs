//! Puts into the system namespace of a chain at level 0, on which released nodes and today's must agree.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use quipu_fixtures::generated::names::put_bytes;
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level, SYSTEM_NAMESPACE, Upgrade};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_node::clock;
use serde_json::json;

use super::network::{
    Version, contact, make_leader, released, restart_as, start_released_network, stop_at_common_tip,
    verify_with_release,
};
use crate::cluster::NODES;
use crate::fixture::tip;
use crate::payments::network_id;
use crate::run::network::Network;
use crate::run::{CommandOutput, number, text};

/// Builds requests without the CLI, which would refuse to send them.
pub(super) struct Requests<'a> {
    network: &'a Network,
    id: NetworkId,
}

impl<'a> Requests<'a> {
    pub(super) fn new(network: &'a Network) -> Self {
        let id = network_id(network.dir());
        Self { network, id }
    }

    /// Signs in the organisation's name, with the key in `signer`.
    fn approve<T>(&self, request: T, hash: Hash, signer: &str) -> Approved<T> {
        let key = self.network.secret_key(signer);
        let approvals = vec![("acme".to_owned(), key.sign(&hash))];
        Approved { request, approvals }
    }

    pub(super) fn upgrade(&self, level: u32, lifetime_ms: u64, signer: &str) -> Operation {
        let request = Upgrade { network: self.id, level: Level(level), expires_at: clock::wall().plus(lifetime_ms) };
        let hash = request.hash();
        self.approve(request, hash, signer).to_put()
    }

    fn policy(&self, signer: &str) -> Operation {
        let request = GovernanceRequest {
            network: self.id,
            sequence: 0,
            expires_at: clock::wall().plus(600_000),
            action: GovernanceAction::SetPolicy(Namespace::new("cash").unwrap(), Policy::Assets),
        };
        let hash = request.hash();
        self.approve(request, hash, signer).to_put()
    }

    /// Sends a put to `node`, with the released CLI, for which it is ordinary data.
    pub(super) fn send(&self, node: &str, put: &Operation) -> CommandOutput {
        let Operation::Put { namespace, key, value } = put else {
            panic!("a request is a put");
        };
        let key = hex::encode(key);
        let value = hex::encode(value);
        let contact = contact(self.network, node);
        released(self.network, &format!("tx put --namespace {namespace} --hex {key} {value} {contact}"))
    }
}

fn junk(key: &str, value: &[u8]) -> Operation {
    put_bytes(SYSTEM_NAMESPACE, key.as_bytes(), value)
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn both_versions_refuse_the_same_system_puts() {
    for format in [1, 2] {
        send_system_puts(format, false);
    }
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn both_versions_apply_the_same_puts_if_the_system_namespace_is_listed() {
    for format in [1, 2] {
        send_system_puts(format, true);
    }
}

fn send_system_puts(format: u8, is_listed: bool) {
    let namespaces = ["default", SYSTEM_NAMESPACE];
    let network = start_released_network(format, &namespaces[..=usize::from(is_listed)]);
    restart_as(&network, "node1", Version::Current);
    let requests = Requests::new(&network);
    let unapproved = [
        junk("level/1", b"junk"),
        junk("policy/default", &[0]),
        junk("anything", b"junk"),
        requests.upgrade(1, 600_000, "client.key"),
        requests.upgrade(2, 600_000, "client.key"),
        requests.policy("client.key"),
    ];
    // Today's nodes admit these, so released nodes have to execute them even if the namespace is not listed.
    let mut approved = vec![requests.upgrade(1, 0, "administrator.key"), requests.policy("administrator.key")];
    if is_listed {
        approved.extend([1, 2].map(|level| requests.upgrade(level, 600_000, "administrator.key")));
    }
    let exit_code = if is_listed { 0 } else { 6 };
    let results = ["node3", "node1"].map(|leader| {
        make_leader(&network, leader);
        for put in &approved {
            requests.send(leader, put).expect(exit_code);
        }
        unapproved.each_ref().map(|put| {
            let sent = requests.send(leader, put).expect(exit_code);
            if is_listed { text(&sent.json()["status"]) } else { sent.error().0 }
        })
    });
    assert_eq!(results[0], results[1]);

    // The put of a policy record has not made `default` write-once.
    released(&network, "tx put key first").expect(0);
    let last = released(&network, "tx put key second").expect(0).json();
    assert_eq!(network.ok("network status")["level"], json!("0"));
    stop_at_common_tip(&network, number(&last["height"]));
    let reports = NODES.map(|name| {
        let verify = format!("verify {name} --genesis genesis.toml");
        [verify_with_release(&network, name), network.ok(&verify)]
    });
    let first = &reports[0][0];
    let reports = reports.as_flattened();
    assert!(reports.iter().all(|report| tip(report) == tip(first)), "{reports:?}");
    if !is_listed {
        assert!(number(&first["transactions"]) > 2, "no system put was executed");
    }
}
