//! What a client sends on a WebSocket: messages out of frames.
//!
//! ```text
//! item 0..    bytes that arrive together; flags: 1 as the payload of a whole frame of text
//! ```

use bytes::BytesMut;
use ringbolt::frontend::http::websocket::{FrameReader, Opcode, SocketEvent, frame};

use super::{Item, input, items};

const WHOLE: u8 = 1;
const MESSAGE_BYTES_MAX: usize = 1_000;

/// Runs it.
pub fn run(data: &[u8]) -> bool {
    let (mut reader, mut arrived) = (FrameReader::default(), BytesMut::new());
    let mut is_taken = false;
    for item in items(data) {
        match item.has(WHOLE) {
            true => arrived.extend_from_slice(&masked(Opcode::Text, &item.bytes)),
            false => arrived.extend_from_slice(&item.bytes),
        }
        loop {
            match reader.next(&mut arrived, MESSAGE_BYTES_MAX) {
                Ok(Some(SocketEvent::Message(message))) => {
                    assert!(message.len() <= MESSAGE_BYTES_MAX);
                    is_taken = true;
                }
                Ok(Some(SocketEvent::Ping(payload) | SocketEvent::Close(payload))) => {
                    assert!(payload.len() <= 125);
                }
                Ok(None) => break,
                Err(_) => return false,
            }
        }
        assert!(reader.held() <= MESSAGE_BYTES_MAX);
    }
    is_taken
}

/// A frame as a client sends it.
fn masked(opcode: Opcode, payload: &[u8]) -> Vec<u8> {
    let mask = [3, 1, 4, 1];
    let mut out = frame(opcode, payload).to_vec();
    let head = out.len() - payload.len();
    out[1] |= 0x80;
    out[head..].iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
    out.splice(head..head, mask);
    out
}

/// Valid inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let part = |mut frame: Vec<u8>, first: u8| {
        frame[0] = first;
        Item::new(0, frame)
    };
    let message = || masked(Opcode::Text, br#"{"create_request":{"key":"YQ=="}}"#);
    let ping = || Item::new(0, masked(Opcode::Ping, b"here?"));
    let long = masked(Opcode::Binary, &[b' '; 500]);
    vec![
        input(&[Item::new(0, message()), ping(), Item::new(WHOLE, &b"{}"[..])]),
        input(&[part(message(), 0x01), ping(), part(message(), 0), part(message(), 0x80)]),
        input(&[Item::new(0, &long[..100]), Item::new(0, &long[100..])]),
        input(&[Item::new(0, message()), Item::new(0, masked(Opcode::Close, &[3, 232]))]),
    ]
}
