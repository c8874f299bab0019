//! Checks who has put a marker. The namespace's writers may have been others at that time than they are now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use quipu_client::protocol::{Listed, Unavailable};
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_HEADER_BYTES;
use quipu_ledger::membership::{Member, Membership};
use quipu_ledger::operation::{Operation, Version};

use super::Markers;

/// The limit for each read. While a node is down, the client looks for a pruned block for all that time.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys that the gateway has had since it started, and the names and organisations of their members.
#[derive(Debug, Default)]
pub(super) struct OwnMembers {
    keys: BTreeSet<PublicKey>,
    names: BTreeSet<[String; 2]>,
    /// For each key that is not listed, the membership block in which to look for it next. `None` once it was found, or
    /// the genesis was reached.
    searches: BTreeMap<PublicKey, Option<Height>>,
    /// The keys that such a search has found, and those that an edit has given to a member.
    unlisted_keys: BTreeSet<PublicKey>,
    /// The key files of the configuration that have held a current or former member's key.
    identified: BTreeSet<String>,
    /// The other key files, as the log has last named them.
    pub(super) reported: Vec<String>,
}

/// A key file of the configuration, and its key if it can be opened.
pub(super) type KeyFile = (String, Option<PublicKey>);

#[allow(deprecated, reason = "a key identifies its member even after a revocation")]
impl OwnMembers {
    pub(super) fn add(&mut self, keys: &[PublicKey], membership: &Membership) {
        self.keys.extend(keys);
        self.names.extend(keys.iter().filter_map(|key| membership.member(key)).map(names));
    }

    /// Whether `key` is known to be a member's, or to have been one.
    pub(super) fn is_known(&self, key: &PublicKey, membership: &Membership) -> bool {
        membership.member(key).is_some() || self.unlisted_keys.contains(key)
    }

    /// Returns those of `files` that have held no member's key since the gateway started.
    pub(super) fn unidentified(&mut self, files: &[KeyFile], membership: &Membership) -> Vec<String> {
        for (file, key) in files {
            if key.is_some_and(|key| self.is_known(&key, membership)) {
                self.identified.insert(file.clone());
            }
        }
        files.iter().map(|(file, _)| file).filter(|file| !self.identified.contains(*file)).cloned().collect()
    }

    /// The key outlasts a revocation, and the names outlast a key rotation.
    pub(super) fn contains(&self, member: &Member) -> bool {
        self.keys.contains(&member.key) || self.names.contains(&names(member))
    }
}

fn names(member: &Member) -> [String; 2] {
    [member.name.clone(), member.organisation.clone()]
}

pub(super) enum Author {
    /// One of the gateway's members, with this transaction unless its block is pruned.
    Own(Option<TransactionId>),
    /// The member of this name has put the marker or, if its block is pruned, may have.
    Other(String),
}

impl Markers {
    /// Finds the members to whom edits have given any of `keys`. A key that is still unknown is looked up at each call,
    /// because an edit may give it at any time.
    pub(super) async fn learn_given_names(
        &self,
        reader: &Reader,
        keys: &[PublicKey],
        membership: &Membership,
    ) -> Result<(), ReadError> {
        let mut lookups = Vec::new();
        for key in keys {
            if !self.own.lock().is_known(key, membership) {
                lookups.push(self.learn_given_name(reader, *key));
            }
        }
        try_join_all(lookups).await.map(drop)
    }

    async fn learn_given_name(&self, reader: &Reader, key: PublicKey) -> Result<(), ReadError> {
        if let Some((_, signer)) = reader.signer(&key).await? {
            let mut own = self.own.lock();
            own.names.insert([signer.name.as_str().to_owned(), signer.organisation.as_str().to_owned()]);
            own.unlisted_keys.insert(key);
        }
        Ok(())
    }

    /// Finds the name that `key` had before it was rotated or revoked, from the membership block at `newest` backwards.
    /// If this is cancelled, the next call continues the work.
    #[allow(deprecated, reason = "this searches past membership blocks")]
    pub(super) async fn learn_former_name(
        &self,
        reader: &Reader,
        key: PublicKey,
        newest: Height,
    ) -> Result<(), ReadError> {
        let is_first_call = !self.own.lock().searches.contains_key(&key);
        let mut next = *self.own.lock().searches.entry(key).or_insert(Some(newest));
        // A node of release 0.4 may not answer that in time. The search then starts from the newest block.
        if is_first_call
            && let Ok(found) = reader.client().ever_listed(&[Listed::MemberKey(key)], newest, reader.timeout()).await
        {
            next = found.into_values().next();
            self.own.lock().searches.insert(key, next);
        }
        while let Some(height) = next {
            let block = reader.client().past_membership(height, reader.timeout()).await?;
            let mut own = self.own.lock();
            next = block.previous_membership();
            if let Some(member) = block.membership().and_then(|membership| membership.member(&key)) {
                own.names.insert(names(member));
                own.unlisted_keys.insert(key);
                next = None;
            }
            own.searches.insert(key, next);
        }
        Ok(())
    }

    /// Who has sent the `put` of a marker that has this version.
    #[allow(deprecated, reason = "without the block, every listed writer is a suspect, whatever key it had")]
    pub(super) async fn author(&self, reader: &Reader, put: &Operation, version: Version) -> Result<Author, ReadError> {
        let (signed, members) = match reader.block(version.height).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => {
                (None, membership_block_at(reader, version.height).await?)
            }
            recorded => {
                let recorded = recorded?;
                let found = recorded.transactions().find(|(position, ..)| *position == version.position);
                // With this check, the receipt of `wait=certified` is one of this request.
                let found = found.filter(|(_, it, _)| it.body().operations.contains(put));
                let (_, signed, _) = found.ok_or(ReadError::Mismatch)?;
                if self.own.lock().keys.contains(&signed.body().sender) {
                    return Ok(Author::Own(Some(signed.id())));
                }
                let members = reader.block(recorded.block().header().membership).await?;
                (Some((signed.id(), signed.body().sender)), members.block().clone())
            }
        };
        let membership = members.membership().ok_or(ReadError::Mismatch)?;
        let suspects: Vec<Member> = match signed {
            Some((_, sender)) => Vec::from_iter(reader.past_sender(&sender, version.height, membership).await?),
            None => membership.members.iter().filter(|it| membership.may_write(it, &self.namespace)).cloned().collect(),
        };
        let own = self.own.lock();
        match suspects.iter().find(|member| !own.contains(member)) {
            Some(other) => Ok(Author::Other(other.name.clone())),
            None if suspects.is_empty() => Err(ReadError::Mismatch),
            None => Ok(Author::Own(signed.map(|(id, _)| id))),
        }
    }
}

/// The membership block in force at a pruned height. A network without certificates serves no headers, so there the
/// current one has to do.
async fn membership_block_at(reader: &Reader, height: Height) -> Result<Block, ReadError> {
    let current = reader.membership_block().await?;
    if current.header().height < height || current.membership().is_some_and(|it| !it.parameters.certificates) {
        return Ok(current);
    }
    let batch = reader.headers(height).await?;
    let header = batch.and_then(|batch| codec::decode::<Header>(&batch.links.first()?.header, MAX_HEADER_BYTES).ok());
    Ok(reader.block(header.ok_or(ReadError::Mismatch)?.membership).await?.block().clone())
}
