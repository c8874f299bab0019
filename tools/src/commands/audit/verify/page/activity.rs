//! What happened on a chain: its organisations, founding members, refusals and changes of governance.
//!
//! This is collected from the verifier's own pass over the blocks. Everything is counted, but only the latest refusals
//! and changes are kept.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::Saturating;

use quipu_crypto::id::{Height, TimeMs, TransactionId};
use quipu_genesis::Genesis;
use quipu_genesis::changes::{self, Change, ChangeKind};
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::verify::{Level, ObservedBlock, VerifyReport};

use super::html::{self, Html, MAX_ITEMS};
use super::scope::{is_replayed, sentence};
use super::senders::Senders;
use crate::commands::audit::verify::AuditedLedger;

const MAX_REFUSALS: usize = 20;
const MAX_CHANGES: usize = 1_000;
/// The limit on the text of all listed changes.
const MAX_CHANGE_BYTES: usize = 1024 * 1024;

type Count = Saturating<u64>;

/// The summary of the blocks so far.
pub(crate) struct Activity {
    membership: Membership,
    senders: Senders,
    /// The last two membership blocks, which are all that the description of a change needs.
    membership_blocks: [Block; 2],
    /// The number of transactions from each organisation, including former ones.
    sent: BTreeMap<String, Count>,
    applied: Count,
    /// The explanation and the number of refusals, by the code of their cause.
    refused: BTreeMap<&'static str, (String, Count)>,
    refusals: VecDeque<Refusal>,
    /// Each change with the number of lines that were cut from it.
    changes: VecDeque<(Change, usize)>,
    omitted_changes: Count,
    omitted_edits: Count,
}

struct Refusal {
    id: TransactionId,
    height: Height,
    time: TimeMs,
    sender: String,
    namespaces: BTreeSet<Namespace>,
    /// The code of the cause, and the name of the rule if one refused.
    cause: String,
}

impl Activity {
    pub(crate) fn new(genesis: &Genesis) -> Self {
        Self {
            membership: genesis.membership().clone(),
            senders: Senders::default(),
            membership_blocks: [genesis.block(), genesis.block()],
            sent: BTreeMap::new(),
            applied: Count::default(),
            refused: BTreeMap::new(),
            refusals: VecDeque::new(),
            changes: VecDeque::new(),
            omitted_changes: Count::default(),
            omitted_edits: Count::default(),
        }
    }

    pub(crate) fn add(&mut self, observed: ObservedBlock<'_>) {
        let earlier = |height| self.membership_blocks.iter().find(|block| block.header().height == height).cloned();
        let changes = changes::of_block(observed.block, observed.outcomes, earlier);
        for change in changes.expect("a valid block refers only to the last two membership blocks") {
            self.add_change(change);
        }
        if let Some(membership) = observed.block.membership() {
            self.membership = membership.clone();
            self.membership_blocks = [self.membership_blocks[1].clone(), observed.block.clone()];
        }
        self.add_transactions(observed);
        // An edit takes effect from the next block.
        self.senders.add_edits(observed, &self.membership);
    }

    fn add_change(&mut self, mut change: Change) {
        if change.kind == ChangeKind::Final {
            self.changes.retain(|(joint, _)| joint.request != change.request);
        }
        let cut = change.lines.len().saturating_sub(MAX_ITEMS);
        change.lines.truncate(MAX_ITEMS);
        let bytes = |changes: &VecDeque<(Change, usize)>| -> usize {
            changes.iter().flat_map(|(change, _)| &change.lines).map(String::len).sum()
        };
        while self.changes.len() >= MAX_CHANGES || bytes(&self.changes) > MAX_CHANGE_BYTES {
            // Only an edit has no request. Edits go first, or one organisation could push all else off the page.
            if let Some(edit) = self.changes.iter().position(|(change, _)| change.request.is_none()) {
                self.changes.remove(edit);
                self.omitted_edits += 1;
            } else {
                self.changes.pop_front();
                self.omitted_changes += 1;
            }
        }
        self.changes.push_back((change, cut));
    }

    fn add_transactions(&mut self, observed: ObservedBlock<'_>) {
        let header = observed.block.header();
        let mut outcomes = observed.outcomes.iter();
        let mut details = observed.details.iter().peekable();
        let mut rules = observed.rules.iter().peekable();
        for (position, transaction) in (0..).zip(observed.block.transactions()) {
            let key = transaction.body().sender;
            let sender = self.senders.name(transaction.body(), &self.membership);
            if let Some((_, organisation)) = sender {
                *self.sent.entry(organisation.to_owned()).or_default() += 1;
            }
            let detail = details.next_if(|(at, _)| *at == position).map(|(_, detail)| *detail);
            let rule = rules.next_if(|(at, _)| *at == position).and_then(|(_, text)| text.rule.as_ref());
            match outcomes.next() {
                None => {}
                Some(Outcome::Applied) => self.applied += 1,
                Some(Outcome::Failed(reason)) => {
                    let code = detail.map_or(reason.code(), Detail::code);
                    let first = || (explain(*reason, detail), Count::default());
                    self.refused.entry(code).or_insert_with(first).1 += 1;
                    self.refusals.truncate(MAX_REFUSALS - 1);
                    self.refusals.push_front(Refusal {
                        id: transaction.id(),
                        height: header.height,
                        time: header.time,
                        sender: sender.map_or_else(
                            || key.to_string(),
                            |(name, organisation)| format!("{name} of {organisation}"),
                        ),
                        namespaces: transaction.body().operations.iter().map(Operation::namespace).cloned().collect(),
                        cause: rule.map_or_else(|| code.to_owned(), |name| format!("{code}, rule {name}")),
                    });
                }
            }
        }
    }

    /// Writes the period, the totals, the organisations and the founding members.
    pub(super) fn write_overview(&self, page: &mut Html, ledger: &AuditedLedger) {
        let report = &ledger.audit.report;
        let founded = ledger.genesis.time();
        let [from, to] = [founded, ledger.audit.time.unwrap_or(founded)].map(html::time);
        page.facts([
            ("Period", format!("{from} to {to}, by the clocks of the nodes")),
            ("Blocks", format!("0 to {}", report.height)),
            ("Hash of the last block", report.tip.to_string()),
            ("Transactions", self.totals(report)),
        ]);
        self.write_organisations(page, report);
        write_founders(page, ledger.genesis.membership());
    }

    fn totals(&self, report: &VerifyReport) -> String {
        if report.level == Level::Headers {
            return "not read".to_owned();
        }
        let all = report.transactions;
        let applied = self.applied;
        let refused = self.refused.values().map(|(_, count)| count.0).sum();
        let place = if report.partial { " in the blocks that this copy has" } else { "" };
        match all.saturating_sub(applied.0).saturating_sub(refused) {
            0 => format!("{all}{place}: {applied} applied, {refused} refused"),
            unknown if unknown == all => format!("{all}{place}, with unknown outcomes"),
            unknown => format!("{all}{place}: {applied} applied, {refused} refused, {unknown} unknown"),
        }
    }

    fn write_organisations(&self, page: &mut Html, report: &VerifyReport) {
        let Membership { organisations, parameters, .. } = &self.membership;
        let members = self.senders.in_force(&self.membership);
        page.element("h3", "Organisations");
        let needed = parameters.approvals;
        let all = organisations.len();
        page.element("p", &format!("At the end of the period, a change needs the approval of {needed} of {all}."));
        let current = organisations.iter().map(|organisation| (&organisation.name, ""));
        let is_former = |name: &&String| organisations.binary_search_by(|it| it.name.cmp(name)).is_err();
        let former = self.sent.keys().filter(is_former).map(|name| (name, " (has left)"));
        let rows = current.chain(former).map(|(name, remark)| {
            let voters = self.membership.voters().filter(|node| node.organisation == *name).count();
            let members = members.iter().filter(|member| member.organisation == *name).count();
            let sent = match report.level {
                Level::Headers => "not read".to_owned(),
                Level::Bodies | Level::Replay => self.sent.get(name).copied().unwrap_or_default().to_string(),
            };
            [format!("{name}{remark}"), voters.to_string(), members.to_string(), sent]
        });
        page.table(["Organisation", "Voting nodes", "Members", "Transactions"], rows);
    }

    pub(super) fn write_refusals(&self, page: &mut Html, report: &VerifyReport) {
        page.element("h3", "Refusals");
        if report.level != Level::Replay {
            return page.element("p", "Unknown, because no transaction was executed.");
        }
        let meaning = "A refused transaction stays in the chain but has no effect, and is no fault of the ledger. \
                       What a node or a client turned away before it reached a block is not counted.";
        page.element("p", meaning);
        if report.partial {
            page.element("aside", "This covers only the blocks that the copy has, with the outcomes that it stores.");
        } else if report.resumed > Height::ZERO {
            let text =
                format!("Causes are less precise up to block {}, which an earlier run executed.", report.resumed);
            page.element("aside", &text);
        }
        if self.refused.is_empty() {
            return page.element("p", "None were found.");
        }
        let causes = self.refused.iter();
        let rows = causes.map(|(code, (text, count))| [count.to_string(), text.clone(), (*code).to_owned()]);
        page.table(["Refusals", "Cause", "Code of the cause"], rows);
        page.element("h4", &format!("The latest refusals (at most {MAX_REFUSALS})"));
        let rows = self.refusals.iter().map(|refusal| {
            [
                format!("{}, block {}", html::time(refusal.time), refusal.height),
                refusal.sender.clone(),
                Vec::from_iter(refusal.namespaces.iter().map(Namespace::as_str)).join(", "),
                refusal.cause.clone(),
                refusal.id.to_string(),
            ]
        });
        page.table(["Time", "Sender", "Namespaces", "Code of the cause", "Transaction"], rows);
        page.element(
            "p",
            "The changes below include each rule's message. The explorer and quipu tx show explain a transaction.",
        );
    }

    pub(super) fn write_changes(&self, page: &mut Html, report: &VerifyReport) {
        page.element("h3", "Changes of governance");
        page.element(
            "p",
            "The membership lists the organisations, their nodes and members, and who may write to each namespace.",
        );
        if !is_replayed(report) {
            let text = "Changes of membership are complete. Upgrades, policies, rules, delegations, edits of members \
                        and links are missing if their transactions or outcomes were not read.";
            page.element("aside", text);
        }
        for (omitted, kind) in [(self.omitted_changes, "changes"), (self.omitted_edits, "edits of members")] {
            if omitted.0 > 0 {
                let text = format!("This page leaves out the first {omitted} {kind}. The explorer lists all.");
                page.element("aside", &text);
            }
        }
        if self.changes.is_empty() {
            page.element("p", "None were found.");
        }
        for (change, cut) in &self.changes {
            let remark = match change.kind {
                ChangeKind::Joint => " (not completed in this chain)",
                _ if change.height > report.committed => " (not known to be final)",
                _ => "",
            };
            let time = html::time(change.time);
            page.element("h4", &format!("{}{remark}", change.summary));
            page.element("small", &format!("{time}, block {}", change.height));
            page.list(&change.lines);
            page.omitted(*cut);
            let approvers = Vec::from_iter(change.approvers.iter().map(|it| it.organisation.as_str()));
            page.element("div", &approval_text(change.kind, &approvers.join(", ")));
        }
    }
}

/// Who authorised a change, in the explorer's words.
fn approval_text(kind: ChangeKind, organisations: &str) -> String {
    if kind == ChangeKind::MemberEdit {
        format!("Decided by {organisations} alone.")
    } else {
        format!("Approved by {organisations}.")
    }
}

#[allow(deprecated, reason = "no edit precedes the genesis")]
fn write_founders(page: &mut Html, first: &Membership) {
    page.element("h3", "Founding members");
    let founders = Vec::from_iter(first.organisations.iter().map(|it| it.name.as_str())).join(", ");
    page.element("p", &format!("The network was founded by {founders}."));
    if first.members.is_empty() {
        return page.element("p", "The genesis lists no members.");
    }
    page.element("p", "The genesis lists these members. The changes of governance say what became of them.");
    let mut members = Vec::from_iter(&first.members);
    members.sort_by(|a, b| (&a.organisation, &a.name).cmp(&(&b.organisation, &b.name)));
    let rows = members.into_iter().map(|member| {
        let roles = if member.roles.is_empty() { "none".to_owned() } else { member.roles.join(", ") };
        [member.name.clone(), member.organisation.clone(), roles, member.key.to_string()]
    });
    page.table(["Member", "Organisation", "Roles", "Key"], rows);
}

/// Explains a cause in general. A refusal by a policy or a rule has one of two broad reasons, and may lack its detail.
fn explain(reason: Reason, detail: Option<Detail>) -> String {
    match (detail, reason) {
        (Some(detail), _) => sentence(&detail.to_string()),
        (None, Reason::NotPermitted { .. }) => "The sender was not permitted to make this change.".to_owned(),
        (None, Reason::RequirementFailed { .. }) => "A required condition did not hold.".to_owned(),
        (None, _) => sentence(&reason.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_is_decided_alone_and_a_request_is_approved() {
        assert_eq!(approval_text(ChangeKind::MemberEdit, "dmv"), "Decided by dmv alone.");
        assert_eq!(approval_text(ChangeKind::Request, "dmv, bank"), "Approved by dmv, bank.");
    }
}
