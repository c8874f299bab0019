//! Finds or installs Apache Spark, which is the Python package `pyspark` and needs Java.

use std::path::{Path, PathBuf};

use crate::command;

const VERSION: &str = "4.3.0";
const OLDEST_JAVA: u32 = 17;

/// The folder that Spark is installed into. It is apart from the other Python packages, which all tests use.
pub(crate) fn packages(target: &Path) -> PathBuf {
    target.join("spark")
}

/// Returns Spark's location, for display, if the pinned version is installed.
pub(super) fn describe(target: &Path) -> Option<String> {
    let packages = packages(target);
    let parts = [&format!("pyspark-{VERSION}.dist-info"), "pyspark/jars", "py4j"];
    let is_installed = parts.iter().all(|part| packages.join(part).is_dir());
    is_installed.then(|| format!("{VERSION} in {}", packages.display()))
}

pub(super) fn install(target: &Path) {
    super::pip_install(&packages(target), &[&format!("pyspark=={VERSION}")]);
}

/// Returns the version of the Java that Spark would use, if it is new enough.
pub(super) fn java() -> Option<String> {
    let home = std::env::var("JAVA_HOME").ok().filter(|home| !home.is_empty());
    let program = home.map_or_else(|| "java".to_owned(), |home| format!("{home}/bin/java"));
    let output = command::output_of(&program, ["--version"])?;
    let line = output.lines().next()?;
    let major: u32 = line.split([' ', '.', '-']).nth(1)?.parse().ok()?;
    (major >= OLDEST_JAVA).then(|| line.to_owned())
}
