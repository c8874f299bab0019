//! End to end: upgrades and policies that several organisations approve through request files, and chains above the
//! program's level.

use std::fs::{self, File};
use std::time::Duration;

use quipu_client::change_request::{RequestBundle, RequestFile};
use quipu_client::protocol::RequestBody;
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::hash::{Context, Hasher};
use quipu_ledger::backup::{BackupManifest, FileRecord, MANIFEST_FILE};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::export::{ExportReader, ExportWriter};
use quipu_ledger::governance::{Approved, Level, Upgrade, system_namespace};
use quipu_ledger::membership::SignedRequest;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{LogChange, Store};
use quipu_testkit::wait_for;
use serde_json::{Value, json};

use crate::fixture::{signed_by, transactions_of};
use crate::organisations::{BOTH, Network};
use crate::policies::assert_mentions;
use crate::run::Rows as _;
use crate::run::{self, CommandOutput, text};

/// Runs a command whose arguments are separated by spaces.
#[track_caller]
fn run(network: &Network, code: i32, line: &str) -> CommandOutput {
    network.run(line).expect(code)
}

/// Runs `request show` without a network.
fn show_offline(network: &Network, file: &str) -> Value {
    run::quipu_json(network.dir(), &["request", "show", file]).expect(0).json()
}

/// Writes an edited copy of a request file.
fn edit(network: &Network, from: &str, to: &str, edit: impl FnOnce(&mut RequestBundle)) {
    let mut file = RequestFile::read_bundle(&network.path(from)).unwrap();
    edit(&mut file.signed);
    file.create_bundle(&network.path(to), &[]).unwrap();
}

/// The chain's level and each node's.
fn levels(network: &Network) -> Value {
    let status = network.ok("network status");
    let nodes = status["nodes"].rows().iter().map(|node| node["level"].clone());
    json!([status["level"], Value::from_iter(nodes)])
}

#[test]
fn one_request_file_carries_an_upgrade_a_policy_and_a_change() {
    let mut network = Network::found(&["acme", "bank"]);
    network.ok("tx put first value");
    let add = "namespace add deeds --policy owned --writers everyone";
    network.ok(&format!("{add} {BOTH} --sign stale"));

    // A learner that is not running holds the upgrade back.
    network.init("dune");
    network.change("node add dune/node.pub.toml");
    let (code, message) = run(&network, 6, &format!("network upgrade {BOTH} --timeout 3s")).error();
    assert!(code == "nodes_not_ready" && message.contains("dune does not respond"), "{message}");
    assert_eq!(levels(&network), json!(["0", ["8", "8", null]]));
    network.change("node remove dune");
    assert_eq!(run(&network, 6, "request send stale").error().0, "overtaken");

    network.ok(&format!("{add} --administrator acme.key --sign deeds"));
    assert!(RequestFile::<SignedRequest>::read(&network.path("deeds")).is_err());
    let expected = json!([
        "upgrades the chain to protocol level 1",
        "gives namespace deeds the policy owned, for ever (governance request 0)",
        "adds namespace deeds for everyone",
    ]);
    assert_eq!(show_offline(&network, "deeds")["changes"], expected);
    assert_eq!(run(&network, 6, "request send deeds").error_object()["detail"], "not_approved");
    let signed = network.ok("request sign deeds --administrator bank.key");
    assert_eq!(signed["approvals"], json!(["acme", "bank"]));

    // A fault in the last request stops the first.
    edit(&network, "deeds", "short", |bundle| {
        bundle.change.as_mut().unwrap().approvals.pop();
    });
    assert_eq!(show_offline(&network, "short")["approvals"], json!(["acme"]));
    run(&network, 6, "request send short");
    edit(&network, "deeds", "altered", |bundle| {
        bundle.change.as_mut().unwrap().request.membership.namespaces[0].writers.clear();
    });
    assert_mentions(&show_offline(&network, "altered")["warnings"], "is not valid");
    run(&network, 6, "request send altered");
    assert_eq!(run(&network, 6, "request send deeds --key bank.key").error().0, "unknown_member");
    assert_eq!(levels(&network), json!(["0", ["8", "8"]]));

    // These leave what an interruption after the first and after the second step would.
    network.ok(&format!("network upgrade {BOTH} --sign upgrade"));
    network.ok("request send upgrade");
    network.ok("request send upgrade");
    assert_eq!(network.ok(&format!("network upgrade {BOTH}"))["already"], true);
    assert_eq!(levels(&network), json!(["8", ["8", "8"]]));
    network.ok(&format!("namespace add late --policy assets --writers everyone {BOTH} --sign late"));
    edit(&network, "deeds", "partial", |bundle| bundle.change = None);
    network.ok("request send partial");
    assert_eq!(run(&network, 6, "request send late").error_object()["detail"], "wrong_sequence");
    let height = network.ok("request send deeds")["height"].take();
    network.ok("tx put plot house --namespace deeds");

    reuse_the_names_of_an_organisation(&network);
    assert_eq!(network.ok("request send deeds")["height"], height);
    assert_eq!(network.verify(&["bank"])[0]["protocol_level"], "8");
}

fn reuse_the_names_of_an_organisation(network: &Network) {
    for key in ["city.key", "carl.key"] {
        network.ok(&format!("key generate {key}"));
    }
    network.ok("genesis organisation city --administrator city.key --member carl=carl.key --out city.toml");
    let add = format!("organisation add city.toml {BOTH}");
    network.ok(&format!("{add} --sign plain"));
    RequestFile::<SignedRequest>::read(&network.path("plain")).unwrap();
    network.ok("request send plain");
    network.ok(&format!("organisation remove city {BOTH}"));
    assert_eq!(run(network, 1, &add).error().0, "name_reused");
    network.ok(&format!("{add} --reuse-name --sign reuse"));
    for former in ["former member 'carl'", "former organisation 'city'"] {
        assert_mentions(&show_offline(network, "reuse")["changes"], former);
    }
    // An earlier release writes the same request without the names.
    edit(network, "reuse", "silent", |bundle| bundle.reused_names.clear());
    assert_mentions(&network.ok("request show silent")["changes"], "former member 'carl'");
    assert_eq!(run(network, 1, "request send silent").error().0, "name_reused");
    network.ok("request send reuse");
    network.ok("request send silent --reuse-name");

    let system = run(network, 2, "genesis new --name x --namespace quipu.system=everyone --out x.toml acme.toml");
    assert_mentions(&system.error_object(), "never be upgraded");
    let genesis = network.read_text("genesis.toml");
    network.write("x.toml", genesis.replace("\"default\"", "\"quipu.system\""));
    assert_mentions(&run(network, 1, "genesis sign x.toml --key acme.key").error_object(), "never be upgraded");
}

#[test]
fn a_chain_that_once_listed_the_system_namespace_is_not_upgradable() {
    let network = run::network::Network::up(1);
    let run = |code, line: &str| network.run(line).expect(code);
    run(0, "network upgrade --sign upgrade");

    // This version refuses to list the namespace, so the test sends the change as an earlier release would.
    run(0, "namespace add zone --writers everyone --sign change");
    let mut file = RequestFile::read_bundle(&network.path("change")).unwrap();
    let namespaces = &mut file.signed.change.as_mut().unwrap().request.membership.namespaces;
    namespaces.last_mut().unwrap().name = system_namespace();
    let administrator = network.secret_key("administrator.key");
    file.signed.approve("development", &administrator);
    let request = codec::encode(file.signed.change.as_ref().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let timeout = Duration::from_secs(60);
    let _entered = runtime.enter();
    let nodes = Vec::from_iter(file.membership().nodes.iter().map(Endpoint::from));
    let client = Client::new(nodes, &administrator, ClientSettings::default()).unwrap();
    wait_for("the namespace is listed", || {
        let request = request.clone();
        let response = runtime.block_on(client.call(RequestBody::Change { request }, timeout));
        let membership = runtime.block_on(client.membership(timeout)).unwrap();
        membership.rights(&system_namespace()).map(drop).ok_or(response)
    });
    run(0, "namespace remove quipu.system");

    for line in ["network upgrade", "request send upgrade", "namespace add cash --policy assets --writers everyone"] {
        assert_eq!(run(6, line).error_object()["detail"], "not_upgradable", "{line}");
    }
    assert_eq!(run(0, "network status").json()["level"], "0");
}

/// The block after `blocks`, with an approved upgrade to a level that does not exist yet.
pub(crate) fn later_upgrade(network: &run::network::Network, blocks: &[Block]) -> Block {
    let key = |file: &str| network.secret_key(file);
    let genesis = ChainTip::genesis(&blocks[0]).unwrap();
    let tip = blocks[1..].iter().fold(genesis, |tip, block| tip.extend(block).unwrap());
    let last = tip.header();
    let sender = key("client.key");
    let request =
        Upgrade { network: last.network, level: Level(Level::HIGHEST.0 + 1), expires_at: last.time.plus(60_000) };
    let approvals = vec![("development".to_owned(), key("administrator.key").sign(&request.hash()))];
    let body = transactions_of(vec![signed_by(
        &sender,
        last.network,
        request.expires_at,
        vec![Approved { request, approvals }.to_put()],
    )]);
    let header = tip.next(last.term, last.time, last.proposer, last.executed, &body);
    rules::seal(header, body, &key("node1/node.key")).unwrap()
}

#[test]
fn a_chain_above_the_programs_level_needs_an_upgrade_and_is_not_corrupt() {
    let network = run::network::Network::up(1);
    let run = |code, line: &str| network.run(line).expect(code);
    network.down();
    run(0, "export node1 --out chain");
    let imported = run(0, "import chain --genesis genesis.toml --dir backup").json();
    assert_eq!(text(&imported["protocol_level"]), "0");
    let export = ExportReader::begin(File::open(network.path("chain")).unwrap()).unwrap();
    let blocks = Vec::from_iter(export.map(|block| block.unwrap().open().unwrap()));
    let upgrade = later_upgrade(&network, &blocks);

    let mut export = ExportWriter::begin(File::create(network.path("later")).unwrap()).unwrap();
    for block in blocks.iter().chain([&upgrade]) {
        export.put(block, None).unwrap();
    }
    export.end().unwrap();
    // The node may have stopped with uncommitted blocks, which an export omits.
    let changes = [LogChange::Truncate { from: upgrade.header().height }, LogChange::Append(upgrade)];
    for data in ["node1/data", "backup/data"] {
        Store::open(&network.path(data)).unwrap().write_log(&changes, true).unwrap();
    }
    let mut manifest = BackupManifest::read(&network.path("backup")).unwrap();
    manifest.files.clear();
    for file in fs::read_dir(network.path("backup/data")).unwrap().map(Result::unwrap) {
        let bytes = fs::read(file.path()).unwrap();
        let hash = Hasher::new(Context::BackupFile).update(&bytes).finish();
        let length = u64::try_from(bytes.len()).unwrap();
        manifest.files.insert(file.file_name().into_string().unwrap(), FileRecord { length, hash });
    }
    fs::write(network.path("backup").join(MANIFEST_FILE), manifest.encode()).unwrap();

    for line in [
        "verify later --genesis genesis.toml",
        "verify node1 --genesis genesis.toml",
        "import later --genesis genesis.toml --dir copy",
        "export node1 --out again",
        "backup verify backup --genesis genesis.toml",
        "backup restore backup spare --genesis genesis.toml --address 127.0.0.1:1",
        "doctor node1",
    ] {
        let (code, message) = run(7, line).error();
        assert!(code == "upgrade_needed" && message.contains("protocol level"), "{line}: {message}");
    }
    run::daemon::daemon(network.dir(), &["run", "--dir", "node1"]).complains(1, "upgrade needed: block");
    assert!(["copy", "again", "spare"].iter().all(|name| !network.path(name).exists()));
}
