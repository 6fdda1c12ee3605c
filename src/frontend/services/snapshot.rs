//! Snapshot: the store as a file, in many small messages. A part of the file is asked for when
//! the one before has left, so a slow client holds one part here.

use std::sync::Arc;

use bytes::Bytes;

use super::request::decode;
use crate::frontend::ETCD_STORAGE_VERSION;
use crate::frontend::machine::{CallMachine, MachineActions, SubcallId};
use crate::frontend::message::generated;
use crate::wire::call::{Answer, Reply, Request, SnapshotPart, SnapshotTicket};
use crate::wire::etcdserverpb as pb;

/// Bytes of a snapshot's messages, as etcd cuts them.
const SNAPSHOT_MESSAGE_BYTES: usize = 32 << 10;

const PART: SubcallId = SubcallId(0);

/// One Snapshot call.
#[derive(Debug)]
struct Snapshot {
    /// Dropped with the call, however it ends.
    ticket: Arc<SnapshotTicket>,
    /// A part has come and more are wanted.
    is_between_parts: bool,
}

/// A call that has yet to be asked for something.
pub(in crate::frontend) fn start() -> Box<dyn CallMachine> {
    Box::new(Snapshot { ticket: Arc::new(SnapshotTicket), is_between_parts: false })
}

impl Snapshot {
    fn ask(&mut self, out: &mut MachineActions<'_>) {
        self.is_between_parts = false;
        out.submit(PART, Request::Snapshot(Arc::clone(&self.ticket)));
    }
}

impl CallMachine for Snapshot {
    fn on_message(&mut self, message: Bytes, out: &mut MachineActions<'_>) {
        match decode::<pb::SnapshotRequest>(message) {
            Ok(_) => self.ask(out),
            Err(status) => out.end(status),
        }
    }

    fn on_reply(&mut self, _sub: SubcallId, reply: Reply, out: &mut MachineActions<'_>) {
        let SnapshotPart { mut bytes, remaining, is_digest } = match reply {
            Ok(Answer::Snapshot(part)) => part,
            Ok(_) => unreachable!("a Snapshot is answered by a part of it"),
            Err(reject) => return out.end(reject.into()),
        };
        while !bytes.is_empty() {
            let blob = bytes.split_to(bytes.len().min(SNAPSHOT_MESSAGE_BYTES));
            out.respond(generated(&pb::SnapshotResponse {
                header: None,
                remaining_bytes: remaining + bytes.len() as u64,
                blob,
                version: ETCD_STORAGE_VERSION.to_owned(),
            }));
        }
        if is_digest {
            out.end(crate::frontend::status::Status::OK);
        } else {
            self.is_between_parts = true;
        }
    }

    fn on_drained(&mut self, out: &mut MachineActions<'_>) {
        if self.is_between_parts {
            self.ask(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::base::Term;
    use crate::frontend::machine::MachineAction;
    use crate::frontend::{FrontendSettings, Header};

    fn part(bytes: usize, remaining: u64, is_digest: bool) -> Reply {
        let bytes = Bytes::from(vec![7; bytes]);
        Ok(Answer::Snapshot(SnapshotPart { bytes, remaining, is_digest }))
    }

    #[test]
    fn a_part_leaves_in_small_messages_before_the_next_is_asked_for() {
        let settings = FrontendSettings::default();
        let mut list = Vec::new();
        let mut call = start();
        let mut run = |tell: &mut dyn FnMut(&mut dyn CallMachine, &mut MachineActions<'_>)| {
            let header = Header::new(&settings, Term(1));
            tell(call.as_mut(), &mut MachineActions::new(&settings, header, &mut list));
            std::mem::take(&mut list)
        };
        let asked = run(&mut |call, out| call.on_message(Bytes::new(), out));
        assert!(
            matches!(asked[..], [MachineAction::Submit(PART, Request::Snapshot(_))]),
            "{asked:?}"
        );
        let sent = run(&mut |call, out| call.on_reply(PART, part(70_000, 512, false), out));
        let mut seen = Vec::new();
        for action in sent {
            let MachineAction::Respond(mut message, None) = action else { panic!("{action:?}") };
            let body = message.take(usize::MAX).slice(5..);
            let response = pb::SnapshotResponse::decode(body).expect("a response");
            assert_eq!(response.version, "3.7.0");
            seen.push((response.blob.len(), response.remaining_bytes));
        }
        assert_eq!(seen, [(32_768, 37_744), (32_768, 4_976), (4_464, 512)]);
        let asked = run(&mut |call, out| call.on_drained(out));
        assert!(
            matches!(asked[..], [MachineAction::Submit(PART, Request::Snapshot(_))]),
            "{asked:?}"
        );
        assert!(run(&mut |call, out| call.on_drained(out)).is_empty(), "one part at a time");
        let ended = run(&mut |call, out| call.on_reply(PART, part(32, 0, true), out));
        assert!(
            matches!(ended[..], [MachineAction::Respond(..), MachineAction::End(_)]),
            "{ended:?}"
        );
    }
}
