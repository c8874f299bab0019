//! Claims: the operations that give a key of an owned namespace its first owner. The ledger refuses a put to a key
//! without an owner, so a client adds the claims in front of its puts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_crypto::key::PublicKey;
use quipu_ledger::display::quoted;
use quipu_ledger::limits::MAX_OPERATIONS;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner, OwnerError, Policy};
use quipu_ledger::state::StateKey;

use super::concurrent_reads::{CONCURRENT_READS, read_all};
use crate::protocol::Rejection;
use crate::{Client, ClientError, ReadError};

/// Adds the claims that a sender's puts need.
#[derive(Clone, Copy, Debug)]
pub struct Claims<'a> {
    client: &'a Client,
    sender: PublicKey,
    owner: Option<&'a str>,
    timeout: Duration,
}

/// A transaction's operations, with claims in front.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Claimed {
    /// The claims, and then the operations that were given.
    pub operations: Vec<Operation>,
    /// How many of the operations are claims.
    pub added: usize,
}

impl Claimed {
    /// The first `count` of `operations`, which begin with `added` claims.
    pub(crate) fn first_of(operations: &[Operation], count: usize, added: usize) -> Self {
        Self { operations: operations.iter().take(count).cloned().collect(), added }
    }
}

/// Why no claims were added. Nothing has been sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message("`owner`"))]
#[non_exhaustive]
pub enum ClaimError {
    /// An owner was named, but no operation puts a key into an owned namespace.
    NoOwnedNamespace,
    /// This text does not name an owner.
    InvalidOwner(String, OwnerError),
    /// The sender does not act for the named owner, so the put that follows the claim would be refused.
    ForeignOwner {
        /// The named owner.
        owner: Owner,
        /// The sender's name.
        member: String,
        /// The sender's organisation.
        organisation: String,
    },
    /// The namespace's name is too long for the policy `owned`.
    NameTooLong(Namespace),
    /// With the claims, the transaction would have too many operations.
    TooManyOperations {
        /// The number of keys to claim.
        keys: usize,
        /// The number of operations that claim them.
        added: usize,
        /// The number of other operations.
        given: usize,
    },
    /// The sender is not a member.
    NotAMember,
    /// The ledger could not be read.
    Read(#[from] ReadError),
}

impl ClaimError {
    /// The message for a user who names the owner with `option`, such as `--owner`.
    #[must_use]
    pub fn message(&self, option: &str) -> String {
        match self {
            Self::NoOwnedNamespace => format!("{option} applies only to puts into a namespace with the policy `owned`"),
            Self::InvalidOwner(text, error) => format!("{option} {}: {error}", quoted(text)),
            Self::ForeignOwner { owner, member, organisation } => {
                let member = quoted(member);
                let organisation = quoted(organisation);
                format!("{option}: {owner} is neither the sender {member} nor its organisation {organisation}")
            }
            Self::NameTooLong(namespace) => format!("the name '{namespace}' is too long for an owned namespace"),
            Self::TooManyOperations { keys, added, given } => format!(
                "claiming {keys} new keys adds {added} operations to the {given} that were given, but a transaction \
                 has at most {MAX_OPERATIONS}"
            ),
            Self::NotAMember => Rejection::UnknownMember.to_string(),
            Self::Read(error) => error.to_string(),
        }
    }

    /// What the user can do about it. It may be empty.
    #[must_use]
    pub fn hint(&self) -> String {
        match self {
            Self::NoOwnedNamespace => "nothing was sent; `quipu namespace list` shows the policies".to_owned(),
            Self::ForeignOwner { .. } => "put the key first, then hand it over with `quipu owner transfer`".to_owned(),
            Self::TooManyOperations { .. } => {
                format!("nothing was sent; put at most {} new keys in one transaction", MAX_OPERATIONS / 3)
            }
            _ => String::new(),
        }
    }
}

impl Client {
    /// Prepares claims for transactions of `sender`. New keys go to the sender, or to `owner`, which is the sender or its
    /// organisation in the notation of [`Owner::parse`]. `timeout` applies to each read.
    #[must_use]
    pub const fn claims<'a>(&'a self, sender: PublicKey, owner: Option<&'a str>, timeout: Duration) -> Claims<'a> {
        Claims { client: self, sender, owner, timeout }
    }

    /// For each of `keys` in an owned namespace, whether it has an owner.
    pub async fn have_owners(
        &self,
        namespace: &Namespace,
        keys: &[&[u8]],
        timeout: Duration,
    ) -> Result<Vec<bool>, ReadError> {
        if let Some(owners) = Policy::Owned.companion(namespace)
            && let Some(values) = self.read_in_bulk(&owners, keys, timeout).await?
        {
            if values.iter().flatten().any(|value| Owner::decode(value).is_err()) {
                return Err(ReadError::Mismatch);
            }
            return Ok(values.iter().map(Option::is_some).collect());
        }
        let owners = read_all(Vec::from_iter(keys.iter().map(|key| self.owner(namespace, key, None, timeout)))).await?;
        Ok(owners.iter().map(Option::is_some).collect())
    }

    /// Reads the current values of many keys of a namespace that is not sharded, in few requests.
    ///
    /// `None` means that the caller must read each key: they are few enough for one round trip, one has an invalid
    /// length, or the nodes are of a release without this request.
    pub(crate) async fn read_in_bulk(
        &self,
        namespace: &Namespace,
        keys: &[&[u8]],
        timeout: Duration,
    ) -> Result<Option<Vec<Option<Vec<u8>>>>, ReadError> {
        if keys.len() <= CONCURRENT_READS {
            return Ok(None);
        }
        let keys = Vec::from_iter(keys.iter().map(|key| StateKey::new(namespace, key)));
        let wanted = BTreeSet::from_iter(keys.iter().cloned());
        match Box::pin(self.read_values(wanted, None, timeout)).await {
            Ok(values) => Ok(keys.iter().map(|key| values.get(key).cloned()).collect()),
            Err(ReadError::Client(ClientError::Protocol { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Claims<'_> {
    /// Puts a claim in front of `operations` for every key without an owner that they put into an owned namespace.
    pub async fn add(&self, operations: &[Operation]) -> Result<Claimed, ClaimError> {
        let mut owned = Vec::new();
        for namespace in keys_to_claim(operations).into_keys() {
            if self.client.policy(namespace, self.timeout).await? == Some(Policy::Owned) {
                owned.push(namespace.clone());
            }
        }
        self.add_in(&owned, operations).await
    }

    /// Like [`Self::add`], if the `owned` namespaces are known.
    pub async fn add_in(&self, owned: &[Namespace], operations: &[Operation]) -> Result<Claimed, ClaimError> {
        let mut written = keys_to_claim(operations);
        written.retain(|namespace, _| owned.contains(namespace));
        if written.is_empty() && self.owner.is_some() {
            return Err(ClaimError::NoOwnedNamespace);
        }
        let mut unowned = Vec::new();
        for (namespace, keys) in written {
            let is_owned = self.client.have_owners(namespace, &keys, self.timeout).await?;
            let keys = keys.into_iter().zip(is_owned).filter(|(_, is_owned)| !is_owned);
            unowned.extend(keys.map(|(key, _)| (namespace, key)));
        }
        if unowned.is_empty() && self.owner.is_none() {
            return Ok(Claimed::none(operations));
        }
        prepend_claims(&self.owner().await?, &unowned, operations)
    }

    /// Reads the membership, and returns the owner of new keys.
    pub async fn owner(&self) -> Result<Owner, ClaimError> {
        let members = self.client.reader(self.timeout).members_of(&[self.sender]).await?.members;
        let sender = members.get(&self.sender).ok_or(ClaimError::NotAMember)?;
        let Some(text) = self.owner else {
            return Ok(Owner::Member(Name::new(sender.name.as_str()).map_err(|_| ReadError::Mismatch)?));
        };
        let owner = parse_owner(text, members.membership())?;
        if owner.is_represented_by(sender) {
            return Ok(owner);
        }
        let member = sender.name.clone();
        let organisation = sender.organisation.clone();
        Err(ClaimError::ForeignOwner { owner, member, organisation })
    }
}

impl Claimed {
    /// The operations as they are.
    #[must_use]
    pub fn none(operations: &[Operation]) -> Self {
        Self { operations: operations.to_vec(), added: 0 }
    }

    /// Claims for `owner` every key that `operations` put into `namespace`. It reads nothing, so it suits offline signing.
    pub fn all(owner: &Owner, namespace: &Namespace, operations: &[Operation]) -> Result<Self, ClaimError> {
        let keys = keys_to_claim(operations).remove(namespace).unwrap_or_default();
        let keys = Vec::from_iter(keys.into_iter().map(|key| (namespace, key)));
        prepend_claims(owner, &keys, operations)
    }
}

/// Like [`Owner::parse`], with an error that quotes the text.
pub(crate) fn parse_owner(text: &str, membership: &Membership) -> Result<Owner, ClaimError> {
    Owner::parse(text, membership).map_err(|error| ClaimError::InvalidOwner(text.to_owned(), error))
}

/// The namespace that holds the owners of the keys of `namespace`.
pub(crate) fn owners_of(namespace: &Namespace) -> Result<Namespace, ClaimError> {
    let owners = Policy::Owned.companion(namespace);
    owners.ok_or_else(|| ClaimError::NameTooLong(namespace.clone()))
}

/// The distinct keys that `operations` put, except those whose owner they have set before.
fn keys_to_claim(operations: &[Operation]) -> BTreeMap<&Namespace, Vec<&[u8]>> {
    let mut seen = BTreeSet::new();
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for operation in operations {
        let Operation::Put { namespace, key, .. } = operation else {
            continue;
        };
        let is_claimed = Policy::Owned.companion(namespace).is_some_and(|owners| seen.contains(&(owners, key)));
        if seen.insert((namespace.clone(), key)) && !is_claimed {
            keys.entry(namespace).or_default().push(key.as_slice());
        }
    }
    keys
}

fn prepend_claims(owner: &Owner, keys: &[(&Namespace, &[u8])], given: &[Operation]) -> Result<Claimed, ClaimError> {
    let mut operations = Vec::new();
    for (namespace, key) in keys {
        operations.extend(owner.claim(&owners_of(namespace)?, key));
    }
    let added = operations.len();
    operations.extend_from_slice(given);
    if added > 0 && operations.len() > MAX_OPERATIONS {
        let keys = keys.len();
        let given = given.len();
        return Err(ClaimError::TooManyOperations { keys, added, given });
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
        let operations = [put("a", 1), put("a", 1), put("a.owner", 2), put("a", 2), put("a", 3), put("a.owner", 3)];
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
        assert!(claim(342).unwrap_err().hint().contains("at most 341 new keys"));
    }
}
