//! Stands between the client of S3 and HTTP. It turns the body of an error into its code and its
//! message, since Amazon repeats credentials in the rest. And it escapes names in a listing that
//! the client would refuse.

use std::error::Error;
use std::fmt;

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path;

const MESSAGE_CHARS_MAX: usize = 300;

/// The kinds of failure that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum S3Fault {
    /// There is no connection, or it has broken.
    Unreached,
    Silent,
    /// The server asks for another try.
    Busy,
    NoObject,
    /// The object is shorter than the range.
    NoRange,
    /// The request lacks something, such as a checksum.
    Invalid,
    Refused,
}

impl S3Fault {
    pub(super) fn is_transient(self) -> bool {
        matches!(self, S3Fault::Unreached | S3Fault::Silent | S3Fault::Busy)
    }

    pub(super) fn because(self, text: String) -> S3Failure {
        S3Failure { fault: self, text }
    }
}

#[derive(Clone, Debug)]
pub(super) struct S3Failure {
    pub(super) fault: S3Fault,
    pub(super) text: String,
}

impl fmt::Display for S3Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for S3Failure {}

impl S3Failure {
    /// Only the last cause is shown. The others hold URLs, and repeat it.
    pub(super) fn of(error: &object_store::Error) -> S3Failure {
        let causes = || std::iter::successors(Some::<&dyn Error>(error), |cause| (*cause).source());
        if let Some(failure) = causes().find_map(|cause| cause.downcast_ref::<S3Failure>()) {
            return failure.clone();
        }
        let last = causes().last().expect("there is the error itself");
        let text = printable(&last.to_string());
        let mut inner = last;
        while let Some(next) = inner.downcast_ref::<std::io::Error>().and_then(|it| it.get_ref()) {
            inner = next;
        }
        if let Some(rustls::Error::InvalidCertificate(_)) = inner.downcast_ref() {
            let remedy = "for a private CA, name its certificate in AWS_CA_BUNDLE";
            return S3Fault::Refused.because(format!("{text}; {remedy}"));
        }
        let is_transport = causes().any(|cause| cause.is::<HttpError>());
        if is_transport { S3Fault::Unreached } else { S3Fault::Refused }.because(text)
    }

    /// `secrets` are taken out of the message.
    fn of_answer(status: u16, body: &str, secrets: &[&str]) -> S3Failure {
        let code = element(body, "Code").filter(|it| it.chars().all(char::is_alphanumeric));
        let fault = match (status, code) {
            (404, Some("NoSuchKey") | None) => S3Fault::NoObject,
            (416, _) => S3Fault::NoRange,
            (400, Some("InvalidRequest" | "MissingContentMD5")) => S3Fault::Invalid,
            (501, _) => S3Fault::Refused,
            (200 | 408 | 429 | 500.., _) | (_, Some("RequestTimeout" | "OperationAborted")) => {
                S3Fault::Busy
            }
            _ => S3Fault::Refused,
        };
        let message = element(body, "Message").unwrap_or(match status {
            301 | 307 => "the bucket may be in another region: check AWS_REGION",
            _ => "",
        });
        let text = format!("{status} {}: {message}", code.unwrap_or_default());
        let text = secrets.iter().fold(text, |text, secret| text.replace(secret, "(hidden)"));
        let remedy = match code.unwrap_or_default() {
            "InvalidAccessKeyId" => "; check AWS_ACCESS_KEY_ID",
            "SignatureDoesNotMatch" => "; check AWS_SECRET_ACCESS_KEY",
            "InvalidToken" | "InvalidTokenId" | "ExpiredToken" => "; check AWS_SESSION_TOKEN",
            _ => "",
        };
        fault.because(printable(text.trim_end_matches([':', ' ', '.'])) + remedy)
    }
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, " ").chars().take(MESSAGE_CHARS_MAX).collect()
}

/// The text of the first element of this name.
fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// Anyone may put an object into the bucket, and S3 takes names that no path has.
fn escape_names(listing: &str) -> String {
    let mut parts = listing.split("<Key>");
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_at(part.find('<').unwrap_or(part.len()));
        escaped.push_str("<Key>");
        if Path::parse(name).is_ok() && !name.contains("&#") {
            escaped.push_str(name);
        } else {
            let name = name.replace("//", "/%2F").replace("//", "/%2F").replace("&#", "%26#");
            let plain = |part| if part == "." || part == ".." { "%2E" } else { part };
            let name = Vec::from_iter(name.split('/').map(plain)).join("/");
            escaped.push_str(&name.replace(char::is_control, "%00"));
        }
        escaped.push_str(rest);
    }
    escaped
}

/// Makes clients for S3 and for the sources of credentials.
#[derive(Debug)]
pub(super) struct S3Connector;

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(S3Transport(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct S3Transport(HttpClient);

#[async_trait]
impl HttpService for S3Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (uri, headers) = (request.uri().clone(), request.headers().clone());
        let query = uri.query().unwrap_or_default();
        let is_listing = query.contains("list-type=2");
        // The end of a multipart upload may fail with status 200.
        let may_hide_error = request.method() == http::Method::POST && query.contains("uploadId=");
        let answer = self.0.execute(request).await?;
        // The client chooses the version of the metadata service by its status.
        let is_metadata = uri.path() == "/latest/api/token";
        if is_metadata || answer.status().is_success() && !is_listing && !may_hide_error {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = body.bytes().await?;
        let body = String::from_utf8_lossy(&body);
        if head.status.is_success() && (is_listing || !body.contains("<Error>")) {
            return Ok(HttpResponse::from_parts(head, escape_names(&body).into()));
        }
        let tokens = query.split('&').filter_map(|it| it.strip_prefix("WebIdentityToken="));
        let named = ["x-amz-security-token", "x-amz-server-side-encryption-customer-key"];
        let sent = named.iter().filter_map(|name| headers.get(*name)?.to_str().ok());
        let secrets: Vec<_> = tokens.chain(sent).filter(|it| !it.is_empty()).collect();
        let failure = S3Failure::of_answer(head.status.as_u16(), &body, &secrets);
        Err(HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    #[test]
    fn an_error_shows_its_code_and_message_and_no_token() {
        let body =
            "<Error><Code>ExpiredToken</Code><Message>abc\nis old</Message><Token>abc</Token>";
        let failure = S3Failure::of_answer(400, body, &["abc"]);
        assert_eq!(
            (failure.fault, &failure.text[..]),
            (S3Fault::Refused, "400 ExpiredToken: (hidden) is old; check AWS_SESSION_TOKEN")
        );
        assert_eq!(
            S3Failure::of_answer(404, "<Code>NoSuchBucket</Code>", &[]).fault,
            S3Fault::Refused
        );
        assert_eq!(S3Failure::of_answer(502, "<html>abc</html>", &[]).text, "502");
    }

    #[test]
    fn any_name_in_a_listing_becomes_a_path() {
        let mut prng = Prng::new(1);
        for _ in 0..5_000 {
            let pieces = (0..prng.below(7))
                .map(|_| ["/", ".", "a", "\n", "&#1;", "é"][prng.below(6) as usize]);
            let name = format!("prod/{}", String::from_iter(pieces));
            let escaped = escape_names(&format!("<Key>{name}</Key>"));
            let key = element(&escaped, "Key").expect("the element");
            assert!(
                Path::parse(key).is_ok() && !key.contains("&#") && key.starts_with("prod/"),
                "{name:?}"
            );
        }
    }
}
