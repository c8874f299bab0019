//! The software bill of materials of the two programs, as [CycloneDX 1.6](https://cyclonedx.org/docs/1.6/json/).
//!
//! Components are identified by name and version. Cargo's own ids would name the checkout's path and the registry.

use std::fs;
use std::process::Command;

use anyhow::Context as _;
use serde_json::{Value, json};

use super::VERSION;
use crate::command;
use crate::third_party::{Crate, Inventory, ROOTS};

/// The crate that contains the receipt page.
const PAGE_CRATE: &str = "quipu-tools";

/// A C or C++ library whose source is part of a crate. Its vulnerabilities are published under its own name.
struct Bundled {
    host_crate: &'static str,
    name: &'static str,
    license: &'static str,
    header: &'static str,
    /// Reads the version from the header's text.
    version: fn(&str) -> Option<String>,
}

const BUNDLED: [Bundled; 5] = [
    Bundled {
        host_crate: "librocksdb-sys",
        name: "rocksdb",
        license: "Apache-2.0 AND BSD-3-Clause",
        header: "rocksdb/include/rocksdb/version.h",
        version: |header| dotted(header, "ROCKSDB", "PATCH"),
    },
    Bundled {
        host_crate: "lz4-sys",
        name: "lz4",
        license: "BSD-2-Clause",
        header: "liblz4/lib/lz4.h",
        version: |header| dotted(header, "LZ4_VERSION", "RELEASE"),
    },
    Bundled {
        host_crate: "zstd-sys",
        name: "zstd",
        license: "BSD-3-Clause",
        header: "zstd/lib/zstd.h",
        version: |header| dotted(header, "ZSTD_VERSION", "RELEASE"),
    },
    Bundled {
        host_crate: "libsqlite3-sys",
        name: "sqlite",
        license: "blessing",
        header: "sqlite3/sqlite3.h",
        version: |header| define(header, "SQLITE_VERSION"),
    },
    Bundled {
        host_crate: "libmimalloc-sys",
        name: "mimalloc",
        license: "MIT",
        header: "c_src/mimalloc/v3/include/mimalloc.h",
        version: |header| {
            let number: u32 = define(header, "MI_MALLOC_VERSION")?.parse().ok()?;
            Some(format!("{}.{}.{}", number / 10_000, number / 100 % 100, number % 100))
        },
    },
];

/// Returns the document. `timestamp` is in the format of RFC 3339.
pub(super) fn document(inventory: &Inventory, timestamp: &str) -> anyhow::Result<Value> {
    let rustc = command::stdout(Command::new("rustc").arg("--version"))?;
    let rust = rustc.split(' ').nth(1).context("rustc prints no version")?;
    let mut components = vec![library("generic", "rust-std", rust, "MIT OR Apache-2.0", None)];
    let mut roots = Vec::from(ROOTS.map(|name| format!("{name}@{VERSION}")));
    roots.push(format!("rust-std@{rust}"));
    let mut dependencies = vec![json!({"ref": "quipu", "dependsOn": roots})];
    for (id, linked) in &inventory.crates {
        let package = &linked.package;
        // Our crates are not on crates.io, where `pkg:cargo` would point.
        let kind = if package.source.is_some() { "cargo" } else { "generic" };
        let version = package.version.to_string();
        let checksum = linked.checksum.as_deref();
        components.push(library(kind, &package.name, &version, &linked.license()?, checksum));
        let mut depends_on = linked.dependencies.clone();
        if package.name.ends_with("-sys") && package.links.is_some() {
            let (bundled, version) = bundled_in(linked).with_context(|| {
                format!("cannot identify the native library in {id}; update BUNDLED in {}", file!())
            })?;
            components.push(library("generic", bundled.name, &version, bundled.license, None));
            depends_on.insert(format!("{}@{version}", bundled.name));
        }
        if package.name == PAGE_CRATE {
            for npm in &inventory.npm_packages {
                components.push(library("npm", &npm.name, &npm.version, &npm.license, None));
                depends_on.insert(format!("{}@{}", npm.name, npm.version));
            }
        }
        dependencies.push(json!({"ref": id, "dependsOn": depends_on}));
    }
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {
            "timestamp": timestamp,
            "authors": [{"name": "The Quipu maintainers"}],
            "component": {
                "type": "application",
                "bom-ref": "quipu",
                "name": "quipu",
                "version": VERSION,
                "licenses": [{"expression": env!("CARGO_PKG_LICENSE")}],
            },
        },
        "components": components,
        "dependencies": dependencies,
    }))
}

/// A component whose package URL has the type `kind`.
fn library(kind: &str, name: &str, version: &str, license: &str, sha256: Option<&str>) -> Value {
    json!({
        "type": "library",
        "bom-ref": format!("{name}@{version}"),
        "name": name,
        "version": version,
        "purl": format!("pkg:{kind}/{}@{}", name.replace('@', "%40"), version.replace('+', "%2B")),
        "licenses": [{"expression": license}],
        "hashes": Vec::from_iter(sha256.map(|hash| json!({"alg": "SHA-256", "content": hash}))),
    })
}

fn bundled_in(linked: &Crate) -> Option<(&'static Bundled, String)> {
    let bundled = BUNDLED.iter().find(|bundled| bundled.host_crate == linked.package.name.as_str())?;
    let header = fs::read_to_string(linked.folder().join(bundled.header)).ok()?;
    Some((bundled, (bundled.version)(&header)?))
}

/// The version in the macros `PREFIX_MAJOR`, `PREFIX_MINOR` and `PREFIX_LAST`.
fn dotted(header: &str, prefix: &str, last: &str) -> Option<String> {
    let part = |name: &str| define(header, &format!("{prefix}_{name}"));
    Some([part("MAJOR")?, part("MINOR")?, part(last)?].join("."))
}

/// The value of a C macro, without quotes.
fn define(header: &str, name: &str) -> Option<String> {
    let (_, rest) = header.split_once(&format!("#define {name} "))?;
    Some(rest.split_whitespace().next()?.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_lists_what_is_linked_and_nothing_else() {
        let inventory = Inventory::read(&crate::workspace_root().unwrap()).unwrap();
        let sbom = document(&inventory, "2026-01-01T00:00:00Z").unwrap();
        let find = |list: &str, field: &str, value: Value| {
            sbom[list].as_array().unwrap().iter().find(|item| item[field] == value)
        };
        let component = |name: &str| find("components", "name", name.into());
        for name in ["proptest", "bindgen", "serde_derive", "windows-sys", "quipu-testkit", "esbuild"] {
            assert_eq!(component(name), None);
        }
        let sqlite = component("sqlite").unwrap();
        let host = component("libsqlite3-sys").unwrap();
        assert_eq!(sqlite["version"], rusqlite::version());
        assert_eq!(host["hashes"][0]["content"].as_str().unwrap().len(), 64);
        let edges = find("dependencies", "ref", host["bom-ref"].clone()).unwrap();
        assert_eq!(edges["dependsOn"], json!([sqlite["bom-ref"]]));
        let host = component(PAGE_CRATE).unwrap();
        let edges = find("dependencies", "ref", host["bom-ref"].clone()).unwrap();
        for name in ["@noble/curves", "@noble/hashes", "smol-toml"] {
            assert!(edges["dependsOn"].as_array().unwrap().contains(&component(name).unwrap()["bom-ref"]), "{name}");
        }
        assert!(component("@noble/curves").unwrap()["purl"].as_str().unwrap().starts_with("pkg:npm/%40noble/curves@"));
        for bundled in BUNDLED {
            assert!(sbom.to_string().contains(&format!("pkg:generic/{}@", bundled.name)), "{}", bundled.name);
        }
    }
}
