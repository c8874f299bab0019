//! `quipu organisation`: list, admit and remove organisations, and replace their administrators' keys.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_client::protocol;
use quipu_genesis::OrganisationFile;
use quipu_ledger::membership::{self, Grant, Membership, NodeRole};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, ReaderArgs};
use crate::commands::governance::node;
use crate::commands::governance::reconfigure::{
    EditContext, ReuseArgs, SharedChangeArgs, printable, require_unused_key,
};
use crate::error::CliError;
use crate::output::Output;
use crate::output::table::table;
use crate::rpc::membership::FetchedMembership;
use crate::session::keys;

/// Manage organisations: list, add, remove, replace an administrator's key.
#[derive(Debug, Subcommand)]
pub(crate) enum OrganisationCommand {
    /// List the organisations with their administrator keys, members and nodes.
    List(ReaderArgs),
    /// Add an organisation with its members and nodes.
    ///
    /// The nodes join as learners; make them voters with `quipu node promote`. Needs the approval of the existing
    /// organisations' administrators.
    Add(Add),
    /// Remove an organisation with its members and nodes.
    ///
    /// Also removes the namespace grants to the organisation and its members. Their data stays in the ledger. Needs the
    /// administrators' approval.
    Remove(Remove),
    /// Replace an organisation's administrator key.
    ///
    /// Needs the usual number of approvals, but the old key does not have to be among them, so the other organisations
    /// can replace a lost key.
    Rotate(Rotate),
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The organisation's public file, as written by `quipu genesis organisation`. Members and nodes are optional.
    file: PathBuf,
    #[command(flatten)]
    threshold: ThresholdArgs,
    #[command(flatten)]
    reuse: ReuseArgs,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    /// The organisation's name.
    name: String,
    #[command(flatten)]
    threshold: ThresholdArgs,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Rotate {
    /// The organisation's name.
    name: String,
    /// The new administrator key: 64 hex digits, a public key file (PEM, hex or OpenSSH), or a private key file.
    #[arg(value_name = "FILE|HEX")]
    new_key: String,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

/// Changes `approvals` together with the number of organisations.
#[derive(Args, Debug)]
struct ThresholdArgs {
    /// Number of organisations that must approve later changes (default: unchanged).
    #[arg(long, value_name = "N")]
    approvals: Option<u32>,
}

impl ThresholdArgs {
    fn apply(&self, membership: &mut Membership) {
        membership.parameters.approvals = self.approvals.unwrap_or(membership.parameters.approvals);
    }
}

impl OrganisationCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::List(identity) => list(global, identity, output),
            Self::Add(add) => add.run(global, output),
            Self::Remove(removal) => removal.asking.request_change(global, output, async |membership, context| {
                if context.is_removed(membership, protocol::Listed::Organisation(removal.name.clone())).await? {
                    return Ok(());
                }
                removal.threshold.apply(membership);
                remove(membership, &removal.name)
            }),
            Self::Rotate(rotate) => {
                let key = keys::public_key(&rotate.new_key)?;
                rotate.asking.request_change(global, output, async |membership, context| {
                    if context.is_elsewhere(membership, &has_organisation(&rotate.name)) {
                        return Ok(());
                    }
                    if find(membership, &rotate.name)?.key != key {
                        require_unused_key(membership, &key)?;
                    }
                    find(membership, &rotate.name)?.key = key;
                    Ok(())
                })
            }
        }
    }
}

impl Add {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let file = OrganisationFile::read(&self.file)?;
        self.asking.with_reuse(self.reuse).request_change(global, output, async |membership, context| {
            self.threshold.apply(membership);
            admit(membership, &file, context).map_err(|failure| failure.context(self.file.display()))
        })?;
        let voters = file.nodes.iter().filter(|(_, role)| *role == NodeRole::Voter);
        let voters: Vec<&str> = voters.map(|(node, _)| node.name.as_str()).collect();
        if !voters.is_empty() {
            output.note(format_args!(
                "new nodes join as learners; once they are running, make them voters with `quipu node \
                     promote {}`",
                voters.join(" ")
            ));
        }
        Ok(())
    }
}

pub(super) fn has_organisation(name: &str) -> impl Fn(&Membership) -> bool {
    move |membership| membership.organisations.iter().any(|listed| listed.name == name)
}

/// Returns the organisation called `name`, or an error that says how to list them.
pub(crate) fn find<'m>(
    membership: &'m mut Membership,
    name: &str,
) -> Result<&'m mut membership::Organisation, CliError> {
    let found = membership.organisations.iter_mut().find(|listed| listed.name == name);
    found.ok_or_else(|| {
        CliError::usage(format!("there is no organisation '{}' in this network", printable(name)))
            .hint("`quipu organisation list` lists them")
    })
}

/// A node runs one ledger, so the file's nodes join only the ledger of `--network`.
fn admit(membership: &mut Membership, file: &OrganisationFile, context: &EditContext<'_>) -> Result<(), CliError> {
    let taken = |kind: &str, name: &str| {
        CliError::general("invalid_change", format!("the network already has {kind} named '{name}'"))
            .hint("names are unique across all organisations; ask for a file with another name")
    };
    let organisation = membership::Organisation { name: file.name.clone(), key: file.key };
    let is_new = !(context.is_shard() && membership.organisations.contains(&organisation));
    if is_new {
        if has_organisation(&file.name)(membership) {
            return Err(taken("an organisation", &file.name));
        }
        require_unused_key(membership, &file.key)?;
    }
    let mut members = file.members.clone();
    members.retain(|member| is_new || !membership.members.contains(member));
    for member in &members {
        if membership.members.iter().any(|listed| listed.name == member.name) {
            return Err(taken("a member", &member.name));
        }
        require_unused_key(membership, &member.key)?;
    }
    for (node, _) in file.nodes.iter().filter(|_| context.is_given) {
        if !is_new && context.any_shard(&|shard| shard.node_by_key(&node.key).is_some()) {
            continue;
        }
        if membership.nodes.iter().any(|listed| listed.name == node.name) {
            return Err(taken("a node", &node.name));
        }
        require_unused_key(membership, &node.key)?;
        // The leader refuses a voter that has not caught up, whatever role the file asks for.
        node::add_learner(membership, node, file.name.clone());
    }
    membership.organisations.extend(is_new.then_some(organisation));
    membership.members.extend(members);
    Ok(())
}

/// Also removes the grants to the organisation and its members, which a later holder of their names would inherit.
fn remove(membership: &mut Membership, name: &str) -> Result<(), CliError> {
    find(membership, name)?;
    membership.organisations.retain(|listed| listed.name != name);
    if membership.organisations.is_empty() {
        let text = format!("'{}' is the only organisation", printable(name));
        return Err(CliError::general("invalid_change", text).hint("admit another one first: `quipu organisation add`"));
    }
    membership.nodes.retain(|node| node.organisation != name);
    let members = membership.members.extract_if(.., |member| member.organisation == name);
    let mut grants: BTreeSet<Grant> = members.map(|member| Grant::Member(member.name)).collect();
    grants.insert(Grant::Organisation(name.to_owned()));
    for namespace in &mut membership.namespaces {
        namespace.writers.retain(|grant| !grants.contains(grant));
    }
    Ok(())
}

fn list(global: &GlobalArgs, identity: &ReaderArgs, output: Output) -> Result<(), CliError> {
    let FetchedMembership { block, membership } = FetchedMembership::fetch(global, identity)?;
    let mut rows = table(&["organisation", "members", "nodes", "administrator key"]);
    let mut organisations: Vec<Value> = Vec::new();
    for membership::Organisation { name, key } in &membership.organisations {
        let members = membership.members.iter().filter(|member| member.organisation == *name);
        let mut members: Vec<&str> = members.map(|member| member.name.as_str()).collect();
        members.sort_unstable();
        let nodes = membership.nodes.iter().filter(|node| node.organisation == *name);
        let nodes: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
        rows.add_row([printable(name), members.len().to_string(), nodes.len().to_string(), key.to_string()]);
        organisations.push(json!({"name": name, "key": key.to_string(), "members": members, "nodes": nodes}));
    }
    let height = block.header().height;
    let approvals = membership.parameters.approvals;
    let text = format!(
        "membership block {height}; {approvals} of {} must approve a change\n{}",
        organisations.len(),
        rows.trim_fmt()
    );
    let json = json!({
        "height": height.to_string(),
        "approvals": approvals.to_string(),
        "organisations": organisations,
    });
    output.data(&json, text)
}
