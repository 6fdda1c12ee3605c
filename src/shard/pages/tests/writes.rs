//! The order of a checkpoint's operations, what fails, and what becomes of space.

use super::*;
use crate::base::limits::{
    PAGE_PUNCH_UNITS_MIN, PAGE_QUEUE_BYTES_MAX, PAGE_TRIM_UNITS, PAGE_WRITE_BYTES_IN_FLIGHT_MAX,
    PAGE_WRITES_IN_FLIGHT_MAX,
};

fn kinds(rig: &Rig) -> Vec<&'static str> {
    let kind = |(op, _): &(PageOp, usize)| match op.action {
        PageAction::Read { .. } => "read",
        PageAction::Write { unit, .. } if unit < SUPERBLOCK_UNITS => "superblock",
        PageAction::Write { .. } => "page",
        PageAction::Sync => "sync",
        PageAction::Cut { .. } => "cut",
        PageAction::Punch { .. } => "punch",
    };
    rig.pending.iter().map(kind).collect()
}

/// Gives back what lies after the last page.
fn cut(rig: &mut Rig) {
    while rig.file.give_back(false) {
        rig.settle();
    }
}

#[test]
fn the_superblock_follows_the_pages() {
    let mut rig = Rig::new(1 << 20);
    rig.file.begin(false);
    let pages: Vec<PageRef> =
        (0..3).map(|seed| rig.file.write(content(seed, 9_000).into(), true)).collect();
    rig.submit_pending();
    assert_eq!(kinds(&rig), ["page"; 3]);
    rig.file.seal(state(2, Some(pages[2])));
    rig.submit_pending();
    for left in [2, 1] {
        rig.finish(0).expect("a good disk");
        assert_eq!(kinds(&rig), vec!["page"; left]);
    }
    for next in ["sync", "superblock", "sync"] {
        rig.finish(0).expect("a good disk");
        assert_eq!((kinds(&rig), rig.file.newest().sequence), (vec![next], 0));
    }
    rig.finish(0).expect("a good disk");
    let written = pages.iter().map(|at| at.extent().bytes()).sum();
    assert_eq!(rig.done.last(), Some(&PageCompletion::Durable { written }));
    assert_eq!(rig.file.newest().state, state(2, Some(pages[2])));
    rig.settle();
    assert!(rig.file.is_idle());
}

#[test]
fn writes_in_flight_are_bounded() {
    let by_bytes = PAGE_WRITE_BYTES_IN_FLIGHT_MAX as usize / (32 * UNIT);
    for (units, in_flight) in [(4, PAGE_WRITES_IN_FLIGHT_MAX), (32, by_bytes)] {
        let mut rig = Rig::new(1 << 20);
        rig.file.begin(false);
        let mut written = 0;
        while rig.file.has_room() {
            rig.file.write(content(3, logical_bytes_in(units)).into(), true);
            written += 1;
        }
        assert_eq!(written, (PAGE_QUEUE_BYTES_MAX / 4).div_ceil(units * UNIT), "one of 4 shards");
        rig.submit_pending();
        assert_eq!(rig.pending.len(), in_flight);
        assert!(rig.file.has_room());
    }
}

#[test]
fn a_page_can_be_read_from_the_moment_it_is_written() {
    // A cache that holds nothing: while the page is not on disk, something else does.
    let mut rig = Rig::new(0);
    rig.file.begin(false);
    let pages: Vec<Vec<u8>> = (0..4).map(|seed| content(seed, 30_000)).collect();
    let refs: Vec<PageRef> =
        pages.iter().map(|page| rig.file.write(page.clone().into(), true)).collect();
    rig.submit_pending();
    for (at, page) in refs.iter().zip(&pages) {
        assert_eq!(rig.file.page(*at).as_deref(), Some(&page[..]));
        assert!(rig.file.request_page(*at));
    }
    rig.submit_pending();
    assert_eq!(kinds(&rig), ["page"; 4], "nothing has to be read");
    while !rig.pending.is_empty() {
        rig.finish(0).expect("a good disk");
        for (at, page) in refs.iter().zip(&pages) {
            assert_eq!(rig.load(*at).as_deref(), Ok(&page[..]));
        }
    }
}

#[test]
fn a_failed_operation_is_final() {
    for failing in 0..5 {
        let mut rig = Rig::new(1 << 20);
        rig.file.begin(false);
        let refs: Vec<PageRef> =
            (0..2).map(|seed| rig.file.write(content(seed, 9_000).into(), true)).collect();
        rig.file.seal(state(2, Some(refs[1])));
        rig.submit_pending();
        for _ in 0..failing {
            rig.finish(0).expect("a good disk");
        }
        let cause = DiskFault::Os(5);
        let fault = rig.finish_with(0, Err(cause)).expect_err("it failed");
        assert!(matches!(fault, PageFault::Failed { cause: DiskFault::Os(5), .. }), "{fault}");
        assert_eq!((rig.file.fault(), rig.file.is_idle()), (Some(fault), false));
        rig.submit_pending();
        while !rig.pending.is_empty() {
            assert_eq!(rig.finish(0), Err(fault));
        }
        assert_eq!(rig.file.newest().sequence, 0);
    }
}

#[test]
fn want_of_space_gives_up_the_checkpoint_alone() {
    let mut rig = Rig::new(1 << 20);
    let old = rig.checkpoint(&[content(1, 9_000), content(2, 9_000)], &[]);
    let (used, units) = (rig.file.used_units(), rig.file.file_units());
    rig.file.begin(false);
    let refs: Vec<PageRef> =
        (3..9).map(|seed| rig.file.write(content(seed, 90_000).into(), true)).collect();
    rig.file.free(old[0]);
    rig.submit_pending();
    rig.finish_with(2, Err(DiskFault::NoSpace)).expect("no fault");
    // The tree does not know yet.
    let late = rig.file.write(content(9, 9_000).into(), true);
    assert!(rig.file.page(late).is_some());
    rig.file.seal(state(3, Some(late)));
    rig.submit_pending();
    while !rig.pending.is_empty() {
        assert_ne!(rig.done.last(), Some(&PageCompletion::NoSpace), "others are in flight");
        rig.finish(0).expect("no fault");
        if rig.file.is_clearing() {
            break;
        }
    }
    assert_eq!(rig.done.last(), Some(&PageCompletion::NoSpace));
    rig.settle();
    cut(&mut rig);
    assert_eq!((rig.file.used_units(), rig.file.file_units()), (used, units), "as before");
    assert_eq!(rig.disk.bytes.len() as u64, u64::from(units) * UNIT_BYTES, "the tail is cut");
    assert!(refs.iter().all(|at| rig.file.page(*at).is_none()));
    assert_eq!(rig.file.newest().sequence, 1);
    rig.checkpoint(&[content(4, 9_000)], &[old[0]]);
    assert_eq!(rig.file.newest().sequence, 2);
}

#[test]
fn want_of_space_for_the_superblock_is_final() {
    let mut rig = Rig::new(1 << 20);
    rig.file.begin(false);
    rig.file.seal(state(2, None));
    rig.submit_pending();
    rig.finish(0).expect("the sync of no pages");
    assert_eq!(kinds(&rig), ["superblock"]);
    let fault = rig.finish_with(0, Err(DiskFault::NoSpace)).expect_err("it is no page");
    let text = fault.to_string();
    let expected = "a write of a superblock of shards/2.pages failed: no space is left; ";
    assert!(text.starts_with(expected), "{text}");
}

#[test]
fn freed_space_is_used_again_and_given_back() {
    let mut rig = Rig::new(1 << 20);
    let pages: Vec<Vec<u8>> = (0..40).map(|_| content(3, logical_bytes_in(32))).collect();
    let all = rig.checkpoint(&pages, &[]);
    assert_eq!(rig.file.file_units(), SUPERBLOCK_UNITS + 40 * 32);
    // The last ten: the file gets shorter.
    rig.checkpoint(&[content(1, 100)], &all[30..]);
    assert_eq!(
        rig.file.file_units(),
        SUPERBLOCK_UNITS + 40 * 32 + 1,
        "its own page lies after them"
    );
    let own = rig.file.newest().state.roots.current.expect("a root").page;
    rig.checkpoint(&[content(2, 100)], &[own]);
    assert_eq!(rig.file.file_units(), SUPERBLOCK_UNITS + 40 * 32 + 1, "nothing is cut in passing");
    cut(&mut rig);
    assert_eq!(rig.file.file_units(), SUPERBLOCK_UNITS + 30 * 32 + 1);
    assert_eq!(rig.disk.bytes.len(), rig.file.file_units() as usize * UNIT);
    // Eight within: a run of a megabyte.
    rig.checkpoint(&[content(4, 100)], &all[10..18]);
    cut(&mut rig);
    assert!(rig.file.give_back(true));
    rig.submit_pending();
    assert_eq!(kinds(&rig), ["punch"]);
    rig.settle();
    let hole = all[10].extent().offset() as usize..all[18].extent().offset() as usize;
    assert!(rig.disk.bytes[hole].iter().all(|byte| *byte == 0));
    assert!(!rig.file.give_back(true) && rig.file.is_idle(), "what was given back is not again");
    let again = rig.checkpoint(&pages[..1], &[]);
    assert_eq!(again[0].unit, all[10].unit, "low addresses first");
}

#[test]
fn much_space_is_given_back_piece_by_piece() {
    let mut rig = Rig::new(1 << 20);
    let pages: Vec<Vec<u8>> = (0..100).map(|_| content(3, logical_bytes_in(32))).collect();
    let all = rig.checkpoint(&pages, &[]);
    // Between the first page and one in the middle, and after that.
    let gone: Vec<PageRef> = all[1..60].iter().chain(&all[61..]).copied().collect();
    rig.checkpoint(&[], &gone);
    let (mut cuts, mut punched) = (Vec::new(), 0);
    while rig.file.give_back(true) {
        let before = rig.file.file_units();
        rig.submit_pending();
        match &rig.pending[0].0.action {
            PageAction::Cut { units } => cuts.push(*units),
            PageAction::Punch { extent } => {
                assert!(
                    (PAGE_PUNCH_UNITS_MIN..PAGE_TRIM_UNITS + PAGE_PUNCH_UNITS_MIN)
                        .contains(&extent.units)
                );
                punched += extent.units;
            }
            other => panic!("{other:?} gives nothing back"),
        }
        rig.finish(0).expect("a good disk");
        assert_eq!(kinds(&rig), ["sync"], "and the filesystem notes it");
        assert!(!rig.file.is_idle() && rig.file.file_units() == before);
        rig.settle();
    }
    let end = SUPERBLOCK_UNITS + 61 * 32;
    let steps: Vec<u32> = cuts.windows(2).map(|two| two[0] - two[1]).collect();
    assert_eq!((cuts.last(), punched), (Some(&end), 59 * 32));
    assert!(steps.iter().all(|step| *step <= PAGE_TRIM_UNITS) && steps.len() >= 2, "{cuts:?}");
    assert_eq!(rig.disk.bytes.len(), end as usize * UNIT);
}

#[test]
fn a_page_that_is_not_kept_leaves_memory_when_it_is_on_the_disk() {
    let mut rig = Rig::new(1 << 20);
    rig.file.begin(false);
    let [kept, other] = [true, false].map(|is_kept| {
        let page = content(7, 9_000);
        rig.file.write(page.into(), is_kept)
    });
    assert!(rig.file.holds(kept) && rig.file.holds(other));
    rig.file.seal(state(2, Some(kept)));
    rig.settle();
    assert!(rig.file.holds(kept) && !rig.file.holds(other));
}
