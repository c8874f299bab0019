//! Tests of the library's name, and of the checks that cargo makes of it through `.cargo/local.toml`.

use std::process::Command;

use super::*;

/// A workspace whose only crate has the real `ledger/build.rs`, and a library that is an empty file.
struct Checkout {
    dir: tempfile::TempDir,
}

impl Checkout {
    fn new() -> Self {
        let checkout = Self { dir: tempfile::Builder::new().prefix("it's here").tempdir().unwrap() };
        let real = crate::workspace_root().unwrap();
        let files = ["Cargo.lock", "ledger/build.rs", ".cargo/rocksdb_check.h"];
        for file in files.into_iter().chain(SETTINGS.map(|(file, _)| file)) {
            checkout.write(file, &fs::read_to_string(real.join(file)).unwrap());
        }
        let manifest =
            "package = { name = 'a', edition = '2024' }\nlib.path = 'a.rs'\nfeatures.store = []\n[workspace]";
        checkout.write("ledger/Cargo.toml", manifest);
        checkout.write("ledger/a.rs", "");
        checkout
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.dir.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn edit(&self, file: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.dir.path().join(file)).unwrap();
        assert!(text.contains(from), "{file} lacks {from}");
        self.write(file, &text.replace(from, to));
    }

    fn library(&self, toolchain: &str) -> Library {
        Library::new(self.dir.path(), &self.dir.path().join("cache"), toolchain).unwrap()
    }

    /// Does what `cargo xtask setup` does, except for compiling. Returns the library's file and the variables.
    fn set_up(&self) -> (PathBuf, Environment) {
        let library = self.library("gcc");
        fs::create_dir_all(&library.folder).unwrap();
        library.describe().unwrap();
        fs::write(library.folder.join(LIBRARY), "").unwrap();
        let mut variables = Environment::new();
        library.link(self.dir.path(), &mut variables);
        local_config::write(self.dir.path(), &variables).unwrap();
        (library.folder.join(LIBRARY), variables)
    }

    /// Runs `cargo check`, and returns its errors if it fails.
    fn check(&self, variables: &[(&str, &str)]) -> Result<(), String> {
        let mut cargo = quipu_testkit::cargo(&self.dir.path().join("ledger"));
        cargo.args(["check", "--features", "store", "--target-dir", "target"]);
        for name in ["ROCKSDB_LIB_DIR", "QUIPU_ROCKSDB_LIB_DIR", COMPILE.0, "CARGO_BUILD_BUILD_DIR"] {
            cargo.env_remove(name);
        }
        let output = cargo.envs(variables.iter().copied()).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    }

    #[track_caller]
    fn assert_refuses(&self, problem: &str) {
        assert!(self.library("gcc").report(self.dir.path()).is_err(), "`setup --check` accepts it");
        let errors = self.check(&[]).unwrap_err();
        assert!(errors.contains(problem) && errors.contains("run `cargo xtask setup`"), "{errors}");
    }
}

#[test]
fn cargo_refuses_a_missing_or_outdated_library_until_it_is_set_up_again() {
    let checkout = Checkout::new();
    assert_eq!(checkout.check(&[]), Ok(()));
    let (library, _) = checkout.set_up();
    assert_eq!(checkout.check(&[]), Ok(()));

    fs::remove_file(&library).unwrap();
    checkout.assert_refuses("is missing");
    assert_eq!(checkout.check(&[COMPILE]), Ok(()));
    assert_eq!(checkout.check(&[("ROCKSDB_LIB_DIR", "/the/users/own")]), Ok(()));

    let version = locked_version(checkout.dir.path(), CRATE).unwrap();
    for (file, from, to) in [
        ("Cargo.lock", version.as_str(), "9.0.0+99.0.0"),
        ("Cargo.toml", "\"lz4\", ", ""),
        ("Cargo.toml", "librocksdb-sys.opt-level = 2", "librocksdb-sys.opt-level = 3"),
        // `set_up` records the CPU features of this test's own build, so the new processor must have them too.
        (".cargo/config.toml", "-Ctarget-cpu=x86-64-v2", "-Ctarget-cpu=nehalem"),
        ("tools/xtask/src/setup/unity.sh", "|backup|", "|"),
    ] {
        let (before, _) = checkout.set_up();
        checkout.library("gcc").report(checkout.dir.path()).unwrap();
        assert_eq!(checkout.check(&[]), Ok(()));
        checkout.edit(file, from, to);
        checkout.assert_refuses(&format!("is outdated, because {file}"));
        assert_ne!(checkout.set_up().0, before, "{to}");
    }
}

#[test]
fn cargo_refuses_a_library_for_another_platform_or_a_newer_processor() {
    let checkout = Checkout::new();
    let (library, _) = checkout.set_up();
    let platform = TARGET.1.split(',').next().unwrap();
    let check_needing = |needs: &str| {
        fs::write(library.with_file_name(TARGET.0), needs).unwrap();
        checkout.check(&[])
    };
    assert_eq!(check_needing(platform), Ok(()));
    assert!(check_needing(&format!("{platform},amx-tile")).unwrap_err().contains("needs `amx-tile`"));
    assert!(check_needing("sparc64-unknown-linux-gnu").unwrap_err().contains("ROCKSDB_COMPILE=1"));
}

#[test]
fn the_header_for_bindgen_refuses_a_missing_library() {
    let checkout = Checkout::new();
    let (library, variables) = checkout.set_up();
    // bindgen splits the arguments as a shell does.
    let line = format!("cc -E {} -x c /dev/null", variables[libclang::EXTRA_ARGUMENTS]);
    let preprocess = || Command::new("sh").args(["-c", &line]).output().unwrap();
    assert!(preprocess().status.success());
    fs::remove_file(library).unwrap();
    assert!(String::from_utf8_lossy(&preprocess().stderr).contains("Run `cargo xtask setup`"));
}

#[test]
fn a_checkout_that_has_moved_is_told_to_repeat_the_set_up() {
    let checkout = Checkout::new();
    let (_, variables) = checkout.set_up();
    let moved = Checkout::new();
    local_config::write(moved.dir.path(), &variables).unwrap();
    assert!(checkout.library("gcc").report(moved.dir.path()).unwrap_err().to_string().contains("has moved"));
}

#[test]
fn checkouts_share_a_library_unless_their_compilers_differ() {
    let name = |checkout: &Checkout, toolchain| checkout.library(toolchain).folder.file_name().unwrap().to_owned();
    let first = Checkout::new();
    let second = Checkout::new();
    second.edit("Cargo.toml", "# as in RocksDB", "# another comment");
    assert_eq!(name(&first, "gcc 12"), name(&second, "gcc 12"));
    assert_ne!(name(&first, "gcc 12"), name(&first, "gcc 13"));
}
