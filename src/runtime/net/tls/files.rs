//! Certificates, keys and lists of revoked ones from their files, with a sentence for each way
//! in which a file can be of no use.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};
use webpki::{CertRevocationList, OwnedCertRevocationList};

use super::now_seconds;
use super::reason::Date;
use super::trust::Certificate;
use crate::config::{Pair, Tls};
use crate::log;

/// Largest file of certificates, keys or revoked serial numbers.
const TLS_FILE_BYTES_MAX: u64 = 64 << 20;

/// Tells a file that was written again: seconds and nanoseconds of its time, its number, its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp(i64, i64, u64, u64);

/// The stamps of all files that count. A missing file has none.
pub(super) fn stamps(tls: &Tls) -> Vec<Option<Stamp>> {
    let mut paths = Vec::new();
    if let Pair::Files { cert, key } = &tls.pair {
        paths.extend([cert, key]);
    }
    paths.extend(tls.calling.iter().flat_map(|(cert, key)| [cert, key]));
    paths.extend(tls.trusted_ca.iter().chain(&tls.revoked));
    let stamp = |path| {
        let found = fs::metadata(path).ok()?;
        Some(Stamp(found.mtime(), found.mtime_nsec(), found.ino(), found.size()))
    };
    paths.into_iter().map(stamp).collect()
}

/// A small file that a flag names.
pub(in crate::runtime) fn read(flag: &str, path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error: io::Error| {
        let remedy = match error.kind() {
            io::ErrorKind::NotFound => "put the file there or name the one that is meant",
            io::ErrorKind::PermissionDenied => "let the user that runs the server read it",
            _ => "name a file that can be read",
        };
        format!("cannot read {}, the value of {flag}: {error}; {remedy}", path.display())
    };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    file.take(TLS_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > TLS_FILE_BYTES_MAX {
        return Err(format!(
            "{}, the value of {flag}, is larger than {TLS_FILE_BYTES_MAX} bytes; name a file of \
             certificates or keys",
            path.display()
        ));
    }
    Ok(bytes)
}

/// All certificates of a file, at least one.
pub(super) fn certificates(
    flag: &str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = read(flag, path)?;
    let found = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| {
        format!(
            "{}, the value of {flag}, holds no certificate in PEM; name a file that has a part \
             -----BEGIN CERTIFICATE-----",
            path.display()
        )
    })
}

/// A certificate with its key. One that has expired is taken, with a warning: it may be renewed
/// at any time.
pub(super) fn pair(
    (cert_flag, cert_path): (&str, &Path),
    (key_flag, key_path): (&str, &Path),
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let chain = certificates(cert_flag, cert_path)?;
    let no_key = || {
        format!(
            "{}, the value of {key_flag}, holds no key in PEM that can be used; name an \
             unencrypted RSA, ECDSA or Ed25519 key",
            key_path.display()
        )
    };
    let key = PrivateKeyDer::from_pem_slice(&read(key_flag, key_path)?).map_err(|_| no_key())?;
    let key = provider.key_provider.load_private_key(key).map_err(|_| no_key())?;
    let pair = CertifiedKey::new(chain, key);
    // A certificate of version 1 cannot be compared, and can be shown.
    if let Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) = pair.keys_match() {
        return Err(format!(
            "the key in {} does not belong to the certificate in {}; give {key_flag} and \
             {cert_flag} files that were made together",
            key_path.display(),
            cert_path.display()
        ));
    }
    warn_if_expired(cert_flag, cert_path, &pair.cert[0]);
    Ok(pair)
}

/// Warns about an expired certificate. It is accepted, since it may be renewed at any time.
pub(super) fn warn_if_expired(flag: &str, path: &Path, certificate: &CertificateDer<'_>) {
    let expires = Certificate::read(certificate).map(|read| read.not_after);
    if let Some(expired) = expires.filter(|date| *date < now_seconds()) {
        log!(Warn, "a certificate has expired: it, and all that it signed, will be refused; renew \
                    it: the new file counts at once", "flag" => flag, "file" => path.display(),
             "expired" => Date(expired).to_string());
    }
}

/// A list of revoked certificates, in PEM or DER.
pub(super) fn revoked(tls: &Tls, path: &Path) -> Result<CertRevocationList<'static>, String> {
    let flag = if tls.is_for_peers() { "--peer-crl-file" } else { "--client-crl-file" };
    let bytes = read(flag, path)?;
    let der = match CertificateRevocationListDer::from_pem_slice(&bytes) {
        Ok(list) => list.as_ref().to_vec(),
        Err(_) => bytes,
    };
    let list = OwnedCertRevocationList::from_der(&der).map_err(|error| {
        format!(
            "{}, the value of {flag}, is no list of revoked certificates ({error}); make one of \
             version 2, in PEM or DER",
            path.display()
        )
    })?;
    Ok(list.into())
}
