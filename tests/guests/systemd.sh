# The Debian package and its unit.
# shellcheck shell=bash disable=SC2016 # `check` expands its command.
restart() {
	systemctl daemon-reload
	systemctl restart ringbolt || { journalctl -u ringbolt -o cat -n 3 && false; }
}

systemctl --version | head -n 1
mkdir -p /var/lib/etcd/member
check 'installs, and warns of the data of an etcd' 'dpkg -i /lab/ringbolt.deb 2>&1 | grep "/var/lib/etcd has data"'
check 'serves on io_uring' 'systemctl enable ringbolt && restart && etcdctl put a b &&
	curl -s 127.0.0.1:2379/metrics | grep backend=\"uring\"'
check 'serves after kill -9' 'systemctl kill -s KILL ringbolt; sleep 6; within 60 "etcdctl get a | grep b"'
check 'stops cleanly, and is saved' 'systemctl stop ringbolt && ! systemctl is-failed ringbolt &&
	etcdutl snapshot save --data-dir /var/lib/ringbolt/data /root/s.db'
check 'serves the restored snapshot' 'mv /var/lib/ringbolt/data /root/old &&
	etcdutl snapshot restore /root/s.db --data-dir /var/lib/ringbolt/data &&
	chown -R --reference=/var/lib/ringbolt /var/lib/ringbolt/data && restart && etcdctl get a | grep b'
add_address
mkdir -p /etc/systemd/system/ringbolt.service.d
printf '%s\n' '[Service]' ExecStart= \
	'ExecStart=/usr/bin/ringbolt --data-dir /var/lib/ringbolt/any --name a --listen-peer-urls http://0.0.0.0:2380' \
	>/etc/systemd/system/ringbolt.service.d/any.conf
check "advertises the node's address" 'restart && etcdctl member list | grep 192.0.2.1'
check 'stops when the package is removed' 'dpkg -r ringbolt && ! systemctl is-active ringbolt'
finish
