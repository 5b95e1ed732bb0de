//! `--auth-issuers`: the OpenID Connect issuers whose tokens log users in.
//!
//! Repeated flags, a variable and a YAML list all reach the server as one text, joined with commas:
//!
//! ```text
//! name=ci,audience=conclave,url=https://gitlab.com,name=sso,audience=console,url=https://sso.example,claim=email
//! ```
//!
//! So the text is a flat list of `KEY=VALUE`, in which each `name` begins another issuer.

use std::{collections::BTreeMap, fmt, path::PathBuf, str::FromStr};

use reqwest::Url;

const KEYS: [&str; 7] = [
    "name",
    "audience",
    "url",
    "claim",
    "keys",
    "ca-file",
    "bearer-file",
];

/// The issuers that a member trusts. By default there are none. Parse the text of `--auth-issuers`
/// to get others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthIssuers(pub(crate) Vec<IssuerOptions>);

/// One entry of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IssuerOptions {
    /// Begins the names of its users. It has no colon.
    pub(crate) name: String,
    pub(crate) audience: String,
    /// `None` only with a `bearer_file`, whose token then names it.
    pub(crate) url: Option<String>,
    pub(crate) claim: String,
    pub(crate) keys: KeySource,
    pub(crate) ca_file: Option<PathBuf>,
    /// Only with [`KeySource::Url`].
    pub(crate) bearer_file: Option<PathBuf>,
}

/// Where an issuer's public keys are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeySource {
    /// Wherever the discovery document at this URL says.
    Discovery(Url),
    Url(Url),
    File(PathBuf),
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Discovery(url) | Self::Url(url) => url.fmt(f),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

impl FromStr for AuthIssuers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut issuers: Vec<IssuerOptions> = Vec::new();
        for entry in entries(text)? {
            let issuer = IssuerOptions::of(&entry)
                .map_err(|what| format!("the issuer `{}`: {what}", entry["name"]))?;
            let is_same = |other: &IssuerOptions| {
                other.url == issuer.url && other.audience == issuer.audience
            };
            if issuer.url.is_some() && issuers.iter().any(is_same) {
                return Err(format!(
                    "the issuer `{}` has the url and the audience of an earlier one, so it would \
                     never be used",
                    issuer.name
                ));
            }
            issuers.push(issuer);
        }
        Ok(Self(issuers))
    }
}

/// The values of one issuer by key. `name` is among them.
type Entry<'a> = BTreeMap<&'static str, &'a str>;

fn entries(text: &str) -> Result<Vec<Entry<'_>>, String> {
    let mut entries: Vec<Entry<'_>> = Vec::new();
    let items = text.split([',', '\n']).map(str::trim);
    for item in items.filter(|item| !item.is_empty()) {
        let (key, value) = key_and_value(item)?;
        if key == "name" {
            entries.push(Entry::new());
        }
        let Some(entry) = entries.last_mut() else {
            return Err(format!("each issuer must begin with name=, not {key}="));
        };
        if entry.insert(key, value).is_some() {
            return Err(format!(
                "the issuer `{}` has {key}= twice; begin another issuer with name=",
                entry["name"]
            ));
        }
    }
    Ok(entries)
}

fn key_and_value(item: &str) -> Result<(&'static str, &str), String> {
    let Some((given, value)) = item.split_once('=') else {
        return Err(format!("`{item}` is not KEY=VALUE"));
    };
    let given = given.trim();
    let Some(key) = KEYS.into_iter().find(|key| key.eq_ignore_ascii_case(given)) else {
        return Err(format!("`{given}` is none of {}", KEYS.join(", ")));
    };
    match value.trim() {
        "" => Err(format!("{key}= has no value")),
        value if value.starts_with(['"', '\'']) => {
            Err(format!("{key}= has quotes around its value; remove them"))
        }
        value => Ok((key, value)),
    }
}

impl IssuerOptions {
    fn of(entry: &Entry<'_>) -> Result<Self, String> {
        let get = |key: &str| entry.get(key).copied();
        check_name(entry["name"])?;
        let audience = get("audience").ok_or("audience= is missing")?;
        let keys = key_source(get("keys"), get("url"))?;
        match (get("url"), get("bearer-file")) {
            (_, Some(_)) if !matches!(keys, KeySource::Url(_)) => {
                return Err("bearer-file= needs a URL in keys=, where it is sent".to_owned());
            }
            (None, None) => return Err("url= is missing".to_owned()),
            _ => {}
        }
        Ok(Self {
            name: entry["name"].to_owned(),
            audience: audience.to_owned(),
            url: get("url").map(str::to_owned),
            claim: get("claim").unwrap_or("sub").to_owned(),
            keys,
            ca_file: get("ca-file").map(PathBuf::from),
            bearer_file: get("bearer-file").map(PathBuf::from),
        })
    }
}

fn check_name(name: &str) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name == "spiffe" {
        Err("this name is reserved for the users of certificates")
    } else if name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err("a name may have only lowercase letters, digits and `-`")
    }
}

fn key_source(keys: Option<&str>, url: Option<&str>) -> Result<KeySource, String> {
    match (keys, url) {
        (Some(keys), _) if keys.contains("://") => https_url(keys)
            .map(KeySource::Url)
            .map_err(|what| format!("keys= {what}, or be a path")),
        (Some(path), _) => Ok(KeySource::File(path.into())),
        (None, Some(url)) => {
            let base = url.trim_end_matches('/');
            https_url(&format!("{base}/.well-known/openid-configuration"))
                .map(KeySource::Discovery)
                .map_err(|what| format!("url= {what}, unless there is keys="))
        }
        (None, None) => Err("url= is missing".to_owned()),
    }
}

/// Parses a URL that a member may contact. The error completes a sentence about it.
pub(crate) fn https_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok();
    let url = url.filter(|url| url.scheme() == "https" && !text.contains(char::is_whitespace));
    match url {
        None => Err("must be an https:// URL"),
        Some(url) if !url.username().is_empty() || url.password().is_some() => {
            Err("must have no user or password")
        }
        Some(url) => Ok(url),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_begins_another_issuer() {
        let text = " name=a, Audience = x,url=https://a.example/b/,claim=email,\r\n\
            name=a,audience=y,keys=https://k.example/jwks?v=1,bearer-file=/t,claim=email\n\
            name=b,audience=x,url=kubernetes/serviceaccount,keys=keys.json,";
        let AuthIssuers(issuers) = text.parse().unwrap();
        let url = |text| Url::parse(text).unwrap();
        let sources = [
            KeySource::Discovery(url("https://a.example/b/.well-known/openid-configuration")),
            KeySource::Url(url("https://k.example/jwks?v=1")),
            KeySource::File("keys.json".into()),
        ];
        assert!(issuers.iter().map(|it| &it.keys).eq(&sources));
        let claims = issuers.iter().map(|it| it.claim.as_str());
        assert!(claims.eq(["email", "email", "sub"]));
        assert_eq!(issuers[0].url.as_deref(), Some("https://a.example/b/"));
        assert_eq!(issuers[0].audience, "x");
        assert_eq!(" ".parse(), Ok(AuthIssuers::default()));
    }

    #[test]
    fn errors_name_what_is_wrong() {
        for (text, named) in [
            ("url=https://a,name=a", "must begin with name="),
            ("name=a,url=https://a", "audience= is missing"),
            ("name=a,audience=x", "url= is missing"),
            ("name=a,audience=x,keys=https://a", "url= is missing"),
            ("name=a,audience=,url=https://a", "audience= has no value"),
            ("name=a,audience=\"x\",url=https://a", "quotes"),
            ("name=a,audience=x,y,url=https://a", "`y` is not KEY=VALUE"),
            ("name=a,aud=x", "`aud` is none of"),
            ("name=a,audience=x,audience=y", "twice"),
            ("name=A,audience=x,url=https://a", "lowercase"),
            ("name=a:b,audience=x,url=https://a", "lowercase"),
            ("name=spiffe,audience=x,url=https://a", "reserved"),
            ("name=a,audience=x,url=http://a", "https://"),
            ("name=a,audience=x,url=https://a/ name=b", "https://"),
            ("name=a,audience=x,url=https://u:p@a", "no user"),
            ("name=a,audience=x,url=a,keys=http://a", "keys= must be"),
            (
                "name=a,audience=x,url=https://a,bearer-file=t",
                "needs a URL",
            ),
            ("name=a,audience=x,keys=f,bearer-file=t", "needs a URL"),
            (
                "name=a,audience=x,url=https://a,name=b,audience=x,url=https://a",
                "never be used",
            ),
        ] {
            let error = text.parse::<AuthIssuers>().unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
