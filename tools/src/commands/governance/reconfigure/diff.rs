//! The difference between two memberships as text, which an administrator reads before signing.
//!
//! An empty difference means that the memberships are equal. A changed value is shown with its old value. Added nodes,
//! members and organisations are shown with their keys, because a name proves nothing. Names are escaped, so that they
//! cannot move the cursor or start a line.

use std::collections::BTreeMap;
use std::fmt::Debug;

use quipu_genesis::text::{write_grant, write_lifetime, write_node_role};
use quipu_ledger::membership::{Grant, Member, Membership, NamespaceRights, Node, Organisation, Parameters};

/// Returns one line per difference.
pub(crate) fn diff_memberships(before: &Membership, after: &Membership) -> Vec<String> {
    let mut lines = Vec::new();
    compare(
        &mut lines,
        "node",
        (&before.nodes, &after.nodes),
        |node| node.slot,
        describe_node,
        changed_node,
    );
    compare(
        &mut lines,
        "organisation",
        (&before.organisations, &after.organisations),
        |organisation: &Organisation| organisation.name.clone(),
        |Organisation { name, key }| format!("{name} with the administrator's key {key}"),
        |Organisation { name, key: old }, Organisation { key: new, .. }| {
            vec![format!(
                "the administrator's key of organisation {name} becomes {new}, was {old}"
            )]
        },
    );
    compare(
        &mut lines,
        "member",
        (&before.members, &after.members),
        |member: &Member| member.name.clone(),
        describe_member,
        changed_member,
    );
    compare(
        &mut lines,
        "namespace",
        (&before.namespaces, &after.namespaces),
        |rights: &NamespaceRights| rights.name.clone(),
        |rights| format!("{} for {}", rights.name, writers_text(&rights.writers)),
        |old, new| {
            let (name, old, new) = (&new.name, writers_text(&old.writers), writers_text(&new.writers));
            vec![format!("the writers of namespace {name} become {new}; were {old}")]
        },
    );
    lines.extend(changed_parameters(before.parameters, after.parameters));
    // Slots are never reused, so a request that skips them all would permanently prevent new nodes from joining.
    if after.next_slot != before.next_slot.max(Membership::slot_after(&after.nodes)) {
        lines.push(format!(
            "the slot of the next new node becomes {}, was {}",
            after.next_slot, before.next_slot
        ));
    }
    lines.iter().map(|line| printable(line)).collect()
}

fn changed_parameters(old: Parameters, new: Parameters) -> impl Iterator<Item = String> {
    // Destructured, so that a new parameter cannot be left out.
    let values = |Parameters {
                      max_lifetime_ms,
                      certificates,
                      approvals,
                      state_proofs,
                  }| {
        [
            ("max_lifetime", write_lifetime(max_lifetime_ms)),
            ("certificates", certificates.to_string()),
            ("approvals", approvals.to_string()),
            ("state_proofs", state_proofs.to_string()),
        ]
    };
    let pairs = values(old).into_iter().zip(values(new)).filter(|(old, new)| old != new);
    pairs.map(|((name, old), (_, new))| format!("parameter {name} becomes {new}, was {old}"))
}

/// Escapes control characters. The requester chooses the names in a request, so they are untrusted.
pub(crate) fn printable(line: &str) -> String {
    let mut escaped = String::new();
    for character in line.chars() {
        match character {
            '\'' | '"' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}

/// Appends a line for each added, changed or removed entry.
fn compare<T: PartialEq, K: Ord + Debug>(
    lines: &mut Vec<String>,
    kind: &str,
    (before, after): (&[T], &[T]),
    key: impl Fn(&T) -> K,
    describe: impl Fn(&T) -> String,
    changed: impl Fn(&T, &T) -> Vec<String>,
) {
    let mut old: BTreeMap<K, &T> = before.iter().map(|entry| (key(entry), entry)).collect();
    for entry in after {
        match old.remove(&key(entry)) {
            None => lines.push(format!("adds {kind} {}", describe(entry))),
            Some(previous) if previous != entry => lines.extend(changed(previous, entry)),
            Some(_) => {}
        }
    }
    lines.extend(old.values().map(|entry| format!("removes {kind} {}", describe(entry))));
}

fn describe_node(node: &Node) -> String {
    let (role, slot, address, key) = (write_node_role(node.role), node.slot, &node.address, node.key);
    format!(
        "{} of {}, {role} in slot {slot}, at {address}, key {key}",
        node.name, node.organisation
    )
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
        lines.push(format!(
            "the address of node {name} becomes {}, was {}",
            new.address, old.address
        ));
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
    let (name, organisation, key) = (&member.name, &member.organisation, member.key);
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
    member.roles.join(",")
}

/// Grants in the form that `--writers` accepts.
pub(crate) fn writers_text(grants: &[Grant]) -> String {
    if grants.is_empty() {
        return "nobody".to_owned();
    }
    Vec::from_iter(grants.iter().map(write_grant)).join(", ")
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Slot;

    use super::super::fixture::{key, membership};
    use super::*;

    /// The lines for an edit of the fixture, with each key replaced by its number.
    fn lines(edit: impl FnOnce(&mut Membership)) -> String {
        let mut after = membership();
        edit(&mut after);
        let text = diff_memberships(&membership(), &after).join("\n");
        (1..=9).fold(text, |text, number| {
            text.replace(&key(number).to_string(), &format!("K{number}"))
        })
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
    fn every_changed_value_is_shown_with_the_old_one() {
        let text = lines(|after| {
            after.nodes[0].key = key(7);
            after.nodes[0].address = "127.0.0.1:7002".to_owned();
            after.organisations[0].key = key(8);
            after.members[0].key = key(9);
            after.namespaces[0].writers.clear();
            after.parameters = Parameters {
                max_lifetime_ms: 30_000,
                certificates: false,
                approvals: 2,
                state_proofs: false,
            };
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
