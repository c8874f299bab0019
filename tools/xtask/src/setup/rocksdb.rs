//! Compiles the bundled RocksDB once on a machine, into a library that every profile and package then links.
//!
//! Cargo would compile it again for each profile and each set of features. The library is in the user's cache, in a
//! folder whose name is a hash of everything that it was built from. `ledger/build.rs` refuses one that is outdated.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use cargo_metadata::Message;

use super::{Environment, libclang, local_config};
use crate::command;

/// With this variable, `librocksdb-sys` compiles RocksDB although a library is named.
pub(crate) const COMPILE: (&str, &str) = ("ROCKSDB_COMPILE", "1");

const LIBRARY_FOLDER: &str = "ROCKSDB_LIB_DIR";
/// The variable by which our build scripts know that the library in that folder is the set-up's.
pub(crate) const OWN_LIBRARY_FOLDER: &str = "QUIPU_ROCKSDB_LIB_DIR";
const SET_UP: &str = "cargo xtask setup";
const CRATE: &str = "librocksdb-sys";
const LIBRARY: &str = "librocksdb.a";
const INPUTS: &str = "inputs.txt";

/// A file beside the library, and its content: the platform and the CPU features that the library needs.
const TARGET: (&str, &str) = ("target.txt", env!("QUIPU_TARGET"));

/// RocksDB is compiled with the headers of these crates.
const CODECS: [&str; 2] = ["lz4-sys", "zstd-sys"];

/// The settings that shape the library: a file of the checkout, and a text by which its lines are found.
const SETTINGS: [(&str, &str); 4] = [
    ("Cargo.toml", "rocksdb = "),
    ("Cargo.toml", "librocksdb-sys."),
    (".cargo/config.toml", "-Ctarget-"),
    ("tools/xtask/src/setup/unity.sh", "unused="),
];

/// The user's variables that shape the library.
const FLAGS: [&str; 3] = ["CXXFLAGS", "RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS"];

/// The library that fits a checkout and this machine's compiler. It may not be built yet.
pub(super) struct Library {
    folder: PathBuf,
    /// The content of [`INPUTS`]: on each line a file of the checkout, a tab, and a text that the file must contain.
    inputs: String,
}

impl Library {
    /// Returns the library for the checkout at `root`, or `None` if the user has chosen another RocksDB.
    pub(super) fn for_checkout(root: &Path) -> anyhow::Result<Option<Self>> {
        if [LIBRARY_FOLDER, COMPILE.0].iter().any(|name| std::env::var_os(name).is_some()) {
            return Ok(None);
        }
        let compiler = std::env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
        let compiler = command::output_of("sh", ["-c", &format!("{compiler} --version && {compiler} -dumpmachine")]);
        let toolchain = format!("{compiler:?} {:?}", FLAGS.map(std::env::var_os));
        Self::new(root, &super::cache_directory()?, &toolchain).map(Some)
    }

    fn new(root: &Path, cache: &Path, toolchain: &str) -> anyhow::Result<Self> {
        let mut inputs = Vec::new();
        for name in [CRATE].iter().chain(&CODECS) {
            inputs.push(format!("Cargo.lock\tversion = \"{}\"\n", locked_version(root, name)?));
        }
        for (file, mark) in SETTINGS {
            let text = fs::read_to_string(root.join(file)).with_context(|| format!("cannot read {file}"))?;
            let lines = text.lines().filter_map(|line| line.split('#').next()).filter(|line| line.contains(mark));
            let settings = Vec::from_iter(lines.map(|line| format!("{file}\t{}\n", line.trim())));
            ensure!(!settings.is_empty(), "{file} has no line with `{mark}`; update the list in {}", file!());
            inputs.extend(settings);
        }
        let inputs = inputs.concat();
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((&inputs, toolchain, TARGET.1));
        let folder = cache.join(format!("rocksdb-{}-{hash:016x}", locked_version(root, CRATE)?));
        Ok(Self { folder, inputs })
    }

    fn is_built(&self) -> bool {
        [LIBRARY, INPUTS, TARGET.0].iter().all(|name| self.folder.join(name).is_file())
    }

    /// Prints the library's line in the list of needs. Fails if the checkout at `root` is set up, but not for it.
    pub(super) fn report(&self, root: &Path) -> anyhow::Result<()> {
        let variables = local_config::read(root);
        let Some(linked) = variables.get(LIBRARY_FOLDER) else {
            println!("    {:<15} missing, optional: cargo compiles it for each profile. To do: {SET_UP}", "RocksDB");
            return Ok(());
        };
        let is_usable = self.is_built() && self.folder == Path::new(linked);
        ensure!(is_usable, "the RocksDB library in {linked} is missing or outdated; run `{SET_UP}`");
        let has_moved = !variables.get(libclang::EXTRA_ARGUMENTS).is_some_and(|given| given.ends_with(&header(root)));
        ensure!(!has_moved, "the checkout has moved since it was set up; run `{SET_UP}`");
        println!("    {:<15} {linked}", "RocksDB");
        Ok(())
    }

    /// Compiles the library with the release profile, unless it is built. `environment` has libclang's variables.
    pub(super) fn build(&self, root: &Path, environment: &Environment) -> anyhow::Result<()> {
        if self.is_built() {
            return Ok(());
        }
        let folder = self.folder.display();
        println!("    Compiling RocksDB into {folder}. That happens once, and takes some minutes.");
        let lock = fs::create_dir_all(&self.folder).and_then(|()| File::create(self.folder.join("lock")));
        let lock = lock.with_context(|| format!("cannot write into {folder}; set XDG_CACHE_HOME to another folder"))?;
        lock.lock()?;
        // Another checkout may have built it while we waited for the lock.
        if self.is_built() {
            return Ok(());
        }
        let scratch = self.folder.join("build");
        let mut cargo = quipu_testkit::cargo(root);
        // The arguments in `.cargo/local.toml` would make bindgen refuse this build, because the library is missing.
        cargo.env(libclang::EXTRA_ARGUMENTS, "").envs(environment);
        cargo.args(["build", "--quiet", "--locked", "--release", "--message-format=json-render-diagnostics"]);
        cargo.args(["--package", CRATE, "--target-dir"]).arg(&scratch);
        for codec in CODECS {
            // Cargo compiles the codecs first, but none of their code goes into the library.
            cargo.arg(format!("--config=profile.release.package.{codec}.opt-level=0"));
        }
        cargo.env("CARGO_BUILD_BUILD_DIR", &scratch).envs([COMPILE]);
        let messages = command::stdout(&mut cargo)?;
        let built = Message::parse_stream(messages.as_bytes()).find_map(|message| match message.ok()? {
            Message::BuildScriptExecuted(script) => Some(script.out_dir.join(LIBRARY)).filter(|file| file.is_file()),
            _ => None,
        });
        self.describe()?;
        // A rename is atomic, so an interrupted build never leaves half a library.
        fs::rename(built.with_context(|| format!("{CRATE} has built no {LIBRARY}"))?, self.folder.join(LIBRARY))?;
        Ok(fs::remove_dir_all(scratch)?)
    }

    /// Writes the files by which `ledger/build.rs` tells whether the library fits a build.
    fn describe(&self) -> std::io::Result<()> {
        fs::write(self.folder.join(INPUTS), &self.inputs)?;
        fs::write(self.folder.join(TARGET.0), TARGET.1)
    }

    /// Adds the variables that make cargo link the library to `variables`, which has those of libclang.
    pub(super) fn link(&self, root: &Path, variables: &mut Environment) {
        let folder = self.folder.display().to_string();
        variables.insert(LIBRARY_FOLDER.to_owned(), folder.clone());
        // Any value counts. This one differs from a user's own `1`, which xtask must pass on.
        variables.insert("ROCKSDB_STATIC".to_owned(), "prebuilt".to_owned());
        // Our build scripts tell by this that the library is not one of the user's own.
        variables.insert(OWN_LIBRARY_FOLDER.to_owned(), folder.clone());
        let library = command::shell_quote(&format!("-DQUIPU_ROCKSDB_LIBRARY=\"{folder}/{LIBRARY}\""));
        let arguments = variables.entry(libclang::EXTRA_ARGUMENTS.to_owned()).or_default();
        *arguments = format!("{arguments} {library} -include {}", header(root)).trim_start().to_owned();
    }
}

/// The header with which bindgen checks for the library, quoted as one of its arguments.
fn header(root: &Path) -> String {
    command::shell_quote(&root.join(".cargo/rocksdb_check.h").to_string_lossy())
}

/// Whether two checkouts have the same version of RocksDB, and so can link one library.
pub(crate) fn is_same_version(first: &Path, second: &Path) -> anyhow::Result<bool> {
    Ok(locked_version(first, CRATE)? == locked_version(second, CRATE)?)
}

fn locked_version(root: &Path, name: &str) -> anyhow::Result<String> {
    let lock = fs::read_to_string(root.join("Cargo.lock")).context("cannot read Cargo.lock")?;
    let rest = lock.split_once(&format!("name = \"{name}\"\nversion = \"")).map(|(_, rest)| rest);
    let (version, _) =
        rest.and_then(|rest| rest.split_once('"')).with_context(|| format!("Cargo.lock lacks {name}"))?;
    Ok(version.to_owned())
}

#[cfg(test)]
mod tests;
