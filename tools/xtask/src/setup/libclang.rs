//! Finds libclang: through `LIBCLANG_PATH`, in bindgen's default folders, or in a wheel that is installed from PyPI
//! into cargo's target folder.
//!
//! Variables are set only for what bindgen would not find by itself. Even without `.cargo/local.toml`, a plain
//! `cargo build` and `cargo xtask` then share an environment if possible, and so share one build.

use std::path::{Path, PathBuf};

use super::Environment;
use crate::command;

/// The variable from which bindgen takes further arguments for libclang.
pub(super) const EXTRA_ARGUMENTS: &str = "BINDGEN_EXTRA_CLANG_ARGS";

const WHEEL: &str = "libclang==18.1.1";

/// The folders that bindgen searches by default. `*` matches within one path component.
const SEARCH_PATHS: [&str; 7] = [
    "/usr/lib/llvm-*/lib",
    "/usr/lib/*-linux-gnu",
    "/usr/lib64",
    "/usr/lib64/llvm*/lib",
    "/usr/lib",
    "/usr/local/lib",
    "/usr/local/llvm*/lib",
];

/// The usual locations of clang's built-in headers.
const HEADERS: [&str; 4] = [
    "/usr/lib/llvm-*/lib/clang/*/include",
    "/usr/lib/clang/*/include",
    "/usr/lib64/clang/*/include",
    "/usr/local/llvm*/lib/clang/*/include",
];

/// The folder that contains libclang.
enum Location {
    /// bindgen finds it by itself.
    Searched(PathBuf),
    /// bindgen needs `LIBCLANG_PATH` to find it.
    Explicit(PathBuf),
}

/// Returns the folder of libclang, for display.
pub(super) fn describe(target: &Path) -> Option<String> {
    locate(target).map(|location| match location {
        Location::Searched(path) | Location::Explicit(path) => path.display().to_string(),
    })
}

/// Returns the variables that bindgen needs to find libclang, and libclang to find the compiler's built-in headers.
pub(super) fn environment(target: &Path) -> Environment {
    let mut environment = Environment::new();
    let Some(location) = locate(target) else {
        return environment;
    };
    if let Location::Explicit(path) = &location {
        environment.insert("LIBCLANG_PATH".to_owned(), path.display().to_string());
    }
    let bare = HEADERS.iter().all(|pattern| expand(pattern).is_empty());
    if let Ok(arguments) = std::env::var(EXTRA_ARGUMENTS) {
        environment.insert(EXTRA_ARGUMENTS.to_owned(), arguments);
    } else if bare || matches!(location, Location::Explicit(_)) {
        // The wheel has no stddef.h, so use gcc's.
        let headers = command::output_of("cc", ["-print-file-name=include"]).filter(|path| Path::new(path).is_dir());
        environment.extend(headers.map(|headers| (EXTRA_ARGUMENTS.to_owned(), format!("-I{headers}"))));
    }
    environment
}

/// Installs the wheel into the target folder.
pub(super) fn install_wheel(target: &Path) {
    super::pip_install(&wheel(target), &[WHEEL]);
}

fn locate(target: &Path) -> Option<Location> {
    if let Some(named) = std::env::var_os("LIBCLANG_PATH").map(PathBuf::from) {
        let here = has_libclang(&named) || named.is_file();
        return here.then_some(Location::Searched(named));
    }
    let of_llvm = command::output_of("llvm-config", ["--libdir"]).map(PathBuf::from);
    let usual = SEARCH_PATHS.iter().flat_map(|pattern| expand(pattern));
    if let Some(path) = of_llvm.into_iter().chain(usual).find(|path| has_libclang(path)) {
        return Some(Location::Searched(path));
    }
    let native = wheel(target).join("clang/native");
    has_libclang(&native).then_some(Location::Explicit(native))
}

fn wheel(target: &Path) -> PathBuf {
    target.join("libclang-wheel")
}

/// Whether a folder has a file that bindgen's loader accepts: libclang.so, libclang-14.so, libclang.so.1, ...
fn has_libclang(directory: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return false;
    };
    entries.flatten().any(|entry| is_libclang(&entry.file_name().to_string_lossy()))
}

fn is_libclang(name: &str) -> bool {
    let Some(rest) = name.strip_prefix("libclang") else {
        return false;
    };
    let version =
        rest.strip_prefix('-').map_or(rest, |rest| rest.trim_start_matches(|c: char| c.is_numeric() || c == '.'));
    rest == ".dylib" || version == "so" || version.starts_with(".so") || version.starts_with("so.")
}

/// Returns the existing paths that match a pattern.
fn expand(pattern: &str) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::from("/")];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        paths = match part.split_once('*') {
            None => paths.iter().map(|path| path.join(part)).filter(|path| path.exists()).collect(),
            Some((before, after)) => paths.iter().flat_map(|path| matching(path, before, after)).collect(),
        };
    }
    paths
}

fn matching(directory: &Path, before: &str, after: &str) -> Vec<PathBuf> {
    let names = std::fs::read_dir(directory).into_iter().flatten().flatten().filter(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.strip_prefix(before).is_some_and(|rest| rest.ends_with(after))
    });
    names.map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_the_library() {
        for name in ["libclang.so", "libclang-14.so", "libclang.so.1", "libclang-14.0.6.so", "libclang-14.so.13"] {
            assert!(is_libclang(name), "{name}");
        }
        for name in ["libclang-cpp.so.14", "libclang_rt.asan.so", "libclangAST.a", "libc.so"] {
            assert!(!is_libclang(name), "{name}");
        }
    }

    #[test]
    fn the_wheel_is_found_where_it_is_laid() {
        let target = tempfile::tempdir().unwrap();
        let native = wheel(target.path()).join("clang/native");
        assert!(!has_libclang(&native));
        std::fs::create_dir_all(&native).unwrap();
        std::fs::write(native.join("libclang.so"), "").unwrap();
        assert!(has_libclang(&native));
    }

    #[test]
    fn a_pattern_stands_for_the_folders_that_are_there() {
        let target = tempfile::tempdir().unwrap();
        for name in ["llvm-14", "llvm-18", "other"] {
            std::fs::create_dir_all(target.path().join(name).join("lib")).unwrap();
        }
        let mut found = expand(&format!("{}/llvm-*/lib", target.path().display()));
        found.sort();
        assert_eq!(found, ["llvm-14/lib", "llvm-18/lib"].map(|name| target.path().join(name)));
    }
}
