//! The changes of some keys with their times, and bursts of deletions as one line each.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::kube_object::KubeObject;
use super::{KeyChoice, KeySelection};
use crate::backup::replay::ReplayVisitor;
use crate::backup::run::STEADY_MS;
use crate::backup::{ArchiveError, ArchiveReader, Catalog, Object, Span, TimeMark};
use crate::base::record::Record;

/// So many deletions are a burst, if none is later than this after the one before.
const BURST_KEYS_MIN: usize = 5;
const BURST_PAUSE_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Created,
    Updated,
    /// The update that has begun the deletion of a Kubernetes object.
    Terminating,
    Deleted,
}

/// One change, or a burst of deletions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalLine {
    /// The first change had happened by then.
    pub time_ms: u64,
    /// It may have happened much earlier, while no runner was watching.
    pub is_untimed: bool,
    /// Of the first change and of the last.
    pub revisions: (i64, i64),
    /// The last revision before the deletion began, which may be well before this change. `None`
    /// if encryption hides that.
    pub before: Option<i64>,
    pub kind: ChangeKind,
    /// The first key.
    pub key: Bytes,
    pub value_bytes: usize,
    /// Of a burst: the number of keys by resource.
    pub burst: BTreeMap<Vec<u8>, usize>,
}

/// Turns changes into lines.
pub struct Journal<'j> {
    pub selection: &'j KeySelection,
    pub since_ms: u64,
    pub only_deletions: bool,
    pub sums_bursts: bool,
    pub print: &'j mut dyn FnMut(JournalLine) -> Result<(), String>,
}

/// What waits for its time, or for the end of its burst.
#[derive(Default)]
pub(super) struct OpenLines {
    untimed: Vec<JournalLine>,
    mark: Option<TimeMark>,
    /// The first deletions of what may become a burst. The first has the sums.
    deletions: Vec<JournalLine>,
    deleted_ms: u64,
    burst_before: Option<i64>,
    /// Of each object that is being deleted: the revision that began it. `None` for an encrypted
    /// object that has been updated, and so may be.
    terminating: BTreeMap<Bytes, Option<i64>>,
}

impl Journal<'_> {
    /// Prints the changes of a span. Returns after its last one.
    ///
    /// # Errors
    /// Those of the archive, and of `print`.
    pub fn read(
        &mut self,
        reader: &ArchiveReader<'_>,
        catalog: &mut Catalog,
        span: &Span,
    ) -> Result<(), ArchiveError> {
        let within = |base: &&Object| (span.from..=span.to).contains(&base.mark);
        let mut bases = catalog.bases(span.timeline).iter().filter(within);
        let base = bases.clone().rfind(|it| it.mark.time_ms < self.since_ms).or(bases.next());
        let base = *base.expect("a span begins with a base");
        let route = reader.route(catalog, &base, span.to.revision, u64::MAX)?;
        // The mark before the first change tells whether that has a time.
        let from_ms = self.since_ms.saturating_sub(STEADY_MS);
        let (open, mut failure) =
            (RefCell::new(OpenLines { mark: Some(base.mark), ..OpenLines::default() }), Ok(()));
        let this = RefCell::new(self);
        reader.replay_after(
            base.mark.revision,
            &route,
            &mut ReplayVisitor {
                is_wanted: &|segment| {
                    segment.mark.time_ms >= from_ms || segment.mark.revision < segment.revisions().1
                },
                idle_ms: from_ms..u64::MAX,
                segment: &mut |segment, _| {
                    failure = failure.clone().and_then(|()| {
                        this.borrow_mut().pass(&mut open.borrow_mut(), segment.mark)
                    });
                },
                record: &mut |record| {
                    this.borrow().add(&mut open.borrow_mut(), record);
                    Ok(())
                },
            },
        )?;
        failure?;
        Ok(this.into_inner().end(&mut open.into_inner(), span.to)?)
    }

    pub(super) fn add(&self, open: &mut OpenLines, record: &Record) {
        let (selection, key) = (self.selection, record.key());
        let is_namespace = selection.is_namespace(key);
        if !selection.has(key) && !is_namespace {
            return;
        }
        let revision = record.revision.0;
        let namespace = selection.namespace_of(key).map(|name| selection.key("namespaces", name));
        let parent = namespace.and_then(|key| open.terminating.get(&key[..]).copied());
        let own = open.terminating.get(key).copied();
        let began = own.flatten().into_iter().chain(parent.flatten()).min();
        let object = KubeObject::read(record.value(), false);
        let is_suspect = object.is_none() && selection.is_deleted_in_steps(key);
        let kind = match object {
            _ if record.is_tombstone() => ChangeKind::Deleted,
            Some(object) if object.is_being_deleted && own.is_none() => ChangeKind::Terminating,
            _ if record.version == 1 => ChangeKind::Created,
            _ => ChangeKind::Updated,
        };
        let key = Bytes::copy_from_slice(key);
        let before = match kind {
            ChangeKind::Deleted => {
                open.terminating.remove(&key);
                began.or(own.or(parent).is_none().then_some(revision))
            }
            ChangeKind::Terminating => {
                open.terminating.insert(key.clone(), Some(revision));
                began.or(Some(revision))
            }
            ChangeKind::Updated if is_suspect => {
                open.terminating.insert(key.clone(), None);
                Some(revision)
            }
            _ => None,
        };
        let before = before.map(|first| first - 1);
        let is_shown = match kind {
            _ if !selection.has(&key) => false,
            _ if !self.only_deletions => true,
            // Events expire all the time.
            ChangeKind::Deleted => {
                !matches!(selection.choice, KeyChoice::Namespace(_))
                    || selection.resource_of(&key) != b"events"
            }
            _ => {
                before.is_some() && (is_namespace || matches!(selection.choice, KeyChoice::Key(_)))
            }
        };
        open.untimed.extend(is_shown.then(|| JournalLine {
            time_ms: 0,
            is_untimed: false,
            revisions: (revision, revision),
            before,
            kind,
            key,
            value_bytes: record.value().len(),
            burst: BTreeMap::new(),
        }));
    }

    /// The cluster had reached a revision by a time.
    pub(super) fn pass(&mut self, open: &mut OpenLines, mark: TimeMark) -> Result<(), String> {
        let is_untimed =
            open.mark.replace(mark).is_some_and(|it| mark.time_ms > it.time_ms + STEADY_MS);
        let passed = open.untimed.partition_point(|line| line.revisions.0 <= mark.revision);
        let later = open.untimed.split_off(passed);
        for line in std::mem::replace(&mut open.untimed, later) {
            if mark.time_ms >= self.since_ms {
                self.take(open, JournalLine { time_ms: mark.time_ms, is_untimed, ..line })?;
            }
        }
        Ok(())
    }

    pub(super) fn end(&mut self, open: &mut OpenLines, end: TimeMark) -> Result<(), String> {
        self.pass(open, end)?;
        self.end_burst(open)
    }

    fn take(&mut self, open: &mut OpenLines, line: JournalLine) -> Result<(), String> {
        let is_deletion = self.sums_bursts && line.kind == ChangeKind::Deleted;
        if !is_deletion || line.time_ms > open.deleted_ms + BURST_PAUSE_MS {
            self.end_burst(open)?;
        }
        if !is_deletion {
            return (self.print)(line);
        }
        open.deleted_ms = line.time_ms;
        let (resource, revision) =
            (self.selection.resource_of(&line.key).to_vec(), line.revisions.1);
        let is_last = matches!(self.selection.choice, KeyChoice::Namespace(_))
            && self.selection.is_namespace(&line.key);
        open.burst_before = open.burst_before.into_iter().chain(line.before).min();
        open.deletions.extend((open.deletions.len() < BURST_KEYS_MIN).then_some(line));
        *open.deletions[0].burst.entry(resource).or_default() += 1;
        open.deletions[0].revisions.1 = revision;
        if is_last { self.end_burst(open) } else { Ok(()) }
    }

    fn end_burst(&mut self, open: &mut OpenLines) -> Result<(), String> {
        let (mut lines, before) = (std::mem::take(&mut open.deletions), open.burst_before.take());
        if lines.len() == BURST_KEYS_MIN {
            return (self.print)(JournalLine { before, ..lines.swap_remove(0) });
        }
        lines.into_iter().try_for_each(|line| {
            let revisions = (line.revisions.0, line.revisions.0);
            (self.print)(JournalLine { revisions, burst: BTreeMap::new(), ..line })
        })
    }
}
