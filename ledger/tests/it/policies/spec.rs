//! Differential tests of protocol level 1: the independent verifier, `tools/verifiers/verify.py`, must accept the
//! chains that this crate executes. `forged` has the chains that it must refuse.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use quipu_fixtures::linked::pay;
use quipu_ledger::asset::{self, Amount, AssetAction, AssetDefinition, Instruction};
use quipu_ledger::block::HEADER_VERSION;
use quipu_ledger::codec;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::membership::Grant;
use quipu_ledger::policy::Policy;
use quipu_ledger::result::{Outcome, Reason};
use quipu_testkit::can_run;
use serde_json::json;

use super::chain::{ALICE, BOB, CAROL, STRANGER, account, member};
use crate::fixture;
use crate::generated::chain::{ExportedChain, UNKNOWN_LEVEL, approve_request, grant, instruct};
use crate::generated::traffic::Traffic;

/// A Python script, by its path from this crate. `-P` keeps the slow BLAKE3 of `tests/independent` off the module path.
pub fn python(script: &str) -> Command {
    let mut python = Command::new("python3");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
    python.args(["-B", "-P"]).arg(script);
    python
}

pub fn has_python() -> bool {
    // Only a success is remembered, so that each test reports its own skip.
    static IS_THERE: AtomicBool = AtomicBool::new(false);
    let reason = "no Python 3.11 or later with blake3 and cryptography";
    let is_there = IS_THERE.load(Relaxed) || can_run("python3", &["-P", "-c", "import blake3, cryptography"], reason);
    IS_THERE.store(is_there, Relaxed);
    is_there
}

/// Runs `verify.py export`, checks its exit code, and returns what it printed.
#[track_caller]
pub fn verify(chain: &ExportedChain, exit_code: i32) -> String {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("chain.export"), chain.export()).unwrap();
    fs::write(dir.path().join("genesis.toml"), &chain.genesis_file).unwrap();
    let mut verifier = python("../tools/verifiers/verify.py");
    verifier.args(["export", "chain.export", "--genesis", "genesis.toml"]);
    let Output { status, stdout, stderr } = verifier.current_dir(dir.path()).output().unwrap();
    let printed = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(exit_code), "{printed}");
    printed
}

/// Asserts that the verifier replays each chain to the same state and the same details.
#[track_caller]
pub fn assert_same_replay(chains: &[&ExportedChain]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let examples = json!({ "chains": Vec::from_iter(chains.iter().map(|chain| chain.to_json())) });
    fs::write(file.path(), examples.to_string()).unwrap();
    let mut script = python("tests/independent/verify_level_1.py");
    let output = script.arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Alice issues EUR with a cap and USD without one, and Bob gets 10 EUR.
pub fn define_assets(chain: &mut ExportedChain) {
    let define = |asset, cap| {
        let definition = AssetDefinition { issuer: account("alice"), decimals: 2.try_into().unwrap(), cap };
        (ALICE, instruct(member("alice"), asset, asset, AssetAction::Define(definition)))
    };
    let outcomes = chain.send([
        define("EUR", Amount::new(150).ok()),
        define("USD", None),
        (BOB, instruct(member("bob"), "o", "EUR", AssetAction::Open(account("bob")))),
        (ALICE, pay("issue", "alice", "bob", 10)),
    ]);
    assert_eq!(outcomes, [Outcome::Applied; 4]);
}

fn random_chain(format: u8, has_journal: bool, seed: u64) -> ExportedChain {
    let mut chain = ExportedChain::new(format, |membership| membership.parameters.state_proofs = has_journal);
    let mut traffic = Traffic::new(seed);
    traffic.fill(&mut chain, 3);

    // The request is sound, but none of these transactions is an upgrade attempt.
    let sound = chain.upgrade(UNKNOWN_LEVEL).to_put();
    let not_attempts = vec![
        chain.sign(STRANGER, 30_000, vec![sound.clone()]),
        chain.sign(CAROL, 0, vec![sound.clone()]),
        chain.sign(CAROL, 30_000, vec![sound.clone(), sound]),
    ];
    chain.append(not_attempts);

    // An upgrade that first expires too late is applied in the next block, although it is a duplicate there.
    let early = chain.sign(CAROL, 60_001, vec![chain.upgrade(1).to_put()]);
    let audit = chain.sign(BOB, 30_000, vec![fixture::put("audit", "kept", "")]);
    chain.append(vec![early.clone(), audit]);
    let second = chain.sign(BOB, 30_000, vec![chain.upgrade(1).to_put()]);
    let too_soon = chain.sign(BOB, 30_000, vec![fixture::delete(SYSTEM_NAMESPACE, "level/1")]);
    assert_eq!(
        chain.append(vec![early.clone(), second, early, too_soon]),
        [
            Outcome::Applied,
            Outcome::Failed(Reason::RequirementFailed { operation: 0 }),
            Outcome::Failed(Reason::Duplicate),
            Outcome::Failed(Reason::NotPermitted { operation: 0 }),
        ]
    );
    traffic.is_upgraded = true;
    chain.add_policies();
    define_assets(&mut chain);
    traffic.fill(&mut chain, 25);

    chain.change_membership(|membership| {
        // `audit` keeps its keys, and `half` has writers only in one of its possible companions.
        membership.namespaces.retain(|rights| rights.name.as_str() != "audit");
        grant(membership, "half.owner", &[Grant::Everyone]);
        // These entries must be ignored.
        grant(membership, "cash.balance", &[Grant::Everyone]);
        grant(membership, "deeds.owner", &[Grant::Everyone]);
        grant(membership, SYSTEM_NAMESPACE, &[]);
        // These are ordinary namespaces.
        grant(membership, "cash.owner", &[Grant::Everyone]);
        grant(membership, "notary.owner", &[Grant::Everyone]);
        grant(membership, "deeds", &[Grant::Organisation("org-1".to_owned())]);
    });
    let half = |policy| (BOB, approve_request(chain.request(chain.next_sequence(), "half", policy)).to_put());
    assert_eq!(
        chain.send([half(Policy::Owned), half(Policy::Assets)]),
        [Outcome::Failed(Reason::RequirementFailed { operation: 0 }), Outcome::Applied]
    );
    traffic.fill(&mut chain, 25);
    chain.end_with(Vec::new());
    chain
}

#[test]
fn the_verifier_replays_random_chains_to_the_same_state_and_details() {
    if !has_python() {
        return;
    }
    let chains = [random_chain(1, true, 1), random_chain(2, true, 2), random_chain(2, false, 3)];

    // All details but `overflow` and `not_upgradable`, which no chain records.
    let details: BTreeSet<_> = chains.iter().flat_map(|chain| chain.details.values()).collect();
    assert_eq!(details.len(), 27, "{details:?}");
    for chain in &chains {
        let applied = chain.maps.state.iter().filter(|(key, _)| key.namespace() == "cash");
        let actions = applied.map(|(_, stored)| asset::decode::<Instruction>(&stored.value).unwrap().action);
        let variants: BTreeSet<u8> = actions.map(|action| codec::encode(&action)[0]).collect();
        assert_eq!(variants.len(), 6, "every action is applied");
    }

    assert_same_replay(&chains.each_ref());

    let printed = verify(&chains[0], 0);
    assert!(printed.contains("level         1\n"), "{printed}");
    assert!(printed.contains("policy        cash: assets\n"), "{printed}");
}

#[test]
fn a_valid_upgrade_to_an_unknown_level_needs_a_newer_verifier() {
    if !has_python() {
        return;
    }
    for mut chain in [ExportedChain::new(1, |_| ()), ExportedChain::with_policies(2)] {
        let height = chain.height() + 1;
        let upgrade = chain.sign(CAROL, 30_000, vec![chain.upgrade(UNKNOWN_LEVEL).to_put()]);
        chain.end_with(vec![upgrade]);
        let printed = verify(&chain, 7);
        let expected = format!("upgrade needed: block {height} moves the chain to protocol level {UNKNOWN_LEVEL}");
        assert!(printed.contains(&expected) && !printed.contains("refused"), "{printed}");
    }
}

#[test]
fn a_chain_that_has_listed_the_system_namespace_stays_at_level_0_for_the_verifier() {
    if !has_python() {
        return;
    }
    let mut chain = ExportedChain::new(HEADER_VERSION, |_| ());
    let upgrades = |chain: &ExportedChain| [1, 2].map(|level| (CAROL, chain.upgrade(level).to_put()));
    chain.change_membership(|membership| grant(membership, SYSTEM_NAMESPACE, &[Grant::Everyone]));
    assert_eq!(chain.send(upgrades(&chain)), [Outcome::Applied; 2]);
    chain.change_membership(|membership| {
        let namespaces = &mut membership.namespaces;
        namespaces.retain(|rights| rights.name.as_str() != SYSTEM_NAMESPACE);
    });
    chain.send(upgrades(&chain));
    chain.end_with(Vec::new());
    let printed = verify(&chain, 0);
    let labels: Vec<_> = printed.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(labels, ["verified", "proven", "tip", "transactions", "certified"]);
}
