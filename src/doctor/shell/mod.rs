//! Gathers the facts. It begins with what the operator has named, and follows the member lists.
//!
//! Invariants:
//! - It writes to no member and to no data directory, and keeps no member from starting.
//! - All URLs of a round are asked at once, so dead members cost one time limit together.
//!
//! Tests: tests/cluster/doctor.rs.

mod directory;
mod ports;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use super::facts::{
    CertificateExpiry, Examination, ListedMember, MemberFacts, Presence, Unanswered,
};
use super::metrics::MetricsPage;
use crate::client::endpoint::Endpoint;
use crate::client::scrape::ShortCall;
use crate::client::{ApiSettings, CallFailure, ClientError};
use crate::runtime::clock::Clock;
use crate::runtime::net::tls::first_expiry_s;
use directory::Reading;
pub(crate) use ports::PortKind;

/// URLs that are asked at most. The lists come from outside.
const URLS_MAX: usize = 128;

/// What the operator has named.
pub(crate) struct DoctorSources<'a> {
    pub(crate) endpoints: Vec<String>,
    pub(crate) data_dirs: Vec<PathBuf>,
    /// The metrics URL of the backup.
    pub(crate) backup: Option<&'a str>,
    /// Flags and their files, whose certificates may expire.
    pub(crate) certificate_files: Vec<(&'a str, &'a str)>,
    /// How to connect to one URL.
    pub(crate) settings: &'a (dyn Fn(&str, PortKind) -> Result<ApiSettings, ClientError> + Sync),
}

pub(crate) fn examine(sources: &DoctorSources<'_>) -> Examination {
    let mut examination = Examination::default();
    let mut readings: Vec<Reading> =
        sources.data_dirs.iter().map(|root| Reading::of(root)).collect();
    let mut local: Vec<Reading> =
        directory::of_processes().iter().map(|root| Reading::of(root)).collect();
    let mut wanted =
        Vec::from_iter(sources.endpoints.iter().map(|url| (url.clone(), PortKind::Client)));
    let mut asked = BTreeSet::new();
    loop {
        let is_ours = |it: &mut Reading| {
            let is_named = readings.iter().any(|known| known.is_same(it));
            !is_named && it.member().is_some_and(|member| belongs(member, &examination, sources))
        };
        let ours: Vec<Reading> = local.extract_if(.., is_ours).collect();
        readings.extend(ours);
        let members = examination.members.iter().chain(readings.iter().filter_map(Reading::member));
        wanted.extend(members.flat_map(|member| &member.listed).flat_map(urls_of));
        wanted.retain(|url| asked.len() < URLS_MAX && asked.insert(url.clone()));
        if wanted.is_empty() {
            break;
        }
        ask_all(&std::mem::take(&mut wanted), sources, &mut examination);
    }
    readings.into_iter().for_each(|reading| reading.add_to(&mut examination));
    for (flag, file) in sources.certificate_files.iter().filter(|(_, file)| !file.is_empty()) {
        let what = format!("A certificate in {file}, the file of --{flag},");
        let expiry = first_expiry_s(Path::new(file)).map(|at_s| CertificateExpiry { what, at_s });
        examination.certificates.extend(expiry);
    }
    examination.backup = sources.backup.map(|url| backup_metrics(url, sources).unwrap_or_default());
    examination.now_s = Clock::unix_ms() / 1_000;
    examination
}

/// Writes the file for a bug report.
pub(crate) fn save_report(path: &str, text: &str) -> io::Result<()> {
    fs::write(path, text)
}

fn urls_of(member: &ListedMember) -> impl Iterator<Item = (String, PortKind)> {
    let clients = member.client_urls.iter().map(|url| (url.clone(), PortKind::Client));
    clients.chain(member.peer_urls.iter().map(|url| (url.clone(), PortKind::Peer)))
}

/// Whether a member that runs on this machine is one of the cluster that the operator means.
fn belongs(local: &MemberFacts, examination: &Examination, sources: &DoctorSources<'_>) -> bool {
    let knows_it = |member: &MemberFacts| {
        member.cluster_id.is_none_or(|id| Some(id) == local.cluster_id)
            && (member.id == local.id || member.listed.iter().any(|it| it.id == local.id))
    };
    let parse = |url: &String| Endpoint::parse(url, None).ok();
    let own = local.listed.iter().filter(|it| it.id == local.id).flat_map(|it| &it.client_urls);
    let is_named = |own: Endpoint| {
        let port = own.authority().rsplit(':').next().unwrap_or_default();
        let places = [own.authority(), &format!("127.0.0.1:{port}"), &format!("localhost:{port}")];
        sources.endpoints.iter().filter_map(parse).any(|given| places.contains(&given.authority()))
    };
    // Until the endpoints are asked, it is not known whether another member answers there.
    let is_asked = !examination.unanswered.is_empty();
    let is_silent =
        is_asked && examination.members.iter().all(|it| it.presence == Presence::Stopped);
    examination.members.iter().any(knows_it) || is_silent && own.filter_map(parse).any(is_named)
}

fn ask_all(
    urls: &[(String, PortKind)],
    sources: &DoctorSources<'_>,
    examination: &mut Examination,
) {
    let ask = |url: &str, kind| match (sources.settings)(url, kind) {
        Ok(settings) => ports::ask(&settings, kind),
        Err(why) => (Err(why), None),
    };
    let answers: Vec<_> = thread::scope(|scope| {
        let asked = Vec::from_iter(urls.iter().map(|(url, kind)| scope.spawn(|| ask(url, *kind))));
        asked.into_iter().map(|one| one.join().expect("a panic ends the process")).collect()
    });
    for ((url, _), (seen, expiry_s)) in urls.iter().zip(answers) {
        let is_given = sources.endpoints.contains(url);
        match seen {
            Ok(seen) => examination.add(seen),
            Err(why) => examination.unanswered.push(Unanswered {
                url: url.clone(),
                is_tls_refused: why.failure == CallFailure::TlsRefused,
                why: why.text,
                is_given,
            }),
        }
        let what = format!("The certificate at {url}");
        examination.certificates.extend(expiry_s.map(|at_s| CertificateExpiry { what, at_s }));
    }
}

fn backup_metrics(url: &str, sources: &DoctorSources<'_>) -> Option<MetricsPage> {
    let settings = (sources.settings)(url.trim_end_matches("/metrics"), PortKind::Client).ok()?;
    let (endpoint, tls) = settings.endpoints.first()?;
    // Its metrics have no TLS, whatever flags the members need.
    let tls = tls.as_ref().filter(|_| endpoint.is_secure() == Some(true));
    Some(MetricsPage::parse(&ShortCall::new(endpoint, tls, settings.time).page("/metrics").ok()?))
}
