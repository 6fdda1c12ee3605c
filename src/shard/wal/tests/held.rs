//! The held log, and the intact part of a damaged log.

use super::*;

const ALL: Retention = Retention { after: RaftIndex(0), bytes_max: u64::MAX, frees_space: false };

/// A log of 100 entries over two lanes, of which a checkpoint covers 90. Entries 41 to 44 were
/// replaced.
fn held(retention: Retention) -> (Rig, Vec<Entry>) {
    let mut rig = Rig::new(layout(2, 1));
    rig.wal.retain(retention, &mut rig.pending);
    let live: Vec<Entry> =
        (1..=100).map(|index| entry(index, 1 + u64::from(index > 40), 7, 3_000)).collect();
    let replaced = (41..=44).map(|index| small(index, 1));
    let all = live[..40].iter().cloned().chain(replaced).chain(live[40..].iter().cloned());
    for (count, entry) in all.enumerate() {
        rig.append(entry);
        if count % 2 == 1 {
            rig.finish_all();
        }
    }
    rig.base = rig.wal.point(RaftIndex(90)).expect("a live entry");
    rig.wal.release(RaftIndex(90), &mut rig.pending);
    rig.finish_all();
    (rig, live)
}

fn restart(rig: &mut Rig) {
    let recovered = rig.recover().expect("an intact log");
    rig.wal = Wal::open_retaining(rig.layout, ALL, &recovered, rig.now, &mut rig.pending);
    rig.finish_all();
}

fn read(rig: &Rig, span: LogSpan) -> Bytes {
    rig.disk.read(span.segment, span.offset, span.len as usize).unwrap_or_default()
}

/// All entries that the files give, after the index has grown as far as it can.
fn readable(rig: &mut Rig) -> Vec<Option<Entry>> {
    while let Some(span) = rig.wal.frames().older_segment() {
        let bytes = read(rig, span);
        rig.wal.frames_mut().extend(span, &bytes);
    }
    let frames = rig.wal.frames();
    let (mut after, mut entries) = (frames.oldest(), Vec::new());
    while let Some((spans, last)) = frames.spans(after, RaftIndex(100)) {
        let bytes: Vec<Bytes> = spans.iter().map(|span| read(rig, *span)).collect();
        let entry = |index| frames.entry(RaftIndex(index), &spans, &bytes);
        entries.extend((after.0 + 1..=last.0).map(entry));
        after = last;
    }
    entries
}

fn whole(entries: &[Entry]) -> Vec<Option<Entry>> {
    entries.iter().cloned().map(Some).collect()
}

#[test]
fn held_entries_read_back_before_and_after_a_restart() {
    let (mut rig, live) = held(ALL);
    assert_eq!(readable(&mut rig), whole(&live));
    restart(&mut rig);
    assert_eq!(rig.wal.frames().oldest(), RaftIndex(90), "a start reads no held entry");
    assert_eq!(readable(&mut rig), whole(&live));
}

#[test]
fn entries_that_no_member_needs_are_released() {
    let (mut rig, live) = held(ALL);
    let before = rig.wal.held_bytes();
    rig.wal.retain(Retention { after: RaftIndex(70), ..ALL }, &mut rig.pending);
    rig.finish_all();
    assert!(rig.wal.held_bytes() < before / 2);
    assert_eq!(readable(&mut rig), whole(&live[70..]));
}

#[test]
fn the_held_log_stays_within_its_limit() {
    let bytes_max = 2 * layout(2, 1).segment_bytes;
    let (mut rig, live) = held(Retention { bytes_max, ..ALL });
    assert!((1..=bytes_max).contains(&rig.wal.held_bytes()));
    let entries = readable(&mut rig);
    assert!((11..100).contains(&entries.len()));
    assert_eq!(entries, whole(&live[100 - entries.len()..]));
}

#[test]
fn a_full_disk_deletes_the_held_log() {
    let (mut rig, _) = held(ALL);
    let before = rig.disk.files.len();
    rig.wal.retain(Retention { bytes_max: 0, frees_space: true, ..ALL }, &mut rig.pending);
    rig.finish_all();
    assert!(rig.disk.files.len() <= before - 4 && rig.wal.held_bytes() == 0);
}

#[test]
fn a_damaged_held_entry_is_not_read_and_refuses_no_start() {
    let (mut rig, live) = held(ALL);
    let (payload, header) = (rig.noted(60).at, rig.noted(20).at);
    rig.disk.bytes_mut(payload, 1_000)[999] ^= 1;
    rig.disk.bytes_mut(header, 100)[60] ^= 1;
    restart(&mut rig);
    let mut expected = whole(&live[20..]);
    expected[60 - 21] = None;
    assert_eq!(readable(&mut rig), expected);
}

#[test]
fn a_damaged_log_goes_on_after_its_intact_part() {
    let (mut rig, live) = held(ALL);
    let at = rig.noted(95).at;
    rig.disk.bytes_mut(at, 1_000)[999] ^= 1;
    let (part, damage) = recover_intact_part(&rig.disk, &known(rig.base, true)).expect("a part");
    assert!(matches!(damage, Some(Corrupt::Entry { index: RaftIndex(95), .. })));
    assert_eq!(part.entries, live[90..94]);

    rig.wal = Wal::open(rig.layout, &part, rig.now, &mut rig.pending);
    rig.finish_all();
    assert!(rig.recover().is_err(), "each start finds the damage until an entry replaces it");
    rig.append(small(95, 3));
    rig.finish_all();
    assert_eq!(indexes(&rig.recover().expect("a whole log").entries)[3..], [(94, 2), (95, 3)]);
}
