//! The `recover` subcommand: forced recovery after a permanent loss of quorum.
//!
//! Only `--signed` writes into the node's directory. The operator sees which blocks will be lost before the request is
//! signed.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use quipu_client::change_request::RequestFile;
use quipu_ledger::recovery::SignedRecovery;
use quipu_node::config::owner;
use quipu_node::passphrase::PassphraseArgs;
use quipu_node::start;
use quipu_node::start::force_recover::{ProbedPeer, Survivor};
use quipu_node::telemetry::logging::LogFilter;

use super::print_stdout;

#[derive(Args, Debug)]
pub(super) struct RecoverArgs {
    /// Directory of the node whose chain the network will continue from; the node must be stopped
    #[arg(long)]
    dir: PathBuf,
    /// Write the recovery request to this new file, for the organisations to sign with `quipu request sign`
    #[arg(long, value_name = "FILE", conflicts_with = "signed")]
    request: Option<PathBuf>,
    /// Another surviving node to keep; it receives this node's chain and starts as a learner (non-voting). Can be
    /// repeated
    #[arg(long, value_name = "NAME", requires = "request")]
    keep: Vec<String>,
    /// Number of hours for which the request is valid
    #[arg(long, value_name = "N", default_value_t = 72, requires = "request")]
    hours: u32,
    /// Perform the recovery with this request file, signed by the organisations
    #[arg(long, value_name = "FILE")]
    signed: Option<PathBuf>,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

impl RecoverArgs {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        if self.signed.is_some() {
            owner::check_node(&self.dir)?;
        }
        let prepared = start::prepare(&self.dir, self.passphrase.read(true)?.as_deref())?;
        prepared.extra.tcp.routes().install();
        // A failed background task of the store, and a corrupt block of the survivor, are reported only in the log.
        LogFilter::begin(&prepared.config, Some("quipu_ledger=warn,quipu_node::start::force_recover=warn"))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the async runtime")?;
        let survivor = runtime.block_on(Survivor::find(&prepared))?;
        if let Some(file) = &self.signed {
            let request = RequestFile::<SignedRecovery>::read(file)?;
            return self.apply(survivor, request.signed);
        }
        print_stdout(&describe_survivor(&survivor))?;
        let Some(file) = &self.request else { return Ok(()) };
        let validity = Duration::from_secs(u64::from(self.hours).saturating_mul(3600));
        let request = survivor.request(&self.keep, validity)?;
        request.create(file, &[])?;
        let need = survivor.tip.membership().parameters.approvals;
        print_stdout(&format!(
            "\nWrote the recovery request to {file}. {need} of the organisations must sign it: \
             `quipu request sign {file}`\n\
             Then: quipu-node recover --dir {} --signed {file}",
            self.dir.display(),
            file = file.display(),
        ))
    }

    fn apply(&self, survivor: Survivor, request: SignedRecovery) -> anyhow::Result<()> {
        let certificates = survivor.tip.membership().parameters.certificates;
        let recovered = survivor.force_recover(request)?;
        print_stdout(&format!(
            "recovered in block {}: {} is now the only voter, as approved by {}\n\
             Next, run `quipu-node run --dir {}`; {}",
            recovered.height,
            recovered.survivor,
            recovered.organisations.join(", "),
            self.dir.display(),
            voter_advice(certificates),
        ))
    }
}

/// Advice on adding voters after the recovery. The voter set can change only if the network has certificates.
const fn voter_advice(certificates: bool) -> &'static str {
    if certificates {
        "then add nodes and promote them to voters."
    } else {
        "this node will remain the only voter, because this network has certificates disabled. To have \
         several voters again, create a new network and copy this network's data into it."
    }
}

/// Describes the tips of this node and its peers, and which blocks a recovery from this node would lose.
fn describe_survivor(survivor: &Survivor) -> String {
    let tip = survivor.tip.id();
    let certified = survivor.certified();
    let mut text = format!("{}\tends with block {} of term {}, {}", survivor.node.name, tip.height, tip.term, tip.hash);
    for ProbedPeer { node, status } in &survivor.others {
        text.push_str(&match status.as_ref().map(|status| status.tip) {
            Some(tip) => format!("\n{}\treachable, its tip is block {} of term {}", node.name, tip.height, tip.term),
            None => format!("\n{}\tdoes not respond", node.name),
        });
    }
    if let Some(lost) = survivor.lost {
        text.push_str(&format!(
            "\n\nThis copy is incomplete: the node once stored block {} of term {}. Look for a better copy \
             first.",
            lost.height, lost.term
        ));
    }
    // A dishonest leader can give one node a longer branch than the one that was committed.
    let choice = if survivor.tip.header().is_bft() {
        "that has the most blocks which a majority is known to have had"
    } else {
        "whose last block has the highest term"
    };
    text.push_str(&format!(
        "\n\nA majority is known to have had this chain up to block {certified}. Any block committed above block {} \
         is lost if the network continues from this node.\nChoose the surviving node {choice}; \
         if several do, choose the one with the highest block.\n\
         If the ledger has witnesses, check that this node has each head that `quipu witness get` lists. A witness \
         whose head is lost refuses the recovered chain permanently.",
        tip.height
    ));
    if !survivor.tip.membership().parameters.certificates {
        text.push_str(&format!("\nIf the network continues from this node, {}", voter_advice(false)));
    }
    text
}
