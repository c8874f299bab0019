//! The common flow of a membership change: read the active membership, edit it, collect administrator approvals, send
//! the request to the leader and wait for it to take effect.
//!
//! Every signed change is also shown as text. A request is resent until its outcome is known, and takes effect at most
//! once. The subcommands supply the edit, and the ledger's rules decide whether it is valid. An upgrade and a policy
//! take the same path, bundled with the change that needs them.

mod actions;
mod approvers;
mod bundle;
mod chain_warnings;
mod closing;
mod delegation;
mod draft;
mod edits;
#[cfg(test)]
pub(crate) mod fixture;
mod goal;
mod inherit;
mod key_warnings;
mod leftovers;
mod names;
mod node_levels;
mod outcome;
mod private;
mod report;
mod reserve;
mod returning_keys;
mod review;
mod sender;
mod shared;
mod status;
pub(crate) mod summary;
mod validation;
mod warnings;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_client::change_request::{RequestBundle, RequestFile};
use quipu_crypto::id::TimeMs;
use quipu_crypto::random;
pub(crate) use quipu_genesis::text::printable;
use quipu_ledger::membership::{ChangeRequest, Membership, SignedRequest};
use serde_json::json;

pub(crate) use self::actions::{ActionArgs, ActionPlan, Requested};
use self::approvers::administrator_keys;
pub(crate) use self::approvers::{ApprovalArgs, Approvers};
use self::bundle::check_change;
pub(crate) use self::bundle::submit;
pub(crate) use self::closing::closing_warning;
use self::draft::Draft;
pub(crate) use self::goal::{Goal, has_keys, require_policy_name};
pub(crate) use self::inherit::Inheritance;
pub(crate) use self::names::{ReuseArgs, check_names};
use self::outcome::await_stable_membership;
pub(crate) use self::private::PrivateImpact;
pub(crate) use self::report::Report;
pub(crate) use self::reserve::{ends_member_key, with_reserve};
pub(crate) use self::review::{LOOKUP_TIMEOUT, Review, read_consequences, session_for};
pub(crate) use self::shared::{EditContext, SharedChangeArgs};
pub(crate) use self::status::RequestStatus;
pub(crate) use self::summary::{DescribeRequest, RequestSummary, request_file_header};
pub(crate) use self::validation::{administered_by, key_holder, refuse_system_namespace, require_unused_key};
use self::validation::{normalise, validate};
pub(super) use self::warnings::name_list;
use super::hosted::ReadingArgs;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_duration, time_text};
use crate::rpc::chain_time;
use crate::rpc::levels::{has_controls, read_governance};
use crate::rpc::membership::FetchedMembership;
use crate::session::{SUBMIT_TIMEOUT, Session};

/// The default of `--expires-in`.
const REQUEST_LIFETIME: Duration = Duration::from_secs(3_600);
/// The hint for a request with too few approvals.
pub(crate) const APPROVALS_HINT: &str = "repeat --administrator, or write the request to a file with --sign FILE and have other \
                              administrators approve it with `quipu request sign`";

/// Options for approving and submitting a membership change request.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    approving: ApprovalArgs,
    /// Sign the request and write it to this file instead of sending it. Other administrators approve it with
    /// `quipu request sign`; then submit it with `quipu request send`.
    #[arg(long, value_name = "FILE")]
    sign: Option<PathBuf>,
    /// Add this change to those in the file of --sign, so that administrators approve them together. Prints only
    /// what is new; `quipu request show` prints all of the file.
    #[arg(long, requires = "sign")]
    append: bool,
    /// With --append: go ahead although other administrators have signed the file. They must sign again.
    #[arg(long, requires = "append")]
    discard_approvals: bool,
    /// Time after which the request expires, such as 30min or 2d (default: 1h; with --append, the file's expiry).
    #[arg(long, value_name = "TIME", value_parser = read_duration)]
    expires_in: Option<Duration>,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    reading: ReadingArgs,
    /// Set by the commands that can introduce a name.
    #[arg(skip)]
    reuse: ReuseArgs,
}

impl ChangeArgs {
    /// The options with which a development network's administrator approves a change and sends it at once.
    pub(crate) fn development(identity: &IdentityArgs) -> Self {
        Self {
            approving: ApprovalArgs::default(),
            sign: None,
            append: false,
            discard_approvals: false,
            expires_in: None,
            identity: identity.clone(),
            reading: ReadingArgs::default(),
            reuse: ReuseArgs::default(),
        }
    }

    /// Applies `edit` to the active membership and submits the result as a change, or writes the request to the
    /// `--sign` file. `edit` may leave the lists unsorted.
    pub(crate) fn request_change(
        &self,
        global: &GlobalArgs,
        output: Output,
        edit: impl FnOnce(&mut Membership, &Approvers) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let (session, approvers) = self.open(global)?;
        session.run(async {
            let mut draft = Draft::start(self, &session, &approvers, output).await?;
            edit(&mut draft.after, &approvers).map_err(|error| draft.explain(error))?;
            let checked =
                edits::check(&session.client, draft.before.members(), &draft.after, session.read_timeout()).await;
            checked.map_err(|error| draft.explain(error))?;
            let report = self.request_edited(output, None, &session, &approvers, draft).await?;
            report.ok_or_else(|| self.unchanged_error("membership"))?.print(output)
        })
    }

    fn open(&self, global: &GlobalArgs) -> Result<(Session, Approvers), CliError> {
        let approvers = Approvers(self.approving.keys(global)?);
        Ok((Session::open_or(global, &self.identity, approvers.0.first())?, approvers))
    }

    /// The unapproved requests for `draft` and `goal`, in the order in which they are sent. There are two bundles only for
    /// a policy with controls.
    async fn plan(
        &self,
        output: Output,
        goal: Option<&Goal>,
        session: &Session,
        draft: &Draft,
    ) -> Result<Vec<RequestBundle>, CliError> {
        let Draft { before, after, earlier, .. } = draft;
        let timeout = session.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let expires_at = match (earlier, self.expires_in) {
            (Some(earlier), None) => earlier.bundle.expires_at(),
            (_, lifetime) => {
                chain_time::expiry(chain_time::if_ahead(session, output).await, lifetime.unwrap_or(REQUEST_LIFETIME))
            }
        };
        let mut first = None;
        let mut bundle = RequestBundle::default();
        let network = before.block.header().network;
        let drafted = draft.drafted();
        if let Some(goal) = goal.filter(|goal| !drafted.implies(goal)) {
            let governance = read_governance(&session.client, before, timeout).await?;
            bundle = goal.requests(&governance, network, expires_at);
            if let Goal::Rules(namespace, list) = goal
                && drafted.rules(namespace).is_none()
                && session.client.rules(namespace, None, timeout).await? == *list
            {
                bundle = RequestBundle::default();
            }
            goal::check(&session.client, &bundle, &governance, &before.membership, timeout).await?;
            if let Goal::Controls(namespace) = goal
                && !has_controls(&session.client, &governance, namespace, timeout).await?
            {
                first = goal::add_controls(&mut bundle, namespace, &governance, network, expires_at);
            }
        }
        if let Some(earlier) = earlier {
            if first.is_some() {
                return Err(earlier.no_room_error());
            }
            if !earlier.merge_into(&mut bundle, &before.membership, after, expires_at)? {
                return Ok(Vec::new());
            }
        }
        if *after != before.membership {
            validate(&before.membership, after).map_err(|error| draft.explain(error))?;
            self.reading.check(before.members(), after)?;
            bundle.reused_names = check_names(&session.client, before, after, timeout).await?;
            let mut unlisted = bundle.reused_names.clone();
            unlisted.retain(|owner| earlier.as_ref().is_none_or(|it| !it.bundle.reused_names.contains(owner)));
            self.reuse.check(&unlisted)?;
            let change = bundle.change.insert(unapproved_change(before, after.clone(), expires_at)?);
            if first.is_some() {
                check_change(&before.membership, change)?;
            }
        }
        closing::check(&bundle, &before.membership).map_err(|error| draft.explain(error))?;
        Ok(first.into_iter().chain([bundle]).filter(|it| it.parts().next().is_some()).collect())
    }

    /// Requests the change in `draft`, preceded by the upgrade and the policy that `goal` needs. Returns `None` if there
    /// is nothing to request.
    async fn request_edited(
        &self,
        output: Output,
        goal: Option<&Goal>,
        session: &Session,
        approvers: &Approvers,
        mut draft: Draft,
    ) -> Result<Option<Report>, CliError> {
        normalise(&mut draft.after);
        let mut bundles = self.plan(output, goal, session, &draft).await?;
        let Some(last) = bundles.last() else {
            return Ok(None);
        };
        if approvers.0.is_empty() && self.sign.is_none() {
            return Err(CliError::general("not_an_administrator", "none of its administrators' keys was given"));
        }
        let before = &draft.before;
        let timeout = session.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let organisations = approvers.organisations(&before.membership)?;
        let other = approvers.better_session(session, before.members(), last)?;
        let private = PrivateImpact::read(&session.client, last, &before.membership, timeout).await?;
        // A person has seen what the file of --append had before. A program gets the whole request.
        let abridged = draft.earlier.as_ref().filter(|_| !output.is_json());
        let mut seen = Vec::new();
        if let Some(earlier) = abridged {
            seen = RequestSummary::read(session, &earlier.bundle, before, timeout).await?.warnings;
            seen.extend(private.warnings(&earlier.bundle, &before.membership));
        }
        let added = draft.earlier.as_ref().map(|earlier| earlier.added_lines(last, &draft.after));
        output.warn_all(private.warnings(last, &before.membership).iter().filter(|warning| !seen.contains(warning)));
        let mut summaries = Vec::new();
        for bundle in &bundles {
            let mut summary = RequestSummary::read(session, bundle, before, timeout).await?;
            if let Some(added) = abridged.and(added.as_ref()) {
                summary.changes.clone_from(added);
                summary.warnings.retain(|warning| !seen.contains(warning));
            }
            summary.add_warnings(std::mem::take(&mut draft.warnings));
            summary.warn(output);
            summaries.push(summary);
        }
        for (organisation, key) in organisations {
            for bundle in &mut bundles {
                bundle.announce(&before.membership, key, output);
                bundle.approve_with(organisation, key)?;
            }
        }
        let mut reports = Vec::new();
        let mut requests = bundles.into_iter().zip(summaries).peekable();
        while let Some((bundle, summary)) = requests.next() {
            reports.push(if let Some(mut file) = self.sign.clone() {
                if requests.peek().is_some() {
                    file.as_mut_os_string().push(".policy");
                }
                let expiry = time_text(bundle.expires_at());
                let comments = [private.comments(), summary.comments()].concat();
                write_request(&file, before.clone(), bundle, &comments, self.append).map_err(|error| {
                    if self.append || !file.is_file() {
                        return error;
                    }
                    error
                        .hint("choose another name or delete the file; if its request is open, add to it with --append")
                })?;
                let json = match &added {
                    Some(added) => json!({"file": file, "appended": added}),
                    None => json!({"file": file}),
                };
                let mut text = format!("written to {}; nothing was sent; it expires at {expiry}", file.display());
                if requests.peek().is_none() {
                    text += "; --append adds further changes";
                }
                Report { summary, json, text }
            } else {
                let height = submit(other.as_ref().unwrap_or(session), before, &bundle, output, timeout).await?;
                Report::completed(&bundle, summary, height)
            });
        }
        Ok(reports.into_iter().reduce(|first, second| second.preceded_by(first)))
    }

    fn unchanged_error(&self, what: &str) -> CliError {
        let text = if self.append {
            format!("the file or the {what} already has these settings; the file is unchanged")
        } else {
            format!("the {what} already has these settings; no request was sent")
        };
        CliError::general("unchanged", text)
    }
}

fn unapproved_change(
    before: &FetchedMembership,
    membership: Membership,
    expires_at: TimeMs,
) -> Result<SignedRequest, CliError> {
    let request = ChangeRequest {
        network: before.block.header().network,
        nonce: random::bytes()?,
        expires_at,
        expected_height: before.height(),
        expected_hash: before.block.hash(),
        membership,
    };
    let approvals = Vec::new();
    Ok(SignedRequest { request, approvals })
}

fn write_request(
    file: &Path,
    before: FetchedMembership,
    bundle: RequestBundle,
    comments: &[String],
    replaces: bool,
) -> Result<(), CliError> {
    let mismatch = "the node sent a membership block that does not match the request";
    let request =
        RequestFile::new_bundle(before.block, bundle).ok_or_else(|| CliError::general("protocol", mismatch))?;
    let write = if replaces { RequestFile::replace_bundle } else { RequestFile::create_bundle };
    Ok(write(&request, file, &[&request_file_header(&request), comments].concat())?)
}
