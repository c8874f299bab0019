//! Tests the manual: runs the ```` ```console ```` blocks of a page from top to bottom in one shell, and compares each
//! command's output with the page. [`pattern`] says what may vary. Blocks marked ```` ```sh ```` do not run.
//!
//! - `$ command` runs in bash, in an empty folder with a link to the checkout's `tools/`, and with the programs on the
//!   `PATH`. `> ` continues a command. The folder and variables last until the end of the page.
//! - A command must succeed, unless its line ends with `# exits with N`. `<name>` is replaced by what an output bound.
//! - All other lines are output, including standard error. A command with no lines after it may print anything.
//! - A page that uses `$DATABASE_URL` gets a PostgreSQL server of its own at that URL, and `psql` on the `PATH`.
//! - The README's Python block runs too. Its last comment, such as `# a, then b`, gives the lines that it prints.
//! - The gateway's default address stands for a reserved one. Background jobs end with the page.
//! - `java` commands are left out if there is no JDK, which only the full tier needs. No other command may depend on them.

mod bft;
#[cfg(test)]
mod links;
mod pattern;
mod shell;

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use quipu_testkit::{PostgresServer, SshAgent};

use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::setup::Purpose;
use crate::{command, programs, setup};
use pattern::Bindings;
use shell::Shell;

/// Optional tools: how a command uses one, a shell line that succeeds if it works, and what to say if it does not.
const TOOLS: [(&str, &str, &str); 6] = [
    ("sqlite3 ", "sqlite3 :memory: \"SELECT '{}' ->> 'a'\"", "no sqlite3 of version 3.38 or later"),
    ("ssh-add ", "command -v ssh-agent", "ssh-agent is not installed"),
    ("curl ", "curl --version", "curl is not installed"),
    ("python3 ", "python3 -c 'import tomllib, blake3, cryptography'", "no Python 3.11 with blake3 and cryptography"),
    ("node tools/", "node --version && test -d tools/clients/typescript/dist", "no Node.js with the TypeScript client"),
    ("xdg-open ", "command -v chromium && test -d tools/tests/explorer/node_modules", "no Chromium with Playwright"),
];

/// One command of a page, with its expected exit code and output.
#[derive(Debug, PartialEq, Eq)]
struct PageCommand {
    /// The line number in the page, starting at 1.
    line: usize,
    command: String,
    exit: i32,
    output: Vec<String>,
}

/// `cargo xtask manual`: tests the `chosen` pages, or all of them.
pub(crate) fn run(root: &Path, chosen: &[String], built: Option<&Path>) -> anyhow::Result<()> {
    if built.is_none() {
        setup::prepare(root, Purpose::Tests, false)?;
    }
    let programs = programs::given_or_built(root, built, programs::Profile::Test)?;
    let all = pages(root)?;
    for page in if chosen.is_empty() { &all } else { chosen } {
        check_on(root, page, &programs, quipu_testkit::is_bft())?.report(quipu_testkit::is_ci()).map(drop)?;
    }
    Ok(())
}

/// The README and the pages under `docs/` that have commands to test.
pub(crate) fn pages(root: &Path) -> anyhow::Result<Vec<String>> {
    let has_commands = |text: String| text.lines().any(|line| line.trim() == "```console");
    let mut files = command::git_files(root)?;
    files.retain(|file| file == "README.md" || file.starts_with("docs/"));
    files.retain(|file| std::fs::read_to_string(root.join(file)).is_ok_and(has_commands));
    Ok(files)
}

/// Tests one page with built programs.
pub(crate) fn check(root: &Path, page: &str, programs: &Path) -> anyhow::Result<Outcome> {
    check_on(root, page, programs, false)
}

/// Like [`check`]. With `is_bft`, each development network of the page has four nodes and the BFT engine.
pub(crate) fn check_on(root: &Path, page: &str, programs: &Path, is_bft: bool) -> anyhow::Result<Outcome> {
    let text = std::fs::read_to_string(root.join(page)).with_context(|| format!("cannot read {page}"))?;
    let text = text.replace("127.0.0.1:7300", &quipu_testkit::reserve_address().to_string());
    let mut steps = parse_commands(page, &text)?;
    if is_bft {
        ensure!(bft::adapt(&mut steps), "{page} creates no development network to run on BFT");
    }
    if quipu_testkit::find_program("javac").is_none() {
        for step in steps.extract_if(.., |step| step.command.starts_with("java ")) {
            println!("{page}:{}: left out, because no JDK is installed", step.line);
        }
    }
    ensure!(!steps.is_empty(), "{page} has no ```console block to test");
    if let Some(reason) = missing_tool(root, &steps) {
        return Ok(Outcome::Skipped(reason));
    }
    let mut database = None;
    if steps.iter().any(|step| step.command.contains("$DATABASE_URL")) {
        let Some(postgres) = setup::downloads::postgresql(&setup::target_directory(root)?) else {
            return Ok(Outcome::Skipped("PostgreSQL is not installed"));
        };
        database = Some(PostgresServer::start_with(&postgres, "")?);
    }
    let needs_agent = steps.iter().any(|step| step.command.contains("ssh-add "));
    let agent = needs_agent.then(SshAgent::start).flatten();
    CleanupGuard::scope("manual", &programs.join("quipu"), |folder| {
        let shell = Shell::new(root, programs, folder, database.as_ref())?;
        if let Some(agent) = &agent {
            shell.run(&format!("export SSH_AUTH_SOCK='{}'", agent.socket().display()))?;
        }
        let result = run_commands(page, &steps, &shell, programs::find_unoptimised(programs).is_some());
        result.and(shell.run("kill $(jobs -p)"))
    })?;
    println!("{page}: {} commands print the expected output", steps.len());
    Ok(Outcome::Passed)
}

/// Tests a page of the tarball that is unpacked as `folder` at the top of `chroot`, which has no Rust and no browser.
pub(crate) fn check_in_chroot(chroot: &Path, folder: &str, page: &str) -> anyhow::Result<()> {
    let mut steps = parse_commands(page, &std::fs::read_to_string(chroot.join(folder).join(page))?)?;
    steps.retain(|step| !step.command.starts_with("xdg-open "));
    let shell = Shell::in_chroot(chroot, folder)?;
    let (_, found) = shell.run("command -v cargo rustc cc")?;
    ensure!(found.is_empty(), "the chroot has a compiler: {found}");
    run_commands(page, &steps, &shell, false)?;
    println!("{page}: {} commands print the expected output without Rust", steps.len());
    Ok(())
}

/// Says which optional tool the commands use that this machine does not have.
fn missing_tool(root: &Path, steps: &[PageCommand]) -> Option<&'static str> {
    let missing = TOOLS.iter().find(|(usage, probe, _)| {
        let works = || {
            let target = setup::target_directory(root);
            let environment = target.map(|target| setup::interpreter_environment(&target)).unwrap_or_default();
            let mut shell = Command::new("sh");
            let output = shell.args(["-c", probe]).current_dir(root).envs(environment).output();
            output.is_ok_and(|output| output.status.success())
        };
        steps.iter().any(|step| step.command.contains(usage)) && !works()
    });
    missing.map(|(_, _, reason)| *reason)
}

fn run_commands(page: &str, steps: &[PageCommand], shell: &Shell, is_unoptimised: bool) -> anyhow::Result<()> {
    let mut bound = Bindings::new();
    for step in steps {
        let command = pattern::substitute(&step.command, &bound);
        println!("$ {command}");
        let started = Instant::now();
        let (exit, output) = shell.run(&command).map_err(|error| anyhow::anyhow!("{page}: {error:#}"))?;
        print!("{output}");
        let output = if is_unoptimised { without_build_warnings(&output) } else { output };
        let actual: Vec<&str> = output.lines().collect();
        let line = step.line;
        let expected_code = step.exit;
        ensure!(exit == expected_code, "{page}:{line}: exits with {exit}, but the page says {expected_code}");
        if !step.output.is_empty() {
            bound = pattern::match_output(&step.output, &actual, &bound).map_err(|matched| {
                let expected = step.output.get(matched).map_or("no more lines", String::as_str);
                let after = line.saturating_add(step.command.lines().count()).saturating_add(matched);
                anyhow::anyhow!("{page}:{after}: the command above does not print: {expected}")
            })?;
        }
        println!("    ({} ms)", started.elapsed().as_millis());
    }
    Ok(())
}

/// Removes what only unoptimised programs print, because the pages show the released ones.
fn without_build_warnings(output: &str) -> String {
    let lines = output.split_inclusive('\n').filter(|line| !line.contains("an unoptimised build"));
    String::from_iter(lines).replace(", UNOPTIMISED BUILD", "")
}

/// The commands of all console blocks, in order.
fn parse_commands(page: &str, text: &str) -> anyhow::Result<Vec<PageCommand>> {
    let mut steps: Vec<PageCommand> = Vec::new();
    let mut inside = false;
    let mut first = 0_usize;
    let mut continues = false;
    for (index, line) in text.lines().enumerate() {
        let number = index.saturating_add(1);
        let fence = line.trim_start().starts_with("```");
        if fence {
            inside = !inside && line.trim() == "```console";
            first = steps.len();
            if page == "README.md" && line == "```python" {
                let script = Vec::from_iter(text.lines().skip(number).take_while(|line| *line != "```")).join("\n");
                let (_, printed) = script.rsplit_once("# ").unwrap_or_default();
                steps.push(PageCommand {
                    line: number,
                    command: format!("PYTHONPATH=tools/clients/python:$PYTHONPATH python3 - <<'END'\n{script}\nEND"),
                    exit: 0,
                    output: printed.split(", then ").map(str::to_owned).collect(),
                });
            }
        } else if inside && let Some(command) = line.strip_prefix("$ ") {
            steps.push(PageCommand { line: number, command: command.to_owned(), exit: 0, output: Vec::new() });
            continues = true;
        } else if inside {
            let Some(step) = steps.get_mut(first..).and_then(<[PageCommand]>::last_mut) else {
                bail!("{page}:{number}: output before the first command of a block");
            };
            match line.strip_prefix("> ").filter(|_| continues) {
                Some(rest) => {
                    step.command.push('\n');
                    step.command.push_str(rest);
                }
                None => {
                    step.output.push(line.to_owned());
                    continues = false;
                }
            }
        }
    }
    for step in &mut steps {
        step.exit = expected_exit(&step.command)?;
    }
    Ok(steps)
}

/// Returns the exit code in the command's `# exits with` comment, or 0.
fn expected_exit(command: &str) -> anyhow::Result<i32> {
    let Some((_, code)) = command.rsplit_once("# exits with ") else {
        return Ok(0);
    };
    code.trim().parse().with_context(|| format!("no exit code in `{command}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const README: &str = "README.md";

    #[test]
    fn console_blocks_are_scenes() {
        let text =
            "# A\n```sh\n$ not this\n```\n```console\n$ one \\\n> two\nout\n\nmore\n$ three  # exits with 3\n```\nx\n";
        let step = |line, command: &str, exit, output: &[&str]| PageCommand {
            line,
            command: command.to_owned(),
            exit,
            output: output.iter().map(|line| (*line).to_owned()).collect(),
        };
        let expected = [step(6, "one \\\ntwo", 0, &["out", "", "more"]), step(11, "three  # exits with 3", 3, &[])];
        assert_eq!(parse_commands(README, text).unwrap(), expected);
        assert!(parse_commands(README, "```console\nout first\n```\n").is_err());
        assert!(parse_commands(README, "```console\n$ x # exits with pleasure\n```\n").is_err());
    }

    /// Tests a README in a temporary checkout.
    fn check_readme(text: &str) -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        std::fs::create_dir_all(root.path().join("tools"))?;
        std::fs::write(root.path().join("tools/data"), "from the repository\n")?;
        std::fs::write(root.path().join(README), text)?;
        check(root.path(), README, root.path()).map(drop)
    }

    #[test]
    fn a_true_tour_passes() {
        check_readme(
            "```console\n$ cat tools/data\nfrom the repository\n$ cd .. ; x=$(basename $OLDPWD); cd $x\n```\n",
        )
        .unwrap();
        check_readme("```console\n$ echo id $$; sh -c 'exit 3'  # exits with 3\nid <id>\n$ test <id> = $$\n```\n")
            .unwrap();
        check_readme("```console\n$ a=1\n$ printf '%s\\n' $a b c >&2\n1\n...\n```\n").unwrap();
    }

    #[test]
    fn a_page_whose_tool_is_missing_is_skipped() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join(README), "```console\n$ xdg-open address\n```\n").unwrap();
        let outcome = check(root.path(), README, root.path()).unwrap();
        assert_eq!(outcome, Outcome::Skipped("no Chromium with Playwright"));
    }

    #[test]
    fn a_false_tour_is_found() {
        for (text, error) in [
            ("```console\n$ echo one\ntwo\n```\n", "README.md:3: the command above does not print: two"),
            ("```console\n$ false\n```\n", "README.md:2: exits with 1, but the page says 0"),
            ("# no commands\n", "README.md has no ```console block to test"),
            ("```console\n$ exit 1\n```\n", "README.md: the shell exited"),
        ] {
            assert_eq!(check_readme(text).unwrap_err().to_string(), error);
        }
    }
}
