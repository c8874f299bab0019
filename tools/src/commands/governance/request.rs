//! `request`: changes, upgrades and recoveries that administrators sign on separate machines.
//!
//! Showing, signing and merging work offline. The description that is shown is derived from the data that is signed.

mod merge;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_client::change_request::{RequestBundle, RequestFile};
use quipu_crypto::signature::Signature;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::members::Members;
use quipu_ledger::membership::SignedRequest;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::recovery::SignedRecovery;
use quipu_node::api::http::view::GovernanceChange;
use serde_json::{Value, json};

use self::merge::Merge;
use crate::args::{GlobalArgs, ReaderArgs};
use crate::commands::governance::hosted::ReadingArgs;
use crate::commands::governance::reconfigure::{
    APPROVALS_HINT, ApprovalArgs, Approvers, DescribeRequest, LOOKUP_TIMEOUT, Report, RequestStatus, RequestSummary,
    ReuseArgs, Review, check_names, closing_warning, ends_member_key, printable, read_consequences,
    refuse_system_namespace, session_for, with_reserve,
};
use crate::commands::governance::{agreement, reconfigure};
use crate::error::CliError;
use crate::output::format::{time_text, to_json, with_fields};
use crate::output::{Output, atomic_file};
use crate::rpc::changes::{change_lines, read_history};
use crate::rpc::membership::FetchedMembership;
use crate::rpc::shard_set::ShardSet;
use crate::session::{READ_TIMEOUT, SUBMIT_TIMEOUT, Session, missing_key_error};

/// The names of the approving organisations, with their administrators' signatures.
type Approvals = Vec<(String, Signature)>;

/// Show, sign, merge and send membership change or recovery requests, which administrators pass to each other as files.
#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// Show what a request changes and who has approved it.
    ///
    /// Also prints its expiry, the number of approvals needed, and warnings about its consequences. Works offline.
    /// With --network and a key, it also says whether the request is applied or another change has overtaken it, and
    /// looks for reused names and private namespaces that the file does not list.
    Show(Show),
    /// Add an administrator's approval to a request.
    ///
    /// Updates the file in place and prints the request. Review it with `quipu request show` first. Works offline.
    /// With --network, it warns if the request can no longer be sent.
    Sign(Sign),
    /// Join the approvals in copies of a request that administrators have signed in parallel.
    ///
    /// Needs no network and no key. Keeps every valid approval, leaves out invalid ones with a warning, and says how
    /// many are still missing. If the files are not copies of one request, it names the difference and writes nothing.
    /// On a sharded network, merge the copies of each shard's file on their own.
    Merge(Merge),
    /// Send an approved request and wait until it takes effect.
    ///
    /// Fails if the request has too few approvals or has expired, or if the membership has changed since it was
    /// written. An upgrade and a policy are sent before the membership change, and need a member's key. An interrupted
    /// command can be repeated. A recovery request is not sent: pass it to `quipu-node recover` on the surviving node.
    Send(Send),
    /// List the changes of governance since the genesis, and who approved them.
    ///
    /// Prints the oldest first, as a node reports them. `quipu verify --report` lists those of a verified chain.
    /// Requests that have not been sent exist only as files, and are not listed.
    List(ReaderArgs),
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The request file, as written by any command with --sign, or by `quipu-node recover` with --request.
    file: PathBuf,
    #[command(flatten)]
    identity: ReaderArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Sign {
    /// The request file.
    file: PathBuf,
    #[command(flatten)]
    approving: ApprovalArgs,
    #[command(flatten)]
    reading: ReadingArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Send {
    /// The request file.
    file: PathBuf,
    #[command(flatten)]
    identity: ReaderArgs,
    #[command(flatten)]
    reuse: ReuseArgs,
    #[command(flatten)]
    reading: ReadingArgs,
}

impl RequestCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Show(show) if is_recovery(&show.file) => {
                let request = RequestFile::<SignedRecovery>::read(&show.file)?;
                print_request(&request, &RequestSummary::of_file(&request), None, output)
            }
            Self::Show(show) => {
                let mut request = RequestFile::read_bundle(&show.file)?;
                let review = Review::of(&mut request, &show.file, Session::open_reader(global, &show.identity), output);
                print_request(&request, &review.summary, Some(&review.status), output)
            }
            Self::Sign(sign) if is_recovery(&sign.file) => sign.sign_recovery(global, output),
            Self::Sign(sign) => sign.sign_bundle(global, output),
            Self::Merge(merge) => merge.run(output),
            Self::Send(send) => send.run(global, output),
            Self::List(identity) => list(&Session::open_reader(global, identity)?, output),
        }
    }
}

fn list(session: &Session, output: Output) -> Result<(), CliError> {
    let history = session.run(read_history(session, output))?;
    let texts = history
        .iter()
        .map(|change| format!("block        {}, {}{}", change.height, time_text(change.time), change_lines(change)));
    let views = Vec::from_iter(history.iter().map(GovernanceChange::new));
    output.data(&to_json(views), Vec::from_iter(texts).join("\n\n"))
}

fn is_recovery(file: &Path) -> bool {
    RequestFile::<SignedRecovery>::is_at(file)
}

/// The approvals of each request in `bundle`, in the order of [`RequestBundle::parts`].
fn approval_lists(bundle: &mut RequestBundle) -> impl Iterator<Item = &mut Approvals> {
    let upgrade = bundle.upgrade.as_mut().map(|it| &mut it.approvals);
    let policy = bundle.policy.as_mut().map(|it| &mut it.approvals);
    let change = bundle.change.as_mut().map(|it| &mut it.approvals);
    [upgrade, policy, change].into_iter().flatten()
}

impl Sign {
    fn sign_bundle(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let _lock = atomic_file::lock(&self.file, output);
        let mut request = RequestFile::read_bundle(&self.file)?;
        let approvers = Approvers(self.approving.keys(global)?);
        let before = request.membership().clone();
        let organisations = approvers.organisations(&before)?;
        if let Some(change) = &request.signed.change {
            self.reading.check(&Members::unedited(Arc::new(before.clone())), &change.request.membership)?;
        }
        // The file keeps its own list of reused names, because earlier approvers have not seen the others.
        let mut reviewed = request.clone();
        // The signers' earlier approvals are about to be replaced, so an invalid one needs no warning.
        for approvals in approval_lists(&mut reviewed.signed) {
            approvals.retain(|(name, _)| organisations.iter().all(|(signer, _)| signer != name));
        }
        let key = approvers.0.first().cloned().ok_or_else(missing_key_error);
        let review = Review::of(&mut reviewed, &self.file, key.and_then(|key| Session::with_key(global, key)), output);
        review.summary.warn(output);
        for (organisation, key) in organisations {
            reviewed.signed.announce(&before, key, output);
            request.signed.approve_with(organisation, key)?;
        }
        let header =
            [reconfigure::request_file_header(&request), review.private.comments(), review.summary.comments()].concat();
        request.replace_bundle(&self.file, &header)?;
        print_request(&request, &review.summary, Some(&review.status), output)
    }

    fn sign_recovery(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let _lock = atomic_file::lock(&self.file, output);
        let mut request = RequestFile::<SignedRecovery>::read(&self.file)?;
        let approvers = Approvers(self.approving.keys(global)?);
        let before = request.membership().clone();
        let hash = request.signed.id();
        output.warn_all(request.signed.warnings(&before, QuorumRule::of(request.before().header().version)));
        for (organisation, key) in approvers.organisations(&before)? {
            request.signed.announce(&before, key, output);
            let approvals = &mut request.signed.approvals;
            approvals.retain(|(name, _)| name != organisation);
            approvals.push((organisation.to_owned(), key.sign_hash(&hash)?));
        }
        request.signed.approvals.sort_by(|(left, _), (right, _)| left.cmp(right));
        request.replace(&self.file, &reconfigure::request_file_header(&request))?;
        print_request(&request, &RequestSummary::of_file(&request), None, output)
    }
}

impl Send {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if is_recovery(&self.file) {
            let text = "a recovery request cannot be sent to the network; the surviving node executes it";
            return Err(CliError::usage(text)
                .hint(format!("on that node, run `quipu-node recover --dir DIR --signed {}`", self.file.display())));
        }
        let request = RequestFile::read_bundle(&self.file)?;
        let before = FetchedMembership::from_block(request.before().clone())?;
        let mut bundle = request.signed.clone();
        let session = Session::open_reader(global, &self.identity)?;
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let is_revocation = |change: &SignedRequest| ends_member_key(&before.membership, &change.request.membership);
        let mut administrators = vec![session.key.clone()];
        administrators.retain(|_| bundle.change.as_ref().is_some_and(is_revocation));
        let report = session.run(with_reserve(&session, &administrators, async {
            let network = before.block.header().network;
            let read_timeout = timeout.min(READ_TIMEOUT);
            let session = session_for(&session, network, read_timeout).await?;
            if let Some(change) = &bundle.change {
                let after = &change.request.membership;
                refuse_system_namespace(&before.membership, after)?;
                self.reading.check(before.members(), after)?;
                let client = session.client_for(&before.membership)?;
                let reused = check_names(&client, &before, after, timeout).await;
                client.close().await;
                // The approvers have seen the names that the file lists.
                let mut unlisted = reused?;
                unlisted.retain(|owner| !bundle.reused_names.contains(owner));
                self.reuse.check(&unlisted)?;
                bundle.reused_names.extend(unlisted);
            }
            // Full disks hold up the reads of a revocation until it has opened their reserve. If it cannot, two lookups
            // in a row time out, and must leave time for the submission, which reports the cause.
            let wait_for_reserve = if administrators.is_empty() { Duration::ZERO } else { timeout.div_f32(3.0) };
            let lookup_timeout = timeout.min(LOOKUP_TIMEOUT).max(wait_for_reserve);
            // A namespace may have become private since the file was written.
            let ((mut summary, private), status) = tokio::join!(
                read_consequences(&session, &bundle, &before, lookup_timeout),
                RequestStatus::read(&session, &request, lookup_timeout)
            );
            output.warn_all(private.with_file(&self.file).warnings(&bundle, &before.membership));
            summary.add_warnings(closing_warning(&bundle, &before.membership));
            let one_shard = |text| format!("a request changes only one shard; {text}");
            // The change may revoke the session's key, so the shards are read first.
            if let Some(change) = &bundle.change
                && let Ok(Some(mut shards)) = ShardSet::read(&session, &[], read_timeout).await
            {
                shards.given.current.assume(&change.request.membership);
                summary.add_warnings(agreement::warnings(&shards).into_iter().map(one_shard));
            }
            summary.warn(output);
            let sent = reconfigure::submit(&session, &before, &bundle, output, timeout).await;
            let height = sent.map_err(|error| {
                if error.hint != APPROVALS_HINT {
                    return error;
                }
                let file = self.file.display();
                error.hint(format!("have other administrators run `quipu request sign {file}`"))
            })?;
            if let Some(GovernanceAction::SetRules(name, _)) = bundle.policy.as_ref().map(|it| &it.request.action)
                && let Ok(Some(shards)) = ShardSet::read(&session, &[], read_timeout).await
            {
                summary.add_warnings(agreement::rule_warnings(&shards, name).into_iter().map(one_shard));
            }
            let report = Report::completed(&bundle, summary, height);
            Ok(match status {
                Ok(RequestStatus::Applied(_)) => report.repeated(),
                _ => report,
            })
        }))?;
        report.print(output)
    }
}

fn print_request<T: DescribeRequest>(
    request: &RequestFile<T>,
    summary: &RequestSummary,
    status: Option<&RequestStatus>,
    output: Output,
) -> Result<(), CliError> {
    let (mut json, mut text) = describe(request);
    if let Some(status) = status {
        json = with_fields(json, [("status", status.name().into()), ("status_text", status.text().into())]);
        text += &format!("\nstatus       {}", status.text());
        let approved = request.signed.approving_organisations().len();
        let needed = request.membership().parameters.approvals;
        if matches!(status, RequestStatus::Open) && u32::try_from(approved).is_ok_and(|have| have >= needed) {
            text += "; send it with `quipu request send`";
        }
    }
    summary.print(output, json, &text)
}

/// A request's identity, expiry and approvals, as JSON and as text.
fn describe<T: DescribeRequest>(request: &RequestFile<T>) -> (Value, String) {
    let before = request.before();
    let signed = &request.signed;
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
        "request      {}\nnetwork      {}\nbased on     membership block {}\nexpires      {}\n\
         approved by  {} ({} of {needed} that are needed)",
        signed.id(),
        before.header().network,
        before.header().height,
        time_text(signed.expires_at()),
        if approved.is_empty() { "nobody".to_owned() } else { printable(&approved.join(", ")) },
        approved.len(),
    );
    (json, text)
}
