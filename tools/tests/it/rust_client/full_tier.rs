//! The client on a chain whose organisation has edited its members.

use quipu_client::ledger::members::MemberRecords;
use quipu_client::ledger::operation::Namespace;
use quipu_client::ledger::policy::{Detail, Owner};
use quipu_client::protocol::{ExtendedRequestBody, ExtendedResponseBody, ResponseBody, Unavailable};
use quipu_client::rules::RulesError;
use quipu_client::{Client, ClientSettings, Endpoint, KnownNetwork, WriteError};

use super::TIMEOUT;
use crate::false_node::{self, Request, Respond};
use crate::generated::names::name;
use crate::load::{connect, put};
use crate::run::daemon::free_address;
use crate::run::network::Network;

/// So many members with long names have more records than a node sends unasked.
const SPARE_MEMBERS: usize = 24;

fn spare(number: usize) -> String {
    format!("{number:m>60}")
}

/// A network in which edits have revoked the spare members, and have given `client` the key `new.key`.
fn edited() -> Network {
    let network = Network::up(1);
    network.ok_all(&[
        "namespace add land --policy owned --writers everyone",
        "organisation delegate development --rotate",
        "key generate new.key",
    ]);
    for member in (0..SPARE_MEMBERS).map(spare) {
        network.ok(&format!("key generate {member}.key"));
        network.ok(&format!("member add {member} {member}.key"));
        network.ok(&format!("member revoke {member} --alone"));
    }
    network.ok("member rotate client new.key --alone");
    network
}

/// Passes reads on to `node`, but serves no shortcut.
async fn without_shortcuts(node: Client, request: Request) -> ResponseBody {
    match request {
        Request::Call(request) => node.call(request, TIMEOUT).await.unwrap(),
        Request::Extended(request) if !request.is_shortcut() => {
            node.call_extended(request, None, TIMEOUT).await.unwrap()
        }
        _ => ResponseBody::Unavailable(Unavailable::Invalid("not supported".to_owned())),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "full tier: no room in CI"]
async fn a_new_key_is_known_without_all_records_and_without_the_shortcut() {
    let network = edited();
    let [old, new] = ["client.key", "new.key"].map(|file| network.secret_key(file).public());
    let (client, writer) = connect(&network.path("genesis.toml"), &network.path("new.key"));
    let reader = client.reader(TIMEOUT);
    let (block, members) = reader.members().await.unwrap();
    assert_eq!(Vec::from_iter(members.iter().map(|member| member.key)), [new]);
    assert_eq!(reader.member(&old).await, Ok(None));
    assert_eq!(reader.member(&new).await.unwrap().as_ref(), members.get(&new));

    let response = client.call_extended(ExtendedRequestBody::MemberRecords { keys: vec![new] }, None, TIMEOUT).await;
    let Some(ExtendedResponseBody::MemberRecords { records, is_complete: false, .. }) =
        ExtendedResponseBody::from_response(&response.unwrap())
    else {
        panic!("the node has sent all records");
    };
    let records = MemberRecords::decode(&records).unwrap();
    assert_eq!(members.listed().filter(|(member, _)| records.is_replaced(&member.key)).count(), 1);

    let (given_at, _) = reader.signer(&new).await.unwrap().unwrap();
    let membership = block.membership().unwrap();
    assert_eq!(reader.past_sender(&new, given_at, membership).await, Ok(None));
    assert_eq!(reader.past_sender(&new, given_at.next(), membership).await.unwrap().as_ref(), members.get(&new));

    // Claims, the precheck and the evaluation of rules all need the sender's name.
    let land = Namespace::new("land").unwrap();
    let writer = writer.with_precheck();
    let claimed = client.claims(new, None, TIMEOUT).add(&[put("land", "plot")]).await.unwrap();
    let applied = writer.apply(&claimed.operations).await.unwrap();
    assert_eq!(client.owner(&land, b"plot", None, TIMEOUT).await, Ok(Some(Owner::Member(name("client")))));
    client.explain_rules(applied.id.unwrap(), TIMEOUT).await.unwrap();
    let operations = [put("default", "key")];
    let overrides = Default::default();
    client.try_rules(new, &operations, None, &overrides, TIMEOUT).await.unwrap();
    let revoked = network.secret_key(&format!("{}.key", spare(0))).public();
    let trial = client.try_rules(revoked, &operations, None, &overrides, TIMEOUT).await;
    assert_eq!(trial.err(), Some(RulesError::UnknownSender(revoked)));
    let handover = Owner::Member(name(&spare(0))).hand_over(&Namespace::new("land.owner").unwrap(), b"plot");
    let error = writer.apply(&handover).await.unwrap_err();
    assert!(
        matches!(error, WriteError::Rules(RulesError::WouldFail { detail: Some(Detail::UnknownOwner), .. })),
        "{error}"
    );

    let address = free_address();
    let node = client.clone();
    let respond = Respond(move |request| without_shortcuts(node.clone(), request));
    let _older = false_node::start(&network.path("node1"), Some(address.as_str()), &[new], respond);
    let endpoint = Endpoint { address, ..Endpoint::from(&membership.nodes[0]) };
    let indirect = Client::new(vec![endpoint], &network.secret_key("new.key"), ClientSettings::default()).unwrap();
    assert_eq!(indirect.members(TIMEOUT).await.unwrap(), members);
}

#[tokio::test]
#[ignore = "full tier: no room in CI"]
async fn on_bft_a_new_key_learns_its_organisation_and_caches_it() {
    let network = Network::none();
    network.ok_all(&[
        "network up --engine bft --detach",
        "organisation delegate development --rotate",
        "key generate new.key",
        "member rotate client new.key --alone",
    ]);
    let genesis = network.genesis("");
    let slot = Some(genesis.membership().nodes[0].slot);
    let open = || {
        let known = KnownNetwork::new(genesis.block()).cached_in(&network.path("known"));
        Client::for_network(known, &network.secret_key("new.key"), ClientSettings::default()).unwrap()
    };
    let client = open();
    assert_eq!(client.nodes_needed(slot), 2);
    client.governance(TIMEOUT).await.unwrap();
    assert_eq!([client.nodes_needed(slot), open().nodes_needed(slot)], [1, 1]);
}
