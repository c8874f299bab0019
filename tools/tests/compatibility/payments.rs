//! Fixture: signed, guarded instructions on the asset `EUR` in the namespace `cash`, which the member `client` issues.

use std::fs;
use std::path::Path;

use quipu_crypto::id::NetworkId;
use quipu_crypto::key_file;
use quipu_fixtures::fixture::signed_by;
use quipu_fixtures::generated::names::name;
use quipu_ledger::asset::{self, Account, Amount, AssetAction, AssetDefinition, Instruction, InstructionId, Payment};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Owner;
use quipu_node::clock;

use crate::run::{quipu_json, text};

/// Reads `MEMBER` or `MEMBER/LABEL`.
pub(crate) fn account(text: &str) -> Account {
    let mut parts = text.split('/').map(name);
    let owner = Owner::Member(parts.next().unwrap());
    Account { owner, label: parts.next() }
}

pub(crate) fn euro() -> AssetDefinition {
    AssetDefinition { issuer: account("client"), decimals: 2.try_into().unwrap(), cap: None }
}

pub(crate) fn payment(from: &str, to: &str, cents: u128) -> Payment {
    Payment { from: account(from), to: account(to), amount: Amount::new(cents).unwrap() }
}

/// The id of the network whose genesis file is in `dir`.
pub(crate) fn network_id(dir: &Path) -> NetworkId {
    let genesis = quipu_json(dir, &["genesis", "show", "genesis.toml"]).expect(0).json();
    NetworkId(text(&genesis["network"]).parse().unwrap())
}

/// Signs an instruction with `MEMBER.key` in `dir`, and returns the command line that submits it.
pub(crate) fn submit_command(dir: &Path, member: &str, id: &str, action: AssetAction) -> String {
    let key = key_file::read(&dir.join(format!("{member}.key")), None).unwrap();
    let network = network_id(dir);
    let cash = Namespace::new("cash").unwrap();
    let asset = name("EUR");
    let guards = asset::guards(&cash, &asset, &euro()).unwrap();
    let id = InstructionId { owner: account(member).owner, id: name(id) };
    let put = Instruction { asset, action }.to_put(&cash, &id);
    let operations = [put].into_iter().chain(guards).collect();
    let signed = signed_by(&key, network, clock::wall().plus(120_000), operations);
    let file = format!("{}.signed", signed.id());
    let bytes = signed.bytes();
    let lines = format!("quipu-transactions 1 {network}\n{} {}\n", bytes.len(), hex::encode(bytes));
    fs::write(dir.join(&file), lines).unwrap();
    format!("tx submit {file}")
}
