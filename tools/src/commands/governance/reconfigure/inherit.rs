//! What a new shard takes over from the others. Its genesis may be older than their last changes, so that it would
//! refuse a new member's writes, or accept those of a revoked one.

use std::sync::Arc;

use quipu_client::linked::Ledger;
use quipu_client::protocol::Listed;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::members::is_placeholder;
use quipu_ledger::members::{Delegation, MemberRecords, Members};
use quipu_ledger::membership::{Member, Membership, Organisation};
use quipu_ledger::operation::Namespace;

use super::await_stable_membership;
use super::validation::{normalise, validate};
use crate::args::GlobalArgs;
use crate::commands::governance::agreement::{ended_keys, refuse_revoked};
use crate::commands::governance::hosted::ReadingArgs;
use crate::commands::governance::placeholder;
use crate::error::CliError;
use crate::rpc::levels::has_controls;
use crate::rpc::shard_set::{Shard, ShardSet};
use crate::session::Session;

/// The requests that make a ledger like the other shards.
#[derive(Clone, Debug)]
pub(crate) struct Inheritance {
    pub(super) network: NetworkId,
    pub(super) level: Level,
    /// The policies and controls of the namespaces that it gains, the rules of those that it shares, and the
    /// delegations.
    pub(super) policies: Vec<GovernanceAction>,
    /// Its next membership, if that differs from the current one.
    pub(super) membership: Option<Membership>,
    /// Whether that membership lacks the key with which the ledger was opened.
    pub(super) revokes_sender: bool,
}

impl Inheritance {
    /// What `ledger` needs to become a shard of `namespace`. It follows the first current shard of `shards`.
    #[allow(deprecated, reason = "this builds a membership block")]
    pub(crate) async fn plan(
        shards: &ShardSet,
        ledger: &Ledger,
        namespace: &Namespace,
        reading: ReadingArgs,
        global: &GlobalArgs,
    ) -> Result<Self, CliError> {
        let network = ledger.network();
        let ring = shards.rings.get(namespace);
        let is_current = |shard: &&Shard| {
            shard.network() != network && ring.is_some_and(|ring| ring.ledgers.contains(&shard.network()))
        };
        let current = shards.responding().filter(is_current);
        let model = current.clone().next().unwrap_or(&shards.given);
        refuse_revoked(shards, model, ledger.timeout).await?;
        // A namespace that only some shards have is not the network's.
        let mut wanted = model.current.membership.clone();
        let is_shared = |name: &Namespace| current.clone().all(|shard| shard.current.membership.rights(name).is_some());
        wanted.namespaces.retain(|listed| is_shared(&listed.name));

        let before = await_stable_membership(&Session::of_ledger(ledger, global), ledger.timeout).await?.membership;
        let own_records = ledger.reader().member_records().await?;
        let members = model.current.members();
        let keys = Vec::from_iter(members.iter().chain(&before.members).map(|member| member.key));
        // An edit may have reached only some shards. That does not stop the addition, so all of them are asked.
        let ended = ended_keys(shards, &keys, ledger.timeout).await?;
        let is_ended = |key: &PublicKey| ended.contains_key(key);
        // If the ledger still lists a key that its own edit has ended, that edit stays in force.
        let is_unlistable = |key: &PublicKey| own_records.is_replaced(key) && before.member(key).is_none();
        wanted.members = with_current_keys(members, &|key| is_ended(key) || is_unlistable(key));

        let entries = Vec::from_iter(before.organisations.iter().map(administrator));
        let history = model.session.client.ever_listed(&entries, model.current.height(), ledger.timeout).await?;
        let after = inherited(&before, &wanted, &|entry| history.contains_key(entry), &is_ended);
        let checked = validate(&before, &after).and_then(|()| require_same_access(&after, &wanted, namespace));
        checked.map_err(|error| {
            let text =
                format!("'{}' cannot inherit the membership of shard {}: {}", ledger.name, model.name, error.message);
            CliError::general("invalid_change", text).hint("nothing was changed; give it the same organisations first")
        })?;
        // The ledger may have a member of its own under the name of a hosted one.
        reading.check(members, &after)?;
        let own = ledger.governance().await?;
        let is_gained =
            |name| before.rights(name).is_none() && after.rights(name).is_some() && own.policy(name).is_none();
        let mut policies = Vec::new();
        for (name, policy) in model.governance.policies.iter().filter(|(name, _)| is_gained(name)) {
            policies.push(GovernanceAction::SetPolicy(name.clone(), *policy));
            if has_controls(&model.session.client, &model.governance, name, ledger.timeout).await? {
                policies.push(GovernanceAction::AllowControls(name.clone()));
            }
        }
        // The rules of `namespace` come with its ring. Rules that the ledger already has stay.
        for (name, list) in model.rules.iter().filter(|(name, _)| *name != namespace && is_shared(name)) {
            if !list.0.is_empty() && ledger.client.rules(name, None, ledger.timeout).await?.0.is_empty() {
                policies.push(GovernanceAction::SetRules(name.clone(), list.clone()));
            }
        }
        let all_records = Vec::from_iter(current.map(|shard| shard.current.members().records().as_ref()));
        let delegations = inherited_delegations(&after, &own_records, members, &all_records);
        if delegations != own_records.delegations() {
            policies.push(GovernanceAction::SetDelegations(delegations));
        }
        let in_force = Members::new(Arc::new(after.clone()), own_records);
        Ok(Self {
            network,
            level: model.governance.level,
            policies,
            revokes_sender: in_force.get(&ledger.signer().public()).is_none(),
            membership: Some(after).filter(|after| *after != before),
        })
    }
}

fn administrator(organisation: &Organisation) -> Listed {
    Listed::Administrator(organisation.name.clone(), organisation.key)
}

/// The listed members with their keys in force, sorted by key. A member that is revoked, or whose key `is_ended`, gets
/// a placeholder.
fn with_current_keys(members: &Members, is_ended: &dyn Fn(&PublicKey) -> bool) -> Vec<Member> {
    let current = members.listed().map(|(member, key)| {
        let key = key.filter(|key| !is_ended(key)).unwrap_or_else(|| placeholder::key_for(&member.name));
        Member { key, ..member.clone() }
    });
    let mut current = Vec::from_iter(current);
    current.sort_by_key(|member| member.key);
    current
}

/// The delegations for the organisations of `after`. An organisation of the `model` gets only what `all` current shards
/// allow it, in case a withdrawal has missed one of them. Any other keeps what the ledger's `own` records give it.
fn inherited_delegations(
    after: &Membership,
    own: &MemberRecords,
    model: &Members,
    all: &[&MemberRecords],
) -> Vec<Delegation> {
    let delegation_of = |name: &String| {
        if model.membership().organisations.iter().all(|listed| listed.name != *name) {
            return own.delegation(name).cloned();
        }
        let mut shared = model.records().delegation(name)?.clone();
        for records in all {
            shared.rotate &= records.delegation(name)?.rotate;
        }
        Some(shared)
    };
    after.organisations.iter().filter_map(|listed| delegation_of(&listed.name)).collect()
}

/// `own` with the settings of `model`. What the shards have never had belongs to the ledger itself, and stays.
#[allow(deprecated, reason = "this builds a membership block")]
fn inherited(
    own: &Membership,
    model: &Membership,
    model_has_had: &dyn Fn(&Listed) -> bool,
    is_ended: &dyn Fn(&PublicKey) -> bool,
) -> Membership {
    let mut next = own.clone();
    next.parameters.max_lifetime_ms = model.parameters.max_lifetime_ms;
    next.namespaces.retain(|listed| model.rights(&listed.name).is_none());
    next.namespaces.extend_from_slice(&model.namespaces);

    // A ledger with administrators of its own does not come under those of the others.
    if own.organisations.iter().all(|listed| model_has_had(&administrator(listed))) {
        next.organisations.clone_from(&model.organisations);
        next.parameters.approvals = model.parameters.approvals;
    }
    let organisations = Vec::from_iter(next.organisations.iter().map(|listed| listed.name.clone()));
    let known_or_first = |names: &[&String]| {
        let known = names.iter().copied().find(|name| organisations.contains(name));
        known.or(organisations.first()).cloned().unwrap_or_default()
    };
    for node in &mut next.nodes {
        node.organisation = known_or_first(&[&node.organisation]);
    }

    // An interrupted command may have left a placeholder for a member that has come back since.
    let is_outdated = |key: &PublicKey| model.member(key).is_none() && (is_ended(key) || is_placeholder(key));
    next.members.retain(|member| !is_outdated(&member.key));
    for member in &model.members {
        let listed = own.member(&member.key).unwrap_or(member);
        let organisation = known_or_first(&[&member.organisation, &listed.organisation]);
        if !next.members.iter().any(|other| other.name == member.name && other.key != member.key) {
            next.members.retain(|other| other.key != member.key);
            next.members.push(Member { organisation, ..member.clone() });
        }
    }
    normalise(&mut next);
    next
}

/// Fails if a member has other rights in `namespace`, because it belongs to another organisation on the new shard.
#[allow(deprecated, reason = "this checks a membership block, and `model` lists the keys in force")]
fn require_same_access(new: &Membership, model: &Membership, namespace: &Namespace) -> Result<(), CliError> {
    let differs = |member: &&Member| {
        new.member(&member.key)
            .is_some_and(|there| new.may_write(there, namespace) != model.may_write(member, namespace))
    };
    model.members.iter().find(differs).map_or(Ok(()), |member| {
        Err(CliError::usage(format!(
            "member {} would have other rights in '{namespace}'",
            super::printable(&member.name)
        )))
    })
}

#[cfg(test)]
mod tests {
    use quipu_ledger::codec;
    use quipu_ledger::members::{DELEGATIONS_KEY, REPLACED_PREFIX};
    use quipu_ledger::policy::Name;

    use super::super::fixture::{key, membership};
    use super::*;

    fn delegation(organisation: &str, rotate: bool) -> Delegation {
        Delegation { organisation: Name::new(organisation).unwrap(), rotate }
    }

    fn records(delegations: &[Delegation]) -> MemberRecords {
        let mut records = MemberRecords::default();
        records.insert(DELEGATIONS_KEY.as_bytes(), &codec::encode(&delegations.to_vec())).unwrap();
        records
    }

    #[test]
    fn a_new_shard_lists_the_current_key_or_a_placeholder_and_never_an_ended_key() {
        let own = membership();
        // `current` is what an edit has made of the key 3 of `client`. `ended` are the keys that any shard has ended.
        let inherit = |own: &Membership, current: Option<PublicKey>, ended: &[PublicKey]| {
            let mut records = records(&[]);
            let replaced = format!("{REPLACED_PREFIX}{}", key(3));
            records.insert(replaced.as_bytes(), &codec::encode(&("client", "development", current))).unwrap();
            let members = Members::new(Arc::new(membership()), Arc::new(records));
            let is_ended = |key: &PublicKey| ended.contains(key);
            let wanted = Membership { members: with_current_keys(&members, &is_ended), ..membership() };
            let after = inherited(own, &wanted, &|_| true, &is_ended);
            validate(own, &after).unwrap();
            assert_eq!(after.members.len(), 1);
            after
        };
        assert_eq!(inherit(&own, Some(key(4)), &[key(3)]).members[0].key, key(4));
        let revoked = inherit(&own, None, &[key(3)]);
        assert!(is_placeholder(&revoked.members[0].key));
        assert_eq!(revoked.members[0].roles, own.members[0].roles);
        assert_eq!(inherit(&own, Some(key(4)), &[key(3), key(4)]), revoked, "another shard has revoked the new key");
        assert_eq!(inherit(&revoked, Some(key(5)), &[key(3)]).members[0].key, key(5));
    }

    #[test]
    fn a_new_shard_gets_only_the_delegation_that_all_shards_have() {
        let mut after = membership();
        after.organisations.push(Organisation { name: "own".to_owned(), ..after.organisations[0].clone() });
        let own = records(&[delegation("development", true), delegation("own", true)]);
        let first = records(&[delegation("development", true)]);
        let model = Members::new(Arc::new(membership()), Arc::new(first.clone()));
        let with_second =
            |second: &[Delegation]| inherited_delegations(&after, &own, &model, &[&first, &records(second)]);
        for rotate in [true, false] {
            let shared = delegation("development", rotate);
            assert_eq!(with_second(std::slice::from_ref(&shared)), [shared, delegation("own", true)]);
        }
        assert_eq!(with_second(&[]), [delegation("own", true)]);
    }
}
