//! The names of objects.
//!
//! ```text
//! TIMELINE/bases/REVISION-TIME-WRITER.base
//! TIMELINE/bases/REVISION-TIME-WRITER.verified        empty; that base was verified at TIME
//! TIMELINE/bases/REVISION-TIME-WRITER.newest          empty; the timeline is later than TIME
//! TIMELINE/HOUR/FIRST-LAST-MARK-TIME-WRITER.segment   MARK was the newest revision at TIME
//! TIMELINE/merged/FIRST-LAST-MARK-TIME-MERGER-MARK-TIME-WRITER.merged
//! ```

use std::fmt;

use crate::base::limits::COUNT_MAX;

pub(super) const HOUR_MS: u64 = 3_600_000;
/// The name of the object that allows merged segments to replace their originals.
pub(super) const FORMAT_2: &str = "format-2";

/// An unbroken history. A gap or a restore begins another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timeline(pub u32);

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl Timeline {
    /// `None`: the text is no timeline.
    #[must_use]
    pub fn parse(text: &str) -> Option<Timeline> {
        u32::from_str_radix(text, 16).ok().map(Timeline)
    }
}

/// A revision that was the newest one shortly before a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeMark {
    /// The revision.
    pub revision: i64,
    /// Milliseconds since 1970.
    pub time_ms: u64,
}

/// What an object holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    /// A snapshot at the revision of its mark.
    Base,
    /// Nothing. The base at the revision of its mark was verified at that time.
    Verified,
    /// Nothing. The timeline is newer than those that end by that time, whatever its own times say.
    Newest,
    /// The changes from the first revision to the last. With none, `first` is `last + 1`.
    Segment {
        /// The first revision.
        first: i64,
        /// The last one.
        last: i64,
    },
    /// A run of segments. The object has their writer, and the mark of the last one.
    Merged {
        /// The first revision.
        first: i64,
        /// The last one.
        last: i64,
        /// The mark of the first segment.
        from: TimeMark,
        /// The random number of the process that has merged them.
        merger: u32,
    },
}

/// What a name says, and the length of the object. It shows as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// Its timeline.
    pub timeline: Timeline,
    /// What it holds.
    pub kind: ObjectKind,
    /// For a segment the newest mark that the timeline has reached with it.
    pub mark: TimeMark,
    /// The random number of the process that has written it.
    pub writer: u32,
    /// Its bytes in the archive.
    pub bytes: u64,
}

impl Object {
    /// `None`: it is no name of ours.
    #[must_use]
    pub fn parse(name: &str, bytes: u64) -> Option<Object> {
        let (timeline, (file, ending)) =
            (name.split('/').next()?, name.rsplit('/').next()?.split_once('.')?);
        let (numbers, writer) = file.rsplit_once('-')?;
        let number = |text: &str| text.parse::<u64>().ok().filter(|it| *it <= COUNT_MAX);
        let numbers = numbers.split('-').map(|it| number(it).map(u64::cast_signed));
        let (kind, revision, time) = match (ending, &numbers.collect::<Option<Vec<_>>>()?[..]) {
            ("base", &[revision, time]) => (ObjectKind::Base, revision, time),
            ("verified", &[revision, time]) => (ObjectKind::Verified, revision, time),
            ("newest", &[revision, time]) => (ObjectKind::Newest, revision, time),
            ("merged", &[first, last, revision, since, merger, mark, time])
                if first - 1 <= last && revision <= mark && mark <= last && since <= time =>
            {
                let from = TimeMark { revision, time_ms: since.cast_unsigned() };
                let merger = merger.try_into().ok()?;
                (ObjectKind::Merged { first, last, from, merger }, mark, time)
            }
            ("segment", &[first, last, mark, time]) if first - 1 <= last && mark <= last => {
                (ObjectKind::Segment { first, last }, mark, time)
            }
            _ => return None,
        };
        let (timeline, writer) =
            (Timeline::parse(timeline)?, u32::from_str_radix(writer, 16).ok()?);
        let mark = TimeMark { revision, time_ms: time.cast_unsigned() };
        Some(Object { timeline, kind, mark, writer, bytes }).filter(|it| it.to_string() == name)
    }

    /// The first and the last revision. For a base both are its own.
    #[must_use]
    pub fn revisions(&self) -> (i64, i64) {
        match self.kind {
            ObjectKind::Segment { first, last } | ObjectKind::Merged { first, last, .. } => {
                (first, last)
            }
            _ => (self.mark.revision, self.mark.revision),
        }
    }

    pub(super) fn is_segment(&self) -> bool {
        matches!(self.kind, ObjectKind::Segment { .. })
    }

    /// Hours since 1970.
    pub(super) fn hour(&self) -> u64 {
        self.mark.time_ms / HOUR_MS
    }

    /// Its last revision, with its time.
    #[must_use]
    pub fn end(&self) -> TimeMark {
        TimeMark { revision: self.revisions().1, ..self.mark }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Object { timeline, kind, mark: TimeMark { revision, time_ms }, writer, .. } = self;
        let end = format_args!("{revision:013}-{time_ms}-{writer:08x}");
        match kind {
            ObjectKind::Base => write!(f, "{timeline}/bases/{end}.base"),
            ObjectKind::Verified => write!(f, "{timeline}/bases/{end}.verified"),
            ObjectKind::Newest => write!(f, "{timeline}/bases/{end}.newest"),
            ObjectKind::Segment { first, last } => {
                write!(f, "{timeline}/{}/{first:013}-{last:013}-{end}.segment", self.hour())
            }
            ObjectKind::Merged { first, last, from, merger } => {
                let from = format_args!("{:013}-{}-{merger}", from.revision, from.time_ms);
                write!(f, "{timeline}/merged/{first:013}-{last:013}-{from}-{end}.merged")
            }
        }
    }
}
