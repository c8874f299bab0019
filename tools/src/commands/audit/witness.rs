//! `witness get`, and the handling of cosignatures that `receipt` and `verify` share with it.

use std::fmt;
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_client::witness::{Collection, Collector, WitnessCallError, WitnessHead};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId};
use quipu_genesis::file::FileError;
use quipu_genesis::{ReadError, witness_policy};
use quipu_ledger::limits::MAX_COSIGNATURES_BYTES;
use quipu_ledger::witness::{CosignatureError, Cosignatures, Witness, WitnessPolicy};
use serde::Serialize;

use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind, time_text};
use crate::input;
use crate::output::format::{to_json, with_fields};
use crate::output::{Output, atomic_file};
use crate::session::block_on;
use crate::used_files::{self, Role};

pub(crate) const FORK_HINT: &str = "the chain was rewritten, a restore or a forced recovery has discarded blocks, or a witness \
                         lies; compare the organisations' chains with `quipu verify --against`";
pub(crate) const OTHER_POLICY_HINT: &str = "pass the policy of this ledger; each shard has its own witnesses";

#[derive(Args, Debug)]
pub(crate) struct Get {
    /// The witness policy: a TOML file with the witnesses, and how many of them must sign.
    #[arg(long, value_name = "FILE")]
    witnesses: PathBuf,
    /// The output file. An existing one is replaced.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

impl Get {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let witnessed = Witnessed::collect(&read_policy(&self.witnesses)?, None, global, output)?;
        witnessed.save(&self.out)?;
        let file = input::name(&self.out);
        let mut text = format!("cosignatures  {file}\n{witnessed}\nhash          {}", witnessed.hash);
        text.extend(witnessed.heads.iter().map(|head| format!("\nhead          {head}")));
        let json = with_fields(
            to_json(&witnessed),
            [
                ("file", to_json(&file)),
                ("heads", to_json(&witnessed.heads)),
                ("conflicts", to_json(&witnessed.conflicts)),
            ],
        );
        output.done(&json, text, format!("the cosignatures were written to {file}"))
    }
}

/// Reads a witness policy. An invalid one counts as a failed verification.
pub(crate) fn read_policy(path: &Path) -> Result<WitnessPolicy, CliError> {
    witness_policy::read(used_files::record(path, Role::Data)?).map_err(|error| match error {
        ReadError::File(error @ FileError::Missing { .. }) => CliError::general("no_such_file", error),
        ReadError::File(error) if !matches!(error, FileError::TooLong { .. } | FileError::NotText { .. }) => {
            error.into()
        }
        invalid => CliError::verification("witness_policy", invalid),
    })
}

/// Fails if `policy` is not that of `network`.
pub(crate) fn require_network(policy: &WitnessPolicy, network: NetworkId) -> Result<(), CliError> {
    let other = |error| CliError::verification("witness_policy", error).hint(OTHER_POLICY_HINT);
    policy.check_network(network).map_err(other)
}

/// The default path of a receipt's cosignatures.
pub(super) fn cosignatures_of(receipt: &Path) -> PathBuf {
    receipt.with_added_extension("cosignatures")
}

/// A block whose cosignatures satisfy a policy.
#[derive(Serialize)]
pub(super) struct Witnessed {
    height: String,
    hash: String,
    threshold: String,
    witnesses: Vec<CosignerView>,
    #[serde(skip)]
    listed: usize,
    #[serde(skip)]
    cosignatures: Cosignatures,
    /// A message for each witness that has answered with another history. Empty for cosignatures from a file.
    #[serde(skip)]
    pub(super) conflicts: Vec<String>,
    /// Empty unless the witnesses were asked for their highest block.
    #[serde(skip)]
    heads: Vec<HeadView>,
}

/// The head that a witness has reported, or why it has not.
#[derive(Serialize)]
struct HeadView {
    name: String,
    height: Option<String>,
    hash: Option<String>,
    error: Option<String>,
}

impl HeadView {
    fn new((witness, head): (&Witness, &Result<WitnessHead, WitnessCallError>)) -> Self {
        Self {
            name: witness.name.clone(),
            height: head.as_ref().ok().map(|head| head.height.to_string()),
            hash: head.as_ref().ok().map(|head| head.hash.to_string()),
            error: head.as_ref().err().map(ToString::to_string),
        }
    }
}

impl fmt::Display for HeadView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.height.as_ref().zip(self.hash.as_ref()) {
            Some((height, hash)) => write!(f, "{} {height}:{hash}", self.name),
            None => write!(f, "{} unknown", self.name),
        }
    }
}

#[derive(Serialize)]
struct CosignerView {
    name: String,
    key: String,
    time: String,
}

impl Witnessed {
    /// Asks the witnesses to cosign `block`, or else the highest block that enough of them hold.
    pub(super) fn collect(
        policy: &WitnessPolicy,
        block: Option<BlockId>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Self, CliError> {
        let timeout = global.read_timeout();
        let Collection { cosignatures, conflicts, failures, heads, .. } = block_on(async {
            let collector = Collector::new(policy.clone())?;
            Ok(match block {
                Some(block) => collector.collect(block.height, block.hash, timeout).await,
                None => collector.collect_highest(timeout).await,
            })
        })?;
        let heads = policy.witnesses().iter().zip(&heads);
        let views = Vec::from_iter(heads.clone().map(HeadView::new));
        let Some(cosignatures) = cosignatures else {
            let views = Vec::from_iter(views.iter().map(|head| format!("head of {head}")));
            let reasons = [&conflicts[..], &failures, &views].concat().join("; ");
            let text = format!("fewer than {} witnesses have cosigned: {reasons}", policy.threshold());
            return Err(if conflicts.is_empty() {
                CliError::new(ExitKind::Unavailable, "not_witnessed", text).hint(
                    "a witness or the feeder may be down, or the chain was rewritten; `quipu witness feed --once` \
                     shows which",
                )
            } else {
                CliError::verification("witness_conflict", text).hint(FORK_HINT)
            });
        };
        output.warn_all(&conflicts);
        output.warn_all(heads.filter_map(|(Witness { name, .. }, head)| match head {
            Ok(head) if head.height <= cosignatures.height => None,
            Ok(WitnessHead { height, hash, .. }) => Some(format!(
                "{name} is ahead, at block {height}; before a forced recovery, check the survivor with \
                 `quipu verify --expect {height}:{hash}`"
            )),
            Err(error) => Some(format!("{name} has not reported its head, and may hold later blocks: {error}")),
        }));
        Ok(Self { conflicts, heads: views, ..Self::verify(cosignatures, policy, block).map_err(not_witnessed)? })
    }

    /// Verifies the cosignatures in `file` offline. If `block` is given, they must be of that block.
    pub(super) fn read(
        file: &Path,
        policy: &Path,
        network: NetworkId,
        block: Option<BlockId>,
    ) -> Result<Self, CliError> {
        let policy = read_policy(policy)?;
        require_network(&policy, network)?;
        let invalid = |reason: &dyn fmt::Display| not_witnessed(format!("{}: {reason}", input::name(file)));
        let bytes = input::read(file, MAX_COSIGNATURES_BYTES).map_err(|error| not_witnessed(error.message))?;
        let bytes = bytes.ok_or_else(|| invalid(&"the file is too large for cosignatures"))?;
        let decoded = Cosignatures::decode(&bytes).map_err(CosignatureError::Malformed);
        decoded.and_then(|decoded| Self::verify(decoded, &policy, block)).map_err(|error| invalid(&error))
    }

    fn verify(
        cosignatures: Cosignatures,
        policy: &WitnessPolicy,
        block: Option<BlockId>,
    ) -> Result<Self, CosignatureError> {
        let signers = match block {
            Some(block) => cosignatures.verify_block(policy, policy.network(), block)?,
            None => cosignatures.verify(policy, policy.network())?,
        };
        Ok(Self {
            height: cosignatures.height.to_string(),
            hash: cosignatures.hash.to_string(),
            threshold: policy.threshold().to_string(),
            witnesses: Vec::from_iter(signers.into_iter().map(|(witness, time)| CosignerView {
                name: witness.name.clone(),
                key: witness.key.to_string(),
                time: time_text(time),
            })),
            listed: policy.witnesses().len(),
            cosignatures,
            conflicts: Vec::new(),
            heads: Vec::new(),
        })
    }

    pub(super) fn save(&self, path: &Path) -> Result<(), CliError> {
        atomic_file::write(path, &self.cosignatures.encode())
    }

    pub(super) const fn block(&self) -> (Height, Hash) {
        (self.cosignatures.height, self.cosignatures.hash)
    }
}

impl fmt::Display for Witnessed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let height = &self.height;
        let listed = self.listed;
        let needed = &self.threshold;
        let names = Vec::from_iter(self.witnesses.iter().map(|witness| witness.name.as_str()));
        let count = names.len();
        let names = names.join(", ");
        write!(f, "witnessed     block {height} by {count} of {listed} witnesses ({needed} needed): {names}")
    }
}

fn not_witnessed(reason: impl fmt::Display) -> CliError {
    CliError::verification("not_witnessed", reason)
        .hint("do not rely on it; `quipu receipt get --witnesses` and `quipu witness get` collect cosignatures")
}
