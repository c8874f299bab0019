//! The difference between two memberships as text, which an administrator reads before signing.
//!
//! An empty difference means that the memberships are equal. A changed value is shown with its old value. Added nodes,
//! members and organisations are shown with their keys, because a name proves nothing. Names are escaped, so that they
//! cannot move the cursor or start a line.

use std::collections::BTreeMap;

use quipu_ledger::membership::{Member, Membership, NamespaceRights, Node, Organisation, Parameters};

use crate::text::{printable, write_grants, write_lifetime, write_node_role};

/// One line for each difference between two memberships.
#[must_use]
pub fn membership_lines(before: &Membership, after: &Membership) -> Vec<String> {
    let mut lines = Vec::new();
    compare(&mut lines, "node", &before.nodes, &after.nodes, |node| node.slot, describe_node, changed_node);
    compare(
        &mut lines,
        "organisation",
        &before.organisations,
        &after.organisations,
        |organisation: &Organisation| organisation.name.clone(),
        |Organisation { name, key }| format!("{name} with the administrator's key {key}"),
        |Organisation { name, key: old }, Organisation { key: new, .. }| {
            vec![format!("the administrator's key of organisation {name} becomes {new}, was {old}")]
        },
    );
    compare(
        &mut lines,
        "member",
        &before.members,
        &after.members,
        |member: &Member| member.name.clone(),
        describe_member,
        changed_member,
    );
    compare(
        &mut lines,
        "namespace",
        &before.namespaces,
        &after.namespaces,
        |rights: &NamespaceRights| rights.name.clone(),
        |rights| format!("{} for {}", rights.name, write_grants(&rights.writers)),
        |old, new| {
            let name = &new.name;
            let old = write_grants(&old.writers);
            let new = write_grants(&new.writers);
            vec![format!("the writers of namespace {name} become {new}; were {old}")]
        },
    );
    lines.extend(other_lines(before, after));
    lines.iter().map(|line| printable(line)).collect()
}

/// The lines for everything but nodes, organisations, members and namespaces. They contain no names and no keys.
pub(super) fn other_lines(before: &Membership, after: &Membership) -> Vec<String> {
    let mut lines = Vec::from_iter(changed_parameters(before.parameters, after.parameters));
    // Slots are never reused, so a request that skips them all would permanently prevent new nodes from joining.
    if after.next_slot != before.next_slot.max(Membership::slot_after(&after.nodes)) {
        lines.push(format!("the slot of the next new node becomes {}, was {}", after.next_slot, before.next_slot));
    }
    lines
}

/// One line for each entry and parameter of a network's first membership.
pub(super) fn founding_lines(first: &Membership) -> Vec<String> {
    let empty = Membership {
        nodes: Vec::new(),
        outgoing: Vec::new(),
        organisations: Vec::new(),
        members: Vec::new(),
        namespaces: Vec::new(),
        ..*first
    };
    let mut lines = membership_lines(&empty, first);
    lines.extend(parameter_values(first.parameters).map(|(name, value)| format!("sets parameter {name} to {value}")));
    lines
}

fn parameter_values(parameters: Parameters) -> [(&'static str, String); 4] {
    // Destructured, so that a new parameter cannot be left out.
    let Parameters { max_lifetime_ms, certificates, approvals, state_proofs } = parameters;
    [
        ("max_lifetime", write_lifetime(max_lifetime_ms)),
        ("certificates", certificates.to_string()),
        ("approvals", approvals.to_string()),
        ("state_proofs", state_proofs.to_string()),
    ]
}

fn changed_parameters(old: Parameters, new: Parameters) -> impl Iterator<Item = String> {
    let pairs = parameter_values(old).into_iter().zip(parameter_values(new));
    let changed = pairs.filter(|(old, new)| old != new);
    changed.map(|((name, old), (_, new))| format!("parameter {name} becomes {new}, was {old}"))
}

/// How an entry differs between two lists.
#[derive(Clone, Copy)]
pub(super) enum Difference<T> {
    Added(T),
    /// The old entry and the new one.
    Changed(T, T),
    Removed(T),
}

/// The entries that differ between two lists, in which `key` identifies them. The removed ones come last.
pub(super) fn differences<'a, T: PartialEq, K: Ord>(
    before: &'a [T],
    after: &'a [T],
    key: impl Fn(&T) -> K,
) -> impl Iterator<Item = Difference<&'a T>> {
    let mut old: BTreeMap<K, &T> = before.iter().map(|entry| (key(entry), entry)).collect();
    let mut found = Vec::new();
    for entry in after {
        match old.remove(&key(entry)) {
            None => found.push(Difference::Added(entry)),
            Some(previous) if previous != entry => found.push(Difference::Changed(previous, entry)),
            Some(_) => {}
        }
    }
    found.extend(old.into_values().map(Difference::Removed));
    found.into_iter()
}

/// Appends a line for each added, changed or removed entry.
fn compare<T: PartialEq, K: Ord>(
    lines: &mut Vec<String>,
    kind: &str,
    before: &[T],
    after: &[T],
    key: impl Fn(&T) -> K,
    describe: impl Fn(&T) -> String,
    changed: impl Fn(&T, &T) -> Vec<String>,
) {
    for difference in differences(before, after, key) {
        match difference {
            Difference::Added(new) => lines.push(format!("adds {kind} {}", describe(new))),
            Difference::Changed(old, new) => lines.extend(changed(old, new)),
            Difference::Removed(old) => lines.push(format!("removes {kind} {}", describe(old))),
        }
    }
}

fn describe_node(node: &Node) -> String {
    let role = write_node_role(node.role);
    let slot = node.slot;
    let address = &node.address;
    let key = node.key;
    format!("{} of {}, {role} in slot {slot}, at {address}, key {key}", node.name, node.organisation)
}

fn changed_node(old: &Node, new: &Node) -> Vec<String> {
    let name = &old.name;
    let mut lines = Vec::new();
    if old.role != new.role {
        lines.push(format!("node {name} becomes a {}", write_node_role(new.role)));
    }
    if old.key != new.key {
        lines.push(format!("the key of node {name} becomes {}, was {}", new.key, old.key));
    }
    if old.address != new.address {
        lines.push(format!("the address of node {name} becomes {}, was {}", new.address, old.address));
    }
    let rest = |node: &Node| (node.name.clone(), node.organisation.clone(), node.incarnation);
    if rest(old) != rest(new) {
        lines.push(format!(
            "node {name} becomes {}, incarnation {}; was {}, incarnation {}",
            describe_node(new),
            new.incarnation,
            describe_node(old),
            old.incarnation
        ));
    }
    lines
}

fn describe_member(member: &Member) -> String {
    let name = &member.name;
    let organisation = &member.organisation;
    let key = member.key;
    format!("{name} of {organisation}, roles {}, key {key}", roles_text(member))
}

fn changed_member(old: &Member, new: &Member) -> Vec<String> {
    let name = &old.name;
    vec![if (old.key, &old.organisation) == (new.key, &new.organisation) {
        let [old, new] = [old, new].map(roles_text);
        format!("the roles of member {name} become {new}; were {old}")
    } else {
        let [old, new] = [old, new].map(describe_member);
        format!("member {name} becomes {new}; was {old}")
    }]
}

fn roles_text(member: &Member) -> String {
    if member.roles.is_empty() {
        return "none".to_owned();
    }
    let meaning = if member.is_hosted() { " (cannot read the chain)" } else { "" };
    member.roles.join(",") + meaning
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::{Incarnation, Slot, TimeMs};
    use quipu_crypto::key::{PublicKey, SecretKey};

    use super::*;
    use crate::changes::summary;
    use crate::{NodeFile, ceremony, development};

    fn key(number: u8) -> PublicKey {
        SecretKey::from_seed([number; 32]).public()
    }

    /// The organisation `development` (key 2) with `node1` (key 1) and the member `client` (key 3). The member has the
    /// role `writer`, which may write to `default`.
    fn membership() -> Membership {
        let node = NodeFile {
            name: "node1".to_owned(),
            key: key(1),
            incarnation: Incarnation([1; 16]),
            address: "127.0.0.1:7001".to_owned(),
        };
        let document =
            development::genesis("test", TimeMs(1), &[node], &SecretKey::from_seed([2; 32]), key(3)).unwrap();
        ceremony::require_complete(&document).unwrap().membership().clone()
    }

    /// The lines for an edit of the fixture, with each key replaced by its number.
    fn lines(edit: impl FnOnce(&mut Membership)) -> String {
        let mut after = membership();
        edit(&mut after);
        let text = membership_lines(&membership(), &after).join("\n");
        (1..=9).fold(text, |text, number| text.replace(&key(number).to_string(), &format!("K{number}")))
    }

    /// The requester chooses the names, so a name must not be able to hide a line or replace a key.
    #[test]
    fn a_newcomer_is_named_with_its_key_on_one_line() {
        let text = lines(|after| {
            let mut comes = after.nodes[0].clone();
            comes.slot = after.next_slot;
            comes.name = "bank\u{1b}[2K\nadds nobody\u{202e}".to_owned();
            comes.key = key(9);
            after.next_slot = comes.slot.next();
            after.nodes.push(comes);
        });
        assert_eq!(text.lines().count(), 1);
        assert!(text.ends_with("key K9"), "{text}");
        assert!(text.contains("bank\\u{1b}[2K\\nadds nobody\\u{202e}"), "{text}");
    }

    #[test]
    fn a_summary_names_one_difference_and_counts_the_others() {
        let summarise = |edit: fn(&mut Membership)| {
            let mut after = membership();
            edit(&mut after);
            summary::of_membership(&membership(), &after)
        };
        assert_eq!(summarise(|it| it.members[0].key = key(9)), "client of development has a new key");
        assert_eq!(summarise(|it| it.members[0].roles.clear()), "client of development has different roles");
        assert_eq!(summarise(|it| it.nodes[0].key = key(9)), "node node1 of development has a new key");
        assert_eq!(summarise(|it| it.parameters.approvals = 2), "parameter approvals becomes 2, was 1");
        let several = summarise(|it| {
            it.nodes[0].key = key(7);
            it.organisations[0].key = key(8);
            it.next_slot = Slot(u32::MAX);
        });
        assert_eq!(several, "the administrator of development has a new key, and 2 more changes");
        assert_eq!(
            summarise(|it| it.members[0].name = format!("\n{}", "w".repeat(5000))),
            format!("\\n{}… of development becomes a member, and 1 more change", "w".repeat(63))
        );
    }

    #[test]
    fn every_changed_value_is_shown_with_the_old_one() {
        let text = lines(|after| {
            after.nodes[0].key = key(7);
            after.nodes[0].address = "127.0.0.1:7002".to_owned();
            after.organisations[0].key = key(8);
            after.members[0].key = key(9);
            after.namespaces[0].writers.clear();
            after.parameters =
                Parameters { max_lifetime_ms: 30_000, certificates: false, approvals: 2, state_proofs: false };
            after.next_slot = Slot(u32::MAX);
        });
        let expected = [
            "the key of node node1 becomes K7, was K1",
            "the address of node node1 becomes 127.0.0.1:7002, was 127.0.0.1:7001",
            "the administrator's key of organisation development becomes K8, was K2",
            "member client becomes client of development, roles writer, key K9; \
             was client of development, roles writer, key K3",
            "the writers of namespace default become nobody; were role:writer",
            "parameter max_lifetime becomes 30s, was 10min",
            "parameter certificates becomes false, was true",
            "parameter approvals becomes 2, was 1",
            "parameter state_proofs becomes false, was true",
            "the slot of the next new node becomes 4294967295, was 2",
        ];
        assert_eq!(Vec::from_iter(text.lines()), expected);
        assert_eq!(
            lines(|after| after.members[0].roles.clear()),
            "the roles of member client become none; were writer"
        );
    }
}
