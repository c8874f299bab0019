//! Clients whose node answers, but cannot make progress.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_crypto::id::{Height, Slot};
use quipu_testkit::{Process, wait_until};

use crate::load::connect;
use crate::run::web::{compile_client, node_js_is_there, python_is_there};
use crate::run::{command, number, said, text, words};
use crate::site::Site;

#[test]
fn a_write_that_was_refused_until_the_deadline_ends_with_the_cause() {
    let mut site = Site::of(&["a"]);
    let disk = rustix::fs::statvfs(site.dir()).unwrap();
    if disk.f_bavail * disk.f_frsize >= 1 << 40 {
        return quipu_testkit::skip("the disk has more free space than a node can demand");
    }
    site.configure("a", |config| {
        let mut config: toml::Table = config.parse().unwrap();
        config.extend("disk.min_free_mib = 1048576".parse::<toml::Table>().unwrap());
        config.to_string()
    });
    site.start_all();
    // While the node starts, or if the machine stalls, the deadline can interrupt an attempt.
    wait_until("the command names the full disk and the transaction", || {
        let output = site.run("tx put key value --timeout 1s");
        output.code != Some(0) && output.error().0 == "disk_full" && output.err.contains("quipu tx show")
    });
}

struct Watch {
    process: Process,
    /// The file with its standard output and standard error.
    output: PathBuf,
}

impl Watch {
    fn log(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }
}

fn spawn(mut command: Command, output: PathBuf) -> Watch {
    let file = fs::File::create(&output).unwrap();
    let process = Process::adopt(command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap());
    Watch { process, output }
}

#[test]
fn a_watch_fails_if_the_chain_is_restored() {
    let network = crate::run::network::Network::up(1);
    let shell = |line: &str| said(Command::new("sh").args(["-ec", line]).current_dir(network.dir())).expect(0);
    network.ok("network stop node1");
    shell("cp -a node1 earlier");
    network.ok("network start node1");
    for _ in 0..8 {
        network.ok("tx put key lost");
    }
    let watch = spawn(network.command(&words("watch --from 1 --timeout 10min")), network.path("watch.log"));
    let last = text(&network.ok("tx put key last")["id"]);
    wait_until("the watch shows the last write", || watch.log().contains(&last));

    network.ok("network stop node1");
    shell("rm -r node1; mv earlier node1");
    network.ok("network start node1");
    wait_until("the watch reports the restore", || watch.log().contains("unknown_cursor"));
}

mod full_tier {
    use super::*;

    const PYTHON: &str = "import quipu, sys
for kind, data in quipu.Client(*sys.argv[1:]).watch(since=1):
    if kind == 'block':
        print(data['height'], flush=True)";
    const JAVASCRIPT: &str = "import { Client } from 'quipu-client';
for await (const { kind, data } of new Client(process.argv.slice(1)).watch({ from: '1' }))
  if (kind === 'block') console.log(data.height);";
    const TIMEOUT: Duration = Duration::from_secs(15);

    /// Starts a watch in each client. Each prints one line for each block, which begins with the height.
    fn start_watches(site: &Site, names: [&str; 3]) -> Vec<Watch> {
        let urls = names.map(|name| {
            let config = fs::read_to_string(site.path(name).join("node.toml")).unwrap();
            let config: toml::Table = config.parse().unwrap();
            format!("http://{}", config["http"]["listen"].as_str().unwrap())
        });
        let script = |folder: &str, program: &str, arguments: [&str; 3]| {
            let mut script = quipu_testkit::tool(program);
            script.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
            script.args(arguments).args(&urls);
            spawn(script, site.path(&format!("{program}.log")))
        };
        let watch = command(site.dir(), &words("--network . watch --from 1"));
        let mut watches = vec![spawn(watch, site.path("watch.log"))];
        if python_is_there() {
            watches.push(script("clients/python", "python3", ["-B", "-c", PYTHON]));
        }
        if node_js_is_there("clients/typescript") {
            compile_client();
            watches.push(script("clients/typescript", "node", ["--input-type=module", "-e", JAVASCRIPT]));
        }
        watches
    }

    /// Writes a key, and expects each watch to show every block up to that one exactly once.
    fn write_and_check(site: &Site, watches: &[Watch]) -> Height {
        let height = number(&site.ok("tx put key value --timeout 60s")["height"]);
        for watch in watches {
            let height_of = |line: &str| line.split_whitespace().next()?.parse::<u64>().ok();
            let shown = || Vec::from_iter(watch.log().lines().filter_map(height_of));
            watch.process.wait_until("the watch shows the write", || shown().contains(&height));
            assert!(shown().starts_with(&Vec::from_iter(1..=height)), "{}", watch.log());
        }
        Height(height)
    }

    #[test]
    #[ignore = "full tier: waits for several long polls"]
    fn every_watch_leaves_a_node_that_is_cut_off_from_the_majority() {
        let names = ["a", "b", "c"];
        let mut site = Site::of(&names);
        site.start_all();
        site.put("ready");
        let watches = start_watches(&site, names);
        write_and_check(&site, &watches);

        for name in ["b", "c"] {
            // The unknown key makes the node log the reload.
            let denied = [site.key("a"), "ab".repeat(32)];
            site.configure(name, |config| format!("deny = {denied:?}\n{config}"));
            site.reload(name, "no node has this key");
        }
        write_and_check(&site, &watches);
        let written = write_and_check(&site, &watches);
        let once = site.run(&format!("watch --from {written} --once --limit 1"));
        assert_eq!(number(&once.expect(0).json()["height"]), written.0);

        let runtime = quipu_client::transport::runtime().unwrap();
        let _context = runtime.enter();
        let (client, _) = connect(&site.path("genesis.toml"), &site.path("client.key"));
        let has_write = |response| matches!(response, Ok(ResponseBody::Block { height, .. }) if height >= written);
        let last_on_a = client.call_node(Slot(1), RequestBody::Block { height: None }, TIMEOUT);
        assert!(!has_write(Ok(runtime.block_on(last_on_a).unwrap())));
        let after = written.previous().unwrap();
        wait_until("the Rust client's poll sees the write", || {
            has_write(runtime.block_on(client.call(RequestBody::Await { after }, TIMEOUT)))
        });

        site.kill("b");
        wait_until("the command warns", || watches[0].log().contains("no node confirms"));
        site.start("b");
        write_and_check(&site, &watches);
    }
}
