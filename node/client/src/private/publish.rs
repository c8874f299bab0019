//! Publishing an organisation's recipient.

use quipu_ledger::governance::system_namespace;
use quipu_ledger::rule_list::{RULES_PREFIX, RuleList};

use super::error::{PrivateError, Result};
use super::recipient::Recipient;
use super::records::{READER_PREFIX, rules};
use super::{Identity, PrivateNamespace};
use crate::protocol::Unavailable;
use crate::{Applied, ReadError, ReadOptions, Writer};

impl PrivateNamespace {
    /// Publishes the identity's current recipient for this organisation. Returns `None` if it was published already.
    /// Unless `replace` is set, a key that the organisation has replaced in any private namespace is not published again:
    /// the published recipient stays, and the result is `None`.
    ///
    /// # Errors
    /// Unless `replace` is set: [`PrivateError::WrongIdentity`] if the identity lacks the published key, and
    /// [`PrivateError::Identity`] if its own key has been replaced and no other is published, or if the nodes lack the
    /// history to tell and another is.
    pub async fn publish(&self, identity: &Identity, replace: bool) -> Result<Option<Applied>> {
        self.check().await?;
        let name = self.organisation();
        let new = identity.recipient();
        let (record, published) = self.reader_record(name).await?;
        match published {
            Some(old) if old.text() == new => return Ok(None),
            _ if replace => {}
            Some(old) if !identity.has_key_of(&old) => return Err(PrivateError::WrongIdentity(name.into())),
            published => match (Box::pin(self.is_replaced(&new)).await?, published) {
                // A lack of history must not stop an organisation's first run.
                (Some(false), _) | (None, None) => {}
                (Some(true), Some(_)) => return Ok(None),
                (Some(true), None) | (None, Some(_)) => {
                    let text = "the last key of the identity file is not the one that your organisation has published \
                                last; use its current file, or add a new key with `quipu private init --rotate`";
                    return Err(PrivateError::Identity(text.into()));
                }
            },
        }
        let put = self.put_operation(READER_PREFIX, name, new);
        let operations = [self.unchanged(READER_PREFIX, name, record), put];
        self.apply(name, &operations).await.map(Some)
    }

    /// Whether this organisation has published `recipient` in a private namespace, and has last published another there.
    /// `None` if the nodes lack the history to tell.
    async fn is_replaced(&self, recipient: &str) -> Result<Option<bool>> {
        let Writer { client, timeout, .. } = &self.writer;
        let key = [READER_PREFIX, self.organisation()].concat();
        let system = system_namespace();
        let all_keys = ReadOptions::default();
        let all_versions = ReadOptions::default();
        let lists = client.scan(&system, RULES_PREFIX.as_bytes(), &all_keys, *timeout).await?;
        let is_it = |value: &[u8]| Recipient::parse(value).is_some_and(|it| it.text() == recipient);
        let mut published = Vec::new();
        for entry in lists.items {
            let is_private = |name: &_| RuleList::decode(&entry.value).is_ok_and(|list| list == rules(name));
            if let Some(namespace) = RuleList::namespace_of(&entry.key).filter(is_private)
                && let Some(current) = self.entry(&namespace, key.as_bytes(), None).await?
            {
                published.push((current.version, is_it(&current.value), namespace));
            }
        }
        // The usual case needs no history, which a pruned node lacks.
        if matches!(published.iter().max(), Some((_, true, _))) {
            return Ok(Some(false));
        }
        for (.., namespace) in published.iter().filter(|(_, is_current, _)| !is_current) {
            let history = match client.history(namespace, key.as_bytes(), &all_versions, *timeout).await {
                Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => return Ok(None),
                history => history?.items,
            };
            if history.iter().filter_map(|old| old.value.as_ref()).any(|old| is_it(old)) {
                return Ok(Some(true));
            }
        }
        Ok(Some(false))
    }
}
