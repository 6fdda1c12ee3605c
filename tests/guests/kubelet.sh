# kubeadm's own static pod with only another image, under a kubelet and containerd. The sysctl denies
# io_uring. The timeouts are longer, since the processor is emulated.
# shellcheck shell=bash disable=SC2016,SC2034 # `check` expands its command.
add_address
echo 2 >/proc/sys/kernel/io_uring_disabled
mkdir -p /etc/containerd
printf '%s\n' 'version = 2' '[plugins."io.containerd.grpc.v1.cri"]' 'sandbox_image = "localhost/pause:1"' \
	>/etc/containerd/config.toml
cat >/root/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.0.2.1}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short | grep -o '^v[0-9.]*')
encryptionAlgorithm: ECDSA-P256
etcd: {local: {extraArgs: [{name: heartbeat-interval, value: "500"}, {name: election-timeout, value: "5000"}]}}
END
cat >/root/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: /etc/kubernetes/manifests
enableServer: false
address: 127.0.0.1
readOnlyPort: 32455
makeIPTablesUtilChains: false
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
END
pki=/etc/kubernetes/pki/etcd manifest=/etc/kubernetes/manifests/etcd.yaml
tls=(--endpoints https://127.0.0.1:2379 --cacert "$pki/ca.crt" --cert "$pki/server.crt" --key "$pki/server.key"
	--dial-timeout 30s --command-timeout 60s)
unset ETCDCTL_COMMAND_TIMEOUT ETCDCTL_DIAL_TIMEOUT
status() { curl -s 127.0.0.1:32455/pods | jq -Mer ".items[0].status.containerStatuses[0] | $1"; }
inside() { ctr -n k8s.io task exec --exec-id "e$RANDOM" "$(status .containerID | cut -d/ -f3)" "$@"; }
write_manifest() {
	for phase in "certs etcd-"{ca,server,peer} "etcd local"; do
		# shellcheck disable=SC2086 # A phase is two words.
		kubeadm init phase $phase --config /root/kubeadm.yaml || return
	done
	sed -i 's|image: .*|image: localhost/ringbolt:0.2.0|' $manifest && grep RuntimeDefault $manifest
}
# A second member, outside the pod.
join() {
	etcdctl "${tls[@]}" member add second --peer-urls https://192.0.2.1:32411 >/tmp/added || return
	grep ^ETCD_ /tmp/added | xargs -I{} echo {} >/tmp/variables
	mapfile -t variables </tmp/variables
	env "${variables[@]}" ringbolt --data-dir /root/second --heartbeat-interval 500 --election-timeout 5000 \
		--{listen,advertise}-client-urls=http://127.0.0.1:32401 --listen-peer-urls https://192.0.2.1:32411 \
		--peer-cert-file $pki/peer.crt --peer-key-file $pki/peer.key --peer-trusted-ca-file $pki/ca.crt \
		>/tmp/second 2>&1 &
	within 120 'etcdctl --endpoints 127.0.0.1:32401 get /a | grep b' || { tail -n 3 /tmp/second && false; }
}

containerd --version
kubelet --version
check 'containerd takes the image' 'systemctl start containerd &&
	ctr -n k8s.io image import /lab/pause.tar && ctr -n k8s.io image import /lab/ringbolt.tar'
check 'kubeadm writes its manifest' write_manifest
kubelet --config /root/kubelet.yaml >/tmp/kubelet 2>&1 &
check 'the pod is ready' 'within 400 "sleep 4; status .ready" ||
	{ grep ^E /tmp/kubelet | tail -n 3; tail -n 1 /var/log/pods/*/etcd/*; false; }'
check "it runs under the runtime's profile" 'grep "^Seccomp:.2" /proc/$(pgrep -x etcd)/status'
check 'the metric shows epoll' 'curl -s 127.0.0.1:2381/metrics | grep "^ringbolt_io_backend{backend=\"epoll\""'
check 'etcdctl works in the container' 'inside etcdctl "${tls[@]}" put /a b &&
	inside etcdctl "${tls[@]}" get / --prefix --keys-only | grep /a'
check 'a member joins with peer TLS' join
check 'the pod has not restarted' '[ $(status .restartCount) = 0 ]'
finish
