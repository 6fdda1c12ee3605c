//! Credentials from a file in the format of `~/.aws/credentials`.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::transport::S3Fault;
use crate::runtime::storage::file;

/// A profile of a file. It is read for each request, so new credentials need no restart.
#[derive(Clone)]
pub(super) struct CredentialsFile {
    pub(super) path: String,
    pub(super) profile: String,
}

impl fmt::Debug for CredentialsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)
    }
}

impl CredentialsFile {
    pub(super) fn read(&self) -> Result<AwsCredential, String> {
        parse(&file::read(&self.path)?, &self.profile)
            .map_err(|why| format!("{}: {why}", self.path))
    }
}

/// Lines before the first profile count for all.
fn parse(text: &str, profile: &str) -> Result<AwsCredential, String> {
    let (mut is_own, mut values) = (true, Vec::new());
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_own = name.trim().trim_start_matches("profile ").trim() == profile;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_own) {
            values.push((name.trim(), value.trim().trim_matches(['"', '\''])));
        }
    }
    let value = |wanted: &str| {
        let found =
            values.iter().rfind(|(name, it)| name.eq_ignore_ascii_case(wanted) && !it.is_empty());
        match found {
            Some((_, value)) if !is_header_text(value) => {
                Err(format!("{wanted} has characters that no credential has"))
            }
            found => Ok(found.map(|(_, value)| (*value).to_owned())),
        }
    };
    let needed = |name| {
        value(name)?.ok_or(format!("the profile [{profile}] has no {name}; see AWS_PROFILE"))
    };
    let (key_id, secret_key) = (needed("aws_access_key_id")?, needed("aws_secret_access_key")?);
    Ok(AwsCredential { key_id, secret_key, token: value("aws_session_token")? })
}

/// Whether a header of HTTP can hold it.
pub(super) fn is_header_text(value: &str) -> bool {
    value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
}

#[async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        // The file may be in the middle of being replaced.
        let failed = |why| Box::new(S3Fault::Unreached.because(why));
        self.read()
            .map(Arc::new)
            .map_err(|why| object_store::Error::Generic { store: "S3", source: failed(why) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    const TEXT: &str = "\u{feff}; a comment\r\n[default]\r\naws_access_key_id=a\r\n\
        AWS_SECRET_ACCESS_KEY = \"b=\"\r\n[ other ]\naws_access_key_id = c\n";

    #[test]
    fn a_profile_is_read_as_people_save_it() {
        let read = parse(TEXT, "default").expect("credentials");
        assert_eq!((&read.key_id[..], &read.secret_key[..], read.token), ("a", "b=", None));
        assert!(parse(TEXT, "other").is_err_and(|why| why.contains("no aws_secret_access_key")));
    }

    #[test]
    fn changed_bytes_give_an_error_or_what_a_header_takes() {
        let mut prng = Prng::new(1);
        for _ in 0..2_000 {
            let mut bytes = TEXT.as_bytes().to_vec();
            bytes[prng.below(TEXT.len() as u64) as usize] = prng.next_u64() as u8;
            let read = parse(&String::from_utf8_lossy(&bytes), "default");
            assert!(
                read.is_err()
                    || read.is_ok_and(|it| http::HeaderValue::try_from(it.key_id).is_ok())
            );
        }
    }
}
