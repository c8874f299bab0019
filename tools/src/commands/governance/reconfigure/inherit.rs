//! What a new shard takes over from the others. Its genesis may be older than their last changes, so that it would
//! refuse a new member's writes, or accept those of a revoked one.

use quipu_client::linked::Ledger;
use quipu_client::protocol::Listed;
use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::membership::{Member, Membership, Organisation};
use quipu_ledger::operation::Namespace;

use super::await_stable_membership;
use super::validation::{normalise, validate};
use crate::commands::governance::agreement::refuse_revoked;
use crate::error::CliError;
use crate::rpc::levels::has_controls;
use crate::rpc::shard_set::{Shard, ShardSet};

/// The requests that make a ledger like the other shards.
#[derive(Clone, Debug)]
pub(crate) struct Inheritance {
    pub(super) network: NetworkId,
    pub(super) level: Level,
    /// The policies and controls of the namespaces that it gains, and the rules of those that it shares.
    pub(super) policies: Vec<GovernanceAction>,
    /// Its next membership, if that differs from the current one.
    pub(super) membership: Option<Membership>,
    /// Whether that membership lacks the key with which the ledger was opened.
    pub(super) revokes_sender: bool,
}

impl Inheritance {
    /// What `ledger` needs to become a shard of `namespace`. It follows the first current shard of `shards`.
    pub(crate) async fn plan(shards: &ShardSet, ledger: &Ledger, namespace: &Namespace) -> Result<Self, CliError> {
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

        let before = await_stable_membership(&ledger.client, ledger.timeout).await?.membership;
        let keys = before.members.iter().filter(|member| wanted.member(&member.key).is_none());
        let keys = keys.map(|member| Listed::MemberKey(member.key));
        let entries = Vec::from_iter(keys.chain(before.organisations.iter().map(administrator)));
        let history = model.session.client.ever_listed(&entries, model.current.height(), ledger.timeout).await?;
        let after = inherited(&before, &wanted, &|entry| history.contains_key(entry));
        let checked = validate(&before, &after).and_then(|()| require_same_access(&after, &wanted, namespace));
        checked.map_err(|error| {
            let text =
                format!("'{}' cannot inherit the membership of shard {}: {}", ledger.name, model.name, error.message);
            CliError::general("invalid_change", text).hint("nothing was changed; give it the same organisations first")
        })?;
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
        Ok(Self {
            network,
            level: model.governance.level,
            policies,
            revokes_sender: after.member(&ledger.signer().public()).is_none(),
            membership: Some(after).filter(|after| *after != before),
        })
    }
}

fn administrator(organisation: &Organisation) -> Listed {
    Listed::Administrator(organisation.name.clone(), organisation.key)
}

/// `own` with the settings of `model`. What the model has never had belongs to the ledger itself, and stays.
fn inherited(own: &Membership, model: &Membership, model_has_had: &dyn Fn(&Listed) -> bool) -> Membership {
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

    let is_revoked =
        |member: &Member| model.member(&member.key).is_none() && model_has_had(&Listed::MemberKey(member.key));
    next.members.retain(|member| !is_revoked(member));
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
