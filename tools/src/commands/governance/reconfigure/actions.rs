//! Governance requests for links and shards. One command can need several, on several ledgers.
//!
//! They are approved and sent in order, or written to request files for other administrators.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_client::change_request::RequestBundle;
use quipu_client::linked::Ledger;
use quipu_ledger::governance::{GovernanceAction, GovernanceRequest};
use quipu_ledger::membership::Membership;
use serde_json::{Value, json};

use super::bundle::submit_bundle;
use super::goal::{required_level, unapproved};
use super::summary::RequestSummary;
use super::{
    DescribeRequest as _, Goal, Inheritance, PrivateImpact, administrator_keys, await_stable_membership,
    unapproved_change, write_request,
};
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_duration;
use crate::rpc::chain_time;
use crate::rpc::levels::read_governance;
use crate::rpc::membership::FetchedMembership;
use crate::session::Session;
use crate::session::keys::SharedKey;

/// The actions that each ledger needs, in the order in which they are sent.
pub(crate) type ActionPlan = Vec<(Ledger, Vec<GovernanceAction>)>;

/// Options for approving the requests of an [`ActionPlan`].
#[derive(Args, Clone, Debug)]
pub(crate) struct ActionArgs {
    /// Key file of an approving administrator, of any of the ledgers; repeat for each one (default for development
    /// networks: their administrator.key). For a key in the ssh-agent, write agent:KEY.
    #[arg(long = "administrator", value_name = "FILE")]
    administrators: Vec<PathBuf>,
    /// Write the request to this file instead of sending it or, if there are several, to this new directory. Other
    /// administrators approve them with `quipu request sign`; then send them in order with `quipu request send`.
    #[arg(long, value_name = "PATH")]
    sign: Option<PathBuf>,
    /// Time after which the requests expire, such as 30min or 1h.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = read_duration)]
    expires_in: Duration,
    /// What a new shard takes over from the others, along with its part of the plan.
    #[arg(skip)]
    inheritance: Option<Box<Inheritance>>,
    /// Whether the requests set up a new development network, to which no warning applies.
    #[arg(skip)]
    is_setup: bool,
}

/// What became of a plan.
#[derive(Default)]
pub(crate) struct Requested {
    /// One object for each request.
    pub(crate) json: Vec<Value>,
    /// What the requests do, and where they were written.
    pub(crate) lines: Vec<String>,
}

/// A request for one ledger.
struct Prepared {
    ledger: Ledger,
    before: FetchedMembership,
    bundle: RequestBundle,
    private: PrivateImpact,
    summary: RequestSummary,
}

impl ActionArgs {
    /// The options with which the administrator of a development network approves and sends at once.
    pub(crate) const fn development() -> Self {
        Self {
            administrators: Vec::new(),
            sign: None,
            expires_in: super::REQUEST_LIFETIME,
            inheritance: None,
            is_setup: true,
        }
    }

    /// These options for a plan that adds a shard. `founder` is the key file of its administrator, if that is known.
    pub(crate) fn inheriting(mut self, inheritance: Inheritance, founder: Option<PathBuf>) -> Self {
        self.inheritance = Some(Box::new(inheritance));
        if !self.administrators.is_empty() {
            self.administrators.extend(founder);
        }
        self
    }

    /// The values of `--administrator`.
    pub(crate) fn administrator_files(&self) -> &[PathBuf] {
        &self.administrators
    }

    /// Whether the requests are only written to files.
    pub(crate) const fn is_offline(&self) -> bool {
        self.sign.is_some()
    }

    /// Approves the requests of `plan`, and sends or writes them. Nothing is sent unless every ledger has an approver.
    /// `dirs` are those of the development networks involved.
    pub(crate) async fn request(
        &self,
        mut plan: ActionPlan,
        dirs: &[PathBuf],
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Requested, CliError> {
        let keys = administrator_keys(&self.administrators, dirs, global)?;
        let mut prepared = Vec::new();
        // A new shard has the others' members before their rings let buckets move to it.
        plan.sort_by_key(|(ledger, _)| self.inheritance_of(ledger).is_none());
        plan.retain(|(ledger, actions)| !actions.is_empty() || self.inheritance_of(ledger).is_some());
        for (ledger, actions) in plan {
            prepared.extend(self.prepare(ledger, actions, &keys, global, output).await?);
        }
        if !self.is_setup {
            prepared.iter().for_each(|it| it.summary.warn(output));
        }
        for Prepared { before, bundle, .. } in &mut prepared {
            for (organisation, key) in approvers(&before.membership, &keys) {
                bundle.announce(&before.membership, key, output);
                bundle.approve_with(organisation, key)?;
            }
        }
        let mut requested = Requested::default();
        let is_single = prepared.len() == 1;
        for (request, number) in prepared.into_iter().zip(1_u32..) {
            let ledger = request.ledger;
            let before = request.before;
            let bundle = request.bundle;
            let private = request.private;
            let name = &ledger.name;
            let summary = request.summary;
            let mut file = None;
            let mut height = None;
            if let Some(path) = &self.sign {
                let path = if is_single { path.clone() } else { numbered_file(path, number, name)? };
                write_request(&path, before, bundle, &private.comments(), false)?;
                file = Some(path);
            } else {
                let session = Session::of_ledger(&ledger, global);
                let sent = submit_bundle(&session, &bundle, output, ledger.timeout).await;
                height = sent.map_err(|error| error.context(format_args!("ledger '{name}'")))?;
            }
            requested.lines.extend(summary.changes.iter().map(|change| format!("{name}: {change}")));
            let written = |path: &PathBuf| format!("{name}: written to {}; nothing was sent", path.display());
            requested.lines.extend(file.as_ref().map(written));
            requested.json.push(json!({
                "ledger": name,
                "network": ledger.network().to_string(),
                "changes": summary.changes,
                "warnings": summary.warnings,
                "file": file,
                "height": height.map(|height| height.to_string()),
            }));
        }
        Ok(requested)
    }

    /// Whether a new shard loses the member that sends its requests.
    pub(crate) fn revokes_sender(&self) -> bool {
        self.inheritance.as_ref().is_some_and(|it| it.revokes_sender)
    }

    fn inheritance_of(&self, ledger: &Ledger) -> Option<&Inheritance> {
        self.inheritance.as_deref().filter(|it| it.network == ledger.network())
    }

    /// One unapproved request for each action. The first also has the upgrade that they need.
    async fn prepare(
        &self,
        ledger: Ledger,
        actions: Vec<GovernanceAction>,
        keys: &[SharedKey],
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Vec<Prepared>, CliError> {
        let session = Session::of_ledger(&ledger, global);
        let network = ledger.network();
        let before = await_stable_membership(&session, ledger.timeout).await?;
        let governance = read_governance(&ledger.client, &before, ledger.timeout).await?;
        let expires_at = chain_time::expiry(chain_time::if_ahead(&session, output).await, self.expires_in);
        // A request file can be signed later, by administrators whose keys are elsewhere.
        if approvers(&before.membership, keys).is_empty() && !self.is_offline() {
            let text = format!("ledger '{}' needs the approval of its administrators", ledger.name);
            return Err(
                CliError::usage(text).hint("pass their key files with --administrator, or write requests with --sign")
            );
        }
        let inheritance = self.inheritance_of(&ledger);
        let actions = [inheritance.map(|it| it.policies.clone()).unwrap_or_default(), actions].concat();
        let level =
            actions.iter().map(required_level).chain(inheritance.map(|it| it.level)).max().unwrap_or(governance.level);
        let mut first = Some(Goal::Level(level).requests(&governance, network, expires_at));
        let bundle = |(action, sequence)| {
            let mut bundle = first.take().unwrap_or_default();
            bundle.policy = Some(unapproved(GovernanceRequest { network, sequence, expires_at, action }));
            bundle
        };
        let mut bundles = Vec::from_iter(actions.into_iter().zip(governance.next_sequence..).map(bundle));
        // This comes last, because it can replace the administrators who approve the other requests.
        if let Some(membership) = inheritance.and_then(|it| it.membership.clone()) {
            let mut bundle = RequestBundle::default();
            bundle.change = Some(unapproved_change(&before, membership, expires_at)?);
            bundles.push(bundle);
        }
        let mut prepared = Vec::new();
        for bundle in bundles {
            let private = PrivateImpact::read(&ledger.client, &bundle, &before.membership, ledger.timeout).await?;
            let mut summary = RequestSummary::read(&session, &bundle, &before, ledger.timeout).await?;
            summary.add_warnings(private.warnings(&bundle, &before.membership));
            let ledger = ledger.clone();
            let before = before.clone();
            prepared.push(Prepared { ledger, before, bundle, private, summary });
        }
        Ok(prepared)
    }
}

/// The organisations whose administrator's key is among `keys`, each with that key.
fn approvers<'a>(membership: &'a Membership, keys: &'a [SharedKey]) -> Vec<(&'a String, &'a SharedKey)> {
    let organisations = membership.organisations.iter();
    organisations
        .filter_map(|listed| Some((&listed.name, keys.iter().find(|key| key.public() == listed.key)?)))
        .collect()
}

/// The path of a request in `dir`, which is created if it is missing.
fn numbered_file(dir: &Path, number: u32, ledger: &str) -> Result<PathBuf, CliError> {
    std::fs::create_dir_all(dir).map_err(|error| CliError::file(dir, "create", &error))?;
    let name = ledger.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    Ok(dir.join(format!("{number:04}-{name}.request")))
}
