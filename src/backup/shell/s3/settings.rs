//! How S3 is reached, by flags and by the variables of Amazon's tools.

use std::collections::BTreeMap;
use std::sync::Arc;

use object_store::aws::AmazonS3Builder;
use object_store::{Certificate, ClientOptions, RetryConfig};

use super::credentials::{CredentialsFile, is_header_text};
use super::transport::S3Connector;
use crate::runtime::storage::file;

/// The variables that `--s3-endpoint` overrides.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"];

/// How S3 is reached.
#[derive(Clone, Default)]
pub struct S3Settings {
    /// The variables that begin with `AWS_`.
    pub variables: BTreeMap<String, String>,
    /// `--s3-endpoint`; empty: as the variables say.
    pub endpoint: String,
    /// `--s3-instance-role`.
    pub may_ask_metadata: bool,
}

impl S3Settings {
    /// A Secret that was made with `echo` ends in a newline.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, String> {
        // `S3::request` repeats requests, and limits their time.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let mut builder = AmazonS3Builder::new()
            .with_client_options(self.client_options()?)
            .with_retry(retry)
            .with_http_connector(S3Connector)
            .with_disable_bulk_delete(true);
        let overridden = |name: &str| !self.endpoint.is_empty() && ENDPOINTS.contains(&name);
        for name in self.variables.keys().filter(|name| !overridden(name)) {
            let (Some(value), Ok(key)) = (self.variable(name), name.to_ascii_lowercase().parse())
            else {
                continue;
            };
            check_variable(name, value)?;
            let is_clear = ENDPOINTS.contains(&&name[..]) && value.starts_with("http://");
            builder = builder.with_config(key, value);
            builder = if is_clear { builder.with_allow_http(true) } else { builder };
        }
        if !self.endpoint.is_empty() {
            check_url("--s3-endpoint", &self.endpoint)?;
            let is_clear = self.endpoint.starts_with("http://");
            builder = builder.with_endpoint(&self.endpoint).with_allow_http(is_clear);
        }
        Ok(self.with_credentials(builder)?.with_bucket_name(bucket))
    }

    fn client_options(&self) -> Result<ClientOptions, String> {
        let options = ClientOptions::new().with_timeout_disabled();
        let Some(path) = self.variable("AWS_CA_BUNDLE") else { return Ok(options) };
        let pem = file::read(path).map_err(|why| format!("AWS_CA_BUNDLE: {why}"))?;
        let certificates =
            Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|it| !it.is_empty());
        let certificates =
            certificates.ok_or(format!("AWS_CA_BUNDLE: {path} has no certificate in PEM"))?;
        Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
    }

    fn with_credentials(&self, builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
        let has = |names: [&str; 2]| names.iter().all(|name| self.variable(name).is_some());
        if has(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"])
            || has(["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"])
        {
            return Ok(builder);
        }
        match self.variable("AWS_SHARED_CREDENTIALS_FILE") {
            _ if self.may_ask_metadata => Ok(builder),
            Some(path) => {
                let profile = self.variable("AWS_PROFILE").unwrap_or("default").to_owned();
                let file = CredentialsFile { path: path.to_owned(), profile };
                file.read().map_err(|why| format!("AWS_SHARED_CREDENTIALS_FILE: {why}"))?;
                Ok(builder.with_credentials(Arc::new(file)))
            }
            None => Err("there are no credentials for S3: set AWS_ACCESS_KEY_ID and \
                         AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE, or give \
                         --s3-instance-role"
                .to_owned()),
        }
    }
}

/// Refuses what the client would put into a header or a URL unchecked. No error shows the value.
fn check_variable(name: &str, value: &str) -> Result<(), String> {
    let is_region_text = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_right = match name {
        _ if name.contains("ENDPOINT") || name.ends_with("_FULL_URI") => {
            return check_url(name, value);
        }
        "AWS_REGION" | "AWS_DEFAULT_REGION" => value.bytes().all(is_region_text),
        "AWS_ACCESS_KEY_ID" | "AWS_SESSION_TOKEN" | "AWS_TOKEN" => is_header_text(value),
        _ => true,
    };
    is_right.then_some(()).ok_or_else(|| format!("{name} has characters that it cannot have"))
}

fn check_url(name: &str, text: &str) -> Result<(), String> {
    let has_scheme = text.starts_with("http://") || text.starts_with("https://");
    let url =
        url::Url::parse(text).ok().filter(|_| has_scheme && text.parse::<http::Uri>().is_ok());
    match url {
        None => Err(format!("{name} is a URL that begins with https:// or http://")),
        Some(url) if !url.username().is_empty() || url.password().is_some() => {
            Err(format!("{name} has a user or a password: give those in the AWS_ variables"))
        }
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;

    use super::*;

    const KEYS: [(&str, &str); 2] =
        [("AWS_ACCESS_KEY_ID", "id\n"), ("AWS_SECRET_ACCESS_KEY", "secret")];

    /// Only the settings are looked at. Nothing is built or sent.
    fn settings(variables: &[(&str, &str)]) -> S3Settings {
        let variables = variables.iter().map(|(name, it)| ((*name).into(), (*it).into())).collect();
        S3Settings { variables, ..S3Settings::default() }
    }

    #[test]
    fn without_credentials_the_metadata_address_needs_a_flag() {
        assert!(settings(&KEYS).builder("b").is_ok());
        assert!(S3Settings { may_ask_metadata: true, ..settings(&[]) }.builder("b").is_ok());
        let container = ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role");
        for variables in [
            &[][..],
            &KEYS[..1],
            &[KEYS[0], ("AWS_SECRET_ACCESS_KEY", "")],
            &[container],
            &[("AWS_ROLE_ARN", "a")],
        ] {
            assert!(settings(variables).builder("b").is_err(), "{variables:?}");
        }
    }

    #[test]
    fn an_endpoint_leaves_the_token_service_as_it_is_named() {
        let variables = [KEYS[0], KEYS[1], ("AWS_ENDPOINT_URL_STS", "https://127.0.0.1:2")];
        let endpoint = "http://127.0.0.1:1".to_owned();
        let builder =
            S3Settings { endpoint, ..settings(&variables) }.builder("b").expect("settings");
        let values = [AmazonS3ConfigKey::StsEndpoint, AmazonS3ConfigKey::AccessKeyId];
        let values = values.map(|key| builder.get_config_value(&key).unwrap_or_default());
        assert_eq!(values, ["https://127.0.0.1:2", "id"]);
    }

    #[test]
    fn what_no_request_can_hold_is_named_and_not_shown() {
        for (name, value) in [
            ("AWS_SESSION_TOKEN", "secret\nmore"),
            ("AWS_REGION", "secret/1"),
            ("AWS_ENDPOINT_URL", "http://me:secret@127.0.0.1"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999/secret"),
        ] {
            let refused = settings(&[KEYS[0], KEYS[1], (name, value)]).builder("b").err();
            assert!(
                refused.is_some_and(|why| why.contains(name) && !why.contains("secret")),
                "{value}"
            );
        }
    }
}
