//! The `history` command: all versions of a key, oldest first, with the time, sender and operations of each.

use clap::Args;
use quipu_client::protocol::VersionEntry;
use quipu_crypto::id::Height;
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::Version;
use quipu_ledger::policy::{Owner, Policy};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, ReadArgs};
use crate::commands::data::scan::read_options;
use crate::error::{CliError, ExitKind};
use crate::output::format::{bytes_json, read_bytes, read_version, version_json, with_fields};
use crate::output::{Output, describe};
use crate::rpc::origin::TransactionOrigin;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::session::{READ_TIMEOUT, Session};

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
    /// Return only versions up to the block at this height (default: the last executed block).
    #[arg(long, value_name = "HEIGHT")]
    at: Option<Height>,
    #[command(flatten)]
    reading: ReadArgs,
}

impl History {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        let key = read_bytes(&self.key, self.reading.hex)?;
        let session = Session::open(global, &self.reading.identity)?;
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        let options = read_options(&self.reading, self.after, self.at, self.limit);
        session.run(async {
            let listing = session.client.history(namespace, &key, &options, timeout).await?;
            let (versions, next, height) = (listing.items, listing.next, listing.height);
            if versions.is_empty() && self.after.is_none() {
                self.reading.require_namespace(&session, self.at).await?;
                let until = self.at.map(|at| format!(" up to height {at}")).unwrap_or_default();
                let key = escape_inline(self.key.as_bytes());
                let text = format!("key '{key}' was never written in namespace '{namespace}'{until}");
                return Err(CliError::new(ExitKind::NotFound, "not_found", text).hint("`quipu scan` lists the keys"));
            }
            let mut origins = OriginFetcher::new(&session, timeout);
            if output.is_json() {
                let entry = |version: &_, origin: Option<&_>| self.entry_json(&key, version, origin);
                let entries = Value::Array(origins.map_versions(&versions, entry).await?);
                let page = json!({"next": next.map(|next| next.to_string()), "height": height.to_string()});
                return output.line(with_fields(page, [("entries", entries)]));
            }
            let holds_owners = match describe::owned_base(namespace) {
                Some(base) => session.client.policy(&base, timeout).await? == Some(Policy::Owned),
                None => false,
            };
            let line = |version: &_, origin: Option<&_>| entry_line(version, origin, holds_owners);
            for line in origins.map_versions(&versions, line).await? {
                output.line(line)?;
            }
            if let Some(next) = next {
                output.note(format_args!("there is more: --after {next} --at {height}"));
            }
            Ok(())
        })
    }

    fn entry_json(&self, key: &[u8], version: &VersionEntry, origin: Option<&TransactionOrigin>) -> Value {
        let entry = json!({
            "namespace": self.reading.namespace.as_str(),
            "key": bytes_json(key),
            "value": version.value.as_ref().map(|value| bytes_json(value)),
            "version": version_json(version.version),
            "id": version.id.to_string(),
            "deleted": version.value.is_none(),
        });
        TransactionOrigin::add_to_entry(origin, entry)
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
