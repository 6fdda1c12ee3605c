//! The tokens that users get, as `--auth-token` asks for them. Nothing is read here; the runtime
//! loads the keys.

use std::path::PathBuf;

use super::Warning;
use super::args::GivenSettings;
use super::go::parse_duration;
use super::validate::{text_of, uint_of};

/// Seconds that a token lives by default.
const TTL_S: u64 = 300;

/// What proves to this member who calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenConfig {
    /// Random words that this member remembers.
    Simple {
        /// Seconds that one lives after its last use.
        ttl_s: u64,
    },
    /// JSON Web Tokens, which are signed.
    Signed(SignedTokens),
}

/// How tokens are signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTokens {
    /// The name of the algorithm.
    pub method: String,
    /// The file of the key that tokens are verified with.
    pub public_key: Option<PathBuf>,
    /// The file of the key that they are signed with.
    pub private_key: Option<PathBuf>,
    /// Seconds that one lives.
    pub ttl_s: u64,
}

/// Reads `--auth-token` and `--auth-token-ttl`, which counts for simple tokens alone.
pub(super) fn tokens(
    settings: &GivenSettings,
    warnings: &mut Vec<Warning>,
) -> Result<TokenConfig, String> {
    let text = text_of(settings, "auth-token");
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options: Vec<(&str, &str)> = Vec::new();
    for part in parts {
        let (name, value) =
            part.split_once('=').filter(|(_, value)| !value.contains('=')).ok_or_else(|| {
                format!("--auth-token: \"{part}\" is no option; write each as name=value")
            })?;
        if options.iter().any(|(known, _)| *known == name) {
            return Err(format!("--auth-token: {name} is given twice"));
        }
        options.push((name, value));
    }
    match kind {
        // As in etcd, no time at all counts as the default, and options say nothing.
        "simple" => Ok(TokenConfig::Simple {
            ttl_s: Some(uint_of(settings, "auth-token-ttl"))
                .filter(|ttl| *ttl > 0)
                .unwrap_or(TTL_S),
        }),
        "jwt" => signed(&options, warnings).map(TokenConfig::Signed),
        other => Err(format!("--auth-token: there is no kind \"{other}\"; use simple or jwt")),
    }
}

fn signed(options: &[(&str, &str)], warnings: &mut Vec<Warning>) -> Result<SignedTokens, String> {
    let mut out =
        SignedTokens { method: String::new(), public_key: None, private_key: None, ttl_s: TTL_S };
    // An empty value is none.
    for (name, value) in options.iter().filter(|(_, value)| !value.is_empty()) {
        match *name {
            "sign-method" => (*value).clone_into(&mut out.method),
            "pub-key" => out.public_key = Some(PathBuf::from(value)),
            "priv-key" => out.private_key = Some(PathBuf::from(value)),
            "ttl" => out.ttl_s = ttl_s(value)?,
            _ => warnings.push(
                Warning::new("--auth-token has an unknown option, which is ignored")
                    .field("option", name),
            ),
        }
    }
    Ok(out)
}

/// Whole seconds, since a token says its end in them.
fn ttl_s(text: &str) -> Result<u64, String> {
    let ns = parse_duration(text).and_then(|ns| u64::try_from(ns).ok());
    ns.map(|ns| ns / 1_000_000_000).filter(|seconds| *seconds > 0).ok_or_else(|| {
        format!("--auth-token: ttl={text} is no time that a token can live; write one like 10m")
    })
}
