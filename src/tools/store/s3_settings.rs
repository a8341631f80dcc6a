//! Reads the settings for S3 from the environment variables and the credentials file that AWS's own
//! tools use. `guide/backup.md` lists them. Errors are messages for the user.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use rusty_s3::{Bucket, Credentials, UrlStyle};
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

const DEFAULT_REGION: &str = "us-east-1";
const DEFAULT_ATTEMPTS: u32 = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a transfer may make no progress. Its total time is unlimited, since its size is too.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Enough connections for the parallel downloads of a restore.
const IDLE_CONNECTIONS_MAX: usize = 16;

/// Returns the first of these environment variables that is not empty.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().filter_map(|name| env::var(name).ok()).find(|value| !value.is_empty())
}

pub(super) fn bucket(name: &str) -> Result<Bucket, String> {
    let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);

    let style = match variable(&["AWS_S3_ADDRESSING_STYLE"]).as_deref() {
        Some("path") => UrlStyle::Path,
        Some("virtual") => UrlStyle::VirtualHost,
        // Other servers rarely have a DNS name per bucket, and AWS's certificate allows no dots.
        None if endpoint.is_some() || name.contains('.') => UrlStyle::Path,
        None => UrlStyle::VirtualHost,
        Some(_) => return Err("AWS_S3_ADDRESSING_STYLE must be path or virtual.".to_owned()),
    };

    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let url = endpoint.parse().ok();
    url.and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok()).ok_or_else(|| {
        "The bucket has no valid http:// or https:// address. Check its name, AWS_ENDPOINT_URL \
         and AWS_REGION."
            .to_owned()
    })
}

/// How often a request is tried.
pub(super) fn attempts() -> Result<u32, String> {
    match variable(&["AWS_MAX_ATTEMPTS"]).map(|text| text.parse()) {
        None => Ok(DEFAULT_ATTEMPTS),
        Some(Ok(attempts @ 1..)) => Ok(attempts),
        Some(_) => Err("AWS_MAX_ATTEMPTS must be a positive number.".to_owned()),
    }
}

/// Returns the current credentials. They are not cached, so that the file can be rotated.
pub(super) fn credentials() -> Result<Credentials, String> {
    if variable(&["AWS_ACCESS_KEY_ID"]).is_some() {
        return credentials_from(&|name| variable(&[name]))
            .ok_or_else(|| "AWS_ACCESS_KEY_ID is set without AWS_SECRET_ACCESS_KEY.".to_owned());
    }

    let home = variable(&["HOME"]).unwrap_or_default();
    let path = variable(&["AWS_SHARED_CREDENTIALS_FILE"]);
    let path = path.unwrap_or_else(|| format!("{home}/.aws/credentials"));
    let file = fs::read_to_string(&path).map_err(|error| {
        format!("No S3 credentials: AWS_ACCESS_KEY_ID is not set, and {path} gives: {error}")
    })?;

    let profile = variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned());
    credentials_from(&|name| profile_value(&file, &profile, name))
        .ok_or_else(|| format!("No S3 credentials: {path} has no keys for the profile {profile}."))
}

fn credentials_from(lookup: &dyn Fn(&str) -> Option<String>) -> Option<Credentials> {
    let key = lookup("AWS_ACCESS_KEY_ID")?;
    let secret = lookup("AWS_SECRET_ACCESS_KEY")?;
    Some(match lookup("AWS_SESSION_TOKEN") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Finds `name = value` in the section `[profile]` of an INI file.
fn profile_value(file: &str, profile: &str, name: &str) -> Option<String> {
    let mut is_in_profile = false;
    for line in file.lines().map(str::trim) {
        if let Some(heading) = line.strip_prefix('[') {
            is_in_profile = heading.split(']').next().map(str::trim) == Some(profile);
        } else if is_in_profile
            && let Some((key, value)) = line.split_once('=')
            && key.trim().eq_ignore_ascii_case(name)
        {
            return Some(value.trim().to_owned());
        }
    }
    None
}

/// Returns an HTTP client for the bucket's server.
pub(super) fn agent(bucket: &Bucket) -> Result<Agent, String> {
    base::io::net::avoid_nss_modules();

    let uses_tls = bucket.base_url().scheme() == "https";
    let roots = if uses_tls { trusted_certificates()? } else { Vec::new() };
    #[allow(deprecated, reason = "the server uses ring too, see base/io/tls/ciphers.rs")]
    let provider = rustls::crypto::ring::default_provider();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .root_certs(RootCerts::new_with_certs(&roots))
        .build();

    let config = Agent::config_builder()
        .tls_config(tls)
        .http_status_as_error(false)
        // A signature is valid for one host, and must not be shown to another.
        .max_redirects(0)
        .max_idle_connections(IDLE_CONNECTIONS_MAX)
        .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX));
    Ok(config.build().new_agent())
}

fn trusted_certificates() -> Result<Vec<Certificate<'static>>, String> {
    let found = match variable(&["AWS_CA_BUNDLE"]) {
        Some(path) => rustls_native_certs::load_certs_from_paths(Some(Path::new(&path)), None),
        None => rustls_native_certs::load_native_certs(),
    };
    if found.certs.is_empty() {
        let reason = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        return Err(format!("Found no CA certificates{reason}. Name a PEM file in AWS_CA_BUNDLE."));
    }
    Ok(found.certs.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
}
