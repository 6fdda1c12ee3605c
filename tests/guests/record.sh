# The guest of `power-cut`: a member works on /dev/vdc, and dm-log-writes records that on /dev/vdd.
# shellcheck shell=dash disable=SC2016,SC2154 # `check` expands its command, and /lab/case sets variables.
# shellcheck source=/dev/null
. /lab/case
dm() { LD_LIBRARY_PATH=/lab/lib dmsetup --noudevsync "$@"; }
start() {
	# shellcheck disable=SC2086 # These are several flags.
	LD_PRELOAD=${unsynced:+/lab/no-sync.so} UNSYNCED=$unsynced ringbolt --data-dir /mnt/store $flags >>/tmp/log 2>&1 &
	pid=$!
}
load() {
	within 90 'wget -qO- http://127.0.0.1:32450/readyz' || { tail -n 3 /tmp/log && return 1; }
	powercut load -device recorded -seed "$1" -writes 800
}

mkdir /mnt
check 'the disk is recorded' 'dm create recorded --table "0 $(cat /sys/block/vdc/size) log-writes /dev/vdc /dev/vdd" &&
	mount -t $filesystem /dev/dm-0 /mnt'
start
check 'a new member takes writes' 'load $seed'
kill -9 $pid
wait $pid 2>/dev/null
start
check 'it takes more after kill -9' 'load $((seed + 1))'
check 'it stops' 'kill $pid; wait $pid; umount /mnt && dm remove recorded'
finish
