//! The crates and npm packages in the two programs, and the licence notices that must be distributed with them.
//!
//! The crates come from `cargo tree`, because `cargo metadata` also reports optional dependencies that are not built.
//! Build scripts, procedural macros and the dependencies of tests are not linked, and are left out.

mod receipt_page;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use cargo_metadata::{MetadataCommand, Package};

use self::receipt_page::NpmPackage;
use crate::command;

/// The crates of the two programs.
pub(crate) const ROOTS: [&str; 2] = ["quipu-node", "quipu-tools"];

pub(crate) struct Inventory {
    /// The crates by `NAME@VERSION`.
    pub(crate) crates: BTreeMap<String, Crate>,
    /// The JavaScript libraries in the receipt page.
    pub(crate) npm_packages: Vec<NpmPackage>,
}

pub(crate) struct Crate {
    pub(crate) package: Package,
    /// The SHA-256 of its archive on crates.io. Our own crates have none.
    pub(crate) checksum: Option<String>,
    /// Its direct dependencies, as `NAME@VERSION`.
    pub(crate) dependencies: BTreeSet<String>,
}

impl Crate {
    /// Its SPDX licence expression. Older manifests write `/` for `OR`.
    pub(crate) fn license(&self) -> anyhow::Result<String> {
        let declared = self.package.license.as_ref();
        let declared = declared.with_context(|| format!("the crate {} declares no licence", self.package.name))?;
        Ok(Vec::from_iter(declared.split('/').map(str::trim)).join(" OR "))
    }

    /// Stands in for a licence file that the crate does not ship. Other crates supply the texts of these two licences.
    fn attribution(&self) -> anyhow::Result<String> {
        let name = &self.package.name;
        let license = self.license()?;
        let is_offered = |choice: &&str| !license.contains(" AND ") && license.split(" OR ").any(|id| id == *choice);
        let chosen = ["Apache-2.0", "MIT"].into_iter().find(is_offered);
        let (Some(chosen), Some(repository)) = (chosen, &self.package.repository) else {
            bail!("the crate {name} has no licence file; use a version that has one");
        };
        let mut authors = self.package.authors.clone();
        authors.push(format!("the contributors to {repository}"));
        let authors = authors.join(", ");
        Ok(format!("Ships no licence file. Used under {chosen}, whose text is below. Copyright: {authors}"))
    }

    pub(crate) fn folder(&self) -> PathBuf {
        self.package.manifest_path.with_file_name("").into()
    }
}

impl Inventory {
    /// Lists the crates for this machine's platform.
    pub(crate) fn read(root: &Path) -> anyhow::Result<Self> {
        let mut tree = quipu_testkit::cargo(root);
        tree.args("tree --locked --color never --prefix depth --edges normal,no-proc-macro".split(' '));
        tree.args(ROOTS.map(|name| format!("--package={name}")));
        let mut graph = parse_tree(&command::stdout(tree.args(["--format", " {p}"]))?)?;
        let options = ["--locked", "--filter-platform", &rustc_print("host-tuple")?].map(str::to_owned);
        let metadata = MetadataCommand::new().current_dir(root).other_options(options).exec()?;
        let mut checksums = checksums(root)?;
        let mut crates = BTreeMap::new();
        for package in metadata.packages {
            let id = format!("{}@{}", package.name, package.version);
            if let Some(dependencies) = graph.remove(&id) {
                let checksum = checksums.remove(&id);
                crates.insert(id, Crate { package, checksum, dependencies });
            }
        }
        ensure!(graph.is_empty(), "`cargo metadata` does not list {:?}", graph.keys());
        Ok(Self { crates, npm_packages: receipt_page::packages(root)? })
    }

    /// Creates `folder` with the notices of the crates and npm packages, and those of Rust's standard library.
    pub(crate) fn write_notices(&self, folder: &Path) -> anyhow::Result<()> {
        fs::create_dir_all(folder)?;
        fs::write(folder.join("THIRD-PARTY.txt"), self.notices()?)?;
        let rust = Path::new(&rustc_print("sysroot")?).join("share/doc/rust/COPYRIGHT-library.html");
        if let Err(error) = fs::copy(&rust, folder.join("rust-std.html")) {
            println!("warning: the notices of Rust's standard library are left out: {}: {error}", rust.display());
        }
        Ok(())
    }

    /// The list of third-party crates and npm packages, followed by each distinct licence text and its sources.
    fn notices(&self) -> anyhow::Result<String> {
        let mut notices = "quipu and quipu-node contain these crates, and the C and C++ libraries that they bundle.\n\
             RocksDB is used under Apache-2.0, and Zstandard under BSD-3-Clause. SQLite is in the public domain.\n\
             The npm packages are in quipu, and in the page that `quipu receipt page` writes.\n\n"
            .to_owned();
        let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (id, linked) in self.crates.iter().filter(|(_, linked)| linked.package.source.is_some()) {
            writeln!(notices, "{id}: {}", linked.license()?)?;
            let folder = linked.folder();
            let files = license_files(&folder, &["LICEN", "NOTICE", "COPYING", "COPYRIGHT", "UNLICENSE"])?;
            if files.is_empty() {
                writeln!(notices, "    {}", linked.attribution()?)?;
            }
            for file in files {
                let text = String::from_utf8_lossy(&fs::read(&file)?).trim_end().replace('\r', "");
                let source = format!("{id}/{}", file.strip_prefix(&folder)?.display());
                texts.entry(text).or_default().insert(source);
            }
        }
        for package in &self.npm_packages {
            let id = format!("{}@{} (npm)", package.name, package.version);
            writeln!(notices, "{id}: {}", package.license)?;
            texts.entry(package.license_text.clone()).or_default().insert(id);
        }
        for (text, sources) in texts {
            let sources = Vec::from_iter(sources).join("\n");
            writeln!(notices, "\n{0:=<79}\n{sources}\n{0:-<79}\n{text}", "")?;
        }
        Ok(notices)
    }
}

/// The files in `folder` whose name has one of the `prefixes`, and the licences of bundled code below it.
/// It omits the GPL, which `deny.toml` admits only as an alternative to another licence.
fn license_files(folder: &Path, prefixes: &[&str]) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            // A bundled library's COPYING is the GPL alternative of a dual licence, or covers code that is not built.
            files.extend(license_files(&entry.path(), &["LICEN", "NOTICE"])?);
        } else if prefixes.iter().any(|prefix| name.starts_with(prefix)) && !name.contains("GPL") {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Turns lines of the form `DEPTH NAME vVERSION ...` into the direct dependencies of each crate.
fn parse_tree(tree: &str) -> anyhow::Result<BTreeMap<String, BTreeSet<String>>> {
    let mut graph: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut ancestors: Vec<String> = Vec::new();
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let mut words = line.split(' ');
        let mut word = || words.next().with_context(|| format!("unexpected line from `cargo tree`: {line}"));
        ancestors.truncate(word()?.parse()?);
        let id = format!("{}@{}", word()?, word()?.trim_start_matches('v'));
        if let Some(parent) = ancestors.last() {
            graph.entry(parent.clone()).or_default().insert(id.clone());
        }
        graph.entry(id.clone()).or_default();
        ancestors.push(id);
    }
    Ok(graph)
}

fn checksums(root: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let lock: toml::Table = fs::read_to_string(root.join("Cargo.lock"))?.parse()?;
    let packages = lock.get("package").and_then(toml::Value::as_array);
    let entry = |package: &toml::Value| {
        let field = |name: &str| package.get(name)?.as_str();
        Some((format!("{}@{}", field("name")?, field("version")?), field("checksum")?.to_owned()))
    };
    Ok(packages.into_iter().flatten().filter_map(entry).collect())
}

fn rustc_print(what: &str) -> anyhow::Result<String> {
    Ok(command::stdout(Command::new("rustc").args(["--print", what]))?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notices_cover_bundled_libraries_without_their_gpl_alternative() {
        let inventory = Inventory::read(&crate::workspace_root().unwrap()).unwrap();
        let notices = inventory.notices().unwrap();
        for expected in [
            "Tokio Contributors",
            "The LevelDB Authors",
            "Yann Collet",
            "Apache Arrow",
            "Paul Miller",
            "Squirrel Chat",
            "(npm): BSD-3-Clause",
            "Used under MIT, whose text is below. Copyright: Geoffroy Couprie",
            "Permission is hereby granted",
            "Version 2.0, January 2004",
        ] {
            assert!(notices.contains(expected), "{expected}");
        }
        assert!(!notices.contains("GENERAL PUBLIC LICENSE"));
    }
}
