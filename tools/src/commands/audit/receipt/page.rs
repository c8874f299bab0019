//! `receipt page`: writes one HTML file that verifies the receipts of one network in a browser, offline.
//!
//! `page.html` is generated from `tools/clients/typescript/page`, and committed so that a build needs no Node.js.

use std::path::PathBuf;

use clap::Args;
use quipu_genesis::{GenesisDocument, ReadError, ceremony, witness_policy};
use serde::Serialize;

use crate::commands::audit::witness::{read_policy, require_network};
use crate::error::CliError;
use crate::input;
use crate::output::format::to_json;
use crate::output::{Output, atomic_file};
use crate::used_files::{self, Role};

const TEMPLATE: &str = include_str!("page.html");

/// Write a web page that checks receipts offline.
#[derive(Args, Debug)]
pub(crate) struct Page {
    /// The genesis file. The page contains it, and accepts only receipts of its network.
    #[arg(long, value_name = "FILE")]
    genesis: PathBuf,
    /// A witness policy. The page then confirms a receipt only with cosignatures that satisfy it.
    #[arg(long, value_name = "FILE")]
    witnesses: Option<PathBuf>,
    /// The HTML file to write. An existing one is replaced.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

#[derive(Serialize)]
struct PageView {
    file: String,
    network: String,
    /// What a site that sends this header must send with the page.
    content_security_policy: &'static str,
}

impl Page {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let document = GenesisDocument::read(used_files::record(&self.genesis, Role::Data)?)?;
        let genesis = ceremony::require_complete(&document)
            .map_err(|findings| ReadError::Content { path: self.genesis.clone(), findings })?;
        if !document.membership.parameters.certificates {
            output.warn("this network was founded without certificates, so it has no receipts for the page to check");
        }
        let network = genesis.network_id();
        let policy = self.witnesses.as_deref().map(read_policy).transpose()?;
        if let Some(policy) = &policy {
            require_network(policy, network)?;
        }
        // Both files are formatted anew, so that their authors' comments are not published.
        let witnesses = policy.as_ref().map(witness_policy::to_toml).unwrap_or_default();
        atomic_file::write(&self.out, fill(&document.to_toml(), &witnesses).as_bytes())?;
        let view = PageView {
            file: input::name(&self.out),
            network: network.to_string(),
            content_security_policy: content_security_policy(),
        };
        let text = format!(
            "page          {}\nnetwork       {}\n\
             web server    if it sends a Content-Security-Policy, give this file: {}",
            view.file, view.network, view.content_security_policy
        );
        output.done(&to_json(&view), text, format!("the page was written to {}", view.file))
    }
}

/// The page's own policy. A browser enforces a site's policy too, which would block the page's script.
fn content_security_policy() -> &'static str {
    let rest = TEMPLATE.split_once(r#"http-equiv="Content-Security-Policy" content=""#).map(|(_, rest)| rest);
    rest.and_then(|rest| rest.split_once('"')).expect("the template has a policy").0
}

/// The page with both texts in hex, in which no character means anything to HTML.
fn fill(genesis: &str, witnesses: &str) -> String {
    TEMPLATE.replacen("@GENESIS@", &hex::encode(genesis), 1).replacen("@WITNESSES@", &hex::encode(witnesses), 1)
}

#[cfg(test)]
mod tests {
    use super::fill;

    #[test]
    fn the_page_has_its_genesis_and_policy_in_hex() {
        let page = fill("\"><", "&");
        assert!(page.contains(r#"<body data-genesis="223e3c" data-witnesses="26">"#));
    }
}
