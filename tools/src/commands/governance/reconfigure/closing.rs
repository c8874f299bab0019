//! A policy for an empty namespace that has writers.
//!
//! The ledger gives a policy only to a namespace without keys and writers. So one request closes the namespace and sets
//! the policy, and a second one restores the writers. The second names the block of the first by its hash, so it cannot
//! be signed in advance.

use quipu_client::change_request::RequestBundle;
use quipu_genesis::text::write_grants;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::membership::{Grant, Membership};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Detail;

use super::{Approvers, ChangeArgs, Draft, Goal, Report, printable};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::with_fields;
use crate::session::Session;

pub(super) fn has_writers(membership: &Membership, name: &Namespace) -> bool {
    membership.rights(name).is_some_and(|rights| !rights.writers.is_empty())
}

/// The namespace that `bundle` gives a policy.
fn target(bundle: &RequestBundle) -> Option<&Namespace> {
    match &bundle.policy.as_ref()?.request.action {
        GovernanceAction::SetPolicy(name, _) => Some(name),
        _ => None,
    }
}

/// Whether `bundle` gives a namespace a policy, and its membership change leaves that namespace without writers.
pub(super) fn closes(bundle: &RequestBundle) -> bool {
    let pair = target(bundle).zip(bundle.change.as_ref());
    pair.is_some_and(|(name, change)| !has_writers(&change.request.membership, name))
}

/// The namespace whose writers must go before the policy of `bundle` is sent.
pub(super) fn to_close<'b>(bundle: &'b RequestBundle, before: &Membership) -> Option<&'b Namespace> {
    target(bundle).filter(|name| has_writers(before, name))
}

/// Fails if a namespace must be closed, and the policy would be refused even after the membership change.
pub(super) fn check(bundle: &RequestBundle, before: &Membership) -> Result<(), CliError> {
    let Some(name) = to_close(bundle, before) else {
        return Ok(());
    };
    let after = bundle.change.as_ref().map_or(before, |it| &it.request.membership);
    let refusal = if has_writers(after, name) {
        let text = format!("namespace '{name}' must have no writers until it has its policy");
        CliError::refused(Detail::NamespaceInUse, text)
    } else if (&before.organisations, before.parameters.approvals) != (&after.organisations, after.parameters.approvals)
    {
        let text = format!("the request that closes '{name}' for its policy cannot also change who approves");
        CliError::refused(Detail::NotApproved, text)
    } else {
        return Ok(());
    };
    Err(refusal.hint("request the policy on its own, with `quipu namespace set-policy`"))
}

/// The warning for a request file that closes a namespace.
pub(crate) fn closing_warning(bundle: &RequestBundle, before: &Membership) -> Option<String> {
    let rights = before.rights(to_close(bundle, before)?)?;
    let name = &rights.name;
    let command = reopen_command(&rights.name, &rights.writers);
    Some(format!("this closes '{name}' until a second request gives it writers, such as `{command}`"))
}

/// The command that lets `writers` write again.
fn reopen_command(name: &Namespace, writers: &[Grant]) -> String {
    let writers = printable(&write_grants(writers).replace(", ", ","));
    format!("quipu namespace set-writers {name} --writers {writers}")
}

/// Returns the former writers.
fn replace_writers(membership: &mut Membership, name: &Namespace, writers: Vec<Grant>) -> Vec<Grant> {
    let listed = membership.namespaces.iter_mut().find(|listed| listed.name == *name);
    listed.map_or_else(Vec::new, |listed| std::mem::replace(&mut listed.writers, writers))
}

impl ChangeArgs {
    /// Like [`Self::request_edited`], with `name` closed until `goal` is reached.
    pub(super) async fn request_closed(
        &self,
        output: Output,
        goal: &Goal,
        name: &Namespace,
        session: &Session,
        approvers: &Approvers,
        mut draft: Draft,
    ) -> Result<Option<Report>, CliError> {
        let original = draft.before.membership.rights(name).map(|it| it.writers.clone()).unwrap_or_default();
        let wanted = replace_writers(&mut draft.after, name, Vec::new());
        let command = reopen_command(name, &wanted);
        let stuck = |error: CliError| {
            error.hint(format!(
                "'{name}' may be left without writers; repeat this command with --writers, or run `{command}`"
            ))
        };
        let reopen = async |writers| {
            let mut draft = Draft::start(self, session, approvers, output).await?;
            // Another change may have set the writers meanwhile.
            if !replace_writers(&mut draft.after, name, writers).is_empty() {
                return Ok(None);
            }
            Box::pin(self.request_edited(output, None, session, approvers, draft)).await
        };
        match Box::pin(self.request_edited(output, Some(goal), session, approvers, draft)).await {
            Ok(Some(mut written)) if self.sign.is_some() && !wanted.is_empty() => {
                written.text += &format!("\nonce it is sent, request `{command}`");
                written.json = with_fields(written.json, [("next", command.into())]);
                Ok(Some(written))
            }
            Ok(Some(first)) if self.sign.is_none() => Ok(Some(match reopen(wanted).await.map_err(stuck)? {
                Some(second) => second.preceded_by(first),
                None => first,
            })),
            // After an `overtaken`, it was not this command that closed the namespace.
            Err(error) if self.sign.is_none() && error.code != "overtaken" => {
                if error.exit == ExitKind::Unavailable {
                    return Err(stuck(error));
                }
                Err(match reopen(original).await {
                    Ok(None) => error,
                    Ok(Some(_)) => error.hint(format!("'{name}' has its writers again, and no policy")),
                    Err(_) => stuck(error),
                })
            }
            result => result,
        }
    }
}
