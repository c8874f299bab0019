//! The clients and their examples against the ledger's test vectors and a running network.

#[path = "../../../node/client/examples/payments.rs"]
#[expect(dead_code, reason = "the test calls `run`, not `main`")]
mod payments;

use std::fs;

use crate::organisations::Network;
use crate::packages::{self, POLICY_EXAMPLES, PYTHON, Project, source};
use crate::run::web::{Web, node_js_is_there, python_is_there};
use crate::{run, rust_client};

const TYPESCRIPT: &str = "clients/typescript";

#[test]
fn clients_in_other_languages_sign_read_watch_and_verify() {
    let (python, node_js) = (python_is_there(), node_js_is_there(TYPESCRIPT));
    let web = Web::up();
    let short_lifetime = Network::found_with(&["acme", "bank"], &["--max-lifetime", "10s"]);
    short_lifetime.until(&["tx", "put", "ready", "yes"]);
    rust_client::write_with_a_short_lifetime(short_lifetime.dir.path());
    let variables = [("QUIPU_SHORT_DIR", short_lifetime.dir.path())];
    if python {
        web.run("clients/python", &["python3", "-B", "-m", "unittest", "-v"], &variables);
    }
    if node_js {
        web.compile_client(TYPESCRIPT);
        let tests = "node --test --test-concurrency=1 test/*.test.js";
        web.run(TYPESCRIPT, &["sh", "-c", tests], &variables);
    }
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

/// The languages share one network, and each has its own assets and keys.
#[test]
fn every_client_and_example_works_with_policies_and_assets() {
    let (python, node_js) = (python_is_there(), node_js_is_there(TYPESCRIPT));
    let network = run::network::Network::up(1);
    let project = Project::new(&network);
    project.run(&set_up_commands().join("\n"));
    project.run(FORGE_RECORDS);
    let test = |folder: &str, command: &str| {
        let variables = "QUIPU_POLICIES_DIR=$PWD QUIPU_POLICIES_NODE=$URL";
        project.run(&format!("export {variables}; cd \"$CHECKOUT/{folder}\"; {command}"));
    };
    std::thread::scope(|scope| {
        if python {
            scope.spawn(|| {
                run_examples(
                    &project,
                    &format!("python3 -B \"$CHECKOUT\"/{PYTHON}/NAME.py"),
                    "python",
                );
                test(PYTHON, "python3 -B -m unittest -v test_policies");
            });
        }
        if node_js {
            scope.spawn(|| {
                // Compiling every time would truncate files that another test is importing.
                let changed = "find src example -newer dist/example/built.json";
                let compile = format!("changed=$({changed}) && test -z \"$changed\" || npm run prepare");
                test(packages::TYPESCRIPT, &compile);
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
    project.run(&format!(
        "quipu receipt verify {tag}.receipt --file {tag} --genesis net/genesis.toml"
    ));
}

fn payments_output(asset: &str) -> String {
    format!(
        "theft refused: not_owner: the sender is not the owner\nretry: already paid\n\
         alice has 87.50 {asset}\nbob has 12.50 {asset}\n\
         proven: payment of 12.50 {asset} from alice to bob (id {asset}-invoice-17, namespace cash, issuer mint)\n"
    )
}
