//! Checks who has put a marker. The namespace's writers may have been others at that time than they are now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_client::protocol::{Listed, Unavailable};
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::{Block, Header, Items};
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
    /// For each key that is no member's, the membership block in which to look for it next. `None` once it was found, or
    /// the genesis was reached.
    searches: BTreeMap<PublicKey, Option<Height>>,
    /// The keys that such a search has found.
    former_keys: BTreeSet<PublicKey>,
    /// The key files of the configuration that have held a current or former member's key.
    identified: BTreeSet<String>,
    /// The other key files, as the log has last named them.
    pub(super) reported: Vec<String>,
}

/// A key file of the configuration, and its key if it can be opened.
pub(super) type KeyFile = (String, Option<PublicKey>);

impl OwnMembers {
    pub(super) fn add(&mut self, keys: &[PublicKey], membership: &Membership) {
        self.keys.extend(keys);
        self.names.extend(keys.iter().filter_map(|key| membership.member(key)).map(names));
    }

    /// Returns those of `files` that have held no member's key since the gateway started.
    pub(super) fn unidentified(&mut self, files: &[KeyFile], membership: &Membership) -> Vec<String> {
        let is_known = |key: PublicKey| membership.member(&key).is_some() || self.former_keys.contains(&key);
        let of_members = files.iter().filter(|(_, key)| key.is_some_and(is_known));
        self.identified.extend(of_members.map(|(file, _)| file.clone()));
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
    /// Finds the name that `key` had before it was rotated or revoked, from the membership block at `newest` backwards.
    /// If this is cancelled, the next call continues the work.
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
            let recorded = reader.block(height).await?;
            let Items::Membership(record) = &recorded.block().body().items else {
                return Err(ReadError::Mismatch);
            };
            let mut own = self.own.lock();
            // Heights must decrease, so that a faulty node cannot cause an endless loop.
            next = record.before().filter(|before| *before < height);
            if let Some(member) = record.membership().member(&key) {
                own.names.insert(names(member));
                own.former_keys.insert(key);
                next = None;
            }
            own.searches.insert(key, next);
        }
        Ok(())
    }

    /// Who has sent the `put` of a marker that has this version.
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
        let own = self.own.lock();
        let is_suspect = |member: &&Member| match signed {
            Some((_, sender)) => member.key == sender,
            None => membership.may_write(member, &self.namespace),
        };
        let suspects = Vec::from_iter(membership.members.iter().filter(is_suspect));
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
