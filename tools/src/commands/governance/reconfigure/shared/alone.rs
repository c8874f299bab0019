//! `--alone`: the edits with which one administrator revokes members of its organisation, or gives one a new key.
//!
//! The command first makes its edits on every shard, and only then waits for each node to execute them, so that a slow
//! node delays no other shard. An edit that is in force is skipped, so the command can be repeated.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::linked::Backoff;
use quipu_client::protocol::Listed;
use quipu_client::{Client, ReadError};
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_genesis::changes::edit_line;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::members::{MemberEdit, Members};
use quipu_ledger::membership::{Member, Membership, Node};
use quipu_ledger::policy::{Detail, Name};
use quipu_ledger::step::Step;
use serde::Serialize;

use super::super::bundle::submit_put;
use super::super::private::erasure_warnings;
use super::super::validation::{administered_by, administrator_or_node};
use super::super::{Report, RequestSummary, edits, leftovers, printable, with_reserve};
use super::{SharedChangeArgs, merge, require_all_shards};
use crate::args::GlobalArgs;
use crate::commands::governance::consent::NewKeyArg;
use crate::commands::governance::member::no_member_error;
use crate::commands::governance::placeholder::usable_keys;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::to_json;
use crate::rpc::refusal::linked_hint;
use crate::rpc::shard_set::ShardSet;
use crate::session::keys::{SharedKey, announce};
use crate::session::{READ_TIMEOUT, SUBMIT_TIMEOUT, Session, missing_key_error};

/// A node that does not respond for this long counts as unreachable.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

impl SharedChangeArgs {
    /// Gives the members `names` the key `new_key`, or revokes them if there is none.
    pub(in crate::commands::governance) fn edit_alone(
        &self,
        global: &GlobalArgs,
        output: Output,
        names: &[String],
        new_key: Option<&NewKeyArg>,
    ) -> Result<(), CliError> {
        let keys = self.change.approving.keys(global)?;
        // `--key` is not even loaded: it may be the stolen key, or be gone.
        let session = Session::with_key(global, keys.first().cloned().ok_or_else(missing_key_error)?)?;
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let editor = Editor { names, new_key, keys, output, timeout, read_timeout: timeout.min(READ_TIMEOUT) };
        session.run(with_reserve(&session, &editor.keys, async {
            let session = editor.connect(&session).await?;
            if !self.this_shard
                && let Some(shards) = ShardSet::read(&session, &editor.keys, editor.read_timeout).await?
            {
                return editor.on_all_shards(&shards).await;
            }
            let edited = editor.on_ledger(&session, None).await?;
            let (report, lagging) = editor.confirm(edited).await;
            report.print(output)?;
            require_executed(&lagging)
        }))
    }
}

/// One run of a command.
struct Editor<'a> {
    names: &'a [String],
    new_key: Option<&'a NewKeyArg>,
    /// The administrators' keys. Shards may have different administrators.
    keys: Vec<SharedKey>,
    output: Output,
    timeout: Duration,
    read_timeout: Duration,
}

/// A ledger that has all of the command's edits.
struct Edited {
    session: Session,
    /// The members from before the command.
    before: Members,
    /// What this run has changed.
    changes: Vec<String>,
    /// A node that has executed this block has all the edits.
    height: Height,
}

#[derive(Serialize)]
struct EditedView {
    /// The height from which the edits are in effect. `None` if they already were.
    height: Option<String>,
    already: bool,
    unconfirmed_nodes: Vec<String>,
}

/// What a node has shown of a block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Confirmation {
    Executed,
    Lagging,
    Unreachable,
}

impl Editor<'_> {
    fn wanted_key(&self) -> Option<PublicKey> {
        self.new_key.map(NewKeyArg::public)
    }

    /// A session whose connection outlasts the edits. That of `--connect-key` may be the key that they end.
    async fn connect(&self, session: &Session) -> Result<Session, CliError> {
        let mut session = session.clone();
        let mut others = self.keys.iter();
        loop {
            let connection_key = session.connection_key().public();
            let read = session.client.members(session.read_timeout()).await.map_err(CliError::from);
            let is_unusable = match &read {
                Ok(members) => members.get(&connection_key).is_some_and(|member| self.names.contains(&member.name)),
                Err(error) => error.code == "stranger",
            };
            match others.next().filter(|_| is_unusable) {
                Some(key) => session = session.reopen_with(key)?,
                None if is_unusable && read.is_err() => return Err(not_an_administrator("any organisation")),
                None => return read.map(|_| session),
            }
        }
    }

    /// A shard that refuses the edits does not keep them from the others.
    async fn on_all_shards(&self, shards: &ShardSet) -> Result<(), CliError> {
        edits::check_on_shards(shards, self.wanted_key().as_slice(), self.read_timeout).await?;
        let mut edited = Vec::new();
        let mut failures = Vec::new();
        for shard in shards.responding() {
            match with_reserve(&shard.session, &self.keys, self.on_ledger(&shard.session, Some(shards))).await {
                Ok(done) => edited.push((shard.name.as_str(), done)),
                Err(error) => failures.push((&shard.name, error)),
            }
        }
        if let Some((name, error)) = failures.first().filter(|_| edited.is_empty()) {
            return Err(error.clone().context(format_args!("shard {name}")));
        }
        failures.extend(shards.missing.iter().map(|shard| (&shard.name, shard.error.clone())));
        // Members still read the history on a removed shard, and write to its other namespaces.
        let former = shards.read_former(&self.keys).await;
        let mut skipped = Vec::new();
        for read in &former {
            let (name, result) = match read {
                Ok(shard) => (&shard.name, self.on_ledger(&shard.session, Some(shards)).await),
                Err(missing) => (&missing.name, Err(missing.error.clone())),
            };
            match result {
                Ok(done) => edited.push((name.as_str(), done)),
                Err(error) => skipped.push(format!("the removed shard {name} was not changed: {}", error.message)),
            }
        }
        let (names, edited): (Vec<&str>, Vec<Edited>) = edited.into_iter().unzip();
        let confirmed = join_all(edited.into_iter().map(|done| self.confirm(done))).await;
        let mut reports = Vec::new();
        let mut all_lagging = Vec::new();
        for (name, (mut report, lagging)) in names.iter().copied().zip(confirmed) {
            for warning in &mut report.summary.warnings {
                *warning = format!("shard {name}: {warning}");
            }
            reports.push((name, report));
            all_lagging.extend(lagging.iter().map(|node| format!("{node} of shard {name}")));
        }
        merge(reports).with_warnings(skipped).print(self.output)?;
        require_all_shards(&names.join(", "), &failures)?;
        require_executed(&all_lagging)
    }

    async fn on_ledger(&self, session: &Session, shards: Option<&ShardSet>) -> Result<Edited, CliError> {
        let before = session.client.members(self.read_timeout).await?;
        // A mistake in any name stops the command before its first edit.
        let mut names = Vec::new();
        for name in self.names {
            let mut others = shards.into_iter().flat_map(ShardSet::responding);
            let is_elsewhere =
                find(&before, name).is_err() && others.any(|shard| find(shard.current.members(), name).is_ok());
            if !is_elsewhere {
                self.plan(&before, name)?;
                names.push(name);
            } else if self.new_key.is_some() {
                self.output.warn(format_args!(
                    "the ledger {} does not list member '{}', so the new key does not work there",
                    printable(session.genesis.name()),
                    printable(name)
                ));
            }
        }
        let mut edited = Edited { session: session.clone(), before, changes: Vec::new(), height: Height::ZERO };
        for name in names {
            let result = self.edit(&mut edited, name).await;
            result.map_err(|error| match edited.changes.len() {
                0 => error,
                _ => error.context(format_args!("the members before '{}' are revoked, but then", printable(name))),
            })?;
        }
        Ok(edited)
    }

    /// The listed member `name`, and the key that may edit it. `None` if the member needs no edit.
    fn plan<'s>(&'s self, members: &'s Members, name: &str) -> Result<Option<(&'s Member, &'s SharedKey)>, CliError> {
        let (listed, key) = find(members, name)?;
        if key == self.wanted_key() {
            return Ok(None);
        }
        let is_own = |key: &&SharedKey| {
            administered_by(members.membership(), &key.public()) == Some(listed.organisation.as_str())
        };
        let organisation = printable(&listed.organisation);
        let Some(administrator) = self.keys.iter().find(is_own) else {
            return Err(not_an_administrator(&format!("'{organisation}' (the organisation of '{}')", printable(name))));
        };
        let needs_rotate = self.new_key.is_some();
        let error = match members.records().delegation(&listed.organisation) {
            Some(delegation) if delegation.rotate || !needs_rotate => return Ok(Some((listed, administrator))),
            Some(_) => CliError::refused(Detail::NotDelegated, Detail::NotDelegated),
            None => CliError::refused(Detail::NotApproved, format!("organisation '{organisation}' has no delegation")),
        };
        let option = if needs_rotate { " --rotate" } else { "" };
        Err(error.hint(format!(
            "omit --alone to request a membership change, or have the administrators approve `quipu organisation \
             delegate {organisation}{option}`"
        )))
    }

    /// Edits the member `name` unless it has the wanted key, and records that in `edited`.
    async fn edit(&self, edited: &mut Edited, name: &str) -> Result<(), CliError> {
        let session = edited.session.clone();
        let reader = session.client.reader(self.read_timeout);
        let mut backoff = Backoff::new(self.timeout);
        loop {
            let (block, members) = reader.members().await?;
            let organisation = Name::new(find(&members, name)?.0.organisation.as_str())?;
            let count = reader.get(&system_namespace(), &MemberEdit::count_key(&organisation)).await?;
            let Some((listed, administrator)) = self.plan(&members, name)? else {
                // An earlier run may not have waited for the nodes.
                let last_edit = count.map_or(Height::ZERO, |record| record.version.height);
                edited.height = edited.height.max(last_edit).max(block.header().height);
                return Ok(());
            };
            let count = MemberEdit::decode_count(count.as_ref().map(|record| record.value.as_slice()));
            let before = count.map_err(|_| ReadError::Mismatch)?;
            let name = Name::new(name)?;
            let new = self.new_key.map(|key| key.consented(&organisation, &name, self.output)).transpose()?;
            let edit = MemberEdit { organisation, before, name, listed: listed.key, new };
            let mut checked = members.check_edit(&administrator.public(), &edit);
            if let Some(new) = new
                && reader.signer(&new.key).await?.is_some()
            {
                // Another run may just have made the same edit.
                if reader.members().await?.1.named(&listed.name).is_some_and(|member| member.key == new.key) {
                    continue;
                }
                checked = Err(Detail::KeyInUse);
            }
            checked.map_err(|detail| CliError::refused(detail, detail).hint(linked_hint(detail)))?;
            if let Some(new) = new {
                self.refuse_former_key(&session.client, &members, block.header().height, new.key).await?;
            }

            let mut line = edit_line(&edit);
            // The edit names only the listed key. One that an earlier edit gave is what `watch --signer` needs.
            if let Some(ended) = members.named(&listed.name).map(|member| member.key).filter(|key| *key != listed.key) {
                line += &format!("; the key that ends is {ended}");
            }
            announce(administrator, self.output, || line.clone());
            let operations = Step::EditMember(Box::new(edit)).operations(session.genesis.network_id(), &|_| None);
            let sender = session.clone().signing_with(Arc::clone(administrator));
            let error = match submit_put(&sender, operations, self.output, self.timeout, async || Ok(false)).await {
                Ok(effective) => {
                    edited.changes.push(line);
                    edited.height = effective.and_then(Height::previous).unwrap_or(edited.height);
                    return Ok(());
                }
                Err(error) => error,
            };
            // Another edit came first, or a membership change has replaced the listed key.
            let is_overtaken = matches!(error.detail, Some(Detail::WrongSequence | Detail::NotOwnMember));
            if !is_overtaken || !backoff.wait().await {
                return Err(error);
            }
        }
    }

    /// Fails if a membership block up to `height` has listed `key`. The ledger would accept it, but the consortium may
    /// have removed it because it was stolen.
    async fn refuse_former_key(
        &self,
        client: &Client,
        members: &Members,
        height: Height,
        key: PublicKey,
    ) -> Result<(), CliError> {
        let organisations = members.membership().organisations.iter();
        let as_administrator = organisations.map(|listed| Listed::Administrator(listed.name.clone(), key));
        let uses = Vec::from_iter(as_administrator.chain([Listed::MemberKey(key), Listed::NodeKey(key)]));
        let Some(listed_at) = client.ever_listed(&uses, height, self.read_timeout).await?.into_values().max() else {
            return Ok(());
        };
        let text = format!("the consortium has removed the key {key}, which membership block {listed_at} lists");
        Err(CliError::refused(Detail::KeyInUse, text).hint("create another key with `quipu key generate`"))
    }

    /// Waits for every node that responds. Returns the report, and the nodes that respond but still lack the edits.
    async fn confirm(&self, edited: Edited) -> (Report, Vec<String>) {
        let Edited { session, before, changes, height } = edited;
        let mut warnings = self.warnings(&session.client, &before).await;
        let edited = before.listed().filter(|(listed, _)| self.names.contains(&listed.name));
        let edited =
            Vec::from_iter(edited.map(|(listed, key)| Member { key: key.unwrap_or(listed.key), ..listed.clone() }));
        warnings.extend(leftovers::read(&session, &edited, self.read_timeout).await);
        let nodes = &before.membership().nodes;
        let confirmations = match session.client_for(before.membership()) {
            Ok(client) => {
                let answers = join_all(nodes.iter().map(|node| await_node(&client, node, height, self.timeout))).await;
                client.close().await;
                answers
            }
            Err(_) => vec![Confirmation::Unreachable; nodes.len()],
        };
        let names_of = |wanted: Confirmation| {
            let found = nodes.iter().zip(&confirmations).filter(|(_, confirmation)| **confirmation == wanted);
            Vec::from_iter(found.map(|(node, _)| printable(&node.name)))
        };
        let unreachable = names_of(Confirmation::Unreachable);
        let lagging = names_of(Confirmation::Lagging);
        if !unreachable.is_empty() {
            warnings.push(format!(
                "no confirmation from {}: a node that is down or cut off lets the old key read until it has executed \
                 block {height}",
                unreachable.join(", ")
            ));
        }
        let already = changes.is_empty();
        let text = if already {
            "already in effect; this command changed nothing".to_owned()
        } else {
            format!("in effect from block {}", height.next())
        };
        let json = to_json(EditedView {
            height: (!already).then(|| height.next().to_string()),
            already,
            unconfirmed_nodes: [unreachable, lagging.clone()].concat(),
        });
        (Report { summary: RequestSummary { changes, warnings, ..RequestSummary::default() }, json, text }, lagging)
    }

    /// What the edits leave possible or make impossible. A failed read does not fail the command, whose work is done.
    async fn warnings(&self, client: &Client, before: &Members) -> Vec<String> {
        let mut lines = Vec::new();
        for (listed, key) in before.listed().filter(|(listed, _)| self.names.contains(&listed.name)) {
            let given = key.filter(|key| *key != listed.key);
            for ended in [listed.key].into_iter().chain(given).filter(|key| Some(*key) != self.wanted_key()) {
                lines.extend(administrator_or_node(before.membership(), &ended).map(|holder| {
                    printable(&format!(
                        "the key {ended} can still read the chain, because it is also the key of {holder}; replace it \
                         with `quipu organisation rotate` or `quipu node rotate`"
                    ))
                }));
            }
        }
        if self.new_key.is_none() {
            match erasure_warnings(client, before, &without(before, self.names), self.read_timeout).await {
                Ok(erasure) => lines.extend(erasure),
                Err(error) => lines.push(format!("warnings may be missing, because a read failed: {}", error.message)),
            }
        }
        lines
    }
}

/// The listed member `name`, and the key with which it can sign.
fn find<'m>(members: &'m Members, name: &str) -> Result<(&'m Member, Option<PublicKey>), CliError> {
    usable_keys(members).find(|(listed, _)| listed.name == name).ok_or_else(|| no_member_error(name))
}

/// The members in force once `names` are revoked.
#[allow(deprecated, reason = "a member that is not listed is not in force")]
fn without(members: &Members, names: &[String]) -> Members {
    let mut membership = Membership::clone(members.membership());
    membership.members.retain(|member| !names.contains(&member.name));
    Members::new(Arc::new(membership), Arc::clone(members.records()))
}

/// Waits until `node` has executed the block at `height`.
async fn await_node(client: &Client, node: &Node, height: Height, timeout: Duration) -> Confirmation {
    let reader = client.reader(NODE_TIMEOUT.min(timeout)).node(node.slot);
    let mut backoff = Backoff::new(timeout);
    loop {
        match reader.status().await {
            Ok(status) if status.executed.height >= height => return Confirmation::Executed,
            Err(ReadError::Client(_)) => return Confirmation::Unreachable,
            _ => {}
        }
        if !backoff.wait().await {
            return Confirmation::Lagging;
        }
    }
}

fn require_executed(lagging: &[String]) -> Result<(), CliError> {
    if lagging.is_empty() {
        return Ok(());
    }
    let text = format!(
        "the edit is in the chain, but the old key can still read from nodes that have not executed it: {}",
        lagging.join(", ")
    );
    Err(CliError::new(ExitKind::Unavailable, "unconfirmed", text)
        .hint("see `quipu network status`; let those nodes catch up or stop them, then repeat the command"))
}

fn not_an_administrator(organisation: &str) -> CliError {
    CliError::general("not_an_administrator", format!("no key of the administrator of {organisation} was given"))
        .hint("--alone needs that key with --administrator; without --alone, other organisations can approve")
}
