//! Stores segments side by side, and knows up to where the archive has them without a hole.

use std::collections::VecDeque;

use super::{BackupDaemon, BackupWork, DaemonOutput};
use crate::backup::{ArchiveError, Object, Timeline};
use crate::base::Tick;

/// A segment is sent only when all but so many before it are stored.
const UPLOADS_MAX: usize = 8;
const RETRY_MS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UploadStage {
    Waiting(Tick),
    Running,
    Stored,
}

#[derive(Debug)]
struct SegmentUpload {
    segment: Object,
    /// When its mark was asked for.
    marked_at: Option<Tick>,
    stage: UploadStage,
}

/// Up to where a timeline is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredEnd {
    pub(super) timeline: Timeline,
    pub(super) revision: i64,
    /// The revision of the newest mark, and when that was asked for.
    pub(super) mark: Option<(i64, Tick)>,
}

#[derive(Debug)]
pub(super) struct Uploads {
    queue: VecDeque<SegmentUpload>,
    /// Of the timeline that is followed.
    pub(super) end: Option<StoredEnd>,
    /// When the last segment was stored, or else when the process began.
    pub(super) stored_at: Tick,
}

impl Uploads {
    pub(super) fn new(now: Tick) -> Uploads {
        Uploads { queue: VecDeque::new(), end: None, stored_at: now }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn push(&mut self, segment: Object, marked_at: Option<Tick>) {
        self.queue.push_back(SegmentUpload {
            segment,
            marked_at,
            stage: UploadStage::Waiting(Tick(0)),
        });
    }

    /// The first revision of a timeline that waits.
    pub(super) fn unstored_from(&self, timeline: Timeline) -> Option<i64> {
        let waiting = self.queue.iter().find(|upload| upload.segment.timeline == timeline);
        waiting.map(|upload| upload.segment.revisions().0)
    }
}

impl BackupDaemon {
    pub(super) fn upload(&mut self) {
        let width = if self.is_failing(BackupWork::Upload) { 1 } else { UPLOADS_MAX };
        for upload in self.uploads.queue.iter_mut().take(width) {
            if matches!(upload.stage, UploadStage::Waiting(due) if self.now.tick >= due) {
                upload.stage = UploadStage::Running;
                self.out.push(DaemonOutput::Upload(upload.segment));
            }
        }
    }

    pub(super) fn on_uploaded(&mut self, segment: &Object, outcome: Result<(), ArchiveError>) {
        let is_it =
            |it: &&mut SegmentUpload| it.segment == *segment && it.stage == UploadStage::Running;
        let upload = self.uploads.queue.iter_mut().find(is_it).expect("it was begun");
        if let Err(why) = outcome {
            upload.stage = UploadStage::Waiting(self.now.tick.plus_ms(RETRY_MS));
            self.fail(BackupWork::Upload, why.text);
            return self.make_room();
        }
        upload.stage = UploadStage::Stored;
        while let Some(&SegmentUpload { segment, marked_at, stage: UploadStage::Stored }) =
            self.uploads.queue.front()
        {
            self.uploads.queue.pop_front();
            self.succeed(BackupWork::Upload);
            (self.health.revision, self.uploads.stored_at) = (segment.mark.revision, self.now.tick);
            if let Some(end) =
                self.uploads.end.as_mut().filter(|it| it.timeline == segment.timeline)
            {
                end.revision = end.revision.max(segment.revisions().1);
                end.mark = marked_at.map(|at| (segment.mark.revision, at)).or(end.mark);
            }
        }
    }
}
