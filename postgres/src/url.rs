//! Parses the URLs that hosted databases hand out.
//!
//! The driver rejects much of `postgres://ann:p@ss@db/shop?sslmode=verify-full&pgbouncer=true`. So
//! this module takes out the parameters for TLS and those meant for other drivers, and leaves the
//! rest to the driver. In a malformed URL any part may belong to the password, so an error quotes
//! nothing that could.

use std::{collections::BTreeMap, path::PathBuf};

use conclave_tls::{Pair, Servers, Trust};
use percent_encoding::percent_decode_str;
use tokio_postgres::{
    Config,
    config::{SslMode, TargetSessionAttrs},
};

use crate::error::describe;

/// Parameters that mean nothing to the relay, which always wants the primary. Any other unknown one
/// is an error, since it may be a misspelled `sslmode`.
const IGNORED: [&str; 12] = [
    "client_encoding",
    "connection_limit",
    "currentSchema",
    "pgbouncer",
    "pool_timeout",
    "prepareThreshold",
    "schema",
    "search_path",
    "supa",
    "targetServerType",
    "target_session_attrs",
    "uselibpqcompat",
];
const MALFORMED: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE&..., \
    with known parameters, and with special characters percent-encoded, such as %2F for /";

/// The values are still percent-encoded.
type Parameters<'a> = BTreeMap<&'a str, &'a str>;

pub(crate) struct Url {
    /// One for each host, so at least one.
    pub(crate) configs: Vec<Config>,
    pub(crate) tls: Tls,
}

pub(crate) struct Tls {
    mode: SslMode,
    pub(crate) servers: Servers,
    pub(crate) checks_host: bool,
    pub(crate) pair: Option<Pair>,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Url, String> {
        let (login, rest) = split_login(without_scheme(text)?);
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let pairs = query.split('&').filter(|it| !it.is_empty());
        let parameters: Option<Parameters<'_>> = pairs.map(|it| it.split_once('=')).collect();
        let mut parameters = parameters.ok_or(MALFORMED)?;
        // The driver would decode `ssl%6Dode`, which this module would then override.
        let hides_name = parameters.keys().any(|it| it.contains('%'));
        // In `ann:secret@db?application_name=a@b`, the password must not be sent to `b`.
        let hides_query = login.split_once('?').is_some_and(|it| it.1.contains('='));
        if hides_name || hides_query {
            return Err(MALFORMED.to_owned());
        }
        // The server would quote such a user or database in its error.
        let user = login.split(':').next().unwrap_or_default();
        let hides_password = parameters.values().any(|it| it.contains("password="));
        let (hosts, database) = place.split_once('/').unwrap_or((place, ""));
        if place.contains(['@', '=']) || hosts.contains('&') || user.contains('=') || hides_password
        {
            return Err(MALFORMED.to_owned());
        }
        let tls = Tls::take(&mut parameters)?;
        parameters.retain(|name, _| !IGNORED.contains(name));
        let hosts = take_hosts(hosts, &mut parameters)?;

        let left = parameters.iter().map(|(name, it)| format!("{name}={it}&"));
        let login = login.replace('@', "%40");
        let left = String::from_iter(left);
        let mut configs = Vec::new();
        for host in hosts {
            let text = format!("postgres://{login}@/{database}?{host}{left}");
            let mut config = match text.parse::<Config>() {
                Ok(config) => config,
                Err(_) if query.contains('@') || query.contains("password") => Err(MALFORMED)?,
                Err(error) => Err(describe(&error))?,
            };
            // The driver would ask the system for a name, which a static binary cannot do safely.
            if config.get_user().is_none_or(str::is_empty) {
                return Err(format!("it names no user; {MALFORMED}"));
            }
            config.ssl_mode(tls.mode);
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
            configs.push(config);
        }
        Ok(Url { configs, tls })
    }
}

/// Turns `a:1,b` into `host=a&port=1&` and `host=b&`. As in libpq, a parameter overrides that list,
/// to which the driver would add it.
fn take_hosts(list: &str, parameters: &mut Parameters<'_>) -> Result<Vec<String>, &'static str> {
    let pairs: Option<Vec<_>> = list.split(',').map(split_port).collect();
    let (hosts, ports): (Vec<_>, Vec<_>) = pairs.ok_or(MALFORMED)?.into_iter().unzip();
    let columns = [("host", hosts), ("hostaddr", vec![]), ("port", ports)].map(|(name, listed)| {
        let values = parameters
            .remove(name)
            .map_or_else(|| listed.join(","), str::to_owned);
        // Libraries that build URLs encode the commas.
        (name, values.replace("%2C", ",").replace("%2c", ","))
    });
    let count = |values: &str| values.split(',').count();
    let mut hosts = vec![String::new(); count(&columns[0].1).max(count(&columns[1].1))];
    for (name, values) in columns {
        let is_shared = values.is_empty() || (name == "port" && count(&values) == 1);
        if !is_shared && count(&values) != hosts.len() {
            return Err("its lists of hosts, addresses and ports differ in length");
        }
        for (host, value) in hosts.iter_mut().zip(values.split(',').cycle()) {
            if !value.is_empty() {
                *host += &format!("{name}={value}&");
            }
        }
    }
    Ok(hosts)
}

/// Splits `a:1` or `[::1]:1`. The port may be missing.
fn split_port(text: &str) -> Option<(&str, &str)> {
    let Some(bracketed) = text.strip_prefix('[') else {
        return Some(text.split_once(':').unwrap_or((text, "")));
    };
    match bracketed.split_once(']')? {
        ("", _) => None,
        (host, "") => Some((host, "")),
        (host, rest) => Some((host, rest.strip_prefix(':')?)),
    }
}

/// Also accepts `jdbc:postgresql://` and `postgresql+psycopg://`, and quotes around the URL.
fn without_scheme(text: &str) -> Result<&str, &'static str> {
    let text = text.trim_start_matches('\u{feff}').trim();
    let unquoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    let text = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(text);
    if text.is_empty() {
        return Err("it is empty");
    } else if text.contains(char::is_control) {
        return Err("it has several lines, or a control character");
    }
    let (scheme, rest) = text.split_once("://").ok_or(MALFORMED)?;
    match scheme.trim_start_matches("jdbc:").split('+').next() {
        Some("postgres" | "postgresql") => Ok(rest),
        _ => Err(MALFORMED),
    }
}

/// Splits at the last `@` before the path, since both the user and the password may contain one.
fn split_login(text: &str) -> (&str, &str) {
    let authority = text.split('/').next().unwrap_or_default();
    match authority.rfind('@') {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    }
}

impl Tls {
    /// Follows libpq, except that the default CAs are the system's, and that `ssl` sets the default
    /// of `sslmode`. Unless its value plainly asks for less, it verifies the server, as `ssl=true`
    /// does in JDBC and node-postgres. That includes `ssl=require`.
    fn take(parameters: &mut Parameters<'_>) -> Result<Tls, &'static str> {
        // An empty value, as from an unset variable, must not turn off verification.
        let is_empty = |name| parameters.get(name) == Some(&"");
        if ["ssl", "sslcrl", "sslrootcert", "sslmode"]
            .into_iter()
            .any(is_empty)
        {
            return Err("ssl, sslcrl, sslrootcert or sslmode is empty");
        }
        // A lossy path would name another file.
        let mut own = parameters
            .iter()
            .filter(|(name, _)| name.starts_with("ssl"));
        if own.any(|(_, it)| percent_decode_str(it).decode_utf8().is_err()) {
            return Err("a parameter for TLS is not UTF-8");
        }
        let mut take = |name| {
            let value = parameters.remove(name).filter(|it| !it.is_empty())?;
            Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
        };
        let mut authorities = take("sslrootcert");
        let is_system = authorities.take_if(|it| it == "system").is_some();
        let default = match take("ssl").as_deref() {
            _ if is_system => "verify-full",
            None | Some("false" | "0" | "no" | "off" | "allow" | "prefer") => "prefer",
            Some("disable") => "disable",
            Some("no-verify") => "require",
            Some(_) => "verify-full",
        };
        let (mode, checks_host) = match take("sslmode").as_deref().unwrap_or(default) {
            "verify-full" => (SslMode::Require, true),
            _ if is_system => Err("sslrootcert=system needs sslmode=verify-full")?,
            "verify-ca" if authorities.is_none() => Err("sslmode=verify-ca needs sslrootcert")?,
            "verify-ca" | "require" | "no-verify" => (SslMode::Require, false),
            "prefer" | "allow" => (SslMode::Prefer, false),
            "disable" => (SslMode::Disable, false),
            _ => Err("sslmode must be disable, prefer, require, verify-ca or verify-full")?,
        };
        let trust = Trust {
            authorities: authorities.map(PathBuf::from),
            revoked: take("sslcrl").map(PathBuf::from),
            ..Trust::default()
        };
        let servers = if checks_host || trust.authorities.is_some() {
            Servers::Trusted(trust)
        } else {
            Servers::Any
        };
        let pair = match ["sslcert", "sslkey"].map(|name| take(name).map(PathBuf::from)) {
            [Some(cert), Some(key)] => Some(Pair { cert, key }),
            [None, None] => None,
            _ => Err("sslcert and sslkey need each other")?,
        };
        Ok(Tls {
            mode,
            servers,
            checks_host,
            pair,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::Host;

    use super::*;

    #[test]
    fn the_login_is_found_in_every_form() {
        for text in [
            "postgres://a%40b:p%40%3F%23@db/shop",
            "\u{feff} 'postgresql://a@b:p@?#@db:6543/shop?pgbouncer=true&'\r\n",
            "postgresql+psycopg://a@b:p@?#@db/shop?options=endpoint%3Dep-1",
            "jdbc:postgresql://db/shop?user=a@b&password=p@?#",
        ] {
            let config = Url::parse(text).unwrap().configs.remove(0);
            assert_eq!(config.get_user(), Some("a@b"), "{text}");
            assert_eq!(config.get_password(), Some(&b"p@?#"[..]), "{text}");
            assert_eq!(config.get_hosts(), [Host::Tcp("db".to_owned())], "{text}");
            assert_eq!(config.get_dbname(), Some("shop"), "{text}");
        }
    }

    #[test]
    fn each_host_has_its_port() {
        for (text, expected) in [
            ("[::1],[::2]:7", [("::1", None), ("::2", Some(7))]),
            ("a,b/shop?port=7", [("a", Some(7)), ("b", Some(7))]),
            ("?host=a%2Cb&port=7%2c8", [("a", Some(7)), ("b", Some(8))]),
            ("c:7/shop?host=a,b", [("a", Some(7)), ("b", Some(7))]),
        ] {
            let configs = Url::parse(&format!("postgres://u@{text}")).unwrap().configs;
            assert_eq!(configs.len(), 2, "{text}");
            for (config, (host, port)) in configs.iter().zip(expected) {
                assert_eq!(config.get_hosts(), [Host::Tcp(host.to_owned())], "{text}");
                assert_eq!(config.get_ports(), port.as_slice(), "{text}");
            }
        }
    }

    #[test]
    fn the_parameters_select_what_is_verified() {
        for (query, expected) in [
            ("", (SslMode::Prefer, false, false)),
            ("sslmode=require", (SslMode::Require, false, false)),
            (
                "sslmode=require&sslrootcert=a",
                (SslMode::Require, true, false),
            ),
            ("sslmode=verify-full", (SslMode::Require, true, true)),
            ("sslrootcert=system", (SslMode::Require, true, true)),
            ("ssl=true", (SslMode::Require, true, true)),
            ("ssl=0", (SslMode::Prefer, false, false)),
            ("ssl=disable", (SslMode::Disable, false, false)),
            ("ssl=no-verify", (SslMode::Require, false, false)),
            ("ssl=require", (SslMode::Require, true, true)),
            ("ssl=0&sslrootcert=system", (SslMode::Require, true, true)),
            (
                "ssl=disable&sslmode=require",
                (SslMode::Require, false, false),
            ),
        ] {
            let Url { configs, tls } = Url::parse(&format!("postgres://a@db?{query}")).unwrap();
            let checks_ca = tls.servers != Servers::Any;
            assert_eq!(
                (configs[0].get_ssl_mode(), checks_ca, tls.checks_host),
                expected,
                "{query}"
            );
        }
    }

    #[test]
    fn an_error_names_its_cause_and_no_password() {
        for (text, cause) in [
            (" \n", "empty"),
            ("host=db password=secret", "expected postgres://"),
            ("mysql://a:secret@db", "expected postgres://"),
            ("postgres://a:secret@db\npostgres://b@db", "several lines"),
            ("postgres://a:1/secret@db", "%2F"),
            ("postgres://a:1/?secret=@db", "%2F"),
            ("postgres://a@db/shop&password=secret", "%2F"),
            ("postgres://a@db/?password=a&secret=b", "%2F"),
            ("postgres://db?password=secret&user=a@b", "%2F"),
            ("postgres://db/?user=a;password=secret", "%2F"),
            ("postgres://a:secret", "port"),
            ("postgres://a:1&secret?user=a", "%2F"),
            ("postgres://a:secret@db?ssl%6Dode=require", "%2F"),
            ("postgres://a:secret@db?application_name=a@b", "%2F"),
            ("postgres://db:1?user=a&password=secret&options=a@b", "%2F"),
            ("postgres://a:secret@db?sslrootcert=", "is empty"),
            ("postgres://a:secret@db?sslcrl=", "is empty"),
            ("postgres://a:secret@a,b,c?port=1,2", "differ in length"),
            ("postgres://a:secret@[::1", "%2F"),
            ("postgres://a:secret@fd00::1", "port"),
            ("postgres://a:secret@db?sslmode=", "sslmode is empty"),
            ("postgres://a:secret@db?sslrootcert=%ff", "UTF-8"),
            ("postgres://db/shop", "no user"),
            ("postgres://a:secret@db?ssl_mode=require", "`ssl_mode`"),
            ("postgres://a:secret@db?sslmode=full", "sslmode must"),
            ("postgres://a:secret@db?sslmode=verify-ca", "sslrootcert"),
            ("postgres://a:secret@db?sslcert=a", "sslkey"),
        ] {
            let error = Url::parse(text).err().expect(text);
            assert!(error.contains(cause), "{text}: {error}");
            assert!(!error.contains("secret"), "{text}: {error}");
        }
    }
}
