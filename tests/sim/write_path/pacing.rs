//! A busy member lets writes gather before an entry.

use ringbolt::node::PacingSettings;

use super::*;

/// Sends a put every millisecond for three seconds, and lets each log write take two of them.
/// Returns the entries of the last second, and the longest time to an answer in milliseconds.
fn steady_puts(pacing: PacingSettings) -> (u64, u64) {
    let mut plan = MachinePlan::new(1, 1, 1);
    plan.node.pacing = pacing;
    let mut rig = Rig::new(plan);
    let metrics = rig.machine.first_core().replica().expect("the log").metrics();
    let (mut calls, mut before, mut longest) = (Vec::new(), 0, 0);
    for ms in 0..3_010 {
        if ms == 2_000 {
            before = metrics.batches.value();
        }
        if ms < 3_000 {
            calls.push((ms, rig.call(0, put(&"key".into(), "v"))));
        }
        rig.pass(1);
        if ms % 2 == 0 {
            rig.sync();
        }
        calls.retain(|(sent, call)| {
            longest = longest.max(ms - sent);
            rig.reply(*call).is_none()
        });
    }
    assert!(calls.is_empty(), "the last writes wait for ever");
    (metrics.batches.value() - before, longest)
}

#[test]
fn only_a_member_whose_core_is_busy_paces_its_entries() {
    // The core of a rig is never awake.
    let (plain, _) = steady_puts(PacingSettings::default());
    let (paced, longest_ms) =
        steady_puts(PacingSettings { awake_percent: (0, 0), ..Default::default() });
    assert!(plain >= 450 && paced <= 260, "{plain} and {paced} entries");
    // The gap, the log write, and the step that hears of it.
    assert!(longest_ms <= 16 + 2 + 1, "{longest_ms} ms");
}
