//! The clients and their examples against the ledger's test vectors and a running network.

#[path = "../../../node/client/examples/payments.rs"]
#[expect(dead_code, reason = "the test calls `run`, not `main`")]
mod payments;

use std::fs;
use std::path::Path;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;
use quipu_ledger::codec;
use quipu_ledger::shard::{Ring, stored_key};
use serde_json::{Value, json};

use crate::organisations::Network;
use crate::packages::{self, POLICY_EXAMPLES, PYTHON, Project, source};
use crate::run::web::{self, Web, compile_client, node_js_is_there, python_is_there};
use crate::{load, run, rust_client};

const TYPESCRIPT: &str = "clients/typescript";
/// In a client's test files, this pattern finds the variables that lead to a network.
const NEEDS_A_NETWORK: &str = r"'QUIPU_\(NODES\|POLICIES_NODE\|RULES_NODE\|SHARDS_NODE\)'";

#[test]
fn the_python_client_signs_reads_watches_and_verifies() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    if python_is_there() {
        run_client_tests("clients/python", "python3 -B -m unittest -v", "test_*.py");
    }
}

#[test]
fn the_typescript_client_signs_reads_watches_and_verifies() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    if node_js_is_there(TYPESCRIPT) {
        compile_client();
        run_client_tests(TYPESCRIPT, "node --test --test-concurrency=1", "test/*.test.js");
    }
}

/// Runs a client's test `files`, except those for policies, rules and shards, which the tests below run.
fn run_client_tests(folder: &str, runner: &str, files: &str) {
    // Even idle nodes cost CPU time, so they start after the files that need none or start their own.
    let offline = format!("{runner} $(grep -L {NEEDS_A_NETWORK} {files})");
    let programs = Path::new(quipu_testkit::cli_program()).parent().unwrap();
    web::run(folder, &["sh", "-c", &offline], &[("QUIPU_PROGRAMS", programs)]);

    let short_lifetime = Network::found_with(&["acme"], &["--max-lifetime", "10s"]);
    let web = Web::up();
    short_lifetime.ok("tx put ready yes");
    // That lifetime is below the default of the Rust client too.
    load::write_while(short_lifetime.dir(), "clerk-acme.key", 1, |count| count < 1);
    let live = format!("{runner} $(grep -l QUIPU_NODES {files})");
    web.run(folder, &["sh", "-c", &live], &[("QUIPU_SHORT_DIR", short_lifetime.dir())]);
}

/// Runs a client's tests in its `folder`, with `QUIPU_TOPIC_DIR` and `QUIPU_TOPIC_NODE` set for this `topic`.
fn run_suite(project: &Project, topic: &str, folder: &str, command: &str) {
    let variables = format!("QUIPU_{topic}_DIR=$PWD QUIPU_{topic}_NODE=$URL");
    project.run(&format!("export {variables}; cd \"$CHECKOUT/{folder}\"; {command}"));
}

/// Gives `old.balance` a record that looks like Alice's balance in EUR, before `old` gets the policy and that asset.
/// `former.owner` likewise names Alice as the owner of `plot`.
const FORGE_RECORDS: &str = "
    export QUIPU_NETWORK=net
    quipu namespace add old.balance --writers everyone
    quipu tx put --hex 010005616c6963650003455552 c8010000 --namespace old.balance
    quipu tx delete --hex 010005616c6963650003455552 --namespace old.balance
    quipu namespace remove old.balance
    quipu namespace add old --policy assets --writers everyone
    quipu namespace add former.owner --writers everyone
    quipu tx put --hex 706c6f74 0005616c696365 --namespace former.owner
    quipu tx delete plot --namespace former.owner
    quipu namespace remove former.owner
    quipu namespace add former --policy owned --writers everyone";

/// Gives `clerk` a new key, and revokes the member that has the name of its organisation.
const EDIT_MEMBERS: &str = "
    export QUIPU_NETWORK=net
    quipu member add clerk $(quipu key generate clerk-old.key)
    quipu member add development $(quipu key generate development.key)
    quipu organisation delegate development --rotate
    quipu key generate clerk.key
    quipu member rotate clerk clerk.key --alone --administrator net/administrator.key
    quipu member revoke development --alone --administrator net/administrator.key";

/// The languages share one network, and each has its own assets and keys.
#[test]
fn every_client_and_example_works_with_policies_and_assets() {
    let _writes = quipu_testkit::beside_writes();
    let python = python_is_there();
    let node_js = node_js_is_there(TYPESCRIPT);
    let network = run::network::Network::up(1);
    let project = Project::new(&network);
    project.run(&set_up_commands().join("\n"));
    project.run(FORGE_RECORDS);
    let test = |folder: &str, command: &str| run_suite(&project, "POLICIES", folder, command);
    std::thread::scope(|scope| {
        if python {
            scope.spawn(|| {
                run_examples(&project, &format!("python3 -B \"$CHECKOUT\"/{PYTHON}/NAME.py"), "python");
                test(PYTHON, "python3 -B -m unittest -v test_policies");
            });
        }
        if node_js {
            scope.spawn(|| {
                compile_client();
                let program = format!("node \"$CHECKOUT\"/tools/{TYPESCRIPT}/dist/example/NAME.js");
                run_examples(&project, &program, "typescript");
                test(packages::TYPESCRIPT, "node --test test/policies.test.js");
            });
        }
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let mut output = Vec::new();
            payments::run(&project.path(""), "rust", &mut output).await.unwrap();
            assert_eq!(String::from_utf8(output).unwrap(), payments_output("rust"));
            rust_client::repeat_payments(&project.path(""), "rust").await;
        });
    });

    // These raise the level, and the tests above need level 1.
    let add_bank = "quipu --network net namespace add bank --policy assets --controls --writers everyone";
    for (set_up, suite) in [(add_bank, "banking"), (EDIT_MEMBERS, "edits")] {
        project.run(set_up);
        std::thread::scope(|scope| {
            if python {
                scope.spawn(|| test(PYTHON, &format!("python3 -B -m unittest -v test_{suite}")));
            }
            if node_js {
                test(packages::TYPESCRIPT, &format!("node --test test/{suite}.test.js"));
            }
        });
    }
}

/// The commands in the examples' headers, each once, without the one that starts the network.
fn set_up_commands() -> Vec<String> {
    let python = POLICY_EXAMPLES.map(|name| format!("{PYTHON}/{name}.py"));
    let typescript = POLICY_EXAMPLES.map(|name| format!("tools/{TYPESCRIPT}/example/{name}.ts"));
    let rust = ["node/client/examples/payments.rs".to_owned()];
    let mut commands = Vec::new();
    for file in python.into_iter().chain(typescript).chain(rust) {
        let text = fs::read_to_string(source(&file)).unwrap();
        let lines = text.lines().map(|line| line.trim_start_matches([' ', '*', '/', '!']));
        let mut lines = lines.skip_while(|line| *line != "quipu network up --nodes 1 --dir net --detach");
        assert!(lines.next().is_some(), "{file} does not say how to start a network");
        for line in lines.take_while(|line| line.starts_with(char::is_alphabetic)) {
            if !commands.iter().any(|command| command == line) {
                commands.push(line.to_owned());
            }
        }
    }
    commands
}

/// Runs the examples of one language. `NAME` in `program` stands for an example's name.
fn run_examples(project: &Project, program: &str, tag: &str) {
    let run = |name| project.run(&format!("{} $URL $NETWORK {tag}", program.replace("NAME", name)));
    assert_eq!(run("payments"), payments_output(tag));
    let registry = format!(
        "{tag} belongs to alice\nbob cannot take it: not_owner\n{tag} belongs to bob\n\
         alice cannot edit it any more: not_owner\nalice wrote meadow\nbob wrote orchard\n"
    );
    assert_eq!(run("registry"), registry);

    fs::write(project.path(tag), tag).unwrap();
    let notary = format!(
        "overwrite refused: already_written: the key exists, and its namespace is write-once\n\
         notarised by alice\nproven: {}\n",
        quipu_client::file_hash(tag.as_bytes()).unwrap()
    );
    assert_eq!(run("notary"), notary);
    project.run(&format!("quipu receipt verify {tag}.receipt --file {tag} --genesis net/genesis.toml"));
}

fn payments_output(asset: &str) -> String {
    format!(
        "theft refused: not_owner: the sender is not the owner\nretry: already paid\n\
         alice has 87.50 {asset}\nbob has 12.50 {asset}\n\
         proven: payment of 12.50 {asset} from alice to bob (id {asset}-invoice-17, namespace cash, issuer mint)\n"
    )
}

/// Gives the example rules to `trade` and to the sharded `default`, whose orders are in `default` too.
const SET_RULES: &str = r#"
    export QUIPU_NETWORK=net/shard1
    quipu member set-roles client writer shipper approver
    quipu member add ben $(quipu key generate ben.key) --role writer --role carrier --role approver
    for name in trade orders; do quipu namespace add $name --writers everyone --this-shard; done
    quipu namespace add cash --policy assets --writers everyone --this-shard
    quipu rules set "$CHECKOUT/tools/data/trade-rules.toml" --namespace trade --this-shard
    sed "s/'orders'/'default'/" "$CHECKOUT/tools/data/trade-rules.toml" > sharded.toml
    quipu rules set sharded.toml --namespace default
    quipu private init --namespace secrets --identity secrets.identity --this-shard
    cat > limit.toml <<'END'
[rule.limit]
check = "!has(new.amount) || new.amount <= get('orders', new.asset).limit"
message = "Too much.\u202e"
END
    quipu rules set limit.toml --namespace cash --this-shard"#;

/// Turns on allowances in `cash`. In the owned `plots`, the memo of a claim or a hand-over must name a key of `orders`.
const SET_LEVEL_6_RULES: &str = r#"
    export QUIPU_NETWORK=net/shard1
    cat > allow.toml <<'END'
rule.approve = { on = ["allow"], check = "new.limit <= 10000", message = "Too generous." }
END
    quipu rules set allow.toml --namespace cash --this-shard
    cat > deed.toml <<'END'
rule.deed = { on = ["claim", "hand-over"], check = "get('orders', memo).to == new.owner", message = "Name the deed." }
END
    quipu namespace add plots --policy owned --writers everyone --this-shard
    quipu rules set deed.toml --namespace plots --this-shard"#;

/// Stored keys and planned rings, as the ledger computes them.
fn shard_vectors() -> Value {
    let hash = |seed: u8| Hash::of(Context::Bucket, &[&[seed]]);
    let tags = ["a", "{a}", "x{a}y{b}", "{}a", "{}{a}", "a{", "}a{b", "}{a}", "{{a}}", "\n{\n}", "{é}"];
    let random = (0..50).map(|seed| hash(seed).as_bytes().to_vec());
    let keys = tags.map(|key| key.as_bytes().to_vec()).into_iter().chain(random);
    let keys = keys.map(|key| [hex::encode(&key), hex::encode(stored_key(&key))]);
    let rings = [1, 3, 9].map(|count| {
        let ring = Ring::new((0..count).map(|seed| NetworkId(hash(seed))).collect());
        let names = |networks: &[NetworkId]| networks.iter().map(NetworkId::to_string).collect::<Vec<_>>();
        // The encoding begins with two bytes of length.
        let first = hex::encode(&codec::encode(&ring.buckets_of(ring.ledgers[0]))[2..]);
        json!({"ledgers": names(&ring.ledgers), "owners": names(&ring.owners()), "first": first})
    });
    json!({"keys": keys.collect::<Vec<_>>(), "rings": rings})
}

mod full_tier {
    use super::*;

    /// The languages share the shards. Each asks for a change by creating the file `CHANGE.LANGUAGE`, and keeps reading and
    /// writing until `CHANGE.LANGUAGE.done` exists.
    #[test]
    #[ignore = "full tier: no room in CI"]
    fn clients_route_keys_while_shards_are_added_and_removed() {
        let network = run::network::Network::sharded(2);
        let project = Project::new(&network);
        project.run("quipu --network net/shard1 namespace add land --policy owned --writers everyone");
        fs::write(project.path("vectors.json"), shard_vectors().to_string()).unwrap();
        let test = |folder: &str, command: &str| run_suite(&project, "SHARDS", folder, command);
        std::thread::scope(|scope| {
            let mut clients = Vec::new();
            if python_is_there() {
                let run = || test(PYTHON, "python3 -B -m unittest -v test_shards");
                clients.push(("python", scope.spawn(run)));
            }
            if node_js_is_there(TYPESCRIPT) {
                compile_client();
                let run = || test(packages::TYPESCRIPT, "node test/shards.test.js");
                clients.push(("typescript", scope.spawn(run)));
            }
            let await_request = |change: &str, (language, thread): &(&str, ScopedJoinHandle<'_, ()>)| {
                // The client first runs many other tests, so `wait_until` would give up too early on a busy machine.
                while !project.path(&format!("{change}.{language}")).exists() && !thread.is_finished() {
                    std::thread::sleep(Duration::from_millis(20));
                }
            };
            let report = |change: &str, language: &str| {
                fs::write(project.path(&format!("{change}.{language}.done")), "").unwrap();
            };
            let second = network.path("shard2");
            let changes: [(&str, &[&str]); 3] = [
                ("add", &["shard", "add"]),
                ("remove", &["shard", "remove", "shard2"]),
                ("stop", &["--network", second.to_str().unwrap(), "network", "down"]),
            ];
            for (change, command) in changes {
                clients.iter().for_each(|client| await_request(change, client));
                network.quipu(command).expect(0);
                clients.iter().for_each(|(language, _)| report(change, language));
            }
            // One after the other, so that each has to advance the links itself.
            clients.iter().for_each(|client| await_request("members", client));
            let mut failed = Vec::new();
            for (language, thread) in clients {
                report("members", language);
                failed.extend(thread.join().err().map(|_| language));
            }
            assert!(failed.is_empty(), "{failed:?}");
        });
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn clients_route_past_a_shard_that_was_restored() {
        let (network, key) = crate::linked::one_network::with_a_restored_shard();
        let project = Project::new(&network);
        if python_is_there() {
            let script =
                format!("import quipu.shards; print(quipu.shards.Shards(quipu.Client('$URL')).get('{key}')['value'])");
            assert_eq!(project.run(&format!("cd \"$CHECKOUT/{PYTHON}\"; python3 -B -c \"{script}\"")), "first\n");
        }
        if node_js_is_there(TYPESCRIPT) {
            compile_client();
            let read = format!("new q.Shards(new q.Client('$URL')).get('{key}')");
            let script = format!("import('quipu-client').then((q) => {read}).then((it) => console.log(it.value))");
            let folder = packages::TYPESCRIPT;
            assert_eq!(project.run(&format!("cd \"$CHECKOUT/{folder}\"; node -e \"{script}\"")), "first\n");
        }
    }

    /// The languages share two shards, and each has its own keys.
    #[test]
    #[ignore = "full tier: no room in CI"]
    fn clients_declare_reads_and_name_the_rule_that_refuses() {
        let network = run::network::Network::sharded(2);
        let project = Project::new(&network);
        let test = |folder: &str, command: &str| run_suite(&project, "RULES", folder, command);
        // The first suite needs level 5.
        for (rules, suite) in [(SET_RULES, "rules"), (SET_LEVEL_6_RULES, "allowances")] {
            project.run(rules);
            std::thread::scope(|scope| {
                if python_is_there() {
                    scope.spawn(|| test(PYTHON, &format!("python3 -B -m unittest -v test_{suite}")));
                }
                if node_js_is_there(TYPESCRIPT) {
                    compile_client();
                    test(packages::TYPESCRIPT, &format!("node test/{suite}.test.js"));
                }
            });
        }
    }
}
