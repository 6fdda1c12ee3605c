//! The families of the load, by resource.

use super::{Exposition, MetricKind, Sample};
use crate::base::load::LoadFigure;

const FAMILIES: [(LoadFigure, &str, &str); 8] = [
    (LoadFigure::Writes, "writes", "Calls that may write, by the resource of their first key."),
    (LoadFigure::WrittenBytes, "written_bytes", "Bytes of the requests of those calls."),
    (LoadFigure::Conflicts, "conflicts", "Transactions whose compare has failed."),
    (LoadFigure::Reads, "reads", "Calls that only read."),
    (LoadFigure::ReadBytes, "read_bytes", "Bytes of the answers to those calls."),
    (LoadFigure::WatchedBytes, "watched_bytes", "Bytes of events, by the watched resource."),
    (
        LoadFigure::Refusals,
        "refusals",
        "Calls that were refused for overload or for lack of space.",
    ),
    (LoadFigure::Deleted, "deleted_keys", "Keys that calls have deleted."),
];

pub(super) fn write(sample: &Sample, text: &mut Exposition) {
    for (figure, word, help) in FAMILIES.into_iter().filter(|_| !sample.resources.is_empty()) {
        let name = format!("ringbolt_resource_{word}_total");
        text.head(&name, MetricKind::Counter, help);
        for (resource, figures) in &sample.resources {
            text.row(&name, &[("resource", resource)], figures[figure]);
        }
    }
}
