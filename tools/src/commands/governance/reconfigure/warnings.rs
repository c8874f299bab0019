//! Warnings about the consequences of a membership change that its list of differences does not make obvious.
//!
//! They follow from the two memberships alone, so an administrator who signs offline sees them too. A warning is given
//! only for the change that creates the condition, not for every later one.

use std::collections::{BTreeMap, BTreeSet};

use quipu_genesis::text::{write_grant, write_lifetime};
use quipu_ledger::membership::{Grant, Member, Membership};
use quipu_ledger::operation::Namespace;

use super::printable;
use super::validation::{key_holder, validate};
use crate::commands::governance::hosted;

/// One line for each warning, safe to print.
pub(super) fn warnings(before: &Membership, after: &Membership) -> Vec<String> {
    let mut lines = Vec::new();
    if !before.parameters.certificates {
        lines.push("this network has no certificates, so it refuses every change".to_owned());
    }
    // Another program may have written the request.
    if let Err(failure) = validate(before, after) {
        lines.push(format!("do not approve this request: {}", failure.message));
    }
    lines.extend(unknown_roles(before, after).into_values());
    lines.extend(namespaces(before, after));
    lines.extend(administrators(before, after));
    lines.extend(hosted::change_warnings(before, after));
    let old = before.parameters.max_lifetime_ms;
    let new = after.parameters.max_lifetime_ms;
    if new < old {
        lines.push(format!(
            "transactions that expire more than {} ahead will be refused; sign offline with a shorter --expires-in",
            write_lifetime(new)
        ));
    }
    lines.iter().map(|line| printable(line)).collect()
}

/// Roles that members receive and that no namespace grants. These may be misspelt, so each has a warning.
pub(super) fn unknown_roles<'a>(before: &'a Membership, after: &'a Membership) -> BTreeMap<&'a str, String> {
    let grants = after.namespaces.iter().flat_map(|namespace| &namespace.writers);
    let granted: BTreeSet<&str> = grants
        .filter_map(|grant| match grant {
            Grant::Role(role) => Some(role.as_str()),
            _ => None,
        })
        .collect();
    let held: BTreeSet<_> = role_holders(before).collect();
    let mut unknown: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let is_known = |role| granted.contains(role) || role == Member::HOSTED_ROLE;
    for (role, member) in role_holders(after).filter(|pair| !is_known(pair.0) && !held.contains(pair)) {
        unknown.entry(role).or_default().insert(member);
    }
    let granted = if granted.is_empty() { "none".to_owned() } else { first_few(&granted) };
    let warning = |(role, members)| {
        let members = first_few(&members);
        let text = format!(
            "no namespace grants the role '{role}' (given to {members}); roles with write access: {granted}; ignore \
             this if rules use the role"
        );
        (role, text)
    };
    unknown.into_iter().map(warning).collect()
}

/// Every pair of a role and the name of a member that has it.
#[allow(deprecated, reason = "edits change neither names nor roles")]
fn role_holders(membership: &Membership) -> impl Iterator<Item = (&str, &str)> {
    let members = membership.members.iter();
    members.flat_map(|member| member.roles.iter().map(|role| (role.as_str(), member.name.as_str())))
}

fn first_few(names: &BTreeSet<&str>) -> String {
    name_list(names, 5)
}

/// The first `shown` of `names`, and the number of the others.
pub(crate) fn name_list(names: &BTreeSet<&str>, shown: usize) -> String {
    let first = Vec::from_iter(names.iter().copied().take(shown)).join(", ");
    match names.len().saturating_sub(shown) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Removed namespaces, new grants that match nothing, and old grants that a new holder of their name inherits.
fn namespaces(before: &Membership, after: &Membership) -> Vec<String> {
    let matched_before = matching_grants(before);
    let matched = matching_grants(after);
    let mut old: BTreeMap<_, _> = before.namespaces.iter().map(|old| (&old.name, &old.writers)).collect();
    let mut lines = Vec::new();
    for namespace in &after.namespaces {
        let name = &namespace.name;
        let old_writers: BTreeSet<&Grant> = old.remove(name).into_iter().flatten().collect();
        for grant in &namespace.writers {
            let is_old = old_writers.contains(grant);
            let text = write_grant(grant);
            if !is_old && !matched.contains(grant) {
                lines.push(format!("the grant {text} in namespace '{name}' matches no member yet"));
            }
            let has_new_holder = matched.contains(grant) && !matched_before.contains(grant);
            if is_old && has_new_holder && !matches!(grant, Grant::Role(_)) {
                lines.push(format!("{text} inherits an earlier grant to write to namespace '{name}'"));
            }
        }
    }
    lines.extend(old.into_keys().map(data_stays));
    lines
}

pub(super) fn data_stays(name: &Namespace) -> String {
    format!("the data of namespace '{name}' is not deleted: it stays readable, and a later '{name}' starts with it")
}

/// The grants that name an existing organisation, member or role.
#[allow(deprecated, reason = "a revoked member keeps its name and its grants")]
fn matching_grants(membership: &Membership) -> BTreeSet<Grant> {
    let roles = role_holders(membership).map(|(role, _)| Grant::Role(role.to_owned()));
    let members = membership.members.iter().map(|member| Grant::Member(member.name.clone()));
    let organisations = membership.organisations.iter();
    let organisations = organisations.map(|listed| Grant::Organisation(listed.name.clone()));
    roles.chain(members).chain(organisations).chain([Grant::Everyone]).collect()
}

/// Warns if one lost key would block all changes, if a minority could approve one, or if a retired administrator key
/// keeps another use.
fn administrators(before: &Membership, after: &Membership) -> Vec<String> {
    let mut lines = Vec::new();
    let approvals = after.parameters.approvals;
    let count = after.organisations.len();
    let needed = usize::try_from(approvals).unwrap_or(usize::MAX);
    let threshold_changes = (before.parameters.approvals, before.organisations.len()) != (approvals, count);
    if needed == count && (threshold_changes || before.organisations != after.organisations) {
        lines.push(format!(
            "later changes need every administrator ({approvals} of {count}): if one key is lost, the membership can \
             never change again"
        ));
    } else if needed <= count / 2 && threshold_changes {
        lines.push(format!("later changes need only {approvals} of {count} organisations, which is not a majority"));
    }
    for old in before.organisations.iter().filter(|old| !after.organisations.contains(old)) {
        if let Some(holder) = key_holder(after, &old.key) {
            lines.push(format!(
                "the former administrator key of '{}' keeps its access as the key of {holder}",
                old.name
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use quipu_ledger::membership::Organisation;

    use super::super::fixture::{key, membership};
    use super::*;

    fn after(before: &Membership, edit: impl FnOnce(&mut Membership)) -> String {
        let mut after = before.clone();
        edit(&mut after);
        warnings(before, &after).join("\n")
    }

    #[test]
    fn an_unknown_role_is_reported_by_the_change_that_gives_it() {
        let mut before = membership();
        assert_eq!(
            after(&before, |new| new.members[0].roles.insert(0, "a\u{1b}".to_owned())),
            "no namespace grants the role 'a\\u{1b}' (given to client); roles with write access: writer; ignore \
             this if rules use the role"
        );
        before.members[0].roles = vec!["reader".to_owned()];
        assert_eq!(after(&before, |new| new.members[0].roles.push("writer".to_owned())), "");
    }

    #[test]
    fn grants_that_match_nothing_or_pass_to_a_new_holder_are_reported() {
        let mut before = membership();
        let grant = |new: &mut Membership| new.namespaces[0].writers.push(Grant::Member("clerk".to_owned()));
        assert_eq!(after(&before, grant), "the grant member:clerk in namespace 'default' matches no member yet");
        grant(&mut before);
        assert_eq!(
            after(&before, |new| new.members[0].name = "clerk".to_owned()),
            "member:clerk inherits an earlier grant to write to namespace 'default'"
        );
    }

    #[test]
    fn risks_to_later_changes_are_reported() {
        let mut before = membership();
        let admit = |new: &mut Membership, name: &str, number| {
            let name = name.to_owned();
            let key = key(number);
            new.organisations.push(Organisation { name, key });
        };
        assert!(after(&before, |new| new.organisations[0].key = key(9)).contains("every administrator (1 of 1)"));
        assert!(after(&before, |new| new.parameters.certificates = false).starts_with("do not approve"));
        assert!(after(&before, |new| admit(new, "east", 4)).contains("only 1 of 2"));
        admit(&mut before, "east", 4);
        admit(&mut before, "west", 3);
        assert_eq!(after(&before, |new| new.parameters.approvals = 2), "");
        assert_eq!(
            after(&before, |new| new.organisations[2].key = key(9)),
            "the former administrator key of 'west' keeps its access as the key of member 'client'"
        );
    }
}
