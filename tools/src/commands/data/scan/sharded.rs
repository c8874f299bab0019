//! Scans of a sharded namespace. The keys of a prefix with a `{tag}` are on one shard, and are read at one height. Any
//! other scan merges the pages of all shards, which have no common height but can be read at a common time.

use quipu_client::linked::{LinkedError, PastShard, Shards};
use quipu_client::protocol::Entry;
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::{Bucket, BucketSet, plain_key};

use super::{Scan, ScanPage};
use crate::args::GlobalArgs;
use crate::commands::data::get::read_on_shard;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::at::{At, shards_before};
use crate::session::Session;

impl Scan {
    pub(super) async fn fetch_from_shards(
        &self,
        shards: &Shards,
        global: &GlobalArgs,
        range: &KeyRange,
        after: Option<Vec<u8>>,
        output: Output,
    ) -> Result<ScanPage, CliError> {
        let bucket = Bucket::of_prefix(&range.prefix);
        let consistency = self.reading.consistency.into();
        if self.proving.proof {
            let mut found = None;
            if bucket.is_some() && self.at.is_some() {
                found = Some(read_on_shard(shards, &range.prefix, self.at, consistency, output).await?);
            }
            let past = found.as_ref().map(|(_, ledger, height)| (ledger, *height));
            let query = self.query(range, after);
            let proven = self
                .proving
                .at(self.at)
                .fetch_shard_proof(shards, global, consistency, &query, past, self.limit)
                .await?;
            let page = ScanPage::proven(range, proven);
            // The next page must keep the time, because a height would be read as one of the bucket's current shard.
            let height = page.height.filter(|_| !self.at.is_some_and(At::is_time));
            return Ok(ScanPage { height, ..page });
        }
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let listing = match (self.at, bucket) {
            (Some(At::Before(time)), _) => {
                let buckets = BucketSet::from_iter(Bucket::all().filter(|it| bucket.is_none_or(|only| only == *it)));
                let past = shards_before(shards, &buckets, time, consistency, output).await?;
                PastShard::scan(&past, range, after.as_deref(), limit, consistency).await?
            }
            (_, Some(bucket)) => return self.read_bucket(shards, global, bucket, range, after, output).await,
            (Some(At::Height(_)), None) => {
                let text = "a height in --at needs a prefix with a {tag} here: the namespace is sharded, and each \
                            shard has its own heights";
                return Err(CliError::usage(text).hint("give a time instead; to continue a scan, --after is enough"));
            }
            (None, None) => shards.scan(range, after.as_deref(), limit, consistency).await?,
        };
        let (networks, entries): (Vec<_>, _) = listing.items.into_iter().unzip();
        Ok(ScanPage {
            entries,
            shards: networks.into_iter().map(|it| shards.ledgers().name(it)).collect(),
            next: listing.next,
            height: None,
            proven: None,
        })
    }

    /// Scans the stored keys of one bucket, at a height at which its shard served it.
    async fn read_bucket(
        &self,
        shards: &Shards,
        global: &GlobalArgs,
        bucket: Bucket,
        range: &KeyRange,
        after: Option<Vec<u8>>,
        output: Output,
    ) -> Result<ScanPage, CliError> {
        let consistency = self.reading.consistency.into();
        let (entry, ledger, height) = read_on_shard(shards, &range.prefix, self.at, consistency, output).await?;
        // A key can be read from a frozen bucket, but not at a given height. Other keys may have left that bucket.
        if entry.is_some() && shards.get(&range.prefix, Some(height), consistency).await.is_err() {
            return Err(LinkedError::NotServed.into());
        }
        let in_bucket = |key: &[u8]| [&bucket.prefix(), key].concat();
        let mut stored = range.clone();
        stored.prefix = in_bucket(&range.prefix);
        stored.end = range.end.as_deref().map(in_bucket);
        let session = Session::of_ledger(&ledger, global);
        let after = after.as_deref().map(in_bucket);
        let page = self.read(&session, &stored, after, Some(height)).await?;
        let plain = |entry: Entry| Entry { key: plain_key(&entry.key).to_vec(), ..entry };
        Ok(ScanPage {
            shards: vec![ledger.name; page.entries.len()],
            entries: page.entries.into_iter().map(plain).collect(),
            next: page.next.map(|next| plain_key(&next).to_vec()),
            ..page
        })
    }
}
