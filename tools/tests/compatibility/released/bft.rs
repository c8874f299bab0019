//! The released programs count only a majority, so they must accept nothing that a BFT chain has certified.

use std::process::Command;

use quipu_crypto::id::Incarnation;
use quipu_fixtures::fixture::{put, recertify};
use quipu_fixtures::generated::names::ALICE;
use quipu_fixtures::linked::{Ledger, decide, intent, leg};
use quipu_ledger::certificate::CommitStatement;
use quipu_ledger::governance::Level;
use quipu_ledger::intent::Decision;
use quipu_ledger::proof::StateProof;
use quipu_ledger::step::Step;

use super::network::released;
use super::paxos::run_python_verifier;
use super::{program, source};
use crate::cluster::Cluster;
use crate::fixture::{self, Fixture};
use crate::run::network::Network;
use crate::run::{assert_has, number, said, words};

#[track_caller]
fn assert_refuses(fixture: &Fixture, command: &mut Command, reason: &str) {
    let output = said(command.current_dir(fixture.dir()));
    assert!(matches!(output.code, Some(1..100)), "{command:?}: {}", output.out);
    assert_has(&(output.out + &output.err), reason);
}

/// Each of `lines` starts with the name of a released program.
#[track_caller]
fn assert_genesis_refused(fixture: &Fixture, lines: &[&str]) {
    for (name, arguments) in lines.iter().map(|line| line.split_once(' ').unwrap()) {
        let mut command = Command::new(program(name));
        assert_refuses(fixture, command.args(words(arguments)), "reads formats 1 to 2");
    }
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_node_and_verifiers_refuse_a_bft_chain() {
    let fixture = fixture::bft();
    let init = "init --dir old --name old --address 127.0.0.1:1 --listen 127.0.0.1:0";
    said(Command::new(program("quipu-node")).args(words(init)).current_dir(fixture.dir())).expect(0);
    fixture.copy("genesis.toml", "old/genesis.toml");
    let lines = [
        "quipu-node run --dir old",
        "quipu get greeting --network genesis.toml --key client.key",
        "quipu verify chain.export --genesis genesis.toml",
        "quipu receipt verify applied.receipt --genesis genesis.toml",
        "quipu proof verify value.proof --genesis genesis.toml",
    ];
    assert_genesis_refused(&fixture, &lines);
    // With a genesis that it can read, it refuses the blocks themselves.
    let mut export = Command::new(program("quipu"));
    let line = "verify chain.export --genesis raft/genesis.toml";
    assert_refuses(&fixture, export.args(words(line)), "version 3");

    for file in ["export chain.export", "receipt applied.receipt", "proof value.proof"] {
        let mut python = Command::new("python3");
        python.arg("-B").arg(source("tools/verifiers/verify.py"));
        python.args(words(file)).args(["--genesis", "genesis.toml"]);
        assert_refuses(&fixture, &mut python, "its format is unknown");
    }

    // The TypeScript client verifies nothing without block 0.
    let genesis = fixture.genesis("");
    fixture.write("block-0", genesis.block().encode());
    let script = "const [module, network] = process.argv.slice(1);
        import(module).then((quipu) => quipu.readGenesis(network, 'bft', fs.readFileSync('block-0')));";
    let mut node = quipu_testkit::tool("node");
    node.args(["-e", script]).arg(source("tools/clients/typescript/dist/index.js"));
    assert_refuses(&fixture, node.arg(genesis.network_id().to_string()), "a version in it");
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_services_refuse_a_bft_chain() {
    let lines = [
        "quipu gateway --dir gateway --listen 127.0.0.1:0 --network genesis.toml --key client.key",
        "quipu mirror mirror.db --network genesis.toml --key client.key",
        "quipu-node witness --init --dir witness --genesis genesis.toml",
    ];
    assert_genesis_refused(&fixture::bft(), &lines);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn a_released_http_client_without_a_genesis_writes_and_reads() {
    let fixture = fixture::bft();
    let _cluster = Cluster::start(&fixture, "killed");
    let script = "import sys
sys.path.insert(0, sys.argv[2])
import quipu
client = quipu.Client('http://' + sys.argv[1], key=quipu.read_key('client.key'))
client.submit(quipu.put('released', 'written'))
print(client.get('released'))";
    let mut python = Command::new("python3");
    python.args(["-B", "-c", script]);
    python.arg(&fixture.genesis("").membership().nodes[0].address).arg(source("tools/clients/python"));
    assert_has(&said(python.current_dir(fixture.dir())).expect(0).out, "written");
}

/// The headers commit to every outcome, so the release replays the chain only if it refuses the same steps.
#[test]
#[ignore = "full tier: needs the released programs"]
fn a_released_ledger_refuses_a_bft_proof_even_if_it_is_cut_down_to_a_majority() {
    // A genesis file allows no incarnation of zero.
    let mut home = Ledger::founded_with(0, |membership| membership.nodes[0].incarnation = Incarnation([9; 16]));
    home.upgrade(Level::LINKS);
    let mut ledgers = [home, Ledger::new(Ledger::FIRST_BFT)];
    Ledger::link_all(&mut ledgers);
    let [mut home, mut bft] = ledgers;
    let signed = intent(&home, [leg(&bft, ALICE, [put("default", "key", "")])]);
    assert_eq!(bft.prepare(&signed), Ok(()));
    let mut step = decide(&signed.intent, Decision::Commit, [&mut bft]);
    for signers in [5, 4, 3] {
        let Step::Decide { proofs, .. } = &mut step else { unreachable!() };
        let mut proof = StateProof::decode(&proofs[0].1).unwrap();
        recertify(&mut proof.certification.certified, 3, signers, CommitStatement::bft_commit_digest);
        proofs[0].1 = proof.encode().into();
        assert_eq!(home.step(&step), Err("not_proven"));
    }
    let last = home.chain.finish().height;

    let network = Network::none();
    network.write("genesis.toml", &home.chain.genesis_file);
    network.write("chain.export", home.chain.export());
    let report = released(&network, "verify chain.export --genesis genesis.toml").expect(0);
    assert_eq!(number(&report.json()["height"]), last.get());
    run_python_verifier(&network, &["export", "chain.export"]);
}
