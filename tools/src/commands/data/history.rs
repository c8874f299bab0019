//! The `history` command: all versions of a key, oldest first, with the time, sender and operations of each.

mod sharded;

use clap::Args;
use quipu_client::Listing;
use quipu_client::protocol::VersionEntry;
use quipu_crypto::id::Height;
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::Version;
use quipu_ledger::policy::{Owner, Policy};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, ReadArgs};
use crate::commands::data::scan::read_options;
use crate::error::CliError;
use crate::output::format::{read_bytes, read_version, with_fields};
use crate::output::{Output, describe};
use crate::rpc::origin::TransactionOrigin;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::shards::{Routed, run_with_ledgers, unless_sharded, with_missing, with_shard};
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
    /// Return only versions up to the block at this height (default: the last executed block). In a sharded
    /// namespace, it is a height of the key's shard, and the key must not have moved.
    #[arg(long, value_name = "HEIGHT")]
    at: Option<Height>,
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
}

impl History {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        let consistency = self.reading.consistency.into();
        let key = read_bytes(&self.key, self.reading.hex)?;
        let session = Session::open(global, &self.reading.identity)?;
        let page = run_with_ledgers(&session, global, session.read_timeout(), async |ledgers| {
            let page = match unless_sharded(ledgers, namespace, consistency, self.list(&session, &key)).await? {
                Routed::Ordinary(listing) => self.render(&session, output, &key, listing, None).await?,
                Routed::Sharded(shards) => self.read_from_shards(&shards, global, output, &key).await?,
            };
            if page.rows.is_empty() && self.after.is_none() {
                self.reading.require_namespace(&session, self.at).await?;
                let until = self.at.map(|at| format!(" up to height {at}")).unwrap_or_default();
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

    /// Reads a page of the versions that one ledger has under the key `stored`.
    async fn list(&self, session: &Session, stored: &[u8]) -> Result<Listing<VersionEntry, Version>, CliError> {
        let options = read_options(&self.reading, self.after, self.at, self.limit);
        let namespace = &self.reading.namespace;
        let timeout = session.read_timeout();
        Ok(session.client.history(namespace, stored, &options, timeout).await?)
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
