//! Installs `unity.sh`, the compiler wrapper that shortens the build of RocksDB.
//!
//! The wrapper is put on the `PATH` as `c++`, as ccache does it. Cargo does not track `PATH`, so a plain `cargo build`
//! reuses what was built this way. Naming the wrapper in `CXX` would recompile RocksDB at every switch. To build
//! without the wrapper, set `CXX=g++`.

use std::path::{Path, PathBuf};

const SCRIPT: &str = include_str!("unity.sh");

/// Writes the wrapper into the target folder, and returns the folder to put first on the `PATH`.
pub(super) fn install(target: &Path) -> anyhow::Result<PathBuf> {
    let folder = target.join("unity");
    super::write_script(&folder.join("c++"), SCRIPT)?;
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// ccache runs the first `c++` on the `PATH` other than itself, which must not be the wrapper.
    #[test]
    fn the_next_compiler_does_not_see_the_wrapper() {
        let dir = tempfile::tempdir().unwrap();
        let folder = install(dir.path()).unwrap();
        let next = dir.path().to_owned();
        std::os::unix::fs::symlink("/usr/bin/printenv", next.join("c++")).unwrap();
        let (_, path) = super::super::path_with(&[folder.clone(), next.clone()]);
        let output = Command::new("sh").args(["-c", "c++ PATH"]).env("PATH", path).output().unwrap();
        let seen = String::from_utf8(output.stdout).unwrap();
        assert_eq!(seen.split(':').next().map(Path::new), Some(next.as_path()));
    }

    #[test]
    fn every_used_file_is_compiled_exactly_once_and_others_pass_through() {
        let dir = tempfile::Builder::new().prefix("with space").tempdir().unwrap();
        let folder = install(dir.path()).unwrap();
        // Twice, as when the user has exported it too: the wrapper must not call itself endlessly.
        let (_, path) = super::super::path_with(&[folder.clone(), folder]);
        let run = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-ec", script]).env("PATH", &path).current_dir(dir.path());
            assert!(shell.status().unwrap().success(), "{script}");
        };
        run("mkdir -p rocksdb/db/db_impl; main='int main() { return 0'
             echo 'typedef int Shared;' >rocksdb/db/db_impl/db_impl.h
             for n in $(seq 23); do
                 echo \"Shared f$n() { return $n; }\" >rocksdb/$n.cc; echo $n.cc >>rocksdb_lib_sources.txt
                 echo \"int f$n();\" >>main.cc; main=\"$main + f$n()\"
             done
             echo utilities/backup/missing.cc >>rocksdb_lib_sources.txt
             echo \"$main - 276; }\" >>main.cc
             for n in $(seq 23); do c++ -I rocksdb -o \"$PWD/$n.o\" -c rocksdb/$n.cc; done
             c++ -o main.o -c main.cc; c++ -o main *.o; ./main");
        run("nm 1.o | grep -q f20; nm 21.o | grep -q f23; test -z \"$(nm 2.o 2>/dev/null)\"");
    }
}
