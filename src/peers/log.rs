//! Messages of raft. Payloads travel after the message, in the form in which the log stores them.

use bytes::Bytes;

use super::needed;
use super::numbers::{kind_of, number_of_kind};
use crate::base::crc::crc32c;
use crate::base::log::Entry;
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, Term};
use crate::orderer::Message;
use crate::shard::wal::fits_a_frame;
use crate::wire::peer as pb;

/// The message, and the entries whose chunks follow it.
pub(super) fn encode(message: Message) -> (pb::Raft, Vec<Entry>) {
    let entry = |entry: &Entry| pb::Entry {
        index: entry.index.0,
        term: entry.term.0,
        lengths: entry.chunks.iter().map(|(bytes, _)| super::frame::length(bytes.len())).collect(),
        checksums: entry.chunks.iter().map(|(_, checksum)| *checksum).collect(),
    };
    let raft = pb::Raft {
        kind: number_of_kind(message.kind),
        term: message.term.0,
        log_term: message.log_term.0,
        index: message.index.0,
        digest: message.digest,
        commit: message.commit.0,
        commit_term: message.commit_term.0,
        reject: message.reject,
        reject_hint: message.reject_hint.0,
        context: message.context,
        entries: message.entries.iter().map(entry).collect(),
    };
    (raft, message.entries)
}

pub(super) fn decode(
    raft: pb::Raft,
    mut body: Bytes,
    (from, to): (MemberId, MemberId),
) -> Result<Message, Malformed> {
    let mut entries = Vec::with_capacity(raft.entries.len());
    for pb::Entry { index, term, lengths, checksums } in raft.entries {
        if lengths.len() != checksums.len() {
            return Err(Malformed("an entry of a member without the checksum of each chunk"));
        }
        let mut chunks = Vec::with_capacity(lengths.len());
        for (length, checksum) in lengths.into_iter().zip(checksums) {
            let length = length as usize;
            if length > body.len() {
                return Err(Malformed("an entry of a member that is longer than its frame"));
            }
            let chunk = body.split_to(length);
            if crc32c(&chunk) != checksum {
                return Err(Malformed("an entry of a member whose checksum is wrong"));
            }
            chunks.push((chunk, checksum));
        }
        entries.push(Entry { index: RaftIndex(index), term: Term(term), chunks });
    }
    if !body.is_empty() {
        return Err(Malformed("a frame of a member with bytes that no entry names"));
    }
    if !entries.iter().all(fits_a_frame) {
        return Err(Malformed("an entry of a member that is too large for the log"));
    }
    let message = Message {
        kind: needed(kind_of(raft.kind))?,
        from,
        to,
        term: Term(raft.term),
        log_term: Term(raft.log_term),
        index: RaftIndex(raft.index),
        digest: raft.digest,
        commit: RaftIndex(raft.commit),
        commit_term: Term(raft.commit_term),
        reject: raft.reject,
        reject_hint: RaftIndex(raft.reject_hint),
        context: raft.context,
        entries,
    };
    message.check()?;
    Ok(message)
}
