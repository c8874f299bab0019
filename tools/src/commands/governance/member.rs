//! `member`: lists and changes the accounts that may send transactions. Each change is a membership change,
//! except that `--alone` makes an edit.

mod file;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use comfy_table::Table;
use quipu_client::protocol;
use quipu_crypto::key::PublicKey;
use quipu_genesis::diagnostic::GenesisProblem;
use quipu_genesis::limits::MAX_ROLES;
use quipu_genesis::text::check_name;
use quipu_ledger::membership::{Member as Listed, Membership};
use quipu_node::api::http::view::MemberView;
use quipu_records::RecordFileArgs;
use serde_json::{Value, json};

use crate::args::{GlobalArgs, ReaderArgs};
use crate::commands::governance::consent::{self, NewKeyArg};
use crate::commands::governance::placeholder::usable_keys;
use crate::commands::governance::reconfigure::{APPROVALS_HINT, Approvers, ReuseArgs, SharedChangeArgs, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{to_json, with_fields};
use crate::output::table::table;
use crate::rpc::membership::FetchedMembership;
use crate::session::keys;

/// Manage members, the accounts that may send transactions: list, add, set roles, revoke, rotate keys.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members with their organisations, roles and keys.
    ///
    /// Marks those that their organisation has revoked, or has given a new key.
    List(ReaderArgs),
    /// Add a member, or all members in a file, allowing them to send transactions.
    ///
    /// A member can read every namespace, and can write to those whose grants match it (see `quipu namespace list`).
    /// Needs the administrators' approval. Waits for the change to take effect, then prints it.
    Add(Add),
    /// Replace the roles of a member.
    ///
    /// Roles that are not listed are removed. Needs the administrators' approval.
    SetRoles(SetRoles),
    /// Revoke members, so that they can no longer send transactions.
    ///
    /// Their earlier transactions and data stay in the ledger, and what they own stays under their name. Needs the
    /// administrators' approval or, with --alone, only the key of their own organisation's administrator.
    Revoke(Revoke),
    /// Replace the key of a member.
    ///
    /// The member keeps its name, organisation and roles, and its old key stops working. This also brings back a
    /// member that was revoked with --alone. Needs the administrators' approval or, with --alone, only the key of its
    /// own organisation's administrator.
    Rotate(Rotate),
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The member's name, unique in the network.
    #[arg(required_unless_present = "file")]
    name: Option<String>,
    /// The member's public key: 64 hex digits, a public key file (PEM, hex or OpenSSH), or a private key file.
    #[arg(value_name = "FILE|HEX", required_unless_present = "file")]
    member_key: Option<String>,
    /// Add all members in this CSV or JSON file in one change. Its fields are name, key (hex, or a public key file)
    /// and optionally roles and organisation; --role and --organisation apply to rows that leave those empty.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "member_key"])]
    file: Option<PathBuf>,
    /// A role for the member; namespace permissions are granted to roles. Can be repeated.
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// The organisation responsible for the member (default: that of the first administrator).
    #[arg(long, value_name = "NAME")]
    organisation: Option<String>,
    #[command(flatten)]
    reuse: ReuseArgs,
    #[command(flatten)]
    asking: SharedChangeArgs,
    #[command(flatten, next_help_heading = "How to read --file")]
    format: RecordFileArgs,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("new_roles").required(true).args(["roles", "role_options", "none"]))]
pub(crate) struct SetRoles {
    /// The member's name.
    name: String,
    /// All roles that the member is to have, separated by commas or spaces.
    roles: Vec<String>,
    /// A role, as an option instead of an argument. Can be repeated.
    #[arg(long = "role", value_name = "ROLE")]
    role_options: Vec<String>,
    /// Remove all roles.
    #[arg(long)]
    none: bool,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Revoke {
    /// Names of the members to revoke.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    authority: AloneArgs,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Rotate {
    /// The member's name.
    name: String,
    /// The new public key: 64 hex digits, a public key file (PEM, hex or OpenSSH), or a private key file. With
    /// --alone, its holder must consent: give a private key file, agent:KEY, or the output of `quipu key consent`.
    #[arg(value_name = "FILE|HEX")]
    member_key: String,
    #[command(flatten)]
    authority: AloneArgs,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

/// Chooses an edit instead of a membership change.
#[derive(Args, Debug)]
struct AloneArgs {
    /// Act as the administrator of the member's organisation, without other approvals. The organisation needs a
    /// delegation; see `quipu organisation delegate`. No member's key is needed, and --key is ignored.
    #[arg(long, conflicts_with_all = ["sign", "append", "discard_approvals", "expires_in"])]
    alone: bool,
}

impl MemberCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::List(identity) => list(global, identity, output),
            Self::Add(add) => add.run(global, output),
            Self::SetRoles(set) => set.run(global, output),
            Self::Revoke(revoke) => revoke.run(global, output),
            Self::Rotate(rotate) => rotate.run(global, output),
        }
    }
}

impl Revoke {
    #[allow(deprecated, reason = "this builds a membership block")]
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if self.authority.alone {
            return self.asking.edit_alone(global, output, &self.names, None);
        }
        let requested = self.asking.ending_keys().request_change(global, output, async |membership, context| {
            for name in &self.names {
                if !context.is_removed(membership, protocol::Listed::Member(name.clone())).await? {
                    let key = find(membership, name)?.key;
                    membership.members.retain(|member| member.key != key);
                }
            }
            Ok(())
        });
        requested.map_err(suggest_alone)
    }
}

impl Rotate {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if self.authority.alone {
            let new_key = NewKeyArg::read(global, &self.member_key)?;
            return self.asking.edit_alone(global, output, std::slice::from_ref(&self.name), Some(&new_key));
        }
        let key = match consent::parse(&self.member_key)? {
            Some(consented) => consented.key,
            None => keys::public_key(&self.member_key)?,
        };
        let requested = self.asking.ending_keys().request_change(global, output, async |membership, context| {
            if !context.is_elsewhere(membership, &has_member(&self.name)) {
                context.refuse_replaced(&key)?;
                find(membership, &self.name)?.key = key;
            }
            Ok(())
        });
        requested.map_err(suggest_alone)
    }
}

/// Adds to an error about too few approvals that one may be enough.
fn suggest_alone(error: CliError) -> CliError {
    if error.hint != APPROVALS_HINT {
        return error;
    }
    error.add_hint("after `quipu organisation delegate`, the member's own administrator can use --alone")
}

#[allow(deprecated, reason = "a revoked member keeps its name")]
fn has_member(name: &str) -> impl Fn(&Membership) -> bool {
    move |membership| membership.members.iter().any(|member| member.name == name)
}

/// Returns the listed member called `name`, or an error that says how to list them.
#[allow(deprecated, reason = "this builds a membership block")]
pub(crate) fn find<'m>(membership: &'m mut Membership, name: &str) -> Result<&'m mut Listed, CliError> {
    let found = membership.members.iter_mut().find(|member| member.name == name);
    found.ok_or_else(|| no_member_error(name))
}

pub(super) fn no_member_error(name: &str) -> CliError {
    CliError::usage(format!("there is no member '{}' in this network", printable(name)))
        .hint("`quipu member list` lists them")
}

/// Why a list of roles is not valid.
#[derive(Debug, thiserror::Error)]
enum RolesError {
    #[error("there are {0} roles, but the limit is {MAX_ROLES}")]
    TooMany(usize),
    #[error("the role {0}")]
    Name(GenesisProblem),
}

/// Parses at most [`MAX_ROLES`] roles, separated by commas, semicolons or white space. Returns them sorted and unique.
fn read_roles(text: &str) -> Result<Vec<String>, RolesError> {
    let roles = text.split(|character: char| matches!(character, ',' | ';') || character.is_whitespace());
    let roles: BTreeSet<&str> = roles.filter(|role| !role.is_empty()).collect();
    if roles.len() > MAX_ROLES {
        return Err(RolesError::TooMany(roles.len()));
    }
    let checked = roles.into_iter().map(|role| check_name(role).map(|()| role.to_owned()));
    checked.collect::<Result<_, _>>().map_err(RolesError::Name)
}

impl Add {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match (&self.file, &self.name, &self.member_key) {
            (Some(path), ..) => self.add_file(global, output, path),
            (None, Some(name), Some(key)) => self.add_one(global, output, name, key),
            (None, ..) => Err(CliError::usage("give a name and a key, or --file")),
        }
    }

    #[allow(deprecated, reason = "this builds a membership block")]
    fn add_one(&self, global: &GlobalArgs, output: Output, name: &str, key: &str) -> Result<(), CliError> {
        let key = keys::public_key(key)?;
        self.asking.with_reuse(self.reuse).request_change(global, output, async |membership, context| {
            context.refuse_replaced(&key)?;
            let is_revoked = usable_keys(context.before.members()).any(|(it, now)| it.name == name && now.is_none());
            if is_revoked && has_member(name)(membership) {
                let text = format!("member '{}' is revoked, but still has its name", printable(name));
                return Err(CliError::general("invalid_change", text)
                    .hint("bring it back with `quipu member rotate`, or choose another name"));
            }
            let organisation = self.organisation(membership, context.approvers)?;
            output.warn_all(self.default_warning(membership, &organisation));
            let member = Listed {
                key,
                name: name.to_owned(),
                organisation,
                roles: Vec::from_iter(BTreeSet::from_iter(self.roles.clone())),
            };
            if !(context.is_shard() && membership.members.contains(&member)) {
                membership.members.push(member);
            }
            Ok(())
        })
    }

    fn add_file(&self, global: &GlobalArgs, output: Output, path: &Path) -> Result<(), CliError> {
        let roles = read_roles(&self.roles.join(",")).map_err(CliError::usage)?;
        let file = file::MembersFile::read(path, &self.format)?;
        self.asking.with_reuse(self.reuse).request(global, output, None, async |membership, context| {
            let organisation = self.organisation(membership, context.approvers)?;
            output.warn_all(self.default_warning(membership, &organisation).filter(|_| file.lacks_organisation()));
            file.add_to(membership, &organisation, &roles)
        })
    }

    /// The warning for a member that gets `organisation` only by default, although there is a choice.
    fn default_warning(&self, membership: &Membership, organisation: &str) -> Option<String> {
        (self.organisation.is_none() && membership.organisations.len() > 1).then(|| {
            format!(
                "no organisation is named, so a new member joins '{}', and can act with its grants and accounts; choose \
                 one with --organisation",
                printable(organisation)
            )
        })
    }

    fn organisation(&self, membership: &Membership, approvers: &Approvers) -> Result<String, CliError> {
        let organisation = self.organisation.clone().or_else(|| approvers.organisation(membership));
        // No administrator's key is needed for a shard that already has the member.
        let organisation = organisation.or_else(|| match membership.organisations.as_slice() {
            [only] => Some(only.name.clone()),
            _ => None,
        });
        organisation.ok_or_else(|| CliError::usage("specify the member's organisation with --organisation"))
    }
}

impl SetRoles {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let given = [self.roles.join(","), self.role_options.join(",")].join(",");
        let roles = read_roles(&given).map_err(CliError::usage)?;
        if roles.is_empty() && !self.none {
            return Err(CliError::usage("no role was given").hint("to remove all roles, use --none"));
        }
        self.asking.request_change(global, output, async |membership, context| {
            if !context.is_elsewhere(membership, &has_member(&self.name)) {
                find(membership, &self.name)?.roles.clone_from(&roles);
            }
            Ok(())
        })
    }
}

const COLUMNS: [&str; 4] = ["member", "organisation", "roles", "key"];

fn cells(member: &Listed) -> Vec<String> {
    let roles = member.roles.join(",");
    let key = member.key.to_string();
    Vec::from([&member.name, &member.organisation, &roles, &key].map(|cell| printable(cell)))
}

/// A row for each listed member, in the membership's order.
#[allow(deprecated, reason = "this prints a membership block")]
pub(super) fn members_table(membership: &Membership) -> Table {
    let mut rows = table(&COLUMNS);
    for member in &membership.members {
        rows.add_row(cells(member));
    }
    rows
}

fn list(global: &GlobalArgs, identity: &ReaderArgs, output: Output) -> Result<(), CliError> {
    let current = FetchedMembership::fetch(global, identity)?;
    let mut entries: Vec<(&Listed, Option<PublicKey>)> = usable_keys(current.members()).collect();
    entries.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
    let has_edits = entries.iter().any(|(listed, key)| *key != Some(listed.key));
    let mut rows = table(&Vec::from_iter(COLUMNS.into_iter().chain(has_edits.then_some("status"))));
    let mut members: Vec<Value> = Vec::new();
    let mut revoked: Vec<Value> = Vec::new();
    for (listed, key) in entries {
        let shown = Listed { key: key.unwrap_or(listed.key), ..listed.clone() };
        let view = to_json(MemberView::from(&shown));
        let status = if key.is_none() {
            revoked.push(view);
            "revoked"
        } else if shown.key == listed.key {
            members.push(view);
            "-"
        } else {
            members.push(with_fields(view, [("listed_key", listed.key.to_string().into())]));
            "re-keyed"
        };
        let mut row = cells(&shown);
        row.extend(has_edits.then(|| status.to_owned()));
        rows.add_row(row);
    }
    let height = current.height();
    let json = json!({"height": height.to_string(), "members": members, "revoked_members": revoked});
    output.data(&json, format!("membership block {height}\n{}", rows.trim_fmt()))
}
