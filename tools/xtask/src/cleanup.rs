//! A guard that stops the networks of a run and removes its temporary folder, however the run ends.
//!
//! A shell outside our process group waits for the end of a pipe that only this process holds. Ctrl-C, a panic and
//! SIGKILL all close that pipe, and the shell then runs `quipu network down`.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;

/// Waits for the end of its input, stops every network in the folder or directly below it, and removes the folder
/// unless the input was `keep`.
const SCRIPT: &str = r#"
word=$(cat)
for genesis in "$FOLDER"/genesis.toml "$FOLDER"/*/genesis.toml; do
    [ -f "$genesis" ] || continue
    QUIPU_NETWORK=$(dirname "$genesis") "$QUIPU" network down
done
[ "$word" = keep ] || rm -rf "$FOLDER"
"#;

/// A temporary folder, and the shell that cleans it up.
pub(crate) struct CleanupGuard {
    folder: PathBuf,
    shell: Child,
}

impl CleanupGuard {
    /// Creates a temporary folder. `quipu` is the program that will stop the networks in it.
    pub(crate) fn new(name: &str, quipu: &Path) -> anyhow::Result<Self> {
        let prefix = format!("quipu-{name}-");
        let folder = tempfile::Builder::new().prefix(&prefix).tempdir()?.keep();
        let shell = Command::new("sh")
            .args(["-c", SCRIPT])
            .env("FOLDER", &folder)
            .env("QUIPU", quipu)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start `sh`")?;
        Ok(CleanupGuard { folder, shell })
    }

    /// Runs `work` in a new temporary folder, and cleans up whether or not it succeeds.
    pub(crate) fn scope<T>(
        name: &str,
        quipu: &Path,
        work: impl FnOnce(&Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let guard = Self::new(name, quipu)?;
        let result = work(guard.folder());
        let cleaned = guard.finish(false);
        result.and_then(|value| cleaned.map(|()| value))
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Stops the networks, and removes the folder unless `keep` is set.
    pub(crate) fn finish(mut self, keep: bool) -> anyhow::Result<()> {
        if let Some(mut pipe) = self.shell.stdin.take()
            && keep
        {
            pipe.write_all(b"keep")?;
        }
        self.shell.wait()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file in which the fake `quipu` records its arguments.
    fn call_log(guard: &CleanupGuard) -> PathBuf {
        guard.folder().join("asked")
    }

    #[test]
    fn networks_are_stopped_and_the_folder_goes() {
        let script = tempfile::tempdir().unwrap();
        let quipu = script.path().join("quipu");
        crate::setup::write_script(&quipu, "#!/bin/sh\necho \"$*\" >>\"$QUIPU_NETWORK/../asked\"\n").unwrap();
        for keep in [true, false] {
            let guard = CleanupGuard::new("test", &quipu).unwrap();
            let folder = guard.folder().to_owned();
            let asked = call_log(&guard);
            std::fs::create_dir(folder.join("net")).unwrap();
            std::fs::write(folder.join("net/genesis.toml"), "").unwrap();
            guard.finish(keep).unwrap();
            assert_eq!(folder.exists(), keep);
            if keep {
                assert_eq!(std::fs::read_to_string(asked).unwrap(), "network down\n");
                std::fs::remove_dir_all(folder).unwrap();
            }
        }
    }
}
