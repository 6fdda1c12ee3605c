//! Flags of the member itself, and Ringbolt's own.

use super::super::flag::Flag;
use super::super::flag::FlagKind::{
    Bool, BoolOr, Choice, Duration, Int, List, Size, Text, Uint, Uint32, Uint32Or, Urls,
};
use super::super::flag::Support::{Built, Hidden, Ignored, Own};

const BY_WORK: &str = "the server decides by itself when to write checkpoints and reuse log files";
const NO_BBOLT: &str = "the store is not bbolt";
const PINGS: &str = "members find out by pings whether a connection still stands";

#[rustfmt::skip]
pub(super) const MEMBER: [Flag; 31] = [
    Flag::new("name", Text, "default", Built,
        "Name of this member."),
    Flag::new("data-dir", Text, "", Built,
        "Directory of the data. Empty: the name, followed by \".etcd\"."),
    Flag::new("wal-dir", Text, "", Built,
        "A directory of its own for the log, for example on a faster disk."),
    Flag::new("snapshot-count", Uint, "10000", Ignored(BY_WORK),
        "Writes between two snapshots."),
    Flag::new("snapshot-catchup-entries", Uint, "5000", Ignored(BY_WORK),
        "Log entries kept for a follower that lags behind a snapshot."),
    Flag::new("heartbeat-interval", Uint, "100", Built,
        "Milliseconds between two heartbeats of a leader."),
    Flag::new("election-timeout", Uint, "1000", Built,
        "Milliseconds without a heartbeat until an election; at least five heartbeats."),
    Flag::new("initial-election-tick-advance", Bool, "true",
        Ignored("the first election takes as long as every other"),
        "Elect sooner at the first start."),
    Flag::new("listen-peer-urls", Urls, "http://localhost:2380", Built,
        "Where to listen for other members."),
    Flag::new("listen-client-urls", Urls, "http://localhost:2379", Built,
        "Where to listen for clients, gRPC and HTTP on one port."),
    Flag::new("listen-client-http-urls", Urls, "", Built,
        "Where to listen for HTTP alone; --listen-client-urls then serves gRPC alone."),
    Flag::new("listen-metrics-urls", Urls, "", Built,
        "Where to serve /metrics and the health checks and nothing else."),
    Flag::new("max-snapshots", Uint, "5", Ignored(BY_WORK),
        "Snapshot files to keep."),
    Flag::new("max-wals", Uint, "5", Ignored(BY_WORK),
        "Log files to keep."),
    Flag::new("memory-mlock", Bool, "false", Ignored("pages are not locked into memory; turn \
            swap off instead"),
        "Keep the store's pages in memory."),
    Flag::new("quota-backend-bytes", Int, "0", Built,
        "Size of the store above which writes that add are refused.\n\
         0: 2 GiB. Below 0: no quota."),
    Flag::new("backend-bbolt-freelist-type", Text, "", Ignored(NO_BBOLT),
        "bbolt's free list."),
    Flag::new("backend-batch-interval", Duration, "0", Ignored(NO_BBOLT),
        "Longest time between two commits of bbolt."),
    Flag::new("backend-batch-limit", Int, "0", Ignored(NO_BBOLT),
        "Most operations between two commits of bbolt."),
    Flag::new("max-txn-ops", Uint, "128", Built,
        "Most operations of a transaction."),
    Flag::new("max-request-bytes", Uint, "1572864", Built,
        "Largest write that is accepted. More than 64 MiB counts as 64 MiB."),
    Flag::new("max-concurrent-streams", Uint32, "4294967295", Built,
        "Most calls under way on one connection. Without this flag: 10,000."),
    Flag::new("grpc-keepalive-min-time", Duration, "5s", Built,
        "The server disconnects a client that pings more often."),
    Flag::new("grpc-keepalive-interval", Duration, "2h", Built,
        "Silence after which the server pings a client. 0: never."),
    Flag::new("grpc-keepalive-timeout", Duration, "20s", Built,
        "Time for the answer to such a ping. 0: no limit."),
    Flag::new("socket-reuse-port", Bool, "false", Built,
        "Set SO_REUSEPORT, so that a second process may bind the same ports."),
    Flag::new("socket-reuse-address", Bool, "false", Built,
        "Set SO_REUSEADDR. It always is, so that a restart follows at once."),
    Flag::new("raft-read-timeout", Duration, "5s", Ignored(PINGS),
        "Longest wait for bytes of another member."),
    Flag::new("raft-write-timeout", Duration, "5s", Ignored(PINGS),
        "Longest wait while writing to another member."),
    Flag::new("enable-grpc-gateway", Bool, "true", Built,
        "Serve the API as JSON below /v3/."),
    Flag::new("config-file", Text, "", Built,
        "A YAML file that holds the configuration. Flags and environment are then ignored.\n\
         Durations in it are integers, in nanoseconds."),
];

#[rustfmt::skip]
pub(super) const OWN: [Flag; 27] = [
    Flag::new("cores", Uint32Or("auto"), "auto", Own,
        "Cores to run on. 0: all that the process may use.\n\
         auto: the same, but at most 16, and at most one for each 128 MiB of memory.\n\
         These two limits always leave two cores, and one for each shard."),
    Flag::new("processors", List, "", Own,
        "Processors that the cores are pinned to, as in 2,4-7. The first one gets the log.\n\
         Empty: the server chooses them, and moves a core away from a busy one."),
    Flag::new("io", Choice(&["auto", "uring", "epoll"]), "auto", Own,
        "How the cores talk to the kernel: with io_uring, or with epoll and disk threads.\n\
         auto: io_uring where the kernel grants it for all cores, and else epoll."),
    Flag::new("shards", Uint32, "0", Own,
        "Shards of the keyspace of a new data directory, at most 16.\n\
         0: a quarter of the cores, one on up to four cores.\n\
         An existing directory keeps its number; ringbolt utl reshard changes it."),
    Flag::new("wal-sync", Choice(&["dsync", "fdatasync"]), "dsync", Own,
        "How the log becomes durable: writes with O_DSYNC, or a write and an fdatasync."),
    Flag::new("wal-depth", Uint32, "1", Own,
        "Concurrent log writes, 1 to 16. For writes of 512 KiB or more, per shard."),
    Flag::new("wal-segment-bytes", Size, "16777216", Hidden,
        "Size of a log segment."),
    Flag::new("page-cache-bytes", Size, "0", Own,
        "The most memory that the page cache grows to, at least 16 MiB.\n\
         0: an eighth of the memory that the process may use, up to 16 GiB."),
    Flag::new("memtable-bytes", Size, "0", Own,
        "The most memory for changes that no checkpoint has written, at least 16 MiB.\n\
         0: a sixteenth of the memory that the process may use, 64 to 256 MiB,\n\
         but at most an eighth.\n\
         More memory means fewer page writes, and a longer start after a crash."),
    Flag::new("write-window-bytes", Size, "524288", Own,
        "Bytes of the writes that are in flight at a time. Others wait in fair queues.\n\
         A follower forwards four times as many bytes.\n\
         It grows with the distance between members. 0: no limit, so no write passes another."),
    Flag::new("max-write-delay", Duration, "16ms", Own,
        "The longest time for which a busy leader lets writes gather, at most 100ms.\n\
         That saves CPU time on every member. 0 turns it off."),
    Flag::new("max-connections", Uint32, "20000", Own,
        "Most open connections of clients. 0: as many as the limit on open files allows."),
    Flag::new("max-concurrent-snapshots", Uint32, "2", Own,
        "Most snapshots under way at a time. Each needs memory and disk space. 0: no limit."),
    Flag::new("max-waiting-logins", Uint32, "0", Own,
        "Most passwords that wait to be checked. 0: 64 for each core, up to 1,024."),
    Flag::new("answer-buffer-bytes", Size, "0", Own,
        "Memory for answers that clients have not read yet, at least 16 MiB.\n\
         0: 256 MiB, or less if the process may use less than 2 GiB.\n\
         It bounds sorted or filtered lists, lists in transactions, and answers in JSON."),
    Flag::new("unread-timeout", Duration, "2m", Own,
        "A stream ends if its client reads nothing of a waiting answer for so long. 0: never."),
    Flag::new("kubernetes-prefix", Text, "/registry", Own,
        "The --etcd-prefix of the API servers. Below it leases come first and events last."),
    Flag::new("log-retention-bytes", Size, "4294967296", Own,
        "Most bytes of log that stay on disk for members that are away.\n\
         A member that has missed more copies a store; the log after that copy is held besides.\n\
         A full disk releases this log."),
    Flag::new("initial-storage-format", Choice(&["1", "2", "3"]), "3", Own,
        "Storage format of a new cluster. Give all of its initial members the same one.\n\
         Earlier releases can join with 1 or 2. Both hold writes of up to 3 MiB,\n\
         and 1 is slower with large values."),
    Flag::new("first-start", Bool, "false", Own,
        "This member has never run, so it may vote before a quorum of the others has admitted it.\n\
         Use it once. If the member has run before, the cluster can lose acknowledged writes."),
    Flag::new("take-over", BoolOr("majority"), "false", Own,
        "Go on with the data directory of a stopped etcd, once all voters have imported theirs.\n\
         =majority: a quorum is enough, if no etcd answers. No effect on Ringbolt's own data.\n\
         Entries that may not be committed stay in the log; the next leader decides them."),
    Flag::new("move-from", Text, "", Own,
        "Path of the etcd binary that has served on this directory. It keeps serving as a child,\n\
         until `ringbolt utl move --switch`. No effect without etcd's data."),
    Flag::new("page-scrub-interval", Duration, "24h", Own,
        "Pause between two checks of all pages on disk. 0: no checks."),
    Flag::new("audit-interval", Duration, "1m", Own,
        "Least time between two audits, in which the members compare their state.\n\
         A large store takes longer, since an audit uses at most 2 % of a core. 0: no audits."),
    Flag::new("core-stall-timeout", Duration, "30s", Own,
        "The server exits with code 70 if a core sleeps for so long while work waits for it.\n\
         0: it only logs a warning."),
    Flag::new("checkpoint-records", Uint, "400000", Hidden,
        "Changes after which a checkpoint is due."),
    Flag::new("version", Bool, "false", Own,
        "Print the version and exit."),
];
