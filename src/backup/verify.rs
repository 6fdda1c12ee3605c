//! Checks an archive by its bytes. A runner may merge and delete meanwhile, which is no damage.

use super::ArchiveFault::{Damaged, Missing};
use super::name::Object;
use super::reader::ArchiveReader;
use super::run::SegmentRun;
use super::{ArchiveError, Catalog, in_parallel};

/// Runs that are read at once. Each of them makes several requests at once.
const RUNS_AT_ONCE: usize = 4;
/// Replays at once. Each needs scratch space for a snapshot.
const REPLAYS_AT_ONCE: usize = 2;

/// What the verification of a base has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseVerdict {
    /// It is intact. If the base before it leads to it, that gives the same keys.
    Intact,
    /// It is intact, but an object before it cannot be read.
    IntactAfter(ArchiveError),
    /// The base before it and the segments between them give other keys.
    Differs(String),
    /// It cannot be read.
    Unusable(ArchiveError),
}

impl ArchiveReader<'_> {
    /// Reads a base, and compares it with the one before it and the changes between them.
    pub(super) fn verify_base(
        &self,
        before: Option<&Object>,
        base: &Object,
        now_ms: u64,
    ) -> Result<BaseVerdict, ArchiveError> {
        let mut catalog = Catalog::outline(self.archive, now_ms)?;
        let mut digest_from = |from: &Object| {
            self.digest(&self.route(&mut catalog, from, base.mark.revision, base.mark.time_ms)?)
        };
        let own = match digest_from(base) {
            Err(why) if why.is_of_object() => return Ok(BaseVerdict::Unusable(why)),
            own => own?,
        };
        match before.map_or(Ok(own), digest_from) {
            Ok(replayed) if replayed == own => Ok(BaseVerdict::Intact),
            Ok((keys, _)) => Ok(BaseVerdict::Differs(format!(
                "{base} has {} keys, and the base before it with its changes gives {keys} others",
                own.0
            ))),
            // A hole shows in the names, and has caused this base.
            Err(why) if why.fault == Missing => Ok(BaseVerdict::Intact),
            Err(why) if why.is_of_object() => Ok(BaseVerdict::IntactAfter(why)),
            Err(why) => Err(why),
        }
    }

    /// Reads each object of a whole catalog. Returns what is wrong with them.
    ///
    /// # Errors
    /// The archive is unavailable.
    pub fn check_objects(&self, catalog: &Catalog) -> Result<Vec<ArchiveError>, ArchiveError> {
        let (timelines, width) = (catalog.timelines.values(), self.archive.width());
        let labels: Vec<_> = timelines.clone().flat_map(|it| it.labels.iter().copied()).collect();
        let runs: Vec<_> = timelines.flat_map(|objects| objects.states()).collect();
        let mut found = problems(in_parallel(width, &labels, |label| self.check(label)))?;
        for runs in runs.chunks(4 * RUNS_AT_ONCE) {
            for checked in in_parallel(width.min(RUNS_AT_ONCE), runs, |run| self.check_run(run)) {
                found.extend(checked?);
            }
        }
        Ok(found)
    }

    fn check_run(&self, run: &SegmentRun) -> Result<Vec<ArchiveError>, ArchiveError> {
        if run.is_base() {
            return problems([self.check(&run.front)]);
        }
        let segments = match self.segments(run) {
            Ok(segments) => segments,
            Err(why) => return problems([Err(why)]),
        };
        let (mut left, mut found) = (&segments[..], Vec::new());
        while !left.is_empty() {
            let fetched = self.fetch(left);
            let batch = left.split_off(..fetched.len()).expect("they were fetched");
            let check =
                |(sealed, it): (Result<bytes::Bytes, _>, _)| self.unseal(it, &sealed?).map(drop);
            found.extend(problems(fetched.into_iter().zip(batch).map(check))?);
        }
        Ok(found)
    }

    /// Replays each base up to the next one, and the last one of each span up to its end. Returns
    /// what is wrong.
    ///
    /// # Errors
    /// The archive is unavailable.
    pub fn check_replays(&self, catalog: &Catalog) -> Result<Vec<ArchiveError>, ArchiveError> {
        let (mut replays, now_ms) = (Vec::new(), catalog.now_ms);
        for span in catalog.spans() {
            let mut bases = catalog.bases(span.timeline).to_vec();
            bases.retain(|it| (span.from.revision..=span.to.revision).contains(&it.mark.revision));
            let next = bases.iter().skip(1).copied().map(Some).chain([None]);
            replays.extend(bases.iter().zip(next).map(|(base, next)| (*base, next, span.to)));
        }
        let width = self.archive.width().min(REPLAYS_AT_ONCE);
        problems(in_parallel(width, &replays, |(base, next, end)| {
            let Some(next) = next else {
                let catalog = &mut Catalog::outline(self.archive, now_ms)?;
                return self
                    .digest(&self.route(catalog, base, end.revision, end.time_ms)?)
                    .map(drop);
            };
            match self.verify_base(Some(base), next, now_ms)? {
                BaseVerdict::Intact => Ok(()),
                BaseVerdict::Differs(how) => Err(Damaged.because(how)),
                BaseVerdict::IntactAfter(why) | BaseVerdict::Unusable(why) => Err(why),
            }
        }))
    }
}

/// The errors that tell of an object's bytes. If one that has gone leaves a hole, names show that.
fn problems(
    outcomes: impl IntoIterator<Item = Result<(), ArchiveError>>,
) -> Result<Vec<ArchiveError>, ArchiveError> {
    let errors = outcomes.into_iter().filter_map(Result::err).filter(|why| why.fault != Missing);
    errors.map(|why| if why.is_of_object() { Ok(why) } else { Err(why) }).collect()
}
