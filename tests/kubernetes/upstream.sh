#!/bin/bash
# Runs the tests that other projects have for their store. See README.md.
#
#   tests/kubernetes/upstream.sh                 all suites
#   tests/kubernetes/upstream.sh cilium vitess   only these; the third is kubernetes
#
# Sources, programs and logs stay in LAB, by default target/upstream.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
[[ ${1:-} != -h && ${1:-} != --help ]] || exec sed -n '2,/^set /s/^# \?//p' "$0"
lab=$(realpath -m "${LAB:-$here/../../target/upstream}")
export GOFLAGS=-mod=mod CGO_ENABLED=0

declare -A modules=(
	[kubernetes]="k8s.io/kubernetes v1.37.2"
	[cilium]="github.com/cilium/cilium v1.20.5"
	[vitess]="vitess.io/vitess v0.24.4"
)
declare -A packages=(
	[kubernetes]=$(echo ./test/integration/{etcd,apiserver,garbagecollector,controlplane/transformation})
	[cilium]=./pkg/kvstore/...
	[vitess]=./go/vt/topo/etcd2topo
)

# Runs one program of tests. This happens in namespaces that end with it, and whose network leads nowhere.
inside() {
	ip link set lo up
	# An API server wants a default route.
	ip link add near up type veth peer name far
	ip link set far up
	ip address add 192.0.2.1/24 dev near
	ip route add default via 192.0.2.2
	if [[ $1 == cilium ]]; then
		etcd --data-dir "$TMPDIR/store" --{listen,advertise}-client-urls=http://127.0.0.1:4002 &>"$TMPDIR/store.log" &
		for _ in {1..300}; do
			! grep -qs 'ready to serve client requests' "$TMPDIR/store.log" || break
			sleep 0.1
		done
	fi
	INTEGRATION_TESTS=true VTDATAROOT=$TMPDIR "$2" -test.v -test.timeout=60m -test.run="${RUN:-}"
}

# Builds and runs the tests of the package in a folder, and prints how they have ended.
try() {
	local suite=$1 folder=$2 status=0
	local name=$suite-${folder##*/}
	local log=$lab/logs/$name.log
	echo "=== $name"
	go test -C "$folder" -c -vet=off -ldflags='-s -w' -o "$lab/bin/$name.test" || return
	rm -rf "$scratch" && mkdir "$scratch"
	(cd "$folder" && TMPDIR=$scratch unshare --user --map-root-user --net --pid --mount-proc --kill-child \
		"$here/upstream.sh" inside "$suite" "$lab/bin/$name.test") &>"$log" || status=$?
	grep -a '^--- FAIL' "$log" || true
	for word in PASS FAIL SKIP; do printf '%s %s, ' "$(grep -ac "^--- $word" "$log")" $word; done
	echo "exit code $status; see $log"
	! grep -aq '^--- PASS' "$log" || has_passed_any=1
	return $status
}

[[ ${1:-} != inside ]] || { inside "${@:2}"; exit; }
(($#)) || set -- cilium vitess kubernetes
for suite; do
	[[ -v modules[$suite] ]] || { echo "$suite is no suite; there are: ${!modules[*]}" >&2 && exit 2; }
done
server=${RINGBOLT_BIN:-$here/../../target/release/ringbolt}
[[ ${JUDGE:-} != etcd ]] || server=$(command -v "${ETCD_BIN:-etcd}") || { echo "set ETCD_BIN to an etcd" >&2 && exit 2; }
[[ -x $server ]] || { echo "$server is missing; build it, or set RINGBOLT_BIN" >&2 && exit 2; }
mkdir -p "$lab"/{bin,logs}
install "$server" "$lab/bin/etcd"
PATH=$lab/bin:$PATH
# The paths of sockets must be short.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

failed=() has_passed_any=0
for suite; do
	read -r module version <<<"${modules[$suite]}"
	source=$lab/$suite-$version
	rm -f "$lab/logs/$suite"-*.log
	"$here/fetch.sh" "$module" "$version" "$source"
	[[ $suite != vitess ]] || go build -C "$source" -o "$lab/bin/" ./go/cmd/vtctldclient
	# shellcheck disable=SC2086 # Several packages.
	folders=$(go list -C "$source" -f '{{if or .TestGoFiles .XTestGoFiles}}{{.Dir}}{{end}}' ${packages[$suite]})
	for folder in $folders; do
		try "$suite" "$folder" || failed+=("$suite-${folder##*/}")
	done
	[[ -n ${RUN:-} ]] || grep -aqs '^--- PASS' "$lab/logs/$suite"-*.log || failed+=("$suite (no test has passed)")
done
((${#failed[@]} == 0)) || { echo "=== FAILED: ${failed[*]}" >&2 && exit 1; }
((has_passed_any)) || { echo "=== FAILED: no test has run" >&2 && exit 1; }
echo "=== passed"
