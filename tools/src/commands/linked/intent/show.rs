//! `intent show`, `list` and `sign`: what an intent does, and how far it has come.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_client::linked::{Ledger, Ledgers};
use quipu_crypto::id::NetworkId;
use quipu_ledger::display::escape_inline;
use quipu_ledger::intent::{Decision, Intent, IntentId, IntentStatus, SignedIntent};
use quipu_ledger::policy::Detail;
use quipu_ledger::state::StateKey;
use quipu_node::clock;
use serde_json::{Value, json};

use super::file;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind, time_text};
use crate::output::Output;
use crate::output::format::{bytes_json, with_fields};
use crate::output::intents::{intent_json, intent_lines};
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
    let mut text = intent_lines(&signed.intent, name);
    text += &format!("\nsignatures    {} of {count}", count.saturating_sub(missing.len()));
    text.extend(missing.iter().map(|key| format!("\nnot signed by {key}")));
    (
        with_fields(intent_json(&signed.intent), [("missing_signatures", json!(missing))]),
        text,
    )
}

/// The JSON and the text line of an intent's status on one ledger. `None` if the ledger did not respond.
pub(super) fn status_row(network: NetworkId, name: &str, status: Option<&Option<IntentStatus>>) -> (Value, String) {
    let word = status.map_or("unreachable", |status| {
        status.as_ref().map_or("not_prepared", IntentStatus::name)
    });
    let code = match status {
        Some(Some(IntentStatus::Refused(code))) => Some(code),
        _ => None,
    };
    let cause = code.map(|code| match Detail::from_code(code.as_str()) {
        Some(detail) => format!(": {detail}"),
        None => format!(": {code}"),
    });
    let json = json!({"name": name, "network": network.to_string(), "status": word, "detail": code.map(quipu_ledger::policy::Name::as_str)});
    (
        json,
        format!(
            "ledger        {name}: {}{}",
            word.replace('_', " "),
            cause.unwrap_or_default()
        ),
    )
}

impl Sign {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (mut signed, key) = (file::read(&self.file)?, signing_key(global, &self.ledgers.identity)?);
        if !signed.sign(&key) {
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
        let (json, text) = describe(&signed, &|network| {
            names.get(&network).cloned().unwrap_or_else(|| network.to_string())
        });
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
            let rows = found
                .statuses
                .iter()
                .map(|(network, status)| status_row(*network, &ledgers.name(*network), status.as_ref()));
            let (rows, lines): (Vec<Value>, Vec<String>) = rows.unzip();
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
        let (mut home, mut networks) = (signed.as_ref().map(|signed| signed.intent.home), Vec::new());
        if home.is_none() {
            ledgers.add_linked(ledgers.first()).await?;
            for ledger in ledgers.known() {
                let Ok((status, decision)) = tokio::try_join!(ledger.intent_status(id), ledger.decision(id)) else {
                    continue;
                };
                home = decision
                    .map(|_| ledger.network())
                    .or(status.as_ref().map(|record| record.home));
                if status.is_some() {
                    networks.push(ledger.network());
                    signed = find_open(&ledger, id).await?;
                }
                if home.is_some() {
                    break;
                }
            }
        }
        let home = home.ok_or_else(|| {
            let text = format!("no ledger that responded has a record of intent {id}");
            CliError::new(ExitKind::NotFound, "not_found", text)
                .hint("an intent that was never sent is only in its file")
        })?;
        let decided = async { ledgers.get(home).await?.decision(id).await }
            .await
            .ok()
            .flatten();
        networks.extend(signed.iter().flat_map(|signed| signed.intent.ledgers()));
        networks.extend(decided.iter().flat_map(|record| &record.ledgers));
        let mut statuses = BTreeMap::new();
        for network in std::collections::BTreeSet::from_iter(networks) {
            let record = async { ledgers.get(network).await?.intent_status(id).await }.await;
            statuses.insert(network, record.ok().map(|record| record.map(|record| record.status)));
        }
        let decision = decided.map(|record| record.decision);
        Ok(Self {
            signed,
            decision,
            statuses,
        })
    }
}

/// The intent with this id, if it is in doubt on `ledger`.
pub(super) async fn find_open(ledger: &Ledger, id: IntentId) -> Result<Option<SignedIntent>, CliError> {
    let open = ledger.open_intents().await?.into_iter().map(|(signed, _)| signed);
    Ok(open.into_iter().find(|signed| signed.intent.id() == id))
}

impl List {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        LedgerArgs::from(self.identity.clone()).run(global, READ_TIMEOUT, async |ledgers| {
            let own = ledgers.first();
            let (open, ()) = tokio::try_join!(own.open_intents(), ledgers.add_linked(own))?;
            let (mut intents, mut lines) = (Vec::new(), Vec::new());
            for (SignedIntent { intent, .. }, height) in open {
                let locks = locks_of(own, &intent).await?;
                let (id, home, deadline) = (intent.id(), ledgers.name(intent.home), time_text(intent.deadline));
                lines.push(format!(
                    "{id}  home {home}  prepared in block {height}  deadline {deadline}"
                ));
                lines.extend(
                    locks
                        .iter()
                        .map(|key| format!("  locks {} in {}", escape_inline(key.key()), key.namespace())),
                );
                let locks = locks
                    .iter()
                    .map(|key| json!({"namespace": key.namespace(), "key": bytes_json(key.key())}));
                let fields = [("prepared", json!(height.to_string())), ("locks", locks.collect())];
                intents.push(with_fields(intent_json(&intent), fields));
            }
            let text = if lines.is_empty() {
                "no intent is in doubt".to_owned()
            } else {
                lines.join("\n")
            };
            output.data(&json!({"intents": intents}), text)
        })
    }
}

async fn locks_of(ledger: &Ledger, intent: &Intent) -> Result<Vec<StateKey>, CliError> {
    let governance = ledger.governance().await?;
    Ok(Vec::from_iter(intent.locked_keys(ledger.network(), &|namespace| {
        governance.policy(namespace)
    })))
}
