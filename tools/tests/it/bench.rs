//! End to end: the reports of `quipu bench` on a one-node network, including while the node is paused.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use quipu_ledger::asset::{Account, Amount, AssetAction, Instruction, InstructionId, Payment};
use quipu_ledger::codec;
use quipu_ledger::policy::{Name, Owner};
use quipu_testkit::by_tier;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::generated::names::with_label;
use crate::run::Rows as _;
use crate::run::network::{Network, signal};
use crate::run::{CommandOutput, assert_has, number, text, words};

impl Network {
    fn bench(&self, options: &str) -> Value {
        self.ok(&format!("bench {options}"))
    }

    /// Returns the report as text. `meanwhile` runs once the benchmark has printed a note that starts with `cue`.
    fn bench_while(&self, options: &str, cue: &str, meanwhile: impl FnOnce()) -> String {
        let mut bench = self
            .plain(&words(&format!("bench {options}")))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut notes = BufReader::new(bench.stderr.take().unwrap()).lines();
        assert!(notes.any(|note| note.unwrap().starts_with(cue)));
        meanwhile();
        let mut report = String::new();
        bench.stdout.take().unwrap().read_to_string(&mut report).unwrap();
        assert!(bench.wait().unwrap().success(), "{report}");
        report
    }

    /// Runs 40 payments between two accounts and the hot one. Before the first, and while the benchmark is paused, sends
    /// an instruction in the run's asset. `interfere` gets the name of that asset, and returns the id and the action.
    fn pay_with_interference(
        &self,
        options: &str,
        interfere: impl FnOnce(&str) -> (String, AssetAction),
    ) -> CommandOutput {
        let line = format!("bench --workload payments --key-count 2 --transactions 40 {options}");
        let mut bench = self.plain(&words(&line));
        let mut bench = bench.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut notes = BufReader::new(bench.stderr.take().unwrap()).lines().map(Result::unwrap);
        let opening = notes.next().unwrap();
        let asset = opening.split_once("in the new asset ").expect(&opening).1;
        assert!(notes.any(|note| note.starts_with("preparing")));
        // The benchmark now measures the machine for two seconds.
        let pid = Pid::from_child(&bench);
        let (id, action) = interfere(asset);
        let owner = client();
        let id = Name::new(id).unwrap();
        let asset = Name::new(asset).unwrap();
        let key = hex::encode(codec::encode(&InstructionId { owner, id }));
        let value = hex::encode(codec::encode(&Instruction { asset, action }));
        kill_process(pid, Signal::STOP).unwrap();
        quipu_testkit::wait_until_paused(bench.id());
        let put = self.quipu(&["tx", "put", &key, &value, "--hex", "--namespace", "bench-payments"]);
        kill_process(pid, Signal::CONT).unwrap();
        let err = notes.collect::<Vec<_>>().join("\n");
        let output = bench.wait_with_output().unwrap();
        put.expect(0);
        let code = output.status.code();
        let out = String::from_utf8(output.stdout).unwrap();
        CommandOutput { code, out, err }
    }
}

fn client() -> Owner {
    Owner::Member(Name::new("client").unwrap())
}

fn account(label: &str) -> Account {
    with_label(client(), label)
}

#[test]
fn each_workload_counts_what_the_ledger_has() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(1);
    let page = network.path("report.html");
    let html = page.to_str().unwrap();
    let put = network.bench(&format!("--transactions 500 --clients 16 --keys zipf --html {html}"));
    let drawn = std::fs::read_to_string(&page).unwrap();
    let saved = network.path("saved.json");
    std::fs::write(&saved, put.to_string()).unwrap();
    std::fs::remove_file(&page).unwrap();
    network.quipu(&["bench", "--render", saved.to_str().unwrap(), "--html", html]).expect(0);
    assert_eq!(std::fs::read_to_string(&page).unwrap(), drawn, "a saved report has the same page");
    assert_eq!((number(&put["committed"]), number(&put["failed"])), (500, 0), "{put}");
    assert_eq!(put["reads"], Value::Null);
    let [node, client] = put["processes"].rows().as_slice() else { panic!("one node and the client: {put}") };
    assert_eq!((text(&node["name"]), text(&client["name"])), ("node1".to_owned(), "client".to_owned()));
    assert!(node["written_per_transaction"].as_f64().unwrap() > 200.0, "at least the values: {node}");
    assert!(node["resident_mib"].as_f64().unwrap() > 1.0, "{node}");
    for (stage, queue, service) in [
        ("admission", 500, 500),
        ("log", 500, 500),
        ("order", 500, 500),
        ("execution", 500, 500),
        ("answer", 500, 0),
        ("node", 0, 500),
    ] {
        let stage = node["stages"].row("name", stage);
        for (what, expected) in [("queue_us", queue), ("service_us", service)] {
            let found = stage[what]["count"].as_str().map_or(0, |count| count.parse().unwrap());
            assert_eq!(found, expected, "{what} of {stage}");
        }
    }

    // Four accounts and 16 clients: some come too late, and each of them is counted as failed.
    let transfer = network.bench("--workload transfer --transactions 400 --clients 16 --key-count 4 --value-bytes 30");
    let committed = number(&transfer["committed"]);
    let failed = number(&transfer["failed"]);
    assert_eq!(committed + failed, 400, "{transfer}");
    assert!(committed > 0 && failed > 0, "{transfer}");
    assert_eq!(transfer["failed_by_reason"]["requirement_failed"], failed.to_string().as_str());
    assert_eq!(number(&transfer["reads"]["read"]), 800, "two accounts each");

    let mixed = network.bench("--workload mixed --transactions 400 --clients 8 --key-count 100 --reads 25");
    let read = number(&mixed["reads"]["read"]);
    assert_eq!(number(&mixed["committed"]) + read, 400, "{mixed}");
    assert!((60..=140).contains(&read), "a quarter of 400 are reads: {mixed}");
    assert!(mixed["reads"]["latency_us"]["p50"].as_u64().unwrap() > 0, "{mixed}");
}

#[test]
fn each_sender_pays_from_its_own_accounts_with_random_ids() {
    let network = Network::up(1);
    let payments = "--workload payments --senders 3 --ids random --key-count 7 --keys uniform";
    let report = network.bench(&format!("{payments} --clients 8 --seconds 3600 --prepare 60"));
    assert_eq!([number(&report["committed"]), number(&report["signing"]["ahead"])], [60, 60], "{report}");
    assert_eq!(report["ended_early"], true);
    assert_eq!(report["payments"]["balances_match_payments"], true);

    // The ledger applies an instruction only if the owner in its id has signed it and owns the paying account.
    let scan = network.ok("scan --namespace bench-payments --limit 100");
    let decode = |entry: &Value| quipu_ledger::asset::decode(text(&entry["key"]).as_bytes()).unwrap();
    let mut ids: Vec<InstructionId> = scan["entries"].rows().iter().map(decode).collect();
    ids.retain(|id| id.id.as_str().rsplit('/').next().unwrap().len() == 32);
    assert_eq!(ids.len(), 60, "{scan}");
    ids.dedup_by(|left, right| left.owner == right.owner);
    assert_eq!(ids.len(), 3, "{ids:?}");
}

fn a_closed_loop_reports_its_rate_and_latency(network: &Network) {
    // With little memory it starts at once, instead of signing 512 MiB of transactions first.
    let report = network.ok("bench --clients 8 --seconds 1 --memory 1 --key-space shared");
    assert!(number(&report["committed"]) > 0, "{report}");
    for pointer in
        ["/rate", "/seconds", "/latency_us/p50", "/latency_us/max", "/limits/verify_per_s", "/ratio_to_verify_limit"]
    {
        assert!(report.pointer(pointer).is_some_and(Value::is_number), "{pointer}: {report}");
    }
    // No response is faster than a write to the disk.
    assert!(report["latency_us"]["p50"].as_u64().unwrap() > 50, "{report}");
}

#[test]
fn senders_take_turns_and_random_keys_are_new_in_every_run() {
    let network = Network::up(1);
    let members = || network.ok("member list");
    let before = members();
    let outsider = "--network genesis.toml --key client.key";
    for (options, code, expected) in [
        ("--senders 4097", 2, "1..=4096"),
        ("--operations 1025", 2, "1..=1024"),
        ("--senders 2 --workload mixed", 2, "leave out --senders"),
        ("--ids random", 2, "add --workload payments"),
        ("--prepare 9 --rate 9", 2, "cannot be used with"),
        ("--operations 2 --workload mixed", 2, "leave out --operations"),
        ("--keys random --workload mixed", 2, "cannot use --keys random"),
        ("--senders 2 --operations 2 --value-bytes 200000", 2, "lower --operations"),
        (&format!("--senders 2 --key-space {}", "k".repeat(1100)), 2, "shorten --key-space"),
        ("--senders 2 --through node9", 2, "no node 'node9'"),
        (&format!("--senders 2 {outsider}"), 2, "2.key: there is no such key file"),
        ("--senders 2 --namespace other", 6, "may not write in the namespace 'other'"),
        (&format!("--senders 2 {outsider}"), 2, "2.key: the key is not a member's"),
    ] {
        let refused = network.run(&format!("bench {options}")).expect(code);
        assert!(refused.err.contains(expected), "{options}: {}", refused.err);
    }
    assert_eq!(members(), before, "a refused command changes no member");

    let options = "--senders 3 --keys random --operations 5 --transactions 6 --clients 1 --key-space shared";
    let report = network.bench(options);
    assert_eq!(["committed", "senders", "operations"].map(|name| number(&report[name])), [6, 3, 5]);
    let figure = |pointer: &str| report.pointer(pointer).and_then(Value::as_f64).unwrap();
    assert!((figure("/puts_per_s") - 5.0 * figure("/rate")).abs() < 1.0, "{report}");
    let [per_put, per_transaction] =
        ["put", "transaction"].map(|unit| figure(&format!("/processes/0/written_per_{unit}")));
    assert!(per_put > 200.0 && (per_transaction - 5.0 * per_put).abs() < 1.0, "{report}");

    let added = members();
    assert_eq!(added["members"].rows().len(), 3, "{added}");
    let runs = by_tier(1, 2);
    if runs == 2 {
        // The members are reused, which needs no administrator.
        let again = network.plain(&words(&format!("bench {options} {outsider}"))).output().unwrap();
        let again = String::from_utf8(again.stdout).unwrap();
        for expected in ["random keys, 3 senders, 5 puts a transaction", "\nputs  ", "bytes per put"] {
            assert!(again.contains(expected), "{again}");
        }
        assert_eq!(members(), added);
    }

    let scan = network.ok("scan bench/shared/");
    let mut writes = std::collections::BTreeMap::new();
    for entry in scan["entries"].rows() {
        let key = text(&entry["key"]);
        let digits = key.strip_prefix("bench/shared/").unwrap();
        assert_eq!(hex::decode(digits).unwrap().len(), 16, "{key}");
        writes.entry(number(&entry["version"]["height"])).or_insert_with(Vec::new).push(key);
    }
    assert_eq!(Vec::from_iter(writes.values().map(Vec::len)), vec![5; 6 * runs]);
    let sender =
        |keys: &Vec<String>| text(&network.quipu(&["history", &keys[0]]).expect(0).json()["entries"][0]["sender"]);
    let senders = Vec::from_iter(writes.values().take(6).map(sender));
    assert_eq!(senders[..3], senders[3..]);
    assert_eq!(std::collections::BTreeSet::from_iter(&senders).len(), 3, "{senders:?}");

    network.run("bench --senders 3 --key bench-senders/3.key").complains(2, "an earlier sender has the same key");

    if runs == 2 {
        // Only a chain with a policy refuses to give a revoked member's name out again.
        network.ok("namespace add cash --policy assets --writers everyone");
        let last = text(&network.ok("key show bench-senders/3.key")["public"]);
        network.ok(&format!("member revoke bench-{last:.16}"));
        let revoked = network.run("bench --senders 3").expect(1).err;
        assert!(revoked.contains("3.key") && !revoked.contains("2.key"), "{revoked}");
        // The second sender stays a member, but its key is lost.
        std::fs::remove_dir_all(network.path("bench-senders")).unwrap();
        let too_many = network.run("bench --senders 4096").expect(2).err;
        assert!(too_many.contains("lower --senders to 4095"), "{too_many}");
    }
}

fn an_open_loop_shows_that_the_node_stood_still(network: &Network) {
    let node = &network.status()[0];
    // Four may be on their way: all others that become due meanwhile cannot even be sent.
    let options = "--rate 100 --seconds 3 --clients 4 --key-space shared";
    let report = network.bench_while(options, "sending for", || {
        sleep(Duration::from_millis(500));
        signal(node, Signal::STOP);
        sleep(Duration::from_millis(800));
        signal(node, Signal::CONT);
    });
    let latency = report.lines().find(|line| line.starts_with("latency")).unwrap();
    let value = |name: &str| -> u64 {
        let rest = latency.split_once(name).unwrap().1;
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    assert!(report.contains("committed  300 in"), "{report}");
    // A quarter became due while nothing was answered; each waited for what was left of it.
    assert!(value("p90 ") > 200_000, "{report}");
    assert!(value("max ") > 700_000, "{report}");
}

mod full_tier {
    use super::*;

    /// How much it bears is for a quiet machine to measure; here, that it bears it.
    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn a_network_that_is_offered_far_too_much_says_busy_keeps_its_leader_and_serves_others() {
        let network = Network::up(3);
        let file = network.path("modest.key");
        let file = file.to_str().unwrap();
        let key = network.quipu(&["key", "generate", file]).expect(0).json();
        network.ok(&format!("member add modest {} --role writer", text(&key["public"])));
        let leader = network.leader();
        let log = || network.read_text("node1/node.log");
        let logged_before = log().len();
        // The quick tier's nodes are not optimised, so less load is already several times what they can take.
        let rate = by_tier(20_000, 40_000);
        let flood = format!("--rate {rate} --clients 50000 --connections 8 --seconds 8");
        let report = network.bench_while(&flood, "sending for", || {
            // An open loop sends nothing again: one *busy* would show.
            let modest = network.bench(&format!("--rate 50 --seconds 2 --key {file}"));
            assert_eq!(number(&modest["committed"]), 100, "{modest}");
        });
        let line = |name: &str| report.lines().find(|line| line.starts_with(name)).unwrap_or_default();
        assert!(!line("committed").starts_with("committed  0 in"), "{report}");
        assert!(line("committed").contains(" 0 failed"), "{report}");
        assert!(line("rejected").ends_with(" busy"), "{report}");
        if quipu_testkit::is_bft() {
            // By design, the lead rotates once a voter's writes have waited two seconds. No term may end as a failure.
            let log = log();
            let mut ends = log[logged_before..].lines().filter(|line| line.contains("the term has ended"));
            assert_eq!(ends.find(|line| !line.contains("reason=\"rotation\"")), None);
        } else {
            assert_eq!(network.leader(), leader);
        }
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn payments_add_their_namespace_once_and_every_balance_is_checked() {
        let network = Network::up(1);
        // The same network is not a development network to a user who has only its genesis and a member's key.
        let outsider = "--network genesis.toml --key client.key";
        for (options, expected) in [
            (outsider, "quipu namespace add bench-payments --policy assets --writers member:client"),
            ("--namespace cash", "quipu namespace add cash --policy assets"),
            ("--namespace default", "does not have the assets policy"),
            ("--keys fresh", "--keys fresh"),
            ("--senders 3 --key-count 2", "raise --key-count"),
            ("--key-space shared", "leave out --key-space"),
            ("--value-bytes 9", "leave out --value-bytes"),
            ("--reads 9", "leave out --reads"),
            ("--local-reads", "leave out --local-reads"),
            ("--through node9", "no node 'node9'"),
        ] {
            let refused = network.run(&format!("bench --workload payments {options}")).expect(2);
            assert!(refused.err.contains(expected), "{options}: {}", refused.err);
        }
        network.run("bench --hot 5").expect(2);

        // With this little memory, some payments are signed during the run.
        let first =
            "--workload payments --key-count 150 --transactions 1100 --clients 64 --memory 1 --html report.html";
        let first = network.bench(first);
        assert_eq!((number(&first["committed"]), number(&first["failed"])), (1100, 0), "{first}");
        assert_eq!(number(&first["signing"]["ahead"]), 1024);
        // None of the refused commands has upgraded the chain.
        for field in ["upgraded_chain", "added_namespace", "balances_match_payments"] {
            assert_eq!(first["payments"][field], true, "{field}: {first}");
        }
        let page = network.read_text("report.html");
        assert_has(&page, "150 zipf accounts, and one hot account in 50 %");

        let use_last_id = |asset: &str| (format!("{asset}/00000039"), AssetAction::Open(account("other")));
        let options = format!("{outsider} --rate 200 --hot 100");
        let report = network.pay_with_interference(&options, use_last_id).expect(0).out;
        for expected in ["committed  39 in", "failed     1 id_used", "match the acknowledged payments"] {
            assert!(report.contains(expected), "{report}");
        }

        let move_money = |asset: &str| {
            let [from, to] = ["0000000000000000", "9e3779b97f4a7c15"].map(|label| account(&format!("{asset}/{label}")));
            let amount = Amount::new(1).unwrap();
            ("other".to_owned(), AssetAction::Transfer(Payment { from, to, amount }))
        };
        network.pay_with_interference("--keys uniform", move_money).complains(3, "but the acknowledged payments leave");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn timed_runs_report_their_figures_and_share_a_key_space() {
        let network = Network::up(1);
        a_closed_loop_reports_its_rate_and_latency(&network);
        an_open_loop_shows_that_the_node_stood_still(&network);
        let history = network.ok("history bench/shared/00000002");
        assert_eq!(history["entries"].rows().len(), 2, "{history}");
        network.run("bench --workload transfer --key-space shared").expect(2);
    }
}

#[test]
fn a_run_that_outlasts_the_lifetime_of_a_transaction_goes_on_committing() {
    let network = Network::up(1);
    network.ok("parameter set max_lifetime 10s");
    let report = network.bench("--rate 5 --seconds 14");
    // The puts are signed for nine seconds, in which 45 are due. A stalled machine can still let a few expire.
    assert!(number(&report["committed"]) > 45, "{report}");
    assert_has(&report["warnings"].to_string(), "signed again");
}
