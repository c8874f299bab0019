//! The programs on old processors, which QEMU emulates: they work, or they say why not.

use std::path::Path;
use std::process::Command;

use crate::run::network::Network;
use crate::run::{CommandOutput, node_program, said};

fn can_emulate() -> bool {
    quipu_testkit::can_run("qemu-x86_64", &["--version"], "qemu-user is not installed")
}

fn emulate(cpu: &str, program: &Path, arguments: &[&str]) -> CommandOutput {
    said(Command::new("qemu-x86_64").args(["-cpu", cpu]).arg(program).args(arguments))
}

#[test]
fn a_processor_without_the_instructions_of_the_build_gets_a_message() {
    if !can_emulate() {
        return;
    }
    for program in [Path::new(quipu_testkit::cli_program()), &node_program()] {
        // QEMU's and libvirt's default: x86-64 without SSE4.2.
        let said = emulate("qemu64", program, &["--version"]);
        if cfg!(target_feature = "sse4.2") {
            let error = said.expect(1).err;
            assert!(error.contains("this processor lacks") && error.contains("sse4.2") && error.contains("hint: "));
        } else {
            said.expect(0);
        }
    }
}

/// Nehalem has x86-64-v2 but no PCLMULQDQ, like the default virtual CPU of Proxmox. Verifying a store computes
/// RocksDB's checksums, hashes and signatures.
#[test]
fn a_processor_without_pclmulqdq_verifies_a_store() {
    if !can_emulate() {
        return;
    }
    let network = Network::up(1);
    network.quipu(&["tx", "put", "key", &"value".repeat(1000)]).expect(0);
    network.ok("network down");
    let node = network.path("node1");
    let genesis = network.path("genesis.toml");
    let arguments = ["verify", node.to_str().unwrap(), "--genesis", genesis.to_str().unwrap()];
    let said = emulate("Nehalem", Path::new(quipu_testkit::cli_program()), &arguments);
    // Only a build with RUSTFLAGS of its own asks for more.
    said.expect(i32::from(cfg!(target_feature = "avx")));
}
