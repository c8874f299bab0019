//! Policies on real nodes, through the Rust client: payments, statements, owners and the causes of refusals.

use quipu_client::ReadOptions;
use quipu_fixtures::generated::names::{post_action, put_bytes};
use quipu_ledger::asset::AssetAction;
use quipu_ledger::governance::Level;
use quipu_ledger::policy::{Detail, Owner, Policy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_node::clock;

use crate::governed::{Governor, WAIT, account, euro, instruct, instruction_id, name, namespace, payment};
use crate::processes::Processes;

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_has_the_running_balance_after_every_instruction_whatever_the_page_size() {
    let network = Processes::start(1);
    let governor = Governor::new(&network, network.client());
    let client = &governor.client;
    let eur = name("EUR");
    assert!(client.assets(&namespace("cash"), WAIT).await.unwrap().is_none());
    governor.open_bank(&["a", "b"], 100).await;
    let pay = |id, from, to, units| instruct(id, AssetAction::Transfer(payment(from, to, units)));
    let hold = |id, units| {
        let payment = payment("a", "b", units);
        let deadline = clock::wall().plus(600_000);
        instruct(id, AssetAction::Hold { payment, deadline })
    };
    let paid = governor.apply(pay("1", "a", "b", 10)).await;
    let refused = governor.send(pay("2", "a", "b", 91)).await;
    assert_eq!(client.detail(&refused, WAIT).await, Ok(Some(Detail::InsufficientFunds)));
    let post = post_action("h1", payment("a", "b", 5));
    let several = [hold("h1", 30), hold("h2", 7), pay("2", "b", "a", 1), instruct("3", post)];
    governor.apply(several.concat()).await;

    let assets = client.assets(&namespace("cash"), WAIT).await.unwrap().unwrap();
    let holds = assets.holds(&ReadOptions::default()).await.unwrap().items;
    assert_eq!(Vec::from_iter(holds.iter().map(|hold| &hold.0)), [&instruction_id("h2")]);
    let hold = name("h2");
    let from = account("a");
    let to = account("b");
    governor.apply(instruct("4", AssetAction::Void { hold, from, to })).await;

    let payer = [
        "transfer client/mint 100 100 0",
        "transfer client/b -10 90 0",
        "hold client/b 0 60 30",
        "hold client/b 0 53 37",
        "transfer client/b 1 54 37",
        "post client/b -5 79 7",
        "void client/b 0 86 0",
    ];
    let payee = [
        "transfer client/mint 100 100 0",
        "transfer client/a 10 110 0",
        "transfer client/a -1 109 0",
        "post client/a 5 114 0",
    ];
    for (label, expected) in [("a", &payer[..]), ("b", &payee[..])] {
        for limit in [1, 2, 1000] {
            let mut lines = Vec::new();
            let mut options = ReadOptions::default();
            options.limit = limit;
            loop {
                let page = assets.statement(&account(label), &eur, &options).await.unwrap().unwrap();
                lines.extend(page.items.iter().map(|line| {
                    let kind = line.kind.name();
                    let other = &line.counterparty;
                    format!("{kind} {other} {} {} {}", line.amount, line.available, line.held)
                }));
                let Some(next) = page.next else { break };
                options.after = Some(next);
            }
            assert_eq!(lines, expected, "{label}, in pages of {limit}");
        }
    }
    assert_eq!(assets.statement(&account("c"), &eur, &ReadOptions::default()).await, Ok(None));
    let earlier = assets.balance(&account("a"), &eur, Some(paid.version.height)).await;
    assert_eq!(earlier.unwrap().unwrap().value.available, 90);
    let definitions = assets.definitions(&ReadOptions::default()).await.unwrap();
    assert_eq!(definitions.items, [(eur, euro())]);
    let accounts = assets.accounts(&ReadOptions::default()).await.unwrap().items;
    assert_eq!(Vec::from_iter(accounts.iter().map(|row| row.2.available)), [86, 114, -200]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_claimed_once_and_handed_over() {
    let network = Processes::start(1);
    let governor = Governor::new(&network, network.client());
    let client = &governor.client;
    let land = namespace("land");
    let owners = namespace("land.owner");
    governor.add_namespace("land", Policy::Owned).await;
    let governance = client.governance(WAIT).await.unwrap();
    assert_eq!((governance.level, governance.next_sequence), (Level::POLICIES, 1));
    assert_eq!(client.policy(&land, WAIT).await, Ok(Some(Policy::Owned)));

    let put = put_bytes(land.as_str(), b"plot", b"deed");
    let refused = governor.send(vec![put.clone()]).await;
    assert_eq!(client.detail(&refused, WAIT).await, Ok(Some(Detail::NoOwner)));
    let member = Owner::Member(name("client"));
    let organisation = Owner::Organisation(name("development"));
    let failed = Outcome::Failed(Reason::RequirementFailed { operation: 0 });
    assert_eq!(governor.send(member.hand_over(&owners, b"plot").into()).await.outcome, failed);
    let claimed = governor.apply([member.claim(&owners, b"plot").into(), vec![put]].concat()).await;
    governor.apply(organisation.hand_over(&owners, b"plot").into()).await;
    assert_eq!(governor.send(member.claim(&owners, b"plot").into()).await.outcome, failed);
    assert_eq!(client.owner(&land, b"plot", None, WAIT).await, Ok(Some(organisation)));
    let at = Some(claimed.version.height);
    assert_eq!(client.owner(&land, b"plot", at, WAIT).await, Ok(Some(member)));
}
