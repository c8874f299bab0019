//! Prints the public API of the rustdoc JSON files that are its arguments, with one line for each item.
//!
//! `cargo xtask api` runs it. It is an example behind a feature, so that no other build compiles `public-api`.
#![expect(clippy::print_stdout, reason = "printing the listing is this program's job")]

use std::collections::BTreeSet;
use std::fs;

use anyhow::Context as _;
use public_api::{Builder, PublicApi};
use serde_json::Value;

fn main() -> anyhow::Result<()> {
    println!("# Every public Rust item, including hidden ones. To update this file, run `cargo xtask api --write`.");
    for file in std::env::args_os().skip(1) {
        let json: Value = serde_json::from_slice(&fs::read(file)?)?;
        // A former path takes one line, unless it is the item's only one.
        let with_current_paths = list(json.clone(), |_| true)?;
        let listed = BTreeSet::from_iter(with_current_paths.items().map(|item| u64::from(item.id().0)));
        print(&list(json, |id| listed.contains(&id))?)?;
    }
    Ok(())
}

/// Lists a crate. A re-export in `compat` does not repeat the fields and methods of an item that `is_listed`.
fn list(mut json: Value, is_listed: impl Fn(u64) -> bool) -> anyhow::Result<PublicApi> {
    let index = json.get_mut("index").and_then(Value::as_object_mut);
    for item in index.context("the file has no index")?.values_mut() {
        let file = item.pointer("/span/filename").and_then(Value::as_str);
        if file.is_some_and(|file| file.ends_with("/compat.rs") || file.contains("/compat/"))
            && let Some(target) = item.pointer_mut("/inner/use/id")
            && target.as_u64().is_some_and(&is_listed)
        {
            target.take();
        }
    }
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, json.to_string())?;
    let builder = Builder::from_rustdoc_json(file.path())
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true)
        .omit_auto_derived_impls(true);
    Ok(builder.build()?)
}

/// Prints the items, except the headers of inherent `impl` blocks and the contents of trait implementations.
fn print(api: &PublicApi) -> anyhow::Result<()> {
    let root = api.items().next().context("the crate is not listed")?.to_string();
    let library = root.trim_start_matches("pub mod ");
    let mut trait_impls = BTreeSet::new();
    let mut printed = BTreeSet::new();
    for item in api.items() {
        let line = item.to_string().replace("pub ", "");
        let is_impl = line.trim_start_matches("unsafe ").starts_with("impl");
        let line = match line.split_once(" for ") {
            Some((head, implementor)) if is_impl => {
                trait_impls.insert(item.id().0);
                format!("{} for {}", shorten(head, None), shorten(implementor, Some(library)))
            }
            _ if is_impl || item.parent_id().is_some_and(|parent| trait_impls.contains(&parent.0)) => continue,
            _ => shorten(&line, Some(library)),
        };
        if printed.insert(line.clone()) {
            println!("{line}");
        }
    }
    Ok(())
}

/// Reduces each path to its last name, except the first path into `library`, which is the item's own. Rustdoc knows the
/// types of other crates only by their private paths.
fn shorten(line: &str, mut library: Option<&str>) -> String {
    let words = line.split_inclusive(|character: char| !character.is_alphanumeric() && !"_:".contains(character));
    let shorten_word = |word: &'_ str| match word.rsplit_once("::") {
        _ if library.take_if(|library| word.starts_with(*library)).is_some() => word.to_owned(),
        Some((_, name)) if word.starts_with(char::is_lowercase) => name.to_owned(),
        _ => word.to_owned(),
    };
    words.map(shorten_word).collect()
}
