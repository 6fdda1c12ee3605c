//! The envelope of every object: compressed chunks, each encrypted or at least summed.
//!
//! ```text
//! header  "RBBACKUP", version u8, key ID 8 B, salt 32 B
//! chunk   u32, little-endian: bytes of the frame, with the highest bit set in the last chunk;
//!         a zstd frame of at most 1 MiB; a tag of 16 B
//! ```
//!
//! A tag covers the header, the object's name, the chunk's number and that bit. So a chunk or an
//! object in another place is noticed, and so is an object that ends early.

use std::io::{self, Read, Write};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use xxhash_rust::xxh3::Xxh3;
use zstd_safe::{CCtx, DCtx};

use super::ArchiveFault;
use super::keys::{KeyId, Keys};

const MAGIC: &[u8; 8] = b"RBBACKUP";
const VERSION: u8 = 1;
/// Random bytes from which an object's own key is derived.
pub const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = MAGIC.len() + 1 + size_of::<KeyId>() + SALT_BYTES;
const CHUNK_BYTES: usize = 1 << 20;
const TAG_BYTES: usize = 16;
const LAST: u32 = 1 << 31;
const LEVEL: i32 = 1;

/// Seals or opens the chunks of one object, one after the other.
struct Sealer {
    key: Option<LessSafeKey>,
    /// The header and the name.
    context: Vec<u8>,
    chunks: u64,
}

impl Sealer {
    fn new(keys: &Keys, header: &[u8], name: &str) -> Result<Sealer, String> {
        let (id, salt) = header[MAGIC.len() + 1..].split_first_chunk().expect("a whole header");
        let key = keys.find(*id)?.map(|key| {
            let secret = Salt::new(HKDF_SHA256, salt).extract(key.reveal());
            let derived = secret.expand(&[MAGIC], &AES_256_GCM).expect("a key is short");
            LessSafeKey::new(UnboundKey::from(derived))
        });
        Ok(Sealer { key, context: [header, name.as_bytes()].concat(), chunks: 0 })
    }

    fn next_nonce(&mut self, is_last: bool) -> [u8; 12] {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.chunks.to_be_bytes());
        (nonce[11], self.chunks) = (u8::from(is_last), self.chunks + 1);
        nonce
    }

    fn checksum(&self, nonce: &[u8], frame: &[u8]) -> [u8; TAG_BYTES] {
        let mut sum = Xxh3::new();
        [&self.context, nonce, frame].into_iter().for_each(|part| sum.update(part));
        sum.digest128().to_le_bytes()
    }

    fn seal(&mut self, frame: &mut Vec<u8>, is_last: bool) {
        let nonce = self.next_nonce(is_last);
        match &self.key {
            None => frame.extend(self.checksum(&nonce, frame)),
            Some(key) => key
                .seal_in_place_append_tag(Nonce::from(&nonce), Aad::from(&self.context), frame)
                .expect("a chunk is short"),
        }
    }

    /// The frame of a chunk, if its tag is right.
    fn open<'c>(&mut self, chunk: &'c mut [u8], is_last: bool) -> Option<&'c [u8]> {
        let nonce = self.next_nonce(is_last);
        match &self.key {
            None => {
                let (frame, tag) = chunk.split_last_chunk()?;
                (self.checksum(&nonce, frame) == *tag).then_some(frame)
            }
            Some(key) => key
                .open_in_place(Nonce::from(&nonce), Aad::from(&self.context), chunk)
                .ok()
                .map(|it| &*it),
        }
    }
}

/// Writes an object.
pub struct ObjectWriter<'w> {
    out: &'w mut dyn Write,
    sealer: Sealer,
    compressor: CCtx<'static>,
    plain: Vec<u8>,
    written: u64,
}

impl<'w> ObjectWriter<'w> {
    /// Begins one. The salt has to be random.
    ///
    /// # Errors
    /// Those of `out`, or there is no key.
    pub fn new(
        (keys, salt): (&Keys, [u8; SALT_BYTES]),
        name: &str,
        out: &'w mut dyn Write,
    ) -> io::Result<ObjectWriter<'w>> {
        let header = [&MAGIC[..], &[VERSION], &keys.newest(), &salt].concat();
        let sealer = Sealer::new(keys, &header, name).map_err(io::Error::other)?;
        out.write_all(&header)?;
        let (compressor, written) = (CCtx::create(), header.len() as u64);
        Ok(ObjectWriter { out, sealer, compressor, plain: Vec::new(), written })
    }

    /// Ends it, and returns its length.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn finish(mut self) -> io::Result<u64> {
        self.write_chunk(true).map(|()| self.written)
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(self.plain.len()) + TAG_BYTES);
        let packed = self.compressor.compress(&mut frame, &self.plain, LEVEL);
        let len = packed.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))? as u32;
        self.plain.clear();
        self.sealer.seal(&mut frame, is_last);
        self.written += 4 + frame.len() as u64;
        self.out.write_all(&(if is_last { len | LAST } else { len }).to_le_bytes())?;
        self.out.write_all(&frame)
    }
}

impl Write for ObjectWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.plain.len() == CHUNK_BYTES {
            self.write_chunk(false)?;
        }
        let len = bytes.len().min(CHUNK_BYTES - self.plain.len());
        self.plain.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A whole object in memory.
///
/// # Errors
/// There is no key.
pub fn seal(secrets: (&Keys, [u8; SALT_BYTES]), name: &str, plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut object = Vec::new();
    let mut writer = ObjectWriter::new(secrets, name, &mut object)?;
    writer.write_all(plain).and_then(|()| writer.finish())?;
    Ok(object)
}

/// Reads an object. Its bytes are whole only if the reader has come to their end.
pub(super) struct ObjectReader<R> {
    source: R,
    sealer: Sealer,
    expander: DCtx<'static>,
    plain: io::Cursor<Vec<u8>>,
    has_ended: bool,
}

fn damaged(what: &str) -> io::Error {
    io::Error::other(ArchiveFault::Damaged.because(what))
}

fn fill(source: &mut impl Read, bytes: &mut [u8]) -> io::Result<()> {
    let is_short = |why: &io::Error| why.kind() == io::ErrorKind::UnexpectedEof;
    source
        .read_exact(bytes)
        .map_err(|why| if is_short(&why) { damaged("it is cut short") } else { why })
}

impl<R: Read> ObjectReader<R> {
    pub(super) fn new(keys: &Keys, name: &str, mut source: R) -> io::Result<ObjectReader<R>> {
        let mut header = [0; HEADER_BYTES];
        fill(&mut source, &mut header)?;
        match header.strip_prefix(MAGIC).map(|rest| rest[0]) {
            Some(VERSION) => {}
            Some(other) => {
                return Err(damaged(&format!("it has format {other}: use a later Ringbolt")));
            }
            None => return Err(damaged("it is no object of a backup")),
        }
        let no_key = |why| io::Error::other(ArchiveFault::NoKey.because(why));
        let sealer = Sealer::new(keys, &header, name).map_err(no_key)?;
        let (expander, plain) = (DCtx::create(), io::Cursor::default());
        Ok(ObjectReader { source, sealer, expander, plain, has_ended: false })
    }

    fn read_chunk(&mut self) -> io::Result<()> {
        let wrong = || damaged("it is damaged, or it was written under another name");
        let mut head = [0; 4];
        fill(&mut self.source, &mut head)?;
        let head = u32::from_le_bytes(head);
        let (len, is_last) = ((head & !LAST) as usize, head & LAST != 0);
        if len > zstd_safe::compress_bound(CHUNK_BYTES) {
            return Err(wrong());
        }
        let mut chunk = vec![0; len + TAG_BYTES];
        fill(&mut self.source, &mut chunk)?;
        let frame = self.sealer.open(&mut chunk, is_last).ok_or_else(wrong)?;
        let plain = self.plain.get_mut();
        plain.clear();
        plain.reserve_exact(CHUNK_BYTES);
        self.expander.decompress(plain, frame).map_err(|_| wrong())?;
        self.plain.set_position(0);
        self.has_ended = is_last;
        if is_last && self.source.read(&mut [0])? > 0 { Err(wrong()) } else { Ok(()) }
    }
}

impl<R: Read> Read for ObjectReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.plain.position() == self.plain.get_ref().len() as u64 && !self.has_ended {
            self.read_chunk()?;
        }
        self.plain.read(out)
    }
}
