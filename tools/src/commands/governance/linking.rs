//! The governance actions that link ledgers and give them a ring. Each plan has only what is not in force yet, so an
//! interrupted command can be repeated.

use std::collections::BTreeMap;

use quipu_client::linked::{Ledger, Ledgers};
use quipu_client::protocol::{MEMBERSHIP_PROOF, Unavailable};
use quipu_client::{ReadError, ReadOptions};
use quipu_crypto::id::NetworkId;
use quipu_genesis::GenesisDocument;
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, Level, system_namespace};
use quipu_ledger::limits::{MAX_NODES, MAX_RECEIPT_BYTES};
use quipu_ledger::link::{Contact, Link};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name, Policy};
use quipu_ledger::receipt::Certification;
use quipu_ledger::shard::{BucketSet, Ring};

use super::reconfigure::{ActionPlan, has_keys};
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::rpc::certification::request_receipt;
use crate::session::Session;

/// A larger genesis is left out of a contact, whose transaction has it twice.
const MAX_CONTACT_GENESIS_BYTES: usize = 64 * 1024;

/// The base URLs of each ledger's HTTP API, as far as they are known.
pub(crate) type Urls = BTreeMap<NetworkId, Vec<String>>;

/// The link to `ledger` and its contact. Its current voters are verified from its genesis.
pub(crate) async fn describe(
    ledger: &Ledger,
    urls: &[String],
    global: &GlobalArgs,
    output: Output,
) -> Result<(Link, Contact), CliError> {
    let session = Session::of_ledger(ledger, global);
    let name = &ledger.name;
    let provable = session.require_state_proofs();
    provable.map_err(|error| error.context(format_args!("ledger '{name}' cannot be linked")))?;
    let block = certified_membership(&session, ledger, output).await?;
    let nodes = block.membership().into_iter().flat_map(|membership| &membership.nodes);
    let nodes = nodes.map(|node| (node.key, node.address.clone())).collect();
    let genesis =
        Some(GenesisDocument::of(&ledger.genesis).to_toml()).filter(|text| text.len() <= MAX_CONTACT_GENESIS_BYTES);
    if genesis.is_none() {
        output.warn(format_args!("the genesis of '{name}' is too large for a link, so clients need --ledger"));
    }
    let contact = Contact {
        name: Name::new(name.as_str()).map_err(|error| CliError::usage(format!("'{name}': {error}")))?,
        genesis: genesis.unwrap_or_default(),
        nodes,
        urls: checked_urls(urls)?,
    };
    Ok((Link::to(&block), contact))
}

fn checked_urls(urls: &[String]) -> Result<Vec<String>, CliError> {
    if urls.len() > MAX_NODES {
        let text = format!("a link has at most {MAX_NODES} URLs, but {} were given", urls.len());
        return Err(CliError::usage(text));
    }
    Ok(urls.to_vec())
}

async fn certified_membership(session: &Session, ledger: &Ledger, output: Output) -> Result<Block, CliError> {
    let invalid = |what: &dyn std::fmt::Display| {
        let text = format!("ledger '{}' has not proven its voters: {what}", ledger.name);
        CliError::verification("false_proof", text).hint("check that its genesis file is the right one")
    };
    let bytes = request_receipt(session, MEMBERSHIP_PROOF, true, None, ledger.timeout, "the membership", None).await?;
    let proof: Certification = codec::decode(&bytes, MAX_RECEIPT_BYTES).map_err(|error| invalid(&error))?;
    let certified = proof.verify(&ledger.genesis.block(), None);
    let certified = certified.map_err(|error| invalid(&error))?;
    if !certified.recoveries.is_empty() {
        let name = &ledger.name;
        output.warn(format_args!("'{name}' has had a forced recovery, which may have dropped certified blocks"));
    }
    match ledger.reader().block(certified.in_force.height).await {
        Ok(recorded) if recorded.block().id() == certified.in_force => Ok(recorded.block().clone()),
        Err(error @ (ReadError::Client(_) | ReadError::Unavailable(_))) => Err(error.into()),
        _ => Err(invalid(&"it sent another membership block")),
    }
}

/// Fails if `ledger` has a link of this name to another network.
pub(crate) fn require_free_name(
    ledger: &Ledger,
    contacts: &[(NetworkId, Contact)],
    (link, contact): &(Link, Contact),
) -> Result<(), CliError> {
    let is_taken = contacts.iter().any(|(network, other)| other.name == contact.name && *network != link.network);
    if is_taken {
        let text = format!("ledger '{}' has a link named '{}' to another ledger", ledger.name, contact.name);
        return Err(CliError::general("exists", text).hint("choose another name with `quipu link add --name`"));
    }
    Ok(())
}

/// Fails if `ledger` could verify no proof over a link to `other`. A request includes the upgrade that a link to a BFT
/// ledger needs, but only if `contact` has the genesis that shows the engine.
pub(crate) async fn require_verifiable(ledger: &Ledger, other: &Ledger, contact: &Contact) -> Result<(), CliError> {
    let level = Level::BFT_LINKS;
    let name = &ledger.name;
    if other.genesis.is_bft() && contact.genesis.is_empty() && ledger.governance().await?.level < level {
        let text = format!("ledger '{name}' needs protocol level {level} to link the BFT ledger '{}'", other.name);
        return Err(CliError::new(ExitKind::Rejected, "needs_upgrade", text)
            .hint(format!("nothing was changed; run `quipu network upgrade` on '{name}' first")));
    }
    Ok(())
}

/// What `members` need to be linked with each other, and to have `ring` for `namespace`. If the ring is the first one,
/// they start with its buckets. Otherwise a new member starts with none.
pub(crate) async fn plan_ring(
    ledgers: &Ledgers,
    members: &[NetworkId],
    namespace: &Namespace,
    ring: &Ring,
    mut urls: Urls,
    global: &GlobalArgs,
    output: Output,
) -> Result<ActionPlan, CliError> {
    let mut states = Vec::new();
    let mut policies = Vec::new();
    for network in members {
        let ledger = ledgers.get(*network).await?;
        let (contacts, current) = tokio::try_join!(ledger.contacts(), ledger.ring(namespace))?;
        for (network, contact) in contacts.iter().filter(|(_, contact)| !contact.urls.is_empty()) {
            urls.entry(*network).or_insert_with(|| contact.urls.clone());
        }
        let policy = ledger.governance().await?.policy(namespace);
        let membership = ledger.client.membership(ledger.timeout).await?;
        let is_listed = membership.rights(namespace).is_some();
        // A shard that is added later inherits the namespace with its policy.
        let inherits = ring.epoch > 1 && !is_listed;
        policies.extend((!inherits || policy.is_some()).then_some(policy));
        let exists = is_listed || inherits;
        check_joinable(&ledger, namespace, exists, ring, current.as_ref(), &policies).await?;
        states.push((ledger, contacts, current));
    }
    // A ledger that has adopted lost buckets gets its ring before their keys, and its rules after them.
    let is_listed_by_other = |network| {
        let rings = states.iter().filter(|(other, ..)| other.network() != network).filter_map(|(.., it)| it.as_ref());
        rings.flat_map(Ring::all_ledgers).any(|listed| listed == network)
    };
    let is_adopting = |ledger: &Ledger| ring.epoch > 1 && !is_listed_by_other(ledger.network());
    let joining = states.iter().map(|(ledger, _, current)| (ledger, current.is_none() || is_adopting(ledger)));
    let mut rules = plan_rules(&Vec::from_iter(joining), namespace).await?;
    let mut described = BTreeMap::new();
    let mut plan = ActionPlan::new();
    for (ledger, contacts, current) in &states {
        let mut actions = Vec::new();
        for (other, ..) in &states {
            let network = other.network();
            if network == ledger.network() || contacts.iter().any(|(linked, _)| *linked == network) {
                continue;
            }
            let link = match described.get(&network) {
                Some(link) => Clone::clone(link),
                None => describe(other, urls.get(&network).map_or(&[], Vec::as_slice), global, output).await?,
            };
            require_free_name(ledger, contacts, &link)?;
            require_verifiable(ledger, other, &link.1).await?;
            described.insert(network, link.clone());
            actions.push(GovernanceAction::Link(link.0, Box::new(link.1)));
        }
        actions.extend(rules.remove(&ledger.network()));
        let namespace = namespace.clone();
        let next = ring.clone();
        match current {
            Some(current) if current == ring => {}
            Some(_) => actions.push(GovernanceAction::SetRing(namespace, next)),
            None if ring.epoch == 1 => {
                actions.push(GovernanceAction::Shard(namespace, next, ring.buckets_of(ledger.network())));
            }
            None => {
                let serving = founding_buckets(states.iter().map(|(it, ..)| it), &namespace, ledger.network()).await?;
                actions.push(GovernanceAction::Shard(namespace, next, serving));
            }
        }
        plan.push((ledger.clone(), actions));
    }
    // A new shard comes first, so that no ring ever names a ledger that knows nothing of it.
    plan.sort_by_key(|(_, actions)| !matches!(actions.last(), Some(GovernanceAction::Shard(..))));
    Ok(plan)
}

/// The buckets that the first ring gave to `network`. A ledger that is joining has any only if it was restored to before
/// that ring. No move brought them, so nothing else could give them back.
async fn founding_buckets(
    shards: impl Iterator<Item = &Ledger>,
    namespace: &Namespace,
    network: NetworkId,
) -> Result<BucketSet, CliError> {
    let mut options = ReadOptions::default();
    options.limit = 1;
    for shard in shards {
        if shard.ring(namespace).await?.is_none_or(|ring| ring.all_ledgers().all(|listed| listed != network)) {
            continue;
        }
        let oldest =
            match shard.client.history(&system_namespace(), &Ring::key(namespace), &options, shard.timeout).await {
                Ok(history) => history.items.first().and_then(|it| Ring::decode(it.value.as_ref()?).ok()),
                // Nodes that have pruned it must not keep an interrupted addition from going on.
                Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => None,
                Err(error) => return Err(error.into()),
            };
        if let Some(first) = oldest.filter(|ring| ring.epoch == 1) {
            return Ok(first.buckets_of(network));
        }
    }
    Ok(BucketSet::default())
}

/// What gives the ledgers that are joining the rules that the others have for `namespace`. Fails if those differ.
async fn plan_rules(
    ledgers: &[(&Ledger, bool)],
    namespace: &Namespace,
) -> Result<BTreeMap<NetworkId, GovernanceAction>, CliError> {
    let mut lacking = Vec::new();
    let mut lists = Vec::new();
    for (ledger, is_joining) in ledgers {
        match ledger.client.rules(namespace, None, ledger.timeout).await? {
            list if *is_joining && list.0.is_empty() => lacking.push(ledger.network()),
            list => lists.push((&ledger.name, list)),
        }
    }
    lists.dedup_by(|(_, left), (_, right)| left == right);
    match lists.as_slice() {
        [(one, _), (other, _), ..] => {
            let text = format!("the ledgers '{one}' and '{other}' have different rules for namespace '{namespace}'");
            Err(CliError::new(ExitKind::Rejected, "rules_differ", text)
                .hint("nothing was changed; give both the same rules with `quipu rules set`"))
        }
        [(_, list)] if !list.0.is_empty() => {
            let action = GovernanceAction::SetRules(namespace.clone(), list.clone());
            Ok(lacking.into_iter().map(|network| (network, action.clone())).collect())
        }
        _ => Ok(BTreeMap::new()),
    }
}

/// Adds to `plan` what gives the existing links of its ledgers the URLs that the user has named. [`plan_ring`] leaves
/// those links alone, and nothing else in them changes here.
pub(crate) async fn plan_urls(plan: &mut ActionPlan, named: &Urls) -> Result<(), CliError> {
    for (ledger, actions) in plan.iter_mut().filter(|_| !named.is_empty()) {
        for (network, mut contact) in ledger.contacts().await? {
            if let Some(urls) = named.get(&network).filter(|urls| !urls.iter().all(|url| contact.urls.contains(url)))
                && let Some(link) = ledger.link(network).await?
            {
                contact.urls = checked_urls(urls)?;
                actions.insert(0, GovernanceAction::Link(link, Box::new(contact)));
            }
        }
    }
    Ok(())
}

/// Fails if `ledger` cannot take `ring`. `policies` are those that the namespace has on the ledgers so far.
async fn check_joinable(
    ledger: &Ledger,
    namespace: &Namespace,
    exists: bool,
    ring: &Ring,
    current: Option<&Ring>,
    policies: &[Option<Policy>],
) -> Result<(), CliError> {
    let policy = policies.last().copied().flatten();
    let is_unrelated = |current: &Ring| {
        let is_earlier =
            current.epoch < ring.epoch && current.all_ledgers().all(|old| ring.all_ledgers().any(|new| new == old));
        // A ring with one more ledger may forget the oldest former one.
        current != ring && !is_earlier && ring.former.len() < quipu_ledger::limits::MAX_SHARDS
    };
    let problem = if policy.is_some_and(|policy| policy != Policy::WriteOnce) {
        "has a policy with owners, whose names are local to a ledger"
    } else if policies.iter().any(|other| *other != policy) {
        "does not have the same policy as on the other shards"
    } else if current.is_some_and(is_unrelated) {
        "is already sharded with another ring"
    } else if current.is_none() && has_keys(&ledger.client, namespace, ledger.timeout).await? {
        "already has keys"
    } else if !exists {
        "does not exist"
    } else {
        return Ok(());
    };
    let text = format!("on ledger '{}', namespace '{namespace}' {problem}", ledger.name);
    Err(CliError::refused(Detail::NamespaceInUse, text).hint(
        "nothing was changed; a new shard needs the namespace empty, with the writers and the policy of the others",
    ))
}
