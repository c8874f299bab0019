//! `request`: changes, upgrades and recoveries that administrators sign on separate machines.
//!
//! Showing and signing work offline. The description that is shown is derived from the data that is signed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_client::change_request::{RequestBundle, RequestFile};
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::recovery::SignedRecovery;
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::reconfigure::{
    ApprovalArgs, Approvers, DescribeRequest, PrivateImpact, Report, RequestSummary, ReuseArgs, check_names, printable,
    refuse_system_namespace,
};
use crate::commands::governance::{agreement, reconfigure};
use crate::error::CliError;
use crate::output::format::time_text;
use crate::output::{Output, atomic_file};
use crate::rpc::membership::FetchedMembership;
use crate::rpc::shard_set::ShardSet;
use crate::session::{READ_TIMEOUT, SUBMIT_TIMEOUT, Session};

/// How long `show` and `sign` wait for a network, which they do not need.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Show, sign and send membership change or recovery requests, which administrators pass to each other as files.
#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// Show what a request changes and who has approved it.
    ///
    /// Also prints its expiry, the number of approvals needed, and warnings about its consequences. Works offline.
    /// With --network, it also looks in the chain for reused names and private namespaces that the file does not list.
    Show(Show),
    /// Add an administrator's approval to a request.
    ///
    /// Updates the file in place and prints the request. Review it with `quipu request show` first. Works offline.
    Sign(Sign),
    /// Send an approved request and wait until it takes effect.
    ///
    /// Fails if the request has too few approvals or has expired, or if the membership has changed since it was
    /// written. An upgrade and a policy are sent before the membership change, and need a member's key. An interrupted
    /// command can be repeated. A recovery request is not sent: pass it to `quipu-node recover` on the surviving node.
    Send(Send),
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The request file, as written by any command with --sign, or by `quipu-node recover` with --request.
    file: PathBuf,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Sign {
    /// The request file.
    file: PathBuf,
    #[command(flatten)]
    approving: ApprovalArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Send {
    /// The request file.
    file: PathBuf,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    reuse: ReuseArgs,
}

impl RequestCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Show(show) if is_recovery(&show.file) => {
                print_request(&RequestFile::<SignedRecovery>::read(&show.file)?, output)
            }
            Self::Show(show) => {
                let mut request = RequestFile::read_bundle(&show.file)?;
                review(&mut request, &show.file, output, || {
                    Session::open(global, &show.identity)
                });
                print_request(&request, output)
            }
            Self::Sign(sign) if is_recovery(&sign.file) => sign.sign_recovery(global, output),
            Self::Sign(sign) => sign.sign_bundle(global, output),
            Self::Send(send) => send.run(global, output),
        }
    }
}

fn is_recovery(file: &Path) -> bool {
    RequestFile::<SignedRecovery>::is_at(file)
}

/// Adds the reused names that the chain shows but `file` does not list, if a network was given and responds. Then warns
/// of the effects on private values.
fn review(
    request: &mut RequestFile<RequestBundle>,
    file: &Path,
    output: Output,
    open: impl FnOnce() -> Result<Session, CliError>,
) -> PrivateImpact {
    let (before, block) = (request.membership().clone(), request.before().clone());
    let (bundle, mut private) = (&mut request.signed, PrivateImpact::default());
    let after = bundle.change.as_ref().map(|change| change.request.membership.clone());
    let after =
        after.filter(|after| (&before.members, &before.organisations) != (&after.members, &after.organisations));
    if (after.is_some() || PrivateImpact::is_possible(bundle, &before))
        && let Ok(session) = open()
    {
        let (client, timeout) = (&session.client, session.timeout.unwrap_or(LOOKUP_TIMEOUT));
        let looked_up = session.run(async {
            if let Some(after) = &after {
                let reused = check_names(client, &FetchedMembership::from_block(block)?, after, timeout).await?;
                bundle.reused_names.extend(reused);
                bundle.reused_names.sort_unstable();
                bundle.reused_names.dedup();
            }
            PrivateImpact::read(client, bundle, &before, timeout).await
        });
        private = looked_up.unwrap_or_default();
    }
    let private = private.with_file(file);
    output.warn_all(private.warnings(bundle, &before));
    private
}

impl Sign {
    fn sign_bundle(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let _lock = atomic_file::lock(&self.file, output);
        let mut request = RequestFile::read_bundle(&self.file)?;
        let approvers = Approvers(self.approving.keys(global)?);
        let before = request.membership().clone();
        let (organisations, listed) = (approvers.organisations(&before)?, request.signed.reused_names.clone());
        let mut private = PrivateImpact::default();
        if let Some(key) = approvers.0.first() {
            private = review(&mut request, &self.file, output, || {
                Session::with_key(global, key.clone())
            });
        }
        // The file keeps its own list, because earlier approvers have not seen the other names.
        let reused = std::mem::replace(&mut request.signed.reused_names, listed);
        for (organisation, key) in organisations {
            request.signed.announce(&before, rule_of(&request), key, output);
            request.signed.approve_with(organisation, key)?;
        }
        let header = [reconfigure::request_file_header(&request), private.comments()].concat();
        request.replace_bundle(&self.file, &header)?;
        request.signed.reused_names = reused;
        print_request(&request, output)
    }

    fn sign_recovery(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let _lock = atomic_file::lock(&self.file, output);
        let mut request = RequestFile::<SignedRecovery>::read(&self.file)?;
        let approvers = Approvers(self.approving.keys(global)?);
        let (before, hash) = (request.membership().clone(), request.signed.id());
        for (organisation, key) in approvers.organisations(&before)? {
            request.signed.announce(&before, rule_of(&request), key, output);
            let approvals = &mut request.signed.approvals;
            approvals.retain(|(name, _)| name != organisation);
            approvals.push((organisation.to_owned(), key.sign_hash(&hash)?));
        }
        request
            .signed
            .approvals
            .sort_by(|(left, _), (right, _)| left.cmp(right));
        request.replace(&self.file, &reconfigure::request_file_header(&request))?;
        print_request(&request, output)
    }
}

impl Send {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if is_recovery(&self.file) {
            let text = "a recovery request cannot be sent to the network; the surviving node executes it";
            return Err(CliError::usage(text).hint(format!(
                "on that node, run `quipu-node recover --dir DIR --signed {}`",
                self.file.display()
            )));
        }
        let request = RequestFile::read_bundle(&self.file)?;
        let before = FetchedMembership::from_block(request.before().clone())?;
        let mut bundle = request.signed;
        let session = Session::open(global, &self.identity)?;
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let report = session.run(async {
            let (network, read_timeout) = (before.block.header().network, timeout.min(READ_TIMEOUT));
            let mut session = session.clone();
            if network != session.genesis.network_id()
                && let Some(shards) = ShardSet::read(&session, &[], read_timeout).await?
                && let Some(shard) = shards.find(network)
            {
                session = shard?.session.clone();
            }
            if let Some(change) = &bundle.change {
                let after = &change.request.membership;
                refuse_system_namespace(&before.membership, after)?;
                let client = session.client_for(&before.membership)?;
                let reused = check_names(&client, &before, after, timeout).await;
                client.close().await;
                // The approvers have seen the names that the file lists.
                let mut unlisted = reused?;
                unlisted.retain(|owner| !bundle.reused_names.contains(owner));
                self.reuse.check(&unlisted)?;
                bundle.reused_names.extend(unlisted);
            }
            // A namespace may have become private since the file was written.
            let private = PrivateImpact::read(&session.client, &bundle, &before.membership, LOOKUP_TIMEOUT).await;
            let private = private.unwrap_or_default().with_file(&self.file);
            output.warn_all(private.warnings(&bundle, &before.membership));
            let mut warnings = Vec::new();
            // The change may revoke the session's key, so the shards are read first.
            if let Some(change) = &bundle.change
                && let Ok(Some(mut shards)) = ShardSet::read(&session, &[], read_timeout).await
            {
                shards.given.current.membership.clone_from(&change.request.membership);
                warnings = agreement::warnings(&shards);
            }
            let height = reconfigure::submit(&session, &before, &bundle, output, timeout).await?;
            if let Some(GovernanceAction::SetRules(name, _)) = bundle.policy.as_ref().map(|it| &it.request.action)
                && let Ok(Some(shards)) = ShardSet::read(&session, &[], read_timeout).await
            {
                warnings.extend(agreement::rule_warnings(&shards, name));
            }
            let warnings = Vec::from_iter(
                warnings
                    .iter()
                    .map(|text| format!("a request changes only one shard; {text}")),
            );
            let summary = RequestSummary::of(&bundle, &before.membership, before.rule());
            Ok(Report::completed(&bundle, summary, height).with_warnings(warnings))
        })?;
        report.print(output)
    }
}

fn print_request<T: DescribeRequest>(request: &RequestFile<T>, output: Output) -> Result<(), CliError> {
    let (before, signed) = (request.before(), &request.signed);
    let approved = signed.approving_organisations();
    let needed = request.membership().parameters.approvals;
    let json = json!({
        "request": signed.id().to_string(),
        "network": before.header().network.to_string(),
        "expires_at": time_text(signed.expires_at()),
        "approvals": approved,
        "approvals_needed": needed.to_string(),
    });
    let text = format!(
        "network      {}\nchanges      block {}\nexpires      {}\napproved by  {} ({} of {needed} that are needed)",
        before.header().network,
        before.header().height,
        time_text(signed.expires_at()),
        if approved.is_empty() {
            "nobody".to_owned()
        } else {
            printable(&approved.join(", "))
        },
        approved.len(),
    );
    RequestSummary::of(signed, request.membership(), rule_of(request)).print(output, json, &text)
}

fn rule_of<T>(request: &RequestFile<T>) -> QuorumRule {
    QuorumRule::of(request.before().header().version)
}
