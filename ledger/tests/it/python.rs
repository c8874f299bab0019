//! Runner for the independent verifier, `tools/verifiers/verify.py`, if a suitable Python is installed.
#![allow(clippy::print_stdout, reason = "tests say what they leave out")]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{LazyLock, Mutex, OnceLock};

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
    // One interpreter judges all chains. It ends with this process, when its standard input is closed.
    static JUDGE: LazyLock<Mutex<Child>> = LazyLock::new(|| {
        let mut python = script("judge_chain.py");
        python.stdin(Stdio::piped()).stdout(Stdio::piped());
        Mutex::new(python.stderr(Stdio::piped()).spawn().unwrap())
    });
    let mut judge = JUDGE.lock().unwrap();
    let blocks = Vec::from_iter(blocks.iter().map(|block| hex::encode(block.encode())));
    writeln!(judge.stdin.as_mut().unwrap(), "{}", blocks.join(" ")).unwrap();
    let mut said = String::new();
    if BufReader::new(judge.stdout.as_mut().unwrap()).read_line(&mut said).unwrap() == 0 {
        judge.stderr.as_mut().unwrap().read_to_string(&mut said).unwrap();
        panic!("the independent verifier has exited: {said}");
    }
    println!("another program: {said}");
    said.split_once(' ').map(|(height, _)| Height(height.parse().unwrap()))
}
