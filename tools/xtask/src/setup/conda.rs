//! The programs from conda-forge that the full tier and `cargo xtask dist` use.
//!
//! Each is installed into a folder of its name in cargo's target folder, unless it is already on the `PATH`.

use std::path::{Path, PathBuf};

pub(super) struct Tool {
    pub(super) program: &'static str,
    package: &'static str,
}

pub(super) const ACTIONLINT: Tool = Tool::new("actionlint", "actionlint=1.7.12");
pub(super) const COREDNS: Tool = Tool::new("coredns", "coredns=1.8.4");
pub(super) const DOCKER_COMPOSE: Tool = Tool::new("docker-compose", "docker-compose=2.40.1");
pub(super) const GO: Tool = Tool::new("go", "go-nocgo=1.26.3");
pub(super) const HELM: Tool = Tool::new("helm", "kubernetes-helm=4.2.0");
pub(super) const KUBE_APISERVER: Tool = Tool::new("kube-apiserver", "kubernetes-server=1.34.3");
pub(super) const KUBECTL: Tool = Tool::new("kubectl", "kubernetes-client=1.34.3");
pub(super) const MINIO: Tool = Tool::new("minio", "minio-server=2025.01.20.14.49.07");
pub(super) const SHELLCHECK: Tool = Tool::new("shellcheck", "shellcheck=0.11.0");

impl Tool {
    const fn new(program: &'static str, package: &'static str) -> Self {
        Self { program, package }
    }

    pub(super) fn find(&self, target: &Path) -> Option<PathBuf> {
        self.installed(target).or_else(|| quipu_testkit::find_program(self.program))
    }

    pub(super) fn install(&self, target: &Path) {
        super::downloads::from_conda_forge(self.package, &target.join(self.program));
    }

    fn installed(&self, target: &Path) -> Option<PathBuf> {
        Some(target.join(self.program).join("bin").join(self.program)).filter(|program| program.is_file())
    }
}

/// The programs that are installed in the target folder.
pub(super) fn installed(target: &Path) -> impl Iterator<Item = PathBuf> {
    [ACTIONLINT, COREDNS, DOCKER_COMPOSE, GO, HELM, KUBE_APISERVER, KUBECTL, MINIO, SHELLCHECK]
        .into_iter()
        .filter_map(|tool| tool.installed(target))
}
