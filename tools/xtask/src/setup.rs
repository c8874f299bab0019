//! Finds, and installs if it can, what the build and the tests need besides Rust.
//!
//! Debian packages are installed only if we run as root. RocksDB's library goes into the user's cache. Everything else
//! goes into cargo's target folder, or into the `node_modules` of our own npm packages. Nothing is installed before it
//! has been announced.

mod conda;
pub(crate) mod downloads;
pub(crate) mod javascript;
mod libclang;
pub(crate) mod local_config;
mod needs;
pub(crate) mod python;
pub(crate) mod rocksdb;
pub(crate) mod spark;
mod unity;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use needs::Need;
pub(crate) use needs::nextest;
use parking_lot::Mutex;

use crate::command;
pub(crate) use crate::command::Environment;

/// What to set up for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Building the two programs.
    Build,
    /// Building them, and making the Debian package.
    Package,
    /// The tests of both tiers.
    Tests,
    /// The same, and the programs that the full tier's tests and linters expect on the `PATH`.
    FullTier,
    /// Packing built programs, the clients and the chart for a release.
    Dist,
    /// Building the manual's site.
    Book,
    /// Validating a release's software bill of materials.
    Sbom,
    /// Running a Spark cluster, as `cargo xtask spark` does.
    Spark,
    /// Signing with a PKCS#11 token, which only the full tier does.
    Pkcs11,
    /// Running etcd, which only the full tier and `cargo xtask bench ratios --etcd` do.
    Etcd,
    /// Comparing the Rust API with a release, which only the full tier and `cargo xtask api` do.
    Semver,
    /// Running the emulated guest, which only the full tier and `cargo xtask hosts` do.
    Hosts,
}

impl Purpose {
    pub(crate) fn tier(full: bool) -> Self {
        if full { Self::FullTier } else { Self::Tests }
    }

    const fn is_for_tests(self) -> bool {
        matches!(self, Self::Tests | Self::FullTier)
    }

    /// Whether it also has the needs of [`needs::BUILD`].
    const fn compiles(self) -> bool {
        matches!(self, Self::Build | Self::Package) || self.is_for_tests()
    }

    /// What it needs besides the compilers.
    fn tools(self) -> Vec<&'static Need> {
        let lists: &[&[Need]] = match self {
            Self::Build => &[],
            Self::Package => &[needs::PACKAGE],
            Self::Tests => &[needs::TESTS],
            Self::FullTier => &[needs::TESTS, needs::FULL_TIER],
            Self::Dist => &[needs::BOOK, needs::DIST],
            Self::Book => &[needs::BOOK],
            Self::Sbom => &[needs::SBOM],
            Self::Spark => &[needs::SPARK],
            Self::Pkcs11 => &[needs::PKCS11],
            Self::Etcd => &[&[needs::ETCD]],
            Self::Semver => &[needs::SEMVER],
            Self::Hosts => &[needs::HOSTS],
        };
        lists.iter().copied().flatten().collect()
    }
}

/// Pauses before the second and third attempt at a download.
const PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(20)];

/// `cargo xtask setup`.
pub(crate) fn run(root: &Path, check: bool, full: bool) -> anyhow::Result<()> {
    prepare(root, Purpose::tier(full), check)?;
    if !check {
        println!("\nPlain cargo commands now find all of this, through .cargo/local.toml.");
    }
    for (name, value) in local_config::hidden(root, |name| std::env::var(name).ok()) {
        println!("warning: your {name} overrides that file. Run: export {name}={}", command::shell_quote(&value));
    }
    Ok(())
}

/// Installs what is missing, unless `check` is set, and returns the environment for cargo.
///
/// The set-up for tests also compiles RocksDB's library and writes `.cargo/local.toml`. A build only keeps an existing
/// file up to date, because without optimisation cargo compiles RocksDB sooner for a first demo.
pub(crate) fn prepare(root: &Path, purpose: Purpose, check: bool) -> anyhow::Result<Environment> {
    ensure!(
        cfg!(target_os = "linux"),
        "Quipu needs Linux. On other systems, use a virtual machine; see docs/install.md"
    );
    let target = target_directory(root)?;
    if purpose.compiles() {
        meet(needs::BUILD, &target, check)?;
    }
    let mut path = vec![unity::install(&target)?];
    let mut variables = libclang::environment(&target);
    let mut compiler_environment = variables.clone();
    compiler_environment.extend([path_with(&path)]);

    let links_library = purpose.is_for_tests() || (purpose.compiles() && local_config::exists(root));
    let library = if links_library { rocksdb::Library::for_checkout(root)? } else { None };
    if let Some(library) = &library {
        library.link(root, &mut variables);
        // Before the library is built, so that after an interruption cargo says to repeat the set-up.
        if !check {
            local_config::write_build_variables(root, &variables)?;
        }
    }
    // Downloads leave the cores idle, so RocksDB compiles beside them.
    std::thread::scope(|scope| {
        let library = library.as_ref().filter(|_| !check);
        let compiler = library.map(|library| scope.spawn(|| library.build(root, &compiler_environment)));
        let met = meet(purpose.tools(), &target, check);
        let built = compiler.map_or(Ok(Ok(())), ScopedJoinHandle::join);
        built.ok().context("the thread that compiles RocksDB panicked")?.and(met)
    })?;
    library.map_or(Ok(()), |library| library.report(root))?;

    if purpose.is_for_tests() || purpose == Purpose::Dist {
        let folders = tool_folders(&target, purpose);
        variables.extend(tool_variables(&target, &folders)?);
        path.extend(interpreters(&target).into_iter().chain(folders));
    }
    if purpose == Purpose::Hosts {
        path.extend(tool_folders(&target, purpose));
    }
    if purpose.is_for_tests() && !check {
        local_config::write(root, &variables)?;
    }
    variables.extend([path_with(&path)].into_iter().chain(huge_pages()));
    if purpose.is_for_tests() && !check {
        javascript::compile_client(root, &variables);
    }
    Ok(variables)
}

/// Installs the missing `needs`, unless `check` is set, and lists all. Fails if a required one is still missing.
fn meet(needs: impl IntoIterator<Item = &'static Need>, target: &Path, check: bool) -> anyhow::Result<()> {
    let looked: Vec<_> = needs.into_iter().map(|need| (need, (need.find)(target))).collect();
    let missing: Vec<&Need> = looked.iter().filter(|(_, found)| found.is_none()).map(|(need, _)| *need).collect();
    if !check && !missing.is_empty() {
        install(&missing, target);
    }
    let mut unmet = Vec::new();
    for (need, found) in looked {
        if let Some(found) = found.or_else(|| (need.find)(target)) {
            println!("    {:<15} {found}", need.name);
        } else {
            let weight = if need.optional { "missing, optional" } else { "MISSING" };
            println!("    {:<15} {weight}: {}. To do: {}", need.name, need.why, need.advice);
            unmet.extend((!need.optional).then_some(need.name));
        }
    }
    ensure!(unmet.is_empty(), "missing: {}; the list above says what to do", unmet.join(", "));
    Ok(())
}

/// The folders of the servers and other programs that were installed into the target folder.
fn tool_folders(target: &Path, purpose: Purpose) -> Vec<PathBuf> {
    let mut programs = vec![downloads::nginx(target), downloads::seaweedfs(target)];
    if purpose != Purpose::Tests {
        programs.extend(conda::installed(target).map(Some));
        programs.extend([downloads::etcd(target), downloads::pgbouncer(target), downloads::qemu(target)]);
    }
    let programs = programs.iter().flatten().filter(|program| program.is_absolute());
    let folders = programs.filter_map(|program| program.parent().map(Path::to_owned));
    // A folder that the test kit finds by itself may be /usr/bin, which must not move to the front.
    let postgresql = downloads::postgresql(target).filter(|folder| folder.starts_with(target));
    folders.chain(postgresql).chain(javascript::folder(target)).collect()
}

/// The variables through which the tests find their tools.
fn tool_variables(target: &Path, folders: &[PathBuf]) -> anyhow::Result<Environment> {
    let mut variables = python::environment(target);
    let folders = (!folders.is_empty()).then(|| std::env::join_paths(folders)).transpose()?;
    for (name, found) in [
        (quipu_testkit::TOOLS, folders.map(PathBuf::from)),
        (
            quipu_testkit::SparkCluster::PACKAGES,
            spark::describe(target).and(spark::java()).map(|_| spark::packages(target)),
        ),
        ("QUIPU_TEST_OPENAPI_GENERATOR", downloads::openapi_generator(target)),
        ("QUIPU_TEST_AGE", downloads::age(target)),
        ("QUIPU_TEST_OPENSSL", downloads::openssl(target)),
    ] {
        variables.extend(found.map(|path| (name.to_owned(), path.display().to_string())));
    }
    Ok(variables)
}

/// Asks rustc's allocator, jemalloc, for huge pages if the kernel offers them. That spares the compiler page faults.
fn huge_pages() -> Option<(String, String)> {
    let offered = Path::new("/sys/kernel/mm/transparent_hugepage/enabled").exists();
    (offered && std::env::var_os("MALLOC_CONF").is_none()).then(|| ("MALLOC_CONF".into(), "thp:always".into()))
}

/// The environment in which Python and Node.js find what was installed for them. Installs nothing. Call it after
/// [`prepare`]: finding the interpreters takes about a second, so it is done once in a process.
pub(crate) fn interpreter_environment(target: &Path) -> Environment {
    static FOUND: Mutex<BTreeMap<PathBuf, Environment>> = Mutex::new(BTreeMap::new());
    let find = || python::environment(target).into_iter().chain([path_with(&interpreters(target))]).collect();
    let mut found = FOUND.lock();
    found.entry(target.to_owned()).or_insert_with(find).clone()
}

/// Folders with Node.js and Python that belong first on the `PATH`.
fn interpreters(target: &Path) -> Vec<PathBuf> {
    javascript::folder(target).into_iter().chain(python::folder()).collect()
}

/// The variable `PATH`, with `folders` in front.
fn path_with(folders: &[PathBuf]) -> (String, String) {
    let folders = folders.iter().map(|folder| folder.display().to_string());
    let all: Vec<String> = folders.chain(std::env::var("PATH").ok()).collect();
    ("PATH".to_owned(), all.join(":"))
}

/// Cargo's target folder, which also holds the tools that we install.
pub(crate) fn target_directory(root: &Path) -> anyhow::Result<PathBuf> {
    let metadata = cargo_metadata::MetadataCommand::new().current_dir(root).no_deps().exec()?;
    Ok(metadata.target_directory.into_std_path_buf())
}

/// Our folder in the user's cache. All checkouts share it, and it outlasts `cargo clean`.
pub(crate) fn cache_directory() -> anyhow::Result<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|folder| folder.is_absolute());
    let cache = named.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    Ok(cache.context("this user has no home folder; set XDG_CACHE_HOME to a folder for RocksDB")?.join("quipu"))
}

/// Writes an executable script and creates its folder. An up-to-date script is left alone, because it may be running.
pub(crate) fn write_script(path: &Path, script: &str) -> anyhow::Result<()> {
    if std::fs::read_to_string(path).is_ok_and(|present| present == script) {
        return Ok(());
    }
    path.parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| std::fs::write(path, script))
        .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Announces and installs what it can. A failure is no error here: the caller reports what is still missing.
fn install(missing: &[&Need], target: &Path) {
    let with_apt = can_use_apt();
    for line in missing.iter().filter_map(|need| announcement(need, with_apt)) {
        println!("    {line}");
    }
    let packages: Vec<&str> = missing.iter().filter_map(|need| need.package).collect();
    if with_apt && !packages.is_empty() {
        apt(&["update", "-qq"]);
        // If one package is unavailable, still install the others.
        if !apt_install(&packages) {
            for package in packages {
                apt_install(&[package]);
            }
        }
    }
    for need in missing {
        if let Some((_, install)) = need.install
            && (need.find)(target).is_none()
        {
            install(target);
        }
    }
}

/// Says how a missing need will be installed, if it will be.
fn announcement(need: &Need, with_apt: bool) -> Option<String> {
    let package = need.package.filter(|_| with_apt);
    let by_apt = package.map(|package| format!("with apt, as the system package {package}"));
    let ways: Vec<String> = by_apt.into_iter().chain(need.install.map(|(how, _)| how.to_owned())).collect();
    let name = need.name;
    let why = need.why;
    (!ways.is_empty()).then(|| format!("Will install {name} ({why}) {}.", ways.join("; if it is still missing, ")))
}

/// Whether we run as root on a system with apt.
pub(crate) fn can_use_apt() -> bool {
    rustix::process::geteuid().is_root() && command::output_of("apt-get", ["--version"]).is_some()
}

fn apt_install(packages: &[&str]) -> bool {
    let arguments = ["install", "-y", "-qq", "--no-install-recommends"];
    apt(&[&arguments, packages].concat())
}

fn apt(arguments: &[&str]) -> bool {
    run_with_retries(Command::new("apt-get").args(arguments).env("DEBIAN_FRONTEND", "noninteractive"))
}

/// Prints and runs a command that downloads something, with retries. Returns whether it succeeded.
fn run_with_retries(command: &mut Command) -> bool {
    println!("    $ {}", command::display(command));
    command.stdin(Stdio::null());
    let mut pauses = PAUSES.into_iter();
    loop {
        match (command::succeeds(command), pauses.next()) {
            (Ok(true), _) => return true,
            (Ok(false), Some(pause)) => {
                println!("    ... failed; trying again in {} s", pause.as_secs());
                std::thread::sleep(pause);
            }
            _ => {
                println!("    ... failed; continuing without it");
                return false;
            }
        }
    }
}

/// Installs packages from PyPI into `folder`. Returns whether it succeeded.
fn pip_install(folder: &Path, packages: &[&str]) -> bool {
    if command::output_of("python3", ["-m", "pip", "--version"]).is_none() {
        println!("    cannot install {}: there is no python3 with pip", packages.join(", "));
        return false;
    }
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--quiet", "--upgrade", "--target"]);
    run_with_retries(pip.arg(folder).args(packages).env("PIP_ROOT_USER_ACTION", "ignore"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_need_says_why_and_what_to_do() {
        for need in [
            Purpose::FullTier,
            Purpose::Dist,
            Purpose::Sbom,
            Purpose::Package,
            Purpose::Spark,
            Purpose::Etcd,
            Purpose::Semver,
        ]
        .into_iter()
        .flat_map(Purpose::tools)
        .chain(needs::BUILD)
        {
            assert!(!need.why.is_empty() && !need.advice.is_empty(), "{}", need.name);
        }
    }

    #[test]
    fn a_build_needs_no_test_tool_and_uses_apt_only_as_root() {
        assert!(Purpose::Build.tools().is_empty());
        let needs = Vec::from_iter(needs::BUILD);
        let names: Vec<&str> = needs.iter().map(|need| need.name).collect();
        assert_eq!(names, ["C++ compiler", "libclang"]);
        assert!(announcement(needs[0], true).unwrap().contains("g++"));
        assert_eq!(announcement(needs[0], false), None);
        let without_root = announcement(needs[1], false).unwrap();
        assert!(without_root.contains("target folder") && !without_root.contains("apt"));
    }
}
