//! `scan`: lists a range of keys at one height, in either direction, optionally with a proof.

mod sharded;

use clap::Args;
use quipu_client::protocol::Entry;
use quipu_client::{ClientError, ReadError, ReadOptions};
use quipu_crypto::id::Height;
use quipu_ledger::display::escape_inline;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::range::KeyRange;
use quipu_node::api::http::view::EntryView;
use serde_bytes::ByteBuf;
use serde_json::json;

use crate::args::{GlobalArgs, ReadArgs};
use crate::commands::audit::proof::{ProofArgs, ProvenRead, not_executed_error};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::describe::quoted;
use crate::output::format::{bytes_json, read_bytes, to_json, with_fields};
use crate::rpc::at::{At, resolve_at};
use crate::rpc::shards::{Routed, route_read, run_with_ledgers, with_shard};
use crate::session::Session;

/// List the keys that start with a prefix, in order, from the state at one height.
#[derive(Args, Debug)]
// A printed continuation can be appended to a command that already has these options.
#[command(args_override_self = true)]
pub(crate) struct Scan {
    /// The key prefix (default: all keys).
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Maximum number of keys to return; at most 1000 with a proof.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Return only keys that sort before this one, also with --reverse. Interpreted as hex if --hex is given.
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// List the keys in descending order. Cannot be combined with --proof.
    #[arg(long)]
    reverse: bool,
    /// Return only keys after this one (with --reverse: before it). To continue a scan, pass its `next` here and its
    /// `height` as --at.
    #[arg(long, value_name = "KEY", overrides_with = "after_hex")]
    after: Option<String>,
    /// Like --after, but the key is in hex, whether or not the prefix is.
    #[arg(long, value_name = "HEX")]
    after_hex: Option<String>,
    /// Cancel an earlier --max-age. Later pages of a scan prove the height of the first, not the latest state.
    #[arg(long, overrides_with = "max_age")]
    no_max_age: bool,
    /// Read an earlier state: after the block at a height, at a time such as 2030-01-31T17:00:00+01:00, or at the start
    /// of a date in UTC (default: the latest state). In a sharded namespace, a height and --proof need a prefix with a
    /// {tag}, whose keys are on one shard.
    #[arg(long, value_name = "WHEN")]
    at: Option<At>,
    #[command(flatten)]
    proving: ProofArgs,
    #[command(flatten)]
    reading: ReadArgs,
}

/// One page of a scan.
struct ScanPage {
    entries: Vec<Entry>,
    /// The key after which the next page starts, if there are more keys.
    next: Option<Vec<u8>>,
    /// `None` if the keys come from several shards, or from those that had them at a time.
    height: Option<Height>,
    proven: Option<ProvenRead>,
    /// The shard of each entry. Empty unless the namespace is sharded.
    shards: Vec<String>,
}

impl ScanPage {
    /// The proven keys that are within `range`.
    fn proven(range: &KeyRange, proven: ProvenRead) -> Self {
        let entries = proven.state.entries.iter().filter(|it| range.is_before_end(&it.key));
        let entries = Vec::from_iter(entries.cloned().map(Entry::from));
        let shards = proven.shard.as_ref().map(|shard| vec![shard.name.clone(); entries.len()]);
        Self {
            entries,
            next: proven.state.next.clone().filter(|next| range.is_before_end(next)),
            height: Some(proven.state.height),
            proven: Some(proven),
            shards: shards.unwrap_or_default(),
        }
    }
}

impl Scan {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.check_provable()?;
        let namespace = self.reading.namespace.as_str();
        let session = Session::open(global, &self.reading.identity)?;
        let (range, after) = self.range()?;
        let timeout = session.read_timeout();
        let page = run_with_ledgers(&session, global, timeout, async |ledgers| {
            let ordinary = self.fetch_page(&session, &range, after.clone(), output);
            let consistency = self.reading.consistency.into();
            let has_time = self.at.is_some_and(At::is_time);
            let mut page = match route_read(ledgers, &range.namespace, consistency, has_time, ordinary).await? {
                Routed::Ordinary(page) => page,
                Routed::Sharded(shards) => self.fetch_from_shards(&shards, global, &range, after, output).await?,
            };
            page.proven.iter_mut().try_for_each(|proven| proven.save(output))?;
            if page.entries.is_empty() {
                let checked = self.reading.require_namespace(&session, self.at.and(page.height)).await;
                checked.inspect_err(|_| page.proven.iter().for_each(|proven| output.note(proven.note())))?;
            }
            Ok(page)
        })?;
        if output.is_json() {
            let mut shards = page.shards.iter().map(String::as_str);
            let entries = page.entries.iter().map(|entry| EntryView::new(namespace, entry));
            let entries = entries.map(|entry| with_shard(to_json(entry), shards.next()));
            let height = page.height.map(|height| height.to_string());
            let next = page.next.as_ref().map(|key| bytes_json(key));
            let json = json!({"entries": entries.collect::<Vec<_>>(), "next": next, "height": height});
            let json = match page.proven {
                Some(proven) => with_fields(json, [("proof", proven.json())]),
                None => json,
            };
            return output.data(&json, "");
        }
        for entry in &page.entries {
            output.line(format_args!("{}\t{}", escape_inline(&entry.key), escape_inline(&entry.value)))?;
        }
        if let Some(proven) = &page.proven {
            output.note(proven.note());
            let unlisted = proven.state.entries.len().saturating_sub(page.entries.len());
            if unlisted > 0 {
                output.note(format_args!("the proven keys at or after --end are not listed: {unlisted}"));
            }
        }
        if let Some(next) = &page.next {
            output.note(format_args!("there is more: {}", self.continuation(next, page.height)));
        }
        Ok(())
    }

    /// Rejects options that a proof cannot honour: it covers consecutive keys in ascending order, bounded only by the
    /// prefix and the limit.
    fn check_provable(&self) -> Result<(), CliError> {
        if self.proving.proof && self.reverse {
            return Err(CliError::usage("--reverse cannot be used with --proof: proofs list keys in ascending order")
                .hint("omit --reverse, and narrow the range with a prefix, --after and --end"));
        }
        if self.proving.out.is_some() && self.end.is_some() {
            return Err(CliError::usage("--end cannot be used with --out: the saved proof would reveal later keys")
                .hint("end the range with a longer prefix or with --limit"));
        }
        Ok(())
    }

    /// The options that continue this scan after `next`, ready to paste into a shell.
    fn continuation(&self, next: &[u8], height: Option<Height>) -> String {
        let is_literal = |byte: &u8| matches!(byte, b' '..=b'~') && !b"'\\!".contains(byte);
        let after = if !self.reading.hex && !next.starts_with(b"-") && next.iter().all(is_literal) {
            format!("--after '{}'", escape_inline(next))
        } else {
            format!("--after-hex {}", hex::encode(next))
        };
        let age = self.proving.max_age.map_or("", |_| " --no-max-age");
        let at = height.map(|height| format!(" --at {height}")).unwrap_or_default();
        format!("{after}{at}{age}")
    }

    /// The keys to list, and the key after which to start.
    fn range(&self) -> Result<(KeyRange, Option<Vec<u8>>), CliError> {
        let read = |text: &String| read_bytes(text, self.reading.hex);
        let mut range = KeyRange::new(self.reading.namespace.clone(), read(&self.prefix)?);
        range.end = self.end.as_ref().map(read).transpose()?;
        range.reverse = self.reverse;
        let after = match &self.after_hex {
            Some(text) => Some(hex::decode(text).map_err(|error| {
                CliError::usage(format!("--after-hex {} is not hex: {error}", quoted(text.as_bytes())))
            })?),
            None => self.after.as_ref().map(read).transpose()?,
        };
        Ok((range, after))
    }

    fn query(&self, range: &KeyRange, after: Option<Vec<u8>>) -> StateQuery {
        StateQuery::Prefix {
            namespace: self.reading.namespace.clone(),
            prefix: range.prefix.clone(),
            after: after.map(ByteBuf::from),
        }
    }

    async fn fetch_page(
        &self,
        session: &Session,
        range: &KeyRange,
        after: Option<Vec<u8>>,
        output: Output,
    ) -> Result<ScanPage, CliError> {
        let at = resolve_at(self.at, &session.reader(), self.reading.consistency.into(), output).await?;
        if !self.proving.proof {
            return self.read(session, range, after, at).await;
        }
        let query = self.query(range, after);
        let proven = self.proving.at(self.at).fetch_proof(session, &self.reading, &query, at, self.limit).await?;
        Ok(ScanPage::proven(range, proven))
    }

    /// Scans without a proof.
    async fn read(
        &self,
        session: &Session,
        range: &KeyRange,
        after: Option<Vec<u8>>,
        at: Option<Height>,
    ) -> Result<ScanPage, CliError> {
        let options = read_options(&self.reading, after, at, self.limit);
        let timeout = session.read_timeout();
        let scan = session.client.scan_range(range, &options, timeout).await;
        let listing = scan.map_err(|error| match error {
            ReadError::Client(ClientError::Protocol { .. }) if range.reverse || range.end.is_some() => {
                CliError::from(error).hint("--end and --reverse need an upgraded node; upgrade one, or omit them")
            }
            error => error.into(),
        })?;
        Ok(ScanPage {
            entries: listing.items,
            next: listing.next,
            height: Some(listing.height),
            proven: None,
            shards: Vec::new(),
        })
    }
}

/// Builds the options of a paged read from the command line.
pub(crate) fn read_options<C>(
    read_args: &ReadArgs,
    after: Option<C>,
    at: Option<Height>,
    limit: u32,
) -> ReadOptions<C> {
    let mut options = ReadOptions::default();
    options.after = after;
    options.at = at;
    options.limit = usize::try_from(limit).unwrap_or(usize::MAX);
    options.consistency = read_args.consistency.into();
    options
}

impl From<ReadError> for CliError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Client(error) => error.into(),
            ReadError::Unavailable(unavailable) => unavailable.into(),
            ReadError::NotExecuted { wanted, executed } => not_executed_error(&format!("block {wanted}"), executed),
            ReadError::HeightUnavailable { .. } => Self::new(ExitKind::Unavailable, "height_unavailable", error)
                .hint("repeat the scan, use a longer prefix, or pass a node that keeps the whole chain with --contact"),
            _ => Self::general("protocol", error).hint("try another node with --contact"),
        }
    }
}
