//! Claims: the operations that give a key of an owned namespace its first owner. The ledger refuses a put to a key
//! without an owner, so the commands that put keys add the claims themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use quipu_client::Client;
use quipu_ledger::limits::MAX_OPERATIONS;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner, Policy};

use crate::error::CliError;
use crate::output::describe::quoted;
use crate::rpc::membership::FetchedMembership;
use crate::session::Session;

/// Maximum number of owners that are read at the same time.
pub(crate) const CONCURRENT_READS: usize = 128;

/// Chooses the owner of the keys that a command claims.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ClaimArgs {
    /// In an owned namespace, who gets a key that has no owner yet: the sender (the default) or its organisation, as
    /// NAME, member:NAME or organisation:NAME. Offline signing cannot read owners, so it claims keys only if this is
    /// given.
    #[arg(long, value_name = "OWNER")]
    pub(crate) owner: Option<String>,
}

/// A transaction's operations, of which the first `added` are claims that the user did not write.
#[derive(Clone, Debug)]
pub(crate) struct Claimed {
    pub(crate) operations: Vec<Operation>,
    pub(crate) added: usize,
}

impl ClaimArgs {
    /// Whether the user named an owner.
    pub(crate) const fn is_given(&self) -> bool {
        self.owner.is_some()
    }

    /// Puts a claim in front of `operations` for every key without an owner that they put into an owned namespace.
    pub(crate) async fn add_claims(
        &self,
        session: &Session,
        operations: &[Operation],
        timeout: Duration,
    ) -> Result<Claimed, CliError> {
        let mut owned = Vec::new();
        for namespace in keys_to_claim(operations).into_keys() {
            if session.client.policy(namespace, timeout).await? == Some(Policy::Owned) {
                owned.push(namespace.clone());
            }
        }
        self.add_claims_in(&owned, session, operations, timeout).await
    }

    /// Like [`Self::add_claims`], if the `owned` namespaces are known.
    pub(crate) async fn add_claims_in(
        &self,
        owned: &[Namespace],
        session: &Session,
        operations: &[Operation],
        timeout: Duration,
    ) -> Result<Claimed, CliError> {
        let (mut unowned, mut has_owned_namespace) = (Vec::new(), false);
        for (namespace, keys) in keys_to_claim(operations) {
            if !owned.contains(namespace) {
                continue;
            }
            has_owned_namespace = true;
            let is_owned = have_owners(&session.client, namespace, &keys, timeout).await?;
            let keys = keys.into_iter().zip(is_owned).filter(|(_, is_owned)| !is_owned);
            unowned.extend(keys.map(|(key, _)| (namespace, key)));
        }
        if !has_owned_namespace {
            self.require_absent()?;
        }
        if unowned.is_empty() && !self.is_given() {
            return Ok(Claimed::none(operations));
        }
        prepend_claims(&self.owner(session, timeout).await?, &unowned, operations)
    }

    /// Like [`Self::add_claims`] without a network: if an owner was named, claims every key that is put into
    /// `namespace`.
    pub(crate) fn add_claims_offline(
        &self,
        session: &Session,
        namespace: &Namespace,
        operations: &[Operation],
    ) -> Result<Claimed, CliError> {
        let Some(text) = &self.owner else {
            return Ok(Claimed::none(operations));
        };
        let owner = parse_owner("--owner", text, session.genesis.membership())?;
        let keys = keys_to_claim(operations).remove(namespace).unwrap_or_default();
        let keys = Vec::from_iter(keys.into_iter().map(|key| (namespace, key)));
        prepend_claims(&owner, &keys, operations)
    }

    /// Fails if an owner was named, for a command that puts nothing into an owned namespace.
    pub(crate) fn require_absent(&self) -> Result<(), CliError> {
        if self.is_given() {
            return Err(
                CliError::usage("--owner applies only to puts into a namespace with the policy `owned`")
                    .hint("nothing was sent; `quipu namespace list` shows the policies"),
            );
        }
        Ok(())
    }

    /// The owner of new keys. The sender must act for it, or the put that follows the claim would be refused.
    pub(crate) async fn owner(&self, session: &Session, timeout: Duration) -> Result<Owner, CliError> {
        let membership = FetchedMembership::read(&session.client, timeout).await?.membership;
        let sender = membership.member(&session.key.public());
        let sender = sender.ok_or(quipu_client::protocol::Rejection::UnknownMember)?;
        let Some(text) = &self.owner else {
            return Ok(Owner::Member(Name::new(sender.name.as_str())?));
        };
        let owner = parse_owner("--owner", text, &membership)?;
        if owner.is_represented_by(sender) {
            return Ok(owner);
        }
        let (member, organisation) = (quoted(sender.name.as_bytes()), quoted(sender.organisation.as_bytes()));
        let text = format!("--owner: {owner} is neither the sender {member} nor its organisation {organisation}");
        Err(CliError::usage(text).hint("put the key first, then hand it over with `quipu owner transfer`"))
    }
}

impl Claimed {
    /// The operations as they are.
    pub(crate) fn none(operations: &[Operation]) -> Self {
        Self {
            operations: operations.to_vec(),
            added: 0,
        }
    }
}

/// Reads the owner that was given for `option`.
pub(crate) fn parse_owner(option: &str, text: &str, membership: &Membership) -> Result<Owner, CliError> {
    Owner::parse(text, membership)
        .map_err(|error| CliError::usage(format!("{option} {}: {error}", quoted(text.as_bytes()))))
}

/// The namespace that holds the owners of the keys of `namespace`.
pub(crate) fn owners_of(namespace: &Namespace) -> Result<Namespace, CliError> {
    let owners = Policy::Owned.companion(namespace);
    owners.ok_or_else(|| CliError::usage(format!("the name '{namespace}' is too long for an owned namespace")))
}

/// For each of `keys`, whether it has an owner.
pub(crate) async fn have_owners(
    client: &Client,
    namespace: &Namespace,
    keys: &[&[u8]],
    timeout: Duration,
) -> Result<Vec<bool>, CliError> {
    let mut found = Vec::with_capacity(keys.len());
    for keys in keys.chunks(CONCURRENT_READS) {
        let reads = Vec::from_iter(keys.iter().map(|key| {
            let (client, namespace, key) = (client.clone(), namespace.clone(), key.to_vec());
            tokio::spawn(async move { client.owner(&namespace, &key, None, timeout).await })
        }));
        for read in reads {
            let owner = read.await.map_err(|error| CliError::general("internal", error))??;
            found.push(owner.is_some());
        }
    }
    Ok(found)
}

/// The distinct keys that `operations` put, except those whose owner they have set before.
fn keys_to_claim(operations: &[Operation]) -> BTreeMap<&Namespace, Vec<&[u8]>> {
    let mut seen = BTreeSet::new();
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for operation in operations {
        let Operation::Put { namespace, key, .. } = operation else {
            continue;
        };
        let is_claimed = Policy::Owned
            .companion(namespace)
            .is_some_and(|owners| seen.contains(&(owners, key)));
        if seen.insert((namespace.clone(), key)) && !is_claimed {
            keys.entry(namespace).or_default().push(key.as_slice());
        }
    }
    keys
}

fn prepend_claims(owner: &Owner, keys: &[(&Namespace, &[u8])], given: &[Operation]) -> Result<Claimed, CliError> {
    let mut operations = Vec::new();
    for (namespace, key) in keys {
        operations.extend(owner.claim(&owners_of(namespace)?, key));
    }
    let added = operations.len();
    operations.extend_from_slice(given);
    if added > 0 && operations.len() > MAX_OPERATIONS {
        let text = format!(
            "claiming {} new keys adds {added} operations to the {} that were given, but a transaction has at most \
             {MAX_OPERATIONS}",
            keys.len(),
            given.len()
        );
        let hint = format!(
            "nothing was sent; put at most {} new keys in one transaction",
            MAX_OPERATIONS / 3
        );
        return Err(CliError::usage(text).hint(hint));
    }
    Ok(Claimed { operations, added })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(namespace: &str, key: usize) -> Operation {
        Operation::Put {
            namespace: Namespace::new(namespace).unwrap(),
            key: key.to_string().into_bytes(),
            value: Vec::new(),
        }
    }

    #[test]
    fn a_key_is_claimed_once_and_not_after_the_transaction_has_set_its_owner() {
        let operations = [
            put("a", 1),
            put("a", 1),
            put("a.owner", 2),
            put("a", 2),
            put("a", 3),
            put("a.owner", 3),
        ];
        let keys = keys_to_claim(&operations);
        assert_eq!(keys[&Namespace::new("a").unwrap()], [b"1", b"3"]);
    }

    #[test]
    fn claims_count_towards_the_limit_of_operations() {
        let claim = |count| {
            let operations = Vec::from_iter((0..count).map(|key| put("a", key)));
            let keys = Vec::from_iter(operations.iter().map(|put| (put.namespace(), put.key())));
            prepend_claims(&Owner::Member(Name::new("alice").unwrap()), &keys, &operations)
        };
        assert_eq!(claim(341).unwrap().added, 682);
        assert!(claim(342).unwrap_err().hint.contains("at most 341 new keys"));
    }
}
