//! Cosignatures and witness policies, in Rust and in `verify.py`.
//!
//! `ledger/vectors-witnesses.json` is the fixture of both formats. Its block is the certified block of
//! `applied.receipt` in the fixture `cee339a/format-2`.

use std::fs;
use std::path::Path;
use std::process::Command;

use quipu_crypto::id::{BlockId, Height, NetworkId, Term, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_genesis::limits::MAX_FILE_BYTES;
use quipu_genesis::witness_policy;
use quipu_ledger::codec;
use quipu_ledger::witness::{Cosignatures, WitnessStatement};
use quipu_testkit::sample;
use serde_json::{Value, json};

use crate::fixture::{self, Fixture};
use crate::run::web::python_is_there;
use crate::run::{self, said, text, words};

fn vectors() -> Value {
    serde_json::from_str(include_str!("../../../ledger/vectors-witnesses.json")).unwrap()
}

fn examples(vectors: &Value) -> impl Iterator<Item = &Value> {
    ["cosignatures", "policies"].into_iter().flat_map(|part| vectors[part].as_array().unwrap())
}

fn cosignatures(vectors: &Value, why: &str) -> Vec<u8> {
    let example = examples(vectors).find(|example| example["why"] == why).unwrap();
    hex::decode(text(&example["bytes"])).unwrap()
}

fn block(vectors: &Value) -> (NetworkId, BlockId) {
    let block = BlockId {
        height: Height(vectors["height"].as_u64().unwrap()),
        term: Term::ZERO,
        hash: text(&vectors["hash"]).parse().unwrap(),
    };
    (NetworkId(text(&vectors["network"]).parse().unwrap()), block)
}

/// The names of the witnesses that count, or of all those of a policy. `None` if the example is refused.
fn judge(vectors: &Value, example: &Value) -> Option<Vec<String>> {
    let policy = witness_policy::parse(example.get("text").unwrap_or(&vectors["policy"]).as_str().unwrap()).ok()?;
    let Some(bytes) = example["bytes"].as_str() else {
        return Some(policy.witnesses().iter().map(|witness| witness.name.clone()).collect());
    };
    let (network, block) = block(vectors);
    let cosignatures = Cosignatures::decode(&hex::decode(bytes).unwrap()).ok()?;
    let signers = cosignatures.verify_block(&policy, network, block).ok()?;
    Some(signers.iter().map(|(witness, _)| witness.name.clone()).collect())
}

fn python(script: &str) -> Command {
    let mut python = Command::new("python3");
    python.args(["-B", "-P"]).arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(script));
    python
}

#[test]
fn signing_gives_the_bytes_of_the_vectors() {
    let vectors = vectors();
    let (network, BlockId { height, hash, .. }) = block(&vectors);
    let time = TimeMs(vectors["time"].as_u64().unwrap());
    let keys = [1, 2, 3].map(|seed| SecretKey::from_seed([seed; 32]));
    let statement = |key: &SecretKey| WitnessStatement { network, witness: key.public(), height, hash, time };
    let first = statement(&keys[0]);
    let entries = keys.map(|key| (key.public(), time, key.sign(&statement(&key).hash())));
    let made = json!({
        "bytes": hex::encode(codec::encode(&first)),
        "hash": first.hash().to_string(),
        "signature": entries[0].2.to_string(),
    });
    assert_eq!(made, vectors["statement"]);
    let file = Cosignatures::new(network, height, hash, entries.into()).encode();
    assert_eq!(file, cosignatures(&vectors, "k entries"));
}

/// Adds cosignatures with a flipped bit, which must be refused, and policies with a typo, which Rust judges.
fn add_edited_examples(vectors: &mut Value) {
    let good = cosignatures(vectors, "k entries");
    for bit in sample(0..8 * good.len(), 29) {
        let mut bytes = good.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let example = json!({ "bytes": hex::encode(bytes), "names": null });
        vectors["cosignatures"].as_array_mut().unwrap().push(example);
    }
    let good = text(&vectors["policy"]);
    let typos = ["", "0", "4", "A", "-", ".", " ", "\"", "#", "\n", "\r", "\u{a0}"];
    for (at, typo) in sample((0..good.len()).flat_map(|at| typos.map(|typo| (at, typo))), 13) {
        let mut example = json!({ "text": format!("{}{typo}{}", &good[..at], &good[at + 1..]) });
        example["names"] = json!(judge(vectors, &example));
        vectors["policies"].as_array_mut().unwrap().push(example);
    }
}

#[test]
fn rust_and_python_agree_on_the_vectors_and_on_edits_of_them() {
    let mut vectors = vectors();
    add_edited_examples(&mut vectors);
    for example in examples(&vectors) {
        assert_eq!(json!(judge(&vectors, example)), example["names"], "Rust: {example}");
    }
    if !python_is_there() {
        return;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, vectors.to_string()).unwrap();
    let verdicts = said(python("../ledger/tests/independent/judge_witnesses.py").arg(file.path())).expect(0).json();
    for (index, example) in examples(&vectors).enumerate() {
        assert_eq!(verdicts.get(index), Some(&example["names"]), "Python: {example}");
    }
}

/// The released fixture, with good and bad policies and cosignatures beside its files.
fn witnessed_fixture() -> Fixture {
    let fixture = fixture::cee339a_format_2();
    let vectors = vectors();
    let policy = text(&vectors["policy"]);
    for (name, bytes) in [
        ("applied.receipt.cosignatures", cosignatures(&vectors, "k entries")),
        ("all", cosignatures(&vectors, "all witnesses")),
        ("few", cosignatures(&vectors, "k - 1 entries")),
        ("fork", cosignatures(&vectors, "another hash")),
        ("later", cosignatures(&vectors, "another height")),
        ("foreign.toml", policy.replace(&text(&vectors["network"]), &"07".repeat(32)).into()),
        ("half.toml", policy.replace("threshold = 3", "threshold = 2").into()),
        ("large.toml", (policy.clone() + &" ".repeat(MAX_FILE_BYTES)).into()),
        ("w.toml", policy.into()),
    ] {
        fixture.write(name, bytes);
    }
    fixture
}

#[test]
fn both_programs_check_the_cosignatures_of_a_released_receipt_and_export() {
    let fixture = witnessed_fixture();
    let has_python = python_is_there();
    for (line, code, message) in [
        ("applied.receipt --witnesses w.toml", 0, "block 3 by 3 of 4 witnesses"),
        ("applied.receipt --witnesses w.toml --cosignatures few", 3, "w3, w4"),
        ("applied.receipt --witnesses w.toml --cosignatures fork", 3, "3:0707"),
        ("applied.receipt --witnesses foreign.toml", 3, "for network 0707"),
        ("applied.receipt --witnesses half.toml", 3, "more than half"),
        ("applied.receipt --witnesses large.toml", 3, "1048576 bytes"),
        ("applied.receipt --cosignatures all", 2, "--witnesses"),
        ("failed.receipt --witnesses w.toml", 3, "failed.receipt.cosignatures"),
        ("chain.export --witnesses w.toml --cosignatures all", 0, "37 later"),
        ("chain.export --witnesses w.toml --cosignatures fork", 3, "0707"),
        ("chain.export --witnesses w.toml --cosignatures later", 3, "1000000"),
        ("chain.export --cosignatures all", 2, "--witnesses"),
    ] {
        let check = |command: &mut Command| {
            command.args(words(line)).args(["--genesis", "genesis.toml"]);
            let output = said(command.current_dir(fixture.dir()));
            let printed = output.out + &output.err;
            assert_eq!(output.code, Some(code), "{command:?}: {printed}");
            assert!(printed.contains(message), "{command:?}: {printed}");
        };
        let (subcommand, kind) =
            if line.starts_with("chain.export") { ("verify", "export") } else { ("receipt verify", "receipt") };
        check(&mut run::command(fixture.dir(), &words(subcommand)));
        if has_python {
            check(python("verifiers/verify.py").arg(kind));
        }
    }
}
