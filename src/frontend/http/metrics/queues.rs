//! The families of the fair queues, by class.

use super::{Exposition, MetricKind, Sample};

pub(super) fn write(sample: &Sample, text: &mut Exposition) {
    let classes = &sample.store.classes;
    if classes.is_empty() {
        return;
    }
    let name = "ringbolt_queued_writes";
    text.head(name, MetricKind::Gauge, "Writes that wait in the fair queues.");
    classes.iter().for_each(|class| text.row(name, &[("class", class.name)], class.waiting));
    let name = "ringbolt_queue_refusals_total";
    text.head(name, MetricKind::Counter, "Writes that were refused because too many waited.");
    for (at, class) in classes.iter().enumerate() {
        let refused: u64 = sample.meters.iter().map(|core| core.refused_writes[at].value()).sum();
        text.row(name, &[("class", class.name)], refused);
    }
    let name = "ringbolt_queue_wait_seconds";
    text.head(name, MetricKind::Histogram, "Time in the fair queues, of the writes that waited.");
    classes.iter().for_each(|class| text.buckets(name, &[("class", class.name)], &class.waits));
}
