//! Hosts in network namespaces around one NAT router, which has no link to the outside.
//!
//! Each namespace is held by a process that ends with the test. They belong to a user namespace of their own, so the test
//! needs no privileges, and changes nothing on the machine.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use crate::process::must;
use crate::{can_run, tool};

/// The arguments with which `unshare` starts a program as root of a new network.
const UNSHARE: [&str; 3] = ["--user", "--map-root-user", "--net"];

/// A network namespace: the router, or a host behind it.
#[derive(Debug)]
pub struct Host {
    holder: Child,
    /// The host's address. That of the router is [`Router::PUBLIC`].
    pub ip: Ipv4Addr,
}

impl Host {
    fn hold(mut unshare: Command, ip: Ipv4Addr) -> Self {
        // `cat` ends when its input closes, also if the test is killed.
        unshare.args(["sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = must("make a network namespace", unshare.spawn());
        let output = holder.stdout.take().expect("the output is piped");
        let length = must("wait for a network namespace", BufReader::new(output).read_line(&mut String::new()));
        assert!(length > 0, "cannot make a network namespace");
        let host = Self { holder, ip };
        host.ip_commands("link set lo up");
        host
    }

    /// Returns a command that runs `command` on this host, with the same arguments, variables and directory.
    #[must_use]
    pub fn wrap(&self, command: &Command) -> Command {
        let mut wrapped = tool("nsenter");
        wrapped.args(["--user", "--net", "--preserve-credentials", "--target", &self.holder.id().to_string()]);
        wrapped.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(name, value),
                None => wrapped.env_remove(name),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            wrapped.current_dir(dir);
        }
        wrapped
    }

    /// Runs commands of `ip`, one in each line.
    ///
    /// # Panics
    /// If one fails.
    pub fn ip_commands(&self, lines: &str) {
        self.run("ip", &["-batch", "-"], lines);
    }

    /// Runs a program with `input`, and returns its output.
    fn run(&self, program: &str, arguments: &[&str], input: &str) -> String {
        let mut command = self.wrap(tool(program).args(arguments));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = must("start nsenter", command.spawn());
        must("write to a program", child.stdin.take().expect("the input is piped").write_all(input.as_bytes()));
        let output = must("wait for a program", child.wait_with_output());
        assert!(output.status.success(), "{program} {input}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _already_ended = self.holder.wait();
    }
}

/// A router that tracks flows, translates addresses and drops packets, as a firewall or kube-proxy does.
#[derive(Debug)]
pub struct Router {
    namespace: Host,
    hosts: u8,
}

impl Router {
    /// An address of the router itself, for port forwards.
    pub const PUBLIC: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    /// Makes a router without hosts. If this machine cannot, it records the test as skipped, and returns `None`.
    #[must_use]
    #[track_caller]
    pub fn new() -> Option<Self> {
        let check = [&UNSHARE[..], &["sh", "-c", "nft list ruleset && conntrack --count"]].concat();
        if !can_run("unshare", &check, "needs user namespaces, nft and conntrack") {
            return None;
        }
        let mut unshare = tool("unshare");
        unshare.args(UNSHARE);
        let namespace = Host::hold(unshare, Self::PUBLIC);
        namespace.ip_commands(&format!("address add {}/32 dev lo", Self::PUBLIC));
        namespace.run("tee", &["/proc/sys/net/ipv4/ip_forward"], "1");
        // A rule on the state makes the kernel track every flow.
        let chains = "chain forward { type filter hook forward priority 0; ct state new counter; }
            chain prerouting { type nat hook prerouting priority -100; }
            chain postrouting { type nat hook postrouting priority 100; }";
        namespace.run("nft", &["--file", "-"], &format!("table ip router {{\n{chains}\n}}\n"));
        Some(Self { namespace, hosts: 0 })
    }

    /// Adds a host with the device `eth0`. The first has the address 10.0.1.2, the second 10.0.2.2, and so on.
    ///
    /// # Panics
    /// If the namespace cannot be made.
    pub fn add_host(&mut self) -> Host {
        self.hosts = self.hosts.checked_add(1).expect("a test has few hosts");
        let number = self.hosts;
        let host = Host::hold(self.namespace.wrap(tool("unshare").arg("--net")), Ipv4Addr::new(10, 0, number, 2));
        let process = host.holder.id();
        self.namespace.ip_commands(&format!(
            "link add host{number} type veth peer eth0 netns {process}
             address add 10.0.{number}.1/24 dev host{number}
             link set host{number} up"
        ));
        let address = host.ip;
        host.ip_commands(&format!(
            "address add {address}/24 dev eth0\nlink set eth0 up\nroute add default via 10.0.{number}.1"
        ));
        host
    }

    fn add_rule(&self, chain: &str, rule: &str) {
        self.namespace.run("nft", &["--file", "-"], &format!("add rule ip router {chain} {rule}\n"));
    }

    /// Sends new UDP flows for [`Self::PUBLIC`] to `host`, except those of `host` itself. Known flows keep their way.
    pub fn forward_to(&self, host: &Host) {
        let address = host.ip;
        self.add_rule(
            "prerouting",
            &format!("ip saddr != {address} ip daddr {} ip protocol udp dnat to {address}", Self::PUBLIC),
        );
    }

    /// Ends the port forward for new flows.
    pub fn stop_forwarding(&self) {
        self.namespace.run("nft", &["flush chain ip router prerouting"], "");
    }

    /// Gives each new UDP flow a random source port. After [`Self::forget_flows`], the same connections have other ports.
    pub fn translate_sources(&self) {
        self.add_rule("postrouting", "ip protocol udp masquerade fully-random");
    }

    /// Forgets all flows, as after a restart.
    pub fn forget_flows(&self) {
        self.namespace.run("conntrack", &["--flush"], "");
    }

    /// The UDP flows, in the lines of `conntrack`.
    #[must_use]
    pub fn flows(&self) -> String {
        self.namespace.run("conntrack", &["--dump", "--proto", "udp"], "")
    }

    /// Drops all further packets of the UDP flows that exist now. Any other port still works.
    ///
    /// # Panics
    /// If `conntrack` lists a flow in an unknown form.
    pub fn drop_current_flows(&self) {
        for flow in self.flows().lines() {
            // A line has the original direction first.
            let field = |name| flow.split(' ').find_map(|word| word.strip_prefix(name)).expect("a flow has two ends");
            let [from, from_port, to, to_port] = ["src=", "sport=", "dst=", "dport="].map(field);
            self.block(&format!("ip saddr {from} udp sport {from_port} ip daddr {to} udp dport {to_port}"));
        }
    }

    /// Applies `action`, such as `drop` or `reject with tcp reset`, to all further packets of the TCP connections that
    /// exist now.
    pub fn break_tcp_connections(&self, action: &str) {
        // One rule for all, so that no connection is replaced before the others have broken.
        let flows = self.namespace.run("conntrack", &["--dump", "--proto", "tcp"], "");
        let ports = flows.lines().filter_map(|flow| flow.split(' ').find_map(|word| word.strip_prefix("sport=")));
        let ports = Vec::from_iter(ports).join(",");
        self.add_rule("forward", &format!("meta l4proto tcp ct original proto-src {{ {ports} }} {action}"));
    }

    /// Lets other packets overtake every tenth UDP packet for `host`, which waits in a slow queue while the link is busy.
    pub fn reorder_packets_to(&self, host: &Host) {
        let device = device_for(host);
        let queues = format!(
            "qdisc add dev {device} root handle 1: htb
             class add dev {device} parent 1: classid 1:2 htb rate 4mbit burst 1 cburst 1\n"
        );
        self.namespace.run("tc", &["-batch", "-"], &queues);
        let rule = format!(r#"ip daddr {} ip protocol udp numgen inc mod 10 == 0 meta priority set "1:2""#, host.ip);
        self.add_rule("forward", &rule);
    }

    /// How often a packet for `host` has had to wait since [`Self::reorder_packets_to`].
    ///
    /// # Panics
    /// If `tc` lists the queue in an unknown form.
    #[must_use]
    pub fn late_packets_to(&self, host: &Host) -> u64 {
        let listing = self.namespace.run("tc", &["-statistics", "qdisc", "show", "dev", &device_for(host)], "");
        let mut words = listing.split_whitespace().skip_while(|word| *word != "overlimits");
        words.nth(1).and_then(|count| count.parse().ok()).expect("a queue counts its waits")
    }

    /// Drops the packets that match `condition`, which is in the language of `nft`.
    pub fn block(&self, condition: &str) {
        self.add_rule("forward", &format!("{condition} drop"));
    }
}

/// The router's device that leads to `host`.
fn device_for(host: &Host) -> String {
    let [_, _, number, _] = host.ip.octets();
    format!("host{number}")
}
