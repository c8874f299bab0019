//! `request merge`: joins the approvals in copies of one request, which administrators have signed in parallel.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_client::change_request::{RequestBundle, RequestFile};
use quipu_crypto::signature;
use quipu_ledger::recovery::SignedRecovery;
use quipu_node::clock;

use super::{Approvals, approval_lists, describe, is_recovery};
use crate::commands::governance::reconfigure::{
    DescribeRequest, PrivateImpact, RequestStatus, RequestSummary, closing_warning, printable, request_file_header,
};
use crate::error::CliError;
use crate::output::format::{time_text, with_fields};
use crate::output::text::counted;
use crate::output::{Output, atomic_file};

/// How many of the changes that only one file has are named in an error.
const MAX_NAMED_CHANGES: usize = 10;

#[derive(Args, Debug)]
pub(crate) struct Merge {
    /// The copies of the request file.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The file to write (default: the first FILE). If it exists, it must be a copy too, and keeps its approvals.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// One of the files to merge.
struct Input<'a, T> {
    path: &'a Path,
    request: RequestFile<T>,
}

impl Merge {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let out = match (&self.out, self.files.as_slice()) {
            (Some(out), _) | (None, [out, _, ..]) => out,
            (None, _) => return Err(CliError::usage("give at least two copies of the request, or one and --out")),
        };
        // The lock comes before the reads, or a concurrent `request sign` could lose its approval.
        let _lock = atomic_file::lock(out, output);
        let existing = out.metadata().ok().filter(std::fs::Metadata::is_file);
        let mut paths = Vec::from_iter(self.files.iter().map(PathBuf::as_path));
        // An existing output is one more input, so that no approval and no other file is overwritten.
        if existing.as_ref().is_some_and(|file| file.len() > 0) && !self.files.contains(out) {
            paths.push(out);
        }
        let mut bundles = Vec::new();
        let mut recoveries = Vec::new();
        for path in paths {
            if is_recovery(path) {
                recoveries.push(Input { path, request: RequestFile::<SignedRecovery>::read(path)? });
            } else {
                bundles.push(Input { path, request: RequestFile::read_bundle(path)? });
            }
        }
        let replaces = existing.is_some();
        match (bundles.first(), recoveries.first()) {
            (Some(first), None) => merge_bundles(first, &bundles, out, replaces, output),
            (None, Some(first)) => merge_recoveries(first, &recoveries, out, replaces, output),
            (Some(bundle), Some(recovery)) => {
                let difference = format!("only {} is a recovery request", recovery.path.display());
                Err(different_error(bundle.path, recovery.path, &[difference]))
            }
            (None, None) => unreachable!("the command line has at least one file"),
        }
    }
}

fn merge_bundles(
    first: &Input<'_, RequestBundle>,
    inputs: &[Input<'_, RequestBundle>],
    out: &Path,
    replaces: bool,
    output: Output,
) -> Result<(), CliError> {
    let mut merged = first.request.clone();
    let valid = valid_approvals(first, inputs, output)?;
    for (list, approvals) in approval_lists(&mut merged.signed).zip(valid) {
        *list = approvals;
    }
    let private = inputs.iter().fold(PrivateImpact::default(), |private, input| private.with_file(input.path));
    let mut summary = RequestSummary::of_file(&merged);
    inputs.iter().for_each(|input| summary.add_keys_named_in(input.path, &merged.signed, merged.membership()));
    let header = [request_file_header(&merged), private.comments(), summary.comments()].concat();
    if replaces {
        merged.replace_bundle(out, &header)?;
    } else {
        merged.create_bundle(out, &header)?;
    }
    output.warn_all(private.warnings(&merged.signed, merged.membership()));
    output.warn_all(closing_warning(&merged.signed, merged.membership()));
    print_merged(&merged, summary, out, "send it with `quipu request send`", output)
}

fn merge_recoveries(
    first: &Input<'_, SignedRecovery>,
    inputs: &[Input<'_, SignedRecovery>],
    out: &Path,
    replaces: bool,
    output: Output,
) -> Result<(), CliError> {
    let mut merged = first.request.clone();
    merged.signed.approvals = valid_approvals(first, inputs, output)?.concat();
    let header = request_file_header(&merged);
    if replaces {
        merged.replace(out, &header)?;
    } else {
        merged.create(out, &header)?;
    }
    let summary = RequestSummary::of_file(&merged);
    print_merged(&merged, summary, out, "pass it to `quipu-node recover --signed` on the surviving node", output)
}

/// For each hash that administrators sign, the valid approvals in all `inputs`, sorted by organisation. Warns of the
/// invalid ones, for which the network would refuse the request. Fails unless all inputs are copies of `first`.
fn valid_approvals<T: DescribeRequest>(
    first: &Input<'_, T>,
    inputs: &[Input<'_, T>],
    output: Output,
) -> Result<Vec<Approvals>, CliError> {
    for input in inputs {
        let differences = differences(first, input);
        if !differences.is_empty() {
            return Err(different_error(first.path, input.path, &differences));
        }
    }
    let organisations = &first.request.membership().organisations;
    let mut valid = vec![BTreeMap::new(); first.request.signed.signed_hashes().len()];
    for Input { path, request } in inputs {
        for ((hash, approvals), kept) in request.signed.signed_hashes().into_iter().zip(&mut valid) {
            for (name, approval) in approvals {
                let organisation = organisations.iter().find(|listed| listed.name == *name);
                if organisation.is_some_and(|listed| signature::verify(&listed.key, &hash, approval)) {
                    kept.insert(name.clone(), *approval);
                } else {
                    let name = printable(name);
                    let file = path.display();
                    output.warn(format_args!("the approval of '{name}' in {file} is not valid, and is left out"));
                }
            }
        }
    }
    Ok(valid.into_iter().map(Vec::from_iter).collect())
}

/// One line for each difference between two requests. Empty if only their approvals and comments differ.
///
/// This also compares what no signature covers: the reused names, and the block in a file without a membership change.
fn differences<T: DescribeRequest>(left: &Input<'_, T>, right: &Input<'_, T>) -> Vec<String> {
    let both = [left, right];
    let contrast = |what: &str, [first, second]: [String; 2]| {
        let left = left.path.display();
        let right = right.path.display();
        (first != second).then(|| format!("{what} is {first} in {left}, and {second} in {right}"))
    };
    let blocks = both.map(|input| input.request.before());
    if let Some(line) = contrast("the network", blocks.map(|block| block.header().network.to_string())) {
        return vec![format!("{line}; each shard has its own file, which is merged on its own")];
    }
    let bases = blocks.map(|block| format!("{} ({})", block.header().height, block.hash()));
    let mut lines = Vec::from_iter(contrast("the membership block", bases));
    let [left_changes, right_changes] = both.map(|input| input.request.signed.changes(input.request.membership()));
    lines.extend(only_in(left.path, &left_changes, &right_changes));
    lines.extend(only_in(right.path, &right_changes, &left_changes));
    lines.extend(contrast("the expiry", both.map(|input| time_text(input.request.signed.expires_at()))));
    let [left_hashes, right_hashes] =
        both.map(|input| Vec::from_iter(input.request.signed.signed_hashes().into_iter().map(|(hash, _)| hash)));
    if lines.is_empty() && left_hashes != right_hashes {
        lines.push("they were created separately, so their approvals sign different hashes".to_owned());
    }
    lines
}

/// Names the `changes` of the file at `path` that are not among `others`.
fn only_in(path: &Path, changes: &[String], others: &[String]) -> Vec<String> {
    let file = path.display();
    let mut own = changes.iter().filter(|line| !others.contains(line));
    let named = own.by_ref().take(MAX_NAMED_CHANGES);
    let mut lines = Vec::from_iter(named.map(|line| format!("only in {file}: {}", line.trim_start())));
    let more = own.count();
    lines.extend((more > 0).then(|| format!("only in {file}: {more} more")));
    lines
}

fn different_error(left: &Path, right: &Path, differences: &[String]) -> CliError {
    let left = left.display();
    let right = right.display();
    let text = format!("{left} and {right} are not copies of one request:\n  {}", differences.join("\n  "));
    CliError::general("different_requests", text)
        .hint("nothing was written; have every administrator sign a copy of the same file")
}

/// `next_step` says what to do with a request that has enough approvals.
fn print_merged<T: DescribeRequest>(
    merged: &RequestFile<T>,
    mut summary: RequestSummary,
    out: &Path,
    next_step: &str,
    output: Output,
) -> Result<(), CliError> {
    if merged.signed.expires_at() <= clock::wall() {
        summary.add_warnings(RequestStatus::Expired.warning().map(str::to_owned));
    }
    let approved = u32::try_from(merged.signed.approving_organisations().len()).unwrap_or(u32::MAX);
    // There may be more approvals than are needed.
    let missing = merged.membership().parameters.approvals.saturating_sub(approved);
    let next = match missing {
        0 => format!("no approval is missing; {next_step}"),
        _ => format!("it still needs {}", counted(missing, "approval")),
    };
    let file = out.display().to_string();
    let (json, text) = describe(merged);
    let json = with_fields(json, [("file", file.as_str().into()), ("approvals_missing", missing.to_string().into())]);
    summary.print(output, json, &format!("{text}\nwritten to {file}; {next}"))
}
