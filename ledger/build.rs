//! Build script: refuses the RocksDB library of `cargo xtask setup` if it is missing, outdated or for another target.
//!
//! It does nothing unless `.cargo/local.toml` names that library; see `tools/xtask/src/setup/rocksdb.rs`.

use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() {
    if let Some(folder) = prebuilt_library()
        && let Err(problem) = check(&folder)
    {
        println!("cargo::error=the RocksDB library in {} {problem}; run `cargo xtask setup`", folder.display());
    }
}

/// Returns the folder of the library of `cargo xtask setup`, if this build links it.
fn prebuilt_library() -> Option<PathBuf> {
    let [ours, linked, compile] = ["QUIPU_ROCKSDB_LIB_DIR", "ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE"].map(|name| {
        println!("cargo::rerun-if-env-changed={name}");
        env::var_os(name)
    });
    let is_linked = env::var_os("CARGO_FEATURE_STORE").is_some() && compile.is_none() && ours == linked;
    ours.filter(|_| is_linked).map(PathBuf::from)
}

/// Each line of `inputs.txt` has a file of the checkout, a tab, and a setting from which the library was built.
fn check(folder: &Path) -> Result<(), String> {
    let inputs = read(&folder.join("inputs.txt"));
    let library = folder.join("librocksdb.a");
    println!("cargo::rerun-if-changed={}", library.display());
    if inputs.is_empty() || !library.is_file() {
        return Err("is missing".to_owned());
    }
    for (file, setting) in inputs.lines().filter_map(|line| line.split_once('\t')) {
        // A build script runs in its crate's folder.
        if !read(&Path::new("..").join(file)).contains(setting) {
            return Err(format!("is outdated, because {file} no longer has `{setting}`"));
        }
    }
    check_target(&read(&folder.join("target.txt")))
}

/// `needs` lists the library's platform and CPU features. With a feature that the build lacks, the programs would pass
/// their check of the processor and then crash in RocksDB.
fn check_target(needs: &str) -> Result<(), String> {
    let target = ["TARGET", "CARGO_CFG_TARGET_FEATURE"].map(|name| env::var(name).unwrap_or_default()).join(",");
    match needs.split_terminator(',').find(|need| !target.split(',').any(|present| present == *need)) {
        Some(need) => Err(format!("needs `{need}`, which this build lacks (ROCKSDB_COMPILE=1 avoids the library)")),
        None => Ok(()),
    }
}

/// Returns a file's text, or none if it is unreadable. Cargo runs this script again when the file changes.
fn read(file: &Path) -> String {
    println!("cargo::rerun-if-changed={}", file.display());
    fs::read_to_string(file).unwrap_or_default()
}
