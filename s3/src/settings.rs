//! Reads the `AWS_*` variables.

use std::{env, fs, io, path::PathBuf, time::Duration};

use object_store::{
    BackoffConfig, Certificate, ClientConfigKey, ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key},
};

use crate::{
    transport::Transport,
    url::{invalid, is_name},
};

/// Limits the time until a response begins, and each pause in it. Leaves time for a second attempt
/// before a member gives up on a stalled snapshot, after 30 s.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// S3 may send spaces for minutes while it completes an upload. A server that never stops must not
/// block all later backups.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(400),
        max_backoff: Duration::from_secs(4),
        base: 2.0,
    },
    max_retries: 6,
    retry_timeout: Duration::from_secs(25),
};

/// Configures a client without making a request. Also describes its server, for error messages.
pub(crate) fn store(bucket: &str) -> io::Result<(AmazonS3, String)> {
    let variables = variables()?;
    let get = |key: Key| Some(variables.iter().rfind(|it| it.0 == key)?.1.as_str());
    let endpoint = get(Key::S3Endpoint).or_else(|| get(Key::Endpoint));
    let is_plain = endpoint.is_some_and(|it| it.starts_with("http://"));
    let mut server = endpoint.unwrap_or("AWS").to_owned();
    match (get(Key::AccessKeyId), get(Key::SecretAccessKey)) {
        (Some(_), Some(_)) => {}
        (None, None) => server += " (with this machine's role, since AWS_ACCESS_KEY_ID is not set)",
        _ => {
            return Err(invalid(
                "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
    }
    let bundle = variable("AWS_CA_BUNDLE").filter(|_| !is_plain);
    let mut builder = AmazonS3Builder::new()
        .with_client_options(client_options(is_plain, bundle.as_deref())?)
        .with_http_connector(Transport {
            bundle: bundle.map(PathBuf::from),
        })
        .with_retry(RETRIES)
        // Not every compatible server has that call.
        .with_disable_bulk_delete(true);
    for (key, value) in variables {
        // Whoever sets `AWS_TIMEOUT` for a slow server means the limit that it runs into.
        let key = match key {
            Key::Client(ClientConfigKey::Timeout) => Key::Client(ClientConfigKey::ReadTimeout),
            other => other,
        };
        builder = builder.with_config(key, value);
    }
    let store = builder.with_bucket_name(bucket).build();
    let unusable = |error| invalid(format!("cannot use {server}: {}", cause(&error)));
    Ok((store.map_err(unusable)?, server))
}

/// The innermost error. The outer ones repeat it at length, or hide it.
pub(crate) fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

/// Values from files and Secrets often end with a newline.
fn variable(name: &str) -> Option<String> {
    Some(env::var(name).ok()?.trim().to_owned()).filter(|it| !it.is_empty())
}

fn variables() -> io::Result<Vec<(Key, String)>> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut found = Vec::new();
    for name in names.filter(|it| it.starts_with("AWS_")) {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(&name)) {
            check(key, &value).map_err(|problem| invalid(format!("{name} {problem}")))?;
            found.push((key, value));
        }
    }
    Ok(found)
}

/// `object_store` panics on a value that does not fit into a URL or a header.
fn check(key: Key, value: &str) -> Result<(), &'static str> {
    match key {
        Key::Endpoint
        | Key::S3Endpoint
        | Key::StsEndpoint
        | Key::MetadataEndpoint
        | Key::ContainerCredentialsFullUri
            if !is_endpoint(value) =>
        {
            Err("must be a URL such as https://HOST:PORT")
        }
        Key::Region | Key::DefaultRegion if !is_name(value) => {
            Err("must be a name such as us-east-1")
        }
        Key::AccessKeyId | Key::Token if value.contains(char::is_control) => {
            Err("has a control character")
        }
        _ => Ok(()),
    }
}

fn is_endpoint(text: &str) -> bool {
    (text.starts_with("http://") || text.starts_with("https://"))
        && !text.contains(['@', '?', '#'])
        && text.parse::<http::Uri>().is_ok()
        && text.parse::<url::Url>().is_ok()
}

fn client_options(is_plain: bool, bundle: Option<&str>) -> io::Result<ClientOptions> {
    let options = ClientOptions::new()
        .with_read_timeout(SILENCE_TIMEOUT)
        .with_timeout(REQUEST_TIMEOUT);
    if is_plain {
        // Otherwise it fails on a system without certificates.
        return Ok(options
            .with_allow_http(true)
            .with_no_system_certificates(true));
    }
    let Some(path) = bundle else {
        return Ok(options);
    };
    let unusable = |problem: String| invalid(format!("AWS_CA_BUNDLE: {path}: {problem}"));
    let pem = fs::read(path).map_err(|error| unusable(error.to_string()))?;
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem);
    let roots = Certificate::from_pem_bundle(pem).unwrap_or_default();
    if roots.is_empty() {
        return Err(unusable("expected certificates in PEM format".to_owned()));
    }
    Ok(roots
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}
