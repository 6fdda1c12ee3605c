//! What members say to each other, as bytes.
//!
//! ```text
//! connection  "RINGPEER" | oldest u16 | newest u16 | length u32 | peer.Hello     from both sides
//! frame       head length u32 | body length u32 | CRC-32C of the head u32 | peer.Frame | body
//! ```
//!
//! Numbers are little-endian. The body of an append holds the chunks of its entries, as the log
//! stores them. Pages of a copied store are a body too.
//!
//! Invariants:
//! - A message that is handed out can be given to raft: its entries are whole and in order.
//! - Lengths are checked before memory is taken for them.
//! - Numbers that stand for values never change their meaning.
//!
//! Must not: know sockets, or send anything.
//!
//! Tests: here; tests/sim/group.rs sends all messages of simulated members through it; tests/fuzz.

mod answer;
mod audit;
mod call;
mod forks;
mod frame;
mod handshake;
mod hello;
mod history;
mod log;
mod numbers;
mod reports;
#[cfg(test)]
mod tests;

pub use frame::{FrameDecoder, KEPT_BYTES_MAX, PeerFrame, RawFrame, encode, encode_sharing};
pub use handshake::{Handshake, Verdict, check_source, greeting};
pub use hello::{Hello, Preamble, SPEAKS_HTTP};

pub use history::TokenHash;

pub use crate::wire::peer::{Lineage, Store};

use crate::base::canary::{Canary, is_planted};
use crate::base::record::Malformed;
use crate::node::PeerMessage;
use crate::orderer::MessageKind;

/// The two connections to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    /// Votes, heartbeats, acknowledgements, reports and rounds. They never wait for an entry.
    Talk,
    /// Entries, calls of clients and their answers.
    Load,
}

impl Channel {
    /// Both.
    pub const ALL: [Channel; 2] = [Channel::Talk, Channel::Load];

    /// The one that a message takes. All appends take the same: an empty one that overtook an entry
    /// would be refused.
    #[must_use]
    pub fn of(message: &PeerMessage) -> Channel {
        match message {
            PeerMessage::Raft(message) if message.kind != MessageKind::Append => Channel::Talk,
            PeerMessage::Raft(append)
                if is_planted(Canary::EmptyAppendOvertakes) && append.entries.is_empty() =>
            {
                Channel::Talk
            }
            // An admission follows the heartbeats that speak of what the member has forgotten.
            PeerMessage::Admit | PeerMessage::Admitted(..) => Channel::Talk,
            PeerMessage::Leader(_) | PeerMessage::Follower(_) | PeerMessage::Committed(_) => {
                Channel::Talk
            }
            _ => Channel::Load,
        }
    }
}

/// Something that has to be there.
fn needed<T>(found: Option<T>) -> Result<T, Malformed> {
    found.ok_or(Malformed("a message of a member with a part missing"))
}
