# One member on this kernel, with io_uring and with epoll.
# shellcheck shell=dash disable=SC2016,SC2034 # `check` expands its command.
start() {
	ringbolt --data-dir /data/store --shards 2 --memtable-bytes 16MiB "$@" >>/tmp/log 2>&1 &
	pid=$!
}
ready() { within 90 'wget -qO- http://127.0.0.1:2379/readyz' || { tail -n 3 /tmp/log && false; }; }
fill() { for number in $(seq 8); do etcdctl put "big$number" </tmp/big || return; done; }
# Percent of the idle time that counts as iowait, rounded down.
iowait() {
	{ head -n 1 /proc/stat && sleep 5 && head -n 1 /proc/stat; } |
		awk 'NR == 1 { i = $5; w = $6 } NR == 2 { print int(100 * ($6 - w) / ($5 - i + $6 - w + 1)) }'
}
ticks() { awk '{ print $14 + $15 }' "/proc/$pid/stat"; }
head -c 1400000 /dev/urandom >/tmp/big
for number in $(seq 100); do printf 'GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n'; done >/tmp/ask

for io in uring epoll; do
	start --io $io
	check "$io: serves and makes checkpoints" 'ready && fill && before=$(etcdctl endpoint hashkv)'
	kill -9 $pid
	wait $pid 2>/dev/null
	start --io $io --wal-sync fdatasync
	check "$io: the same store after kill -9" 'ready && [ "$(etcdctl endpoint hashkv)" = "$before" ]'
	check "$io: under 1 % iowait when idle" 'etcdctl put a b && etcdctl defrag && sleep 8 && [ $(iowait) = 0 ]'
	# nc closes its sending side at the end of its input, and sleep reads nothing.
	kill -STOP $pid
	# shellcheck disable=SC2216
	nc 127.0.0.1 2379 </tmp/ask | sleep 17 &
	sleep 2
	kill -CONT $pid
	check "$io: a half-closed client costs no CPU" 'sleep 10; before=$(ticks); sleep 3; [ $(($(ticks) - before)) -lt 45 ]'
	check "$io: ends by SIGTERM" 'kill $pid; wait $pid; [ $? = 143 ]'
done
check 'no error' '! grep -E "\"(fatal|panic|error)\"," /tmp/log && ! dmesg | grep -E "WARNING:|BUG:"'
finish
