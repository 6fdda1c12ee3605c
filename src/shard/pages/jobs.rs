//! Compression and expansion of pages, as jobs that another thread may do ahead of the shard.
//!
//! The shard never waits for that thread. It takes its jobs oldest first, and does a job itself if
//! the result is not there. The thread takes the newest first, so the two rarely meet.
//!
//! Invariant: the shard gets either the whole result of a job, or none.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::PageForm;
use super::extent::PageRef;
use super::image::{Codec, PageDamage, PageOwner};
use crate::base::sync::OnceLock;
use crate::base::sync::atomic::{AtomicBool, Ordering};

/// A page that has to be compressed or expanded.
#[derive(Debug)]
struct Job<Work, Output> {
    codec: (PageOwner, PageForm),
    work: Work,
    is_begun: AtomicBool,
    output: OnceLock<Output>,
}

/// From a page to its compressed body, if that is shorter.
type PackJob = Job<Bytes, Option<Bytes>>;
/// From what was read to the page.
type OpenJob = Job<(PageRef, Bytes), Result<Bytes, PageDamage>>;

impl<Work, Output: Clone> Job<Work, Output> {
    fn new(codec: &Codec, work: Work) -> Arc<Self> {
        let (is_begun, output) = Default::default();
        Arc::new(Job { codec: codec.settings(), work, is_begun, output })
    }

    /// The output, if it is there. No thread begins the job after this call.
    fn finish(&self) -> Option<Output> {
        self.is_begun.store(true, Ordering::Relaxed);
        self.output.get().cloned()
    }

    fn run(&self, codec: &mut Option<Codec>, work: impl FnOnce(&mut Codec, &Work) -> Output) {
        if self.is_begun.swap(true, Ordering::Relaxed) {
            return;
        }
        let (place, form) = self.codec;
        let codec = codec.get_or_insert_with(|| Codec::new(place, form));
        codec.set_settings(place, form);
        self.output.get_or_init(|| work(codec, &self.work));
    }
}

/// A page that a checkpoint will write soon.
#[derive(Debug)]
pub(super) struct Packing(Arc<PackJob>);

impl Packing {
    pub(super) fn new(codec: &Codec, page: Bytes) -> (Packing, PageJob) {
        let bytes = page.len();
        let job = Job::new(codec, page);
        let offer = PageJob { bytes, job: JobRef::Pack(Arc::downgrade(&job)) };
        (Packing(job), offer)
    }

    pub(super) fn is_of(&self, page: &[u8]) -> bool {
        self.0.work.as_ptr_range() == page.as_ptr_range()
    }

    /// Gives the codec the compressed page, if it is there.
    pub(super) fn finish(self, codec: &mut Codec) {
        if let Some(body) = self.0.finish() {
            codec.adopt(&self.0.work, body.as_deref());
        }
    }
}

/// A page that was read ahead, and is not expanded yet.
#[derive(Debug)]
pub(super) struct Opening(Arc<OpenJob>);

impl Opening {
    pub(super) fn new(codec: &Codec, at: PageRef, stored: Bytes) -> (Opening, PageJob) {
        let job = Job::new(codec, (at, stored));
        let offer = PageJob { bytes: at.logical as usize, job: JobRef::Open(Arc::downgrade(&job)) };
        (Opening(job), offer)
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.output.get().is_some()
    }

    /// The page. The codec expands it unless that is done.
    pub(super) fn finish(self, codec: &mut Codec) -> Result<Bytes, PageDamage> {
        let (at, stored) = &self.0.work;
        self.0.finish().unwrap_or_else(|| codec.open(*at, stored))
    }
}

/// A job as another thread gets it. It keeps no page in memory, and may be dropped undone.
#[derive(Clone, Debug)]
pub struct PageJob {
    bytes: usize,
    job: JobRef,
}

#[derive(Clone, Debug)]
enum JobRef {
    Pack(Weak<PackJob>),
    Open(Weak<OpenJob>),
}

impl PageJob {
    /// Bytes of the expanded page.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the shard has passed it.
    #[must_use]
    pub fn is_over(&self) -> bool {
        match &self.job {
            JobRef::Pack(job) => job.strong_count() == 0,
            JobRef::Open(job) => job.strong_count() == 0,
        }
    }
}

/// Does jobs of any page file.
#[derive(Debug, Default)]
pub struct JobRunner(Option<Codec>);

impl JobRunner {
    /// Does a job, unless its shard has come to it.
    pub fn run(&mut self, job: &PageJob) {
        match &job.job {
            JobRef::Pack(job) => job.upgrade().into_iter().for_each(|job| {
                job.run(&mut self.0, |codec, page| codec.compressed(page));
            }),
            JobRef::Open(job) => job.upgrade().into_iter().for_each(|job| {
                job.run(&mut self.0, |codec, (at, stored)| codec.open(*at, stored));
            }),
        }
    }
}
