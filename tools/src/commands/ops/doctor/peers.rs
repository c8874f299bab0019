//! The network checks of `doctor`: whether the peers are reachable with this node's key, whether a quorum can sign, the
//! clock skew against the peers, and whether they run the same version.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, maybe_done};
use quipu_client::protocol::{LinkTable, NodeMetrics, NodeStatus, SyncPhase};
use quipu_client::transport::tunnel::Route;
use quipu_client::{Client, ClientError, ClientSettings, Endpoint, KnownNetwork, ReadError, SeedNode};
use quipu_crypto::id::Slot;
use quipu_crypto::id::TimeMs;
use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use quipu_ledger::membership::{Membership, Node, NodeRole};
use quipu_ledger::quorum::QuorumRule;
use quipu_node::api::admin::health::CHAIN_AHEAD_WARNING_MS;
use quipu_node::api::admin::signers::Signers;
use quipu_node::clock;
use quipu_node::config::{KEY_FILE, NEXT_KEY_FILE};
use quipu_node::start::PreparedNode;

use super::{Diagnosis, abandoned, change, disk, links, shards};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::format::time_text;
use crate::output::tolerance::Tolerance;
use crate::output::unoptimised;
use crate::rpc::connectivity::Connectivity;
use crate::rpc::membership::FetchedMembership;
use crate::session::{block_on, local_membership};

/// Default timeout of each request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Clock skew that gives a warning.
const SKEW_WARNING_MS: i64 = 500;
/// Clock skew at which a node no longer campaigns for leadership.
const SKEW_LIMIT_MS: i64 = 2_500;

/// The result of querying one node.
struct NodeProbe {
    node: Node,
    /// The node's status, the round-trip time, and how many milliseconds this machine's clock is ahead of the node's.
    result: Result<(NodeStatus, Duration, Option<i64>), ReadError>,
    links: Option<LinkTable>,
}

pub(super) fn run_checks(
    prepared: &PreparedNode,
    key: SecretKey,
    running: bool,
    global: &GlobalArgs,
    identity: &IdentityArgs,
) -> Result<Vec<Diagnosis>, CliError> {
    let contacts = &prepared.config.contacts;
    let settings = ClientSettings::default;
    // Why the running node does not respond at its public address, although it does at its local one.
    let mut public_error = None;
    let timeout = global.timeout.unwrap_or(REQUEST_TIMEOUT);
    let rule = QuorumRule::of(prepared.genesis.format());
    // The founding nodes may all be gone. The node itself would start with those of its store.
    let stored = if running { None } else { disk::stored_membership(prepared) };
    let (probes, chain_time, membership, faults) = block_on(async {
        let mut network = KnownNetwork::new(prepared.genesis.block()).with_contacts(contacts);
        if let Some(stored) = &stored {
            network = network.starting_with(&stored.nodes);
        }
        let mut bootstrap_client = Client::for_network(network, &key, settings())?;
        bootstrap_client.resolve_names().await;
        let mut current = read_membership(&bootstrap_client, timeout).await.map(|fetched| fetched.membership);
        // After a forced recovery, the time may have gone to founding nodes that are lost.
        if current.is_none() && running {
            let own = Client::new(vec![own_endpoint(prepared, &key)], &key, settings())?;
            let local = async {
                let membership = local_membership(&own, &prepared.genesis, timeout).await;
                membership.filter(|membership| membership != prepared.genesis.membership())
            };
            current = or_else(own.membership(timeout), local).await;
            let unused = if current.is_some() { std::mem::replace(&mut bootstrap_client, own) } else { own };
            unused.close().await;
        }
        let (membership, client) = match current {
            Some(membership) => {
                let endpoints = membership.nodes.iter().map(Endpoint::from).collect();
                let client = Client::with_contacts(endpoints, contacts, &key, settings())?;
                client.resolve_names().await;
                (membership, client)
            }
            None => (stored.unwrap_or_else(|| prepared.genesis.membership().clone()), bootstrap_client.clone()),
        };
        let mut probes = join_all(membership.nodes.iter().map(|node| probe_node(&client, node, timeout))).await;
        let is_own_and_silent = |probe: &&mut NodeProbe| {
            probe.node.incarnation == prepared.incarnation
                && matches!(probe.result, Err(ReadError::Client(ClientError::Unreachable { .. })))
        };
        if running && let Some(own) = probes.iter_mut().find(is_own_and_silent) {
            let endpoint = Endpoint { slot: own.node.slot, ..own_endpoint(prepared, &key) };
            let local_client = Client::new(vec![endpoint], &key, settings())?;
            let local = probe_node(&local_client, &own.node, timeout).await;
            local_client.close().await;
            if local.result.is_ok() {
                public_error = std::mem::replace(own, local).result.err();
            }
        }
        let is_reachable = probes.iter().any(|probe| probe.result.is_ok());
        let unfinished_change = if is_reachable { change::run_check(&bootstrap_client, timeout).await } else { None };
        let statuses = probes.iter().filter_map(|probe| Some(&probe.result.as_ref().ok()?.0));
        let abandoned = match statuses.max_by_key(|status| status.tip.term) {
            Some(newest) => abandoned::run_check(prepared, &membership, &key, newest).await,
            None => None,
        };
        let chain_time = if is_reachable { bootstrap_client.chain_time(timeout).await } else { None };
        let hosted = if is_reachable { super::hosted::run_check(&client, &membership, timeout).await } else { None };
        client.close().await;
        bootstrap_client.close().await;
        Ok((probes, chain_time, membership, [unfinished_change, abandoned, hosted]))
    })?;
    let tolerance = Tolerance::of(&membership, rule);
    let quorum = check_quorum(&probes, &membership, rule, running);
    let reports = probes.iter().map(|it| (it.node.slot, it.node.name.as_str(), it.links.as_ref()));
    let connectivity = Connectivity::new(&Vec::from_iter(reports));
    let voters = probes.iter().filter(|probe| probe.node.role == NodeRole::Voter);
    let voters: Vec<_> = voters.map(|probe| probe.node.slot).collect();
    let (own, others): (Vec<NodeProbe>, Vec<NodeProbe>) =
        probes.into_iter().partition(|probe| probe.node.incarnation == prepared.incarnation);
    let mut diagnoses: Vec<Diagnosis> = own.iter().map(|own| check_local_node(own, running, rule)).collect();
    let mut contacts = contacts.clone();
    if let Some((own, error)) = own.first().zip(public_error) {
        diagnoses.push(check_public_address(&own.node, &error, &others));
        let local = own_endpoint(prepared, &key);
        contacts.extend(SeedNode::try_from(format!("{}@{}", local.key, local.address)));
    }
    if own.is_empty() {
        let advice = "have the administrators add it with `quipu node add` and its node.pub.toml; it waits until then";
        diagnoses.push(Diagnosis::warning("membership", "the network does not list this node", advice));
    }
    diagnoses.extend(faults.into_iter().flatten());
    diagnoses.extend(others.iter().map(check_peer));
    diagnoses.extend(check_routes(prepared, &membership));
    diagnoses.extend((!others.is_empty()).then_some(quorum));
    if !others.is_empty() {
        let ahead = others.iter().filter_map(|probe| probe.result.as_ref().ok()?.2);
        diagnoses.push(check_clock_skew(ahead.collect()));
    }
    diagnoses.extend(chain_time.and_then(check_chain_time));
    let versions = own.iter().chain(&others).filter_map(|probe| {
        let (status, ..) = probe.result.as_ref().ok()?;
        Some((probe.node.name.as_str(), status.version.as_str()))
    });
    diagnoses.extend(check_versions(versions.clone()));
    diagnoses.extend(unoptimised::nodes(versions).map(Diagnosis::unoptimised));
    diagnoses.extend(links::run_checks(&connectivity, &voters, rule));
    diagnoses.push(match tolerance.warning() {
        Some(advice) => Diagnosis::warning("trust", tolerance.to_string(), advice),
        None => Diagnosis::passed("trust", tolerance.to_string()),
    });
    if own.iter().chain(&others).any(|probe| probe.result.is_ok()) {
        diagnoses.extend(shards::check_node(&prepared.dir, &prepared.genesis, key, &contacts, global, identity)?);
    }
    Ok(diagnoses)
}

/// The address at which the node listens on this machine.
fn own_endpoint(prepared: &PreparedNode, key: &SecretKey) -> Endpoint {
    let mut address = prepared.config.listen;
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    Endpoint { slot: Slot::ZERO, name: "this node".to_owned(), address: address.to_string(), key: key.public() }
}

/// The key by which the network knows the node. That is its next key as soon as that is registered, although the node
/// replaces the old one only when it has executed the change.
pub(super) fn node_key(
    prepared: &PreparedNode,
    passphrase: Option<&str>,
    global: &GlobalArgs,
) -> Result<SecretKey, CliError> {
    let read = |file| key_file::read(&prepared.dir.join(file), passphrase);
    if let Ok(next) = read(NEXT_KEY_FILE) {
        let current = block_on(async {
            let network = KnownNetwork::new(prepared.genesis.block()).with_contacts(&prepared.config.contacts);
            let client = Client::for_network(network, &next, ClientSettings::default())?;
            client.resolve_names().await;
            let current = read_membership(&client, global.timeout.unwrap_or(REQUEST_TIMEOUT)).await;
            client.close().await;
            Ok(current)
        })?;
        if current.is_some_and(|current| current.membership.node_by_key(&next.public()).is_some()) {
            return Ok(next);
        }
    }
    Ok(read(KEY_FILE)?)
}

/// Without a quorum no linearizable read succeeds, and that is when the checks matter most. So a proven membership will do.
async fn read_membership(client: &Client, timeout: Duration) -> Option<FetchedMembership> {
    or_else(FetchedMembership::read(client, timeout), FetchedMembership::read_proven(client, timeout)).await
}

/// The result of `first` if it succeeds, and otherwise that of `second`, which runs meanwhile.
async fn or_else<T, E>(
    first: impl Future<Output = Result<T, E>>,
    second: impl Future<Output = Option<T>>,
) -> Option<T> {
    let mut second = pin!(maybe_done(second));
    let meanwhile = async {
        second.as_mut().await;
        std::future::pending().await
    };
    let result = tokio::select! {
        result = first => result,
        never = meanwhile => never,
    };
    result.ok().or_else(|| second.take_output()?)
}

/// Checks that enough voters can sign. A node that is not running yet may be the first of a new network.
fn check_quorum(probes: &[NodeProbe], membership: &Membership, rule: QuorumRule, running: bool) -> Diagnosis {
    const CHECK: &str = "quorum";
    let is_reached = |slot| probes.iter().flat_map(|probe| &probe.links).any(|links| links.is_reached(slot));
    let obstacle = |voter: &Node| {
        let probe = probes.iter().find(|probe| probe.node.slot == voter.slot);
        let status = probe.and_then(|probe| probe.result.as_ref().ok()).map(|(status, ..)| status);
        // A voter that only other nodes reach still counts.
        Signers::obstacle(status).filter(|_| status.is_some() || !is_reached(voter.slot))
    };
    let signers = Signers::count(membership, rule, &obstacle);
    let advice = "no block commits until enough of them work again; run `quipu doctor` on their machines";
    match (signers.has_quorum(), running) {
        (true, _) => Diagnosis::passed(CHECK, signers.to_string()),
        (false, true) => Diagnosis::failed(CHECK, signers.to_string(), advice),
        (false, false) => Diagnosis::warning(CHECK, signers.to_string(), advice),
    }
}

async fn probe_node(client: &Client, node: &Node, timeout: Duration) -> NodeProbe {
    let reader = client.reader(timeout).node(node.slot);
    let mut result = reader.status().await.map(|status| (status, Duration::ZERO, None));
    let mut links = None;
    if let Ok((_, round_trip, ahead)) = &mut result {
        // The first request has opened the connection, so this measures the round trip without the handshake.
        let started = Instant::now();
        let before = clock::wall();
        let metrics = reader.metrics().await.ok();
        *round_trip = started.elapsed();
        *ahead = metrics.and_then(|metrics| ahead_ms(before.get(), *round_trip, &metrics));
        links = client.node_links(node.slot, timeout).await.ok();
    }
    let node = node.clone();
    NodeProbe { node, result, links }
}

/// How far this machine's clock is ahead of the node's, assuming symmetric network latency.
fn ahead_ms(sent_at_ms: u64, round_trip: Duration, metrics: &NodeMetrics) -> Option<i64> {
    let half = u64::try_from(round_trip.checked_div(2)?.as_millis()).ok()?;
    let own = i64::try_from(sent_at_ms.checked_add(half)?).ok()?;
    own.checked_sub(i64::try_from(metrics.now.get()).ok()?)
}

/// Checks the status of the local node.
fn check_local_node(probe: &NodeProbe, running: bool, rule: QuorumRule) -> Diagnosis {
    const CHECK: &str = "this node";
    match &probe.result {
        Ok((status, ..)) if status.disk.full => {
            Diagnosis::failed(CHECK, "is running, but accepts no blocks: its disk is full", "free up space on its disk")
        }
        Ok((status, ..)) if rule == QuorumRule::Byzantine && status.role == "recovering" => Diagnosis::failed(
            CHECK,
            "has lost writes, and signs nothing until the other voters have committed a block",
            "start them; if too few are left, stop this node, remove its `watermark` file and start it, which makes it \
             count as a dishonest voter",
        ),
        Ok((status, ..)) if status.leader.is_none() => {
            if let Some(sync) = status.arriving.as_ref().filter(|sync| sync.step != SyncPhase::History) {
                let step = sync.step.name();
                let done = sync.done;
                let total = sync.total;
                let text = format!("is downloading a snapshot: {step}, {done} of {total}");
                return Diagnosis::warning(CHECK, text, "wait; if the numbers do not advance, check its log");
            }
            let advice = "a majority of the voters (with BFT, two thirds) must be running and able to reach each other";
            Diagnosis::failed(CHECK, format!("is running as {}, but knows no leader", status.role), advice)
        }
        Ok((status, ..)) => {
            let text = format!("{} runs as {}, executed to block {}", status.name, status.role, status.executed.height);
            Diagnosis::passed(CHECK, text)
        }
        Err(error) if running => {
            let text = format!("is running, but does not respond at {}: {error}", probe.node.address);
            Diagnosis::failed(CHECK, text, "check its log; the other nodes also use this UDP address")
        }
        Err(_) => {
            Diagnosis::warning(CHECK, "is not running", "start it: systemctl start quipu-node, or quipu-node run")
        }
    }
}

/// Judges a node that this machine reaches only at its local address. Many NAT routers do not forward packets from the
/// inside back to it, so only the `others` can show a fault.
fn check_public_address(own: &Node, error: &ReadError, others: &[NodeProbe]) -> Diagnosis {
    const CHECK: &str = "address";
    let detail = format!("this machine does not reach the node at {}: {error}", own.address);
    // Only the peers with a lower slot dial that address.
    let diallers = others.iter().filter(|peer| peer.node.slot < own.slot);
    let reached =
        Vec::from_iter(diallers.filter_map(|peer| peer.links.as_ref()?.get(peer.node.slot)?.reaches(own.slot)));
    if reached.contains(&true) {
        Diagnosis::passed(
            CHECK,
            format!("other nodes reach {}, although this machine does not, as is usual behind NAT", own.address),
        )
    } else if reached.is_empty() {
        Diagnosis::warning(CHECK, detail, "that is usual behind NAT; check it with `quipu network status` from outside")
    } else {
        let advice =
            "the other nodes do not reach it either; check `listen` in node.toml, the port forward and the firewall";
        Diagnosis::failed(CHECK, detail, advice)
    }
}

fn check_peer(probe: &NodeProbe) -> Diagnosis {
    const CHECK: &str = "peer";
    let Node { name, address, .. } = &probe.node;
    let route = Route::of(address);
    let address = route.as_ref().map_or_else(|| address.clone(), |route| format!("{address}, through {route}"));
    match &probe.result {
        Ok((status, round_trip, _)) => {
            let text = format!("{name} at {address}: {}, {:.1} ms away", status.role, round_trip.as_secs_f64() * 1e3);
            match Signers::obstacle(Some(status)) {
                Some(obstacle) => {
                    let advice = "it signs nothing meanwhile; have its operator run `quipu doctor`";
                    Diagnosis::warning(CHECK, format!("{text}, but it {obstacle}"), advice)
                }
                None => Diagnosis::passed(CHECK, text),
            }
        }
        Err(ReadError::Client(ClientError::Refused { code, .. })) => {
            let advice = "this node's key is not in the network's membership; see `quipu node list`";
            Diagnosis::failed(CHECK, format!("{name} at {address} refuses this node: {}", code.meaning()), advice)
        }
        Err(error) => {
            let advice = match route {
                Some(_) => {
                    "check that it is running with tcp.listen in its node.toml, and that its route and any proxy lead there"
                }
                None => {
                    "check that it is running, that its name resolves here, and that its UDP port is open in both \
                     directions; if UDP is blocked, give it a route in [tcp] of node.toml (see docs/tunnels.md)"
                }
            };
            Diagnosis::warning(CHECK, format!("{name} at {address} does not answer: {error}"), advice)
        }
    }
}

/// Warns of the routes that only this command has, and of those that the node never uses, which are probably mistyped.
fn check_routes(prepared: &PreparedNode, membership: &Membership) -> impl Iterator<Item = Diagnosis> {
    const CHECK: &str = "routes";
    let routes = prepared.extra.tcp.routes();
    let peers = membership.nodes.iter().filter(|node| node.incarnation != prepared.incarnation);
    let missing = peers.map(|node| node.address.as_str()).filter(|it| Route::of(it).is_some() && !routes.has(it));
    let missing = Vec::from_iter(missing).join(", ");
    let missing = (!missing.is_empty()).then(|| {
        let detail = format!("this command has a route for {missing}, but the node has none, and uses UDP");
        Diagnosis::warning(CHECK, detail, "if UDP is blocked, add it to tcp.routes in node.toml, and reload the node")
    });
    let listed = membership.nodes.iter().chain(&prepared.genesis.membership().nodes).map(|node| node.address.clone());
    let contacts = prepared.config.contacts.iter().map(|contact| contact.endpoint().address);
    let unused = routes.except(&Vec::from_iter(listed.chain(contacts))).join(", ");
    let unused = (!unused.is_empty()).then(|| {
        let detail = format!("tcp.routes has {unused}, which is no node's or contact's address");
        Diagnosis::warning(CHECK, detail, "unless that node is yet to be added, spell it as `quipu node list` does")
    });
    missing.into_iter().chain(unused)
}

/// Checks the median skew, so that one peer with a wrong clock does not count against this node.
fn check_clock_skew(mut offsets_ms: Vec<i64>) -> Diagnosis {
    const CHECK: &str = "clock";
    offsets_ms.sort_unstable();
    let Some(median) = offsets_ms.get(offsets_ms.len() / 2).copied() else {
        let advice = "run a time synchronisation service; `timedatectl` shows whether one is active";
        return Diagnosis::warning(CHECK, "no other node reported its time", advice);
    };
    let side = if median < 0 { "behind" } else { "ahead of" };
    let detail = format!("{} ms {side} the other nodes' clocks", median.unsigned_abs());
    let advice = "synchronise the clock with a time service (chrony, systemd-timesyncd)";
    match median.saturating_abs() {
        skew if skew >= SKEW_LIMIT_MS => {
            Diagnosis::failed(CHECK, format!("{detail}: the node does not stand for election"), advice)
        }
        skew if skew >= SKEW_WARNING_MS => Diagnosis::warning(CHECK, detail, advice),
        _ => Diagnosis::passed(CHECK, detail),
    }
}

/// Reports a chain whose time is ahead of this machine's clock.
fn check_chain_time(time: TimeMs) -> Option<Diagnosis> {
    let ahead_ms = time.since(clock::wall());
    (ahead_ms > CHAIN_AHEAD_WARNING_MS).then(|| {
        let time = time_text(time);
        let seconds = ahead_ms / 1_000;
        Diagnosis::failed(
            "chain time",
            format!("the last block is dated {time}, {seconds} s ahead of this machine's clock"),
            "correct every node's clock; then see \"Clocks\" in docs/deployment.md",
        )
    })
}

/// Warns if the nodes, given as name and version, run different versions.
fn check_versions<'a>(nodes: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Diagnosis> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for (name, version) in nodes {
        // What follows a `+` describes the build, and not the release.
        let version = version.split_once('+').map_or(version, |(release, _)| release);
        // The first three releases all report this number.
        let version = if version == "0.1.0" { "0.3 or earlier" } else { version };
        names.entry(version).or_default().push(name);
    }
    (names.len() > 1).then(|| {
        let groups = names.iter().map(|(version, names)| format!("{} ({})", version.escape_debug(), names.join(", ")));
        let text = format!("the nodes run {}", Vec::from_iter(groups).join(" and "));
        Diagnosis::warning("versions", text, "finish the rolling upgrade; see docs/upgrading.md")
    })
}

#[cfg(test)]
mod tests {
    use super::super::DiagnosisStatus;
    use super::*;

    #[test]
    fn different_versions_are_listed_with_their_nodes() {
        let nodes = [("a", "0.1.0"), ("b", "0.1.0"), ("c", "0.4.0")];
        assert!(check_versions(nodes.into_iter().take(2)).is_none());
        assert_eq!(
            check_versions(nodes.into_iter()).unwrap().detail,
            "the nodes run 0.3 or earlier (a, b) and 0.4.0 (c)"
        );
    }

    #[test]
    fn an_unoptimised_build_is_no_other_release() {
        assert!(check_versions([("a", "0.4.0"), ("b", "0.4.0+unoptimised")].into_iter()).is_none());
    }

    #[test]
    fn a_clock_is_judged_by_the_median_of_the_others() {
        let verdict = |ahead: &[i64]| check_clock_skew(ahead.to_vec()).status;
        assert_eq!(verdict(&[]), DiagnosisStatus::Warning);
        assert_eq!(verdict(&[90_000, 3, -2]), DiagnosisStatus::Passed);
        assert_eq!(verdict(&[600, 700, 0]), DiagnosisStatus::Warning);
        assert_eq!(verdict(&[-90_000, -80_000, 1]), DiagnosisStatus::Failed);
    }
}
