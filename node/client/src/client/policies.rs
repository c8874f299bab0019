//! Reads of protocol levels, policies, owners and their names, and the precise causes of refusals.

use std::time::Duration;

use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::Block;
use quipu_ledger::governance::{policy_key, system_namespace};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::policy::{Detail, Owner, Policy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rule_list::DetailText;

use super::{Checked, RoutedRequest};
use crate::protocol::{
    AnyRequestBody, ChainGovernance, Consistency, Entry, ExtendedRequestBody, ExtendedResponseBody, NodeLevels,
    ResponseBody, TransactionStatus,
};
use crate::{Client, ClientError, ReadError};

fn extended(response: ResponseBody) -> Result<ExtendedResponseBody, ReadError> {
    match response {
        ResponseBody::Unavailable(cause) => Err(cause.into()),
        response => ExtendedResponseBody::from_response(&response).ok_or(ReadError::Mismatch),
    }
}

impl Client {
    /// Reads the chain's protocol level and its policies. The read is linearizable.
    ///
    /// # Errors
    /// [`ReadError`]. It is [`ClientError::Protocol`] if only nodes of a release without levels can be reached.
    pub async fn governance(&self, timeout: Duration) -> Result<ChainGovernance, ReadError> {
        let consistency = Consistency::Linearizable;
        let request = ExtendedRequestBody::Governance { consistency };
        match self.read_extended(request, None, timeout).await? {
            ExtendedResponseBody::Governance(governance) => Ok(governance),
            _ => Err(ReadError::Mismatch),
        }
    }

    /// Reads the levels of the node in `slot`. `None` if it runs a release without levels, which implements level 0.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn node_levels(&self, slot: Slot, timeout: Duration) -> Result<Option<NodeLevels>, ReadError> {
        match self.read_extended(ExtendedRequestBody::Levels, Some(slot), timeout).await {
            Ok(ExtendedResponseBody::Levels(levels)) => Ok(Some(levels)),
            Ok(_) => Err(ReadError::Mismatch),
            Err(ReadError::Client(ClientError::Protocol { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the policy of a namespace. A policy never changes once it is set. This works with nodes of every release.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn policy(&self, namespace: &Namespace, timeout: Duration) -> Result<Option<Policy>, ReadError> {
        Ok(self.policy_record(namespace, timeout).await?.map(|(policy, _)| policy))
    }

    /// Reads a policy and the height of the block that set it. Up to that height the companion was an ordinary
    /// namespace, whose writers could imitate any record.
    pub(super) async fn policy_record(
        &self,
        namespace: &Namespace,
        timeout: Duration,
    ) -> Result<Option<(Policy, Height)>, ReadError> {
        let key = policy_key(namespace);
        let Some(record) = self.reader(timeout).get(&system_namespace(), key.key()).await? else {
            return Ok(None);
        };
        // At level 0 the record can be ordinary data, if the membership has listed the system namespace.
        match self.governance(timeout).await {
            Ok(governance) => Ok(governance.policy(namespace).map(|policy| (policy, record.version.height))),
            Err(ReadError::Client(ClientError::Protocol { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the current membership, which [`Owner::parse`] needs. The read is linearizable. To learn who may sign, use
    /// [`Self::members`]: the membership still lists the keys that an organisation has revoked or replaced alone.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn membership(&self, timeout: Duration) -> Result<Membership, ReadError> {
        let block = self.reader(timeout).membership_block().await?;
        block.membership().cloned().ok_or(ReadError::Mismatch)
    }

    /// Reads the owner of a key in a namespace with [`Policy::Owned`], now or after the block `at`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn owner(
        &self,
        namespace: &Namespace,
        key: &[u8],
        at: Option<Height>,
        timeout: Duration,
    ) -> Result<Option<Owner>, ReadError> {
        let Some(owners) = Policy::Owned.companion(namespace) else {
            return Ok(None);
        };
        if let Some(at) = at
            && self.policy_record(namespace, timeout).await?.is_none_or(|(_, since)| at <= since)
        {
            return Ok(None);
        }
        let (entry, _) = self.read_entry(&owners, key, at, timeout).await?;
        let owner = entry.map(|entry| Owner::decode(&entry.value).map_err(|_| ReadError::Mismatch));
        owner.transpose()
    }

    /// Reads the precise cause if a policy refused the transaction. Receipts do not cover it, so it is as a node reports
    /// it. `None` for any other outcome, and for a cause that this version does not know.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn detail(&self, status: &TransactionStatus, timeout: Duration) -> Result<Option<Detail>, ReadError> {
        Ok(self.failure_text(status, timeout).await?.map(|text| text.detail))
    }

    pub(super) async fn failure_text(
        &self,
        status: &TransactionStatus,
        timeout: Duration,
    ) -> Result<Option<DetailText>, ReadError> {
        let Outcome::Failed(Reason::NotPermitted { .. } | Reason::RequirementFailed { .. }) = status.outcome else {
            return Ok(None);
        };
        self.detail_text(status.version, timeout).await
    }

    pub(crate) async fn detail_text(
        &self,
        version: Version,
        timeout: Duration,
    ) -> Result<Option<DetailText>, ReadError> {
        match self.read_extended(ExtendedRequestBody::Detail { version }, None, timeout).await {
            Ok(ExtendedResponseBody::Detail(code)) => Ok(code.as_deref().and_then(DetailText::parse)),
            Ok(_) => Err(ReadError::Mismatch),
            Err(ReadError::Client(ClientError::Protocol { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sends a request of `quipu-client/2`, to the node in `only` if that is given.
    ///
    /// # Errors
    /// Like [`Self::call`]. Nodes that speak only `quipu-client/1` count as [`ClientError::Protocol`].
    pub async fn call_extended(
        &self,
        body: ExtendedRequestBody,
        only: Option<Slot>,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        self.run_request(RoutedRequest::new(&AnyRequestBody::Extended(body), only), timeout).await
    }

    pub(crate) async fn read_extended(
        &self,
        body: ExtendedRequestBody,
        only: Option<Slot>,
        timeout: Duration,
    ) -> Result<ExtendedResponseBody, ReadError> {
        extended(self.call_extended(body, only, timeout).await?)
    }

    /// Like [`Self::read_extended`], for a response that names no height, so that only equal ones agree. If its data
    /// changes often, no two voters give the same one, and further rounds would not help.
    pub(crate) async fn read_changing(
        &self,
        body: ExtendedRequestBody,
        timeout: Duration,
    ) -> Result<Checked<ExtendedResponseBody>, ReadError> {
        let body = AnyRequestBody::Extended(body);
        let request = RoutedRequest { has_fallback: true, ..RoutedRequest::new(&body, None) };
        match self.run_checked(request, timeout).await? {
            Checked::Accepted(response) => extended(response).map(Checked::Accepted),
            Checked::Differing(response) => match extended(response) {
                Ok(response) => Ok(Checked::Differing(response)),
                // One node's refusal must not end the read.
                Err(_) => {
                    extended(self.run_request(RoutedRequest::new(&body, None), timeout).await?).map(Checked::Accepted)
                }
            },
        }
    }

    /// Reads an executed block.
    pub(crate) async fn read_block(&self, wanted: Height, timeout: Duration) -> Result<Block, ReadError> {
        Ok(self.reader(timeout).block(wanted).await?.block().clone())
    }

    /// A linearizable read of one key. Also returns the height of the state that was read.
    pub(crate) async fn read_entry(
        &self,
        namespace: &Namespace,
        key: &[u8],
        at: Option<Height>,
        timeout: Duration,
    ) -> Result<(Option<Entry>, Height), ReadError> {
        let reader = self.reader(timeout);
        reader.get_at(namespace, key, at, Consistency::Linearizable).await
    }
}
