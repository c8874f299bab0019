#!/bin/bash
# Runs the Helm chart on a kubelet, with the commands of docs/kubernetes.md, while a client writes through its gateway.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/guest.sh"
. "$(dirname "$0")/cluster.sh"

chart=$CHECKOUT/node/packaging/helm/quipu
nodes=(acme-node-0 acme-node-1 acme-node-2)
token='token-of-the-chart-test'

put() {
    curl -fsS --max-time 30 -X PUT --oauth2-bearer $token --json '{"value": "written"}' \
        "http://acme-gateway.default.svc.cluster.local:7300/v1/state/default/${1/\//%2F}" | grep '"status":"applied"'
}
upgrade() { quietly helm upgrade acme "$chart" --reuse-values "$@"; }
await_ready() { retry 900 kubectl wait --for=condition=Ready "${@/#/pod/}"; }
has_logged() { kubectl logs "$1" -c prepare | grep "$2"; }
pod_ids() { kubectl get pods "$@" -o 'jsonpath={.items[*].metadata.uid}'; }
administer() { quietly quipu "$@" --administrator admin.key --timeout 10min; }
upload_keys() { kubectl create secret generic acme-node-keys --from-file=keys --dry-run=client -o yaml | kubectl apply -f -; }

# Recreates pods that node.maintenance lists.
hold() {
    quietly kubectl delete pod "$@"
    for pod; do retry 600 has_logged "$pod" node.maintenance; done
}

install_chart() {
    mkdir keys
    quietly quipu key generate keys/acme-node-0.key
    QUIPU_PASSPHRASE=example quietly quipu key generate keys/acme-node-1.key --encrypt
    quietly quipu key generate keys/acme-node-2.key
    quietly upload_keys
    quietly kubectl create secret generic acme-passphrase --from-literal=passphrase=example
    cat >values.yaml <<END
image: {tag: first}
node:
  replicas: 3
  # An emulated processor that also starts pods misses the default deadlines.
  config: "timing = { election_ms = 4000, heartbeat_ms = 1000 }"
  env: [{name: QUIPU_NODE_PASSPHRASE, valueFrom: {secretKeyRef: {name: acme-passphrase, key: passphrase}}}]
  storage: {size: 1Gi}
  resources: {requests: {cpu: 100m, memory: 256Mi}}
gateway:
  enabled: true
  keySecret: acme-member
  plainHttp: true
  storage: {size: 1Gi}
  resources: {requests: {cpu: 100m}}
  config: |
    [[tokens]]
    name = "test"
    sha256 = "$(printf %s $token | sha256sum | cut -d' ' -f1)"
    key = "/etc/quipu/keys/member.key"
    namespaces = ["default"]
    access = "write"
END
    quietly helm install acme "$chart" -f values.yaml
    for pod in "${nodes[@]}"; do
        retry 900 has_logged "$pod" '^address = '
        kubectl logs "$pod" -c prepare >"$pod.toml"
    done
    found_network "${nodes[@]/%/.toml}"
    quietly kubectl create secret generic acme-member --from-file=member.key
    quietly kubectl create configmap acme-genesis --from-file=genesis.toml
    await_ready "${nodes[@]}" acme-gateway-0
}

delete_each_pod() {
    for pod in "${nodes[@]}" acme-gateway-0; do
        quietly kubectl delete pod "$pod"
        await_ready "${nodes[@]}" acme-gateway-0
        await_writes
        passed "$pod is back after its deletion"
    done
}

roll_out() {
    local before
    before=$(wc -l <acknowledged)
    upgrade --set image.tag=second
    for workload in acme-node acme-gateway; do
        quietly kubectl rollout status statefulset/$workload --timeout 20m
    done
    [ "$(kubectl get pods -o 'jsonpath={.items[*].spec.containers[0].image}' | grep -o :second | wc -l)" = 4 ] ||
        fail "a pod still has the old image"
    has_acknowledged $((before + 1)) || fail "no write was acknowledged during the upgrade"
    await_writes
    passed "helm upgrade has replaced all pods"
}

# The second backup shares hard links with the first.
fetch_backups() {
    administer backup create --node acme-node-0
    await_writes
    administer backup create --node acme-node-0
    kubectl exec acme-node-0 -- tar -c --hard-dereference -C /var/lib/quipu/node backups | tar -x
    backups=(backups/*)
    [ ${#backups[@]} = 2 ] || fail "expected two backups: ${backups[*]}"
    for backup in "${backups[@]}"; do
        quietly quipu backup verify "$backup" --genesis genesis.toml
    done
    passed "both backups verify outside the cluster"
}

restore_backup() {
    local others
    others=$(pod_ids acme-node-0 acme-node-2 acme-gateway-0)
    upgrade --set 'node.maintenance={1}'
    hold acme-node-1
    tar -c -C "${backups[1]}" . | quietly kubectl exec -i acme-node-1 -c prepare -- sh -ec '
        cd /var/lib/quipu; mkdir backup; tar -x -C backup; mv node node.old
        quipu backup restore backup node --genesis /etc/quipu/genesis/genesis.toml --default-settings \
            --name acme-node-1 --address acme-node-1.default.svc.cluster.local:7400'
    kubectl exec acme-node-1 -c prepare -- cat /var/lib/quipu/node/node.pub.toml >acme-node-1.toml
    kubectl exec acme-node-1 -c prepare -- cat /var/lib/quipu/node/node.key >keys/acme-node-1.key
    quietly upload_keys
    administer node replace acme-node-1 acme-node-1.toml
    upgrade --set-json 'node.maintenance=[]'
    await_ready acme-node-1
    administer node promote acme-node-1
    [ "$(pod_ids acme-node-0 acme-node-2 acme-gateway-0)" = "$others" ] || fail "the restore has replaced another pod"
    await_writes
    passed "a node restored from a backup votes, and no other pod was replaced"
}

# The restored node is the survivor, so the last check reads its chain.
force_recovery() {
    local recover=(kubectl exec -i acme-node-1 -c prepare -- quipu-node recover --dir /var/lib/quipu/node)
    # A recovery discards what the survivor lacks. A ready node has all that was committed before the request.
    retry 300 kubectl exec acme-node-1 -- curl -fsS 127.0.0.1:7500/readyz
    upgrade --set 'node.maintenance={0,1,2}'
    hold acme-node-0 acme-node-2
    hold acme-node-1
    quietly "${recover[@]}" --request /tmp/recovery.request </dev/null
    kubectl exec acme-node-1 -c prepare -- cat /tmp/recovery.request >recovery.request
    quietly quipu request sign recovery.request --administrator admin.key
    quietly "${recover[@]}" --signed /dev/stdin <recovery.request
    upgrade --set 'node.maintenance={0,2}'
    await_ready acme-node-1
    # The genesis has the key that the node had before the restore.
    QUIPU_CONTACTS=$(sed -n 's/^key = "\(.*\)"/\1/p' acme-node-1.toml)@acme-node-1.default.svc.cluster.local:7400
    export QUIPU_CONTACTS
    quietly quipu tx put recovered yes --key member.key --timeout 5min
    passed "the restored node goes on alone after a forced recovery"
}

start_cluster
for volume in a b c d; do add_volume $volume; done
passed "the kubelet is ready"
install_chart
start_writer put
await_writes
passed "three nodes, one with an encrypted key, take writes through the gateway"
delete_each_pod
roll_out
fetch_backups
restore_backup
stop_writer
check_no_write_is_lost
force_recovery
check_no_write_is_lost
