//! Keeps `member`: who may send transactions. Each verb asks for another membership; `change` carries it out.

use clap::{Args, Subcommand};
use comfy_table::Table;
use quipu_ledger::membership::{Member as Listed, Membership};
use serde_json::{Value, json};

use crate::change::{Approvers, Asking, InForce};
use crate::cli::{Global, Identity};
use crate::failure::Failure;
use crate::genesis::table;
use crate::output::Output;
use crate::passphrase;
use crate::session::{READ_TIMEOUT, Session};

/// Manage members, the accounts that may send transactions: list, add, revoke, rotate keys.
#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// List the members and their roles.
    List(List),
    /// Add a member, allowing it to send transactions.
    Add(Add),
    /// Revoke members, so that they can no longer send transactions.
    Revoke(Revoke),
    /// Change the key of a member.
    Rotate(Rotate),
}

#[derive(Args, Debug)]
pub(crate) struct List {
    #[command(flatten)]
    identity: Identity,
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The member's name, unique in the network.
    name: String,
    /// The member's public key: 64 hex digits, a public key file (PEM or hex), or a private key file.
    #[arg(value_name = "FILE|HEX")]
    member_key: String,
    /// A role for the member; namespace permissions are granted to roles. Can be repeated.
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// The organisation responsible for the member (default: that of the first administrator).
    #[arg(long, value_name = "NAME")]
    organisation: Option<String>,
    #[command(flatten)]
    asking: Asking,
}

#[derive(Args, Debug)]
pub(crate) struct Revoke {
    /// Names of the members to revoke.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    asking: Asking,
}

#[derive(Args, Debug)]
pub(crate) struct Rotate {
    /// The member's name.
    name: String,
    /// The new public key: 64 hex digits, a public key file (PEM or hex), or a private key file.
    #[arg(value_name = "FILE|HEX")]
    member_key: String,
    #[command(flatten)]
    asking: Asking,
}

impl Member {
    pub(crate) fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        match self {
            Self::List(list) => list.run(global, output),
            Self::Add(add) => add.run(global, output),
            Self::Revoke(revoke) => revoke.asking.ask(global, output, |membership, _| {
                revoke.names.iter().try_for_each(|name| {
                    let key = find(membership, name)?.key;
                    membership.members.retain(|member| member.key != key);
                    Ok(())
                })
            }),
            Self::Rotate(rotate) => {
                let key = passphrase::public_key(&rotate.member_key)?;
                rotate.asking.ask(global, output, |membership, _| {
                    find(membership, &rotate.name)?.key = key;
                    membership.members.sort_unstable_by_key(|member| member.key);
                    Ok(())
                })
            }
        }
    }
}

fn find<'m>(membership: &'m mut Membership, name: &str) -> Result<&'m mut Listed, Failure> {
    let found = membership.members.iter_mut().find(|member| member.name == name);
    found.ok_or_else(|| {
        Failure::usage(format!("there is no member '{name}' in this network")).hint("`quipu member list` lists them")
    })
}

impl Add {
    fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        let key = passphrase::public_key(&self.member_key)?;
        self.asking.ask(global, output, |membership, approvers: &Approvers| {
            let organisation = self.organisation.clone().or_else(|| approvers.organisation(membership));
            let organisation =
                organisation.ok_or_else(|| Failure::usage("say who answers for it with --organisation"))?;
            let mut roles = self.roles.clone();
            roles.sort_unstable();
            roles.dedup();
            membership.members.push(Listed {
                key,
                name: self.name.clone(),
                organisation,
                roles,
            });
            membership.members.sort_unstable_by_key(|member| member.key);
            Ok(())
        })
    }
}

impl List {
    fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        let session = Session::open(global, &self.identity)?;
        let wait = global.timeout.unwrap_or(READ_TIMEOUT);
        let InForce { block, mut membership } = session.run(InForce::read(&session.client, wait))?;
        membership.members.sort_by(|left, right| left.name.cmp(&right.name));
        let height = block.header().height;
        let mut rows: Table = table(&["member", "organisation", "roles", "key"]);
        for member in &membership.members {
            rows.add_row([
                member.name.clone(),
                member.organisation.clone(),
                member.roles.join(","),
                member.key.to_string(),
            ]);
        }
        let members = membership.members.iter().map(|member| {
            json!({
                "name": member.name,
                "organisation": member.organisation,
                "roles": member.roles,
                "key": member.key.to_string(),
            })
        });
        let json = json!({"height": height.to_string(), "members": members.collect::<Vec<Value>>()});
        output.data(&json, format!("membership block {height}\n{}", rows.trim_fmt()))
    }
}
