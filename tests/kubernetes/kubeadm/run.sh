#!/bin/sh
# Tries a control plane of kubeadm on Ringbolt. See ../README.md.
#
# The node is this machine with namespaces of its own: it has its own /etc, /var/lib, addresses and
# ports, so that all paths and flags are those of a real node, and when the script ends so do its processes.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../../..
bin=$here/../bin

if [ "${1-}" != inside ]; then
	ringbolt=$(realpath "${RINGBOLT_BIN:-$root/target/release/ringbolt}")
	"$ringbolt" --version >/dev/null
	"$here/../build.sh" kube-apiserver kubeadm
	(cd "$here" && go build -trimpath -o ../bin/node ./driver)
	for tool in etcd etcdctl; do
		(cd "$root/tests/go/$tool" && go build -o ../bin/$tool .)
	done
	(cd "$root/tests/go/etcdutl" && go build -o ../bin/etcdutl go.etcd.io/etcd/etcdutl/v3)

	node=$(mktemp -d)
	if unshare --user --map-root-user --mount --net --pid --fork --kill-child \
		"$here/run.sh" inside "$node" "$ringbolt"
	then
		rm -r "$node"
	else
		echo "logs and data are in $node" >&2
		exit 1
	fi
	exit
fi

node=$2
cd "$node"
mkdir -p etc lib logs tools images/ringbolt images/etcd images/kubernetes
ln -s "$3" images/ringbolt/etcd
ln -s "$3" tools/ringbolt
ln -s "$root/tests/go/bin/etcd" images/etcd/
ln -s "$root/tests/go/bin/etcdctl" "$root/tests/go/bin/etcdutl" "$bin/kubeadm" tools/
ln -s "$bin/kube-apiserver" images/kubernetes/
sed "s|PATCHES|$root/docs/deploy/kubeadm-patches|; s|VERSION|$("$bin/kubeadm" version -o short)|" \
	"$here/config.yaml" >kubeadm.yaml
sed "s|PATCHES|$root/docs/deploy/kubeadm-patches|" "$here/join.yaml" >join.yaml
echo "127.0.0.1 localhost" >etc/hosts
mount --bind etc /etc
mount --bind lib /var/lib
# kubeadm must not find a container runtime of the host.
mount -t tmpfs none /run
ip link set lo up
# The other nodes are plugged into this bridge. A fixed address keeps it from taking one of theirs.
ip link add switch address 02:00:00:00:00:01 up type bridge
ip address add 192.0.2.10/24 dev switch
exec "$bin/node" -images="$node/images" -tools="$node/tools" -logs="$node/logs" \
	-config="$node/kubeadm.yaml" -guide="$root/docs/migrate.md"
