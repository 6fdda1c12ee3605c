//! Frames: lengths and a checksum, a message, and the payload of its entries.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use super::{answer, audit, call, log, needed, reports};
use crate::base::crc::crc32c;
use crate::base::kv_hashes::KvHash;
use crate::base::limits::{PEER_FRAME_BYTES_MAX, REQUEST_BYTES_CEILING};
use crate::base::log::Entry;
use crate::base::record::Malformed;
use crate::base::secret::Secret;
use crate::base::{MemberId, RaftIndex, Revision, ShardId, Term};
use crate::node::copy::DamagedPage;
use crate::node::{PeerMessage, SharedToken};
use crate::orderer::{LogPoint, RAFT_NUMBER_MAX};
use crate::shard::pages::{Extent, PageRef};
use crate::wire::peer as pb;
use pb::frame::Message;

/// Bytes for which a connection between members takes memory at once.
const PEER_READ_BYTES_MIN: usize = 8 << 10;
const PEER_READ_BYTES_MAX: usize = 1 << 20;

/// A connection gives back the memory of a buffer that has held more than this. A larger payload
/// is not copied either, because that would hold up the heartbeats.
pub const KEPT_BYTES_MAX: usize = 4 << 20;

/// A chunk of this size is sent from where it is. A smaller one is cheaper to copy.
const SHARED_BYTES_MIN: usize = 2 << 10;

/// The longest head that a core decodes itself. Only calls and their answers have longer ones.
const HEAD_ON_CORE_BYTES_MAX: usize = 256 << 10;

/// Bytes before a frame's head: both lengths and the checksum.
const PREFIX_BYTES: usize = 12;

/// What one frame says.
#[derive(Debug)]
pub enum PeerFrame {
    /// Something for the member.
    Message(PeerMessage),
    /// A question that is answered with its own number.
    Ping(u64),
    /// That answer.
    Pong(u64),
    /// What a member copies.
    Store(pb::Store),
    /// Extents of a shard's page file that the copying member lacks.
    Wanted(ShardId, Vec<Extent>),
    /// The next bytes of those.
    Pages(Bytes),
    /// A frame that another thread has encoded already. The receiver sees what it says.
    Encoded(Bytes),
    /// One of those pages has a wrong checksum.
    DamagedPage(DamagedPage),
}

impl PeerFrame {
    /// The bytes of the log entries in it.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        let PeerFrame::Message(PeerMessage::Raft(message)) = self else { return 0 };
        message.entries.iter().flat_map(|entry| &entry.chunks).map(|(bytes, _)| bytes.len()).sum()
    }
}

/// Appends a frame to `out`.
pub fn encode(said: PeerFrame, out: &mut BytesMut) {
    encode_sharing(said, out, |out, chunk| out.put_slice(chunk));
}

/// The same, but `put_large` takes the place of copying for each large chunk of the body.
pub fn encode_sharing(
    said: PeerFrame,
    out: &mut BytesMut,
    mut put_large: impl FnMut(&mut BytesMut, &Bytes),
) {
    let (mut entries, mut pages) = (Vec::new(), Vec::new());
    let message = match said {
        PeerFrame::Message(message) => encode_message(message, &mut entries),
        PeerFrame::Ping(number) => Message::Ping(number),
        PeerFrame::Pong(number) => Message::Pong(number),
        PeerFrame::Store(store) => Message::Store(store),
        PeerFrame::Wanted(ShardId(shard), extents) => {
            let (starts, lengths) = extents.iter().map(|one| (one.unit, one.units)).unzip();
            Message::Wanted(pb::Wanted { shard: shard.into(), starts, lengths })
        }
        PeerFrame::Pages(bytes) => {
            pages.push(bytes);
            Message::Pages(pb::Pages {})
        }
        PeerFrame::Encoded(frame) => return put_large(out, &frame),
        PeerFrame::DamagedPage(DamagedPage { shard, page, has_spare }) => {
            let (shard, page) = (shard.0.into(), Bytes::copy_from_slice(&page.encode()));
            Message::DamagedPage(pb::DamagedPage { shard, page, has_spare })
        }
    };
    let frame = pb::Frame { message: Some(message) };
    let payload = entries.iter().flat_map(|entry| &entry.chunks).map(|(bytes, _)| bytes);
    let chunks = || payload.clone().chain(&pages);
    let body_len: usize = chunks().map(Bytes::len).sum();
    let is_shared = |chunk: &Bytes| chunk.len() >= SHARED_BYTES_MIN;
    let copied_len: usize = chunks().filter(|chunk| !is_shared(chunk)).map(Bytes::len).sum();
    let start = out.len();
    out.reserve(PREFIX_BYTES + frame.encoded_len() + copied_len);
    out.put_bytes(0, PREFIX_BYTES);
    frame.encode(out).expect("the buffer grows");
    let head = &out[start + PREFIX_BYTES..];
    let (head_len, checksum) = (head.len(), crc32c(head));
    let mut prefix = &mut out[start..start + PREFIX_BYTES];
    prefix.put_u32_le(length(head_len));
    prefix.put_u32_le(length(body_len));
    prefix.put_u32_le(checksum);
    for chunk in chunks() {
        if is_shared(chunk) { put_large(out, chunk) } else { out.put_slice(chunk) }
    }
}

/// The head of a message. Its entries go to `entries`.
fn encode_message(message: PeerMessage, entries: &mut Vec<Entry>) -> Message {
    let revealed = |token: &Secret| Bytes::copy_from_slice(token.reveal());
    match message {
        PeerMessage::Raft(message) => {
            let (message, payload) = log::encode(message);
            *entries = payload;
            Message::Raft(message)
        }
        PeerMessage::Call(call) => Message::Call(call::encode(call)),
        PeerMessage::Answer { call, reply, applied } => {
            Message::Answer(answer::encode(call, reply, applied, PEER_FRAME_BYTES_MAX))
        }
        PeerMessage::Unevaluated { call: number } => Message::Unevaluated(number),
        PeerMessage::Admit => Message::Admit(true),
        PeerMessage::Admitted(Term(term), RaftIndex(barrier)) => {
            Message::Admitted(pb::Admitted { term, barrier })
        }
        PeerMessage::OutOfReach(index) => Message::OutOfReach(index.0),
        PeerMessage::DiskFull => Message::DiskFull(true),
        PeerMessage::AskHash(revision) => Message::AskHash(revision.0),
        PeerMessage::Hash(Revision(revision), hash) => Message::Hash(pb::Hash {
            revision,
            compact_revision: hash.map_or(0, |hash| hash.compact.0),
            hash: hash.map(|hash| hash.hash),
        }),
        PeerMessage::Token(SharedToken { token, user, revision, left_ms }) => {
            Message::Token(pb::Token {
                token: revealed(&token),
                user: user.to_string(),
                auth_revision: revision,
                left_ms,
            })
        }
        PeerMessage::TokenKnown(token) => Message::TokenKnown(revealed(&token)),
        PeerMessage::Leader(report) => Message::Leader(reports::encode_leader(*report)),
        PeerMessage::Follower(report) => Message::Follower(reports::encode_follower(report)),
        PeerMessage::Committed(point) => Message::Committed(point.encode()),
        PeerMessage::Audit(message) => audit::encode(&message),
    }
}

fn shard_of(number: u32) -> Result<ShardId, Malformed> {
    u16::try_from(number).map(ShardId).map_err(|_| Malformed("pages of a shard that cannot be"))
}

pub(super) fn length(len: usize) -> u32 {
    u32::try_from(len).expect("messages are bounded where they are made")
}

/// Takes frames out of what a connection brings.
#[derive(Debug)]
pub struct FrameDecoder {
    /// The member that sends, and this one.
    members: (MemberId, MemberId),
    received: BytesMut,
}

impl FrameDecoder {
    /// The frames of one connection between two members: sender, receiver.
    #[must_use]
    pub fn new(from: MemberId, to: MemberId) -> FrameDecoder {
        FrameDecoder { members: (from, to), received: BytesMut::new() }
    }

    /// Where the next bytes are put, with room for some.
    pub fn buffer(&mut self) -> &mut BytesMut {
        let missing = self.lengths().map_or(0, |(head, body)| {
            (PREFIX_BYTES + head + body).saturating_sub(self.received.len())
        });
        // Memory is taken as bytes come, whatever a length says. Once many have come, it is taken
        // for the largest write at once: a buffer that grows in steps is copied at each.
        self.received.reserve(match self.received.len() > KEPT_BYTES_MAX {
            true => missing.min(REQUEST_BYTES_CEILING) + PEER_READ_BYTES_MIN,
            false => missing.clamp(PEER_READ_BYTES_MIN, PEER_READ_BYTES_MAX),
        });
        &mut self.received
    }

    /// Whether a part of a frame has come, and the rest has not.
    #[must_use]
    pub fn is_within_frame(&self) -> bool {
        !self.received.is_empty()
    }

    fn lengths(&self) -> Option<(usize, usize)> {
        let mut prefix = self.received.get(..PREFIX_BYTES)?;
        Some((prefix.get_u32_le() as usize, prefix.get_u32_le() as usize))
    }

    /// The next frame, if all of it is there.
    ///
    /// # Errors
    /// [`Malformed`]: nothing that follows can be read either.
    pub fn take(&mut self) -> Result<Option<PeerFrame>, Malformed> {
        self.take_raw()?.map(RawFrame::decode).transpose()
    }

    /// The same, not decoded yet.
    ///
    /// # Errors
    /// [`Malformed`]: its lengths are impossible.
    pub fn take_raw(&mut self) -> Result<Option<RawFrame>, Malformed> {
        let Some((head_len, body_len)) = self.lengths() else { return Ok(None) };
        if head_len.max(body_len) > PEER_FRAME_BYTES_MAX {
            return Err(Malformed("a frame of a member that is larger than any can be"));
        }
        if self.received.len() < PREFIX_BYTES + head_len + body_len {
            return Ok(None);
        }
        let mut prefix = self.received.split_to(PREFIX_BYTES);
        prefix.advance(8);
        let checksum = prefix.get_u32_le();
        let head = self.received.split_to(head_len).freeze();
        let body = self.received.split_to(body_len);
        if head_len + body_len > KEPT_BYTES_MAX {
            self.received = BytesMut::from(&self.received[..]);
        }
        Ok(Some(RawFrame { members: self.members, checksum, head, body }))
    }
}

/// A frame that has arrived whole.
#[derive(Debug)]
pub struct RawFrame {
    members: (MemberId, MemberId),
    checksum: u32,
    head: Bytes,
    body: BytesMut,
}

impl RawFrame {
    /// The length of its message, without the payload of entries.
    #[must_use]
    pub fn head_bytes(&self) -> usize {
        self.head.len()
    }

    /// Whether decoding it would hold up a core.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.head.len() > HEAD_ON_CORE_BYTES_MAX && self.body.is_empty()
    }

    /// What it says.
    ///
    /// # Errors
    /// [`Malformed`]: its checksum is wrong, or it holds no valid message.
    pub fn decode(self) -> Result<PeerFrame, Malformed> {
        let RawFrame { members, checksum, head, body } = self;
        if crc32c(&head) != checksum {
            return Err(Malformed("a frame of a member whose checksum is wrong"));
        }
        let frame = pb::Frame::decode(head);
        let frame = frame.map_err(|_| Malformed("a frame of a member that is no message"))?;
        let message = needed(frame.message)?;
        if !body.is_empty() && !matches!(message, Message::Raft(_) | Message::Pages(_)) {
            return Err(Malformed("a frame of a member with a body that it cannot have"));
        }
        RawFrame::decode_message(message, body, members)
    }

    fn decode_message(
        message: Message,
        body: BytesMut,
        members: (MemberId, MemberId),
    ) -> Result<PeerFrame, Malformed> {
        let said = match message {
            Message::Raft(message) => {
                // The log keeps the payload, and nothing of what came before and after it.
                // A large one has its buffer to itself already.
                let is_large = body.len() > KEPT_BYTES_MAX;
                let body = if is_large { body.freeze() } else { Bytes::copy_from_slice(&body) };
                PeerMessage::Raft(log::decode(message, body, members)?)
            }
            Message::Call(message) => PeerMessage::Call(call::decode(message)?),
            Message::Answer(message) => answer::decode(message)?,
            Message::Unevaluated(number) => PeerMessage::Unevaluated { call: number },
            Message::Admit(_) => PeerMessage::Admit,
            Message::Admitted(pb::Admitted { term, barrier }) => {
                if term.max(barrier) > RAFT_NUMBER_MAX {
                    return Err(Malformed("an admission whose term or index is out of range"));
                }
                PeerMessage::Admitted(Term(term), RaftIndex(barrier))
            }
            Message::OutOfReach(index) => PeerMessage::OutOfReach(RaftIndex(index)),
            Message::DiskFull(_) => PeerMessage::DiskFull,
            Message::AskHash(revision) => PeerMessage::AskHash(Revision(revision)),
            Message::Hash(pb::Hash { revision, compact_revision, hash }) => {
                let (revision, compact) = (Revision(revision), Revision(compact_revision));
                PeerMessage::Hash(revision, hash.map(|hash| KvHash { revision, compact, hash }))
            }
            Message::Token(pb::Token { token, user, auth_revision, left_ms }) => {
                // A token is kept for minutes, and the buffer that it came in is not.
                let (token, user) = (Secret::new(token.to_vec()), user.into());
                PeerMessage::Token(SharedToken { token, user, revision: auth_revision, left_ms })
            }
            Message::TokenKnown(token) => PeerMessage::TokenKnown(Secret::new(token)),
            Message::Leader(report) => {
                PeerMessage::Leader(Box::new(reports::decode_leader(report)))
            }
            Message::Follower(report) => PeerMessage::Follower(reports::decode_follower(report)),
            Message::Committed(point) => PeerMessage::Committed(LogPoint::decode(&point)),
            message @ (Message::AuditQuestion(_)
            | Message::AuditAnswer(_)
            | Message::AuditResult(_)
            | Message::AuditRequest(_)) => PeerMessage::Audit(Box::new(audit::decode(message)?)),
            Message::Ping(number) => return Ok(PeerFrame::Ping(number)),
            Message::Pong(number) => return Ok(PeerFrame::Pong(number)),
            Message::Store(store) => return Ok(PeerFrame::Store(store)),
            Message::Wanted(pb::Wanted { shard, starts, lengths }) => {
                let extents =
                    starts.into_iter().zip(lengths).map(|(unit, units)| Extent { unit, units });
                return Ok(PeerFrame::Wanted(shard_of(shard)?, extents.collect()));
            }
            Message::Pages(_) => return Ok(PeerFrame::Pages(body.freeze())),
            Message::DamagedPage(pb::DamagedPage { shard, page, has_spare }) => {
                let page = PageRef::decode(&page).map_err(|bad| Malformed(bad.why))?;
                let shard = shard_of(shard)?;
                return Ok(PeerFrame::DamagedPage(DamagedPage { shard, page, has_spare }));
            }
        };
        Ok(PeerFrame::Message(said))
    }
}
