//! `private init`: requests a private namespace if it is new, and publishes the organisation's recipient.

use std::path::Path;

use clap::Args;
use quipu_client::private::{Identity, PrivateError, rules};
use quipu_ledger::display::quote_word;
use quipu_ledger::membership::NamespaceRights;
use serde::Serialize;

use super::args::PrivateArgs;
use super::view::print_write;
use crate::args::GlobalArgs;
use crate::commands::data::rules::require_rules_name;
use crate::commands::governance::namespace::{read_writers, require_grantees};
use crate::commands::governance::reconfigure::{Goal, SharedChangeArgs, has_keys};
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::to_json;
use crate::rpc::membership::FetchedMembership;
use crate::session::{SUBMIT_TIMEOUT, Session};

const LOST_KEY_WARNING: &str = "this file lacks the previous key, which opens the existing values; if you \
                                still have that identity file, put its lines at the top of this one";
const RETIRED_KEY_WARNING: &str = "the last key of the identity file has been replaced before, so it was not \
                                   published again; move the current key to the end, or add a new one with --rotate";
const POST_QUANTUM_WARNING: &str = "programs before release 0.5 cannot encrypt for this recipient, and leave your \
                                    organisation out of new versions; existing files stay X25519 until you run \
                                    `quipu private sync` on each vault";
const DOWNGRADE_WARNING: &str = "the last key of the identity file is X25519, and has replaced a post-quantum \
                                 recipient; to undo that, run `quipu private init --post-quantum`";
const CLASSIC_NOTE: &str = "note: a future quantum computer could break this X25519 key; --post-quantum is \
                            recommended, once all organisations run release 0.5 or later";
/// No X25519 recipient starts like this, because Bech32 has no digit `1` after its separator.
const POST_QUANTUM_PREFIX: &str = "age1pq1";

#[derive(Args, Debug)]
pub(crate) struct Init {
    /// Add a new key to the identity file, and publish it. The old keys stay in the file, to open existing values.
    /// A post-quantum key is replaced with another.
    #[arg(long, conflicts_with_all = ["sign", "writers"])]
    rotate: bool,
    /// Use a post-quantum key (ML-KEM-768 with X25519), and add one if the current key is not. Then `sync` moves the
    /// existing files to it. Programs before release 0.5 cannot encrypt for it.
    #[arg(long, conflicts_with = "sign")]
    post_quantum: bool,
    /// Who may write to a new namespace, as for `namespace add` (default: everyone). Each reader needs this permission
    /// to publish its recipient.
    #[arg(long, value_name = "GRANT,...")]
    writers: Option<String>,
    #[command(flatten)]
    args: PrivateArgs,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Serialize)]
struct InitView<'a> {
    namespace: &'a str,
    organisation: String,
    identity: &'a str,
    recipient: String,
    warnings: Vec<&'a str>,
}

impl Init {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let name = &self.args.namespace;
        require_rules_name(name)?;
        if self.asking.writes_file() {
            self.request_namespace(global, output)?;
            output.note("note: after `request send`, each organisation runs `quipu private init` without --sign");
            return Ok(());
        }
        let file = self.args.identity_file()?;
        let member = self.asking.identity();
        if file.parent().is_some_and(|dir| dir != "" && !dir.is_dir()) {
            return Err(CliError::usage("the directory of --identity does not exist").hint("create it first"));
        }
        let existing = (file.exists() && !self.rotate).then(|| Identity::load(file)).transpose()?;
        let session = Session::open(global, member)?;
        let current = session.run(FetchedMembership::read(&session.client, global.read_timeout()))?;
        let is_new = current.membership.rights(name).is_none();
        if !is_new && self.writers.is_some() {
            output.warn("the namespace exists, and keeps its writers; see `quipu namespace set-writers`");
        }
        // With --administrator, this also resumes a request that has reached only some shards.
        if !self.rotate && (is_new || self.asking.names_administrators()) {
            let requested = self.request_namespace(global, output.as_notes());
            requested.map_err(|error| error.context(format_args!("cannot create the namespace '{name}'")))?;
        }
        let session = session.reopen_with(&session.connection_key())?.signing_with(session.key);
        let mut warnings = Vec::new();
        let (applied, organisation, recipient) = self.args.run(&session, SUBMIT_TIMEOUT, async |private| {
            private.check().await?;
            let organisation = private.organisation().to_owned();
            let published = private.recipient(&organisation).await?;
            let was_post_quantum = published.as_ref().is_some_and(|it| it.starts_with(POST_QUANTUM_PREFIX));
            // A rotation with a lost or outdated file must not go back to X25519.
            let post_quantum = self.post_quantum || was_post_quantum;
            let upgrades = self.post_quantum && existing.as_ref().is_some_and(|it| !it.is_post_quantum());
            let identity = match existing {
                Some(identity) if upgrades => {
                    // Only --rotate may give up the published key.
                    if published.is_some() {
                        private.check_identity(&identity).await?;
                    }
                    Identity::rotate_post_quantum(file)?
                }
                Some(identity) => identity,
                None if self.rotate && file.exists() && post_quantum => Identity::rotate_post_quantum(file)?,
                None if self.rotate && file.exists() => Identity::rotate(file)?,
                None if published.is_some() && !self.rotate => return Err(missing_identity(file)),
                None => create_identity(file, post_quantum, output)?,
            };
            let replaces = self.rotate || upgrades;
            if replaces {
                if let Err(PrivateError::WrongIdentity(_)) = private.check_identity(&identity).await {
                    output.warn(LOST_KEY_WARNING);
                    warnings.push(LOST_KEY_WARNING);
                } else {
                    output.warn("update every copy of the identity file; run `init` in other namespaces that use it");
                }
            }
            let applied = private.publish(&identity, replaces).await?;
            let mut recipient = identity.recipient();
            if applied.is_none()
                && let Some(kept) = private.recipient(&organisation).await?
                && kept != recipient
            {
                if self.post_quantum && !kept.starts_with(POST_QUANTUM_PREFIX) {
                    let text = "the recipient is still X25519, because the identity file's post-quantum key has been \
                                replaced before; add a new one with --rotate --post-quantum";
                    return Err(PrivateError::Identity(text.into()));
                }
                output.warn(RETIRED_KEY_WARNING);
                warnings.push(RETIRED_KEY_WARNING);
                recipient = kept;
            }
            match (was_post_quantum, recipient.starts_with(POST_QUANTUM_PREFIX)) {
                (false, false) => output.note(CLASSIC_NOTE),
                (false, true) => output.warn(POST_QUANTUM_WARNING),
                (true, false) => output.warn(DOWNGRADE_WARNING),
                (true, true) => {}
            }
            Ok((applied, organisation, recipient))
        })?;
        let text = format!("the recipient of {} in namespace {name} is {recipient}", quote_word(&organisation));
        let name = name.as_str();
        let file = file.to_string_lossy();
        let json = to_json(InitView { namespace: name, organisation, identity: &file, recipient, warnings });
        print_write(output, applied, json, &text)
    }

    /// Requests the rules and then the namespace, so that no record in it is older than the rules.
    fn request_namespace(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let name = &self.args.namespace;
        let timeout = global.read_timeout();
        let writers = read_writers(self.writers.as_deref().unwrap_or("everyone"))?;
        let asking = &self.asking;
        let goal = Goal::Rules(name.clone(), rules(name));
        asking.request(global, output, Some(&goal), async |membership, context| {
            let client = context.client;
            let is_listed = membership.rights(name).is_some();
            let installed = client.rules(name, None, timeout).await?;
            let is_private = *context.drafted.rules(name).unwrap_or(&installed) == rules(name);
            let is_used = is_listed || has_keys(client, name, timeout).await?;
            if (is_used && !is_private) || client.policy(name, timeout).await?.is_some() {
                let text = format!("'{name}' is or was a namespace of another kind");
                return Err(CliError::general("not_private", text).hint("choose a new name with --namespace"));
            }
            if !is_listed {
                require_grantees(membership, &writers)?;
                let name = name.clone();
                let writers = writers.clone();
                membership.namespaces.push(NamespaceRights { name, writers });
            }
            Ok(Vec::new())
        })
    }
}

fn create_identity(file: &Path, post_quantum: bool, output: Output) -> Result<Identity, PrivateError> {
    let identity = if post_quantum { Identity::create_post_quantum(file)? } else { Identity::create(file)? };
    let name = input::name(file);
    output.note(format_args!("created the identity {name}; keep it secret, and back it up"));
    Ok(identity)
}

fn missing_identity(file: &Path) -> PrivateError {
    let text = "does not exist, but your organisation has an identity; use that, or --rotate if it is lost";
    PrivateError::Identity(format!("{} {text}", file.display()))
}
