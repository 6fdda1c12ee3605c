//! The first words of a connection between members.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use crate::base::MemberId;
use crate::base::record::Malformed;
use crate::frontend::sniff::MEMBER;
pub use crate::wire::peer::Hello;

/// How a member describes itself to others.
const PEER_HELLO_BYTES_MAX: usize = 64 << 10;

/// Versions of the protocol that this release speaks: the oldest and the newest.
pub(super) const VERSIONS: (u16, u16) = (1, 3);

/// Ends every hello: field 19,000, which protobuf lets no message define, with a line feed as its
/// value. A member skips it. An HTTP server such as etcd answers only when a line has ended.
const LINE_END: [u8; 4] = [0xc0, 0xa3, 0x09, b'\n'];

/// Why the answer of an etcd is no preamble.
pub const SPEAKS_HTTP: &str = "what answers there speaks HTTP and is no member of Ringbolt: etcd \
    and Ringbolt cannot form a cluster; name only peer URLs of Ringbolt in --initial-cluster, and \
    move etcd's data with --take-over; if it is a proxy, let it pass plain TCP";

impl Hello {
    /// The member that says this.
    #[must_use]
    pub fn sender(&self) -> MemberId {
        MemberId(self.from)
    }

    /// The member that the sender expects at the other end.
    #[must_use]
    pub fn receiver(&self) -> MemberId {
        MemberId(self.to)
    }
}

/// What precedes a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preamble {
    versions: (u16, u16),
    /// Bytes of the hello that follows.
    pub hello_len: usize,
}

impl Preamble {
    /// Its length.
    pub const BYTES: usize = 16;

    /// Preamble and hello together.
    #[must_use]
    pub fn encode(hello: &Hello) -> Bytes {
        let hello_len = hello.encoded_len() + LINE_END.len();
        let mut out = BytesMut::with_capacity(Preamble::BYTES + hello_len);
        out.put_slice(MEMBER);
        out.put_u16_le(VERSIONS.0);
        out.put_u16_le(VERSIONS.1);
        out.put_u32_le(super::frame::length(hello_len));
        hello.encode(&mut out).expect("the buffer grows");
        out.put_slice(&LINE_END);
        out.freeze()
    }

    /// Whether these bytes are the answer of an HTTP server instead.
    #[must_use]
    pub fn is_http(bytes: &[u8; Preamble::BYTES]) -> bool {
        bytes.starts_with(b"HTTP/")
    }

    /// Reads a preamble.
    ///
    /// # Errors
    /// [`Malformed`]: it is none, or of a member that speaks no version of this one's.
    pub fn decode(bytes: &[u8; Preamble::BYTES]) -> Result<Preamble, Malformed> {
        let (magic, mut rest) = bytes.split_at(MEMBER.len());
        if Preamble::is_http(bytes) {
            return Err(Malformed(SPEAKS_HTTP));
        }
        if magic != MEMBER {
            return Err(Malformed("what answers there is no member of Ringbolt"));
        }
        let versions = (rest.get_u16_le(), rest.get_u16_le());
        if versions.0 > VERSIONS.1 || versions.1 < VERSIONS.0 {
            return Err(Malformed(
                "its release and this one have no version of the peer protocol in common; upgrade \
                 the older member, one release at a time",
            ));
        }
        let hello_len = rest.get_u32_le() as usize;
        if hello_len > PEER_HELLO_BYTES_MAX {
            return Err(Malformed("its first message is larger than any can be"));
        }
        Ok(Preamble { versions, hello_len })
    }
}
