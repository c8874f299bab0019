//! Runner for the independent verifier, `tools/verifiers/verify.py`, if a suitable Python is installed.
#![allow(clippy::print_stdout, reason = "tests say what they leave out")]

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;

/// A script of this folder. BLAKE3 stands beside it.
fn script(name: &str) -> Command {
    let mut python = Command::new("python3");
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/independent");
    python.arg("-B").arg(folder.join(name));
    python
}

pub fn is_there() -> bool {
    static IS_THERE: OnceLock<bool> = OnceLock::new();
    let mut python = Command::new("python3");
    python.args(["-c", "import tomllib, cryptography"]);
    let is_there = *IS_THERE.get_or_init(|| python.output().is_ok_and(|output| output.status.success()));
    if !is_there {
        quipu_testkit::skip("no Python 3.11 or later with cryptography");
    }
    is_there
}

pub fn verify_vectors(vectors: &Path) -> Output {
    script("verify_vectors.py").arg(vectors).output().unwrap()
}

/// The height of the first block that breaks a rule of the chain.
pub fn first_false_block(blocks: &[Block]) -> Option<Height> {
    let mut python = script("judge_chain.py");
    let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = blocks.iter().fold(String::new(), |mut lines, block| {
        writeln!(lines, "{}", hex::encode(block.encode())).unwrap();
        lines
    });
    python.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let output = python.wait_with_output().unwrap();
    assert!(output.status.success());
    let said = String::from_utf8(output.stdout).unwrap();
    println!("another program: {said}");
    said.split(' ')
        .next()
        .and_then(|height| height.parse().ok())
        .map(Height)
}
