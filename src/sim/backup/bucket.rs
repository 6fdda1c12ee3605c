//! A bucket in memory, which can be slow, full or failing.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::{Bound, Range};
use std::sync::{Mutex, MutexGuard};

use crate::backup::{Archive, ArchiveError, ArchiveFault, NameVisit, Scratch, ScratchFile};
use crate::base::prng::Prng;
use crate::bolt::read::{BoltError, BoltSource};

#[derive(Debug)]
pub(crate) struct ModelBucket {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    prng: Mutex<Prng>,
    pub(super) slow_until_ms: u64,
    pub(super) full_until_ms: u64,
    pub(super) failing_until_ms: u64,
    /// The time of the requests; `None`: no fault hits them.
    pub(super) now_ms: Option<u64>,
}

impl ModelBucket {
    pub(crate) fn new(seed: u64) -> ModelBucket {
        let (objects, prng) = (Mutex::default(), Mutex::new(Prng::new(seed)));
        ModelBucket {
            objects,
            prng,
            slow_until_ms: 0,
            full_until_ms: 0,
            failing_until_ms: 0,
            now_ms: None,
        }
    }

    pub(crate) fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.objects.lock().expect("a panic ends the seed")
    }

    /// A request that fails may have taken effect. One that fails late in a job is like a kill
    /// there.
    fn request<T>(
        &self,
        work: impl FnOnce() -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        let is_failing = self.now_ms.is_some_and(|now_ms| now_ms < self.failing_until_ms);
        let draw = self.prng.lock().expect("a panic ends the seed").below(if is_failing {
            6
        } else {
            4_000
        });
        match draw {
            0 if self.now_ms.is_some() => work().and(Err("no answer".to_owned().into())),
            1 if self.now_ms.is_some() => Err("503 SlowDown".to_owned().into()),
            _ => work(),
        }
    }
}

impl Archive for ModelBucket {
    fn put(&self, name: &str, source: &mut dyn Read, len: u64) -> Result<(), ArchiveError> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes)?;
        assert_eq!(bytes.len() as u64, len, "{name} has another length than was said");
        if self.now_ms.is_some_and(|now_ms| now_ms < self.full_until_ms) {
            return Err("no space left on device".to_owned().into());
        }
        self.request(|| Ok(self.objects().insert(name.to_owned(), bytes))).map(drop)
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, ArchiveError> {
        self.request(|| {
            let objects = self.objects();
            let bytes =
                objects.get(name).ok_or(ArchiveFault::Missing.because("it is not there"))?;
            let part = bytes.get(span.start as usize..span.end as usize);
            Ok(part.ok_or(ArchiveFault::Damaged.because("it is cut short"))?.to_vec())
        })
    }

    fn list(&self, after: &str, found: &mut NameVisit<'_>) -> Result<(), ArchiveError> {
        self.request(|| {
            let objects = self.objects();
            let mut later = objects.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
            let _ = later.try_for_each(|(name, bytes)| found(name, bytes.len() as u64));
            Ok(())
        })
    }

    fn delete(&self, name: &str) -> Result<(), ArchiveError> {
        self.request(|| Ok(self.objects().remove(name))).map(drop)
    }

    fn width(&self) -> usize {
        1
    }
}

impl BoltSource for Vec<u8> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        BoltSource::read(&&self[..], offset, len)
    }
}

impl ScratchFile for Vec<u8> {}

impl Scratch for ModelBucket {
    fn file(&self, _: u64) -> Result<Box<dyn ScratchFile>, String> {
        Ok(Box::new(Vec::new()))
    }
}
