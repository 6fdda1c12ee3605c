//! TLS as the flags ask for it: which files, which versions, which clients may connect. Nothing is
//! read here; the runtime loads the files, at the start and whenever they change.

use std::path::PathBuf;

use super::Warning;
use super::args::GivenSettings;
use super::url::{Scheme, Url};
use super::validate::{flag_is_on, list_of, text_of, uint_of};

/// A version of TLS that is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    V12,
    /// TLS 1.3.
    V13,
}

/// The source of the certificate that the server shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pair {
    /// From files of the operator's.
    Files {
        /// The certificate, and those between it and its authority.
        cert: PathBuf,
        /// Its key.
        key: PathBuf,
    },
    /// It is made at the first start and kept in the data directory.
    Made {
        /// Hosts that it is good for.
        hosts: Vec<String>,
        /// Years that it is good for.
        years: u64,
    },
    /// There is none. A member can still call others that a proxy serves with TLS.
    Absent,
}

/// TLS of one kind of port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// What the names of its flags begin with: nothing, or `peer-`.
    pub prefix: &'static str,
    /// The certificate that the server shows.
    pub pair: Pair,
    /// Certificate and key that are shown when this member calls; none: those above.
    pub calling: Option<(PathBuf, PathBuf)>,
    /// Authorities that may sign certificates of clients; none: those of the system.
    pub trusted_ca: Option<PathBuf>,
    /// Whether a client needs a certificate.
    pub demands_certificate: bool,
    /// Whether a client's certificate must name the address that it calls from.
    pub checks_address: bool,
    /// What the certificate of a member that is called must name; none: the member's host.
    pub domain: Option<String>,
    /// A list of revoked certificates.
    pub revoked: Option<PathBuf>,
    /// Host names of which a client's certificate has to hold one; empty: any certificate.
    pub allowed_hosts: Vec<String>,
    /// Common names of which a client's certificate has to have one; empty: any certificate.
    pub allowed_names: Vec<String>,
    /// Whether the common name of a client's certificate says which user calls.
    pub names_users: bool,
    /// Suites of TLS 1.2, by Go's names; empty: all.
    pub cipher_suites: Vec<String>,
    /// Oldest version.
    pub oldest: TlsVersion,
    /// Newest version.
    pub newest: TlsVersion,
}

impl Tls {
    /// Whether it is that between members.
    #[must_use]
    pub fn is_for_peers(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// A flag of this kind of port, as it is typed.
    #[must_use]
    pub fn flag(&self, name: &str) -> String {
        format!("--{}{name}", self.prefix)
    }
}

/// The URLs that clients reach, by what is served there.
pub(super) struct ClientUrls<'a> {
    pub(super) clients: &'a [Url],
    pub(super) metrics: &'a [Url],
}

fn is_secure(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Https | Scheme::Unixs)
}

/// TLS for clients; `None`: it was not asked for.
pub(super) fn for_clients(
    settings: &GivenSettings,
    urls: &ClientUrls<'_>,
    warnings: &mut Vec<Warning>,
) -> Result<Option<Tls>, String> {
    let pair = match (pair(settings, "")?, flag_is_on(settings, "auto-tls")) {
        (Some(pair), is_auto) => {
            if is_auto {
                warnings.push(Warning::new("--auto-tls is ignored: there is a --cert-file"));
            }
            Some(pair)
        }
        (None, true) => Some(made(settings, urls.clients)?),
        (None, false) => None,
    };
    let Some(pair) = pair else {
        let first = |urls: &[Url]| urls.iter().find(|url| is_secure(url)).cloned();
        if let Some(url) = first(urls.clients) {
            return Err(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {} with \
                 HTTPS scheme",
                url.as_str()
            ));
        }
        if first(urls.metrics).is_some() {
            return Err("client TLS key/cert (--cert-file, --key-file) must be provided for \
                        metrics secure url"
                .to_owned());
        }
        warn_of_clear(settings, urls.clients, false, warnings);
        return Ok(None);
    };
    warn_of_clear(settings, urls.clients, true, warnings);
    let tls = read(settings, "", pair)?;
    if tls.names_users && tls.trusted_ca.is_none() {
        return Err("--client-cert-auth needs --trusted-ca-file, which says whose certificates \
                    are let in"
            .to_owned());
    }
    let has_rules = !tls.allowed_hosts.is_empty() || !tls.allowed_names.is_empty();
    if tls.trusted_ca.is_none() && (has_rules || tls.revoked.is_some()) {
        return Err("--client-cert-allowed-hostname and --client-crl-file need \
                    --trusted-ca-file: without it no client is asked for a certificate"
            .to_owned());
    }
    Ok(Some(tls))
}

/// TLS between members; `None`: it was not asked for.
pub(super) fn for_peers(
    settings: &GivenSettings,
    urls: &[Url],
    warnings: &mut Vec<Warning>,
) -> Result<Option<Tls>, String> {
    let pair = match (pair(settings, "peer-")?, flag_is_on(settings, "peer-auto-tls")) {
        (Some(pair), is_auto) => {
            if is_auto {
                warnings.push(Warning::new(
                    "--peer-auto-tls is ignored: there is a \
                                            --peer-cert-file",
                ));
            }
            pair
        }
        (None, true) => made(settings, urls)?,
        (None, false) => return Ok(None),
    };
    let mut tls = read(settings, "peer-", pair)?;
    if matches!(tls.pair, Pair::Made { .. }) && tls.demands_certificate {
        warnings.push(Warning::new(
            "with --peer-auto-tls no member is verified: --peer-client-cert-auth, \
             --peer-trusted-ca-file, --peer-crl-file and the allowed names are ignored; give \
             --peer-cert-file and --peer-key-file to apply them",
        ));
        (tls.demands_certificate, tls.trusted_ca, tls.revoked) = (false, None, None);
    }
    Ok(Some(tls))
}

/// TLS for calls to other members; `served` is that of the member's own port. An error counts only
/// when a member has to be called with TLS.
pub(super) fn for_dialing(settings: &GivenSettings, served: Option<&Tls>) -> Result<Tls, String> {
    served.cloned().map_or_else(|| read(settings, "peer-", Pair::Absent), Ok)
}

/// What is served in the clear though flags speak of certificates is said, as etcd does.
fn warn_of_clear(
    settings: &GivenSettings,
    urls: &[Url],
    has_pair: bool,
    warnings: &mut Vec<Warning>,
) {
    for url in urls.iter().filter(|url| !is_secure(url)) {
        let mut warn = |text: &str| {
            warnings.push(Warning::new(text).field("client-url", url.as_str()));
        };
        if has_pair {
            warn("this URL is served in the clear, whatever certificates there are");
        }
        if flag_is_on(settings, "client-cert-auth") {
            warn("this URL is served in the clear, so --client-cert-auth does not hold for it");
        }
    }
}

fn path(settings: &GivenSettings, name: &str) -> Option<PathBuf> {
    Some(text_of(settings, name)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Certificate and key, which come together.
fn both(
    settings: &GivenSettings,
    (cert, key): (&str, &str),
) -> Result<Option<(PathBuf, PathBuf)>, String> {
    match (path(settings, cert), path(settings, key)) {
        (None, None) => Ok(None),
        (Some(cert), Some(key)) => Ok(Some((cert, key))),
        (Some(_), None) => Err(format!("--{cert} needs --{key}, the key of that certificate")),
        (None, Some(_)) => Err(format!("--{key} needs --{cert}, the certificate of that key")),
    }
}

fn pair(settings: &GivenSettings, prefix: &str) -> Result<Option<Pair>, String> {
    let names = (format!("{prefix}cert-file"), format!("{prefix}key-file"));
    let files = both(settings, (&names.0, &names.1))?;
    Ok(files.map(|(cert, key)| Pair::Files { cert, key }))
}

fn made(settings: &GivenSettings, urls: &[Url]) -> Result<Pair, String> {
    let years = uint_of(settings, "self-signed-cert-validity");
    if !(1..=100).contains(&years) {
        return Err("--self-signed-cert-validity must be 1 to 100 years".to_owned());
    }
    let mut hosts: Vec<String> =
        urls.iter().filter(|url| !url.is_unix()).map(|url| url.host().to_owned()).collect();
    hosts.sort_unstable();
    hosts.dedup();
    Ok(Pair::Made { hosts, years })
}

fn read(settings: &GivenSettings, prefix: &'static str, pair: Pair) -> Result<Tls, String> {
    let is_peer = !prefix.is_empty();
    let name = |tail: &str| format!("{prefix}{tail}");
    let (oldest, newest) = versions(settings)?;
    let cipher_suites = list_of(settings, "cipher-suites");
    if oldest == TlsVersion::V13 && !cipher_suites.is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
    }
    let calling = (name("client-cert-file"), name("client-key-file"));
    let side = if is_peer { "peer" } else { "client" };
    let allowed_hosts = list_of(settings, &format!("{side}-cert-allowed-hostname"));
    let allowed_names = list_of(settings, &format!("{side}-cert-allowed-cn"));
    if !allowed_hosts.is_empty() && !allowed_names.is_empty() {
        return Err(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns={allowed_names:?}, \
             hostnames={allowed_hosts:?}): give either --{side}-cert-allowed-cn or \
             --{side}-cert-allowed-hostname"
        ));
    }
    let trusted_ca = path(settings, &name("trusted-ca-file"));
    let revoked = path(settings, &format!("{side}-crl-file"));
    let has_rules = !allowed_hosts.is_empty() || !allowed_names.is_empty() || revoked.is_some();
    Ok(Tls {
        prefix,
        pair,
        calling: both(settings, (&calling.0, &calling.1))?,
        demands_certificate: trusted_ca.is_some()
            || has_rules
            || flag_is_on(settings, &name("client-cert-auth")),
        checks_address: is_peer && !flag_is_on(settings, "peer-skip-client-san-verification"),
        trusted_ca,
        revoked,
        allowed_hosts,
        allowed_names,
        names_users: !is_peer && flag_is_on(settings, "client-cert-auth"),
        // A public authority signs for any host, so a forged SRV record could name one.
        domain: Some(text_of(settings, "discovery-srv")).filter(|domain| {
            is_peer && !domain.is_empty() && text_of(settings, "peer-trusted-ca-file").is_empty()
        }),
        cipher_suites,
        oldest,
        newest,
    })
}

/// Oldest and newest version, in etcd's words where they do not fit.
fn versions(settings: &GivenSettings) -> Result<(TlsVersion, TlsVersion), String> {
    let version = |name: &str, unsaid| match text_of(settings, name).as_str() {
        "" => Ok(unsaid),
        "TLS1.2" => Ok(TlsVersion::V12),
        "TLS1.3" => Ok(TlsVersion::V13),
        other => {
            Err(format!("unexpected TLS version \"{other}\" (must be one of: TLS1.2, TLS1.3)"))
        }
    };
    let oldest = version("tls-min-version", TlsVersion::V12)?;
    let newest = version("tls-max-version", TlsVersion::V13)?;
    if oldest > newest {
        return Err("min version (TLS1.3) is greater than max version (TLS1.2)".to_owned());
    }
    Ok((oldest, newest))
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Exit, load};
    use super::*;

    fn try_config(args: &str) -> Result<(Config, Vec<Warning>), Exit> {
        let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
        load(&args, std::iter::empty(), &|_| Err(std::io::ErrorKind::NotFound.into()))
    }

    const SECURE: &str =
        "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://a:1";

    #[test]
    fn what_does_not_fit_is_refused() {
        let pair = format!("{SECURE} --cert-file=c --key-file=k");
        let cases = [
            (SECURE.to_owned(), "must be provided for client url https://127.0.0.1:1"),
            ("--listen-metrics-urls=https://127.0.0.1:1".to_owned(), "for metrics secure url"),
            ("--cert-file=c".to_owned(), "--cert-file needs --key-file"),
            ("--key-file=k".to_owned(), "--key-file needs --cert-file"),
            ("--peer-cert-file=c".to_owned(), "--peer-cert-file needs --peer-key-file"),
            (format!("{pair} --client-cert-auth"), "needs --trusted-ca-file"),
            (format!("{pair} --client-crl-file=r"), "need --trusted-ca-file"),
            (format!("{pair} --tls-min-version=TLS1.1"), "unexpected TLS version \"TLS1.1\""),
            (format!("{pair} --tls-min-version=TLS1.3 --tls-max-version=TLS1.2"), "is greater"),
            (format!("{pair} --tls-min-version=TLS1.3 --cipher-suites=x"), "only TLS1.3"),
            (format!("{SECURE} --auto-tls --self-signed-cert-validity=0"), "1 to 100 years"),
        ];
        for (args, expect) in cases {
            match try_config(&args) {
                Err(Exit::Refuse { message, .. }) => assert!(message.contains(expect), "{message}"),
                other => panic!("{args}: {other:?}"),
            }
        }
    }

    #[test]
    fn kubeadms_flags_are_understood() {
        let args = format!(
            "{SECURE} --name=a --data-dir=d --cert-file=c --key-file=k --client-cert-auth=true \
             --trusted-ca-file=t --peer-cert-file=pc --peer-key-file=pk --peer-trusted-ca-file=t \
             --peer-client-cert-auth=true --listen-metrics-urls=http://127.0.0.1:2381"
        );
        let (config, warnings) = try_config(&args).expect("kubeadm's flags");
        let tls = config.client_tls.expect("TLS");
        assert_eq!(tls.trusted_ca, Some(PathBuf::from("t")));
        assert!(tls.names_users && tls.flag("cert-file") == "--cert-file");
        assert_eq!((tls.oldest, tls.newest), (TlsVersion::V12, TlsVersion::V13));
        let peers = config.peer_tls.expect("TLS between members");
        assert_eq!(peers.pair, Pair::Files { cert: "pc".into(), key: "pk".into() });
        assert_eq!(peers.flag("key-file"), "--peer-key-file");
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn certificates_are_made_for_the_hosts_listened_on() {
        let (config, _) = try_config(&format!("{SECURE} --auto-tls")).expect("auto TLS");
        let expect = Pair::Made { hosts: vec!["127.0.0.1".to_owned()], years: 1 };
        assert_eq!(config.client_tls.expect("TLS").pair, expect);
        let (_, warnings) = try_config("--name=a --data-dir=d --client-cert-auth").expect("clear");
        assert!(warnings[0].message.contains("does not hold for it"), "{warnings:?}");
    }
}
