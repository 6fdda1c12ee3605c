//! A shard offers jobs to the codec thread, and never waits for it.
//!
//! This file is the parent module of both source files, so it also has mocks of what they import.

#[path = "../../src/runtime/storage/codec_thread.rs"]
mod codec_thread;
#[path = "../../src/shard/pages/jobs.rs"]
mod jobs;

use bytes::Bytes;

use crate::check;
use codec_thread::CodecThread;
pub use jobs::{JobRunner, PageJob};
use jobs::{Opening, Packing};
use mocks::{Codec, PageForm, PageRef};
use {mocks as extent, mocks as image};

mod process {
    pub(super) use super::{mocks as affinity, mocks as signals};
}

mod mocks {
    use bytes::Bytes;

    pub type PageOwner = u8;
    pub type PageForm = ();
    pub type PageDamage = ();

    #[derive(Clone, Copy, Debug)]
    pub struct PageRef {
        pub logical: u32,
    }

    /// Its results name their owner and their input.
    #[derive(Debug)]
    pub struct Codec {
        owner: PageOwner,
        pub adopted: Option<Vec<u8>>,
    }

    impl Codec {
        pub fn new(owner: PageOwner, (): PageForm) -> Codec {
            Codec { owner, adopted: None }
        }

        pub fn settings(&self) -> (PageOwner, PageForm) {
            (self.owner, ())
        }

        pub fn set_settings(&mut self, owner: PageOwner, (): PageForm) {
            self.owner = owner;
        }

        pub fn compressed(&self, page: &[u8]) -> Option<Bytes> {
            Some(vec![self.owner, page[0]].into())
        }

        pub fn open(&self, _: PageRef, stored: &[u8]) -> Result<Bytes, PageDamage> {
            self.compressed(stored).ok_or(())
        }

        pub fn adopt(&mut self, _: &[u8], body: Option<&[u8]>) {
            self.adopted = body.map(<[u8]>::to_vec);
        }
    }

    pub fn unpin() {}
    pub fn run_in_background() {}
}

/// Large enough to be offered.
const PAGE: PageRef = PageRef { logical: 1 << 16 };

/// Loom also fails a model whose thread never ends.
#[test]
fn each_shard_gets_its_own_result_whichever_thread_does_the_job() {
    check(|| {
        let thread = CodecThread::start().expect("a thread");
        let (mut reader, mut writer) = (Codec::new(1, ()), Codec::new(2, ()));
        let (opening, job) = Opening::new(&reader, PAGE, Bytes::from_static(&[7]));
        thread.offer(&mut vec![job]);
        let (packing, job) = Packing::new(&writer, Bytes::from_static(&[8; 1 << 16]));
        thread.offer(&mut vec![job]);
        assert_eq!(opening.finish(&mut reader), Ok(Bytes::from_static(&[1, 7])));
        packing.finish(&mut writer);
        assert!(writer.adopted.is_none_or(|body| body == [2, 8]));
    });
}

#[test]
fn a_job_is_done_once_and_keeps_no_page_after_its_shard_has_passed_it() {
    check(|| {
        let mut codec = Codec::new(1, ());
        let (opening, job) = Opening::new(&codec, PAGE, Bytes::from_static(&[7]));
        let runners = [job.clone(), job.clone()]
            .map(|job| loom::thread::spawn(move || JobRunner::default().run(&job)));
        assert_eq!(opening.finish(&mut codec), Ok(Bytes::from_static(&[1, 7])));
        runners.into_iter().for_each(|runner| runner.join().expect("a runner"));
        assert!(job.is_over());
    });
}
