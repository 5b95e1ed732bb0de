//! `--config-file`: reads etcd's YAML configuration file.
//!
//! Keys are flag names, with etcd's exceptions: TLS and discovery settings are in sections, and
//! durations are in nanoseconds. Every value may also use the syntax of its flag.

use std::{
    any::TypeId,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Command;
use conclave_server::storage;
use serde_json::{Map, Value};

use super::{etcd_flags::EtcdFlag, settings::stable_name, yaml};
use crate::common::failure::{Failure, USAGE};

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Section names and the flag prefix for their keys. A nested section's name has that prefix, too.
const SECTIONS: [(&str, &str); 7] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
    ("discovery-client", "discovery-"),
    ("discovery-secure", "discovery-"),
    ("discovery-auth", "discovery-auth-"),
];
/// Keys in sections whose names differ from their flags.
const RENAMED: [(&str, &str); 7] = [
    ("discovery-auth-username", "discovery-user"),
    ("discovery-auth-password", "discovery-password"),
    ("allowed-cn", "client-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("crl-file", "client-crl-file"),
    ("peer-allowed-cn", "peer-cert-allowed-cn"),
    ("peer-allowed-hostname", "peer-cert-allowed-hostname"),
];
/// Numbers this large are implausible as seconds.
const NANOSECONDS_PER_SECOND: f64 = 1e9;

/// Returns the file's settings as flag names and values, omitting keys without a value.
pub(super) fn read(path: &Path, serve: &Command) -> Result<Vec<(String, String)>, Failure> {
    let usage_error = |what: String| {
        let path = path.display();
        Failure::new(USAGE, format!("--config-file {path}: {what}"))
    };
    let size = fs::metadata(path).map_err(|error| usage_error(error.to_string()))?;
    if size.len() > FILE_BYTES_MAX {
        return Err(usage_error("the file is larger than 1 MiB".to_owned()));
    }
    let bytes = fs::read(path).map_err(|error| usage_error(error.to_string()))?;
    parse(&bytes, serve).map_err(usage_error)
}

fn parse(bytes: &[u8], serve: &Command) -> Result<Vec<(String, String)>, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "the file is not valid UTF-8".to_owned())?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err("the file is empty".to_owned());
    }
    let (typed, spelled) = yaml::parse(text)?;
    check_data_dir(&typed, &spelled)?;
    let mut settings = Vec::new();
    for ((key, typed), (_, spelled)) in flatten(&typed)?.into_iter().zip(flatten(&spelled)?) {
        let text = joined(&key, spelled)?;
        if !text.is_empty() {
            let value = converted(serve, stable_name(&key), typed, &text);
            settings.push((key, value.unwrap_or(text)));
        }
    }
    Ok(settings)
}

/// Maps flag names to values. Keys are case-insensitive, as in etcd. Keys in sections come first,
/// so that they override the top-level equivalents, which etcd ignores.
fn flatten(file: &Value) -> Result<Vec<(String, &Value)>, String> {
    match file {
        Value::Null => Ok(Vec::new()),
        Value::Object(keys) => flatten_section(None, keys),
        _ => Err("the file has no `key: value` entries".to_owned()),
    }
}

/// `prefix` is `None` at the top level.
fn flatten_section<'a>(
    prefix: Option<&str>,
    keys: &'a Map<String, Value>,
) -> Result<Vec<(String, &'a Value)>, String> {
    let (mut nested, mut top) = (Vec::new(), Vec::new());
    for (key, value) in keys {
        let key = prefix.map_or_else(|| key.to_ascii_lowercase(), |prefix| flag(prefix, key));
        match (SECTIONS.iter().find(|(name, _)| *name == key), value) {
            (Some((_, prefix)), Value::Object(keys)) => {
                nested.extend(flatten_section(Some(prefix), keys)?);
            }
            (Some(_), Value::Null) => {}
            (Some(_), _) => return Err(format!("`{key}` must contain nested settings")),
            (None, _) => top.push((key, value)),
        }
    }
    Ok([nested, top].concat())
}

fn flag(prefix: &str, key: &str) -> String {
    let key = format!("{prefix}{key}").to_ascii_lowercase();
    let renamed = RENAMED.iter().find(|(name, _)| *name == key);
    renamed.map_or(key, |(_, flag)| (*flag).to_owned())
}

/// Returns a value as written, joining list items with commas.
fn joined(key: &str, spelled: &Value) -> Result<String, String> {
    match spelled {
        Value::Array(list) => {
            let items: Result<Vec<_>, _> = list.iter().map(|item| joined(key, item)).collect();
            Ok(items?.join(","))
        }
        Value::Object(_) => Err(format!(
            "`{key}` must be a value, not nested settings; write it like the value of its flag"
        )),
        scalar => Ok(scalar.as_str().unwrap_or_default().to_owned()),
    }
}

/// Converts a YAML boolean, number or duration to the syntax of a flag of that type.
fn converted(serve: &Command, name: &str, typed: &Value, text: &str) -> Option<String> {
    let switch = typed.as_bool().map(|is_on| is_on.to_string());
    let Some(own) = serve.get_arguments().find(|it| it.get_long() == Some(name)) else {
        return switch.filter(|_| EtcdFlag::find(name).is_some_and(|flag| flag.is_switch));
    };
    // Templates write large integers as `8.589934592e+09`.
    let number = typed.as_number().and_then(|number| {
        if number.is_f64() {
            number.as_f64().map(|number| number.to_string())
        } else {
            Some(number.to_string())
        }
    });
    match own.get_value_parser().type_id() {
        kind if kind == TypeId::of::<bool>() => switch,
        kind if kind == TypeId::of::<String>() || kind == TypeId::of::<PathBuf>() => None,
        kind if kind == TypeId::of::<Duration>() => {
            // For settings that etcd does not define, small numbers are seconds, as for flags.
            let is_as_in_etcd = number.is_some() && name != "snapshot-interval";
            let amount: f64 = number.as_deref().unwrap_or(text).parse().ok()?;
            (is_as_in_etcd || amount >= NANOSECONDS_PER_SECOND).then(|| format!("{amount}ns"))
        }
        _ => number,
    }
}

/// Earlier versions parsed `name: 01` as `1.0` and stored their data in `1.0.conclave`. Rejects a
/// start with an empty data directory if such a directory exists.
fn check_data_dir(typed: &Value, spelled: &Value) -> Result<(), String> {
    let (key, suffix) = match spelled["data-dir"].as_str() {
        None | Some("") => ("name", ".conclave"),
        Some(_) => ("data-dir", ""),
    };
    let (Value::Number(_) | Value::Bool(_), Some(text)) = (&typed[key], spelled[key].as_str())
    else {
        return Ok(());
    };
    let (old, new) = (format!("{}{suffix}", typed[key]), format!("{text}{suffix}"));
    if !storage::is_new(Path::new(&old)) && storage::is_new(Path::new(&new)) {
        Err(format!(
            "the data for `{key}: {text}` is in {old}; rename that to {new}"
        ))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;
    use crate::commands::serve::ServeArgs;

    fn parse(bytes: &[u8]) -> Result<Vec<(String, String)>, String> {
        super::parse(bytes, &ServeArgs::augment_args(Command::new("serve")))
    }

    fn read(text: &str) -> Vec<(String, String)> {
        parse(text.as_bytes()).unwrap()
    }

    fn one(text: &str) -> (String, String) {
        let mut settings = read(text);
        assert_eq!(settings.len(), 1, "{text}: {settings:?}");
        settings.remove(0)
    }

    #[test]
    fn keys_of_the_file_become_flags() {
        for (text, flag, value) in [
            ("name: 'a'", "name", "a"),
            ("\u{feff}name: a\r\ndata-dir:\r\n", "name", "a"),
            ("quota-backend-bytes: -1", "quota-backend-bytes", "-1"),
            ("auto-tls: true", "auto-tls", "true"),
            (
                "auto-compaction-retention: \"1\"",
                "auto-compaction-retention",
                "1",
            ),
            ("log-outputs: [stderr, a]", "log-outputs", "stderr,a"),
            (
                "grpc-keepalive-timeout: 20000000000",
                "grpc-keepalive-timeout",
                "20000000000ns",
            ),
            (
                "grpc-keepalive-timeout: 20s",
                "grpc-keepalive-timeout",
                "20s",
            ),
            (
                "client-transport-security:\n  cert-file: c\n  key-file:",
                "cert-file",
                "c",
            ),
            (
                "peer-transport-security:\n  allowed-cn: [a, b]",
                "peer-cert-allowed-cn",
                "a,b",
            ),
        ] {
            assert_eq!(one(text), (flag.to_owned(), value.to_owned()), "{text}");
        }
        for empty in ["# nothing\n", "---\n", "cors:\npeer-transport-security:\n"] {
            assert_eq!(read(empty), [], "{empty:?}");
        }
    }

    #[test]
    fn strings_are_kept_verbatim() {
        for text in [
            "01", "1.10", "1e3", "0x1f", "no", "y", "True", "1_0", ".inf", "12e34567",
        ] {
            for key in ["name", "data-dir", "initial-cluster-token"] {
                assert_eq!(one(&format!("{key}: {text}")).1, text);
            }
            assert_eq!(one(&format!("peer-cert-allowed-cn: [{text}]")).1, text);
        }
    }

    #[test]
    fn the_type_of_the_flag_decides_how_a_value_is_read() {
        for (text, value) in [
            (
                "experimental-watch-progress-notify-interval: 5000000000",
                "5000000000ns",
            ),
            ("grpc-keepalive-timeout: 5e8", "500000000ns"),
            ("grpc-keepalive-timeout: '5000000000'", "5000000000ns"),
            ("snapshot-interval: 3600", "3600"),
            ("snapshot-interval: 60000000000", "60000000000ns"),
            ("quota-backend-bytes: 8.589934592e+09", "8589934592"),
            ("max-txn-ops: 0x10", "16"),
            ("enable-grpc-gateway: no", "false"),
            ("pre-vote: yes", "true"),
            ("proxy: off", "off"),
            ("peer-tls: off", "off"),
            (r#"{"watch-progress-notify-interval": "1m"}"#, "1m"),
        ] {
            assert_eq!(one(text).1, value, "{text}");
        }
    }

    #[test]
    fn sections_may_be_merged_ignore_case_and_override_top_level_keys() {
        let settings = read(
            "client-cert-auth: false\n\
             client-transport-security: &tls {Client-Cert-Auth: true}\n\
             peer-transport-security: {<<: *tls, skip-client-san-verification: on}",
        );
        let settings = Vec::from_iter(settings.iter().map(|(key, it)| format!("{key}={it}")));
        let expected = [
            "client-cert-auth=true",
            "peer-client-cert-auth=true",
            "peer-skip-client-san-verification=true",
            "client-cert-auth=false",
        ];
        assert_eq!(settings, expected);
    }

    #[test]
    fn the_discovery_section_is_nested_as_in_etcd() {
        let settings = read(
            "discovery-config: {token: 01, client: {endpoints: [a, b], dial-timeout: 2000000000, \
             secure: {cacert: c, insecure-transport: no}, \
             auth: {username: u, password: 1.10, token: t}}}",
        );
        let mut settings = Vec::from_iter(settings.iter().map(|(key, it)| format!("{key}={it}")));
        settings.sort_unstable();
        assert_eq!(
            settings.join(" ").replace("discovery-", ""),
            "auth-token=t cacert=c dial-timeout=2000000000ns endpoints=a,b \
             insecure-transport=false password=1.10 token=01 user=u"
        );
    }

    #[test]
    fn invalid_files_are_rejected_with_a_reason() {
        let rejection = |text: &[u8]| parse(text).unwrap_err();
        assert!(rejection(b"\xff\xfen\0").contains("UTF-8"));
        assert!(rejection(b" \n").contains("empty"));
        assert!(rejection(b"name").contains("key: value"));
        assert!(rejection(b"name:\n  a: b").contains("`name`"));
        assert!(rejection(b"client-transport-security: x").contains("client-transport-security"));
        assert!(rejection(b"name: a\nname: b").contains("name"));
        assert!(rejection(b"a: b\n\tc: d").contains("line 1"));
    }
}
