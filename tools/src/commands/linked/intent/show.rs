//! `intent show`, `list` and `sign`: what an intent does, and how far it has come.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesOrdered;
use quipu_client::linked::{Ledger, Ledgers};
use quipu_client::rules::RuleRefusal;
use quipu_crypto::id::NetworkId;
use quipu_ledger::display::escape_inline;
use quipu_ledger::intent::{Decision, IntentId, IntentStatus, SignedIntent};
use quipu_ledger::policy::Detail;
use quipu_node::clock;
use serde_json::{Value, json};

use super::file;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::devnet::shards::shard_dirs;
use crate::error::{CliError, time_text};
use crate::output::format::{bytes_json, with_fields};
use crate::output::intents::{intent_json, intent_lines};
use crate::output::json::with_detail;
use crate::output::{Output, atomic_file};
use crate::rpc::refusal::cause_text;
use crate::rpc::rule_cause;
use crate::rpc::shards::{Rings, with_shard};
use crate::session::keys::announce;
use crate::session::ledgers::LedgerArgs;
use crate::session::{READ_TIMEOUT, signing_key};

#[derive(Args, Debug)]
pub(crate) struct Sign {
    /// The intent file, which is updated.
    file: PathBuf,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// An intent file, or the id of an intent.
    #[arg(value_name = "FILE|ID")]
    intent: String,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

#[derive(Args, Debug)]
pub(crate) struct List {
    #[command(flatten)]
    identity: IdentityArgs,
}

/// The JSON and the text of an intent and its signatures.
pub(super) fn describe(signed: &SignedIntent, name: &dyn Fn(NetworkId) -> String) -> (Value, String) {
    let missing = Vec::from_iter(signed.missing_signers().iter().map(ToString::to_string));
    let count = signed.intent.signers().len();
    let mut text = intent_lines(&signed.intent, None, name);
    text += &format!("\nsignatures    {} of {count}", count.saturating_sub(missing.len()));
    text.extend(missing.iter().map(|key| format!("\nnot signed by {key}")));
    let json = intent_json(&signed.intent, None);
    (with_fields(json, [("missing_signatures", json!(missing))]), text)
}

/// The JSON and the text line of an intent's status on one ledger. `None` if the ledger did not respond.
pub(super) fn status_row(
    network: NetworkId,
    name: &str,
    status: Option<&Option<IntentStatus>>,
    rule: Option<&RuleRefusal>,
) -> (Value, String) {
    let word = status.map_or("unreachable", |status| status.as_ref().map_or("not_prepared", IntentStatus::name));
    let code = match status {
        Some(Some(IntentStatus::Refused(code))) => Some(code),
        _ => None,
    };
    let cause = code.map(|code| match Detail::from_code(code.as_str()) {
        Some(detail) => format!(": {}", cause_text(detail, rule)),
        None => format!(": {code}"),
    });
    let json = json!({"name": name, "network": network.to_string(), "status": word, "detail": code.map(quipu_ledger::policy::Name::as_str)});
    (
        with_detail(json, rule.map(|_| Detail::RuleFailed), rule),
        format!("ledger        {name}: {}{}", word.replace('_', " "), cause.unwrap_or_default()),
    )
}

/// The rule with which a ledger has refused the intent `id`, if `status` says that one has.
pub(super) async fn refusing_rule(
    ledgers: &Ledgers,
    network: NetworkId,
    id: IntentId,
    status: Option<&Option<IntentStatus>>,
) -> Option<RuleRefusal> {
    match status? {
        Some(IntentStatus::Refused(code)) if code.as_str() == Detail::RuleFailed.code() => {
            rule_cause::of_intent(&ledgers.get(network).await.ok()?, id).await
        }
        _ => None,
    }
}

impl Sign {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let _lock = atomic_file::lock(&self.file, output);
        let mut signed = file::read(&self.file)?;
        let key = signing_key(global, &self.ledgers.identity)?;
        if !signed.intent.signers().contains(&key.public()) {
            let text = format!("{} is not a signer of this intent", key.public());
            return Err(
                CliError::usage(text).hint("`quipu intent show` lists the signers; pass the key of one with --key")
            );
        }
        if signed.intent.deadline <= clock::wall() {
            let text = format!("the intent's deadline passed at {}", time_text(signed.intent.deadline));
            return Err(CliError::refused(Detail::IntentExpired, text).hint("write a new one with `quipu intent new`"));
        }
        let names = self.ledgers.names(global)?;
        let name = |network: NetworkId| names.get(&network).cloned().unwrap_or_else(|| network.to_string());
        announce(&key, output, || intent_lines(&signed.intent, None, &name));
        signed.sign_with(&key)?;
        let (json, text) = describe(&signed, &name);
        file::write(&self.file, &signed, &text, true)?;
        output.done(&json, text, "the intent was signed")
    }
}

impl Show {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (id, signed) = match self.intent.parse::<IntentId>() {
            Ok(id) if !Path::new(&self.intent).exists() => (id, None),
            _ => file::read(Path::new(&self.intent)).map(|signed| (signed.intent.id(), Some(signed)))?,
        };
        if let (Some(signed), None) = (&signed, &global.network) {
            let (json, text) = describe(signed, &|network| network.to_string());
            return output.data(&json, text);
        }
        self.ledgers.run(global, READ_TIMEOUT, async |ledgers| {
            let found = Found::read(ledgers, id, signed).await?;
            let (mut json, mut text) = match &found.signed {
                Some(signed) => describe(signed, &|network| ledgers.name(network)),
                None => (json!({"id": id.to_string()}), format!("intent        {id}")),
            };
            let decision = found.decision.map(Decision::name);
            text += &format!("\ndecision      {}", decision.unwrap_or("none is known"));
            let rows = found.statuses.iter().map(async |(network, status)| {
                let rule = refusing_rule(ledgers, *network, id, status.as_ref()).await;
                status_row(*network, &ledgers.name(*network), status.as_ref(), rule.as_ref())
            });
            let (rows, lines): (Vec<Value>, Vec<String>) = join_all(rows).await.into_iter().unzip();
            json = with_fields(json, [("decision", json!(decision)), ("ledgers", json!(rows))]);
            output.data(&json, format!("{text}\n{}", lines.join("\n")))
        })
    }
}

/// What the ledgers know about an intent.
struct Found {
    /// Ledgers keep the intent only while it is prepared.
    signed: Option<SignedIntent>,
    decision: Option<Decision>,
    /// `None` for a ledger that did not respond.
    statuses: BTreeMap<NetworkId, Option<Option<IntentStatus>>>,
}

impl Found {
    async fn read(ledgers: &Ledgers, id: IntentId, mut signed: Option<SignedIntent>) -> Result<Self, CliError> {
        let mut networks = Vec::new();
        let home = match &signed {
            Some(signed) => signed.intent.home,
            None => {
                let (ledger, home, has_status) = locate(ledgers, id).await?;
                if has_status {
                    networks.push(ledger.network());
                    signed = find_open(&ledger, id).await?;
                }
                home
            }
        };
        let decided = async { ledgers.get(home).await?.decision(id).await }.await.ok().flatten();
        networks.extend(signed.iter().flat_map(|signed| signed.intent.ledgers()));
        networks.extend(decided.iter().flat_map(|record| &record.ledgers));
        let read = async |network| {
            let record = async { ledgers.get(network).await?.intent_status(id).await }.await;
            (network, record.ok().map(|record| record.map(|record| record.status)))
        };
        let statuses = BTreeMap::from_iter(join_all(BTreeSet::from_iter(networks).into_iter().map(read)).await);
        let decision = decided.map(|record| record.decision);
        Ok(Self { signed, decision, statuses })
    }
}

/// The first ledger with a record of the intent, the intent's home, and whether that ledger has a status of it.
async fn locate(ledgers: &Ledgers, id: IntentId) -> Result<(Ledger, NetworkId, bool), CliError> {
    let linked = ledgers.add_linked(ledgers.first()).await;
    let read = async |ledger: Ledger| (tokio::try_join!(ledger.intent_status(id), ledger.decision(id)), ledger);
    let responding = ledgers.known().into_iter().skip(usize::from(linked.is_err()));
    let mut reads = FuturesOrdered::from_iter(responding.map(read));
    let mut unread = String::new();
    while let Some((records, ledger)) = reads.next().await {
        match (records, ledger.network()) {
            (Ok((Some(status), _)), _) => return Ok((ledger, status.home, true)),
            (Ok((None, Some(_))), home) => return Ok((ledger, home, false)),
            (Ok((None, None)), _) => {}
            (Err(_), _) => unread += &format!("; '{}' could not be read", ledger.name),
        }
    }
    linked?;
    let text = format!("no ledger that responded has a record of intent {id}{unread}");
    Err(CliError::not_found(text).hint("an intent that was never sent is only in its file"))
}

/// The intent with this id, if it is in doubt on `ledger`.
pub(super) async fn find_open(ledger: &Ledger, id: IntentId) -> Result<Option<SignedIntent>, CliError> {
    let mut open = ledger.open_intents().await?.into_iter().map(|(signed, _)| signed);
    Ok(open.find(|signed| signed.intent.id() == id))
}

impl List {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let shards = global.network.as_deref().map(shard_dirs).unwrap_or_default();
        let opened = LedgerArgs::from(self.identity.clone()).with_ledgers(&shards);
        opened.run(global, READ_TIMEOUT, async |ledgers| {
            let given = ledgers.known();
            let is_sharded = !shards.is_empty();
            let mut intents = Vec::new();
            let mut lines = Vec::new();
            let mut failure = None;
            for listed in join_all(given.iter().map(|ledger| list_open(ledgers, ledger, is_sharded))).await {
                match listed {
                    Ok((json, text)) => {
                        intents.extend(json);
                        lines.extend(text);
                    }
                    Err(error) if is_sharded => failure = Some(error),
                    Err(error) => return Err(error),
                }
            }
            if !is_sharded {
                let own = ledgers.first();
                if let Some(name) = Rings::read(own, own.timeout).await?.shard_name(own) {
                    output.warn(format_args!("'{name}' is one shard of several, and the others are not listed"));
                }
            }
            let text = match (lines.is_empty(), &failure) {
                (true, None) => "no intent is in doubt".to_owned(),
                (true, Some(_)) => "no intent is in doubt on the shards that responded".to_owned(),
                (false, _) => lines.join("\n"),
            };
            output.data(&json!({"intents": intents}), text)?;
            failure.map_or(Ok(()), Err)
        })
    }
}

/// The JSON objects and the text lines of the intents that are in doubt on `own`.
async fn list_open(ledgers: &Ledgers, own: &Ledger, names_shard: bool) -> Result<(Vec<Value>, Vec<String>), CliError> {
    let (open, ()) = tokio::try_join!(own.open_intents(), ledgers.add_linked(own))?;
    let shard = names_shard.then_some(own.name.as_str());
    let place = shard.map(|name| format!(" of {name}")).unwrap_or_default();
    let mut intents = Vec::new();
    let mut lines = Vec::new();
    if open.is_empty() {
        return Ok((intents, lines));
    }
    let governance = own.governance().await?;
    for (SignedIntent { intent, .. }, height) in open {
        let locks = intent.locked_keys(own.network(), &|namespace| governance.policy(namespace));
        let id = intent.id();
        let home = ledgers.name(intent.home);
        let deadline = time_text(intent.deadline);
        lines.push(format!("{id}  home {home}  prepared in block {height}{place}  deadline {deadline}"));
        lines.extend(locks.iter().map(|key| format!("  locks {} in {}", escape_inline(key.key()), key.namespace())));
        let locks = locks.iter().map(|key| json!({"namespace": key.namespace(), "key": bytes_json(key.key())}));
        let fields = [("prepared", json!(height.to_string())), ("locks", locks.collect())];
        intents.push(with_shard(with_fields(intent_json(&intent, None), fields), shard));
    }
    Ok((intents, lines))
}
