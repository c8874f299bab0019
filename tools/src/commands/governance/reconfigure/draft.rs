//! A change that is being put together, on its own or on top of those in a request file (`--append`).
//!
//! A membership change carries the whole new membership, so any number of edits make one ordinary request. No approval
//! of the earlier request is carried over.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use quipu_client::change_request::{AdminRequest as _, RequestBundle, RequestFile};
use quipu_client::plan::owners_in;
use quipu_crypto::id::TimeMs;
use quipu_genesis::changes::membership_lines;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_ledger::rule_list::RuleList;

use super::goal::{Goal, unapproved};
use super::names::reuse_text;
use super::summary::invalid_approvals;
use super::{Approvers, ChangeArgs, DescribeRequest as _, RequestStatus, await_stable_membership, printable};
use crate::error::CliError;
use crate::output::{Output, atomic_file};
use crate::rpc::membership::FetchedMembership;
use crate::session::{SUBMIT_TIMEOUT, Session};

/// The active membership, and the one that a command edits.
pub(super) struct Draft {
    pub(super) before: FetchedMembership,
    pub(super) after: Membership,
    /// Shown only if there is something to request.
    pub(super) warnings: Vec<String>,
    pub(super) earlier: Option<EarlierRequest>,
}

/// The content of the file that `--append` extends.
pub(super) struct EarlierRequest {
    path: PathBuf,
    pub(super) bundle: RequestBundle,
    /// The membership with the file's changes.
    membership: Membership,
    _lock: Option<File>,
}

/// The upgrade and the governance request in the file of `--append`. The chain has neither yet, so a command asks here
/// before it asks the chain.
pub(crate) struct Drafted {
    /// The level of the upgrade, or the lowest level if there is none.
    pub(crate) level: Level,
    action: Option<GovernanceAction>,
}

impl Drafted {
    /// The policy that the namespace `name` has by the file.
    pub(crate) fn policy(&self, name: &Namespace) -> Option<Policy> {
        match &self.action {
            Some(GovernanceAction::SetPolicy(target, policy)) if target == name => Some(*policy),
            // The policy is in force, or is in the file that is sent before this one.
            Some(GovernanceAction::AllowControls(target)) if target == name => Some(Policy::Assets),
            _ => None,
        }
    }

    /// The rules that the file gives the namespace `name`.
    pub(crate) fn rules(&self, name: &Namespace) -> Option<&RuleList> {
        match &self.action {
            Some(GovernanceAction::SetRules(target, list)) if target == name => Some(list),
            _ => None,
        }
    }

    /// Whether the file allows controls in a namespace, and `goal` asks only for those or for their policy.
    pub(super) fn implies(&self, goal: &Goal) -> bool {
        let (Goal::Controls(name) | Goal::Policy(name, Policy::Assets)) = goal else {
            return false;
        };
        matches!(&self.action, Some(GovernanceAction::AllowControls(target)) if target == name)
    }
}

impl Draft {
    pub(super) async fn start(
        args: &ChangeArgs,
        session: &Session,
        approvers: &Approvers,
        output: Output,
    ) -> Result<Self, CliError> {
        let timeout = session.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let before = await_stable_membership(session, timeout).await?;
        let mut draft = Self { after: before.membership.clone(), before, warnings: Vec::new(), earlier: None };
        let Some(path) = args.sign.as_ref().filter(|_| args.append) else {
            return Ok(draft);
        };
        let lock = atomic_file::lock(path, output);
        if lock.is_none() && !path.is_file() {
            let text = format!("{}: there is no such request file", path.display());
            return Err(CliError::usage(text).hint("write the first change without --append"));
        }
        let file = RequestFile::read_bundle(path)?;
        let change = file.signed.change.as_ref();
        let active = &draft.before;
        let is_unsent = change.is_none_or(|change| change.expected() == (active.height(), active.block.hash()));
        let status = RequestStatus::read(session, &file, timeout).await;
        match status.map_err(|error| error.context(path.display()))? {
            RequestStatus::Open if is_unsent => {}
            RequestStatus::Expired if is_unsent && args.expires_in.is_some() => {}
            RequestStatus::Expired if is_unsent => {
                return Err(append_error(path, "it has expired").hint("renew it with --expires-in"));
            }
            RequestStatus::Overtaken(cause) | RequestStatus::Blocked(cause) => {
                return Err(append_error(path, cause).hint("request its changes again, in a new file"));
            }
            _ => return Err(append_error(path, "it has been sent").hint("start a new file")),
        }
        if let Some(change) = change {
            draft.after.clone_from(&change.request.membership);
        }
        let earlier = draft.earlier.insert(EarlierRequest {
            path: path.clone(),
            bundle: file.signed,
            membership: draft.after.clone(),
            _lock: lock,
        });
        let lost = earlier.check_approvals(approvers, &active.membership, args.discard_approvals)?;
        draft.warnings.extend(lost);
        Ok(draft)
    }

    pub(super) fn drafted(&self) -> Drafted {
        let bundle = self.earlier.as_ref().map(|earlier| &earlier.bundle);
        Drafted { level: bundle.and_then(level).unwrap_or(Level::INITIAL), action: bundle.and_then(action).cloned() }
    }

    /// Adds to the error of an edit that the file's changes count too.
    pub(super) fn explain(&self, error: CliError) -> CliError {
        match &self.earlier {
            Some(earlier) => error.context(format_args!("with the changes in {}", earlier.path.display())),
            None => error,
        }
    }
}

impl EarlierRequest {
    /// Fails unless all `approvers` have signed the file, because their new approvals cover its changes too. Returns a
    /// warning if other approvals are lost.
    fn check_approvals(
        &self,
        approvers: &Approvers,
        before: &Membership,
        may_discard: bool,
    ) -> Result<Option<String>, CliError> {
        let signing = Vec::from_iter(approvers.organisations(before)?.into_iter().map(|(name, _)| name));
        let mut signed = self.bundle.approving_organisations();
        for part in self.bundle.parts() {
            let invalid = Vec::from_iter(invalid_approvals(&part.hash, part.approvals, before));
            signed.retain(|name| !invalid.contains(&printable(name)));
        }
        let only_in = |names: &[&str], others: &[&str]| {
            printable(&Vec::from_iter(names.iter().copied().filter(|name| !others.contains(name))).join(", "))
        };
        let lost = only_in(&signed, &signing);
        let new = only_in(&signing, &signed);
        if !new.is_empty() {
            let cause = format!("its changes lack the approval of {new}, which this command would give unseen");
            return Err(append_error(&self.path, cause)
                .hint("review it with `quipu request show`, and approve it with `quipu request sign` first"));
        }
        if lost.is_empty() {
            return Ok(None);
        }
        if !may_discard {
            return Err(append_error(&self.path, format_args!("that would void the approval of {lost}"))
                .hint("pass --discard-approvals and have them sign again, or send the file first"));
        }
        Ok(Some(format!(
            "{lost} must sign again; a copy of the earlier file keeps its approvals, and can still be sent"
        )))
    }

    /// Adds the file's upgrade and governance request to `new`. Returns false if the file already has all that `new` and
    /// the membership `after` ask for.
    pub(super) fn merge_into(
        &self,
        new: &mut RequestBundle,
        before: &Membership,
        after: &Membership,
        expires_at: TimeMs,
    ) -> Result<bool, CliError> {
        let adds_action = action(new).is_some() && action(new) != action(&self.bundle);
        if adds_action && self.bundle.policy.is_some() {
            return Err(self.no_room_error());
        }
        let adds_level = level(new) > level(&self.bundle);
        if let Some(old) = self.bundle.upgrade.clone().filter(|_| !adds_level) {
            new.upgrade.insert(unapproved(old.request)).request.expires_at = expires_at;
        }
        if let Some(old) = self.bundle.policy.clone() {
            new.policy.insert(unapproved(old.request)).request.expires_at = expires_at;
        }
        if new.parts().next().is_none() && after == before {
            return Err(append_error(&self.path, "this cancels all of its changes").hint("delete the file instead"));
        }
        self.check_edit(action(new), before, after)?;
        Ok(adds_action || adds_level || *after != self.membership)
    }

    /// Describes what `new`, which leads to the membership `after`, changes beyond the file.
    pub(super) fn added_lines(&self, new: &RequestBundle, after: &Membership) -> Vec<String> {
        let mut added = RequestBundle::default();
        added.upgrade = new.upgrade.clone().filter(|_| level(new) != level(&self.bundle));
        added.policy = new.policy.clone().filter(|_| action(new) != action(&self.bundle));
        let mut lines = added.changes(after);
        lines.extend(membership_lines(&self.membership, after));
        let reused = new.reused_names.iter().filter(|owner| !self.bundle.reused_names.contains(owner));
        lines.extend(reused.map(reuse_text));
        lines
    }

    /// Refuses edits that together would not do what they do one after the other. `merged` is the governance request of
    /// the extended file.
    fn check_edit(
        &self,
        merged: Option<&GovernanceAction>,
        before: &Membership,
        after: &Membership,
    ) -> Result<(), CliError> {
        let [old, drafted, new] = [before, &self.membership, after].map(|it| BTreeSet::from_iter(owners_in(it)));
        let problem = if let Some(node) = after.voters().find(|node| node.slot >= before.next_slot) {
            format!("node '{}' must join and catch up before it can vote", node.name)
        } else if let Some(owner) = old.difference(&drafted).find(|owner| new.contains(owner)) {
            format!("it removes '{}', and adding that name again would look like a new key", owner.name())
        } else if let Some(
            GovernanceAction::SetPolicy(name, _)
            | GovernanceAction::SetRules(name, _)
            | GovernanceAction::AllowControls(name),
        ) = action(&self.bundle)
            && self.membership.rights(name).is_some()
            && after.rights(name).is_none()
        {
            format!("its policy or rules for '{name}' would outlast the namespace")
        } else if let Some(GovernanceAction::SetPolicy(name, policy)) = merged
            && let Some(companion) = policy.companion(name)
            && after.rights(&companion).is_some()
        {
            let text = format!("namespace '{companion}' holds the records of the policy of '{name}'");
            return Err(append_error(&self.path, text).hint("choose another name"));
        } else {
            return Ok(());
        };
        Err(append_error(&self.path, printable(&problem)))
    }

    pub(super) fn no_room_error(&self) -> CliError {
        append_error(
            &self.path,
            "a file has room for only one request for a policy, controls, rules, delegations, a link or shards",
        )
    }
}

fn level(bundle: &RequestBundle) -> Option<Level> {
    bundle.upgrade.as_ref().map(|it| it.request.level)
}

fn action(bundle: &RequestBundle) -> Option<&GovernanceAction> {
    bundle.policy.as_ref().map(|it| &it.request.action)
}

fn append_error(path: &Path, cause: impl Display) -> CliError {
    CliError::general("cannot_append", format!("cannot add to {}: {cause}", path.display()))
        .hint("the file is unchanged; send it first, and then request this change")
}
