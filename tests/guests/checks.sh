# Stands before the script of each guest. These scripts change their machine: never run them outside.
# shellcheck shell=dash
passed=0 failed=0
export PATH="$PATH:/lab/bin" SYSTEMD_PAGER='' SYSTEMD_COLORS=0
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=30s

# check NAME COMMAND
check() {
	if eval "$2" >/tmp/said 2>&1; then
		passed=$((passed + 1))
		echo "ok   $1 [$(cut -d. -f1 /proc/uptime) s]"
	else
		failed=$((failed + 1))
		echo "FAIL $1"
		tail -n 4 /tmp/said | cut -c1-420 | sed 's/^/       /'
	fi
}

# within SECONDS COMMAND
within() {
	local end=$(($(date +%s) + $1))
	until eval "$2"; do
		[ "$(date +%s)" -lt $end ] || return 1
		sleep 1
	done
}

# Gives the node the address 192.0.2.1 and a default route.
add_address() {
	ip link add lab type dummy
	ip address add 192.0.2.1/24 dev lab
	ip link set lab up
	ip route add default dev lab
}

finish() { echo "$passed passed, $failed failed"; }

echo
uname -r
