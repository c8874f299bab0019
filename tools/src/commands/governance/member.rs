//! `member`: lists and changes the accounts that may send transactions. Each change is a membership change.

mod file;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use comfy_table::Table;
use quipu_client::protocol;
use quipu_genesis::diagnostic::GenesisProblem;
use quipu_genesis::limits::MAX_ROLES;
use quipu_genesis::text::check_name;
use quipu_ledger::membership::{Member as Listed, Membership};
use quipu_node::api::http::view::MemberView;
use quipu_records::RecordFileArgs;
use serde_json::json;

use crate::args::{GlobalArgs, ReaderArgs};
use crate::commands::governance::reconfigure::{Approvers, ReuseArgs, SharedChangeArgs, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::output::table::table;
use crate::rpc::membership::FetchedMembership;
use crate::session::keys;

/// Manage members, the accounts that may send transactions: list, add, set roles, revoke, rotate keys.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members with their organisations, roles and keys.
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
    /// administrators' approval.
    Revoke(Revoke),
    /// Replace the key of a member.
    ///
    /// The member keeps its name, organisation and roles, and its old key stops working. Needs the administrators'
    /// approval.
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
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Rotate {
    /// The member's name.
    name: String,
    /// The new public key: 64 hex digits, a public key file (PEM, hex or OpenSSH), or a private key file.
    #[arg(value_name = "FILE|HEX")]
    member_key: String,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

impl MemberCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::List(identity) => list(global, identity, output),
            Self::Add(add) => add.run(global, output),
            Self::SetRoles(set) => set.run(global, output),
            Self::Revoke(revoke) => revoke.asking.request_change(global, output, async |membership, context| {
                for name in &revoke.names {
                    if !context.is_removed(membership, protocol::Listed::Member(name.clone())).await? {
                        let key = find(membership, name)?.key;
                        membership.members.retain(|member| member.key != key);
                    }
                }
                Ok(())
            }),
            Self::Rotate(rotate) => {
                let key = keys::public_key(&rotate.member_key)?;
                rotate.asking.request_change(global, output, async |membership, context| {
                    if !context.is_elsewhere(membership, &has_member(&rotate.name)) {
                        find(membership, &rotate.name)?.key = key;
                    }
                    Ok(())
                })
            }
        }
    }
}

fn has_member(name: &str) -> impl Fn(&Membership) -> bool {
    move |membership| membership.members.iter().any(|member| member.name == name)
}

/// Returns the member called `name`, or an error that says how to list them.
pub(crate) fn find<'m>(membership: &'m mut Membership, name: &str) -> Result<&'m mut Listed, CliError> {
    let found = membership.members.iter_mut().find(|member| member.name == name);
    found.ok_or_else(|| {
        CliError::usage(format!("there is no member '{}' in this network", printable(name)))
            .hint("`quipu member list` lists them")
    })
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

    fn add_one(&self, global: &GlobalArgs, output: Output, name: &str, key: &str) -> Result<(), CliError> {
        let key = keys::public_key(key)?;
        self.asking.with_reuse(self.reuse).request_change(global, output, async |membership, context| {
            let member = Listed {
                key,
                name: name.to_owned(),
                organisation: self.organisation(membership, context.approvers)?,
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
            file.add_to(membership, &organisation, &roles)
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

/// A row for each member, in the membership's order.
pub(super) fn members_table(membership: &Membership) -> Table {
    let mut rows = table(&["member", "organisation", "roles", "key"]);
    for member in &membership.members {
        let roles = member.roles.join(",");
        let key = member.key.to_string();
        rows.add_row([&member.name, &member.organisation, &roles, &key].map(|cell| printable(cell)));
    }
    rows
}

fn list(global: &GlobalArgs, identity: &ReaderArgs, output: Output) -> Result<(), CliError> {
    let FetchedMembership { block, mut membership } = FetchedMembership::fetch(global, identity)?;
    membership.members.sort_by(|left, right| left.name.cmp(&right.name));
    let height = block.header().height;
    let rows = members_table(&membership);
    let members = Vec::from_iter(membership.members.iter().map(MemberView::from));
    let json = json!({"height": height.to_string(), "members": members});
    output.data(&json, format!("membership block {height}\n{}", rows.trim_fmt()))
}
