//! A member's view of a private namespace, and the reads of its records, with state proofs if the network has them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use parking_lot::Mutex;
use quipu_crypto::id::Height;
use quipu_ledger::codec;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::members::{DELEGATIONS_KEY, Delegation, MemberRecords, Members, NewKey, REPLACED_PREFIX, Signer};
use quipu_ledger::membership::{Member, Membership};
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::{StateProof, StateQuery, VerifiedState};
use quipu_ledger::rule_list::RuleList;
use quipu_ledger::shard::ShardRecord;
use quipu_ledger::state::StateKey;

use super::error::{PrivateError, Result};
use super::identity::Identity;
use super::opening::QualifiedKey;
use super::recipient::Recipient;
use super::records::{ACCESS_PREFIX, Access, READER_PREFIX, rules};
use crate::client::invalid_proof;
use crate::protocol::{Consistency, Entry, MAX_PAGE_ENTRIES, RequestBody, ResponseBody};
use crate::{ProofError, ReadError, ReadOptions, Writer};

/// How long a read waits for a proof of the latest state before it also asks for one of a fixed height.
const FIXED_HEIGHT_DELAY: Duration = Duration::from_millis(50);

/// Reads the members as far as the writer's key is concerned, and the height of their membership. It checks that
/// membership against a certificate if the network has them. The records are still a node's word.
async fn verified_membership(Writer { client, key, timeout, .. }: &Writer) -> Result<(Members, Height)> {
    let reader = client.reader(*timeout);
    let keys = [key.public()];
    // A membership change has two blocks, and each can come between the two requests.
    for _ in 0..3 {
        let read = reader.members_of(&keys).await?;
        let block = read.block.id();
        match client.certification(block.height, *timeout).await {
            Ok(certified) if certified.in_force != block => {}
            Ok(_) | Err(ProofError::Unsupported) => return Ok((read.members, block.height)),
            Err(error) => return Err(error.into()),
        }
    }
    Err(invalid_proof("it contradicts the membership that a node has reported").into())
}

/// The writer's member, given the result of [`verified_membership`]. A node that could misstate its organisation could
/// have a value encrypted for the readers of another organisation's key.
///
/// No proof shows that a key is in force *now*, because a node can prove the state before a revocation. So for a listed
/// key, whose organisation the membership proves, a proof would add nothing.
#[allow(deprecated, reason = "this finds the listed key, under which an edit stores its record")]
async fn verified_member(writer: &Writer, reported: &Members) -> Result<Member> {
    let key = writer.key.public();
    let membership = reported.membership();
    let member = reported.get(&key).ok_or(PrivateError::NotAMember)?;
    if membership.member(&key).is_some() {
        return Ok(member.clone());
    }
    let system = system_namespace();
    let signer = proven_entry(writer, &system, &Signer::key(&key), None).await?.ok_or(PrivateError::NotAMember)?;
    let Signer { name, organisation, consent } = Signer::decode(&signer.value).map_err(invalid_proof)?;
    // On a network without state proofs, the caller's own signature is all that protects it.
    if !(NewKey { key, consent }).is_proven_for(&organisation, &name) {
        return Err(invalid_proof("the signing key has not consented to being the member that it names").into());
    }
    let is_named = |it: &Member| it.name == name.as_str() && it.organisation == organisation.as_str();
    let listed = membership.members.iter().find(|it| is_named(it)).ok_or(PrivateError::NotAMember)?;
    let record_key = format!("{REPLACED_PREFIX}{}", listed.key).into_bytes();
    let record = proven_entry(writer, &system, &record_key, None).await?.ok_or(PrivateError::NotAMember)?;
    // The delegations do not decide who is in force, but there are no records without them.
    let mut records = MemberRecords::default();
    records.insert(DELEGATIONS_KEY.as_bytes(), &codec::encode(&Vec::<Delegation>::new())).map_err(invalid_proof)?;
    records.insert(&record_key, &record.value).map_err(invalid_proof)?;
    let proven = Members::new(Arc::clone(membership), Arc::new(records));
    proven.get(&key).cloned().ok_or(PrivateError::NotAMember)
}

/// A private namespace, as one member uses it. It keeps the membership of the time when it was opened.
#[derive(Clone, Debug)]
pub struct PrivateNamespace {
    pub(super) writer: Writer,
    pub(super) namespace: Namespace,
    pub(super) member: Member,
    pub(super) membership: Arc<Membership>,
    membership_height: Height,
}

impl PrivateNamespace {
    /// Acts as the writer's member, with its client and timeout.
    ///
    /// # Errors
    /// [`PrivateError::NotAMember`], or if the member cannot be read or proven.
    pub async fn open(writer: Writer, namespace: Namespace) -> Result<Self> {
        let (members, membership_height) = Box::pin(verified_membership(&writer)).await?;
        let member = Box::pin(verified_member(&writer, &members)).await?;
        Ok(Self { writer, namespace, member, membership: Arc::clone(members.membership()), membership_height })
    }

    /// The member's organisation.
    #[must_use]
    pub fn organisation(&self) -> &str {
        &self.member.organisation
    }

    /// Checks that the namespace exists, has exactly the [`rules`] and no policy, and is not sharded. Every call that
    /// writes or deletes does this first.
    ///
    /// # Errors
    /// [`PrivateError::NotPrivate`], or if a read fails.
    pub async fn check(&self) -> Result<()> {
        let Writer { client, timeout, .. } = &self.writer;
        let namespace = &self.namespace;
        let system = system_namespace();
        let shard = ShardRecord::key(namespace);
        let cause = if self.membership.rights(namespace).is_none() {
            "it does not exist"
        } else if client.policy(namespace, *timeout).await?.is_some() {
            "it has a policy"
        } else if client.read_entry(&system, &shard, None, *timeout).await?.0.is_some() {
            "it is sharded"
        } else {
            return self.check_rules(None).await;
        };
        Err(PrivateError::NotPrivate(namespace.clone(), cause))
    }

    pub(super) async fn check_rules(&self, at: Option<Height>) -> Result<()> {
        let namespace = &self.namespace;
        let expected = rules(&self.namespace);
        // The unproven read also checks the protocol level, and answers on a chain that is too new for a proof.
        if self.writer.client.rules(namespace, at, self.writer.timeout).await? == expected
            && let Some(record) = self.entry(&system_namespace(), &RuleList::key(namespace), at).await?
            && RuleList::decode(&record.value).is_ok_and(|proven| proven == expected)
        {
            return Ok(());
        }
        let cause = "its rules are not the three for private values";
        Err(PrivateError::NotPrivate(namespace.clone(), cause))
    }

    /// The recipient that an organisation of the network has published, if it is valid.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn recipient(&self, organisation: &str) -> Result<Option<String>> {
        match self.reader(organisation).await {
            Err(PrivateError::NoRecipient(_)) => Ok(None),
            reader => Ok(Some(reader?.1.text())),
        }
    }

    /// Checks that `identity` opens the files that writers make for this organisation.
    ///
    /// # Errors
    /// [`PrivateError::WrongIdentity`], [`PrivateError::NoRecipient`], or if the read fails.
    pub async fn check_identity(&self, identity: &Identity) -> Result<()> {
        self.check_reader(&self.reader(self.organisation()).await?, identity)
    }

    /// Refuses a recipient of this organisation whose files `identity` could not open.
    pub(super) fn check_reader(&self, (name, recipient): &(String, Recipient), identity: &Identity) -> Result<()> {
        if name == self.organisation() && !identity.has_key_of(recipient) {
            return Err(PrivateError::WrongIdentity(name.clone()));
        }
        Ok(())
    }

    pub(super) fn is_in_network(&self, organisation: &str) -> bool {
        self.membership.organisations.iter().any(|it| it.name == organisation)
    }

    pub(super) async fn reader(&self, name: &str) -> Result<(String, Recipient)> {
        if self.is_in_network(name)
            && let (_, Some(recipient)) = self.reader_record(name).await?
        {
            return Ok((name.to_owned(), recipient));
        }
        Err(PrivateError::NoRecipient(name.to_owned()))
    }

    /// The record of an organisation's recipient, and the recipient if it is valid. It is not if the organisation has
    /// been removed since it was published, because the name then has a new holder.
    pub(super) async fn reader_record(&self, name: &str) -> Result<(Option<Vec<u8>>, Option<Recipient>)> {
        let Writer { client, timeout, .. } = &self.writer;
        let key = [READER_PREFIX, name].concat();
        let Some(entry) = self.entry(&self.namespace, key.as_bytes(), None).await? else {
            return Ok((None, None));
        };
        let since = entry.version.height;
        let has_stayed = Box::pin(client.has_stayed(name, since, self.membership_height, *timeout)).await?;
        let recipient = Recipient::parse(&entry.value).filter(|_| has_stayed);
        Ok((Some(entry.value), recipient))
    }

    pub(super) fn qualify(&self, key: &str) -> Result<QualifiedKey> {
        QualifiedKey::new(self.writer.network, &self.namespace, key)
    }

    pub(super) async fn access(&self, key: &str) -> Result<Option<Access>> {
        let record = self.record(ACCESS_PREFIX, key).await?;
        record.map(|record| Access::decode(key, &record)).transpose()
    }

    pub(super) async fn record(&self, prefix: &str, name: &str) -> Result<Option<Vec<u8>>> {
        let key = [prefix, name].concat();
        let entry = self.entry(&self.namespace, key.as_bytes(), None).await?;
        Ok(entry.map(|entry| entry.value))
    }

    pub(super) async fn entry(&self, namespace: &Namespace, key: &[u8], at: Option<Height>) -> Result<Option<Entry>> {
        proven_entry(&self.writer, namespace, key, at).await
    }

    /// The next page of all records and its cursor. Pages can be of different heights.
    pub(super) async fn page(&self, after: Option<Vec<u8>>) -> Result<(Vec<Entry>, Option<Vec<u8>>)> {
        let query = StateQuery::Prefix {
            namespace: self.namespace.clone(),
            prefix: Vec::new(),
            after: after.clone().map(Into::into),
        };
        let options = ReadOptions { after, limit: MAX_PAGE_ENTRIES as usize, ..ReadOptions::default() };
        let Writer { client, timeout, .. } = &self.writer;
        let page = client.scan(&self.namespace, &[], &options, *timeout).await?;
        Ok(match Box::pin(prove(&self.writer, &query, None, &page.items, page.height)).await? {
            Some(state) => (state.entries.into_iter().map(Entry::from).collect(), state.next),
            None => (page.items, page.next),
        })
    }
}

/// Reads a key after the block `at`, or else now, with a state proof if the network has them.
async fn proven_entry(writer: &Writer, namespace: &Namespace, key: &[u8], at: Option<Height>) -> Result<Option<Entry>> {
    let (entry, executed) = writer.client.read_entry(namespace, key, at, writer.timeout).await?;
    let query = StateQuery::Key(StateKey::new(namespace, key));
    let proven = Box::pin(prove(writer, &query, at, entry.as_slice(), executed)).await?;
    Ok(proven.map_or(entry, |mut state| state.entries.pop().map(Entry::from)))
}

/// Proves the state after the block `at`, or else the current one, in which an unproven read at the height `executed`
/// has `seen` some entries. `None` if the genesis, and not a node, says that the network has no state proofs.
async fn prove(
    Writer { client, timeout, .. }: &Writer,
    query: &StateQuery,
    at: Option<Height>,
    seen: &[Entry],
    executed: Height,
) -> Result<Option<VerifiedState>> {
    let refusal = &Mutex::new(None);
    let Some(network) = &client.verifier().await.ok().filter(crate::KnownNetwork::has_state_proofs) else {
        return Ok(None);
    };
    let attempt = |at: Option<Height>, delay| async move {
        let request = RequestBody::ProveState {
            question: query.clone(),
            at,
            since: network.trusted_height(),
            limit: MAX_PAGE_ENTRIES,
            consistency: Consistency::Linearizable,
        };
        let verify = |response| {
            if let ResponseBody::Unavailable(cause) = &response {
                *refusal.lock() = Some(cause.clone());
            }
            let ResponseBody::StateProof { proof } = response else {
                return Ok(None);
            };
            let proof = StateProof::decode(&proof).map_err(invalid_proof)?;
            if proof.question != *query || at.is_some_and(|at| at != proof.height) {
                return Err(invalid_proof("it does not show the requested record"));
            }
            // Every node is asked in the end, and one of them must not undo an erasure with an old proof.
            if seen.iter().any(|entry| entry.version.height > proof.height) {
                return Ok(None);
            }
            let (genesis, policy) = network.trust_for(&proof.certification).map_err(invalid_proof)?;
            proof.verify(genesis, &policy).map(Some).map_err(invalid_proof)
        };
        tokio::time::sleep(delay).await;
        client.first_verified(request, *timeout, verify).await
    };
    // On a busy chain, a node of release 0.5 proves only a fixed height. On an idle one, the last empty block may never
    // be certified.
    let mut attempts = vec![Box::pin(attempt(at, Duration::ZERO))];
    if at.is_none() {
        attempts.push(Box::pin(attempt(Some(executed), FIXED_HEIGHT_DELAY)));
    }
    match (select_ok(attempts).await, refusal.lock().take()) {
        (Err(ProofError::TimedOut), Some(cause)) => Err(ReadError::from(cause).into()),
        (proven, _) => Ok(Some(proven?.0)),
    }
}
