//! Fixture: a real `kube-apiserver` and its etcd on loopback, with a private kubeconfig. Controllers run on request.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use quipu_testkit::{Process, reserve_address};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{are_installed, chart, create_certificate, items, tool};
use crate::run::{CommandOutput, said, text};

/// A server whose namespace `ledger` enforces the restricted pod security standard.
pub(super) struct ApiServer {
    server: Process,
    _etcd: Process,
    dir: TempDir,
}

/// Writes the kubeconfig that [`tool`] selects, so that no program falls back to a default server.
pub(super) fn write_kubeconfig(dir: &Path, server: SocketAddr) {
    create_certificate(dir, "IP:127.0.0.1");
    let cluster = json!({"server": format!("https://{server}"), "certificate-authority": "tls.crt"});
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"client-certificate": "tls.crt", "client-key": "tls.key"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "ledger"}}],
    });
    fs::write(dir.join("kubeconfig"), config.to_string()).unwrap();
}

impl ApiServer {
    pub(super) fn start() -> Option<Self> {
        are_installed(&["helm", "kube-apiserver", "kubectl", "etcd", "openssl"]).then_some(())?;
        let dir = tempfile::tempdir().unwrap();
        let [address, etcd, peer] = [(); 3].map(|()| reserve_address());
        write_kubeconfig(dir.path(), address);
        let spawn = |program: &str, line: String| {
            let mut command = tool(dir.path(), program);
            command.args(line.split(' '));
            Process::spawn(command, &dir.path().join(format!("{program}.log")))
        };
        let etcd_options = format!(
            "--listen-client-urls=http://{etcd} --advertise-client-urls=http://{etcd} --listen-peer-urls=http://{peer} \
             --initial-advertise-peer-urls=http://{peer} --initial-cluster=default=http://{peer}"
        );
        let server_options = format!(
            "--etcd-servers=http://{etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={} \
             --endpoint-reconciler-type=none --service-cluster-ip-range=192.0.2.0/24 --anonymous-auth=false \
             --tls-cert-file=tls.crt --tls-private-key-file=tls.key --client-ca-file=tls.crt \
             --service-account-issuer=test --service-account-key-file=tls.crt \
             --service-account-signing-key-file=tls.key",
            address.port()
        );
        let store = spawn("etcd", etcd_options);
        store.wait_for_log("ready to serve client requests");
        let api = Self { server: spawn("kube-apiserver", server_options), _etcd: store, dir };
        api.server.wait_for_log("Serving securely");
        api.server.wait_until("the API server is ready", || api.kubectl("get --raw /readyz").code == Some(0));
        api.create_prerequisites();
        Some(api)
    }

    fn create_prerequisites(&self) {
        let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
        // This stands in for the Prometheus Operator's definition, and does not check a ServiceMonitor's fields.
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        self.create(&[
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ledger", "labels": labels}}),
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}),
            json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
                "spec": {
                    "group": "monitoring.coreos.com", "scope": "Namespaced",
                    "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
                    "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
                },
            }),
        ])
        .expect(0);
        self.server.wait_until("ServiceMonitors are served", || self.kubectl("get servicemonitors").code == Some(0));
    }

    /// Starts the StatefulSet controller, and the garbage collector that `--cascade=orphan` needs.
    pub(super) fn start_controllers(&self) -> Process {
        let options =
            "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --controllers=statefulset,garbagecollector";
        let mut command = tool(self.dir(), "kube-controller-manager");
        command.args(options.split(' '));
        Process::spawn(command, &self.dir().join("controllers.log"))
    }

    /// The working directory of `kubectl`.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn kubectl(&self, line: &str) -> CommandOutput {
        said(tool(self.dir(), "kubectl").args(line.split(' ')))
    }

    /// The output of a [`Self::try_helm`] that must succeed.
    #[track_caller]
    pub(super) fn helm(&self, line: &str) -> String {
        self.try_helm(line).expect(0).out
    }

    /// Runs `helm` with the chart as its last argument.
    pub(super) fn try_helm(&self, line: &str) -> CommandOutput {
        said(tool(self.dir(), "helm").current_dir(chart()).args(line.split(' ')).arg("."))
    }

    pub(super) fn create(&self, objects: &[Value]) -> CommandOutput {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        fs::write(self.dir().join("objects.json"), list.to_string()).unwrap();
        self.kubectl("create --validate=strict --warnings-as-errors -f objects.json")
    }

    /// The objects of these kinds, with the server's defaults filled in.
    pub(super) fn list(&self, kinds: &str) -> Vec<Value> {
        let list = self.kubectl(&format!("get {kinds} -o json")).expect(0).out;
        items(&serde_json::from_str::<Value>(&list).unwrap()["items"]).cloned().collect()
    }

    /// The Pods that the controllers would create for all workloads.
    pub(super) fn desired_pods(&self) -> Vec<Value> {
        let mut pods = Vec::new();
        for workload in self.list("statefulsets,deployments") {
            let spec = &workload["spec"];
            for ordinal in 0..spec["replicas"].as_u64().unwrap() {
                let name = format!("{}-{ordinal}", text(&workload["metadata"]["name"]));
                let mut pod = spec["template"].clone();
                pod["apiVersion"] = json!("v1");
                pod["kind"] = json!("Pod");
                pod["metadata"]["name"] = json!(name);
                if workload["kind"] == "StatefulSet" {
                    assert_eq!(spec["podManagementPolicy"], "Parallel", "later pods would wait for the first");
                    pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"] = json!(name);
                }
                for claim in items(&spec["volumeClaimTemplates"]).map(|claim| text(&claim["metadata"]["name"])) {
                    let volume =
                        json!({"name": claim, "persistentVolumeClaim": {"claimName": format!("{claim}-{name}")}});
                    pod["spec"]["volumes"].as_array_mut().unwrap().push(volume);
                }
                pods.push(pod);
            }
        }
        pods
    }
}
