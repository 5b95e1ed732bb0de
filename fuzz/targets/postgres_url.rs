//! The relay's PostgreSQL URLs. An input is a text, which is only parsed.
//!
//! An accepted URL must mean the same when it is written canonically. The text is also tried as a
//! password: encoded, it must arrive intact, and pasted as it is, no error may quote it. The model is
//! libpq, in `.ci/fuzz-compare`.

#![no_main]

#[path = "../../postgres/src"]
#[allow(dead_code, reason = "no connection is made")]
mod postgres {
    pub mod error;
    pub mod url;
}
#[path = "../models/verdict.rs"]
mod verdict;

use std::{os::unix::ffi::OsStrExt as _, path::Path};

use conclave_fuzz::{seeds, target};
use conclave_tls::{Servers, Trust};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::json;
use tokio_postgres::{
    Config,
    config::{Host, SslMode},
};

use crate::postgres::{error, url::Url};

target!(seeds, check);

/// Marks the pieces of a password. No message has this character of its own.
const MARK: &str = "§";

/// Some tests give only the end of a URL.
fn seeds() -> Vec<Vec<u8>> {
    let texts = seeds::literals(&["postgres/src/url.rs"]);
    let starts = ["", "postgres://u@", "postgres://a@db?"];
    let urls = texts
        .iter()
        .flat_map(|text| starts.map(|it| [it.as_bytes(), text].concat()));
    urls.collect()
}

fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let parsed = Url::parse(&text);
    verdict::print(|| match &parsed {
        Ok(url) => json!({"input": text, "result": canonical(url)}),
        Err(error) => json!({"input": text, "error": error}),
    });
    if let Ok(url) = parsed {
        let written = canonical(&url);
        let again = Url::parse(&written).expect(&written);
        assert_eq!(canonical(&again), written);
        assert_eq!(again.configs.len(), url.configs.len());
        assert_eq!(again.tls.servers, url.tls.servers);
    }

    let marked = String::from_iter(
        text.split_inclusive(['/', '?', '&', '@'])
            .flat_map(|it| [MARK, it]),
    );
    for template in ["postgres://a:*@db/shop", "postgres://a@db/shop?password=*"] {
        let url = Url::parse(&template.replace('*', &encode(&*text))).unwrap();
        assert_eq!(url.configs[0].get_password(), Some(text.as_bytes()));
        if let Err(error) = Url::parse(&template.replace('*', &marked)) {
            assert!(!error.contains(MARK), "{error}");
        }
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    percent_encode(bytes.as_ref(), NON_ALPHANUMERIC).to_string()
}

fn encode_path(path: &Path) -> String {
    encode(path.as_os_str().as_bytes())
}

/// Writes who connects to what, and how securely, with the parameters of libpq.
fn canonical(Url { configs, tls }: &Url) -> String {
    let list = |item: fn(&Config) -> Option<String>| {
        Some(Vec::from_iter(configs.iter().map(|it| item(it).unwrap_or_default())).join(","))
    };
    let hosts = list(|it| match it.get_hosts().first()? {
        Host::Tcp(name) => Some(encode(name)),
        Host::Unix(path) => Some(encode_path(path)),
    });
    let addresses = list(|it| Some(it.get_hostaddrs().first()?.to_string()));
    let (config, pair) = (&configs[0], tls.pair.as_ref());
    let mode = match config.get_ssl_mode() {
        SslMode::Disable => "disable",
        SslMode::Prefer => "prefer",
        _ if tls.checks_host => "verify-full",
        _ => "require",
    };
    let trust = match &tls.servers {
        Servers::Trusted(trust) => trust.clone(),
        _ => Trust::default(),
    };
    let parameters = [
        ("host", hosts),
        ("hostaddr", addresses),
        ("port", list(|it| Some(it.get_ports().first()?.to_string()))),
        ("dbname", config.get_dbname().map(encode)),
        ("options", config.get_options().map(encode)),
        ("sslmode", Some(mode.to_owned())),
        ("sslrootcert", trust.authorities.as_deref().map(encode_path)),
        ("sslcrl", trust.revoked.as_deref().map(encode_path)),
        ("sslcert", pair.map(|it| encode_path(&it.cert))),
        ("sslkey", pair.map(|it| encode_path(&it.key))),
    ];
    let pairs = parameters
        .into_iter()
        .filter_map(|(name, it)| Some(format!("{name}={}", it?)));
    let user = encode(config.get_user().unwrap());
    let password = encode(config.get_password().unwrap_or_default());
    format!(
        "postgres://{user}:{password}@/?{}",
        Vec::from_iter(pairs).join("&")
    )
}
