//! Pages that another thread compresses or expands.

use super::reads::reopened;
use super::*;
use crate::base::limits::PAGE_READS_IN_FLIGHT_MAX;

/// Does every second job, as another thread may. Returns how many there were.
fn run_some(file: &mut PageFile) -> usize {
    let (mut jobs, mut runner) = (Vec::new(), JobRunner::default());
    file.take_jobs(&mut jobs);
    jobs.iter().rev().step_by(2).for_each(|job| runner.run(job));
    jobs.len()
}

/// Ends all reads on the disk. Returns how many are deferred.
fn read_all(rig: &mut Rig) -> usize {
    rig.submit_pending();
    let mut deferred = 0;
    for (PageOp { token, action }, _) in std::mem::take(&mut rig.pending) {
        let PageAction::Read { extent, .. } = action else { panic!("{action:?}") };
        let bytes = Bytes::copy_from_slice(rig.disk.read(extent));
        match rig.file.defer_read(token, &bytes) {
            true => deferred += 1,
            false => rig.reads.push(rig.file.on_read(token, Ok(bytes)).expect("an intact page")),
        }
    }
    deferred
}

#[test]
fn a_page_is_the_same_whichever_thread_compresses_it() {
    let page = |seed| Bytes::from(content(seed, 100_000));
    let pages = [1, 2, 4, 3, 5, 7].map(page);
    let written = [false, true].map(|has_thread| {
        let mut rig = Rig::new(0);
        rig.file.begin(false);
        rig.file.write(page(1), false);
        pages.iter().for_each(|page| rig.file.announce(page));
        assert!(!has_thread || run_some(&mut rig.file) == pages.len());
        let (mut slices, mut written) = (0, Vec::new());
        for page in &pages {
            while !rig.file.prepare(page) {
                slices += 1;
            }
            written.push(rig.file.write(page.clone(), false));
        }
        (written, slices)
    });
    let [(alone, all_slices), (shared, own_slices)] = written;
    assert_eq!(alone, shared);
    assert_eq!(2 * own_slices, all_slices);
}

#[test]
fn pages_that_are_read_ahead_are_expanded_later_by_either_thread() {
    let (mut rig, refs) = reopened(7, 8 << 20);
    assert!(rig.file.wish_ahead(&refs));
    assert_eq!(read_all(&mut rig), 6);
    assert_eq!(rig.reads, [ReadOutcome::Page(refs[0])], "a request waits for this one");
    assert_eq!(run_some(&mut rig.file), 6);
    let mut budget = 100_000;
    for (seed, at) in (0..).zip(&refs).skip(1) {
        assert_eq!(rig.file.open_deferred(&mut budget), Some(Ok(ReadOutcome::Page(*at))));
        assert_eq!(rig.file.page(*at).as_deref(), Some(&content(seed, 10_000)[..]));
    }
    assert_eq!((budget, rig.file.has_deferred()), (70_000, false));
}

#[test]
fn damage_is_reported_whichever_thread_finds_it() {
    for has_thread in [false, true] {
        let (mut rig, refs) = reopened(3, 8 << 20);
        rig.disk.bytes[refs[2].unit as usize * UNIT + HEADER_BYTES] ^= 1;
        rig.file.wish_ahead(&refs);
        assert_eq!(read_all(&mut rig), 2);
        assert!(!has_thread || run_some(&mut rig.file) == 2);
        assert!(rig.file.open_deferred(&mut 1).is_some_and(|read| read.is_ok()));
        assert_eq!(rig.file.open_deferred(&mut 1), Some(Ok(ReadOutcome::Repeated(refs[2]))));
        assert_eq!(read_all(&mut rig), 1);
        assert!(!has_thread || run_some(&mut rig.file) == 1);
        let read = rig.file.open_deferred(&mut 1);
        assert!(matches!(read, Some(Err(PageFault::Damaged { at, .. })) if at == refs[2]));
        assert_eq!(rig.file.page(refs[2]), None);
    }
}

#[test]
fn a_deferred_page_whose_place_was_freed_is_void() {
    let (mut rig, refs) = reopened(3, 8 << 20);
    rig.file.adopt(refs.iter().map(|at| at.extent())).expect("no overlap");
    rig.file.wish_ahead(&refs);
    read_all(&mut rig);
    run_some(&mut rig.file);
    rig.checkpoint(&[content(9, 100)], &refs);
    assert_eq!(rig.file.open_deferred(&mut 1), Some(Ok(ReadOutcome::Void(refs[1]))));
    assert_eq!(rig.file.page(refs[1]), None);
}

#[test]
fn a_page_for_which_a_request_waits_goes_before_those_that_are_read_ahead() {
    let (mut rig, refs) = reopened(2 * PAGE_READS_IN_FLIGHT_MAX as u64, 64 << 20);
    let (awaited, ahead) = refs.split_last().expect("pages");
    rig.file.wish_ahead(ahead);
    let reached = ahead[ahead.len() - 1];
    rig.file.request_page(*awaited);
    rig.file.request_page(reached);
    read_all(&mut rig);
    assert_eq!(rig.reads, [refs[0], *awaited, reached].map(ReadOutcome::Page));
}
