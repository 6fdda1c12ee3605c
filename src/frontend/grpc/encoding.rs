//! Compressed messages. A client names its encoding in `grpc-encoding` and marks each message that
//! is compressed. It is answered in the same encoding, as grpc-go does.

use std::io::{Read, Write};

use bytes::buf::Reader;
use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use http::HeaderValue;

use crate::frontend::message::{COMPRESSED, GrpcMessage, PREFIX_BYTES};
use crate::frontend::status::{Code, Status};

/// Answers that are compressed for a client that compresses. A larger one is sent as it is: it
/// would hold up its core.
const COMPRESSED_ANSWER_BYTES_MAX: usize = 1 << 20;

/// Bytes of a compressed request that are expanded at a time.
pub(super) const EXPANDED_SLICE_BYTES: usize = 1 << 20;

/// The header of a gzip file without a name or a time, made on an unknown system.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// How the messages of a stream are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// Not at all.
    #[default]
    Identity,
    /// By gzip.
    Gzip,
}

impl Encoding {
    /// What a client is told that names another one.
    pub const ACCEPTED: HeaderValue = HeaderValue::from_static("identity,gzip");

    /// The encoding of a name.
    ///
    /// # Errors
    /// The server does not have it.
    pub fn find(name: &[u8]) -> Result<Encoding, Status> {
        match name {
            b"" | b"identity" => Ok(Encoding::Identity),
            b"gzip" => Ok(Encoding::Gzip),
            _ => {
                let name = String::from_utf8_lossy(name);
                let text =
                    format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
                Err(Status::new(Code::Unimplemented, text))
            }
        }
    }

    /// Its name, if messages are compressed.
    #[must_use]
    pub fn name(self) -> Option<HeaderValue> {
        match self {
            Encoding::Identity => None,
            Encoding::Gzip => Some(HeaderValue::from_static("gzip")),
        }
    }
}

/// A compressed request that is being expanded.
#[derive(Debug)]
pub(super) struct Expansion {
    compressed: MultiGzDecoder<Reader<Bytes>>,
    message: Vec<u8>,
}

impl Expansion {
    pub(super) fn new(compressed: Bytes) -> Expansion {
        Expansion { compressed: MultiGzDecoder::new(compressed.reader()), message: Vec::new() }
    }

    /// Bytes of the message so far.
    pub(super) fn expanded(&self) -> usize {
        self.message.len()
    }

    /// Expands the next slice. Returns the message once it is whole. Fails if the bytes are not
    /// gzip, or if the message is longer than `bytes_max`.
    pub(super) fn advance(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        let slice = EXPANDED_SLICE_BYTES.min(bytes_max.saturating_add(1) - self.message.len());
        let read = (&mut self.compressed).take(slice as u64).read_to_end(&mut self.message);
        let read = read.map_err(|error| {
            Status::new(Code::Internal, format!("grpc: failed to decompress the message: {error}"))
        })?;
        if self.message.len() > bytes_max {
            let text =
                format!("grpc: received message after decompression larger than max {bytes_max}");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok((read < slice).then(|| std::mem::take(&mut self.message).into()))
    }
}

/// Compresses answers. Its tables are large, so the connections of a core share it.
#[derive(Debug, Default)]
pub struct Compressor(Option<DeflateEncoder<Vec<u8>>>);

impl Compressor {
    /// The message in an encoding. One above `COMPRESSED_ANSWER_BYTES_MAX` stays as it is.
    pub fn compress(&mut self, encoding: Encoding, mut message: GrpcMessage) -> GrpcMessage {
        let bytes = message.remaining();
        if encoding == Encoding::Identity || bytes > COMPRESSED_ANSWER_BYTES_MAX {
            return message;
        }
        let plain = message.take(bytes).split_off(PREFIX_BYTES);
        let deflated = self.deflate(&plain);
        let mut checksum = Crc::new();
        checksum.update(&plain);
        let length = GZIP_HEADER.len() + deflated.len() + 8;
        let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
        out.put_u8(COMPRESSED);
        // Deflate adds some bytes at most, so the length fits.
        out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        out.put_slice(&GZIP_HEADER);
        out.put_slice(&deflated);
        out.put_u32_le(checksum.sum());
        out.put_u32_le(checksum.amount());
        GrpcMessage::text(out.freeze())
    }

    fn deflate(&mut self, plain: &[u8]) -> Vec<u8> {
        let new = || DeflateEncoder::new(Vec::new(), Compression::fast());
        let encoder = self.0.get_or_insert_with(new);
        encoder.write_all(plain).expect("a vector takes every byte");
        encoder.reset(Vec::new()).expect("a vector takes every byte")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::message::generated;
    use crate::wire::etcdserverpb as pb;

    const MAX: usize = 100_000;

    fn put(value: usize) -> pb::PutRequest {
        pb::PutRequest { value: vec![b'v'; value].into(), ..Default::default() }
    }

    fn taken(mut message: GrpcMessage) -> Bytes {
        message.take(usize::MAX)
    }

    fn expand(compressed: Bytes) -> Result<Bytes, Status> {
        Expansion::new(compressed).advance(MAX).map(|message| message.expect("one slice"))
    }

    #[test]
    fn a_large_request_is_expanded_in_slices() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
        let message = vec![7; 2 * EXPANDED_SLICE_BYTES];
        encoder.write_all(&message).expect("a vector takes every byte");
        let mut expansion = Expansion::new(encoder.finish().expect("gzip").into());
        for slices in 1..=2 {
            assert_eq!(expansion.advance(message.len()), Ok(None));
            assert_eq!(expansion.expanded(), slices * EXPANDED_SLICE_BYTES);
        }
        assert_eq!(expansion.advance(message.len()), Ok(Some(message.into())));
    }

    #[test]
    fn what_was_compressed_comes_back_until_it_is_too_long() {
        let mut compressor = Compressor::default();
        for value in [0, 1, 1_000, MAX - 10, MAX, 1_000_000] {
            let message = taken(generated(&put(value)));
            let compressed = compressor.compress(Encoding::Gzip, generated(&put(value)));
            let mut compressed = taken(compressed);
            assert!(compressed.len() < 10_000);
            let prefix = compressed.split_to(PREFIX_BYTES);
            assert_eq!(prefix[0], COMPRESSED);
            assert_eq!(prefix[1..], u32::try_from(compressed.len()).unwrap().to_be_bytes());
            let expanded = expand(compressed.clone());
            if message.len() - PREFIX_BYTES <= MAX {
                assert_eq!(expanded.expect("gzip"), message[PREFIX_BYTES..]);
                for cut in [1, 5, 9] {
                    let cut = compressed.slice(..compressed.len() - cut);
                    let status = expand(cut).expect_err("cut");
                    assert_eq!(status.code, Code::Internal);
                }
            } else {
                let status = expanded.expect_err("too long");
                assert_eq!(status.code, Code::ResourceExhausted);
                assert!(status.message.ends_with("after decompression larger than max 100000"));
            }
        }
    }

    #[test]
    fn large_answers_and_those_of_other_clients_stay_as_they_are() {
        let mut compressor = Compressor::default();
        let large = put(COMPRESSED_ANSWER_BYTES_MAX);
        for (encoding, message) in [(Encoding::Gzip, &large), (Encoding::Identity, &put(9))] {
            let out = taken(compressor.compress(encoding, generated(message)));
            assert_eq!(out, taken(generated(message)));
        }
    }

    #[test]
    fn other_encodings_are_not_there() {
        assert_eq!(Encoding::find(b"identity"), Ok(Encoding::Identity));
        let status = Encoding::find(b"snappy").expect_err("not there");
        let text = "grpc: Decompressor is not installed for grpc-encoding \"snappy\"";
        assert_eq!((status.code, &*status.message), (Code::Unimplemented, text));
    }
}
