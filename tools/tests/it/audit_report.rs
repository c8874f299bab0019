//! What auditors read: the page of `verify --report`, and the changes of governance in `block show`.

use std::process::Stdio;

use quipu_crypto::id::{Height, Incarnation};
use quipu_fixtures::fixture::{self, put};
use quipu_fixtures::generated::chain::{ExportedChain, grant};
use quipu_fixtures::generated::names::{ALICE, CAROL};
use quipu_fixtures::linked::{Ledger, rule, set_rules};
use quipu_genesis::changes;
use quipu_ledger::governance::{GovernanceAction, Level, SYSTEM_NAMESPACE};
use quipu_ledger::membership::Grant;
use quipu_ledger::result::Outcome;
use quipu_testkit::wait_until;
use serde_json::json;

use crate::provenance::prune_below;
use crate::run::network::Network;
use crate::run::{Rows, assert_has, number, text, web, words};
use crate::shard_copies::stopped_ledgers;

const PASSED: &str = "<h1>Verification passed</h1>";
const IN_PART: &str = "<h1>Verification passed in part</h1>";
const FAILED: &str = "<h1>Verification failed</h1>";
const UNFINISHED: &str = "<h1>Verification not completed</h1>";

/// A ledger at the highest level with the fixture's policies, which takes five transactions, of which one is refused.
fn ledger(number: u8) -> Ledger {
    // A genesis file cannot have the fixture's incarnation of zero.
    let mut ledger = Ledger::founded_with(number, |first| first.nodes[0].incarnation = Incarnation([9; 16]));
    ledger.upgrade(Level::HIGHEST);
    ledger.chain.add_policies();
    ledger
}

/// A folder with the chain's genesis file, and its export as `chain`.
fn exported(chain: &ExportedChain) -> Network {
    let folder = Network::none();
    folder.write("genesis.toml", &chain.genesis_file);
    folder.write("chain", chain.export());
    folder
}

/// Verifies with a report, checks the exit code and that the page has all `parts`, and returns the page.
#[track_caller]
fn report(folder: &Network, arguments: &str, exit: i32, parts: &[&str]) -> String {
    folder.run(&format!("verify {arguments} --genesis genesis.toml --report page.html")).expect(exit);
    let page = folder.read_text("page.html");
    parts.iter().for_each(|part| assert_has(&page, part));
    assert_eq!(page.contains("Verification passed"), exit == 0, "{page}");
    page
}

/// Whether the page lists `claim` as checked, rather than as not checked.
#[track_caller]
pub(crate) fn is_checked(page: &str, claim: &str) -> bool {
    assert_has(page, claim);
    page.find(claim) < page.find("What was not checked")
}

#[test]
fn the_page_claims_only_what_each_source_and_level_shows() {
    let mut ledger = ledger(0);
    assert_eq!(ledger.send(ALICE, [put("deeds", "plot", "mine")]), Err("no_owner"));
    let out_of_turn = ledger.request(1, set_rules("audit", [rule("never", "true")]));
    assert_eq!(ledger.send(CAROL, out_of_turn), Err("wrong_sequence"));
    ledger.replace_voter();
    ledger.chain.recover();
    let folder = exported(&ledger.chain);
    folder.ok("import chain --genesis genesis.toml --dir copy");
    let facts = [
        PASSED,
        "7: 4 applied, 3 refused",
        "upgrades the chain to protocol level",
        "gives namespace cash the policy assets",
        "removes node node-1",
        "abandons the quorum: node-0",
        "Forced recoveries of &#39;levels&#39;: 1",
        "Approved by org-0, org-1.",
        ">alice of org-0</td>\n<td data-label=\"Namespaces\">deeds</td>",
        "<h4>namespace cash gets the policy assets</h4>",
        "<td data-label=\"Member\">alice</td>",
    ];
    for source in ["chain --scratch scratch", "copy"] {
        let page = report(&folder, source, 0, &facts);
        assert_has(&page, ">no_owner</td>");
        assert!(!page.contains("rule.never") && !page.contains("change begins"), "{page}");
        assert_eq!(is_checked(&page, "stored values"), source == "copy");
    }
    report(&folder, "chain --against ./chain", 0, &["No second source"]);
    let resumed = report(&folder, "chain --scratch scratch", 0, &facts);
    assert!(!is_checked(&resumed, "an earlier run"));
    for (level, total) in [("headers", "not read"), ("bodies", "7, with unknown outcomes")] {
        let parts = [IN_PART, total, "removes node node-1", "links are missing", "Unknown, because"];
        let page = report(&folder, &format!("copy --level {level} --against chain"), 0, &parts);
        assert_eq!(is_checked(&page, "signed by its sender"), level == "bodies");
        assert!(is_checked(&page, "chain has the same chain") && !is_checked(&page, "the outcomes follow"));
    }
}

#[test]
fn each_refusal_by_a_rule_names_that_rule() {
    let mut ledger = ledger(0);
    let rules = [rule("not-a", "key != 'a'"), rule("not-b", "key != 'b'")];
    ledger.approve(set_rules("default", rules)).unwrap();
    let writes = [("deeds", "a"), ("default", "b"), ("default", "c"), ("default", "a")];
    ledger.chain.send(writes.map(|(namespace, key)| (ALICE, put(namespace, key, "1"))));
    let unruled = ">deeds</td>\n<td data-label=\"Code of the cause\">no_owner</td>";
    let page = report(&exported(&ledger.chain), "chain", 0, &[unruled]);
    let place = |name| page.find(&format!(">rule_failed, rule {name}</td>")).unwrap();
    assert!(place("not-a") < place("not-b"));
}

#[test]
fn a_page_replaces_no_input_and_an_earlier_success_never_survives() {
    let mut chain = ledger(0).chain;
    chain.send([(ALICE, put("default", "not", "certified"))]);
    let folder = exported(&chain);
    let other = ledger(1).chain;
    folder.write("half", &chain.export()[..2000]);
    folder.write("other.toml", &other.genesis_file);
    let success = report(&folder, "chain", 0, &[PASSED, "only one node has signed 1 of"]);
    for (arguments, exit, verdict) in [
        ("half", 3, FAILED),
        ("chain --certified", 3, FAILED),
        ("chain --against half", 3, FAILED),
        ("chain --linked chain other.toml", 3, FAILED),
        ("missing", 1, UNFINISHED),
    ] {
        folder.write("page.html", &success);
        report(&folder, arguments, exit, &[verdict]);
    }

    folder.write("page.html", &success);
    let mut command = folder.command(&words("verify /dev/stdin --genesis genesis.toml --report page.html"));
    let mut waiting = command.stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the success is withdrawn", || folder.read_text("page.html").contains(UNFINISHED));
    waiting.kill().unwrap();
    waiting.wait().unwrap();

    std::fs::hard_link(folder.path("chain"), folder.path("link")).unwrap();
    for (arguments, exit, code) in [
        ("chain --report ./chain", 2, "usage"),
        (". --report new.html", 2, "usage"),
        ("chain --report link", 1, "exists"),
        ("chain --report genesis.toml", 1, "exists"),
        ("chain --report no/page.html", 1, "no_such_file"),
    ] {
        folder.run(&format!("verify {arguments} --genesis genesis.toml")).fails(exit, code);
    }
    assert_eq!((folder.read("chain"), folder.read_text("genesis.toml")), (chain.export(), chain.genesis_file));
}

#[test]
fn neither_a_member_nor_a_node_can_invent_a_change() {
    let mut chain = ExportedChain::new(2, |membership| grant(membership, SYSTEM_NAMESPACE, &[Grant::Everyone]));
    let mut forged = chain.upgrade(1);
    forged.approvals = chain.upgrade(2).approvals;
    let outcomes = chain.send([(ALICE, forged.to_put())]);
    assert_eq!(outcomes, [Outcome::Applied]);
    let genesis = |_| Some(chain.blocks[0].clone());
    assert_eq!(changes::of_block(&chain.blocks[2], &outcomes, genesis), Ok(Vec::new()));

    chain.change_membership(|membership| membership.members.clear());
    let other = ExportedChain::new(2, |_| ());
    for (block, missing) in [(3, 0), (4, 3)] {
        let described = changes::of_block(&chain.blocks[block], &[], |_| Some(other.blocks[0].clone()));
        assert_eq!(described.unwrap_err().height, Height(missing));
    }
}

#[test]
fn blocks_have_the_words_of_their_request_even_after_pruning() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(1);
    network.ok("namespace add deeds --policy owned --writers everyone --sign request");
    let requested = network.ok("request show request")["changes"].take();
    let last = number(&network.ok("request send request")["height"]);
    let governance = |height| network.ok(&format!("block show {height}"))["governance"].take();
    let all = json!(Vec::from_iter((0..=last).flat_map(|height| governance(height).rows().clone())));
    assert_eq!(all.column("kind"), ["genesis", "upgrade", "request", "joint", "final"]);
    assert_eq!(json!([1, 2, 4].map(|index| &all[index]["changes"][0])), requested);
    let key = network.secret_key("administrator.key").public().to_string();
    for change in &all.rows()[1..] {
        assert_eq!(change["approved_by"], json!([{"organisation": "development", "administrator": key}]));
    }

    let kept = network.ok("tx put kept 1");
    let listed = network.ok("request list");
    assert_eq!(listed[2]["transaction"], all[2]["transaction"]);
    prune_below(&network, Height(number(&kept["height"])));
    for listed in [listed, network.ok("request list")] {
        assert_eq!(listed.column("kind"), ["genesis", "upgrade", "request", "final"]);
        assert_eq!(json!([1, 2, 3].map(|index| &listed[index]["changes"][0])), requested);
    }
    let shown = network.run_text(&format!("block show {last}")).expect(0).out;
    let line = text(&requested[2]);
    assert_has(&shown, &format!("membership change takes effect\n  {line}\n"));
    assert_has(&shown, &format!("approved by  development, with the administrator's key {key}"));
    network.down();
    report(&network, "node1", 3, &[FAILED, "--partial"]);
    let parts = [
        IN_PART,
        "<h2>Network development</h2>",
        &line,
        "links are missing",
        "2 in the blocks that this copy has: 2 applied",
    ];
    assert!(!is_checked(&report(&network, "node1 --partial", 0, &parts), "were pruned"));
}

#[test]
fn the_page_of_a_shard_says_whether_the_others_were_compared() {
    let net = stopped_ledgers();
    let parts = [PASSED, "is one shard of several", "shards namespace default", "links ledger"];
    let alone = report(&net, "net/shard1/archive", 0, &parts);
    assert!(!is_checked(&alone, "missing from this page"));
    let hint = net.run_text("verify net --genesis genesis.toml").err;
    let linked = hint[hint.find("--linked").unwrap()..].trim();
    let all = report(&net, &format!("net/shard1/node1 {linked}"), 0, &parts);
    assert!(is_checked(&all, "do not contradict") && !all.contains("missing from this page"));
    assert_has(&all, "<h2>Network shard2</h2>");
}

#[test]
fn a_browser_shows_hostile_names_as_text() {
    let Some(chromium) = quipu_testkit::chromium() else {
        return quipu_testkit::skip("no chromium");
    };
    if !web::node_js_is_there("tests/explorer") {
        return;
    }
    let hostile = |field: &str| format!("{field}<img src=x onerror=alert(1)>&lt;\"'<script><!--\u{202e}\n");
    let mut ledger = ledger(0);
    ledger.chain.change_membership(|membership| {
        let organisation = hostile("organisation");
        membership.organisations[2].name.clone_from(&organisation);
        membership.nodes[2].organisation.clone_from(&organisation);
        membership.nodes[0].name = hostile("node");
        membership.nodes[0].address = hostile("address");
        let alice = membership.members.iter_mut().find(|it| it.name == "alice").unwrap();
        alice.name = hostile("member");
        alice.organisation = organisation;
        alice.roles = vec![hostile("role")];
        grant(membership, "default", &[Grant::Role(hostile("grant") + &"w".repeat(5000))]);
    });
    assert_eq!(ledger.send(ALICE, [put("default", "a", "b")]), Err("not_permitted"));
    let mut checked = rule("hostile", "'check<img src=x></li></ul><h1>' != ''");
    checked.message = "message<img src=x>".into();
    checked.prefix = hostile("prefix").into();
    let mut link = Ledger::founded(1).link_action();
    if let GovernanceAction::Link(link, contact) = &mut link {
        link.voters.voters[0].name = hostile("voter");
        contact.urls = vec![hostile("url")];
    }
    assert_eq!([set_rules("audit", [checked]), link].map(|action| ledger.approve(action)), [Ok(()); 2]);
    ledger.chain.recover();
    let folder = exported(&ledger.chain);
    let source = hostile("source");
    let mut blocks = ledger.chain.blocks;
    for (page, exit) in [("passed.html", 0), ("failed.html", 3)] {
        folder.write(&source, fixture::export(&blocks));
        folder.quipu(&["verify", &source, "--genesis", "genesis.toml", "--report", page]).expect(exit);
        blocks.remove(2);
    }
    let variables = [("QUIPU_CHROMIUM", chromium.as_path()), ("QUIPU_REPORTS", folder.dir())];
    web::run("tests/explorer", &["node", "--test", "report.js"], &variables);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn a_long_history_is_counted_but_not_listed() {
        let mut chain = ledger(0).chain;
        for round in 0..1_005 {
            chain.change_membership(|membership| membership.parameters.max_lifetime_ms = 60_001 + round);
            chain.send([(CAROL, put("audit", "a", "b"))]);
        }
        chain.change_membership(|membership| (0..250).for_each(|it| grant(membership, &format!("n{it}"), &[])));
        let parts = ["4 applied, 1006 refused", "leaves out the first 11 changes", "And 50 more"];
        let page = report(&exported(&chain), "chain", 0, &parts);
        assert_eq!(["Approved by", "Sender\">carol of"].map(|part| page.matches(part).count()), [1_000, 20]);
    }
}
