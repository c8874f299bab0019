//! `quipu namespace`: list, add and remove namespaces, and set who may write to them.

use clap::{Args, Subcommand};
use quipu_client::ReadOptions;
use quipu_genesis::limits::MAX_GRANTS;
use quipu_genesis::text::read_grant;
use quipu_ledger::membership::{Grant, Membership, NamespaceRights};
use quipu_ledger::operation::Namespace as Name;
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::reconfigure::{ChangeArgs, printable, writers_text};
use crate::commands::governance::{member, organisation};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_namespace;
use crate::output::json::membership_json;
use crate::output::table::table;
use crate::rpc::membership::FetchedMembership;
use crate::session::READ_TIMEOUT;

/// Manage namespaces and who may write to them: list, add, set writers, remove.
#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List the namespaces and who may write to each.
    List(List),
    /// Add a namespace.
    ///
    /// Every member can read it, and --writers says who may write to it. Needs the administrators' approval.
    Add(NamespaceDefinition),
    /// Replace the write permissions of a namespace.
    ///
    /// Grants that are not listed in --writers are removed. Needs the administrators' approval.
    SetWriters(NamespaceDefinition),
    /// Remove a namespace, so that transactions can no longer use it.
    ///
    /// Its data is not deleted and stays readable. Needs the administrators' approval.
    Remove(Remove),
}

#[derive(Args, Debug)]
pub(crate) struct List {
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Args, Debug)]
pub(crate) struct NamespaceDefinition {
    /// The namespace's name: 1 to 64 of a-z, 0-9, '-', '_' and '.'.
    #[arg(value_parser = read_namespace)]
    name: Name,
    /// Who may write: everyone, role:NAME, organisation:NAME or member:NAME, separated by commas. With `nobody`, the
    /// namespace is read-only.
    #[arg(long, required = true, value_name = "GRANT,...")]
    writers: Vec<String>,
    #[command(flatten)]
    asking: ChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    /// The namespace's name.
    #[arg(value_parser = read_namespace)]
    name: Name,
    #[command(flatten)]
    asking: ChangeArgs,
}

impl NamespaceCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::List(list) => list.run(global, output),
            Self::Add(definition) => definition.add(global, output),
            Self::SetWriters(definition) => {
                let writers = read_writers(&definition.writers.join(","))?;
                definition.asking.request_change(global, output, |membership, _| {
                    require_grantees(membership, &writers)?;
                    find(membership, &definition.name)?.writers = writers;
                    Ok(())
                })
            }
            Self::Remove(remove) => remove.asking.request_change(global, output, |membership, _| {
                find(membership, &remove.name)?;
                membership.namespaces.retain(|listed| listed.name != remove.name);
                Ok(())
            }),
        }
    }
}

impl NamespaceDefinition {
    fn add(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (name, writers) = (&self.name, read_writers(&self.writers.join(","))?);
        self.asking
            .request_change_with(global, output, async |membership, _, client| {
                if find(membership, name).is_ok() {
                    let text = format!("the network already has a namespace '{name}'");
                    return Err(CliError::general("invalid_change", text)
                        .hint("change who may write to it with `quipu namespace set-writers`"));
                }
                require_grantees(membership, &writers)?;
                membership.namespaces.push(NamespaceRights {
                    name: name.clone(),
                    writers,
                });
                let mut first_key = ReadOptions::default();
                first_key.limit = 1;
                let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
                let has_data = !client.scan(name, b"", &first_key, timeout).await?.items.is_empty();
                Ok(Vec::from_iter(has_data.then(|| {
                    format!("an earlier namespace '{name}' left keys in the state; the new namespace starts with them")
                })))
            })
    }
}

fn find<'m>(membership: &'m mut Membership, name: &Name) -> Result<&'m mut NamespaceRights, CliError> {
    let found = membership.namespaces.iter_mut().find(|listed| listed.name == *name);
    found.ok_or_else(|| {
        CliError::usage(format!("there is no namespace '{name}' in this network"))
            .hint("`quipu namespace list` lists them")
    })
}

/// Parses at most [`MAX_GRANTS`] grants separated by commas, or `nobody`. Returns them sorted and without duplicates.
fn read_writers(text: &str) -> Result<Vec<Grant>, CliError> {
    if text.trim() == "nobody" {
        return Ok(Vec::new());
    }
    let grants = text.split(',').map(|grant| read_grant(grant.trim()));
    let mut grants = grants.collect::<Result<Vec<_>, _>>().map_err(|problem| {
        CliError::usage(format!("--writers: {problem}"))
            .hint("for example --writers role:buyer,organisation:bank, or --writers nobody for a read-only namespace")
    })?;
    grants.sort_unstable();
    grants.dedup();
    if grants.len() > MAX_GRANTS {
        let text = format!("--writers: {} grants, but the limit is {MAX_GRANTS}", grants.len());
        return Err(CliError::usage(text).hint("grant a role instead of single members"));
    }
    Ok(grants)
}

/// Refuses grants to organisations and members that do not exist. A role may be granted before any member has it.
fn require_grantees(membership: &mut Membership, writers: &[Grant]) -> Result<(), CliError> {
    writers.iter().try_for_each(|grant| match grant {
        Grant::Organisation(name) => organisation::find(membership, name).map(drop),
        Grant::Member(name) => member::find(membership, name).map(drop),
        Grant::Everyone | Grant::Role(_) => Ok(()),
    })
}

impl List {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let FetchedMembership { block, membership } = FetchedMembership::fetch(global, &self.identity)?;
        let height = block.header().height;
        let mut rows = table(&["namespace", "who may write"]);
        for namespace in &membership.namespaces {
            rows.add_row([namespace.name.to_string(), printable(&writers_text(&namespace.writers))]);
        }
        let json = json!({"height": height.to_string(), "namespaces": membership_json(&membership).get("namespaces")});
        output.data(&json, format!("membership block {height}\n{}", rows.trim_fmt()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_empty_or_overlong_list_of_writers_is_refused() {
        // An unset shell variable must not make a namespace read-only.
        assert!(read_writers("").is_err());
        assert!(read_writers("nobody,everyone").is_err());
        let roles = |count| Vec::from_iter((0..count).map(|number| format!("role:r{number}"))).join(",");
        assert_eq!(read_writers(&roles(MAX_GRANTS)).unwrap().len(), MAX_GRANTS);
        assert!(read_writers(&roles(MAX_GRANTS + 1)).is_err());
    }

    proptest! {
        #[test]
        fn writers_are_refused_or_read_back_from_their_listing(
            text in r"(( ?(role|member|organisation):[a-c]|everyone),){0,6}(everyone|nobody|role:a|\PC{0,8})",
        ) {
            if let Ok(writers) = read_writers(&text) {
                prop_assert!(writers.is_sorted_by(|left, right| left < right));
                prop_assert_eq!(read_writers(&writers_text(&writers)), Ok(writers));
            }
        }
    }
}
