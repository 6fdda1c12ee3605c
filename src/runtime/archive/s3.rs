//! An archive in a bucket of S3. The threads that call also drive the requests.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;
use std::time::Duration;

use futures_util::StreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Runtime;

use crate::backup::Archive;

/// A longer object goes in parts of this size, or in 10,000 larger ones.
const PART_BYTES: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;
/// A request is repeated for so long. `backup run` then tries again by itself.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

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
    fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, String> {
        let variables = || self.variables.iter().filter(|(_, value)| !value.is_empty());
        let has = |names: [&str; 2]| names.iter().all(|name| variables().any(|(it, _)| it == name));
        let has_credentials = has(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"])
            || has(["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"]);
        if !has_credentials && !self.may_ask_metadata {
            return Err("there are no credentials for S3: set AWS_ACCESS_KEY_ID and \
                        AWS_SECRET_ACCESS_KEY, or give --s3-instance-role"
                .to_owned());
        }
        let mut retry = RetryConfig { retry_timeout: RETRY_TIME, ..RetryConfig::default() };
        retry.backoff.max_backoff = RETRY_PAUSE_MAX;
        let mut builder = AmazonS3Builder::new().with_retry(retry);
        let is_endpoint = |name: &str| name.starts_with("AWS_ENDPOINT");
        for (name, value) in
            variables().filter(|(name, _)| self.endpoint.is_empty() || !is_endpoint(name))
        {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
            if is_endpoint(name) && value.starts_with("http://") {
                builder = builder.with_allow_http(true);
            }
        }
        if !self.endpoint.is_empty() {
            let is_clear = self.endpoint.starts_with("http://");
            if !is_clear && !self.endpoint.starts_with("https://") {
                return Err("--s3-endpoint begins with https:// or http://".to_owned());
            }
            builder = builder.with_endpoint(&self.endpoint).with_allow_http(is_clear);
        }
        Ok(builder.with_bucket_name(bucket))
    }
}

pub(super) struct S3 {
    store: AmazonS3,
    /// Empty, or it ends with a slash.
    prefix: String,
    runtime: Runtime,
}

fn failed(why: impl std::error::Error) -> String {
    let causes = std::iter::successors(why.source(), |cause| cause.source());
    let cause = causes.last().map(|cause| format!(" ({cause})")).unwrap_or_default();
    format!("S3: {why}{cause}").replace(char::is_control, " ")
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
        let store = settings.builder(bucket)?.build().map_err(failed)?;
        Ok(S3 { store, prefix, runtime: runtime.map_err(failed)? })
    }

    fn path(&self, name: &str) -> Result<Path, String> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(failed)
    }

    fn put_parts(
        &self,
        upload: &mut dyn MultipartUpload,
        bytes: &mut dyn Read,
        len: u64,
    ) -> Result<(), String> {
        let part_bytes = PART_BYTES.max(len.div_ceil(PARTS_MAX));
        for _ in 0..len.div_ceil(part_bytes) {
            let part = read(bytes, part_bytes)?;
            self.runtime.block_on(async { upload.put_part(part.into()).await }).map_err(failed)?;
        }
        self.runtime.block_on(upload.complete()).map(drop).map_err(failed)
    }
}

fn read(source: &mut dyn Read, len: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(len as usize);
    source.take(len).read_to_end(&mut bytes).map(|_| bytes).map_err(|why| why.to_string())
}

impl Archive for S3 {
    fn put(&self, name: &str, bytes: &mut dyn Read, len: u64) -> Result<(), String> {
        let path = self.path(name)?;
        if len <= PART_BYTES {
            let put = self.store.put(&path, read(bytes, len)?.into());
            return self.runtime.block_on(put).map(drop).map_err(failed);
        }
        let mut upload = self.runtime.block_on(self.store.put_multipart(&path)).map_err(failed)?;
        // If that fails too, a lifecycle rule of the bucket has to remove the parts.
        self.put_parts(&mut *upload, bytes, len)
            .inspect_err(|_| drop(self.runtime.block_on(upload.abort())))
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, String> {
        let bytes = self.runtime.block_on(self.store.get_range(&self.path(name)?, span));
        bytes.map(Vec::from).map_err(failed)
    }

    fn list(&self, found: &mut dyn FnMut(&str, u64)) -> Result<(), String> {
        let prefix = self.path("")?;
        self.runtime.block_on(async {
            let mut objects = self.store.list(Some(&prefix));
            while let Some(object) = objects.next().await.transpose().map_err(failed)? {
                let name: &str = object.location.as_ref();
                found(name.strip_prefix(&self.prefix).unwrap_or(name), object.size);
            }
            Ok(())
        })
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        match self.runtime.block_on(self.store.delete(&self.path(name)?)) {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the settings are looked at. Nothing is built or sent.
    #[test]
    fn without_credentials_the_metadata_address_needs_a_flag() {
        let is_taken = |variables: &[(&str, &str)], may_ask_metadata| {
            let variables =
                variables.iter().map(|(name, it)| ((*name).into(), (*it).into())).collect();
            S3Settings { variables, endpoint: String::new(), may_ask_metadata }.builder("b").is_ok()
        };
        let id = ("AWS_ACCESS_KEY_ID", "id");
        assert!(is_taken(&[id, ("AWS_SECRET_ACCESS_KEY", "secret")], false) && is_taken(&[], true));
        let container = ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role");
        for variables in [
            &[][..],
            &[id],
            &[id, ("AWS_SECRET_ACCESS_KEY", "")],
            &[container],
            &[("AWS_ROLE_ARN", "a")],
        ] {
            assert!(!is_taken(variables, false), "{variables:?}");
        }
    }
}
