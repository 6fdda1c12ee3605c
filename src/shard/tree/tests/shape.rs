//! What merges make of leaves: how full they are, and what they cost.

use super::*;
use crate::base::limits::{OLD_FORMAT_REQUEST_BYTES_MAX, REQUEST_OVERHEAD_BYTES};

fn name(number: u64) -> Vec<u8> {
    format!("/registry/pods/default/{number:09}").into_bytes()
}

/// Puts `numbers` with values of 300 bytes.
fn puts(numbers: impl IntoIterator<Item = u64>, revision: i64) -> Vec<TreeChange> {
    let numbers: BTreeSet<u64> = numbers.into_iter().collect();
    let put = |number: u64| change(&name(number), Some(put(&name(number), revision, &[7; 300])));
    numbers.into_iter().map(put).collect()
}

/// What is in the pages of leaves of what they take. A patch takes what is in it.
fn fill(disk: &Disk, root: Option<Root>) -> f64 {
    let leaves = children(disk, TreeKind::Current, root);
    let patches: usize =
        leaves.iter().flat_map(|leaf| leaf.patch).map(|at| at.logical as usize).sum();
    let bytes: usize = leaves.iter().map(|leaf| leaf.at.logical as usize).sum();
    let taken = leaves.len() * PageSizes::default().current_leaf_bytes;
    (bytes + patches) as f64 / (taken + patches) as f64
}

#[test]
fn leaves_stay_full_under_inserts_in_random_order() {
    // Few changes a merge and many: leaves are touched here and there, or all of them.
    for (per_merge, merges) in [(20_usize, 400_usize), (2_000, 10)] {
        let mut prng = Prng::new(per_merge as u64);
        let disk = Disk::new(4);
        let mut root = merge(
            &disk,
            TreeKind::Current,
            None,
            0,
            puts((0..8_000).map(|number| number * 1_000), 2),
            usize::MAX,
        )
        .0;
        assert!(fill(&disk, root) > 0.93, "packed at first: {}", fill(&disk, root));
        let mut fills = Vec::new();
        for round in 0..merges {
            let numbers: Vec<u64> = (0..per_merge).map(|_| prng.below(8_000_000)).collect();
            root =
                merge(&disk, TreeKind::Current, root, 0, puts(numbers, round as i64 + 3), 100_000)
                    .0;
            fills.push(fill(&disk, root));
        }
        let mean = fills.iter().sum::<f64>() / fills.len() as f64;
        assert!(mean >= 0.9, "{per_merge} a merge: mean fill {mean:.3}");
        let least = fills.iter().copied().fold(1.0, f64::min);
        assert!(least > 0.85, "{per_merge} a merge: {least:.4} at least, {fills:.2?}");
    }
}

#[test]
fn a_small_change_writes_no_leaf_again_and_a_delete_one() {
    let disk = Disk::new(4);
    let root = merge(&disk, TreeKind::Current, None, 0, puts(0..20_000, 2), usize::MAX).0;
    assert_eq!(root.map(|root| root.height), Some(1));
    let before = leaves(&disk, TreeKind::Current, root);
    disk.work();
    let root = merge(&disk, TreeKind::Current, root, 0, puts([5_000], 3), usize::MAX).0;
    assert_eq!(disk.work(), (vec![1, 0], 2), "the branch and one leaf read, a patch written");
    assert_eq!(leaves(&disk, TreeKind::Current, root), before);
    // A delete of nothing, as small.
    let absent = vec![change(b"/registry/pods/default/000005000x", None::<Bytes>)];
    let root = merge(&disk, TreeKind::Current, root, 0, absent, usize::MAX).0;
    assert_eq!(disk.work(), (vec![1, 0], 2), "the leaf is in memory, its patch is not");
    assert!(children(&disk, TreeKind::Current, root).iter().all(|leaf| leaf.patch.is_none()));
}

#[test]
fn a_leaf_that_takes_no_further_entry_is_written_without_its_neighbours() {
    let disk = Disk::new(4);
    let puts = |numbers: std::ops::Range<u64>, revision| {
        let put = |number| change(&name(number), Some(put(&name(number), revision, &[7; 27_000])));
        numbers.map(put).collect::<Vec<TreeChange>>()
    };
    let root = merge(&disk, TreeKind::Current, None, 0, puts(0..100, 2), usize::MAX).0;
    let before = leaves(&disk, TreeKind::Current, root);
    assert!(before.iter().all(|leaf| leaf.0 == 4) && fill(&disk, root) < 0.84, "{before:?}");
    disk.work();
    // Half of a leaf, which is too much for a patch.
    let root = merge(&disk, TreeKind::Current, root, 0, puts(40..42, 3), usize::MAX).0;
    assert_eq!(disk.work(), (vec![1, 0], 2), "the branch and one leaf read and written");
    assert_eq!(leaves(&disk, TreeKind::Current, root).len(), before.len());
}

#[test]
fn what_changes_here_and_there_is_written_many_times_less_than_all_leaves() {
    let disk = Disk::new(1 << 10);
    let mut root = merge(&disk, TreeKind::Current, None, 0, puts(0..20_000, 2), usize::MAX).0;
    let leaves = children(&disk, TreeKind::Current, root).len();
    let mut prng = Prng::new(1);
    let (mut written, rounds) = (0, 60);
    for round in 0..rounds {
        let some: Vec<u64> = (0..3 * leaves).map(|_| prng.below(20_000)).collect();
        let known = disk.0.borrow().units;
        root = merge(&disk, TreeKind::Current, root, 0, puts(some, round + 3), usize::MAX).0;
        let inner = disk.0.borrow();
        written +=
            inner.pages.range(known + 4..).map(|(_, (at, _))| at.logical as usize).sum::<usize>();
        let is_short = |leaf: &Child| leaf.patch.is_none_or(|at| at.logical < leaf.at.logical / 3);
        drop(inner);
        assert!(children(&disk, TreeKind::Current, root).iter().all(is_short));
    }
    let rewritten = leaves * PageSizes::default().current_leaf_bytes * rounds as usize;
    assert!(written * 4 < rewritten, "{written} B written, all leaves are {rewritten}");
}

#[test]
fn a_leaf_whose_long_values_gave_way_to_short_ones_goes() {
    let disk = Disk::new(1 << 10);
    let puts = |numbers: std::ops::Range<u64>, revision, value: &[u8]| {
        let put = |number| change(&name(number), Some(put(&name(number), revision, value)));
        numbers.map(put).collect::<Vec<TreeChange>>()
    };
    let bytes = |root| -> u32 {
        children(&disk, TreeKind::Current, root).iter().map(|leaf| leaf.at.logical).sum()
    };
    let mut root =
        merge(&disk, TreeKind::Current, None, 0, puts(0..1_000, 2, &[7; 8_000]), 1 << 20).0;
    let full = bytes(root);
    // So few at a time, and so short, that a patch has room for all of them.
    for first in 0..5 {
        let changes = puts(0..1_000, 3 + first as i64, &[7; 10]);
        let some = changes.into_iter().skip(first).step_by(5).collect();
        root = merge(&disk, TreeKind::Current, root, 0, some, usize::MAX).0;
    }
    root = merge(&disk, TreeKind::Current, root, 0, puts(1..2, 9, &[7; 10]), usize::MAX).0;
    assert!(bytes(root) < full / 10, "{} B of {full} are left", bytes(root));
}

#[test]
fn a_patched_leaf_may_be_all_that_is_left() {
    let disk = Disk::new(16);
    let root = merge(&disk, TreeKind::Current, None, 0, puts(0..800, 2), usize::MAX).0;
    let ends: Vec<usize> =
        leaves(&disk, TreeKind::Current, root).iter().map(|leaf| leaf.0).collect();
    assert!(ends.len() == 3, "{ends:?}");
    // One entry of the first leaf changes while all others go.
    let mut changes = puts([5], 3);
    changes.extend((ends[0] as u64..800).map(|gone| change(&name(gone), None::<Bytes>)));
    let root = merge(&disk, TreeKind::Current, root, 0, changes, usize::MAX).0;
    let left = children(&disk, TreeKind::Current, root);
    assert!(matches!(left[..], [Child { patch: Some(_), .. }]), "{left:?}");
    assert_eq!(root.map(|root| (root.height, root.total.live)), Some((1, ends[0] as u64)));
    let root = merge(&disk, TreeKind::Current, root, 0, puts(0..300, 4), usize::MAX).0;
    assert_eq!(root.map(|root| root.height), Some(0));
}

#[test]
fn leaves_that_deletes_emptied_join() {
    let disk = Disk::new(4);
    let root = merge(&disk, TreeKind::Current, None, 0, puts(0..20_000, 2), usize::MAX).0;
    let before = leaves(&disk, TreeKind::Current, root).len();
    let most = (0..20_000).filter(|number| number % 10 != 0);
    let gone = most.map(|number| change(&name(number), None::<Bytes>)).collect();
    let root = merge(&disk, TreeKind::Current, root, 0, gone, usize::MAX).0;
    let after = leaves(&disk, TreeKind::Current, root).len();
    assert!(after <= before / 9, "{before} leaves, then {after}");
    assert!(fill(&disk, root) > 0.85);
}

#[test]
fn tombstones_go_with_the_compaction_that_passes_them() {
    let disk = Disk::new(4);
    let root = merge(&disk, TreeKind::Current, None, 0, puts(0..20_000, 2), usize::MAX).0;
    let dead =
        |number: u64, revision| change(&name(number), Some(tombstone(&name(number), revision)));
    let changes = vec![dead(100, 10), dead(101, 20), dead(19_000, 30)];
    let root = merge(&disk, TreeKind::Current, root, 0, changes, usize::MAX).0;
    let total = root.map(|root| root.total).unwrap();
    assert_eq!((total.live, total.oldest, total.newest), (19_997, Revision(10), Revision(30)));
    // One at the compact revision stays. The leaves without an older one are not looked at.
    disk.work();
    let root = merge(&disk, TreeKind::Current, root, 20, vec![], usize::MAX).0;
    assert_eq!(disk.work(), (vec![1, 0], 2));
    assert_eq!(root.map(|root| root.total.oldest), Some(Revision(20)));
    let root = merge(&disk, TreeKind::Current, root, 31, vec![], usize::MAX).0;
    let total = root.map(|root| root.total).unwrap();
    assert_eq!((total.live, total.oldest), (19_997, Revision(i64::MAX)));
    // Nothing left to do: nothing is read or written.
    disk.work();
    assert_eq!(merge(&disk, TreeKind::Current, root, 1_000, vec![], usize::MAX).0, root);
    assert_eq!(disk.work(), (vec![], 0));
}

#[test]
fn a_large_record_has_a_leaf_of_its_own() {
    let disk = Disk::new(4);
    let mut changes = puts(0..2_000, 2);
    let large = [7; 1 << 20];
    changes[1_000] = change(&name(1_000), Some(put(&name(1_000), 2, &large)));
    let root = merge(&disk, TreeKind::Current, None, 0, changes, usize::MAX).0;
    let sizes = leaves(&disk, TreeKind::Current, root);
    let alone: Vec<_> = sizes.iter().filter(|(_, bytes)| *bytes > 128 << 10).collect();
    assert!(matches!(alone[..], [(1, _)]), "{sizes:?}");
    // Its neighbours change without it.
    disk.work();
    let root = merge(&disk, TreeKind::Current, root, 0, puts([10], 3), usize::MAX).0;
    let (read, written) = disk.work();
    assert!(read.len() <= 4 && written <= 4, "{read:?} {written}");
    let reader = disk.reader(TreeKind::Current, root);
    let found = disk.wait(|| reader.get(&name(1_000))).map(|log| Record::decode(log).unwrap());
    assert_eq!(found.map(|record| record.value().len()), Some(1 << 20));
}

#[test]
fn a_page_holds_no_more_than_twice_its_largest_request() {
    // What a message may bring; a lock's key is its name and a little more.
    let bytes_max = OLD_FORMAT_REQUEST_BYTES_MAX + REQUEST_OVERHEAD_BYTES;
    for key_bytes in [bytes_max + 20, bytes_max / 2, 10] {
        let value = vec![7; bytes_max.saturating_sub(key_bytes)];
        let keys = (0..5_u8).map(|last| {
            let mut key = vec![b'k'; key_bytes];
            key[key_bytes - 1] = last;
            key
        });
        let (mut current, mut undo, mut leased) = (vec![], vec![], vec![]);
        for (key, revision) in keys.zip(2..) {
            let log = put(&key, i64::MAX - 9 + revision, &value);
            let undone =
                Form::Whole { log: &log, before: None }.encode(KeyTransition::Updated, &key);
            let place = undo_key((Revision(revision), Sub(0)));
            undo.push(change(&place, Some(undone)));
            leased.push(change(&leased_key(LeaseId(i64::MAX), &key), Some(Bytes::new())));
            current.push(change(&key, Some(log)));
        }
        for (kind, changes) in
            [(TreeKind::Current, current), (TreeKind::Undo, undo), (TreeKind::Leased, leased)]
        {
            let disk = Disk::new(64);
            let root = merge(&disk, kind, None, 0, changes, usize::MAX).0;
            assert_eq!(root.map(|root| root.total.live), Some(5), "{kind:?}");
            let longest = disk.0.borrow().pages.values().map(|(_, page)| page.len()).max();
            assert!(longest <= Some(2 * bytes_max + 4096), "{kind:?} has a page of {longest:?} B");
        }
    }
}

#[test]
fn a_slice_does_what_its_budget_allows() {
    let disk = Disk::new(1 << 10);
    let root = merge(&disk, TreeKind::Current, None, 0, puts(0..20_000, 2), usize::MAX).0;
    let (kind, changes) =
        ((TreeKind::Current, PageSizes::default()), puts(0..20_000, 3).into_iter());
    let mut merge = TreeMerge::new(kind, root, Revision(0), changes);
    let mut sink = disk.clone();
    let mut slices = 0;
    loop {
        disk.work();
        let step = merge.step(&mut sink, &mut |change, _| change.value.clone(), 128 << 10).unwrap();
        assert!(disk.work().1 <= 2, "a leaf a slice, and what is begun is ended");
        match step {
            MergeStep::Paused => slices += 1,
            MergeStep::Wanted(pages) => disk.load(&pages),
            MergeStep::Done(root) => {
                check_all(&disk, TreeKind::Current, root);
                break;
            }
        }
    }
    // 8 MB are moved, as many replaced at twice the cost, and as many written.
    assert!((100..400).contains(&slices), "{slices} slices");
}

#[test]
#[should_panic(expected = "out of order")]
fn changes_out_of_order_are_a_bug() {
    let disk = Disk::new(4);
    let twice = vec![change(b"a", None::<Bytes>), change(b"a", None::<Bytes>)];
    merge(&disk, TreeKind::Meta, None, 0, twice, usize::MAX);
}

#[test]
fn about_a_mebibyte_of_new_leaves_is_announced_before_it_is_written() {
    let disk = Disk::new(4);
    merge(&disk, TreeKind::Current, None, 0, puts(0..20_000, 2), 30_000);
    let inner = disk.0.borrow();
    assert_eq!((inner.announced_max, inner.announced.len()), (9, 0));
}
