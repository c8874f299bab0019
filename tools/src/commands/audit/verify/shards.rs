//! The part of a verification report that compares the buckets of several shards.

use std::collections::BTreeSet;

use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{BUCKETS, Bucket, BucketSet};
use quipu_ledger::verify::ShardAudit;
use serde::Serialize;
use serde_json::Value;

use super::AuditedLedger;
use super::intents::given_name;
use crate::error::CliError;
use crate::output::format::to_json;

const CAUSES: &str = "a shard may have lost blocks, as after a restore from an older backup, but an old copy of a \
                      sound shard looks the same";

/// Buckets that have two owners, or none.
pub(super) type Disputed = BTreeSet<(Namespace, Bucket)>;

pub(super) struct ShardReport<'a> {
    audits: Vec<ShardAudit>,
    ledgers: &'a [AuditedLedger],
}

#[derive(Serialize)]
struct NamespaceView {
    namespace: String,
    served: String,
    moving: String,
    unowned: String,
    conflicts: Vec<ConflictView>,
    behind: Vec<String>,
    not_given: Vec<String>,
}

#[derive(Serialize)]
struct ConflictView {
    ledgers: [String; 2],
    buckets: Vec<String>,
}

impl<'a> ShardReport<'a> {
    /// `None` if no ledger is a shard.
    pub(super) fn of(ledgers: &'a [AuditedLedger]) -> Option<Self> {
        let records = ledgers.iter().map(|ledger| (ledger.network(), &ledger.audit.shards));
        let audits = ShardAudit::of(&records.collect());
        (!audits.is_empty()).then_some(Self { audits, ledgers })
    }

    /// Counts each disputed bucket that is not in `earlier` as moving, and returns their number.
    pub(super) fn keep_only_disputes(&mut self, earlier: &Disputed) -> usize {
        let mut new = self.disputed();
        new.retain(|bucket| !earlier.contains(bucket));
        for audit in &mut self.audits {
            for (_, bucket) in new.iter().filter(|(namespace, _)| *namespace == audit.namespace) {
                audit.conflicts.iter_mut().for_each(|(.., buckets)| buckets.set(*bucket, false));
                audit.unowned.set(*bucket, false);
                audit.served.set(*bucket, false);
                audit.moving.set(*bucket, true);
            }
            audit.conflicts.retain(|(.., buckets)| !buckets.is_empty());
        }
        new.len()
    }

    pub(super) fn disputed(&self) -> Disputed {
        let mut disputed = Disputed::new();
        for audit in &self.audits {
            let sets = audit.conflicts.iter().map(|(.., buckets)| buckets).chain([&audit.unowned]);
            disputed.extend(sets.flat_map(BucketSet::iter).map(|bucket| (audit.namespace.clone(), bucket)));
        }
        disputed
    }

    /// Whether a shard was not given.
    pub(super) fn lacks_ledgers(&self) -> bool {
        self.audits.iter().any(|audit| !audit.missing.is_empty())
    }

    pub(super) fn json(&self) -> Value {
        let conflict = |(one, other, buckets): &(NetworkId, NetworkId, BucketSet)| ConflictView {
            ledgers: [one.to_string(), other.to_string()],
            buckets: buckets.iter().map(|bucket| bucket.to_string()).collect(),
        };
        to_json(Vec::from_iter(self.audits.iter().map(|audit| NamespaceView {
            namespace: audit.namespace.to_string(),
            served: audit.served.len().to_string(),
            moving: audit.moving.len().to_string(),
            unowned: audit.unowned.len().to_string(),
            conflicts: audit.conflicts.iter().map(conflict).collect(),
            behind: audit.behind.iter().map(ToString::to_string).collect(),
            not_given: audit.missing.iter().map(ToString::to_string).collect(),
        })))
    }

    /// Lines that follow the report, each with a line feed before it.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for audit in &self.audits {
            let namespace = &audit.namespace;
            let served = audit.served.len();
            let moving = audit.moving.len();
            text += &format!("\nbuckets       {namespace}: {served} of {BUCKETS} served, {moving} moving");
            for (_, problem) in self.problems(audit) {
                text += &format!("\nconflict      {problem}");
            }
            for shard in audit.behind.iter().map(|shard| self.name(*shard)) {
                text += &format!(
                    "\nbehind        the copy of {shard} lacks steps of a move that another shard has received from it"
                );
            }
            for shard in audit.missing.iter().map(|shard| self.name(*shard)) {
                text += &format!(
                    "\nnot compared  {shard}, a shard of '{namespace}', is missing; pass a copy with --linked"
                );
            }
        }
        text
    }

    /// Fails if a bucket has two owners, or none.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let first = self.audits.iter().flat_map(|audit| self.problems(audit)).next();
        first.map_or(Ok(()), |(code, problem)| {
            Err(CliError::verification(code, format!("verification failed: {problem}; {CAUSES}")).hint(
                "verify copies that were all taken after the last move; if that fails too, stop the shard that has \
                 lost blocks, and restore it from a later backup or an archive",
            ))
        })
    }

    /// The error code and the description of each problem.
    fn problems(&self, audit: &ShardAudit) -> Vec<(&'static str, String)> {
        let describe = |buckets: &BucketSet| {
            let count = buckets.len();
            let first = buckets.iter().next()?;
            Some(format!("{count} buckets of namespace '{}', such as bucket {first},", audit.namespace))
        };
        let doubled = audit.conflicts.iter().filter_map(|(one, other, buckets)| {
            let one = self.name(*one);
            let other = self.name(*other);
            Some(("two_owners", format!("{} have two owners: {one} and {other}", describe(buckets)?)))
        });
        let unowned = describe(&audit.unowned).map(|buckets| ("no_owner", format!("{buckets} have no owner")));
        doubled.chain(unowned).collect()
    }

    fn name(&self, network: NetworkId) -> String {
        let mut linked = self.ledgers.iter().filter_map(|ledger| ledger.audit.shards.name_of(network));
        let name = given_name(self.ledgers, network).or_else(|| linked.next().map(ToString::to_string));
        name.unwrap_or_else(|| network.to_string())
    }
}
