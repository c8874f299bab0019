//! `cargo xtask install`: builds both programs as released, and copies them to a folder of the `PATH`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tempfile::NamedTempFile;

use crate::programs::{self, PROGRAMS};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Install into DIR/bin. The default is `CARGO_INSTALL_ROOT`, else `CARGO_HOME`, else `~/.cargo`.
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    let variables = ["CARGO_INSTALL_ROOT", "CARGO_HOME"].into_iter().filter_map(std::env::var_os);
    let variable = variables.map(PathBuf::from).find(|path| !path.as_os_str().is_empty());
    let prefix = options.root.clone().or(variable).or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let folder = std::path::absolute(prefix.context("there is no home folder; pass --root")?.join("bin"))?;
    // This fails before the long build.
    fs::create_dir_all(&folder)
        .and_then(|()| tempfile::tempfile_in(&folder))
        .with_context(|| format!("cannot write to {}; choose another folder with --root", folder.display()))?;

    replace(&programs::optimised(root, options.programs.as_deref())?, &folder)?;
    println!("\nInstalled quipu and quipu-node in {}.", folder.display());
    let is_found = |name: &&str| {
        let found = quipu_testkit::find_program(name).and_then(|path| path.canonicalize().ok());
        found == folder.join(name).canonicalize().ok()
    };
    if !PROGRAMS.iter().all(is_found) {
        println!("Your PATH does not lead to them. Run: export PATH=\"{}:$PATH\"", folder.display());
    }
    Ok(())
}

/// Copies both programs before it renames either. A failed copy thus changes nothing, and running nodes keep their file.
pub(crate) fn replace(programs: &Path, folder: &Path) -> anyhow::Result<()> {
    let mut copies = Vec::new();
    for name in PROGRAMS {
        let source = programs.join(name);
        let copy = NamedTempFile::new_in(folder)?;
        fs::copy(&source, &copy)
            .with_context(|| format!("cannot copy {} to {}", source.display(), folder.display()))?;
        copy.as_file().set_permissions(Permissions::from_mode(0o755))?;
        copy.as_file().sync_all()?;
        copies.push((copy.into_temp_path(), folder.join(name)));
    }
    for (copy, path) in copies {
        copy.persist(&path).with_context(|| format!("cannot replace {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_programs_are_replaced_or_neither_and_open_files_stay_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let install = |names: &[&str], text: &str| {
            let built = tempfile::tempdir().unwrap();
            for name in names {
                fs::write(built.path().join(name), text).unwrap();
            }
            run(folder.path(), &Options { root: Some(path("")), programs: Some(built.path().into()) })
        };
        install(&PROGRAMS, "old").unwrap();
        let running = fs::File::open(path("bin/quipu-node")).unwrap();
        install(&PROGRAMS, "new").unwrap();
        install(&PROGRAMS[..1], "half").unwrap_err();
        assert_eq!(std::io::read_to_string(running).unwrap(), "old");
        let files = fs::read_dir(path("bin")).unwrap().map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
        assert_eq!(Vec::from_iter(files), ["new", "new"]);
        assert_eq!(fs::metadata(path("bin/quipu")).unwrap().permissions().mode() & 0o777, 0o755);
    }
}
