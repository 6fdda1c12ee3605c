//! Requests whose `:authority` is not the authority of a URI. Clients of etcd send such values:
//! clientv3 3.5.0 sends `#initially=[127.0.0.1:2379]`, others send the path of a Unix socket. A
//! gRPC server does not need the value, but the HTTP/2 library refuses the request because of it.
//!
//! So this filter writes another value over it before the library reads it. The new value has the
//! same length, both decoded and as it is encoded. Therefore neither the frame's length nor the
//! table of headers that client and library share (HPACK) changes, and the filter needs to
//! remember nothing between requests.

use std::borrow::Cow;
use std::ops::Range;

use http::uri::Authority;
use tokio::io::ReadBuf;

use super::flood_guard::{FRAME_HEADER_BYTES, FrameScanner, HEADERS};
use crate::frontend::sniff::PREFACE;
use crate::wire::client::hpack::{
    HpackReader, INDEXED, LITERAL_INDEXED, LITERAL_PLAIN, TABLE_SIZE,
};
use crate::wire::client::huffman;

const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The library refuses longer frames.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The entry `:authority` of HPACK's static table. Its value is empty.
const STATIC_AUTHORITY: usize = 1;
/// The entries of that table that are no pseudo-headers.
const STATIC_REGULAR: Range<usize> = 15..62;
/// Method, scheme, path and authority. They precede all other headers of a request.
const PSEUDO_HEADERS: usize = 4;

/// Looks at the requests of one connection.
#[derive(Debug)]
pub(in crate::frontend) struct AuthorityFilter {
    frames: FrameScanner,
    /// The beginning of a frame that was cut in front of or within its authority.
    held: Vec<u8>,
    /// Bytes of its header among these.
    header: usize,
    flags: u8,
    /// Bytes of that frame that are still to come.
    missing: usize,
    /// Bytes of `held` that were handed on.
    given: usize,
}

impl AuthorityFilter {
    /// A filter for a connection on which the preface is still to come.
    pub(in crate::frontend) fn new() -> AuthorityFilter {
        let frames = FrameScanner::new(PREFACE.len());
        AuthorityFilter { frames, held: Vec::new(), header: 0, flags: 0, missing: 0, given: 0 }
    }

    /// Looks at bytes that have come. Returns how many of them may be handed on. The filter holds
    /// the rest.
    pub(in crate::frontend) fn pass(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        loop {
            let mut rest = &bytes[at..];
            let Some(frame) = self.frames.next(&mut rest) else {
                return bytes.len();
            };
            at = bytes.len() - rest.len();
            if frame.kind != HEADERS || frame.length > FRAME_BYTES_MAX {
                continue;
            }
            // The frame's header may have been handed on already.
            let header = if at < FRAME_HEADER_BYTES { 0 } else { FRAME_HEADER_BYTES };
            let end = bytes.len().min(at + frame.length);
            let found = mend(&mut bytes[at - header..end], header, frame.flags);
            if found.is_none() && end < at + frame.length {
                self.held.extend_from_slice(&bytes[at - header..]);
                (self.header, self.flags) = (header, frame.flags);
                self.missing = at + frame.length - end;
                self.frames.forget();
                return at - header;
            }
        }
    }

    /// Bytes without which nothing can be handed on.
    pub(in crate::frontend) fn missing(&self) -> usize {
        self.missing
    }

    /// Takes bytes that were missing. If there are none, the client has closed the connection.
    pub(in crate::frontend) fn add(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        self.missing = if bytes.is_empty() { 0 } else { self.missing - bytes.len() };
        if self.missing == 0 {
            // What is no request in the end is the library's to refuse.
            let _ = mend(&mut self.held, self.header, self.flags);
        }
    }

    /// Hands on what was held. False if there is nothing.
    pub(in crate::frontend) fn give(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        if self.missing > 0 || self.held.is_empty() {
            return false;
        }
        let rest = &self.held[self.given..];
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        self.given += count;
        if self.given == self.held.len() {
            (self.held, self.given) = (Vec::new(), 0);
        }
        true
    }
}

/// Overwrites the authority of a request if the library would refuse it. `frame` holds `header`
/// bytes of the frame's header, then what has come of its payload. None if that ends too early to
/// tell.
fn mend(frame: &mut [u8], header: usize, flags: u8) -> Option<()> {
    let has = |flag, bytes| if flags & flag == 0 { 0 } else { bytes };
    let start = header + has(PADDED, 1) + has(PRIORITY, PRIORITY_BYTES);
    let Some(field) = find(frame.get(start..)?)? else {
        return Some(());
    };
    let (begin, value) = (start + field.begin, start + field.value.start..start + field.value.end);
    if value.is_empty() {
        if !field.is_kept && header == FRAME_HEADER_BYTES {
            // The padding has to stand at the frame's end.
            let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize;
            if frame.len() < header + length {
                return None;
            }
            remove(frame, begin..value.end, flags);
        }
        return Some(());
    }
    let value = &mut frame[value];
    let plain = match field.is_huffman {
        false => Cow::Borrowed(&*value),
        true => {
            let mut plain = Vec::new();
            // The shortest code has five bits.
            let is_text = huffman::decode(value, &mut plain, value.len() * 8 / 5);
            Cow::Owned(if is_text { plain } else { return Some(()) })
        }
    };
    if Authority::try_from(&*plain).is_err() {
        let length = plain.len();
        match field.is_huffman {
            false => value.fill(b'$'),
            true => fill_huffman(value, length),
        }
    }
    Some(())
}

/// The field `:authority` of a block.
struct AuthorityField {
    begin: usize,
    value: Range<usize>,
    is_huffman: bool,
    /// Whether it enters the table of headers.
    is_kept: bool,
}

/// Finds `:authority` among the pseudo-headers. None if the block ends before that is known.
fn find(block: &[u8]) -> Option<Option<AuthorityField>> {
    let mut reader = HpackReader { rest: block };
    let mut seen = 0;
    while seen < PSEUDO_HEADERS {
        let begin = block.len() - reader.rest.len();
        let first = *reader.rest.first()?;
        let form = match first {
            0x80.. => {
                if reader.integer(INDEXED)? == STATIC_AUTHORITY {
                    let value = begin + 1..begin + 1;
                    return Some(Some(AuthorityField {
                        begin,
                        value,
                        is_huffman: false,
                        is_kept: false,
                    }));
                }
                seen += 1;
                continue;
            }
            0x40.. => LITERAL_INDEXED,
            0x20.. => {
                reader.integer(TABLE_SIZE)?;
                continue;
            }
            _ => LITERAL_PLAIN,
        };
        let is_authority = match reader.integer(form)? {
            0 => match &*reader.string(FRAME_BYTES_MAX)? {
                b":authority" => true,
                name if name.starts_with(b":") => false,
                _ => return Some(None),
            },
            index if STATIC_REGULAR.contains(&index) => return Some(None),
            index => index == STATIC_AUTHORITY,
        };
        let is_huffman = reader.rest.first()? & 0x80 != 0;
        let length = reader.integer((0, 7))?;
        let start = block.len() - reader.rest.len();
        reader.rest = reader.rest.get(length..)?;
        if is_authority {
            let (value, is_kept) = (start..start + length, form == LITERAL_INDEXED);
            return Some(Some(AuthorityField { begin, value, is_huffman, is_kept }));
        }
        seen += 1;
    }
    Some(None)
}

/// Writes `length` characters in HPACK's Huffman code so that they fill `value`.
fn fill_huffman(value: &mut [u8], length: usize) {
    // A `$` is eight bits longer than an `a`: each takes a byte more.
    const A: (u64, usize) = (0b00011, 5);
    const DOLLAR: (u64, usize) = (0b1_1111_1111_1001, 13);
    let dollars = (value.len() * 8 - length * A.1) / 8;
    if dollars > length {
        // Only characters that no client would encode so: the library refuses them.
        return;
    }
    let (mut bits, mut count, mut at) = (0_u64, 0, 0);
    for index in 0..length {
        let (code, bits_more) = if index < dollars { DOLLAR } else { A };
        bits = bits << bits_more | code;
        count += bits_more;
        while count >= 8 {
            count -= 8;
            value[at] = (bits >> count) as u8;
            at += 1;
        }
    }
    if count > 0 {
        value[at] = (bits << (8 - count)) as u8 | 0xff >> count;
    }
}

/// Takes a field out of a frame with its header. Padding of the same length takes its place.
fn remove(frame: &mut [u8], field: Range<usize>, flags: u8) {
    let (header, payload) = frame.split_at_mut(FRAME_HEADER_BYTES);
    let field = field.start - FRAME_HEADER_BYTES..field.end - FRAME_HEADER_BYTES;
    let is_padded = flags & PADDED != 0;
    let padding = if is_padded { usize::from(payload[0]) + field.len() } else { field.len() - 1 };
    let Ok(padding) = u8::try_from(padding) else {
        return;
    };
    // The length of the padding takes a byte in front.
    let moved = usize::from(!is_padded);
    payload.copy_within(field.end.., field.start + moved);
    payload.copy_within(..field.start, moved);
    let end = payload.len() - (field.len() - moved);
    payload[end..].fill(0);
    payload[0] = padding;
    header[4] = flags | PADDED;
}
