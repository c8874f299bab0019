//! `owner`: shows and hands over the ownership of keys in a namespace with the policy `owned`.

use clap::{Args, Subcommand};
use quipu_client::ReadError;
use quipu_client::protocol::{Consistency, Unavailable};
use quipu_crypto::id::Height;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Owner, Policy};
use quipu_ledger::state::StateKey;
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::data::tx::send::SendArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::describe::quoted;
use crate::output::format::{bytes_json, read_bytes, read_namespace};
use crate::rpc::at::{At, resolve_at, with_height};
use crate::rpc::claims::{owners_of, parse_owner};
use crate::rpc::locks::LockHolder;
use crate::session::Session;

const NO_OWNER_HINT: &str = "a key gets its owner with its first `quipu tx put`";

/// Show and transfer the ownership of keys.
#[derive(Debug, Subcommand)]
pub(crate) enum OwnerCommand {
    /// Show the owner of a key.
    ///
    /// A key keeps its owner when it is deleted. Exits with code 4 if the key has no owner.
    Show(Show),
    /// Hand a key over to another member or an organisation.
    ///
    /// Only the key's owner can do this, and the new owner does not have to agree. Sends one transaction and waits
    /// until it is executed. Exits with code 6 if the ledger refuses it.
    Transfer(Transfer),
}

/// A key in an owned namespace.
#[derive(Args, Debug)]
struct OwnedKey {
    /// The key.
    key: String,
    /// The key's namespace, which has the policy `owned`.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// Interpret the key as hex instead of text.
    #[arg(long)]
    hex: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    #[command(flatten)]
    target: OwnedKey,
    /// Read an earlier state: after the block at a height, at a time such as 2030-01-31T17:00:00+01:00, or at the start
    /// of a date in UTC (default: the latest state).
    #[arg(long, value_name = "WHEN")]
    at: Option<At>,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Transfer {
    #[command(flatten)]
    target: OwnedKey,
    /// The new owner: NAME, member:NAME or organisation:NAME.
    #[arg(long, value_name = "OWNER")]
    to: String,
    #[command(flatten)]
    sending: SendArgs,
}

impl OwnerCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Show(show) => show.run(global, output),
            Self::Transfer(transfer) => transfer.run(global, output),
        }
    }
}

impl OwnedKey {
    /// Reads the key's owner and the members in force. Fails if the namespace is not an owned one.
    async fn read(&self, session: &Session, at: Option<Height>) -> Result<(Option<Owner>, Members), CliError> {
        let client = &session.client;
        let namespace = &self.namespace;
        let key = read_bytes(&self.key, self.hex)?;
        let timeout = session.read_timeout();
        if client.policy(namespace, timeout).await? != Some(Policy::Owned) {
            let text = format!("namespace '{namespace}' does not have the policy `owned`, so its keys have no owners");
            return Err(
                CliError::usage(text).hint("choose one with --namespace; `quipu namespace list` shows the policies")
            );
        }
        let owner = match client.owner(namespace, &key, at, timeout).await {
            // The node has not executed that block.
            Err(ReadError::Unavailable(Unavailable::Invalid(problem))) if at.is_some() => {
                return Err(CliError::not_found(problem).hint("`quipu block show` shows the last executed height"));
            }
            owner => owner?,
        };
        Ok((owner, client.members(timeout).await?))
    }

    fn no_owner_text(&self) -> String {
        format!("the key {} in namespace '{}' has no owner", quoted(self.key.as_bytes()), self.namespace)
    }
}

impl Show {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let key = read_bytes(&self.target.key, self.target.hex)?;
        let holder = async |at: Option<Height>| {
            // An intent locks a key's owner record with the key, and also if it only hands the key over.
            let Ok(owners) = owners_of(&self.target.namespace) else {
                return Ok::<_, CliError>(LockHolder::default());
            };
            let record = StateKey::new(&owners, &key);
            let timeout = session.read_timeout();
            Ok(LockHolder::read(&session.client, &record, at, Consistency::Linearizable, timeout).await)
        };
        let ((owner, members), holder, at) = session.run(async {
            let at = resolve_at(self.at, &session.reader(), Consistency::Linearizable, output).await?;
            let (found, holder) = tokio::try_join!(self.target.read(&session, at), holder(at))?;
            Ok((found, holder, at))
        })?;
        holder.warn(output, "the owner");
        let Some(owner) = owner else {
            let at = at.map(|height| format!(" at height {height}")).unwrap_or_default();
            let text = self.target.no_owner_text() + &at;
            return Err(CliError::not_found(text).hint(NO_OWNER_HINT));
        };
        let text = owner.to_text(members.membership());
        let is_in_force = members.includes(&owner);
        let kind = match owner {
            Owner::Member(_) => "member",
            Owner::Organisation(_) => "organisation",
        };
        let json = json!({
            "namespace": self.target.namespace.as_str(),
            "key": bytes_json(&key),
            "owner": text,
            "kind": kind,
            "in_membership": is_in_force,
        });
        let json = with_height(json, self.at, at);
        output.data(&holder.add_to(json), quipu_ledger::display::escape_inline(text.as_bytes()))?;
        if !is_in_force {
            output.note(format_args!("this {kind} is no longer in the network"));
        }
        Ok(())
    }
}

impl Transfer {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = self.sending.open(global)?;
        let hand_over = |membership: &Membership| {
            let owners = owners_of(&self.target.namespace)?;
            let key = read_bytes(&self.target.key, self.target.hex)?;
            Ok::<_, CliError>(parse_owner("--to", &self.to, membership)?.hand_over(&owners, &key))
        };
        if let Some(path) = self.sending.offline_file() {
            let operations = hand_over(session.genesis.membership())?;
            return self.sending.sign_offline(&session, output, &operations, path);
        }
        let executed = session.run(async {
            let (owner, members) = self.target.read(&session, None).await?;
            if owner.is_none() {
                return Err(CliError::refused(Detail::NoOwner, self.target.no_owner_text()).hint(NO_OWNER_HINT));
            }
            let sender = self.sending.sender(global, output);
            let writer = sender.writer(&session, None);
            sender.execute(&session, &writer, &hand_over(members.membership())?).await
        })?;
        executed.report(output)
    }
}
