//! Publishing an organisation's recipient.

use quipu_ledger::governance::system_namespace;
use quipu_ledger::rule_list::{RULES_PREFIX, RuleList};

use super::error::{PrivateError, Result};
use super::identity::Recipient;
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
    /// [`PrivateError::Identity`] if its own key has been replaced and no other is published.
    pub async fn publish(&self, identity: &Identity, replace: bool) -> Result<Option<Applied>> {
        self.check().await?;
        let (name, new) = (self.organisation(), identity.recipient());
        let (record, published) = self.reader_record(name).await?;
        match published {
            Some(old) if old.text() == new => return Ok(None),
            _ if replace => {}
            Some(old) if !identity.has_key_of(&old) => return Err(PrivateError::WrongIdentity(name.into())),
            Some(_) if Box::pin(self.is_replaced(&new)).await? => return Ok(None),
            Some(_) => {}
            None => match Box::pin(self.is_replaced(&new)).await {
                // A node that has joined from a snapshot lacks history, which must not stop an organisation's first run.
                Ok(false) | Err(PrivateError::Read(ReadError::Unavailable(Unavailable::NotKnownHere { .. }))) => {}
                Ok(true) => {
                    let text = "your organisation has replaced the last key of the identity file; use its current \
                                file, or add a new key with `quipu private init --rotate`";
                    return Err(PrivateError::Identity(text.into()));
                }
                Err(error) => return Err(error),
            },
        }
        let put = self.put_operation(READER_PREFIX, name, new);
        let operations = [self.unchanged(READER_PREFIX, name, record), put];
        self.apply(name, &operations).await.map(Some)
    }

    /// Whether this organisation has published `recipient` in a private namespace, and has last published another there.
    async fn is_replaced(&self, recipient: &str) -> Result<bool> {
        let (Writer { client, timeout, .. }, key) = (&self.writer, [READER_PREFIX, self.organisation()].concat());
        let (system, all_keys, all_versions) = (system_namespace(), ReadOptions::default(), ReadOptions::default());
        let lists = client
            .scan(&system, RULES_PREFIX.as_bytes(), &all_keys, *timeout)
            .await?;
        for entry in lists.items {
            let is_private = |name: &_| RuleList::decode(&entry.value).is_ok_and(|list| list == rules(name));
            let Some(namespace) = RuleList::namespace_of(&entry.key).filter(is_private) else {
                continue;
            };
            let history = client
                .history(&namespace, key.as_bytes(), &all_versions, *timeout)
                .await?;
            let values = history.items.iter().filter_map(|version| version.value.as_ref());
            let published = Vec::from_iter(values.filter_map(|value| Some(Recipient::parse(value)?.text())));
            if published.iter().any(|old| old == recipient) && published.last().is_some_and(|last| last != recipient) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
