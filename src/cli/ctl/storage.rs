//! `storage`: the format in which a cluster of Ringbolt stores its pages.

use super::print::Printable;
use super::print::fields::FieldLines;
use super::print::simple::line;
use super::{Ctl, CtlCommand, CtlError};
use crate::wire::client::message::path;
use crate::wire::ringbolt as pb;

const UPGRADE: &str = "/ringbolt.Storage/Upgrade";

pub(super) const COMMANDS: [CtlCommand; 2] = [
    CtlCommand {
        name: "storage status",
        words: "",
        about: "Shows the storage format of the cluster, and what keeps it from an upgrade.",
        flags: &[],
        run: status,
    },
    CtlCommand {
        name: "storage upgrade",
        words: "",
        about: "Gives the cluster the newest storage format. The members convert their pages while \
                they serve. Earlier releases cannot start on their data afterwards.",
        flags: &[],
        run: upgrade,
    },
];

impl Printable for pb::FormatResponse {
    fn fields(&self, out: &mut FieldLines) {
        out.plain("Format", self.format);
        out.plain("Newest", self.newest);
        self.unready.iter().for_each(|member| out.member("Unready", *member));
    }
}

fn status(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let answer: pb::FormatResponse =
        ctl.connect()?.ask(path::STORAGE_FORMAT, &pb::FormatRequest {})?;
    ctl.show(&answer, |out| {
        let pb::FormatResponse { format, newest, unready, .. } = &answer;
        if format >= newest {
            return line!(out, "Storage format {format}, the newest");
        }
        line!(out, "Storage format {format}; `ringbolt ctl storage upgrade` sets format {newest}");
        for member in unready {
            line!(out, "Member {member:x} has to be started, upgraded or removed first");
        }
    })
}

fn upgrade(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let pb::UpgradeResponse { .. } = ctl.connect()?.ask(UPGRADE, &pb::UpgradeRequest {})?;
    status(ctl)
}
