//! What users do every day: the tutorial's commands, some changes of members, and the same from Python and TypeScript.

use std::fs;
use std::process::Command;

use quipu_crypto::key::SecretKey;

use super::counted::{Cost, Counted};
use crate::packages::{PYTHON, TYPESCRIPT, source};
use crate::run::web::{compile_client, node_js_is_there, python_is_there};
use crate::run::{said, text};

/// Each command has its exit code. `AGE` stands for a word that differs between the runs, `ID` and `HEIGHT` for the last
/// write, and `KEY` for a new public key.
const COMMANDS: [(&str, i32); 30] = [
    ("tx put AGE hello", 0),
    ("get AGE", 0),
    ("get nothing", 4),
    ("tx put --if-absent AGE again", 6),
    ("history AGE-versions", 0),
    ("tx import rows.csv --key key --value value", 0),
    ("scan row --limit 2", 0),
    ("network status", 0),
    ("tx put farewell AGE --wait certified", 0),
    ("tx show ID", 0),
    ("block show HEIGHT", 0),
    ("get farewell --proof --at HEIGHT", 0),
    ("get nothing --proof", 4),
    ("tx apply move.json", 0),
    ("tx delete shop --if-value 30", 0),
    ("asset define AGE --decimals 2 --namespace cash", 0),
    ("asset open client/shop --asset AGE --namespace cash", 0),
    ("asset open client/depot --asset AGE --namespace cash", 0),
    ("asset issue 100 --to client/shop --asset AGE --namespace cash", 0),
    ("asset transfer 12.50 --from client/shop --to client/depot --id AGE --asset AGE --namespace cash", 0),
    ("receipt get ID --out AGE.receipt", 0),
    ("asset balance client/shop --asset AGE --namespace cash", 0),
    ("asset statement client/shop --asset AGE --namespace cash", 0),
    ("private put AGE --value-file rows.csv --vault vault --identity one.identity", 0),
    ("private get AGE --vault vault --identity one.identity", 0),
    ("node list", 0),
    ("member add AGE KEY", 0),
    ("member revoke AGE", 0),
    ("member revoke misspelt", 2),
    ("namespace add AGE --writers everyone", 0),
];

/// Each program finds a new client in `client`.
const PYTHON_PROGRAMS: [(&str, &str); 2] = [
    ("Python: put and get", "client.submit(quipu.put('python', 'hello')); client.get('python')"),
    (
        "Python: history, receipt and proof",
        "list(client.history('AGE-versions')); \
         client.receipt(client.submit(quipu.put('python', 'x'), wait='certified')['id']); client.proof('python')",
    ),
];
const TYPESCRIPT_PROGRAMS: [(&str, &str); 2] = [
    ("TypeScript: put and get", "await client.submit(quipu.put('script', 'hello')); await client.get('script');"),
    (
        "TypeScript: history, receipt and proof",
        "for await (const _ of client.history('AGE-versions')); \
         await client.receipt((await client.submit(quipu.put('script', 'x'), { wait: 'certified' })).id); \
         await client.proof('script');",
    ),
];

pub(super) const COLD_PUT: &str = "tx put, without the cached members";

pub(super) fn new_key() -> String {
    SecretKey::generate().unwrap().public().to_string()
}

/// Whether the entry `what` of [`costs`] has no need for the members, even once.
pub(super) fn is_plain(what: &str) -> bool {
    what == COLD_PUT || what.ends_with("put and get")
}

pub(super) fn prepare(network: &Counted) {
    network.write("rows.csv", "key,value\nrow1,one\nrow2,two\nrow3,three\n");
    network.write(
        "move.json",
        r#"[{"op": "put", "key": "depot", "value": "70"}, {"op": "put", "key": "shop", "value": "30"}]"#,
    );
    network.ok("namespace add cash --policy assets --writers everyone");
    fs::create_dir(network.path("vault")).unwrap();
    network.ok("private init --vault vault --identity one.identity");
}

/// The cost of each command and program.
pub(super) fn costs(network: &Counted, age: &str) -> Vec<(&'static str, Cost)> {
    // A user's cache has the current membership, except at the first command after a change.
    network.ok("member list");
    let mut costs = Vec::new();
    let mut id = String::new();
    let mut height = String::new();
    for (command, code) in COMMANDS {
        let line = command.replace("AGE", age).replace("KEY", &new_key()).replace("ID", &id).replace("HEIGHT", &height);
        let cost = network.cost(|| {
            let output = network.run(&line).expect(code);
            if code == 0 && (command.starts_with("tx put") || command.starts_with("asset transfer")) {
                id = text(&output.json()["id"]);
                height = text(&output.json()["height"]);
            }
        });
        costs.push((command, cost));
    }
    let cache = fs::read_dir(network.path(".cache/quipu/networks")).unwrap().map(|entry| entry.unwrap().path());
    cache.for_each(|file| fs::remove_file(file).unwrap());
    costs.push((COLD_PUT, network.cost(|| network.put("cold"))));
    if python_is_there() {
        costs.extend(PYTHON_PROGRAMS.map(|(what, program)| (what, python(network, &program.replace("AGE", age)))));
    }
    if node_js_is_there("clients/typescript") {
        compile_client();
        let run = |(what, program): (_, &str)| (what, typescript(network, &program.replace("AGE", age)));
        costs.extend(TYPESCRIPT_PROGRAMS.map(run));
    }
    costs
}

fn python(network: &Counted, program: &str) -> Cost {
    let program = format!(
        "import sys; sys.path.insert(0, {:?}); import quipu; \
         client = quipu.Client({:?}, key=quipu.read_key('client.key'), genesis='genesis.toml'); {program}",
        source(PYTHON),
        network.url
    );
    run(network, Command::new("python3").args(["-B", "-c", &program]))
}

fn typescript(network: &Counted, program: &str) -> Cost {
    let program = format!(
        "import * as quipu from {:?}; import {{ readFileSync }} from 'node:fs'; \
         const [key, genesis] = ['client.key', 'genesis.toml'].map(file => readFileSync(file, 'utf8')); \
         const client = new quipu.Client({:?}, {{ key: quipu.readKey(key), genesis }}); {program}",
        source(TYPESCRIPT).join("dist/index.js"),
        network.url
    );
    run(network, quipu_testkit::tool("node").args(["--input-type=module", "-e", &program]))
}

fn run(network: &Counted, command: &mut Command) -> Cost {
    network.cost(|| drop(said(command.current_dir(network.dir())).expect(0)))
}
