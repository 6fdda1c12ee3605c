//! The limits that several files need, with what happens at each.

/// Streams per connection without --max-concurrent-streams. h2 refuses more.
pub const STREAMS_PER_CONNECTION: u32 = 10_000;
/// Header list of a request. A larger one resets the stream.
pub const HEADER_LIST_BYTES_MAX: u32 = 64 << 10;
/// Bytes queued in h2 per stream before a sender waits.
pub const SEND_BUFFER_BYTES: usize = 256 << 10;
/// Largest slice of a bulk answer handed to h2 at once, so that small messages can go between.
pub const BULK_SLICE_BYTES: usize = 64 << 10;
/// Preface and SETTINGS have to arrive within this.
pub const PREFACE_TIMEOUT_MS: u64 = 5_000;
/// Encrypted bytes that a core reads of one connection at a time.
pub const TLS_READ_BYTES: usize = 64 << 10;
/// The head of one frame between members, and its body: more than any answer can be, which is the
/// largest thing that they send.
pub const PEER_FRAME_BYTES_MAX: usize = 2 * ANSWERS_BYTES_MAX;
/// Time for the first words of a connection between members, TLS included.
pub const PEER_GREETING_MS: u64 = 5_000;
/// Bytes that are read from a connection before they are looked at. This bounds the small
/// DATA frames that h2 holds, each of which costs far more memory than its bytes.
pub const ROUND_READ_BYTES: usize = 64 << 10;
/// Answers handed to h2 on one connection and not written. Above it the rest waits.
pub const CONNECTION_UNSENT_BYTES_MAX: usize = 256 << 10;
/// Default of --answer-buffer-bytes: memory of answers that no client has taken, in the whole
/// process. From half of it on a large list is read in pieces as its client takes them. Above it a
/// large answer is refused that cannot be read so: a sorted or filtered list, or a transaction.
pub const ANSWERS_BYTES_MAX: usize = 256 << 20;
/// Bytes of one piece of a list, about: what a client holds that does not read.
pub const ANSWER_PIECE_BYTES: usize = 128 << 10;
/// Default of --unread-timeout: a client that takes nothing of a waiting answer or event for this
/// long loses the stream.
pub const ANSWER_IDLE_MS: u64 = 120_000;
/// Parts of requests gathered on a core, unless flags raise it. Above it a call that needs more is
/// refused.
pub const CORE_REQUEST_BYTES_MAX: usize = 256 << 20;
/// Messages that wait to be written on one stream. Above it the stream is not read.
pub const STREAM_QUEUE_MESSAGES_MAX: usize = 1_024;
/// The rest of a request must follow its first bytes within this. Else the call is ended: what it
/// holds counts towards `CORE_REQUEST_BYTES_MAX`.
pub const REQUEST_REST_MS: u64 = 30_000;
/// Messages that the body of one call in JSON holds. One more is refused.
pub const JSON_REQUESTS_MAX: usize = 128;
/// Headers of an HTTP/1 request. One more is refused.
pub const HTTP1_HEADERS_MAX: usize = 128;
/// Bytes read at once from an HTTP/1 connection; so much may come ahead of its turn.
pub const HTTP1_READ_BYTES: usize = 4 << 10;
/// An HTTP/1 request must be read whole within this. Else it is refused.
pub const HTTP1_HEAD_TIMEOUT_MS: u64 = 10_000;
/// An HTTP/1 connection that asks nothing for this long is closed.
pub const HTTP1_IDLE_TIMEOUT_MS: u64 = 120_000;
/// Default of --max-request-bytes: a larger write is refused as too large.
pub const REQUEST_BYTES_MAX: usize = 1_572_864;
/// What a gRPC message may have above --max-request-bytes before it is refused unread.
pub const REQUEST_OVERHEAD_BYTES: usize = 512 << 10;
/// The largest write that a log and a store hold. A higher --max-request-bytes counts as this.
pub const REQUEST_BYTES_CEILING: usize = 64 << 20;
/// The same before storage format 3. A larger write is refused until the format is upgraded.
pub const OLD_FORMAT_REQUEST_BYTES_MAX: usize = 3 << 20;
/// Default of --max-txn-ops.
pub const TXN_OPS_MAX: usize = 128;
/// Depth of nested transactions. A deeper one is refused.
pub const TXN_DEPTH_MAX: usize = 32;
/// Writes admitted and not answered. Above it: too many requests. It is more than the fair queues
/// and their window hold, so that these choose which write is refused.
pub const ADMITTED_MAX: i64 = 8_000;
/// Further places for critical writes and others: see `frontend/grpc/overflow.rs`.
pub const ADMITTED_RESERVE: i64 = 2_000;
/// Writes that wait in the fair queues of all shards. With one more the longest flow loses its
/// newest: too many requests.
pub const WRITES_WAITING_MAX: usize = 5_000;
/// Operations under way at the coordinator, calls that wait for a term, and writes that have
/// met the quota: so many of each. One more is refused: too many requests.
pub const OPERATIONS_MAX: usize = (ADMITTED_MAX + ADMITTED_RESERVE) as usize;
/// Keep-alives and grants that wait for a lease to be gone. One more is refused: too many requests.
pub const LEASE_WAITING_MAX: usize = 65_536;
/// Records that one slice of a long read visits before other work gets its turn.
pub const READ_SLICE_RECORDS: usize = 1_000;
/// Compares and operations that one slice of a transaction's plan looks at. A transaction also puts
/// a list of up to so many keys in order at once.
pub const TXN_SLICE_OPS: usize = 1_000;
/// Committed batches that stay in the ring. The orderer publishes no more while a shard or a hub
/// needs the oldest; a watcher that falls behind it catches up from the shards.
pub const RING_BATCHES: usize = 1024;
/// Effects of one raft entry in bytes; a larger operation spans several entries.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Effects of one raft entry in number.
pub const ENTRY_EFFECTS_MAX: usize = 16_384;
/// Batches on their way to disk. The next one waits and grows.
pub const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// One WAL segment in bytes. A start reads the newest two to their ends, however little they hold.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// Segments kept for reuse per lane when nothing in them is needed. One more is deleted. So many
/// are filled while a checkpoint is under way: they would be made again for the next one.
pub const WAL_SEGMENTS_SPARE: usize = 16;
/// Largest segment that may be configured; what a file has beyond is not read.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// A log that found no space for a segment looks what can be done about it this often.
pub const LOG_SPACE_RETRY_MS: u64 = 1_000;
/// Lanes of a log. A file of a higher lane is refused at start.
pub const WAL_LANES_MAX: u16 = 64;
/// Writes in flight per lane that may be configured. With all of them out the lane is not free.
pub const WAL_DEPTH_MAX: usize = 16;
/// Frames of waiting entries that share one write, in bytes. The next frame waits for the next.
pub const WAL_RUN_BYTES_MAX: u64 = 1 << 20;
/// Indexes, terms, revisions and sequences that a log or a checkpoint may say. A higher one is
/// damage: no store counts that far, and a member that goes on from there needs numbers above it.
pub const COUNT_MAX: u64 = 1 << 62;
/// A page as it is handed in. A larger one is a bug of the sender; a reference to one is refused.
/// The longest hold a key twice, beside its version and within it, or are branches of two keys,
/// and no key and value come in that are longer together than a message. A unit is for the rest.
pub const PAGE_LOGICAL_BYTES_MAX: usize =
    2 * (REQUEST_BYTES_CEILING + REQUEST_OVERHEAD_BYTES) + 4096;
/// Units of 4 KiB that a page takes on disk. A reference to a larger one is refused.
pub const PAGE_UNITS_MAX: u32 = (PAGE_LOGICAL_BYTES_MAX / 4096) as u32 + 1;
/// Reads in flight per page file. The next one waits.
pub const PAGE_READS_IN_FLIGHT_MAX: usize = 32;
/// Pages requested at a time per page file. The caller asks again for one more.
pub const PAGE_WISHES_MAX: usize = 4_096;
/// Writes of pages in flight, per page file and in the whole server. The next one waits.
pub const PAGE_WRITES_IN_FLIGHT_MAX: usize = 16;
/// Their bytes, which a write of the log may have to wait for. The last page may pass it.
pub const PAGE_WRITE_BYTES_IN_FLIGHT_MAX: u64 = 512 << 10;
/// Bytes of a page that are compressed at a time, before other work gets its turn.
pub const PAGE_PACK_BYTES: usize = 64 << 10;
/// Bytes of pages that wait to be written. Above its share of it, a shard's checkpoint pauses.
pub const PAGE_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Free units whose space is given back at once, about: a disk that is told stood still for 200 ms
/// when it was 190 MB.
pub const PAGE_TRIM_UNITS: u32 = 512;
/// Rest after each such piece.
pub const PAGE_TRIM_REST_MS: u64 = 5;
/// How long much of a file is free before pages are moved from its end: what a compaction leaves
/// free the next minutes of history take again.
pub const PAGE_LOOSE_MS: u64 = 300_000;
/// Shortest free run, in units of 4 KiB, whose space is given back.
pub const PAGE_PUNCH_UNITS_MIN: u32 = 256;
/// Mail from one core to another. A full box makes the sender keep it and try again.
pub const MAIL_MAX: usize = 16_384;
/// Rest of a core between two slices of long work.
pub const SLICE_PAUSE_NS: u64 = 50_000;
/// With this many cores or more, the orderer's core has no shard.
pub const DEDICATED_ORDERER_CORES: u16 = 16;
/// Shards of a member.
pub const SHARDS_MAX: u16 = 16;
/// Bytes of one catch-up answer, events of one revision never split.
pub const CATCH_UP_MESSAGE_BYTES: usize = 1 << 20;
/// Changes that a history window looks at in one slice. From what layers hold a window is one
/// slice, and ends early, and says how far it came. A slice has to pass more changes than a step
/// applies, or a watcher would never catch up.
pub const STRETCH_CHANGES_MAX: usize = 8_192;
/// Catch-up windows that all hubs have open at a time. A hub that needs another waits for its turn.
pub const CATCH_UP_WINDOWS_MAX: usize = 8;
/// Requests of one watch stream that wait for the hub. Above it the stream is not read.
pub const WATCH_REQUESTS_WAITING_MAX: usize = 256;
/// Renewed leases that one look for those that are due gives their new place; the rest waits for
/// the next look.
pub const LEASES_MOVED_PER_PASS: usize = 1_000;
/// Largest TTL of a lease in seconds.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;
/// Memory that the quota counts for each version beside its bytes.
pub const RECORD_OVERHEAD_BYTES: u64 = 128;
/// Units of 4 KiB of a leaf of `current` that does not compress. An entry above half of it gets a
/// leaf of its own.
pub const CURRENT_LEAF_UNITS: usize = 32;
/// Levels of branches over a tree's leaves. A higher root is damaged.
pub const TREE_HEIGHT_MAX: u8 = 32;
/// Pages that a shard keeps in memory however large they are, since one reader may need them all:
/// the way down to a leaf in each of two trees, and the leaves of a whole chain of old versions.
pub const CACHE_PAGES_MIN: usize = 32;
/// Pages that a reader or a merge asks for at once; the first of them is the one that it needs.
pub const PAGES_AHEAD: usize = 16;
/// Changes that a merge looks ahead to see which pages they touch.
pub const MERGE_AHEAD_CHANGES: usize = 1_024;
/// Bytes that one slice of a checkpoint moves, before other work gets its turn; a page that it
/// writes may be more.
pub const CHECKPOINT_SLICE_BYTES: usize = 32 << 10;
/// When a client has waited this long for a compaction to be physical, checkpoints rest less.
pub const COMPACTION_PATIENCE_NS: u64 = 8_000_000_000;
/// Keys of a list without values that are gathered as records. Then they are encoded, which takes a
/// quarter of the memory, before more are asked for.
pub const LIST_PIECE_KEYS: usize = 20_000;
/// A page of a foreign bolt file. It holds a few of the largest values; a longer one is refused.
pub const BOLT_PAGE_BYTES_MAX: u64 = 8 * REQUEST_BYTES_CEILING as u64;
/// How many times such a file is read at most. Two are needed, and some of its first pages.
pub const BOLT_PASSES_MAX: u64 = 8;
/// Branches that one slice of the walk after a start looks at.
pub const ADOPT_SLICE_PAGES: usize = 64;

/// A snapshot ends when its client has taken nothing for so long.
pub const SNAPSHOT_IDLE_MS: u64 = 600_000;
/// Name of a user or a role.
pub const ACCESS_NAME_BYTES_MAX: usize = 4 << 10;
/// Entry of a user with all names of roles, or of a role with all permissions. A change above it is
/// refused.
pub const ACCESS_ENTRY_BYTES_MAX: usize = 1 << 20;
/// All users and roles together; above it, changes are refused that do not take away.
pub const ACCESS_BYTES_MAX: usize = 64 << 20;
/// The highest cost of a password's hash that bcrypt has, as a power of two.
pub const BCRYPT_COST_MAX: u32 = 31;
/// Password, as bcrypt takes it in. A longer one is refused.
pub const PASSWORD_BYTES_MAX: usize = 72;

// A batch must fit a segment with room for its frame, or the log could never take it.
const _: () = assert!((ENTRY_BYTES_MAX * 4) < SEGMENT_BYTES as usize);
// Earlier releases read no larger entry than that, so the writes of the old formats must fit it.
const _: () = assert!(OLD_FORMAT_REQUEST_BYTES_MAX + REQUEST_OVERHEAD_BYTES < ENTRY_BYTES_MAX * 4);
const _: () = assert!(REQUEST_BYTES_MAX <= OLD_FORMAT_REQUEST_BYTES_MAX);
// A page that does not compress takes its header beside its bytes, and no more than its units.
const _: () = assert!(PAGE_LOGICAL_BYTES_MAX.is_multiple_of(4096));

/// Time for a client to send a request, once `bytes` of it have come: `first_ms`, and as much again
/// for each MiB. So a large request may be as slow as a small one, and a stalled one still ends.
#[must_use]
pub const fn time_for_request_ms(first_ms: u64, bytes: usize) -> u64 {
    first_ms * (1 + (bytes >> 20) as u64)
}

/// Time for the answer to a request where an election takes `election_ms`: as long as etcd waits.
#[must_use]
pub const fn request_timeout_ms(election_ms: u64) -> u64 {
    5_000 + 2 * election_ms
}

/// Keys, leases and operations of a message that a core encodes itself. Another thread takes a
/// longer message.
pub const CONVERTED_ON_CORE_ITEMS_MAX: usize = 10_000;
