//! Frames of WebSocket (RFC 6455) as a server reads and writes them, without extensions.
//!
//! ```text
//! byte 0          1                2
//!     | fin, code | masked, length | longer length, 2 or 8 bytes | mask, 4 bytes | payload
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

const FIN: u8 = 0x80;
const MASKED: u8 = 0x80;
const MASK_BYTES: usize = 4;
/// The longest payload of a frame that is no part of a message.
const CONTROL_BYTES_MAX: usize = 125;
/// Lengths from here on are written in 2 bytes, or in 8.
const LENGTH_IN_2: u8 = 126;
const LENGTH_IN_8: u8 = 127;

/// What a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opcode {
    /// The next part of a message.
    Continuation = 0,
    /// A message of text, or its first part.
    Text = 1,
    /// A message of bytes, or its first part.
    Binary = 2,
    /// The end of the connection.
    Close = 8,
    /// A question whether the other side is there.
    Ping = 9,
    /// The answer to it.
    Pong = 10,
}

impl Opcode {
    fn read(byte: u8) -> Option<Opcode> {
        use Opcode as O;
        let all = [O::Continuation, O::Text, O::Binary, O::Close, O::Ping, O::Pong];
        all.into_iter().find(|code| *code as u8 == byte)
    }

    fn is_control(self) -> bool {
        self as u8 >= Opcode::Close as u8
    }
}

/// Why a connection ends, as its last frame says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    /// Everything was said.
    Normal = 1000,
    /// The client broke the rules.
    Protocol = 1002,
    /// A message is not what it should be.
    Payload = 1007,
    /// A message is too long.
    TooLong = 1009,
}

/// What a client has said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SocketEvent {
    /// A whole message.
    Message(Bytes),
    /// It asks for a pong with these bytes.
    Ping(Bytes),
    /// It closes the connection, and gives this reason.
    Close(Bytes),
}

/// Puts the frames of one client together.
#[derive(Debug, Default)]
pub struct FrameReader {
    /// The parts of a message that have come, if more are to come.
    message: Option<BytesMut>,
}

impl FrameReader {
    /// Takes the next event from the front of `input`. None: it is not whole yet.
    ///
    /// # Errors
    /// The client broke the rules, or its message is longer than `bytes_max`.
    pub fn next(
        &mut self,
        input: &mut BytesMut,
        bytes_max: usize,
    ) -> Result<Option<SocketEvent>, CloseCode> {
        while let Some(head) = SocketFrameHeader::read(input)? {
            let held = self.message.as_ref().map_or(0, BytesMut::len);
            if !head.opcode.is_control() && head.payload > bytes_max - held.min(bytes_max) {
                return Err(CloseCode::TooLong);
            }
            if input.len() < head.bytes + head.payload {
                return Ok(None);
            }
            input.advance(head.bytes);
            let mut payload = input.split_to(head.payload);
            let mask = head.mask.iter().cycle();
            payload.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
            if let Some(event) = self.event(&head, payload)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// Bytes held of a message that is not whole yet.
    #[must_use]
    pub fn held(&self) -> usize {
        self.message.as_ref().map_or(0, BytesMut::len)
    }

    fn event(
        &mut self,
        head: &SocketFrameHeader,
        payload: BytesMut,
    ) -> Result<Option<SocketEvent>, CloseCode> {
        let message = match (head.opcode, self.message.take()) {
            (Opcode::Text | Opcode::Binary, None) => payload,
            (Opcode::Continuation, Some(mut message)) => {
                message.extend_from_slice(&payload);
                message
            }
            (Opcode::Text | Opcode::Binary | Opcode::Continuation, _) => {
                return Err(CloseCode::Protocol);
            }
            // These may come between the parts of a message.
            (control, message) => {
                self.message = message;
                return Ok(match control {
                    Opcode::Ping => Some(SocketEvent::Ping(payload.freeze())),
                    Opcode::Close => Some(SocketEvent::Close(payload.freeze())),
                    _ => None,
                });
            }
        };
        if head.is_last {
            return Ok(Some(SocketEvent::Message(message.freeze())));
        }
        self.message = Some(message);
        Ok(None)
    }
}

/// What comes before a frame's payload.
struct SocketFrameHeader {
    opcode: Opcode,
    is_last: bool,
    mask: [u8; MASK_BYTES],
    /// Bytes of the head itself.
    bytes: usize,
    payload: usize,
}

impl SocketFrameHeader {
    fn read(input: &[u8]) -> Result<Option<SocketFrameHeader>, CloseCode> {
        let Some((&[first, second], mut rest)) = input.split_first_chunk() else {
            return Ok(None);
        };
        // The three bits in between belong to extensions.
        let opcode = Opcode::read(first & !FIN).ok_or(CloseCode::Protocol)?;
        let is_last = first & FIN != 0;
        if second & MASKED == 0 {
            return Err(CloseCode::Protocol);
        }
        let payload = match second & !MASKED {
            LENGTH_IN_2 if rest.len() >= 2 => u64::from(rest.get_u16()),
            LENGTH_IN_8 if rest.len() >= 8 => rest.get_u64(),
            LENGTH_IN_2 | LENGTH_IN_8 => return Ok(None),
            length => u64::from(length),
        };
        let payload = usize::try_from(payload).map_err(|_| CloseCode::TooLong)?;
        if opcode.is_control() && (!is_last || payload > CONTROL_BYTES_MAX) {
            return Err(CloseCode::Protocol);
        }
        let Some((mask, rest)) = rest.split_first_chunk() else {
            return Ok(None);
        };
        let bytes = input.len() - rest.len();
        Ok(Some(SocketFrameHeader { opcode, is_last, mask: *mask, bytes, payload }))
    }
}

/// A frame of a server, which masks nothing.
#[must_use]
pub fn frame(opcode: Opcode, payload: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(payload.len() + 10);
    out.put_u8(FIN | opcode as u8);
    match (u8::try_from(payload.len()), u16::try_from(payload.len())) {
        (Ok(length), _) if length < LENGTH_IN_2 => out.put_u8(length),
        (_, Ok(length)) => {
            out.put_u8(LENGTH_IN_2);
            out.put_u16(length);
        }
        _ => {
            out.put_u8(LENGTH_IN_8);
            out.put_u64(payload.len() as u64);
        }
    }
    out.put_slice(payload);
    out.freeze()
}

/// The last frame of a server.
#[must_use]
pub fn close(code: CloseCode) -> Bytes {
    frame(Opcode::Close, &(code as u16).to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 70_000;

    /// A frame of a client.
    fn sent(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = frame(Opcode::Text, payload).to_vec();
        let head = out.len() - payload.len();
        out[0] = first;
        out[1] |= MASKED;
        let mask = [1, 2, 3, 250];
        out.splice(head..head, mask);
        out[head + 4..].iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        out
    }

    fn read(bytes: &[u8]) -> Result<Vec<SocketEvent>, CloseCode> {
        let (mut reader, mut input) = (FrameReader::default(), BytesMut::from(bytes));
        let mut events = Vec::new();
        while let Some(event) = reader.next(&mut input, MAX)? {
            events.push(event);
        }
        Ok(events)
    }

    #[test]
    fn messages_of_every_length_come_out_wherever_they_are_cut() {
        for length in [0, 1, 125, 126, 65_535, 65_536, MAX] {
            let payload = vec![7; length];
            let bytes = sent(0x81, &payload);
            assert_eq!(read(&bytes), Ok(vec![SocketEvent::Message(payload.into())]), "{length}");
            for cut in [1, 5, bytes.len() / 2, bytes.len() - 1] {
                assert_eq!(read(&bytes[..cut]), Ok(vec![]), "{length} {cut}");
            }
        }
    }

    #[test]
    fn parts_are_put_together_around_pings() {
        let parts = [
            sent(0x01, b"{\"a\""),
            sent(0x89, b"ping"),
            sent(0x00, b":"),
            sent(0x8a, b"an unasked pong"),
            sent(0x80, b"1}"),
            sent(0x88, b"\x03\xe8bye"),
        ];
        let expect = vec![
            SocketEvent::Ping(Bytes::from_static(b"ping")),
            SocketEvent::Message(Bytes::from_static(b"{\"a\":1}")),
            SocketEvent::Close(Bytes::from_static(b"\x03\xe8bye")),
        ];
        assert_eq!(read(&parts.concat()), Ok(expect));
    }

    #[test]
    fn what_breaks_the_rules_ends_the_connection() {
        let unmasked = frame(Opcode::Text, b"{}").to_vec();
        let too_long = [sent(0x01, &[0; MAX]), sent(0x80, b"1")].concat();
        let cases = [
            ("no mask", unmasked, CloseCode::Protocol),
            ("an extension", sent(0xc1, b"{}"), CloseCode::Protocol),
            ("an unknown code", sent(0x83, b"{}"), CloseCode::Protocol),
            ("a part of nothing", sent(0x80, b"{}"), CloseCode::Protocol),
            ("a message within one", [sent(1, b"1"), sent(1, b"1")].concat(), CloseCode::Protocol),
            ("a ping in parts", sent(0x09, b""), CloseCode::Protocol),
            ("a long ping", sent(0x89, &[0; 126]), CloseCode::Protocol),
            ("a long message", sent(0x81, &[0; MAX + 1])[..20].to_vec(), CloseCode::TooLong),
            ("long parts", too_long, CloseCode::TooLong),
            ("a huge length", [&[0x81, 0xff][..], &[0xff; 12]].concat(), CloseCode::TooLong),
        ];
        for (what, bytes, code) in cases {
            assert_eq!(read(&bytes), Err(code), "{what}");
        }
    }
}
