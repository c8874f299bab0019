//! The list of programs and libraries that the build and the tests need, and how each is found and installed.

use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_testkit::SshAgent;

use super::{conda, downloads, javascript, libclang, python, spark};
use crate::command;

/// Installs something without root. Its argument is the target folder.
type Install = fn(&Path);

/// A program or library that something needs.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub(super) name: &'static str,
    pub(super) why: &'static str,
    /// What to do if we cannot install it.
    pub(super) advice: &'static str,
    /// Returns its version or location. The argument is the target folder.
    pub(super) find: fn(&Path) -> Option<String>,
    /// Its Debian package, which is tried first.
    pub(super) package: Option<&'static str>,
    /// Another way to install it, with a description for the user.
    pub(super) install: Option<(&'static str, Install)>,
    /// If an optional need is missing, the checks that use it are skipped (or fail, under CI).
    pub(super) optional: bool,
}

const WITH_NPM: &str = "with `npm ci` into the checkout";
const BY_UNPACKING: &str = "by unpacking it from Debian into the target folder";
const FROM_SOURCE: &str = "from source into the target folder";
const FROM_PYPI: &str = "from PyPI into the target folder";
const FROM_CONDA_FORGE: &str = "from conda-forge into the target folder, if micromamba is installed";

/// An optional need that a [`conda::Tool`] meets. This is a macro because function pointers cannot capture the tool.
macro_rules! conda_forge {
    ($tool:expr, $why:literal) => {
        Need {
            name: $tool.program,
            why: $why,
            advice: "put it or micromamba on the PATH",
            find: |target| location($tool.find(target)),
            package: None,
            install: Some((FROM_CONDA_FORGE, |target| $tool.install(target))),
            optional: true,
        }
    };
}

/// A [`debian`] need that is met if a program accepts `--version`. By default the program has the package's name.
macro_rules! program {
    ($package:literal, $why:literal) => {
        program!($package, $why, $package)
    };
    ($package:literal, $why:literal, $program:literal) => {
        debian($package, $why, |_| version($program, &["--version"]))
    };
}

pub(super) const BUILD: &[Need] = &[
    Need {
        name: "C++ compiler",
        why: "RocksDB is compiled from source",
        advice: "install g++ or clang++, so that `c++ --version` works",
        find: |_| version("c++", &["--version"]),
        package: Some("g++"),
        install: None,
        optional: false,
    },
    Need {
        name: "libclang",
        why: "bindgen reads RocksDB's headers with it",
        advice: "install libclang (Debian: libclang-dev, Fedora: clang-devel, Arch: clang), or set LIBCLANG_PATH to \
                 the folder that holds libclang.so",
        find: libclang::describe,
        package: Some("libclang-dev"),
        install: Some((FROM_PYPI, libclang::install_wheel)),
        optional: false,
    },
];

const DPKG_DEV: Need = program!("dpkg-dev", "finds the libraries that the package depends on", "dpkg-shlibdeps");

const CARGO_DEB: Need = Need {
    name: "cargo-deb",
    why: "makes the Debian package",
    advice: "cargo install --locked cargo-deb",
    find: |target| location(downloads::cargo_deb(target)),
    package: None,
    install: Some((FROM_SOURCE, downloads::install_cargo_deb)),
    optional: true,
};

const PYTHON_PACKAGES: Need = Need {
    name: "Python packages",
    why: "the Python client and its build, the independent verifier, API fuzzing, SQL and the linters need them",
    advice: "install Python 3.11 or later, with pip",
    find: python::describe,
    package: Some("python3-pip"),
    install: Some((FROM_PYPI, python::install)),
    optional: true,
};

const NODE: Need = Need {
    name: "Node.js",
    why: "runs the TypeScript client and the explorer's tests",
    advice: "install Node.js 20 or later, with npm",
    find: javascript::node,
    package: None,
    install: Some((FROM_PYPI, javascript::install_node)),
    optional: true,
};

const HELM: Need = conda_forge!(conda::HELM, "packages and renders the chart");

const JAVA: Need = Need {
    name: "Java",
    why: "runs Spark",
    advice: "install Java 17 or later, and put it on the PATH or set JAVA_HOME",
    find: |_| spark::java(),
    package: Some("default-jre-headless"),
    install: None,
    optional: false,
};

const PYSPARK: Need = Need {
    name: "Spark",
    why: "runs the audit and SQL on a cluster",
    advice: "check that pip can reach PyPI, and that the target folder has 2 GB of free space",
    find: spark::describe,
    package: None,
    install: Some((FROM_PYPI, spark::install)),
    optional: false,
};

pub(super) const PACKAGE: &[Need] = &[DPKG_DEV, CARGO_DEB];

pub(super) const TESTS: &[Need] = &[
    required(debian("openssl", "reads our key files in a test", |_| version("openssl", &["version"]))),
    program!("curl", "runs the manual's HTTP examples"),
    debian("openssh-client", "holds keys in its agent", |_| location(quipu_testkit::find_program("ssh-agent"))),
    program!("sqlite3", "runs the manual's SQL queries"),
    program!("age", "opens a vault file in a test"),
    program!("strace", "simulates power cuts and disk errors"),
    debian("iproute2", "puts nodes into network namespaces", |_| version("ip", &["-V"])),
    debian("nftables", "makes a NAT router among those namespaces", |_| version("nft", &["--version"])),
    debian("conntrack", "makes that router forget its flows", |_| version("conntrack", &["--version"])),
    debian("socat", "forwards TCP to a tunnel port", |_| location(quipu_testkit::find_program("socat"))),
    debian("tinyproxy-bin", "is the HTTP proxy for tunnels", |_| location(quipu_testkit::find_program("tinyproxy"))),
    debian("microsocks", "is the SOCKS5 proxy for tunnels", |_| location(quipu_testkit::find_program("microsocks"))),
    debian("libfaketime", "gives nodes wrong clocks", |_| faketime()),
    program!("qemu-user", "emulates old processors", "qemu-x86_64"),
    program!("chromium", "tests the explorer"),
    program!("chromium-headless-shell", "tests the explorer faster"),
    program!("systemd", "checks the package's unit file", "systemd-analyze"),
    PYTHON_PACKAGES,
    NODE,
    Need {
        name: "npm packages",
        why: "the TypeScript client, the tests of the explorer and of OIDC, and the linters need them",
        advice: "run `npm ci` in tools/clients/typescript, tools/tests/explorer, tools/tests/oidc and tools/lint",
        find: |_| javascript::packages(javascript::PACKAGES),
        package: None,
        install: Some((WITH_NPM, |target| {
            javascript::install_packages(javascript::PACKAGES, target);
        })),
        optional: true,
    },
    Need {
        name: "rustfmt",
        why: "checks the formatting",
        advice: "rustup component add rustfmt",
        find: |_| version("cargo", &["fmt", "--version"]),
        package: None,
        install: Some(("with rustup", |_| rustup_add("rustfmt"))),
        optional: false,
    },
    Need {
        name: "clippy",
        why: "runs the Rust lints",
        advice: "rustup component add clippy",
        find: |_| version("cargo", &["clippy", "--version"]),
        package: None,
        install: Some(("with rustup", |_| rustup_add("clippy"))),
        optional: false,
    },
    Need {
        name: "cargo-nextest",
        why: "runs tests in parallel; without a recent version they run one at a time",
        advice: "cargo install --locked cargo-nextest",
        find: |_| nextest(),
        package: None,
        install: None,
        optional: true,
    },
    Need {
        name: "cargo-deny",
        why: "checks the licences, sources and direction of dependencies",
        advice: "cargo install --locked cargo-deny",
        find: |target| location(downloads::cargo_deny(target)),
        package: None,
        install: Some(("into the target folder", downloads::install_cargo_deny)),
        optional: true,
    },
    Need {
        name: "prometheus",
        why: "reads our metrics, alerts and dashboard in a test",
        advice: "put prometheus and promtool on the PATH",
        find: |target| location(downloads::promtool(target).and(downloads::prometheus(target))),
        package: None,
        install: Some((BY_UNPACKING, downloads::install_prometheus)),
        optional: true,
    },
    Need {
        name: "nginx",
        why: "is the reverse proxy in tests of the HTTP API",
        advice: "put nginx on the PATH",
        find: |target| location(downloads::nginx(target)),
        package: None,
        install: Some((BY_UNPACKING, downloads::install_nginx)),
        optional: true,
    },
    Need {
        name: "PostgreSQL",
        why: "is the database in tests of the SQL mirror",
        advice: "put the folder with PostgreSQL's initdb, postgres and psql on the PATH",
        find: |target| location(downloads::postgresql(target)),
        package: None,
        install: Some((BY_UNPACKING, downloads::install_postgresql)),
        optional: true,
    },
    Need {
        name: "SeaweedFS",
        why: "is the S3 server in tests of the archive",
        advice: "put micromamba on the PATH, or the `weed` of SeaweedFS 4.09",
        find: |target| location(downloads::seaweedfs(target)),
        package: None,
        install: Some((FROM_CONDA_FORGE, downloads::install_seaweedfs)),
        optional: true,
    },
    Need { optional: true, ..JAVA },
    Need { optional: true, ..PYSPARK },
];

pub(super) const FULL_TIER: &[Need] = &[
    HELM,
    conda_forge!(conda::KUBE_APISERVER, "validates the chart's objects"),
    conda_forge!(conda::KUBECTL, "sends those objects to kube-apiserver"),
    Need { why: "stores the objects of kube-apiserver", optional: true, ..ETCD },
    Need {
        name: "PgBouncer",
        why: "is the connection pooler in a test of the SQL mirror",
        advice: "put pgbouncer on the PATH",
        find: |target| location(downloads::pgbouncer(target)),
        package: None,
        install: Some((BY_UNPACKING, downloads::install_pgbouncer)),
        optional: true,
    },
    conda_forge!(conda::GO, "runs and lints the Go example, and compiles generated clients"),
    conda_forge!(conda::MINIO, "is the second S3 server in tests of erasure"),
    Need {
        name: "age 1.3",
        why: "makes and opens post-quantum vault files in a test",
        advice: "put micromamba on the PATH",
        find: |target| location(downloads::age(target)),
        package: None,
        install: Some((FROM_CONDA_FORGE, downloads::install_age)),
        optional: true,
    },
    Need {
        name: "OpenSSL 3.6",
        why: "is the TLS client in tests of the post-quantum key exchange",
        advice: "put micromamba on the PATH",
        find: |target| location(downloads::openssl(target)),
        package: None,
        install: Some((FROM_CONDA_FORGE, downloads::install_openssl)),
        optional: true,
    },
    conda_forge!(conda::ACTIONLINT, "lints the GitHub workflows"),
    conda_forge!(conda::SHELLCHECK, "lints the curl example and the workflows' commands"),
    Need {
        name: "JDK",
        advice: "put the java and javac of a JDK 17 or later on the PATH",
        ..debian("default-jdk-headless", "runs the Java example and openapi-generator", |_| {
            version("javac", &["--release", "17", "--version"])
        })
    },
    debian("checkstyle", "lints the Java example", |_| location(quipu_testkit::find_program("checkstyle"))),
    Need {
        name: "openapi-generator",
        why: "generates clients of the gateway and the node in a test",
        advice: "check that pip can reach PyPI",
        find: |target| location(downloads::openapi_generator(target)),
        package: None,
        install: Some((FROM_PYPI, downloads::install_openapi_generator)),
        optional: true,
    },
    Need {
        name: "Jest",
        why: "tests the TypeScript client",
        advice: "run `npm ci` in tools/tests/jest",
        find: |_| javascript::packages(javascript::FULL_TIER_PACKAGES),
        package: None,
        install: Some((WITH_NPM, |target| {
            javascript::install_packages(javascript::FULL_TIER_PACKAGES, target);
        })),
        optional: true,
    },
];

pub(super) const BOOK: &[Need] = &[
    required(NODE),
    Need {
        name: "mdBook",
        why: "builds the manual's site",
        advice: "check that cargo can reach its registry, or put micromamba on the PATH",
        find: |target| location(downloads::mdbook(target)),
        package: None,
        install: Some(("into the target folder", downloads::install_mdbook)),
        optional: false,
    },
    Need {
        name: "Mermaid",
        why: "draws the site's diagrams",
        advice: "run `npm ci` in tools/book",
        find: |_| javascript::packages(&["tools/book"]),
        package: None,
        install: Some((WITH_NPM, |target| javascript::install_packages(&["tools/book"], target))),
        optional: false,
    },
];

pub(super) const DIST: &[Need] = &[required(DPKG_DEV), required(CARGO_DEB), required(PYTHON_PACKAGES), required(HELM)];

pub(super) const SBOM: &[Need] = &[Need {
    name: "CycloneDX",
    why: "validates the software bill of materials",
    advice: "check that pip can reach PyPI",
    find: |target| {
        location(Some(downloads::cyclonedx_folder(target).join("cyclonedx")).filter(|folder| folder.exists()))
    },
    package: None,
    install: Some((FROM_PYPI, downloads::install_cyclonedx)),
    optional: false,
}];

pub(super) const SPARK: &[Need] = &[
    JAVA,
    Need {
        name: "Python",
        why: "runs the Spark job, and its pip installs Spark",
        advice: "install Python 3.11 or later, with pip",
        find: |_| version("python3", &["-c", "import pip, sys, tomllib; print(sys.version)"]),
        package: Some("python3-pip"),
        install: None,
        optional: false,
    },
    PYSPARK,
];

pub(super) const PKCS11: &[Need] = &[
    Need {
        name: "OpenSSH 10",
        why: "signs with Ed25519 keys over PKCS#11",
        advice: "put micromamba on the PATH",
        find: |target| location(target.join(SshAgent::PKCS11_AGENT).canonicalize().ok()),
        package: None,
        install: Some((FROM_CONDA_FORGE, downloads::install_openssh)),
        optional: false,
    },
    Need {
        name: "SoftHSM",
        why: "is the PKCS#11 token in a test",
        advice: "check that `apt-get download softhsm2 libsofthsm2` works",
        find: |target| {
            let module = target.join(SshAgent::SOFTHSM_MODULE);
            location((module.exists() && target.join(SshAgent::SOFTHSM_UTIL).exists()).then_some(module))
        },
        package: None,
        install: Some((BY_UNPACKING, downloads::install_softhsm)),
        optional: false,
    },
];

pub(super) const ETCD: Need = Need {
    name: "etcd",
    why: "is what a benchmark compares Quipu with",
    advice: "put etcd 3.4 or later on the PATH",
    find: |target| version(&downloads::etcd(target)?.to_string_lossy(), &["--version"]),
    package: None,
    install: Some((BY_UNPACKING, downloads::install_etcd)),
    optional: false,
};

pub(super) const SEMVER: &[Need] = &[Need {
    name: "cargo-semver-checks",
    why: "compares the Rust API with that of the latest release",
    advice: "cargo install --locked cargo-semver-checks",
    find: |target| location(downloads::cargo_semver_checks(target)),
    package: None,
    install: Some((FROM_SOURCE, downloads::install_cargo_semver_checks)),
    optional: true,
}];

pub(super) const HOSTS: &[Need] = &[
    Need {
        name: "QEMU",
        why: "emulates the guest",
        advice: "put qemu-system-x86_64 on the PATH",
        find: |target| location(downloads::qemu(target)),
        package: None,
        install: Some((BY_UNPACKING, downloads::install_qemu)),
        optional: false,
    },
    required(program!("debootstrap", "installs the guest's system")),
    required(debian("e2fsprogs", "makes the guest's disk", |_| location(quipu_testkit::find_program("mke2fs")))),
    required(debian("iproute2", "connects the guest", |_| version("ip", &["-V"]))),
    required(debian("openssh-client", "runs commands in the guest", |_| location(quipu_testkit::find_program("ssh")))),
    required(debian("openssl", "makes the cluster's certificate", |_| version("openssl", &["version"]))),
    required(program!("curl", "writes through the chart's gateway")),
    required(conda_forge!(conda::DOCKER_COMPOSE, "runs the compose file in the guest")),
    required(HELM),
    required(conda_forge!(conda::KUBE_APISERVER, "comes with the other servers of Kubernetes")),
    required(conda_forge!(conda::KUBECTL, "operates the chart's pods")),
    required(conda_forge!(conda::COREDNS, "resolves the names of the chart's Services")),
    Need { why: "stores the objects of kube-apiserver", ..ETCD },
];

const fn required(need: Need) -> Need {
    Need { optional: false, ..need }
}

/// An optional need that only a system package provides.
const fn debian(package: &'static str, why: &'static str, find: fn(&Path) -> Option<String>) -> Need {
    Need {
        name: package,
        why,
        advice: "install it with the system's package manager",
        find,
        package: Some(package),
        install: None,
        optional: true,
    }
}

/// The version of nextest, if it is as new as `.config/nextest.toml` requires.
pub(crate) fn nextest() -> Option<String> {
    version("cargo", &["nextest", "show-config", "version"])
}

/// The first line that a program prints.
fn version(program: &str, arguments: &[&str]) -> Option<String> {
    command::output_of(program, arguments)?.lines().next().map(str::to_owned)
}

fn location(program: Option<PathBuf>) -> Option<String> {
    program.map(|path| path.display().to_string())
}

/// Looks where Debian puts it, as the tests do.
fn faketime() -> Option<String> {
    ["x86_64-linux-gnu", "aarch64-linux-gnu"]
        .map(|machine| format!("/usr/lib/{machine}/faketime/libfaketimeMT.so.1"))
        .into_iter()
        .find(|path| Path::new(path).exists())
}

fn rustup_add(component: &str) {
    super::run_with_retries(Command::new("rustup").args(["component", "add", component]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_line_of_a_version_counts() {
        assert_eq!(version("printf", &["g++ 12\nmore"]).as_deref(), Some("g++ 12"));
        assert_eq!(version("printf", &[""]), None);
    }
}
