//! The system's trust anchors. They are read from the same places as by Go programs.

use std::fs;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::files;
use super::trust::TrustAnchors;

/// Environment variables that name other places.
const FILE: &str = "SSL_CERT_FILE";
const DIRECTORIES: &str = "SSL_CERT_DIR";

/// Usual files. Only the first one that can be read is used.
const USUAL_FILES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Usual directories. All are used.
const USUAL_DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// The system's trust anchors. There may be none.
pub(super) fn trust_anchors() -> TrustAnchors {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    read(variable(FILE).as_deref(), variable(DIRECTORIES).as_deref())
}

/// Reads the named places, or the usual ones.
fn read(file: Option<&str>, directories: Option<&str>) -> TrustAnchors {
    let mut anchors = TrustAnchors::default();
    let mut add = |path: &Path| {
        let Ok(bytes) = files::read("the system's authorities", path) else { return false };
        // Malformed certificates are skipped.
        for certificate in CertificateDer::pem_slice_iter(&bytes).flatten() {
            anchors.add(certificate);
        }
        true
    };
    match file {
        Some(file) => _ = add(Path::new(file)),
        None => _ = USUAL_FILES.iter().any(|file| add(Path::new(file))),
    }
    let directories: Vec<&str> = match directories {
        Some(directories) => directories.split(':').collect(),
        None => USUAL_DIRECTORIES.to_vec(),
    };
    for entry in
        directories.into_iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten()
    {
        let Ok(entry) = entry else { continue };
        // A link within the directory is another name of a file that is read anyway.
        let target = fs::read_link(entry.path());
        if !target.is_ok_and(|target| target.components().count() == 1) {
            add(&entry.path());
        }
    }
    anchors
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn named_places_replace_the_usual_ones() {
        let scratch = tempfile::tempdir().expect("a folder");
        let directory = scratch.path().to_owned();
        let path = |name: &str| directory.join(name).display().to_string();
        for name in ["one", "two"] {
            fs::create_dir_all(directory.join(name)).expect("a directory");
        }
        let write = |name: &str| {
            let key = KeyPair::generate().expect("a key");
            let made = CertificateParams::new(vec![name.to_owned()]).expect("a name");
            let made = made.self_signed(&key).expect("a certificate");
            super::super::made::write(&directory.join(name), "CERTIFICATE", made.der())
                .expect("a file");
        };
        ["file", "one/a", "one/b", "two/c"].into_iter().for_each(write);
        fs::write(directory.join("one/d"), "no certificate").expect("a file");
        symlink("a", directory.join("one/link")).expect("a link");
        let both = format!("{}:{}:/no/such", path("one"), path("two"));
        assert_eq!(read(Some(&path("file")), Some(&both)).subjects().len(), 4);
        assert_eq!(read(Some("/no/such"), Some(&path("two"))).subjects().len(), 1);
        assert!(read(Some("/no/such"), Some("/no/such")).is_empty());
    }
}
