//! Tools that only some checks need. They are downloaded into cargo's target folder, so no system service is started. A
//! tool that is already on the `PATH` is preferred.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quipu_testkit::PostgresServer;

use crate::command;

/// Earlier versions cannot read our manifests.
const CARGO_DEB: &str = "cargo-deb@3.8.0";
const CARGO_DENY: &str = "cargo-deny@0.19.0";
/// It must read the rustdoc JSON of our Rust version.
const CARGO_SEMVER_CHECKS: &str = "cargo-semver-checks@0.51.0";
const MDBOOK: &str = "mdbook@0.5.2";
/// Version 4.18 works too, but stalls writes until 15 seconds after its start.
const SEAWEEDFS: &str = "seaweedfs=4.09";
/// The first version with post-quantum keys is 1.3.
const AGE: &str = "age=1.3.1";
/// The first version with ML-KEM is 3.5.
const OPENSSL: &str = "openssl=3.6.5";
const OPENSSH: &str = "openssh=10.5p1";
const CYCLONEDX: &str = "cyclonedx-python-lib[json-validation]==11.12.0";
/// The generator, and what the Python clients that it generates import.
const OPENAPI_GENERATOR: [&str; 4] =
    ["openapi-generator-cli==7.26.0", "pydantic==2.13.4", "python-dateutil==2.9.0.post0", "urllib3==2.8.1"];

/// `cargo deb`, which makes the package.
pub(crate) fn cargo_deb(target: &Path) -> Option<PathBuf> {
    find("cargo-deb", &target.join("cargo-deb/bin"))
}

/// `cargo deny`, which checks the licences, sources and direction of dependencies.
pub(crate) fn cargo_deny(target: &Path) -> Option<PathBuf> {
    find("cargo-deny", &target.join("cargo-deny/bin"))
}

/// `cargo semver-checks`, which finds breaking changes of the Rust API.
pub(crate) fn cargo_semver_checks(target: &Path) -> Option<PathBuf> {
    find("cargo-semver-checks", &target.join("cargo-semver-checks/bin"))
}

/// mdBook. One on the `PATH` is not used, because the settings differ between versions.
pub(crate) fn mdbook(target: &Path) -> Option<PathBuf> {
    first_that_runs([target.join("mdbook/bin/mdbook")], "--version")
}

/// The Prometheus server.
pub(crate) fn prometheus(target: &Path) -> Option<PathBuf> {
    find("prometheus", &prometheus_folder(target).join("usr/bin"))
}

/// `promtool`, which checks alert rules and runs queries.
pub(crate) fn promtool(target: &Path) -> Option<PathBuf> {
    find("promtool", &prometheus_folder(target).join("usr/bin"))
}

/// The etcd server.
pub(crate) fn etcd(target: &Path) -> Option<PathBuf> {
    find("etcd", &target.join("etcd/usr/bin"))
}

/// The folder with PostgreSQL's server and client programs.
pub(crate) fn postgresql(target: &Path) -> Option<PathBuf> {
    PostgresServer::programs().or_else(|| PostgresServer::programs_below(&target.join("postgresql")))
}

/// nginx. Its directory is often not on the `PATH`, and it prints its version to standard error.
pub(super) fn nginx(target: &Path) -> Option<PathBuf> {
    let unpacked = target.join("nginx/usr/sbin/nginx");
    first_that_runs(["nginx".into(), "/usr/sbin/nginx".into(), unpacked], "-v")
}

pub(super) fn pgbouncer(target: &Path) -> Option<PathBuf> {
    find("pgbouncer", &target.join("pgbouncer"))
}

/// QEMU's emulator of a whole machine.
pub(super) fn qemu(target: &Path) -> Option<PathBuf> {
    find("qemu-system-x86_64", &target.join("qemu"))
}

/// SeaweedFS, the S3 server. Our own copy is preferred, because the options differ between versions.
pub(super) fn seaweedfs(target: &Path) -> Option<PathBuf> {
    first_that_runs([target.join("seaweedfs/bin/weed"), "weed".into()], "version")
}

/// The folder with a recent `age` and `age-keygen`. It stays off the `PATH`, where the tests expect the system's version.
pub(super) fn age(target: &Path) -> Option<PathBuf> {
    Some(target.join("age/bin")).filter(|folder| folder.join("age-keygen").is_file())
}

/// A recent `openssl`, which also stays off the `PATH`.
pub(super) fn openssl(target: &Path) -> Option<PathBuf> {
    first_that_runs([target.join("openssl/bin/openssl")], "version")
}

fn find(name: &str, folder: &Path) -> Option<PathBuf> {
    first_that_runs([name.into(), folder.join(name)], "--version")
}

/// The first of `programs` that succeeds with `argument`.
fn first_that_runs(programs: impl IntoIterator<Item = PathBuf>, argument: &str) -> Option<PathBuf> {
    let run = |program: &PathBuf| Command::new(program).arg(argument).output();
    programs.into_iter().find(|program| run(program).is_ok_and(|output| output.status.success()))
}

pub(super) fn install_cargo_deb(target: &Path) {
    // It works only on Debian and its derivatives.
    if command::output_of("dpkg", ["--version"]).is_some() {
        compile(CARGO_DEB, "", &target.join("cargo-deb"));
    }
}

pub(super) fn install_cargo_deny(target: &Path) {
    download_or_compile(CARGO_DENY, "", &target.join("cargo-deny"));
}

pub(super) fn install_mdbook(target: &Path) {
    download_or_compile(MDBOOK, "search", &target.join("mdbook"));
}

/// Takes conda-forge's build if micromamba is installed, because compiling takes minutes.
fn download_or_compile(package: &str, features: &str, folder: &Path) {
    if !from_conda_forge(&package.replace('@', "="), folder) {
        compile(package, features, folder);
    }
}

pub(super) fn install_cargo_semver_checks(target: &Path) {
    compile(CARGO_SEMVER_CHECKS, "", &target.join("cargo-semver-checks"));
}

pub(super) fn install_seaweedfs(target: &Path) {
    from_conda_forge(SEAWEEDFS, &target.join("seaweedfs"));
}

pub(super) fn install_age(target: &Path) {
    from_conda_forge(AGE, &target.join("age"));
}

pub(super) fn install_openssl(target: &Path) {
    from_conda_forge(OPENSSL, &target.join("openssl"));
}

pub(super) fn install_openssh(target: &Path) {
    from_conda_forge(OPENSSH, &target.join("openssh"));
}

/// The folder with the Python library that validates a software bill of materials.
pub(crate) fn cyclonedx_folder(target: &Path) -> PathBuf {
    target.join("cyclonedx")
}

pub(super) fn install_cyclonedx(target: &Path) {
    super::pip_install(&cyclonedx_folder(target), &[CYCLONEDX]);
}

/// The folder with the Python packages of openapi-generator.
pub(super) fn openapi_generator(target: &Path) -> Option<PathBuf> {
    Some(target.join("openapi-generator")).filter(|folder| folder.join("openapi_generator_cli").is_dir())
}

pub(super) fn install_openapi_generator(target: &Path) {
    super::pip_install(&target.join("openapi-generator"), &OPENAPI_GENERATOR);
}

/// Installs a package into `folder` if micromamba is on the `PATH`. Returns whether it succeeded.
pub(super) fn from_conda_forge(package: &str, folder: &Path) -> bool {
    let mut conda = Command::new("micromamba");
    conda.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
    conda.arg(folder).arg(package);
    command::output_of("micromamba", ["--version"]).is_some() && super::run_with_retries(&mut conda)
}

/// Installs a Rust program into `folder`. It is not optimised, because it runs for less time than that would take.
fn compile(package: &str, features: &str, folder: &Path) {
    let mut cargo = quipu_testkit::cargo(&std::env::temp_dir());
    cargo.args(["install", "--quiet", "--locked", "--no-default-features", "--features", features, package, "--root"]);
    cargo.arg(folder).env_remove("CARGO_TARGET_DIR");
    super::run_with_retries(cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"));
}

pub(super) fn install_prometheus(target: &Path) {
    unpack("prometheus", &prometheus_folder(target));
}

pub(super) fn install_nginx(target: &Path) {
    unpack("nginx", &target.join("nginx"));
}

pub(super) fn install_softhsm(target: &Path) {
    for package in ["libsofthsm2", "softhsm2"] {
        unpack(package, &target.join("softhsm"));
    }
}

pub(super) fn install_etcd(target: &Path) {
    unpack("etcd-server", &target.join("etcd"));
}

/// Unpacks the server, the client, and the libraries that the system lacks, except those of Perl and the JIT compiler.
pub(super) fn install_postgresql(target: &Path) {
    let script = "version=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-\\([0-9]*\\)$/\\1/p') \
        && libraries=$(apt-get install --simulate --no-install-recommends postgresql-$version \
        | awk '/^Inst lib/ && $2 !~ /llvm|z3|perl|^libc[6-]/ { print $2 }') \
        && apt-get download -qq postgresql-$version postgresql-client-$version $libraries \
        && for file in *.deb; do dpkg-deb --extract $file partial || exit; done \
        && if [ -d partial/lib ]; then cp -a partial/lib partial/usr; fi \
        && mv partial/usr . && rm -r partial *.deb";
    run_apt_script(script, &target.join("postgresql"));
}

/// Unpacks PgBouncer and the libraries that the system lacks, and writes a script that runs it with them.
pub(super) fn install_pgbouncer(target: &Path) {
    let script = r#"apt-get download -qq pgbouncer $(apt-get install --simulate --no-install-recommends pgbouncer |
            awk '/^Inst lib(c-?ares|event)/ { print $2 }') &&
        for file in *.deb; do dpkg-deb --extract $file . && rm $file || exit; done &&
        printf '%s\n' '#!/bin/sh' 'export LD_LIBRARY_PATH="${0%/*}/usr/lib/$(uname -m)-linux-gnu"' \
            'exec "${0%/*}/usr/sbin/pgbouncer" "$@"' > pgbouncer && chmod +x pgbouncer"#;
    run_apt_script(script, &target.join("pgbouncer"));
}

/// Unpacks QEMU and what the system lacks for it, and writes a script that runs it from there. Installing it could make
/// apt remove a newer `qemu-utils`.
pub(super) fn install_qemu(target: &Path) {
    let script = r#"apt-get download -qq qemu-system-x86 qemu-system-common qemu-system-data seabios \
            $(apt-get install --simulate --no-install-recommends qemu-system-x86 | awk '/^Inst lib/ { print $2 }') &&
        for file in *.deb; do dpkg-deb --extract $file . && rm $file || exit; done &&
        printf '%s\n' '#!/bin/sh' 'usr=${0%/*}/usr lib=lib/x86_64-linux-gnu' \
            'export LD_LIBRARY_PATH="$usr/$lib:$usr/../$lib" QEMU_MODULE_DIR="$usr/$lib/qemu"' \
            'exec "$usr/bin/qemu-system-x86_64" -L "$usr/share/qemu" -L "$usr/share/seabios" "$@"' \
            > qemu-system-x86_64 && chmod +x qemu-system-x86_64"#;
    run_apt_script(script, &target.join("qemu"));
}

/// Unpacks a Debian package into `folder`. Installing it would start its server.
fn unpack(package: &str, folder: &Path) {
    let script =
        format!("apt-get download -qq {package} && dpkg-deb --extract {package}_*.deb . && rm {package}_*.deb");
    run_apt_script(&script, folder);
}

/// Runs a shell script that downloads Debian packages into `folder`, if the system has apt.
fn run_apt_script(script: &str, folder: &Path) {
    if command::output_of("apt-get", ["--version"]).is_none() || std::fs::create_dir_all(folder).is_err() {
        return;
    }
    if super::can_use_apt() {
        super::apt(&["update", "-qq"]);
    }
    super::run_with_retries(
        Command::new("sh").args(["-c", script]).env("LC_ALL", "C").current_dir(folder).stderr(Stdio::null()),
    );
}

fn prometheus_folder(target: &Path) -> PathBuf {
    target.join("prometheus")
}
