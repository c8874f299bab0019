//! The chart passes `helm lint`, an API server admits it, and its pods form a network.

mod rollout;

use std::fmt::Write as _;
use std::fs;

use quipu_testkit::{PostgresServer, reserve_address, wait_until};
use serde_json::{Value, json};

use super::api_server::{ApiServer, write_kubeconfig};
use super::pod::{Pod, WILDCARD};
use super::{HEALTH_CHECK, are_installed, chart, create_certificate, items, selects, stdout, tool};
use crate::run::{said, text};

const ALIVE: &[&str] = &["startupProbe", "livenessProbe"];
const READY: &[&str] = &["startupProbe", "livenessProbe", "readinessProbe"];
const NODES: [&str; 3] = ["quipu-node-0", "quipu-node-1", "quipu-node-2"];
const GATEWAY: &str = "quipu-gateway-0";
const CURL: &str = "curl -sS --fail-with-body --cacert tls.crt --oauth2-bearer $(cat node.token)";

#[test]
#[ignore = "full tier: needs Helm"]
fn the_chart_passes_helm_lint_and_refuses_invalid_values() {
    if !are_installed(&["helm", "openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    write_kubeconfig(dir.path(), reserve_address());
    let helm = |line: &str| said(tool(dir.path(), "helm").current_dir(chart()).args(line.split(' ')));
    for values in ["values.yaml", "ci/all-values.yaml --set=relay.enabled=true", "ci/exposed-values.yaml"] {
        helm(&format!("lint --strict . -f {values}")).expect(0);
    }
    let metadata = helm("show chart .").out;
    let version = env!("CARGO_PKG_VERSION");
    for field in ["version", "appVersion"] {
        assert!(metadata.contains(&format!("\n{field}: {version}\n")), "{metadata}");
    }
    for (option, complaint) in [
        ("--set=node.replica=3", "'replica'"),
        ("--set=node.replicas=65", "/node/replicas"),
        ("--set=node.maintenance={acme-node-0}", "/node/maintenance/0"),
        ("--set=node.addresses={a.example}", "/node/addresses/0"),
        ("--set=node.addresses={a.example:7400}", "each of the 3 replicas"),
        ("--set=node.http.tlsSecret=", "/node/http/tlsSecret"),
        ("--set=node.config=[timing", "not valid TOML"),
        ("--set=node.config=http=1", "http must be a table"),
        ("--set=node.config=operations.listen=''", "the chart sets operations.listen"),
        ("--set=shutdownDelaySeconds=61", "/shutdownDelaySeconds"),
        ("--set=gateway.replicas=2", "need gateway.idempotencyNamespace"),
        ("--set=gateway.idempotencyNamespace=A", "/gateway/idempotencyNamespace"),
        ("--set=gateway.config=", "/gateway/config"),
        ("--set=gateway.tlsSecret=", "set either"),
        ("--set=gateway.plainHttp=true", "set either"),
        ("--set=mirror.database=postgres://a:secret@db.example/b", "/mirror/database"),
        ("--set-json=witness.feeders=[]", "/witness/feeders"),
        ("--set=relay.enabled=true,relay.keySecret=", "/relay/keySecret"),
        ("--name-template=acme.example", "the release name must"),
    ] {
        let refusal = helm(&format!("template . -f ci/all-values.yaml {option}")).expect(1).err;
        assert!(refusal.contains(complaint), "{option}: {refusal}");
    }
}

#[test]
#[ignore = "full tier: needs Helm"]
fn node_config_can_extend_the_tables_that_the_chart_sets() {
    if !are_installed(&["helm", "openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    write_kubeconfig(dir.path(), reserve_address());
    let config = "[http]\nrequests_per_second = 0\nmax_connections = 10000000\n[http.tls]\n[[http.tokens]]\nname = 'more'\n\
        [operations]\n[operations.tls]\nkey = 'own.key'";
    let file = dir.path().join("node.toml");
    fs::write(&file, config).unwrap();
    let manifests = stdout(
        tool(dir.path(), "helm")
            .current_dir(chart())
            .args(["template", ".", "--values=ci/all-values.yaml"])
            .arg(format!("--set-file=node.config={}", file.display())),
    );
    let rendered = manifests.split_once("node.toml: |").unwrap().1;
    let rendered: Value = toml::from_str(rendered.split_once("prepare-node.sh: |").unwrap().0).unwrap();
    for (path, expected) in [
        ("/http/listen", json!("0.0.0.0:7443")),
        ("/http/requests_per_second", json!(0)),
        ("/http/max_connections", json!(10_000_000)),
        ("/http/tls/key", json!("/etc/quipu/tls/tls.key")),
        ("/http/tokens/0/name", json!("tests")),
        ("/http/tokens/1/name", json!("more")),
        ("/tcp/listen", json!("0.0.0.0:7600")),
        ("/operations/listen", json!("0.0.0.0:7500")),
        ("/operations/tls/key", json!("own.key")),
    ] {
        assert_eq!(rendered.pointer(path), Some(&expected), "{path}");
    }
    assert!(manifests.contains("{path: /readyz, port: operations, scheme: HTTPS}"));
}

#[test]
#[ignore = "full tier: needs kube-apiserver"]
fn an_api_server_admits_the_pods_under_the_restricted_standard() {
    let Some(api) = ApiServer::start() else { return };
    let longest = format!("{} -f ci/all-values.yaml", "a".repeat(44));
    for release in ["plain", "exposed -f ci/exposed-values.yaml", &longest] {
        fs::write(api.dir().join("chart.yaml"), api.helm(&format!("template {release}"))).unwrap();
        api.kubectl("create --dry-run=server --validate=strict --warnings-as-errors -f chart.yaml").expect(0);
        api.helm(&format!("install {release}"));
    }
    // For a workload, a violation is at most a warning. Only its Pods are refused.
    let pods = api.desired_pods();
    assert_eq!(pods.len(), 1 + 4 + 6);
    let mut privileged = pods[0].clone();
    privileged["spec"]["containers"][0]["securityContext"]["allowPrivilegeEscalation"] = json!(true);
    api.create(&[privileged]).complains(1, "violates PodSecurity \"restricted");
    api.create(&pods).expect(0);

    let budgets = api.list("poddisruptionbudgets");
    for pod in &pods {
        for container in items(&pod["spec"]["containers"]).chain(items(&pod["spec"]["initContainers"])) {
            assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], true);
        }
        let covering = budgets.iter().filter(|budget| selects(&budget["spec"]["selector"]["matchLabels"], pod));
        let container = &pod["spec"]["containers"][0];
        let mut ports = items(&container["ports"]);
        let is_load_balanced = ports.any(|port| port["name"] == "http" || port["name"] == "https");
        assert_eq!(container["lifecycle"]["preStop"]["sleep"]["seconds"] == 10, is_load_balanced);
        let is_one_of_several_gateways = text(&pod["metadata"]["name"]).starts_with("exposed-gateway");
        assert_eq!(covering.count(), usize::from(container["name"] == "node" || is_one_of_several_gateways));
        assert_eq!(
            items(&container["command"]).any(|word| word == "--idempotency-namespace=requests"),
            is_one_of_several_gateways
        );
    }
    let service = api.kubectl("get service exposed-node-1 -o json").out;
    assert!(service.contains("exposed-node-1.acme.example"), "{service}");
    api.helm("upgrade plain --set=node.replicas=2");
    let scaled = api.desired_pods();
    assert_eq!(scaled.len(), pods.len() + 1);
    assert!(pods.iter().all(|pod| scaled.contains(pod)), "adding a node restarts no other");
    api.helm("upgrade plain --reuse-values --set=node.maintenance={0,1}");
    assert_eq!(api.desired_pods(), scaled, "maintenance restarts no pod");
    assert_eq!(api.kubectl("get configmap plain-node-addresses -o jsonpath={.data.maintenance}").out, "0\n1");
}

#[test]
#[ignore = "full tier: needs kube-apiserver"]
fn the_pods_form_a_network_that_survives_a_rolling_restart() {
    let Some(mut release) = Release::install() else { return };
    release.found_network();
    release.rotate_key(NODES[1]);
    release.upload("secret generic quipu-node-keys", "keys");
    release.rotate_key(NODES[0]);
    release.restart_each_pod();
    assert_eq!(NODES.map(|name| release.has_key_on_volume(name)), [true, false, false]);
    release.check_services();
    release.replace_a_lost_volume();
    release.update_gateway_tokens();
    release.add_a_relayer();
    release.run_each_pod_alone();
}

/// The chart with all components, installed under the name `quipu`.
struct Release {
    pods: Vec<Pod>,
    /// The operator's shell, in a pod so that it resolves the Services' names.
    shell: Pod,
    database: PostgresServer,
    api: ApiServer,
}

impl Release {
    fn install() -> Option<Self> {
        are_installed(&["unshare", "nsenter", "setpriv", "ip", "curl"]).then_some(())?;
        if said(tool(&chart(), "unshare").args(["--mount", "--net", "true"])).code != Some(0) {
            quipu_testkit::skip("creating namespaces needs root");
            return None;
        }
        let api = ApiServer::start()?;
        let database = PostgresServer::start()?;
        stdout(tool(api.dir(), "install").args(["-m", "0644", "/dev/null", "hosts"]));
        let manifest = json!({"metadata": {"name": "shell"}, "spec": {
            "enableServiceLinks": false,
            "securityContext": {"runAsUser": 10002, "runAsGroup": 10002, "fsGroup": 10002},
            "volumes": [{"name": "tmp"}],
            "containers": [{
                "name": "shell", "command": ["sleep", "infinity"],
                "env": [
                    {"name": "QUIPU_NETWORK", "value": "genesis.toml"},
                    {"name": "QUIPU_KEY", "value": "member.key"},
                ],
                "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
            }],
        }});
        let mut shell = Pod::new(api.dir(), manifest, "127.0.0.1".to_owned());
        shell.recreate(&[]);
        let mut release = Self { pods: Vec::new(), shell, database, api };
        let feeder = release.create_secrets();
        let user = PostgresServer::PASSWORD_USER;
        let port = release.database.port();
        release.api.helm(&format!(
            "install quipu -f ci/all-values.yaml --set=witness.feeders={{{feeder}}} \
             --set=mirror.database=postgres://{user}@127.0.0.1:{port}/quipu"
        ));
        // A reserved port makes the addresses unique among concurrent tests.
        let [high, low] = reserve_address().port().to_be_bytes();
        for (host, manifest) in (1..).zip(release.api.desired_pods()) {
            release.pods.push(Pod::new(release.api.dir(), manifest, format!("127.{high}.{low}.{host}")));
        }
        release.publish_services(false);
        Some(release)
    }

    /// Returns the member's public key.
    fn create_secrets(&self) -> String {
        self.sh("mkdir keys; for n in 0 1 2; do quipu key generate keys/quipu-node-$n.key; done");
        let member = self.sh("quipu key generate member.key");
        self.write("password", PostgresServer::PASSWORD);
        create_certificate(&self.shell.volume("tmp"), "DNS:quipu-gateway,DNS:quipu-api");
        self.upload("secret generic quipu-node-keys", "keys");
        self.write("node.token", "token-of-the-chart-tests");
        self.upload("secret generic member", "member.key node.token tls.crt");
        self.upload("secret generic database", "password");
        self.upload("secret generic tls", "tls.crt tls.key");
        member
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let script = format!("quipu() {{ command quipu --timeout 2min \"$@\"; }}\n{script}");
        self.shell.exec(&script).expect(0).out.trim().to_owned()
    }

    fn write(&self, file: &str, content: &str) {
        fs::write(self.shell.volume("tmp").join(file), content).unwrap();
    }

    /// Creates or updates a Secret or config map from the operator's files.
    fn upload(&self, object: &str, files: &str) {
        let files: Vec<_> = files.split(' ').map(|file| format!("--from-file=shell/volumes/tmp/{file}")).collect();
        let manifest = self.api.kubectl(&format!("create {object} {} --dry-run=client -o json", files.join(" ")));
        fs::write(self.api.dir().join("upload.json"), manifest.expect(0).out).unwrap();
        self.api.kubectl("apply -f upload.json").expect(0);
    }

    fn mountable(&self) -> Vec<Value> {
        self.api.list("secrets,configmaps")
    }

    fn pod(&mut self, name: &str) -> &mut Pod {
        self.pods.iter_mut().find(|pod| pod.name() == name).unwrap()
    }

    /// Points each Service's name at its pods. Before they are ready, only Services that ask for it have endpoints.
    fn publish_services(&self, are_ready: bool) {
        let mut hosts = String::new();
        for service in self.api.list("services") {
            let name = text(&service["metadata"]["name"]);
            let spec = &service["spec"];
            for pod in self.pods.iter().filter(|pod| selects(&spec["selector"], &pod.manifest)) {
                for port in items(&spec["ports"]) {
                    assert_eq!(pod.port(&port["targetPort"])["protocol"], port["protocol"], "{name}");
                }
                if are_ready || spec["publishNotReadyAddresses"] == true {
                    writeln!(hosts, "{} {name}.ledger.svc.cluster.local {name}", pod.ip).unwrap();
                }
            }
        }
        fs::write(self.api.dir().join("hosts"), hosts).unwrap();
    }

    /// Starts a node's init container, and saves its log as the public file.
    fn prepare_node(&mut self, name: &str) {
        let objects = self.mountable();
        let pod = self.pod(name);
        pod.initialise(&objects);
        pod.process().wait_for_log("\naddress = ");
        let log = pod.process().log();
        self.write(&format!("{name}.toml"), &log);
    }

    /// Follows the steps of `docs/kubernetes.md`.
    fn found_network(&mut self) {
        for name in NODES {
            self.prepare_node(name);
        }
        // A pod that is replaced during the ceremony keeps its identity.
        let objects = self.mountable();
        self.pod(NODES[0]).process().terminate();
        self.pod(NODES[0]).initialise(&objects);
        self.sh("quipu key generate admin.key
            quipu genesis organisation acme --administrator admin.key --member app=member.key --out acme.toml \
                --node quipu-node-0.toml --node quipu-node-1.toml --node quipu-node-2.toml
            quipu genesis new --name trade acme.toml --out genesis.toml");
        crate::run::founding::select_engine(&self.shell.volume("tmp").join("genesis.toml"));
        self.sh("quipu genesis sign genesis.toml --key admin.key");
        self.upload("configmap quipu-genesis", "genesis.toml");
        let objects = self.mountable();
        for pod in &mut self.pods {
            if NODES.contains(&pod.name().as_str()) {
                pod.project(&objects);
            } else {
                pod.initialise(&objects);
            }
            pod.run();
        }
        for pod in &self.pods {
            pod.wait_for(READY);
        }
        self.publish_services(true);
        let key = self
            .pod("quipu-witness-0")
            .exec("cd /var/lib/quipu/witness; grep -q ENCRYPTED witness.key && cat witness.pub")
            .expect(0)
            .out;
        let key = key.trim();
        let network = self.sh("quipu genesis show genesis.toml | sed -n 's/^network  *//p'");
        let witness = format!("{{ name = 'own', key = '{key}', address = 'quipu-witness:7800' }}");
        self.write("witnesses.toml", &format!("network = '{network}'\nthreshold = 1\nwitness = [{witness}]"));
        self.pod(NODES[0]).exec("test ! -e /etc/quipu/keys").expect(0);
    }

    /// Rotates a node's key, and saves the new one among the operator's files, but not in the Secret.
    fn rotate_key(&mut self, name: &str) {
        let pod = self.pod(name);
        pod.exec("quipu-node rotate --dir /var/lib/quipu/node").expect(0);
        let [key, public] =
            ["key", "pub.toml"].map(|end| pod.exec(&format!("cat /var/lib/quipu/node/node.next.{end}")));
        self.write(&format!("keys/{name}.key"), &key.out);
        self.write("next.toml", &public.out);
        self.sh(&format!("quipu node rotate {name} next.toml --administrator admin.key"));
        let node = self.pod(name).process();
        node.wait_until("the node has restarted itself", || node.log().matches("node started").count() > 1);
        self.pod(name).wait_for(READY);
    }

    fn has_key_on_volume(&mut self, name: &str) -> bool {
        !self.pod(name).exec("find /var/lib/quipu -type f -name '*.key'").expect(0).out.is_empty()
    }

    /// Writes through the gateway, always with the same idempotency key.
    fn put_once(&self) -> String {
        self.sh(&format!(
            r#"{CURL} --retry 20 -o reply -X PUT -H 'Idempotency-Key: "1"' --json '{{"value": "paid"}}' \
                https://quipu-gateway:7300/v1/state/default/order; cat reply"#
        ))
    }

    fn restart_each_pod(&mut self) {
        let outcome = self.put_once();
        let setting = if quipu_testkit::is_bft() { "max_clients=500" } else { "engine='paxos'" };
        self.api.helm(&format!("upgrade quipu --reuse-values --set=node.config={setting}"));
        let objects = self.mountable();
        for manifest in self.api.desired_pods().into_iter().rev() {
            let name = text(&manifest["metadata"]["name"]);
            let is_changed = self.pod(&name).manifest != manifest;
            assert_eq!(is_changed, NODES.contains(&name.as_str()), "the upgrade rolls exactly the nodes");
            self.pod(&name).process().stop();
            self.sh(&format!("quipu tx put down/{name} written"));
            let pod = self.pod(&name);
            pod.manifest = manifest;
            pod.recreate(&objects);
            pod.wait_for(READY);
        }
        assert_eq!(self.put_once(), outcome);
        for name in NODES {
            assert!(self.sh(&format!("curl -fsS {name}:7500/version")).contains(quipu_testkit::engine("paxos")));
        }
        assert_eq!(self.sh("quipu scan down/").matches("written").count(), 6);
    }

    fn check_services(&self) {
        wait_until("the mirror has each write once", || {
            self.database.admin_sql("SELECT count(*) FROM quipu.writes").is_ok_and(|count| count.trim() == "7")
        });
        self.sh("quipu witness feed --once --witnesses witnesses.toml
            quipu witness get --witnesses witnesses.toml --out cosignatures
            quipu backup create --key admin.key");
        self.sh(&format!("{CURL} --retry 20 https://quipu-api:7443/v1/state/default/order"));
        let route = |number| {
            format!(" --tcp-route quipu-node-{number}.ledger.svc.cluster.local:7400=quipu-node-{number}-tcp:7600")
        };
        self.sh(&format!("quipu get order{}", String::from_iter((0..3).map(route))));

        let monitor = &self.api.list("servicemonitors")[0]["spec"];
        let endpoint = &monitor["endpoints"][0];
        let mut jobs = Vec::new();
        for service in self.api.list("services") {
            let port = items(&service["spec"]["ports"]).find(|port| port["name"] == endpoint["port"]);
            if let Some(port) = port.filter(|_| selects(&monitor["selector"]["matchLabels"], &service)) {
                let url = format!("{}:{}{}", text(&service["metadata"]["name"]), port["port"], text(&endpoint["path"]));
                assert!(self.sh(&format!("curl -fsS {url}")).contains("quipu_"));
                jobs.push(text(&service["metadata"]["labels"][text(&monitor["jobLabel"])]));
            }
        }
        assert_eq!(jobs, ["quipu-gateway", "quipu-mirror", "quipu", "quipu-witness"]);
    }

    fn replace_a_lost_volume(&mut self) {
        let objects = self.mountable();
        let pod = self.pod(NODES[2]);
        pod.process().kill();
        fs::remove_dir_all(pod.volume("data")).unwrap();
        pod.recreate(&objects);
        assert!(!pod.process().wait_for_exit().success(), "a node must not vote again with an empty store");
        assert!(pod.process().log().contains("incarnation"));

        self.sh("rm keys/quipu-node-2.key; quipu key generate keys/quipu-node-2.key");
        self.upload("secret generic quipu-node-keys", "keys");
        self.prepare_node(NODES[2]);
        self.pod(NODES[2]).run();
        self.pod(NODES[2]).wait_for(ALIVE);
        self.sh("quipu node replace quipu-node-2 quipu-node-2.toml --administrator admin.key
            quipu node promote quipu-node-2 --administrator admin.key");
        self.pod(NODES[2]).wait_for(READY);
    }

    /// The running gateway follows an update of its config map.
    fn update_gateway_tokens(&mut self) {
        let values = fs::read_to_string(chart().join("ci/all-values.yaml")).unwrap();
        let config = &values[values.find("[[tokens]]").unwrap()..values.find("mirror:").unwrap()];
        let file = self.api.dir().join("gateway.toml");
        fs::write(&file, config.replace("default", "another")).unwrap();
        self.api.helm(&format!("upgrade quipu --reuse-values --set-file=gateway.config={}", file.display()));
        let read = format!("{CURL} --retry 20 https://quipu-gateway:7300/v1/state/default/order");
        assert!(self.sh(&read).contains("paid"));
        let objects = self.mountable();
        self.pod(GATEWAY).project(&objects);
        wait_until("the grant is withdrawn", || self.shell.exec(&read).out.contains("forbidden"));
    }

    fn add_a_relayer(&mut self) {
        self.api.helm("upgrade quipu --reuse-values --set=relay.enabled=true");
        // Pods are listed by kind and name, so the relayer's comes last.
        let manifest = self.api.desired_pods().pop().unwrap();
        self.api.create(std::slice::from_ref(&manifest)).expect(0);
        let mut pod = Pod::new(self.api.dir(), manifest, format!("{}0", self.pods.last().unwrap().ip));
        pod.recreate(&self.mountable());
        pod.wait_for(READY);
        self.pods.push(pod);
        self.publish_services(true);
        wait_until("the relayer has searched the ledger", || {
            let page = self.sh("curl -fsS quipu-relay-pods:7500/metrics");
            page.contains("quipu_relay_ledgers 1\n") && page.contains("quipu_relay_unreachable_ledgers 0\n")
        });
    }

    /// Each program accepts the wildcard address, and stays alive without a network, so an outage restarts nothing.
    fn run_each_pod_alone(&mut self) {
        let contacts = NODES.map(|name| self.sh(&format!("echo $(quipu key show keys/{name}.key)@{name}:7400")));
        self.api.helm(&format!(
            "upgrade quipu --reuse-values --set=gateway.tlsSecret=,gateway.plainHttp=true,contacts={{{}}}",
            contacts.join(",")
        ));
        let objects = self.mountable();
        for (pod, manifest) in self.pods.iter_mut().zip(self.api.desired_pods()) {
            pod.manifest = manifest;
            pod.ip = WILDCARD.to_owned();
            pod.recreate(&objects);
            pod.wait_for(ALIVE);
        }
        assert!(!self.has_key_on_volume(NODES[0]), "the Secret has its key by now");
        let node = self.pod(NODES[0]);
        assert!(!node.passes("readinessProbe"));

        let check = format!("set -- /proc/{}/cmdline\n{HEALTH_CHECK}", node.process().id());
        wait_until("the image's health check passes", || node.exec(&check).code == Some(0));
        node.exec(&format!("HEALTH_URL=http://127.0.0.1:7500/readyz; {check}")).expect(1);
        node.process().pause();
        node.exec(&check).expect(1);
    }
}
