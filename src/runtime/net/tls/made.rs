//! The certificate that --auto-tls and --peer-auto-tls make: encryption without anyone's identity.
//! Unlike etcd's it is no authority, so that every TLS library takes it for what it is.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::now_seconds;
use super::trust::Certificate;
use crate::log;
use crate::runtime::clock::Clock;
use crate::runtime::log::utc;

/// Files of the certificate and its key in `folder`, where etcd keeps its own. What is there and
/// has not expired is kept, so that clients may trust the file.
pub(super) fn pair(
    flag: &str,
    folder: &Path,
    hosts: &[String],
    years: u64,
) -> Result<(PathBuf, PathBuf), String> {
    let (cert, key) = (folder.join("cert.pem"), folder.join("key.pem"));
    if key.exists() && is_good(&cert) {
        return Ok((cert, key));
    }
    let failed = |error: &dyn std::fmt::Display| {
        format!("cannot make a certificate for {flag} in {}: {error}", folder.display())
    };
    let (made_cert, made_key) = make(hosts, years).map_err(|error| failed(&error))?;
    fs::create_dir_all(folder)
        .and_then(|()| write(&key, "PRIVATE KEY", &made_key))
        .and_then(|()| write(&cert, "CERTIFICATE", &made_cert))
        .map_err(|error| failed(&error))?;
    log!(Warn, "made a certificate: connections are encrypted, but clients cannot verify this \
                server", "flag" => flag, "file" => cert.display(), "years" => years);
    Ok((cert, key))
}

fn is_good(cert: &Path) -> bool {
    let found = CertificateDer::from_pem_file(cert).ok();
    let read = found.as_deref().and_then(Certificate::read);
    read.is_some_and(|read| now_seconds() < read.not_after)
}

fn make(hosts: &[String], years: u64) -> Result<(Vec<u8>, Vec<u8>), rcgen::Error> {
    let mut names = hosts.to_vec();
    names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    names.sort_unstable();
    names.dedup();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "ringbolt");
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // From the day before, for clients whose clock is behind.
    let today = Clock::unix_ms() / 86_400_000;
    let at = |days: u64| utc(std::time::Duration::from_secs(days * 86_400)).into();
    params.not_before = at(today.saturating_sub(1));
    params.not_after = at(today + 365 * years);
    let key = KeyPair::generate()?;
    let cert = params.self_signed(&key)?;
    Ok((cert.der().to_vec(), key.serialize_der()))
}

/// Writes one part in PEM, for the owner's eyes only.
pub(super) fn write(path: &Path, label: &str, der: &[u8]) -> io::Result<()> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let text = STANDARD.encode(der);
    writeln!(file, "-----BEGIN {label}-----")?;
    for line in text.as_bytes().chunks(64) {
        file.write_all(line)?;
        file.write_all(b"\n")?;
    }
    writeln!(file, "-----END {label}-----")?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_made_once_and_made_again_when_it_is_of_no_use() {
        let scratch = tempfile::tempdir().expect("a folder");
        let folder = scratch.path().join("made");
        let (cert, key) =
            pair("--auto-tls", &folder, &["10.0.0.1".to_owned()], 2).expect("a certificate");
        let first = fs::read(&cert).expect("the file");
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&key).expect("the key"));
        assert_eq!(mode & 0o777, 0o600);
        pair("--auto-tls", &folder, &[], 1).expect("the same");
        assert_eq!(fs::read(&cert).expect("the file"), first);
        fs::write(&cert, "damaged").expect("the file");
        pair("--auto-tls", &folder, &[], 1).expect("another");
        assert!(is_good(&cert));
    }
}
