//! Installs each client into an empty project outside the checkout, runs the example `assets`, and type-checks the rest.
//!
//! The quick tier uses no registry: the build backend and the dependencies are those that `cargo xtask setup`
//! installed. The full tier also installs from a git URL into a virtual environment, which downloads them.

#[path = "../../../node/client/examples/assets.rs"]
#[allow(dead_code, reason = "the test calls `run`, not `main`")]
pub(crate) mod assets;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::run::network::Network;
use crate::run::web::{node_js_is_there, python_build_tools_are_there};
use crate::run::{said, text};

pub(crate) const PYTHON: &str = "tools/clients/python";
pub(crate) const TYPESCRIPT: &str = "tools/clients/typescript";
pub(crate) const POLICY_EXAMPLES: [&str; 3] = ["payments", "registry", "notary"];

/// The absolute path of a file in the checkout.
pub(crate) fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(path)
}

/// A temporary folder that has only `net`, a link to the folder of a running network.
pub(crate) struct Project {
    dir: TempDir,
    url: String,
    network: String,
}

impl Project {
    pub(crate) fn new(network: &Network) -> Self {
        let dir = tempfile::tempdir().unwrap();
        symlink(network.dir(), dir.path().join("net")).unwrap();
        let status = network.ok("network status");
        let status = status.pointer("/shards/0").unwrap_or(&status);
        Self { dir, url: text(&status["nodes"][0]["http"]), network: text(&status["network"]) }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn copy(&self, file: &str) {
        fs::copy(source(file), self.path(file.rsplit('/').next().unwrap())).unwrap();
    }

    /// Runs a shell line that must succeed, and returns its output. It finds `quipu` on the `PATH`, and Python also
    /// finds packages in the folder `site`.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let inherited = std::env::var_os("PYTHONPATH").unwrap_or_default();
        let inherited = std::env::split_paths(&inherited).filter(|path| !path.as_os_str().is_empty());
        let python_path = std::env::join_paths([self.path("site")].into_iter().chain(inherited)).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).current_dir(&self.dir);
        shell.env("CHECKOUT", source("")).env("PYTHONPATH", python_path);
        shell.env("URL", &self.url).env("NETWORK", &self.network);
        let programs = Path::new(quipu_testkit::cli_program()).with_file_name("");
        let path = quipu_testkit::search_path();
        let path = std::env::join_paths([programs].into_iter().chain(std::env::split_paths(&path))).unwrap();
        shell.env("PATH", path).env("XDG_CACHE_HOME", self.path("cache"));
        shell.env_remove("QUIPU_KEY").env_remove("QUIPU_OUTPUT");
        println!("$ {line}");
        said(shell.env("PIP_DISABLE_PIP_VERSION_CHECK", "1")).expect(0).out
    }

    #[track_caller]
    fn run_application(&self, program: &str, asset: &str) {
        expect_story(&self.run(&format!("{program} $URL $NETWORK {asset}")), asset);
    }
}

/// Checks the output that the application has in every language.
#[track_caller]
fn expect_story(output: &str, asset: &str) {
    let without_time = |line| match str::split_once(line, " at ") {
        Some((start, time)) => {
            let age = jiff::Timestamp::now().duration_since(time.parse().unwrap());
            assert_eq!(age.as_hours(), 0, "{line}");
            start
        }
        None => line,
    };
    let expected = [
        "sold to bob",
        "not sold to carol: operation 0 failed",
        "owner alice, written by client",
        "owner bob, written by client",
        &format!("proven: bob owns {asset}"),
    ];
    assert_eq!(output.lines().map(without_time).collect::<Vec<_>>(), expected);
}

/// A project with the test's programs, and a module `verify` of its own that the client must not import.
fn python_project(network: &Network) -> Project {
    let project = Project::new(network);
    project.copy(&format!("{PYTHON}/assets.py"));
    project.copy("tools/tests/packages/installed.py");
    fs::write(project.path("verify.py"), "raise SystemExit('the wrong verify.py')").unwrap();
    project
}

/// Installs the last commit as the manual says. Git writes symbolic links as plain files here, as it does on Windows.
fn install_from_git(project: &Project) {
    // pip makes a partial clone. From a shallow repository, git then starts fetches without end.
    if project.run("git -C \"$CHECKOUT\" rev-parse --is-shallow-repository").trim() == "true" {
        return quipu_testkit::skip("pip cannot install from a shallow clone; run `git fetch --unshallow`");
    }
    let no_links = "GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=core.symlinks GIT_CONFIG_VALUE_0=false";
    let url = format!("git+file://$CHECKOUT#subdirectory={PYTHON}");
    project.run("python3 -m venv --without-pip venv");
    project.run(&format!("{no_links} PYTHONPATH= python3 -m pip --python venv/bin/python install \"{url}\""));
    project.run_application("PYTHONPATH= venv/bin/python assets.py", "git");
    project.run("PYTHONPATH= venv/bin/python installed.py $URL");
}

/// Runs Jest without a configuration, in a CommonJS folder of a project that has the TypeScript client.
fn run_jest(project: &Project) {
    let jest = source("tools/tests/jest/node_modules/jest/bin/jest.js");
    if !jest.exists() {
        return quipu_testkit::skip("no npm packages in tools/tests/jest");
    }
    project.copy("tools/tests/jest/client.test.js");
    project.run("mkdir jest; mv client.test.js jest; echo {} > jest/package.json");
    project.run(&format!("cd jest; node '{}' --cacheDirectory cache", jest.display()));
}

#[test]
fn the_rust_example_runs() {
    let network = Network::up(1);
    let mut output = Vec::new();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(assets::run(network.dir(), "rust", &mut output)).unwrap();
    expect_story(&String::from_utf8(output).unwrap(), "rust");
}

#[test]
fn the_manual_shows_the_examples_as_they_are_and_the_packages_have_the_licence() {
    let read = |path: &str| fs::read_to_string(source(path)).unwrap();
    let page = read("docs/applications.md");
    let examples = ["assets"].into_iter().chain(POLICY_EXAMPLES);
    let examples: Vec<_> = examples.map(|name| read(&format!("{PYTHON}/{name}.py"))).collect();
    let blocks: Vec<_> = page.split("```python\n").skip(1).collect();
    assert_eq!(blocks.len(), examples.len());
    for block in blocks {
        let code = block.split("```").next().unwrap();
        let is_quoted = examples.iter().any(|example| example.contains(code));
        assert!(is_quoted, "no example has this part of docs/applications.md:\n{code}");
    }
    for package in [PYTHON, TYPESCRIPT] {
        assert!(read(&format!("{package}/LICENSE")) == read("LICENSE"), "{package}");
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: needs Jest"]
    fn the_typescript_client_packs_and_installs_with_its_types() {
        if !node_js_is_there("clients/typescript") {
            return;
        }
        let network = Network::up(1);
        let modules = source(TYPESCRIPT).join("node_modules");

        // Packing compiles. It works on a copy without `dist`, which other tests use meanwhile.
        let packed = Project::new(&network);
        packed.run(&format!("tar -cC \"$CHECKOUT/{TYPESCRIPT}\" --exclude ./dist --exclude ./node_modules . | tar -x"));
        symlink(&modules, packed.path("node_modules")).unwrap();
        let tarball = packed.path(packed.run("npm pack --silent --offline").trim());

        // An override replaces a dependency only if the package declares it.
        let local = |name: &str| format!("file:{}", modules.join(name).display());
        let manifest = json!({
            "type": "module",
            "dependencies": {"quipu-client": format!("file:{}", tarball.display())},
            "overrides": {
                "@noble/curves": local("@noble/curves"),
                "@noble/hashes": local("@noble/hashes"),
                "smol-toml": local("smol-toml"),
            },
        });
        let project = Project::new(&network);
        fs::write(project.path("package.json"), manifest.to_string()).unwrap();
        project.run("npm install --offline --ignore-scripts --no-audit --no-fund --cache cache");

        let installed = fs::read(project.path("node_modules/quipu-client/package.json")).unwrap();
        let installed: Value = serde_json::from_slice(&installed).unwrap();
        assert_eq!(installed["private"], Value::Null);
        let files = project.run("cd node_modules/quipu-client; LC_ALL=C ls . dist | grep -v '\\.c\\?js$\\|\\.d\\.ts$'");
        assert_eq!(files, ".:\nLICENSE\nREADME.md\ndist\npackage.json\n\ndist:\n");

        project.copy(&format!("{TYPESCRIPT}/example/assets.ts"));
        project.copy(&format!("{TYPESCRIPT}/example/listener.ts"));
        project.copy("tools/tests/packages/installed.ts");
        for example in POLICY_EXAMPLES {
            project.copy(&format!("{TYPESCRIPT}/example/{example}.ts"));
        }
        project.run(&format!(
            "modules=\"$CHECKOUT/{TYPESCRIPT}/node_modules\"; \"$modules/.bin/tsc\" --strict --module nodenext \
         --target es2022 --types node --typeRoots \"$modules/@types\" *.ts"
        ));
        project.run_application("node assets.js", "packed");
        project.run("node listener.js");

        // Node.js has one copy of each class. A loader that cannot `require` an ES module gets the CommonJS bundle.
        let compare = "import('quipu-client').then((it) => console.log(it.Client === require('quipu-client').Client))";
        let node = "node --input-type=commonjs";
        assert_eq!(project.run(&format!("{node} -e \"{compare}\"")), "true\n");
        assert_eq!(project.run(&format!("{node} --no-experimental-require-module -e \"{compare}\"")), "false\n");
        if quipu_testkit::by_tier(false, true) {
            run_jest(&project);
        }
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn the_python_client_installs_with_its_types_and_works_as_two_copied_files() {
        if !python_build_tools_are_there() {
            return;
        }
        let network = Network::up(1);
        let install = "python3 -m pip install --no-index --no-deps --no-build-isolation --no-compile --target site";
        let project = python_project(&network);
        project.run(&format!("{install} \"$CHECKOUT/{PYTHON}\""));
        project.run_application("python3 assets.py", "folder");
        project.run("python3 installed.py $URL");

        let copied = python_project(&network);
        copied.copy(&format!("{PYTHON}/quipu.py"));
        copied.copy(&format!("{PYTHON}/verify.py"));
        copied.run_application("python3 assets.py", "copied");
        copied.run("python3 -c 'import quipu, verify; assert quipu.Wrong is verify.Wrong'");

        if quipu_testkit::by_tier(false, true) {
            for example in POLICY_EXAMPLES {
                project.copy(&format!("{PYTHON}/{example}.py"));
            }
            project.run("python3 -m mypy --strict assets.py installed.py payments.py registry.py notary.py");
            project.copy("tools/tests/packages/stubtest-allowlist.txt");
            // stubtest formats every constant, and the verifier has numbers with thousands of digits.
            project.run("python3 -X int_max_str_digits=0 -m mypy.stubtest quipu --allowlist stubtest-allowlist.txt");

            let sdist = python_project(&network);
            let build = "python3 -B -m hatchling build --target sdist --directory";
            sdist.run(&format!("out=$PWD; cd \"$CHECKOUT/{PYTHON}\"; {build} \"$out\""));
            sdist.run(&format!("{install} quipu_client-*.tar.gz"));
            sdist.run_application("python3 assets.py", "sdist");
            sdist.run("python3 installed.py $URL");
            install_from_git(&python_project(&network));
        }
    }
}
