//! Upgrades of the chart under the real StatefulSet controller. No pod runs: the tests report readiness as a kubelet would.

use std::fs;

use quipu_testkit::{Process, wait_for};
use serde_json::{Value, json};

use crate::kubernetes::api_server::ApiServer;
use crate::kubernetes::{are_installed, chart, items, stdout, tool};
use crate::run::text;

/// The commit of the released chart.
const RELEASED: &str = "5be288a";
const THREE_NODES: &str = "--set=image.repository=registry.example/quipu,node.replicas=3";
/// A node with this setting never becomes ready.
const TYPO: &str = "log_formt";

struct Cluster {
    _controllers: Process,
    api: ApiServer,
}

impl Cluster {
    fn start() -> Option<Self> {
        are_installed(&["kube-controller-manager", "git", "tar"]).then_some(())?;
        let api = ApiServer::start()?;
        Some(Self { _controllers: api.start_controllers(), api })
    }

    fn upgrade(&self, values: &str) {
        self.api.helm(&format!("upgrade acme --reuse-values --set={values}"));
    }

    /// The nodes' pods, in order.
    fn nodes(&self) -> Vec<Value> {
        self.api.list("pods -l app.kubernetes.io/component=node")
    }

    fn node_ids(&self) -> Vec<String> {
        self.nodes().iter().map(|pod| text(&pod["metadata"]["uid"])).collect()
    }

    /// Makes pods ready until the controller has nothing left to do, and each node has its entry of `expected` in
    /// its image or in the `node.toml` that it mounts.
    #[track_caller]
    fn settle(&self, expected: &[&str]) {
        wait_for("the rollout settles", || {
            let set = self.api.list("statefulsets -l app.kubernetes.io/component=node").remove(0);
            let pods = self.nodes();
            let maps = self.api.list("configmaps");
            let mut found = Vec::new();
            let mut ready = 0;
            for pod in &pods {
                let volume = items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == "config");
                let name = &volume.unwrap()["configMap"]["name"];
                let map = maps.iter().find(|map| map["metadata"]["name"] == *name);
                let config = text(&map.expect("a pod's config map stays")["data"]["node.toml"]);
                if !config.contains(TYPO) {
                    self.report_ready(pod);
                    ready += 1;
                }
                found.push(format!("{} {config}", pod["spec"]["containers"][0]["image"]));
            }
            let is_seen = set["status"]["observedGeneration"] == set["metadata"]["generation"]
                && set["status"]["readyReplicas"] == ready;
            let matches =
                found.len() == expected.len() && found.iter().zip(expected).all(|(all, part)| all.contains(part));
            (is_seen && matches).then_some(()).ok_or(found)
        });
    }

    fn report_ready(&self, pod: &Value) {
        if pod["status"]["phase"] != "Running" {
            // A time in the past, so that `minReadySeconds` has elapsed.
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
            let patch = json!({
                "metadata": {"uid": pod["metadata"]["uid"]},
                "status": {"phase": "Running", "conditions": [ready]},
            });
            // This fails if the controller has replaced the pod, and the caller then tries again.
            let name = text(&pod["metadata"]["name"]);
            self.api.kubectl(&format!("patch pod {name} --subresource=status -p {patch}"));
        }
    }
}

#[test]
#[ignore = "full tier: needs kube-controller-manager"]
fn a_change_reaches_one_node_first_from_the_released_chart_on() {
    let Some(cluster) = Cluster::start() else { return };
    let api = &cluster.api;
    let archive = api.dir().join("released.tar");
    let mut git = tool(&chart(), "git");
    stdout(git.args(["-c", "safe.directory=*", "archive", RELEASED, "-o"]).arg(&archive));
    let released = api.dir().join("released");
    fs::create_dir(&released).unwrap();
    stdout(tool(&released, "tar").arg("-xf").arg(&archive));
    let install = format!("install acme released -f released/ci/all-values.yaml {THREE_NODES}");
    stdout(tool(api.dir(), "helm").args(install.split(' ')));
    cluster.settle(&["election_ms"; 3]);
    let first = cluster.node_ids();

    cluster.upgrade(&format!("node.config={TYPO}=1,gateway.replicas=2,gateway.idempotencyNamespace=requests"));
    cluster.settle(&["election_ms", "election_ms", TYPO]);
    cluster.upgrade("node.config=engine='paxos',node.partition=2");
    cluster.settle(&["election_ms", "election_ms", "paxos"]);
    assert_eq!(cluster.node_ids()[..2], first[..2]);
    cluster.upgrade("node.partition=0");
    cluster.settle(&["paxos"; 3]);
    api.kubectl("get pod acme-gateway-1").expect(0);
    // Helm 3 can only roll back to a config map that the current revision has too.
    let manifest = stdout(tool(api.dir(), "helm").args(["get", "manifest", "acme"]));
    assert!(manifest.contains(TYPO));
    api.try_helm(&format!("upgrade acme {THREE_NODES}")).complains(1, "the gateway would be removed");

    // A node that is held back returns with its own image and settings.
    cluster.upgrade(&format!("image.tag=next,node.config={TYPO}=1,node.partition=2"));
    cluster.settle(&["paxos", "paxos", ":next"]);
    api.kubectl("delete pod acme-node-0").expect(0);
    cluster.settle(&["paxos", "paxos", TYPO]);
    assert!(!cluster.nodes()[0].to_string().contains(":next"));
    stdout(tool(api.dir(), "helm").args(["rollback", "acme"]));
    cluster.settle(&["paxos"; 3]);
}

#[test]
#[ignore = "full tier: needs kube-controller-manager"]
fn no_upgrade_loses_nodes_unasked() {
    let Some(cluster) = Cluster::start() else { return };
    let api = &cluster.api;
    api.helm(&format!("install acme {THREE_NODES},image.tag=own,node.service.port=7401"));
    cluster.settle(&[":own"; 3]);
    let first = cluster.node_ids();
    for (options, complaint) in [
        ("--set=image.tag=next", "node.replicas would fall from 3 to 1"),
        ("--set=image.tag=next,node.replicas=3", "image.repository would return"),
        (THREE_NODES, "image.tag would return"),
        (THREE_NODES, "from ClusterIP port 7401 to ClusterIP port 7400"),
        ("--reuse-values --set=node.replicas=0", "--set confirmRevision=2"),
    ] {
        api.try_helm(&format!("upgrade acme {options}")).complains(1, complaint);
    }

    // The manual's steps for growing the volumes, after the claims are patched.
    api.kubectl("delete statefulset acme-node --cascade=orphan --timeout=2m").expect(0);
    api.try_helm("upgrade acme --set=node.storage.size=100Gi").complains(1, "from 3 to 1");
    cluster.upgrade("node.storage.size=100Gi");
    cluster.settle(&[":own"; 3]);
    assert_eq!(cluster.node_ids(), first);

    cluster.upgrade("node.replicas=2");
    cluster.settle(&[":own"; 2]);
    cluster.upgrade("node.replicas=1,confirmRevision=4");
    cluster.settle(&[":own"]);
    api.try_helm("upgrade acme --reuse-values --set=node.replicas=0").complains(1, "confirmRevision=5");
}
