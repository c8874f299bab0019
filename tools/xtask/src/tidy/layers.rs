//! Check that each module imports only from the layers below it, so that there is no cycle between folders.
//!
//! Test code is exempt. Released paths (`compat`) may only be re-exported, hidden from the documentation.

use std::path::Path;

use anyhow::Context;
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, ItemMod, ItemUse, UseTree};

use crate::command;

/// The order of the modules directly inside one module.
struct Layers {
    /// The crate's source folder.
    source: &'static str,
    /// The path of the module within its crate.
    parent: &'static [&'static str],
    /// From the top layer down. Modules of one layer may not import each other, unless they are joined by `+`.
    order: &'static [&'static str],
}

const LAYERS: &[Layers] = &[
    Layers {
        source: "node/src",
        parent: &[],
        order: &[
            "main",
            "cli",
            "start",
            "witness",
            "api",
            "event_loop sync backup",
            "storage",
            "archive",
            "inbox",
            "replica",
            "mempool",
            "validation",
            "membership evidence",
            "network",
            "server",
            "threads",
            "telemetry",
            "config",
            "limits",
            "protocol clock command_line",
            "diagnostics",
            "collections",
        ],
    },
    Layers { source: "node/src", parent: &["api"], order: &["admin", "http", "service", "peer_statuses"] },
    Layers {
        source: "node/ring/src",
        parent: &[],
        order: &[
            "peer",
            "backend status",
            "spread inventory",
            "choice",
            "ring",
            "claims copy verify",
            "ledger",
            "transport",
            "protocol",
            "contact",
        ],
    },
    Layers {
        source: "node/client/src",
        parent: &[],
        order: &[
            "linked plan private witness",
            "client",
            "backoff",
            "transport process_usage ssh_agent",
            "protocol change_request file_hash at",
        ],
    },
    Layers {
        source: "tools/src",
        parent: &[],
        order: &["main", "cli", "commands", "rpc", "session", "args input", "output", "used_files", "error"],
    },
    Layers {
        source: "tools/src",
        parent: &["commands"],
        order: &["linked serve", "copy data ops devnet bench", "audit governance docs"],
    },
    Layers {
        source: "ledger/src",
        parent: &[],
        order: &["copies", "storage", "execution", "applications", "proofs", "chain", "encoding"],
    },
    Layers {
        source: "ledger/src",
        parent: &["copies"],
        order: &["transfer", "verify", "backup export snapshot", "finding"],
    },
    Layers { source: "ledger/src", parent: &["storage"], order: &["prover", "store", "atomic_file sync"] },
    Layers { source: "ledger/src", parent: &["execution"], order: &["execute", "recorded", "governance"] },
    Layers {
        source: "ledger/src",
        parent: &["applications"],
        order: &["sender", "rule_list step", "intent link members shard", "asset", "cel policy"],
    },
    Layers {
        source: "ledger/src",
        parent: &["proofs"],
        order: &["time_proof", "evidence proof", "journal receipt witness"],
    },
    Layers {
        source: "ledger/src",
        parent: &["chain"],
        order: &[
            "rules system change",
            // These types contain one another.
            "block+certificate+membership+quorum+recovery+voter_set range id_prefix",
            "state transaction",
            "level operation result vote",
        ],
    },
    Layers { source: "ledger/src", parent: &["encoding"], order: &["codec display limits"] },
    Layers {
        source: "ledger/src",
        parent: &["storage", "store"],
        order: &[
            "ingest checkpoint migrate",
            "state",
            "journal",
            "log+level+members",
            "archived",
            "db",
            "error tasks",
            "schema",
            "cores",
        ],
    },
    Layers {
        source: "consensus/src",
        parent: &[],
        order: &[
            "simulator",
            "bft paxos raft",
            "shared",
            "engine quorum",
            "output step_down",
            "input",
            "bft_message paxos_message",
            "message",
            "block",
        ],
    },
    Layers {
        source: "consensus/chord/src",
        parent: &[],
        order: &["chord", "walk hints rules placement", "message", "position"],
    },
];

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        for layers in LAYERS.iter().filter(|layers| layers.module_of(&file).is_some()) {
            let source = std::fs::read_to_string(root.join(&file))?;
            problems.extend(layers.check_file(&file, &source)?);
        }
    }
    Ok(problems)
}

impl Layers {
    /// The module path of `file`, if it is product code below [`Self::parent`].
    fn module_of(&self, file: &str) -> Option<Vec<String>> {
        let path = file.strip_prefix(self.source)?.strip_prefix('/')?.strip_suffix(".rs")?;
        let module: Vec<String> = path.trim_end_matches("/mod").split('/').map(str::to_owned).collect();
        let is_exempt = path == "lib" || module.iter().any(|name| name == "compat" || name == "tests");
        (!is_exempt && self.child(&module).is_some()).then_some(module)
    }

    /// The name that follows [`Self::parent`] in `path`.
    fn child<'p>(&self, path: &'p [String]) -> Option<&'p str> {
        let (parent, rest) = path.split_at_checked(self.parent.len())?;
        rest.first().filter(|_| parent == self.parent).map(String::as_str)
    }

    /// The layer of a module, counted from the top, and its group in that layer.
    fn position(&self, name: &str) -> Option<(usize, &'static str)> {
        self.order.iter().enumerate().find_map(|(depth, layer)| {
            let group = layer.split(' ').find(|group| group.split('+').any(|member| member == name));
            group.map(|group| (depth, group))
        })
    }

    /// Whether the crate's root can have `name` only as a re-export from a folder, which would bypass the layers.
    fn is_re_export(&self, name: &str) -> bool {
        let mut tables = LAYERS.iter().filter(|layers| layers.source == self.source);
        self.parent.is_empty() && self.position(name).is_none() && tables.any(|layers| layers.position(name).is_some())
    }

    fn check_file(&self, file: &str, source: &str) -> anyhow::Result<Vec<String>> {
        let Some(module) = self.module_of(file) else {
            return Ok(Vec::new());
        };
        let from = self.child(&module).unwrap_or_default().to_owned();
        let Some((depth, group)) = self.position(&from) else {
            return Ok(vec![format!("{file}: `{from}` has no layer; add it to the table in {}", file!())]);
        };
        let mut imports = Imports { module, found: Vec::new() };
        imports.visit_file(&syn::parse_file(source).with_context(|| format!("cannot parse {file}"))?);
        let problems = imports.found.iter().filter_map(|(line, path)| {
            let to = self.child(path)?;
            if to == "compat" || self.is_re_export(to) {
                return Some(format!("{file}:{line}: use the item's current path instead of `{to}`"));
            }
            // Any other name is an item of the parent module.
            let (to_depth, to_group) = self.position(to)?;
            (to_depth <= depth && to_group != group).then(|| {
                format!(
                    "{file}:{line}: `{from}` may not import `{to}`, which is not in a lower layer; move the shared \
                     item down (the layers are in {})",
                    file!()
                )
            })
        });
        Ok(problems.collect())
    }
}

/// Collects the paths that start with `crate` or `super`.
struct Imports {
    /// The module that is being visited.
    module: Vec<String>,
    /// The line of each path, and its segments from the crate's root.
    found: Vec<(usize, Vec<String>)>,
}

impl Imports {
    fn add(&mut self, segments: &[&Ident]) {
        let Some(first) = segments.first().filter(|first| **first == "crate" || **first == "super") else {
            return;
        };
        let mut path = self.module.clone();
        for segment in segments.iter().map(ToString::to_string) {
            match segment.as_str() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                _ => path.push(segment),
            }
        }
        self.found.push((first.span().start().line, path));
    }

    fn add_tree(&mut self, prefix: &[&Ident], tree: &UseTree) {
        match tree {
            UseTree::Path(path) => self.add_tree(&[prefix, &[&path.ident]].concat(), &path.tree),
            UseTree::Name(name) => self.add(&[prefix, &[&name.ident]].concat()),
            UseTree::Rename(rename) => self.add(&[prefix, &[&rename.ident]].concat()),
            UseTree::Glob(_) => self.add(prefix),
            UseTree::Group(group) => group.items.iter().for_each(|item| self.add_tree(prefix, item)),
        }
    }
}

/// Whether `#[name(argument)]` is among `attributes`.
fn has_attribute(attributes: &[Attribute], name: &str, argument: &str) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident(name) && list.tokens.to_string() == argument)
}

impl Visit<'_> for Imports {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if !has_attribute(&item.attrs, "cfg", "test") {
            self.module.push(item.ident.to_string());
            visit::visit_item_mod(self, item);
            self.module.pop();
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        let before = self.found.len();
        self.add_tree(&[], &item.tree);
        let is_released_path = |(_, path): &(usize, Vec<String>)| path.first().is_some_and(|name| name == "compat");
        if has_attribute(&item.attrs, "doc", "hidden") && self.found.iter().skip(before).all(is_released_path) {
            self.found.truncate(before);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add(&path.segments.iter().map(|segment| &segment.ident).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: Layers = Layers { source: "src", parent: &[], order: &["top", "left right a+b", "bottom"] };

    #[test]
    fn only_imports_from_lower_layers_pass() {
        for (file, source, problems) in [
            ("src/left.rs", "use crate::{bottom::X, left::inner::Y, Item};", 0),
            ("src/left.rs", "use crate::{bottom::X, top::{Y, Z}};", 2),
            ("src/left.rs", "use super::right;", 1),
            ("src/left/inner.rs", "use super::right;", 0),
            ("src/left/inner/mod.rs", "use super::super::top::*;", 1),
            ("src/bottom.rs", "fn f() -> Vec<crate::top::X> { crate::left::g() }", 2),
            ("src/bottom.rs", "mod m { use super::{top, super::top as t}; }", 1),
            ("src/a.rs", "use crate::b::X;", 0),
            ("src/a.rs", "use crate::left::X;", 1),
            ("src/bottom.rs", "#[cfg(test)] mod tests { use crate::top::X; }", 0),
            ("src/bottom/tests.rs", "use crate::top::X;", 0),
            ("src/a.rs", "#[doc(hidden)] pub use crate::compat::in_a::*;", 0),
            ("src/bottom.rs", "#[doc(hidden)] pub use crate::top::X;", 1),
            ("src/bottom.rs", "use crate::compat::in_root::old;", 1),
            ("src/unlisted.rs", "", 1),
        ] {
            let found = SAMPLE.check_file(file, source).unwrap();
            assert_eq!(found.len(), problems, "{file}: {source}: {found:?}");
        }
    }

    #[test]
    fn a_re_export_at_the_root_does_not_bypass_the_layers() {
        let problems = |source| {
            let found = LAYERS.iter().map(|layers| layers.check_file("ledger/src/chain/vote.rs", source));
            found.map(|problems| problems.unwrap().len()).sum::<usize>()
        };
        assert_eq!(problems("use crate::store::Store;"), 1);
        assert_eq!(problems("use crate::encoding::codec;"), 0);
    }
}
