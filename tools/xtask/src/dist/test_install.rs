//! Tests a release by installing and using each of its files.

use std::path::Path;

use anyhow::ensure;

use super::{Release, TYPESCRIPT, tarball_folder};
use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::setup::Purpose;
use crate::{command, manual_test, package, setup};

pub(super) fn check(release: &Release<'_>) -> anyhow::Result<Outcome> {
    let Release { root, folder, names, .. } = release;
    let target = setup::target_directory(root)?;
    check_packages(release, &target)?;

    if setup::prepare(root, Purpose::Sbom, false).is_err() {
        return Ok(Outcome::Skipped("the CycloneDX library is not installed"));
    }
    let mut validate = release.tool("python3 tools/xtask/src/dist/validate_sbom.py", root);
    validate.env("PYTHONPATH", setup::downloads::cyclonedx_folder(&target));
    command::run(validate.arg(folder.join(&names.sbom)))?;

    let can_mount = command::output_of("unshare", ["--pid", "--fork", "--mount-proc", "echo", "yes"]).is_some();
    if !setup::can_use_apt() || !can_mount {
        return Ok(Outcome::Skipped("the chroot needs Debian, root and permission to mount /proc"));
    }
    let chroot = package::create_chroot()?;
    command::run(release.tool("tar --extract --file", chroot.path()).arg(folder.join(&names.tarball)))?;
    // The tutorial runs first, while the tarball's programs are the only ones in the chroot.
    manual_test::check_in_chroot(chroot.path(), &tarball_folder(), "docs/tutorial.md")?;
    package::test_install(root, &folder.join(&names.debian), chroot.path())?;
    Ok(Outcome::Passed)
}

/// The checks that need no root: checksums, contents, the chart, and both clients against a node.
fn check_packages(release: &Release<'_>, target: &Path) -> anyhow::Result<()> {
    let Release { root, scratch, .. } = *release;
    CleanupGuard::scope("dist", &scratch.join(tarball_folder()).join("bin/quipu"), |folder| {
        let local_paths = [root, target, scratch].map(Path::to_string_lossy).join("\n");
        let mut script = release.tool("bash", folder);
        script
            .arg(root.join("tools/xtask/src/dist/test_install.sh"))
            .args(release.names.all().map(|name| release.folder.join(name)))
            .env("CHECKOUT", root)
            .env("LOCAL_PATHS", local_paths)
            .env("COMPILED_EXAMPLE", scratch.join(TYPESCRIPT).join("dist/example/hello.js"));
        ensure!(command::succeeds(&mut script)?, "the test of the release's files failed; see above");
        Ok(())
    })
}
