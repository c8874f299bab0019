//! Format stability: an existing genesis file must always parse to the same network.
//!
//! `tests/golden/genesis.golden` is a complete genesis file. `genesis.hex` holds its canonical bytes, from which an
//! independent implementation computes the network id. If this test fails, the format has changed: do not update the
//! files.

use crate::fixture;

use quipu_genesis::GenesisDocument;
use quipu_genesis::ceremony::require_complete;

const FILE: &str = include_str!("../golden/genesis.golden");
const BYTES: &str = include_str!("../golden/genesis.hex");
const NETWORK: &str = "4ab9365c73c282d1be3e74890176199d7aec0c46d626b6ac404ae10e1c9cd8b3";
const BLOCK_0: &str = "2c8c0ff8a6944de430f984e6eeaa1475f3010394c283911a6cfb0d3ad1482fab";

/// Of format 1, as long as there are networks of it.
fn golden() -> GenesisDocument {
    fixture::signed_by_all(GenesisDocument { format: 1, ..fixture::unsigned() })
}

#[test]
fn a_network_is_founded_in_format_2_which_differs_in_the_version_alone() {
    let genesis = require_complete(&fixture::signed()).unwrap();
    assert_eq!(hex::encode(genesis.encode()), BYTES.trim_end().replacen("01", "02", 1));
    assert_eq!(genesis.block().header().version, 2);
}

#[test]
fn the_golden_file_is_still_the_same_network() {
    let document = GenesisDocument::parse(FILE).unwrap();
    let genesis = require_complete(&document).unwrap();
    assert_eq!(hex::encode(genesis.encode()), BYTES.trim_end());
    assert_eq!(genesis.network_id().to_string(), NETWORK);
    assert_eq!(genesis.block().hash().to_string(), BLOCK_0);
}

#[test]
fn the_golden_file_is_still_written_the_same() {
    assert_eq!(golden(), GenesisDocument::parse(FILE).unwrap());
    assert_eq!(golden().to_toml(), FILE);
}

/// Writes the golden files anew, for a new format: `cargo test -p quipu-genesis --test it golden -- --ignored`.
#[test]
#[ignore = "writes the golden files"]
fn write_the_golden_files() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let genesis = golden().validate().unwrap();
    std::fs::write(folder.join("genesis.golden"), golden().to_toml()).unwrap();
    std::fs::write(folder.join("genesis.hex"), format!("{}\n", hex::encode(genesis.encode()))).unwrap();
    println!("network {}\nblock 0 {}", genesis.network_id(), genesis.block().hash());
}
