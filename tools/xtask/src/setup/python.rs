//! Finds or installs the Python packages that the tests and linters need. They go into the target folder, so other
//! programs never see them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::Environment;
use crate::command;

const PACKAGES: [&str; 8] = [
    "blake3==1.0.12",
    "cryptography==48.0.0",
    "greenlet==3.5.6",
    "schemathesis==4.32.5",
    "ruff==0.17.8",
    "mypy==2.5.0",
    "hatchling==1.33.0",
    "duckdb==2.0.1",
];

/// A script that prints the location of blake3 if all packages are available. Its arguments are further folders to
/// search.
const PROBE: &str = "import sys; sys.path.extend(sys.argv[1:])
import tomllib, cryptography, blake3, importlib.util as known
others = ['greenlet', 'schemathesis', 'ruff', 'mypy', 'hatchling', 'duckdb']
print(blake3.__file__ if all(map(known.find_spec, others)) else sys.exit(1))";

/// Returns the location of the packages, for display.
pub(super) fn describe(target: &Path) -> Option<String> {
    probe(Some(&packages(target)))
}

/// Returns the variables that Python needs to find the packages.
pub(crate) fn environment(target: &Path) -> Environment {
    let packages = packages(target);
    if probe(None).is_some() || probe(Some(&packages)).is_none() {
        return Environment::new();
    }
    let others = std::env::var_os("PYTHONPATH").unwrap_or_default();
    let paths = std::iter::once(packages).chain(std::env::split_paths(&others));
    let joined = std::env::join_paths(paths.filter(|path| !path.as_os_str().is_empty()));
    let joined = joined.ok().and_then(|paths: OsString| paths.into_string().ok());
    joined.map(|paths| ("PYTHONPATH".to_owned(), paths)).into_iter().collect()
}

/// The folder of the real `python3`. Tests start it hundreds of times, and a shim like pyenv's takes longer than it.
pub(super) fn folder() -> Option<PathBuf> {
    let program = PathBuf::from(command::output_of("python3", ["-c", "import sys; print(sys.executable)"])?);
    let folder = program.parent().filter(|folder| folder.join("python3").is_file())?;
    // A system folder must not move to the front of the PATH, where it would hide other programs.
    let on_path = std::env::split_paths(&std::env::var_os("PATH")?).any(|listed| listed == folder);
    (!on_path).then(|| folder.to_owned())
}

/// Installs the packages into the target folder.
pub(super) fn install(target: &Path) {
    super::pip_install(&packages(target), &PACKAGES);
}

fn probe(packages: Option<&Path>) -> Option<String> {
    let words = [OsString::from("-c"), PROBE.into()];
    command::output_of("python3", words.into_iter().chain(packages.map(OsString::from)))
}

fn packages(target: &Path) -> PathBuf {
    target.join("python-packages")
}
