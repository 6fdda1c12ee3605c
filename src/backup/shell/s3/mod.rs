//! An archive in a bucket of S3. The threads that call also drive the requests.
//!
//! Invariants:
//! - Each request has a time limit, and is repeated for minutes if another try may help.
//!
//! Tests: in its files; tests/go/backup_s3_test.go.

mod credentials;
mod settings;
mod transport;

use std::io::Read;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use tokio::runtime::Runtime;

pub use settings::S3Settings;

use crate::backup::{Archive, ArchiveError, ArchiveFault, NameVisit, Object, in_parallel};
use crate::log;
use crate::runtime::clock::{Clock, pause};
use crate::runtime::process::signals::random_seed;
use transport::{S3Failure, S3Fault};

/// A longer object goes in parts of this size, or in 10,000 larger ones.
const PART_BYTES: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;
const PARTS_AT_ONCE: usize = 4;
const REQUESTS_AT_ONCE: usize = 16;
/// A request is repeated for so long. Until a server has answered once, for the shorter time.
const RETRY_MS: (u64, u64) = (5_000, 300_000);
/// The pause after a failure doubles from the first number up to the second.
const PAUSE_MS: (u64, u64) = (100, 4_000);
const WARN_EVERY_MS: u64 = 30_000;
/// A request has this time, and a second for each MiB. Both double after each time-out.
const REQUEST_MS: u64 = 10_000;
const DOUBLINGS_MAX: u32 = 6;
const UNORDERED: &str = "S3: the bucket does not list its names in order, so it cannot hold an \
                         archive: name a general purpose bucket in --archive, and copy any \
                         objects there";

pub(super) struct S3 {
    /// Without and with checksums on uploads. Object Lock needs them, and some servers refuse them.
    stores: [AmazonS3; 2],
    needs_checksums: AtomicBool,
    has_answered: AtomicBool,
    /// How often the time for large requests has doubled.
    doublings: AtomicU32,
    /// Empty, or it ends with a slash.
    prefix: String,
    runtime: Runtime,
}

impl S3 {
    pub(super) fn open(path: &str, settings: &S3Settings) -> Result<S3, String> {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_name = !bucket.is_empty()
            && bucket.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it));
        let prefix = Path::parse(prefix).ok().filter(|_| is_name);
        let prefix = prefix.ok_or("--archive is a directory, or s3://BUCKET/PREFIX")?;
        let prefix = if prefix.as_ref().is_empty() { String::new() } else { format!("{prefix}/") };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|why| format!("cannot start the client of S3: {why}"))?;
        let builder = settings.builder(bucket)?;
        let builders = [builder.clone(), builder.with_checksum_algorithm(Checksum::SHA256)];
        let [plain, summed] = builders.map(|it| it.build().map_err(|why| format!("S3: {why}")));
        let (needs_checksums, has_answered, doublings) = Default::default();
        Ok(S3 {
            stores: [plain?, summed?],
            needs_checksums,
            has_answered,
            doublings,
            prefix,
            runtime,
        })
    }

    fn path(&self, name: &str) -> Result<Path, String> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|why| format!("S3: {why}"))
    }

    /// Makes a request that carries so many bytes, until it succeeds or has no hope.
    fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        bytes: u64,
        send: impl Fn() -> F,
    ) -> Result<T, S3Failure> {
        let (clock, mut pause_ms, mut warn_at_ms) = (Clock::new(), PAUSE_MS.0, REQUEST_MS);
        let is_large = bytes >= 1 << 20;
        let mut doublings = if is_large { self.doublings.load(Relaxed) } else { 0 };
        loop {
            let (time_ms, began) = ((REQUEST_MS + (bytes >> 10)) << doublings, clock.now());
            let limited =
                async { tokio::time::timeout(Duration::from_millis(time_ms), send()).await };
            let outcome = match self.runtime.block_on(limited) {
                Ok(outcome) => outcome.map_err(|why| S3Failure::of(&why)),
                Err(_) => {
                    Err(S3Fault::Silent.because(format!("no answer within {} s", time_ms / 1_000)))
                }
            };
            let fault = outcome.as_ref().err().map(|why| why.fault);
            self.has_answered
                .fetch_or(!matches!(fault, Some(S3Fault::Silent | S3Fault::Unreached)), Relaxed);
            let is_quick = clock.now().since(began) / 1_000_000 < time_ms / 8;
            doublings = match fault {
                Some(S3Fault::Silent) => DOUBLINGS_MAX.min(doublings + 1),
                _ => doublings.saturating_sub(u32::from(is_quick)),
            };
            if is_large {
                self.doublings.store(doublings, Relaxed);
            }
            let spent_ms = clock.now().0 / 1_000_000;
            let is_known = self.has_answered.load(Relaxed)
                || fault == Some(S3Fault::Silent) && spent_ms < 2 * REQUEST_MS;
            match outcome {
                Err(why)
                    if why.fault.is_transient()
                        && spent_ms < if is_known { RETRY_MS.1 } else { RETRY_MS.0 } =>
                {
                    if spent_ms >= warn_at_ms {
                        warn_at_ms = spent_ms + WARN_EVERY_MS;
                        log!(Warn, "repeating a request to S3", "error" => why.text);
                    }
                }
                outcome => return outcome,
            }
            pause(Duration::from_millis(pause_ms / 2 + random_seed() % (pause_ms / 2)));
            pause_ms = PAUSE_MS.1.min(2 * pause_ms);
        }
    }

    /// Has `upload` work without checksums, until the bucket asks for them.
    fn with_store<T>(
        &self,
        upload: impl Fn(&AmazonS3) -> Result<T, S3Failure>,
    ) -> Result<T, S3Failure> {
        let needs_checksums = self.needs_checksums.load(Relaxed);
        match upload(&self.stores[usize::from(needs_checksums)]) {
            Err(why) if why.fault == S3Fault::Invalid && !needs_checksums => {
                let uploaded = upload(&self.stores[1]).map_err(|_| why)?;
                self.needs_checksums.store(true, Relaxed);
                Ok(uploaded)
            }
            outcome => outcome,
        }
    }

    fn put_parts(&self, path: &Path, bytes: &mut dyn Read, len: u64) -> Result<(), ArchiveError> {
        let part_bytes = PART_BYTES.max(len.div_ceil(PARTS_MAX));
        let send = |store: &AmazonS3, id: &String, place: usize, part: &Bytes| {
            self.request(part.len() as u64, || store.put_part(path, id, place, part.clone().into()))
        };
        // If this fails too, a lifecycle rule of the bucket has to remove the parts.
        let abort = |store: &AmazonS3, id: &String| {
            drop(self.request(0, || store.abort_multipart(path, id)))
        };
        let first = read(bytes, part_bytes)?;
        let (store, id, first) = self.with_store(|store| {
            let id = self.request(0, || store.create_multipart(path))?;
            let part = send(store, &id, 0, &first).inspect_err(|_| abort(store, &id))?;
            Ok((store.clone(), id, part))
        })?;
        let (mut parts, count): (Vec<PartId>, _) = (vec![first], len.div_ceil(part_bytes) as usize);
        let mut finish = || {
            while parts.len() < count {
                let places = parts.len()..count.min(parts.len() + PARTS_AT_ONCE);
                let batch = places.map(|place| Ok((place, read(bytes, part_bytes)?)));
                let batch = batch.collect::<Result<Vec<_>, ArchiveError>>()?;
                for sent in
                    in_parallel(PARTS_AT_ONCE, &batch, |(at, part)| send(&store, &id, *at, part))
                {
                    parts.push(sent?);
                }
            }
            // The server may put the parts together before it answers.
            match self.request(len / 32, || store.complete_multipart(path, &id, parts.clone())) {
                // If the answer was lost, the repetition finds no upload, but the object is there.
                Err(_) if self.request(0, || store.get_range(path, len - 1..len)).is_ok() => Ok(()),
                completed => Ok(completed.map(drop)?),
            }
        };
        finish().inspect_err(|_| abort(&store, &id))
    }
}

fn read(source: &mut dyn Read, len: u64) -> Result<Bytes, ArchiveError> {
    let mut bytes = Vec::with_capacity(len as usize);
    source.take(len).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

impl From<S3Failure> for ArchiveError {
    fn from(why: S3Failure) -> ArchiveError {
        let fault = match why.fault {
            S3Fault::NoObject => ArchiveFault::Missing,
            S3Fault::NoRange => ArchiveFault::Damaged,
            _ => ArchiveFault::Unavailable,
        };
        fault.because(format_args!("S3: {}", why.text))
    }
}

impl Archive for S3 {
    fn put(&self, name: &str, bytes: &mut dyn Read, len: u64) -> Result<(), ArchiveError> {
        let path = self.path(name)?;
        if len > PART_BYTES {
            return self.put_parts(&path, bytes, len);
        }
        let whole = PutPayload::from(read(bytes, len)?);
        self.with_store(|store| self.request(len, || store.put(&path, whole.clone())))?;
        Ok(())
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, ArchiveError> {
        let (path, len) = (self.path(name)?, span.end - span.start);
        Ok(self.request(len, || self.stores[0].get_range(&path, span.clone()))?.into())
    }

    fn list(&self, after: &str, found: &mut NameVisit<'_>) -> Result<(), ArchiveError> {
        let prefix = Some(&self.prefix[..]).filter(|it| !it.is_empty());
        let offset = (!after.is_empty()).then(|| format!("{}{after}", self.prefix));
        let mut next = PaginatedListOptions { offset, ..Default::default() };
        let mut last = String::new();
        loop {
            let page = self.request(0, || self.stores[0].list_paginated(prefix, next.clone()));
            // A bucket that is not there is no object that has gone.
            let page = page.map_err(|why| ArchiveError::from(why).text)?;
            // Without a name it is the folder that a console has made for the prefix.
            let objects = page.result.objects.iter().filter_map(|object| {
                Some((object.location.as_ref().strip_prefix(&self.prefix)?, object.size))
            });
            for (name, _) in objects.clone().filter(|(name, _)| Object::parse(name, 0).is_some()) {
                if *name < *std::mem::replace(&mut last, name.to_owned()) {
                    return Err(ArchiveFault::Unavailable.because(UNORDERED));
                }
            }
            for (name, bytes) in objects.filter(|(name, _)| *name > after) {
                if found(name, bytes).is_break() {
                    return Ok(());
                }
            }
            let Some(token) = page.page_token.filter(|token| !token.is_empty()) else {
                return Ok(());
            };
            if next.page_token.as_ref() == Some(&token) {
                return Err("S3: the server repeats a page of its listing".to_owned().into());
            }
            next = PaginatedListOptions { page_token: Some(token), ..Default::default() };
        }
    }

    fn delete(&self, name: &str) -> Result<(), ArchiveError> {
        let path = self.path(name)?;
        match self.request(0, || self.stores[0].delete(&path)) {
            Err(why) if why.fault == S3Fault::NoObject => Ok(()),
            deleted => Ok(deleted?),
        }
    }

    fn width(&self) -> usize {
        REQUESTS_AT_ONCE
    }
}
