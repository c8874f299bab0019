//! Measures a new etcd cluster, with the example `etcd_load`.
//!
//! The members have etcd's default settings, so they sync their log before they acknowledge a put. Only the storage
//! quota is raised.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use quipu_testkit::Process;
use serde_json::Value;

use crate::command;
use crate::setup::{self, Purpose};

/// 8 GiB. A long turn could fill the default of 2 GiB.
const QUOTA_BYTES: &str = "8589934592";

/// The programs of the comparison with etcd.
pub(super) struct Etcd {
    server: PathBuf,
    load_generator: PathBuf,
}

/// A running cluster, which stops when this is dropped.
pub(super) struct Cluster<'a> {
    load_generator: &'a Path,
    members: Vec<Process>,
    client_addresses: Vec<SocketAddr>,
}

impl Etcd {
    /// Installs etcd if it is missing, and builds the load generator.
    pub(super) fn prepare(root: &Path) -> anyhow::Result<Self> {
        println!("\n== etcd and its load generator");
        let environment = setup::prepare(root, Purpose::Etcd, false)?;
        quipu_testkit::find_program("setpriv").context("etcd is started with `setpriv`; install util-linux")?;
        command::run(command::cargo(root, &environment).args(["build", "--release", "--example", "etcd_load"]))?;
        let target = setup::target_directory(root)?;
        Ok(Self {
            server: setup::downloads::etcd(&target).context("etcd is not installed")?,
            load_generator: target.join("release/examples/etcd_load"),
        })
    }

    /// Starts a cluster with its data in `folder`. Clients reach a member at `near`, and the other members at `far`.
    pub(super) fn start(&self, folder: &Path, count: u16, [near, far]: [Ipv4Addr; 2]) -> Cluster<'_> {
        let port = || quipu_testkit::reserve_address().port();
        let members = Vec::from_iter((1..=count).map(|number| (format!("etcd{number}"), port(), port())));
        let cluster = Vec::from_iter(members.iter().map(|(name, _, peer)| format!("{name}=http://{far}:{peer}")));
        let listen = if near == far { near } else { Ipv4Addr::UNSPECIFIED };
        let start = |(name, client, peer): &(String, u16, u16)| {
            let client = format!("http://{near}:{client}");
            // With util-linux's `setpriv`, the member also ends if this process is killed.
            let mut etcd = Command::new("setpriv");
            etcd.args(["--pdeathsig", "KILL"]).arg(&self.server);
            // etcd also reads its options from `ETCD_*` variables.
            etcd.env_clear()
                .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
                .args(["--name", name, "--initial-cluster", &cluster.join(",")])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &format!("http://{listen}:{peer}")])
                .args(["--initial-advertise-peer-urls", &format!("http://{far}:{peer}")])
                .args(["--quota-backend-bytes", QUOTA_BYTES])
                .args(["--logger", "zap", "--log-level", "error"])
                .arg("--data-dir")
                .arg(folder.join(name));
            Process::spawn(etcd, &folder.join(name).with_extension("log"))
        };
        Cluster {
            load_generator: &self.load_generator,
            members: members.iter().map(start).collect(),
            client_addresses: members.iter().map(|(_, client, _)| (near, *client).into()).collect(),
        }
    }
}

impl Cluster<'_> {
    /// Sends puts, and returns the report. With `read_keys`, the load is reads of that many keys instead.
    pub(super) fn load(&self, clients: u32, seconds: u32, read_keys: Option<u32>) -> anyhow::Result<Value> {
        let mut load = Command::new(self.load_generator);
        load.args(["--clients", &clients.to_string(), "--seconds", &seconds.to_string()]);
        load.args(read_keys.map(|keys| format!("--read-keys={keys}")));
        load.args(self.client_addresses.iter().map(SocketAddr::to_string));
        let output = load.output().context("cannot start etcd_load")?;
        if !output.status.success() {
            let last_line = |member: &Process| member.log().lines().last().unwrap_or("an empty log").to_owned();
            bail!(
                "`{}` failed: {}\n{}",
                command::display(&load),
                String::from_utf8_lossy(&output.stderr).trim(),
                Vec::from_iter(self.members.iter().map(last_line)).join("\n")
            );
        }
        serde_json::from_slice(&output.stdout).context("etcd_load printed no JSON")
    }
}
