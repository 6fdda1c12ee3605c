# The image under podman.
# shellcheck shell=bash disable=SC2016,SC2034 # `check` expands its command.
image=localhost/ringbolt:0.2.0 profile='--security-opt seccomp=/lab/deploy/seccomp.json'
run='run --pull never --network none --log-driver k8s-file'
serves() { within 90 "podman exec $1 etcdctl put a b" && podman logs "$1" 2>&1 | grep "\"io\":\"$2\".*$3"; }

podman --version
check 'loads the image' 'podman load -i /lab/ringbolt.tar'
check "the default profile and the command of etcd's image: epoll" \
	'podman $run -d --name a $image /usr/local/bin/etcd --data-dir /var/lib/etcd && serves a epoll seccomp'
check 'the tools work there' 'podman exec a etcdctl snapshot save /tmp/s.db &&
	podman exec a etcdutl snapshot restore /tmp/s.db --data-dir /tmp/restored'
check 'stops with 0' 'podman stop -t 30 a && [ $(podman wait a) = 0 ]'
check 'our profile, runc and no capabilities: io_uring' \
	'podman --runtime runc $run -d --name b $profile --cap-drop all $image --data-dir /var/etcd && serves b uring'
check '64 KiB of locked memory: epoll' \
	'podman $run -d --name c $profile --ulimit memlock=65536:65536 $image && serves c epoll locked'
finish
