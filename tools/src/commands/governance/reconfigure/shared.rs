//! Changes to what all shards of a network share: members, organisations, namespaces, parameters and the level.
//!
//! Each shard has its own chain, so such a change is one request for each shard, and is not atomic. It goes to every
//! shard that responds, because a revocation must not wait for one that is down. A shard that already has the change is
//! skipped, so the same command resumes it.

mod alone;

use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use quipu_client::Client;
use quipu_client::protocol::{ChainGovernance, Listed};
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use serde_json::Value;

use super::delegation::DelegationChange;
use super::draft::Drafted;
use super::validation::administered_by;
use super::{Approvers, ChangeArgs, Draft, Goal, Report, ReuseArgs, closing, edits, has_keys, with_reserve};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::with_fields;
use crate::rpc::levels::read_governance;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::shard_set::{MissingShard, Shard, ShardSet};
use crate::session::keys::SharedKey;
use crate::session::{READ_TIMEOUT, SUBMIT_TIMEOUT, Session};

/// Options for a change that applies to every shard, if the network has shards.
#[derive(Args, Clone, Debug)]
pub(crate) struct SharedChangeArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// On a sharded network, change only the shard of --network. By default every shard is changed, and --sign FILE
    /// also writes FILE.SHARD for each other shard.
    #[arg(long)]
    this_shard: bool,
    /// Set by the commands that end a member's key.
    #[arg(skip)]
    ends_keys: bool,
}

/// The ledger whose membership is being edited.
pub(crate) struct EditContext<'a> {
    pub(crate) approvers: &'a Approvers,
    pub(crate) client: &'a Client,
    /// Whether it is the ledger of `--network`.
    pub(crate) is_given: bool,
    pub(crate) before: &'a FetchedMembership,
    pub(crate) drafted: Drafted,
    shards: Option<&'a ShardSet>,
    timeout: Duration,
}

/// Edits a membership, and returns warnings. It is a trait object, so that the flow is compiled once for all commands.
trait Edit {
    fn apply<'a>(
        &'a self,
        membership: &'a mut Membership,
        context: &'a EditContext<'a>,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, CliError>>;
}

impl<F: AsyncFn(&mut Membership, &EditContext<'_>) -> Result<Vec<String>, CliError>> Edit for F {
    fn apply<'a>(
        &'a self,
        membership: &'a mut Membership,
        context: &'a EditContext<'a>,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, CliError>> {
        self(membership, context).boxed_local()
    }
}

impl EditContext<'_> {
    pub(crate) async fn governance(&self) -> Result<ChainGovernance, CliError> {
        read_governance(self.client, self.before, self.timeout).await
    }

    /// Whether the change goes to all shards. An edit must then accept a membership that already has the change.
    pub(crate) const fn is_shard(&self) -> bool {
        self.shards.is_some()
    }

    /// Fails if an edit has ended `key` while it was listed. If it still is, listing it would look like no change.
    pub(crate) fn refuse_replaced(&self, key: &PublicKey) -> Result<(), CliError> {
        if self.before.members().records().is_replaced(key) { Err(edits::ended_key_error(key)) } else { Ok(()) }
    }

    pub(crate) fn any_shard(&self, has: &dyn Fn(&Membership) -> bool) -> bool {
        let mut shards = self.shards.into_iter().flat_map(ShardSet::responding);
        shards.any(|shard| has(&shard.current.membership))
    }

    /// The name of a shard that has keys in `namespace`. Fails if a shard does not respond.
    pub(crate) async fn shard_with_keys(&self, namespace: &Namespace) -> Result<Option<&str>, CliError> {
        if let Some(MissingShard { name, error, .. }) = self.shards.and_then(|shards| shards.missing.first()) {
            return Err(error.clone().context(format_args!("shard {name} cannot be read")));
        }
        for shard in self.shards.into_iter().flat_map(ShardSet::responding) {
            if has_keys(&shard.session.client, namespace, self.timeout).await? {
                return Ok(Some(&shard.name));
            }
        }
        Ok(None)
    }

    /// Whether this shard's `membership` lacks something that another shard `has`.
    pub(crate) fn is_elsewhere(&self, membership: &Membership, has: &dyn Fn(&Membership) -> bool) -> bool {
        !has(membership) && self.any_shard(has)
    }

    /// Like [`Self::is_elsewhere`], or the network once had it. This tells a repeated removal from a mistyped name.
    pub(crate) async fn is_removed(&self, membership: &Membership, entry: Listed) -> Result<bool, CliError> {
        let has = |membership: &Membership| Listed::all_in(membership).any(|listed| listed == entry);
        let Some(ShardSet { given, .. }) = self.shards.filter(|_| !has(membership)) else {
            return Ok(false);
        };
        let client = &given.session.client;
        Ok(self.any_shard(&has)
            || !client.ever_listed(&[entry], given.current.height(), self.timeout).await?.is_empty())
    }
}

impl SharedChangeArgs {
    /// The options with which a development network's administrator changes that one ledger at once.
    pub(crate) fn development(identity: &IdentityArgs) -> Self {
        Self { change: ChangeArgs::development(identity), this_shard: true, ends_keys: false }
    }

    pub(crate) const fn identity(&self) -> &IdentityArgs {
        &self.change.identity
    }

    /// Whether `--sign` was given, so that nothing is sent.
    pub(crate) const fn writes_file(&self) -> bool {
        self.change.sign.is_some()
    }

    /// Whether `--administrator` was given.
    pub(crate) const fn names_administrators(&self) -> bool {
        !self.change.approving.administrators.is_empty()
    }

    /// These options, with the user's consent to reuse names.
    pub(crate) fn with_reuse(&self, reuse: ReuseArgs) -> Self {
        let mut args = self.clone();
        args.change.reuse = reuse;
        args
    }

    /// These options, for a change that ends a member's key. It may use the reserve of a full disk.
    pub(crate) fn ending_keys(&self) -> Self {
        Self { ends_keys: true, ..self.clone() }
    }

    /// Like [`ChangeArgs::request_change`], for each shard.
    pub(crate) fn request_change(
        &self,
        global: &GlobalArgs,
        output: Output,
        edit: impl AsyncFn(&mut Membership, &EditContext<'_>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.request(global, output, None, async move |membership, context| {
            edit(membership, context).await.map(|()| Vec::new())
        })
    }

    /// Like [`Self::request_change`], preceded by the upgrade and the policy that `goal` needs. `edit` returns warnings.
    pub(crate) fn request(
        &self,
        global: &GlobalArgs,
        output: Output,
        goal: Option<&Goal>,
        edit: impl AsyncFn(&mut Membership, &EditContext<'_>) -> Result<Vec<String>, CliError>,
    ) -> Result<(), CliError> {
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        Change { args: self, goal, delegation: None, edit: Box::new(edit), output, timeout }.run(global)
    }

    /// Like [`Self::request`], preceded by a request that replaces the delegations of `organisations`. `rotate` is that
    /// of their new delegations, and `None` withdraws them.
    pub(crate) fn request_delegation(
        &self,
        global: &GlobalArgs,
        output: Output,
        organisations: &[String],
        rotate: Option<bool>,
        edit: impl AsyncFn(&mut Membership, &EditContext<'_>) -> Result<Vec<String>, CliError>,
    ) -> Result<(), CliError> {
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let delegation = Some(DelegationChange { organisations, rotate });
        Change { args: self, goal: None, delegation, edit: Box::new(edit), output, timeout }.run(global)
    }
}

/// One run of a command.
struct Change<'a> {
    args: &'a SharedChangeArgs,
    goal: Option<&'a Goal>,
    /// In place of `goal`, because each ledger's own delegations decide which list it needs.
    delegation: Option<DelegationChange<'a>>,
    edit: Box<dyn Edit + 'a>,
    output: Output,
    timeout: Duration,
}

impl Change<'_> {
    fn run(&self, global: &GlobalArgs) -> Result<(), CliError> {
        let (session, approvers) = self.args.change.open(global)?;
        session.run(with_reserve(&session, self.reserve_keys(&approvers), async {
            if !self.args.this_shard
                && let Some(shards) = self.read_shards(&session, &approvers).await?
            {
                return self.on_all_shards(&shards, &approvers).await;
            }
            self.on_ledger(&self.args.change, &session, &approvers, None).await?.print(self.output)
        }))
    }

    /// The keys that may open the reserve of a full disk for this change.
    fn reserve_keys<'k>(&self, approvers: &'k Approvers) -> &'k [SharedKey] {
        if self.args.ends_keys && self.args.change.sign.is_none() { &approvers.0 } else { &[] }
    }

    async fn read_shards(&self, session: &Session, approvers: &Approvers) -> Result<Option<ShardSet>, CliError> {
        let timeout = self.timeout.min(READ_TIMEOUT);
        let mut read = ShardSet::read(session, &approvers.0, timeout).await;
        // The change that is being resumed may have revoked the session's key on this shard.
        for key in &approvers.0 {
            if read.as_ref().is_err_and(|error| error.code == "stranger") {
                read = ShardSet::read(&session.reopen_with(key)?, &approvers.0, timeout).await.or(read);
            }
        }
        read
    }

    async fn on_ledger(
        &self,
        args: &ChangeArgs,
        session: &Session,
        approvers: &Approvers,
        shards: Option<&ShardSet>,
    ) -> Result<Report, CliError> {
        let client = &session.client;
        let timeout = self.timeout;
        let mut draft = Draft::start(args, session, approvers, self.output).await?;
        let before = draft.before.clone();
        let is_given = shards.is_none_or(|shards| shards.given.network() == session.genesis.network_id());
        let drafted = draft.drafted();
        let context = EditContext { approvers, client, is_given, before: &before, drafted, shards, timeout };
        let edited = self.edit.apply(&mut draft.after, &context).await;
        draft.warnings.extend(edited.map_err(|error| draft.explain(error))?);
        let checked = edits::check(client, before.members(), &draft.after, timeout).await;
        checked.map_err(|error| draft.explain(error))?;
        // The given shard is changed first, so a refusal here leaves all shards as they are.
        if let Some(shards) = shards.filter(|_| is_given) {
            let new_keys = edits::check_known(before.members(), &draft.after)?;
            edits::check_on_shards(shards, &new_keys, timeout).await?;
        }
        let delegations = match &self.delegation {
            Some(change) => change.goal(client, &mut draft, timeout).await?,
            None => None,
        };
        let requested = match delegations.as_ref().or(self.goal) {
            Some(goal @ Goal::Policy(name, _))
                if closing::has_writers(&before.membership, name)
                    && context.governance().await?.policy(name).is_none() =>
            {
                args.request_closed(self.output, goal, name, session, approvers, draft).await?
            }
            goal => args.request_edited(self.output, goal, session, approvers, draft).await?,
        };
        match (requested, self.goal) {
            (Some(report), _) => Ok(report),
            _ if shards.is_some() => Ok(Report::already("nothing to change".to_owned())),
            (None, Some(goal)) if args.sign.is_none() => {
                Ok(Report::already(goal.reached_text(&read_governance(client, &before, timeout).await?)))
            }
            (None, None) if self.delegation.is_some() && args.sign.is_none() => {
                Ok(Report::already("the chain already has these delegations".to_owned()))
            }
            (None, None) if self.delegation.is_some() => Err(args.unchanged_error("chain")),
            (None, Some(_)) => Err(args.unchanged_error("chain")),
            (None, None) => Err(args.unchanged_error("membership")),
        }
    }

    /// The options with the request file of `shard`, and those of `approvers` that administer it.
    fn for_shard(&self, shards: &ShardSet, shard: &Shard, approvers: &Approvers) -> (ChangeArgs, Approvers) {
        let mut args = self.args.change.clone();
        let mut keys = approvers.0.clone();
        keys.retain(|key| administered_by(&shard.current.membership, &key.public()).is_some());
        if let Some(file) = args.sign.as_mut().filter(|_| shard.network() != shards.given.network()) {
            let name = shard.name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
            file.as_mut_os_string().push(format!(".{name}"));
        }
        (args, Approvers(keys))
    }

    async fn on_shard(&self, shards: &ShardSet, shard: &Shard, approvers: &Approvers) -> Result<Report, CliError> {
        let (args, approvers) = self.for_shard(shards, shard, approvers);
        let change = self.on_ledger(&args, &shard.session, &approvers, Some(shards));
        with_reserve(&shard.session, self.reserve_keys(&approvers), change).await
    }

    /// If the given shard refuses the change, it goes to no other.
    async fn on_all_shards(&self, shards: &ShardSet, approvers: &Approvers) -> Result<(), CliError> {
        if let Some(MissingShard { name, error, .. }) =
            shards.missing.first().filter(|_| self.args.change.sign.is_some())
        {
            let text = format!("no request was written, because shard {name} cannot be read: {}", error.message);
            return Err(CliError::new(error.exit, error.code.clone(), text)
                .hint("repeat the command when it responds, or write each other shard's request with --this-shard"));
        }
        // No file is extended unless all can be.
        for shard in shards.others.iter().filter(|_| self.args.change.append) {
            let (args, approvers) = self.for_shard(shards, shard, approvers);
            Draft::start(&args, &shard.session, &approvers, self.output).await?;
        }
        let first = self.on_shard(shards, &shards.given, approvers).await.map_err(|error| {
            let text = format!("{}; no other shard was changed", error.message);
            error.with_message(text).context(format_args!("shard {}", shards.given.name))
        })?;
        let mut reports = vec![(shards.given.name.as_str(), first)];
        let mut failures = Vec::from_iter(shards.missing.iter().map(|shard| (&shard.name, shard.error.clone())));
        for shard in &shards.others {
            match self.on_shard(shards, shard, approvers).await {
                Ok(report) => reports.push((&shard.name, report)),
                Err(error) => failures.push((&shard.name, error)),
            }
        }
        // Members still read the history on a removed shard, and write to its other namespaces.
        let former = shards.read_former(&approvers.0).await;
        let mut skipped = Vec::new();
        for read in &former {
            let (name, result) = match read {
                Ok(shard) => (&shard.name, self.on_shard(shards, shard, approvers).await),
                Err(missing) => (&missing.name, Err(missing.error.clone())),
            };
            match result {
                Ok(report) => reports.push((name, report)),
                Err(error) => skipped.push(format!("the removed shard {name} was not changed: {}", error.message)),
            }
        }
        let reached = Vec::from_iter(reports.iter().map(|(name, _)| *name)).join(", ");
        merge(reports).with_warnings(skipped).print(self.output)?;
        require_all_shards(&reached, &failures)
    }
}

/// Fails if a change has missed a shard. `reached` names the others.
fn require_all_shards(reached: &str, failures: &[(&String, CliError)]) -> Result<(), CliError> {
    let Some((_, first)) = failures.first() else {
        return Ok(());
    };
    let causes = failures.iter().map(|(name, error)| format!("\n  shard {name}: {}", error.message));
    let text = format!("the command has succeeded only for {reached}{}", String::from_iter(causes));
    Err(CliError::new(first.exit, "partial_change", text).hint(
        "repeat it when every shard responds, with --administrator for each; it skips the shards that have the change",
    ))
}

/// One report with the JSON fields of the first shard, and those of every shard under `shards`.
fn merge(reports: Vec<(&str, Report)>) -> Report {
    let mut merged = Report::already(String::new());
    let mut lines = Vec::new();
    let mut objects = Vec::new();
    let first = reports.first().map(|(_, report)| report.json.clone());
    for (name, Report { summary, json, text }) in reports {
        lines.push(format!("{name}: {text}"));
        objects.push(with_fields(json, [("shard", name.into()), ("changes", summary.changes.clone().into())]));
        for (all, mut own) in
            [(&mut merged.summary.changes, summary.changes), (&mut merged.summary.warnings, summary.warnings)]
        {
            own.retain(|line| !all.contains(line));
            all.extend(own);
        }
    }
    merged.json = with_fields(first.unwrap_or_default(), [("shards", Value::Array(objects))]);
    Report { text: lines.join("\n"), ..merged }
}
