//! `genesis show`: prints the participants and parameters of a genesis, for review before signing.

use std::path::PathBuf;

use clap::Args;
use comfy_table::Table;
use quipu_genesis::{GenesisDocument, text};
use quipu_ledger::membership::Membership;
use serde_json::json;

use crate::commands::governance::member::members_table;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{time_text, with_fields};
use crate::output::json::membership_json;
use crate::output::table::table;

/// Show the participants and rules of a genesis.
#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The genesis file.
    file: PathBuf,
}

impl Show {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let document = GenesisDocument::read(&self.file)?;
        let genesis = document.validate().map_err(|findings| {
            CliError::general("unsound", format!("{} is not a valid genesis:\n{findings}", self.file.display()))
        })?;
        let network = genesis.network_id().to_string();
        let unsigned = super::missing_signers(&document);
        if output.is_json() {
            let fields = [
                ("network", json!(network)),
                ("name", json!(genesis.name())),
                ("format", json!(genesis.format().to_string())),
                ("time", json!(time_text(genesis.time()))),
                ("block", json!(genesis.block().hash().to_string())),
                ("unsigned", json!(unsigned)),
            ];
            let mut json = with_fields(membership_json(genesis.membership()), fields);
            if genesis.is_bft() {
                json = with_fields(json, [("engine", json!("bft"))]);
            }
            return output.data(&json, "");
        }
        let signed = if unsigned.is_empty() { "by all".to_owned() } else { format!("not by {}", unsigned.join(", ")) };
        let membership = genesis.membership();
        output.line(format_args!(
            "name          {}\nnetwork       {network}\nblock 0       {}\ntime          {}\nsigned        {signed}\n\
             max lifetime  {}\ncertificates  {}\napprovals     {}\nstate proofs  {}\nformat        {}",
            genesis.name(),
            genesis.block().hash(),
            time_text(genesis.time()),
            text::write_lifetime(membership.parameters.max_lifetime_ms),
            membership.parameters.certificates,
            membership.parameters.approvals,
            membership.parameters.state_proofs,
            genesis.format(),
        ))?;
        if genesis.is_bft() {
            output.line("engine        bft")?;
        }
        for table in tables(membership) {
            output.line(format_args!("\n{table}"))?;
        }
        Ok(())
    }
}

fn tables(membership: &Membership) -> [Table; 4] {
    let mut organisations = table(&["organisation", "administrator"]);
    for entry in &membership.organisations {
        organisations.add_row([entry.name.clone(), entry.key.to_string()]);
    }
    let mut namespaces = table(&["namespace", "who may write"]);
    for entry in &membership.namespaces {
        namespaces.add_row([entry.name.to_string(), text::write_grants(&entry.writers)]);
    }
    let mut nodes = table(&["slot", "node", "organisation", "address", "role", "key"]);
    for entry in &membership.nodes {
        let role = text::write_node_role(entry.role).to_owned();
        let slot = entry.slot.to_string();
        let key = entry.key.to_string();
        nodes.add_row([&slot, &entry.name, &entry.organisation, &entry.address, &role, &key]);
    }
    [organisations, members_table(membership), namespaces, nodes]
}
