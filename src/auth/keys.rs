//! Keys of signed tokens, from their files.

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, ParsedPublicKey,
    RsaEncoding, RsaKeyPair, VerificationAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{PemObject as _, SectionKind};
use webpki::EndEntityCert;

use crate::base::secret::Secret;

const METHODS: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512, EdDSA, \
                       HS256, HS384 or HS512";

/// A file that holds a key.
#[derive(Clone, Debug)]
pub struct KeyFile {
    /// Its name, for sentences.
    pub path: String,
    /// What is in it.
    pub bytes: Secret,
}

/// How a method signs.
#[derive(Clone, Copy)]
enum Signs {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

/// A private key.
pub(super) enum Private {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// The keys of one method. They are never printed.
pub(super) enum SigningKeys {
    /// One for both.
    Shared(hmac::Key),
    /// One to verify with, and one to sign with if this member may make tokens.
    Pair(ParsedPublicKey, Option<Private>),
}

impl SigningKeys {
    /// The signature of a message; `None` if there is no key for it.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            SigningKeys::Shared(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            SigningKeys::Pair(_, private) => private.as_ref()?.sign(message),
        }
    }

    /// Whether a signature is that of a message.
    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            SigningKeys::Shared(key) => hmac::verify(key, message, signature).is_ok(),
            SigningKeys::Pair(public, _) => public.verify_sig(message, signature).is_ok(),
        }
    }
}

impl Private {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Private::Rsa(key, encoding) => {
                let mut out = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut out).ok().map(|()| out)
            }
            Private::Ecdsa(key) => {
                key.sign(&random, message).ok().map(|signature| signature.as_ref().to_vec())
            }
            Private::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }

    fn public_key(&self) -> &[u8] {
        match self {
            Private::Rsa(key, _) => key.public_key().as_ref(),
            Private::Ecdsa(key) => key.public_key().as_ref(),
            Private::Ed25519(key) => key.public_key().as_ref(),
        }
    }
}

/// How a method signs and verifies; `None` for a method that is none, or needs no pair.
fn pair_of(method: &str) -> Option<(Signs, &'static dyn VerificationAlgorithm)> {
    use Signs::{Ecdsa, Ed25519, Rsa};
    use signature as s;
    Some(match method {
        "RS256" => (Rsa(&s::RSA_PKCS1_SHA256), &s::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => (Rsa(&s::RSA_PKCS1_SHA384), &s::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => (Rsa(&s::RSA_PKCS1_SHA512), &s::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => (Rsa(&s::RSA_PSS_SHA256), &s::RSA_PSS_2048_8192_SHA256),
        "PS384" => (Rsa(&s::RSA_PSS_SHA384), &s::RSA_PSS_2048_8192_SHA384),
        "PS512" => (Rsa(&s::RSA_PSS_SHA512), &s::RSA_PSS_2048_8192_SHA512),
        "ES256" => (Ecdsa(&s::ECDSA_P256_SHA256_FIXED_SIGNING), &s::ECDSA_P256_SHA256_FIXED),
        "ES384" => (Ecdsa(&s::ECDSA_P384_SHA384_FIXED_SIGNING), &s::ECDSA_P384_SHA384_FIXED),
        "ES512" => (Ecdsa(&s::ECDSA_P521_SHA512_FIXED_SIGNING), &s::ECDSA_P521_SHA512_FIXED),
        "EdDSA" => (Ed25519, &s::ED25519),
        _ => return None,
    })
}

/// What kind of key a method takes, in words.
fn kind_of(method: &str) -> &'static str {
    match method {
        "ES256" => "a key on the curve P-256",
        "ES384" => "a key on the curve P-384",
        "ES512" => "a key on the curve P-521",
        "EdDSA" => "an Ed25519 key",
        _ => "an RSA key of 2048 to 8192 bits",
    }
}

/// Reads the keys of a method: a secret for HS*, else a public key, a private one, or both.
pub(super) fn read(
    method: &str,
    public: Option<&KeyFile>,
    private: Option<&KeyFile>,
) -> Result<SigningKeys, String> {
    let shared = match method {
        "HS256" => Some(hmac::HMAC_SHA256),
        "HS384" => Some(hmac::HMAC_SHA384),
        "HS512" => Some(hmac::HMAC_SHA512),
        _ => None,
    };
    if let Some(algorithm) = shared {
        let key = private.filter(|file| !file.bytes.reveal().is_empty()).ok_or_else(|| {
            format!("sign-method={method} takes a secret; name a file that holds one by priv-key=")
        })?;
        return Ok(SigningKeys::Shared(hmac::Key::new(algorithm, key.bytes.reveal())));
    }
    let Some((signs, verifies)) = pair_of(method) else {
        return Err(match method {
            "" => format!("sign-method= is missing; it is one of {METHODS}"),
            _ => format!("there is no sign-method={method}; it is one of {METHODS}"),
        });
    };
    let signing = private.map(|file| private_key(method, signs, file)).transpose()?;
    let given = public.map(|file| public_key(method, verifies, file)).transpose()?;
    let own = signing.as_ref().map(|key| {
        let own = ParsedPublicKey::new(verifies, key.public_key());
        own.map_err(|error| format!("the private key has no public one: {error}"))
    });
    let own = own.transpose()?;
    // A pair is one if what one key signs is good for the other.
    if let (Some(signing), Some(given)) = (&signing, &given)
        && signing.sign(b"a pair").is_none_or(|sign| given.verify_sig(b"a pair", &sign).is_err())
    {
        return Err("the keys of pub-key= and priv-key= do not belong together; give files that \
                    were made together, or priv-key= alone"
            .to_owned());
    }
    let verifying = own.or(given).ok_or_else(|| {
        format!(
            "sign-method={method} takes a key; name the file of one by priv-key=, or by pub-key= \
             if others make the tokens"
        )
    })?;
    Ok(SigningKeys::Pair(verifying, signing))
}

fn private_key(method: &str, signs: Signs, file: &KeyFile) -> Result<Private, String> {
    use SectionKind as Kind;
    let is_key = |kind| matches!(kind, Kind::PrivateKey | Kind::RsaPrivateKey | Kind::EcPrivateKey);
    let key = section(file.bytes.reveal(), is_key).and_then(|(_, der)| match signs {
        Signs::Rsa(encoding) => {
            let key = RsaKeyPair::from_pkcs8(&der).or_else(|_| RsaKeyPair::from_der(&der));
            key.ok().map(|key| Private::Rsa(key, encoding))
        }
        Signs::Ecdsa(algorithm) => {
            EcdsaKeyPair::from_private_key_der(algorithm, &der).ok().map(Private::Ecdsa)
        }
        Signs::Ed25519 => {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).ok().map(Private::Ed25519)
        }
    });
    key.ok_or_else(|| {
        format!(
            "{}, the value of priv-key=, holds no private key in PEM that sign-method={method} can \
             use; name {}, not encrypted",
            file.path,
            kind_of(method)
        )
    })
}

fn public_key(
    method: &str,
    verifies: &'static dyn VerificationAlgorithm,
    file: &KeyFile,
) -> Result<ParsedPublicKey, String> {
    let is_key = |kind| matches!(kind, SectionKind::PublicKey | SectionKind::Certificate);
    // The parser does not know the older form's name; its content is told from the newer one's.
    let text = String::from_utf8_lossy(file.bytes.reveal()).replace("RSA PUBLIC", "PUBLIC");
    let key = section(text.as_bytes(), is_key).and_then(|(kind, der)| {
        if kind == SectionKind::PublicKey {
            return ParsedPublicKey::new(verifies, &der).ok();
        }
        let der = CertificateDer::from(der);
        let info = EndEntityCert::try_from(&der).ok()?.subject_public_key_info();
        ParsedPublicKey::new(verifies, info).ok()
    });
    key.ok_or_else(|| {
        format!(
            "{}, the value of pub-key=, holds no public key in PEM that sign-method={method} can \
             use; name the public part of {}, or a certificate",
            file.path,
            kind_of(method)
        )
    })
}

/// The first part of a file of PEM that may be a key.
fn section(pem: &[u8], is_key: impl Fn(SectionKind) -> bool) -> Option<(SectionKind, Vec<u8>)> {
    <(SectionKind, Vec<u8>)>::pem_slice_iter(pem)
        .filter_map(Result::ok)
        .find(|(kind, _)| is_key(*kind))
}

#[cfg(test)]
mod tests;
