//! The `history` command: all versions of a key, oldest first, with the time, sender and operations of each.

mod sharded;

use clap::Args;
use quipu_client::Listing;
use quipu_client::protocol::VersionEntry;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::Version;
use quipu_ledger::policy::{Owner, Policy};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, ReadArgs};
use crate::commands::data::scan::read_options;
use crate::error::CliError;
use crate::output::format::{read_bytes, read_time, read_version, with_fields};
use crate::output::{Output, describe};
use crate::rpc::at::{At, check_period, resolve_at};
use crate::rpc::origin::TransactionOrigin;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::shards::{Routed, route_read, run_with_ledgers, with_missing, with_shard};
use crate::session::Session;

/// Read all versions of a key, oldest first.
#[derive(Args, Debug)]
// A printed continuation can be appended to a command that already has these options.
#[command(args_override_self = true)]
pub(crate) struct History {
    /// The key whose versions to read.
    key: String,
    /// Maximum number of versions to return.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Return only versions after this one. To continue a read, pass its `next` here and its `height` as --at.
    #[arg(long, value_name = "HEIGHT.POSITION", value_parser = read_version)]
    after: Option<Version>,
    /// Return only versions up to a height, a time, or the start of a date (default: the last executed block). In a
    /// sharded namespace, a height is one of the key's shard, and the key must not have moved.
    #[arg(long, value_name = "WHEN")]
    at: Option<At>,
    /// Return only versions from this time on: a date, which starts at midnight UTC, or a time such as
    /// 2030-01-31T17:00:00+01:00.
    #[arg(long, value_name = "TIME", value_parser = read_time)]
    since: Option<TimeMs>,
    /// Return only versions before this date or time.
    #[arg(long, value_name = "TIME", value_parser = read_time)]
    until: Option<TimeMs>,
    #[command(flatten)]
    reading: ReadArgs,
}

/// One version, in the format of the output.
enum Row {
    Json(Value),
    Line(String),
}

/// One page of a key's history.
struct Page {
    rows: Vec<Row>,
    next: Option<Version>,
    /// `None` if the versions come from several shards.
    height: Option<Height>,
    /// The removed shards that did not respond.
    missing: Vec<String>,
    /// Whether the page is empty although the key has versions, which are outside the period.
    is_outside_period: bool,
}

impl History {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        check_period(self.since, self.until)?;
        let namespace = &self.reading.namespace;
        let consistency = self.reading.consistency.into();
        let key = read_bytes(&self.key, self.reading.hex)?;
        let session = Session::open(global, &self.reading.identity)?;
        let page = run_with_ledgers(&session, global, session.read_timeout(), async |ledgers| {
            let has_time = self.has_period() || self.at.is_some_and(At::is_time);
            let ordinary = self.list(&session, &key, self.after, self.limit, output);
            let page = match route_read(ledgers, namespace, consistency, has_time, ordinary).await? {
                Routed::Ordinary(listing) => {
                    let page = self.render(&session, output, &key, listing, None).await?;
                    let is_empty_period = page.rows.is_empty() && self.has_period();
                    Page { is_outside_period: is_empty_period && self.may_have_versions(&session, &key).await, ..page }
                }
                Routed::Sharded(shards) => self.read_from_shards(&shards, global, output, &key).await?,
            };
            if page.is_outside_period {
                output.note("the key has no versions in this period");
            } else if page.rows.is_empty() && self.after.is_none() {
                let at = self.at.and(page.height);
                self.reading.require_namespace(&session, at).await?;
                let until = match (at, self.at) {
                    (Some(height), _) => format!(" up to height {height}"),
                    (None, Some(_)) => " up to that time".to_owned(),
                    (None, None) => String::new(),
                };
                let key = escape_inline(self.key.as_bytes());
                let text = format!("key '{key}' was never written in namespace '{namespace}'{until}");
                return Err(CliError::not_found(text).hint("`quipu scan` lists the keys"));
            }
            Ok(page)
        })?;
        let mut entries = Vec::new();
        for row in page.rows {
            match row {
                Row::Json(entry) => entries.push(entry),
                Row::Line(line) => output.line(line)?,
            }
        }
        let next = page.next.map(|it| it.to_string());
        let height = page.height.map(|it| it.to_string());
        if output.is_json() {
            let json = with_fields(json!({"next": next, "height": height}), [("entries", entries.into())]);
            return output.data(&with_missing(json, &page.missing), "");
        }
        if let Some(next) = next {
            let at = height.map(|height| format!(" --at {height}")).unwrap_or_default();
            output.note(format_args!("there is more: --after {next}{at}"));
        }
        Ok(())
    }

    const fn has_period(&self) -> bool {
        self.since.is_some() || self.until.is_some()
    }

    /// Reads a page of the versions that one ledger has under the key `stored`. The ends of the period become heights,
    /// so the read starts at its first version.
    async fn list(
        &self,
        session: &Session,
        stored: &[u8],
        mut after: Option<Version>,
        limit: u32,
        output: Output,
    ) -> Result<Listing<VersionEntry, Version>, CliError> {
        let reader = session.reader();
        let consistency = self.reading.consistency.into();
        let mut end = None;
        if let Some(since) = self.since {
            let last = reader.height(consistency).await?;
            let height = reader.height_before_up_to(since, last).await?;
            // If the period has no block yet, one that arrives during the read may still precede it.
            end = (height == last).then_some(last);
            after = after.max(Some(Version { height, position: u32::MAX }));
        }
        let at = resolve_at(self.at, &reader, consistency, output).await?;
        let until = resolve_at(self.until.map(At::Before), &reader, consistency, output).await?;
        let options = read_options(&self.reading, after, at.into_iter().chain(until).chain(end).min(), limit);
        Ok(session.client.history(&self.reading.namespace, stored, &options, reader.timeout()).await?)
    }

    /// False if the key is known to have no versions at all. A pruned node cannot tell.
    async fn may_have_versions(&self, session: &Session, key: &[u8]) -> bool {
        let options = read_options(&self.reading, None, None, 1);
        let first = session.client.history(&self.reading.namespace, key, &options, session.read_timeout()).await;
        !first.is_ok_and(|first| first.items.is_empty())
    }

    /// Fetches the origins of those versions.
    async fn render(
        &self,
        session: &Session,
        output: Output,
        key: &[u8],
        listing: Listing<VersionEntry, Version>,
        shard: Option<&str>,
    ) -> Result<Page, CliError> {
        let namespace = &self.reading.namespace;
        let timeout = session.read_timeout();
        let holds_owners = match describe::owned_base(namespace) {
            Some(base) if !output.is_json() && !listing.items.is_empty() => {
                session.client.policy(&base, timeout).await? == Some(Policy::Owned)
            }
            _ => false,
        };
        let sharded = Vec::from_iter(shard.map(|_| namespace.clone()));
        let mut origins = OriginFetcher::new(session, timeout).sharded(sharded);
        let row = |version: &_, origin: Option<&_>| self.row(output, key, version, origin, holds_owners, shard);
        Ok(Page {
            rows: origins.map_versions(&listing.items, row).await?,
            next: listing.next,
            height: Some(listing.height),
            missing: Vec::new(),
            is_outside_period: false,
        })
    }

    fn row(
        &self,
        output: Output,
        key: &[u8],
        version: &VersionEntry,
        origin: Option<&TransactionOrigin>,
        holds_owners: bool,
        shard: Option<&str>,
    ) -> Row {
        if output.is_json() {
            let json = TransactionOrigin::version_json(origin, &self.reading.namespace, key, version);
            return Row::Json(with_shard(json, shard));
        }
        let shard = shard.map(|name| format!("\t{name}")).unwrap_or_default();
        Row::Line(entry_line(version, origin, holds_owners) + &shard)
    }
}

/// Six columns, separated by tabs: version, transaction id, value, time, sender and operations. In the companion of an
/// owned namespace, the value is the owner's name.
fn entry_line(version: &VersionEntry, origin: Option<&TransactionOrigin>, holds_owners: bool) -> String {
    let value = match version.value.as_deref().map(|value| (value, Owner::decode(value))) {
        Some((_, Ok(owner))) if holds_owners => owner.to_string(),
        Some((value, _)) => escape_inline(value),
        None => "(deleted)".to_owned(),
    };
    let origin = TransactionOrigin::history_columns(origin);
    format!("{}\t{}\t{value}\t{origin}", version.version, version.id)
}
