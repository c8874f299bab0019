//! Tests that run the `quipu` program as a user would, most of them against real nodes.
#![allow(deprecated, reason = "tests build and inspect membership blocks")]
#![allow(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is a test failure"
)]

// Fixtures and harnesses.
#[path = "../../../node/tests/cluster/false_node.rs"]
mod false_node;
#[path = "../run/lie.rs"]
mod lie;
mod load;
mod organisations;
mod proxy;
#[path = "../run/mod.rs"]
mod run;
mod site;

// Tests.
mod added_nodes;
mod addresses;
mod aged;
mod agent;
mod archive;
mod archive_storage;
mod assets;
mod audit;
mod audit_report;
mod backup;
mod bench;
mod bft;
mod busy;
mod ceremony;
mod cli_reference;
mod clients;
mod clocks;
mod cores;
#[cfg(target_arch = "x86_64")]
mod cpu;
mod cut_off;
mod deny;
mod disk_space;
mod engines;
mod environment;
mod evidence;
mod explorer;
mod export;
mod gateway;
mod governance;
mod hosted_role;
mod import;
mod key_exchange;
mod key_files;
mod kubernetes;
mod linked;
mod linked_verifier;
mod lying_node;
mod membership;
mod mirror;
mod mishaps;
mod nat;
mod network;
mod operations;
mod operator;
mod output_files;
mod own_members;
mod packages;
mod parquet;
mod policies;
mod prepared_directories;
mod private;
mod provenance;
mod readers;
mod reads;
mod receipt;
mod receipt_page;
mod recovery;
mod rejoin;
mod replacement;
mod request_rounds;
mod requests;
mod ring;
mod rotation;
mod rule_recipes;
mod rules;
mod rust_client;
mod scenarios;
mod shard_copies;
mod sharded_data;
mod slow_links;
mod small_disk;
mod spark;
mod starting;
mod transactions;
mod tunnels;
mod untouched_directories;
mod upgrades;
mod usage;
mod verifiers;
mod verify;
mod witness;

use quipu_fixtures::{fixture, generated};
