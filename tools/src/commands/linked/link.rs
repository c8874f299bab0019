//! `link`: adds, lists and removes the links with which one ledger verifies another.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_client::linked::{Ledger, Ledgers};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::display::escape_inline;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::intent::SignedIntent;
use quipu_ledger::policy::Detail;
use quipu_ledger::shard::{RING_PREFIX, Ring};
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::devnet::shards::http_urls;
use crate::commands::governance::linking::{describe, require_free_name, require_verifiable};
use crate::commands::governance::reconfigure::{ActionArgs, Requested};
use crate::error::CliError;
use crate::output::Output;
use crate::output::table::table;
use crate::rpc::membership::system_records;
use crate::rpc::read_all;
use crate::session::ledgers::LedgerArgs;
use crate::session::{READ_TIMEOUT, SUBMIT_TIMEOUT, genesis_of};

/// The subcommands of `link`.
#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// Link another ledger to this one.
    ///
    /// Reads the other ledger's voters, verifies them from its genesis, and asks this ledger's administrators to trust
    /// them. Includes the upgrade to protocol level 2. Intents need a link in each direction: run the command on both
    /// ledgers, or pass --both. Repeat it to update a link's addresses, or to approve it again after a forced recovery.
    /// A link keeps its name and its URLs, unless options change them. A link to a BFT ledger includes the
    /// upgrade to level 7.
    Add(Add),
    /// List this ledger's links.
    ///
    /// Prints each linked ledger's name and network id, the voters that this ledger trusts, and how many intents that
    /// it decides are in doubt here.
    List(IdentityArgs),
    /// Remove a link.
    ///
    /// The ledger refuses this while an intent that the other ledger decides is in doubt. The other ledger's link to
    /// this one stays until its administrators remove it.
    Remove(Remove),
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The other ledger: its genesis file, from a trusted source, or a directory of `network up`.
    #[arg(value_name = "DIR|FILE")]
    other: PathBuf,
    /// What commands call the other ledger (default: the link's current name, or else the name in its genesis, or that
    /// of a development network's directory).
    #[arg(long)]
    name: Option<String>,
    /// A base URL of the other ledger's HTTP API, for the Python and TypeScript clients. Can be repeated. These
    /// replace the URLs that the link has.
    #[arg(long = "url", value_name = "URL", value_parser = read_url)]
    urls: Vec<String>,
    /// Remove the link's URLs.
    #[arg(long, conflicts_with = "urls")]
    no_urls: bool,
    /// Also link this ledger to the other one, with the approval of that ledger's administrators.
    #[arg(long)]
    both: bool,
    #[command(flatten)]
    approval: ActionArgs,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    /// The link's name, or the other ledger's network id.
    name: String,
    #[command(flatten)]
    approval: ActionArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

/// Accepts an HTTP or HTTPS URL of at most 256 bytes.
pub(super) fn read_url(text: &str) -> Result<String, &'static str> {
    let is_http = text.starts_with("http://") || text.starts_with("https://");
    let is_valid = is_http && text.len() <= 256 && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid
        .then(|| text.to_owned())
        .ok_or("a URL begins with http:// or https://, and has at most 256 ASCII characters")
}

impl LinkCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Add(add) => add.run(global, output),
            Self::List(identity) => LedgerArgs::from(identity.clone())
                .run(global, READ_TIMEOUT, async |ledgers| list(ledgers.first(), output).await),
            Self::Remove(remove) => {
                let opened = LedgerArgs::from(remove.identity.clone());
                opened.run(global, SUBMIT_TIMEOUT, async |ledgers| remove.run(ledgers, global, output).await)
            }
        }
    }
}

impl Add {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let network = genesis_of(&global.for_ledger(&self.other))?.network_id();
        let opened = self.ledgers.clone().with_ledgers(std::slice::from_ref(&self.other));
        let dirs = opened.paths(global);
        let development_urls = http_urls(&dirs);
        opened.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let own = ledgers.first();
            let mut other = ledgers.get(network).await?;
            if network == own.network() {
                return Err(CliError::usage("a ledger cannot be linked to itself")
                    .hint("an intent on one ledger needs no link"));
            }
            other.name = self.name.clone().unwrap_or(other.name);
            let mut plan = Vec::new();
            for (from, to) in [(own, &other), (&other, own)].into_iter().take(if self.both { 2 } else { 1 }) {
                let (contacts, link) = tokio::try_join!(from.contacts(), from.link(to.network()))?;
                let current = contacts.iter().find(|(linked, _)| *linked == to.network());
                // The options describe the other ledger, so they do not apply to the link back.
                let has_options = to.network() == network;
                let mut to = to.clone();
                if let Some((_, current)) = current.filter(|_| !has_options || self.name.is_none()) {
                    to.name = current.name.to_string();
                }
                let urls = match current {
                    _ if has_options && (self.no_urls || !self.urls.is_empty()) => Some(&self.urls),
                    Some((_, current)) => Some(&current.urls),
                    None => development_urls.get(&to.network()),
                };
                let wanted = describe(&to, urls.map_or(&[], Vec::as_slice), global, output).await?;
                require_free_name(from, &contacts, &wanted)?;
                require_verifiable(from, &to, &wanted.1).await?;
                if link.as_ref() != Some(&wanted.0) || contacts.iter().all(|(_, contact)| *contact != wanted.1) {
                    plan.push((from.clone(), vec![GovernanceAction::Link(wanted.0, Box::new(wanted.1))]));
                }
            }
            let requested = self.approval.request(plan, &dirs, global, output).await?;
            report(&requested, &format!("'{}' is already linked", other.name), output)?;
            if !self.both && other.link(own.network()).await?.is_none() {
                output
                    .note(format_args!("intents also need the administrators of '{}' to link this ledger", other.name));
            }
            Ok(())
        })
    }
}

impl Remove {
    async fn run(&self, ledgers: &Ledgers, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let own = ledgers.first();
        let name = escape_inline(self.name.as_bytes());
        let contacts = own.contacts().await?;
        let found = contacts
            .iter()
            .find(|(network, contact)| contact.name.as_str() == self.name || network.to_string() == self.name);
        let Some((network, _)) = found else {
            let text = format!("there is no link '{name}'");
            return Err(CliError::not_found(text).hint("`quipu link list` shows the links"));
        };
        if count_in_doubt(&own.open_intents().await?, *network) > 0 {
            let text = format!("intents that '{name}' decides are in doubt");
            return Err(CliError::refused(Detail::LinkInUse, text).hint("finish them with `quipu relay --once`"));
        }
        if is_needed_by_shards(own, *network).await? {
            let text = format!("'{name}' is a shard of a namespace of this ledger");
            return Err(CliError::refused(Detail::LinkInUse, text).hint("first complete `quipu shard remove` for it"));
        }
        let plan = vec![(own.clone(), vec![GovernanceAction::Unlink(*network)])];
        let requested = self.approval.request(plan, global.network.as_slice(), global, output).await?;
        report(&requested, "", output)
    }
}

/// Prints what was requested, or `unchanged` if nothing was.
pub(super) fn report(requested: &Requested, unchanged: &str, output: Output) -> Result<(), CliError> {
    let text = if requested.lines.is_empty() { unchanged.to_owned() } else { requested.lines.join("\n") };
    output.done(&json!({"requests": requested.json}), text, "the requests were made")
}

/// Whether both ledgers are shards of a namespace, or were and `own` still has buckets to hand over or to receive.
async fn is_needed_by_shards(own: &Ledger, other: NetworkId) -> Result<bool, CliError> {
    for entry in system_records(&own.client, RING_PREFIX, own.timeout).await? {
        let namespace = Ring::namespace_of(&entry.key).ok_or(DecodeError::Malformed)?;
        let ring = Ring::decode(&entry.value)?;
        let record = own.shard_record(&namespace).await?;
        let is_settled =
            record.is_none_or(|record| record.outgoing.is_none() && record.serving == ring.buckets_of(own.network()));
        let are_shards = ring.ledgers.contains(&other) && ring.ledgers.contains(&own.network());
        if are_shards || !is_settled && ring.all_ledgers().any(|ledger| ledger == other) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn count_in_doubt(open: &[(SignedIntent, Height)], home: NetworkId) -> usize {
    open.iter().filter(|(signed, _)| signed.intent.home == home).count()
}

async fn list(own: &Ledger, output: Output) -> Result<(), CliError> {
    let mut rows = table(&["name", "network", "membership", "voters", "in doubt"]);
    let mut links = Vec::new();
    let contacts = own.contacts().await?;
    let found = read_all(contacts.iter().map(|(network, _)| own.link(*network))).await?;
    let open = if found.iter().any(Option::is_some) { own.open_intents().await? } else { Vec::new() };
    for ((network, contact), link) in contacts.into_iter().zip(found) {
        let Some(link) = link else { continue };
        let voters = Vec::from_iter(link.voters.voters.iter().map(|voter| voter.name.as_str()));
        let height = link.membership.height.to_string();
        let in_doubt = count_in_doubt(&open, network).to_string();
        links.push(json!({
            "name": contact.name.as_str(),
            "network": network.to_string(),
            "membership": height,
            "voters": voters,
            "urls": contact.urls,
            "in_doubt": in_doubt,
        }));
        let voters = escape_inline(voters.join(",").as_bytes());
        rows.add_row([contact.name.to_string(), network.to_string(), height, voters, in_doubt]);
    }
    let text = if links.is_empty() { "this ledger has no links".to_owned() } else { rows.trim_fmt() };
    output.data(&json!({"links": links}), text)
}
