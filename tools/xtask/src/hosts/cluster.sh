# shellcheck shell=bash
# A Kubernetes cluster whose only machine is the guest. The control plane and the DNS server run outside the guest, in
# the step's namespaces, because they change nothing on their machine and emulation would slow them down.

SERVICES=198.51.100.0/24
PODS=203.0.113.0/24
export KUBECONFIG=$PWD/kubeconfig

# Usage: serve PROGRAM ARGUMENT...
serve() { "$@" >"$1.log" 2>&1 & }

start_control_plane() {
    # This one certificate is every server's, every client's, and their authority.
    quietly openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout tls.key \
        -out tls.crt -addext subjectAltName=IP:192.0.2.1,IP:192.0.2.2
    quietly kubectl config set-cluster test --server=https://192.0.2.1:6443 --certificate-authority=tls.crt --embed-certs
    quietly kubectl config set-credentials test --client-certificate=tls.crt --client-key=tls.key --embed-certs
    quietly kubectl config set-context test --cluster=test --user=test
    quietly kubectl config use-context test

    serve etcd --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379
    serve kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=192.0.2.1 --advertise-address=192.0.2.1 \
        --service-cluster-ip-range=$SERVICES --anonymous-auth=false --client-ca-file=tls.crt \
        --tls-cert-file=tls.crt --tls-private-key-file=tls.key --service-account-issuer=test \
        --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key \
        --kubelet-client-certificate=tls.crt --kubelet-client-key=tls.key --kubelet-preferred-address-types=InternalIP
    retry 120 kubectl get --raw /readyz
    serve kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false \
        --node-monitor-grace-period=10m
    serve kube-scheduler --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false
    quietly kubectl label namespace default pod-security.kubernetes.io/enforce=restricted

    printf '. {\n bind 192.0.2.1\n kubernetes cluster.local {\n  kubeconfig kubeconfig test\n }\n}\n' >Corefile
    serve coredns
    echo 'nameserver 192.0.2.1' >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    ip route add $SERVICES via 192.0.2.2
    ip route add $PODS via 192.0.2.2
}

# Writes an image archive with an empty layer, which is also the sandbox of each pod. The chart sets all commands.
write_image() {
    mkdir image
    tar -cf image/layer.tar -T /dev/null
    cat >image/config.json <<END
{"architecture": "amd64", "os": "linux",
 "config": {"Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"], "Entrypoint": ["sleep", "infinity"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <image/layer.tar | cut -d' ' -f1)"]}}
END
    echo '[{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": ["quipu:first", "quipu:second"]}]' \
        >image/manifest.json
    tar -cf "$1" -C image config.json layer.tar manifest.json
}

configure_machine() {
    install -t root/usr/local/bin "$(command -v kubelet)" "$(command -v kube-proxy)"
    install -t root/srv/base/usr/bin "$PROGRAMS/quipu" "$PROGRAMS/quipu-node"
    cp kubeconfig tls.crt tls.key root/srv
    write_image root/srv/image.tar
    cat >root/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/quipu:first"
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }
END
    install -D -m 0644 /dev/stdin root/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$PODS"}}]}
END
    cat >root/srv/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: /srv/tls.crt}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
tlsCertFile: /srv/tls.crt
tlsPrivateKeyFile: /srv/tls.key
cgroupDriver: cgroupfs
clusterDNS: [192.0.2.1]
clusterDomain: cluster.local
resolvConf: ""
runtimeRequestTimeout: 10m
localStorageCapacityIsolation: false
END
}

# Adds a volume with a file system of its own, so that it gets the pod's fsGroup and has a lost+found.
add_volume() {
    quietly guest "truncate -s 1G /srv/$1.ext4; mke2fs -q -t ext4 /srv/$1.ext4; mkdir /mnt/$1; mount /srv/$1.ext4 /mnt/$1"
    quietly kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /mnt/$1}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [guest]}]}]
END
}

start_cluster() {
    start_control_plane
    mount_disk
    configure_machine
    boot
    # Unpacking a whole image would take minutes, so this moves its files into the empty layer.
    # The kubelet exits if it registers too slowly.
    quietly guest "modprobe -a overlay br_netfilter nf_conntrack
        sysctl net.ipv4.ip_forward=1
        systemctl start containerd
        ctr --namespace k8s.io images import /srv/image.tar
        mv /srv/base/* /var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots/1/fs
        systemd-run --unit kubelet --property Restart=always \
            kubelet --config /srv/kubelet.yaml --kubeconfig /srv/kubeconfig --node-ip 192.0.2.2
        systemd-run --unit kube-proxy --property Restart=always \
            kube-proxy --kubeconfig /srv/kubeconfig --proxy-mode iptables --cluster-cidr $PODS"
    retry 600 kubectl wait node/guest --for=condition=Ready
}
