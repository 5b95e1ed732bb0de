//! Instances, and their encoding as keys and values.

use std::{net::IpAddr, time::Duration};

use bytes::Bytes;
use serde_json::{Map, Value};
use tonic::{
    codegen::http::uri::{Authority, Uri},
    transport::{self, Endpoint},
};

use crate::{error::Error, kv::keys::KeyValue};

const ADDRESS_BYTES_MAX: usize = 1_024;
const TTL_DEFAULT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A registered instance of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Instance {
    /// The key. Other clients may end it with an ID instead of the address.
    pub key: Bytes,
    /// Where the instance accepts connections, usually as `host:port`.
    pub address: String,
    /// What the instance has published about itself; null by default.
    pub metadata: Value,
    /// The lease that keeps the key alive; 0 if the key is permanent.
    pub lease: i64,
}

/// An instance to register with [`crate::Service::register`].
#[derive(Clone, Debug)]
pub struct NewInstance {
    pub(super) address: String,
    metadata: Value,
    pub(super) ttl: Duration,
}

/// The meaning of a key under a service's prefix.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Entry {
    Instance(Instance),
    /// It belongs to a service with a longer name.
    Nested,
    Malformed,
}

impl Instance {
    /// Returns an endpoint for the address, with a connect timeout of three seconds. An address
    /// without a scheme gets `http`.
    ///
    /// # Errors
    /// If the address is not valid in a URL.
    pub fn endpoint(&self) -> Result<Endpoint, transport::Error> {
        let scheme = if is_url(&self.address) { "" } else { "http://" };
        let endpoint = Endpoint::from_shared(format!("{scheme}{}", self.address))?;
        Ok(endpoint.connect_timeout(CONNECT_TIMEOUT))
    }
}

impl NewInstance {
    /// An instance that clients reach at `host:port` or at a URL. Go's resolver supports only the
    /// first form.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for any other address, including `0.0.0.0` and port 0.
    pub fn new(address: impl Into<String>) -> Result<NewInstance, Error> {
        let address = address.into();
        check_address(&address).map_err(|problem| Error::InvalidArgument {
            reason: "INVALID_ADDRESS".to_owned(),
            message: format!("an instance's address {problem}"),
        })?;
        Ok(NewInstance {
            address,
            metadata: Value::Null,
            ttl: TTL_DEFAULT,
        })
    }

    /// Publishes any JSON value with the address, such as a version or a zone.
    pub fn metadata(mut self, metadata: impl Into<Value>) -> NewInstance {
        self.metadata = metadata.into();
        self
    }

    /// How long the instance stays registered if this process dies; 10 s by default. Rounded up to
    /// whole seconds, and to at least 2 s.
    pub fn ttl(mut self, ttl: Duration) -> NewInstance {
        self.ttl = ttl;
        self
    }

    /// The value of the key. `Op` 0 means "add".
    pub(super) fn encode(&self) -> Bytes {
        let address = Value::from(&self.address[..]);
        let metadata = &self.metadata;
        format!(r#"{{"Op":0,"Addr":{address},"Metadata":{metadata}}}"#).into()
    }
}

impl Entry {
    /// Decodes a key that begins with `prefix`.
    pub(super) fn decode(prefix: &str, kv: &KeyValue) -> Entry {
        let id = kv.key.get(prefix.len()..).unwrap_or_default();
        match decode_value(&kv.value) {
            Some((address, metadata)) if !id.contains(&b'/') || id == address.as_bytes() => {
                Entry::Instance(Instance {
                    key: kv.key.clone(),
                    address,
                    metadata,
                    lease: kv.lease,
                })
            }
            _ if id.contains(&b'/') => Entry::Nested,
            _ => Entry::Malformed,
        }
    }
}

/// Like Go's resolver, this ignores `Op`, unknown fields, and the case of field names.
fn decode_value(value: &[u8]) -> Option<(String, Value)> {
    let fields: Map<String, Value> = serde_json::from_slice(value).ok()?;
    let field = |name: &str| {
        let found = fields.iter().find(|(it, _)| it.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    };
    let address = field("Addr")?.as_str().filter(|it| !it.is_empty())?;
    let metadata = field("Metadata").cloned().unwrap_or_default();
    Some((address.to_owned(), metadata))
}

fn is_url(address: &str) -> bool {
    address.contains("://") || address.starts_with("unix:/")
}

fn check_address(address: &str) -> Result<(), &'static str> {
    const FORM: &str = "must be HOST:PORT, such as 10.0.0.7:8080 or [fd00::7]:8080, or a URL";
    if address.len() > ADDRESS_BYTES_MAX {
        return Err("must have at most 1,024 bytes");
    }
    if address.contains(|c: char| c.is_control() || c.is_whitespace()) {
        return Err("must not contain spaces or control characters");
    }
    if address.starts_with("unix:/") {
        return Ok(());
    }
    let authority: Authority = if is_url(address) {
        address
            .parse::<Uri>()
            .ok()
            .and_then(|it| it.into_parts().authority)
    } else {
        address
            .parse()
            .ok()
            .filter(|it: &Authority| it.port().is_some())
    }
    .ok_or(FORM)?;
    let host = authority.host().trim_matches(['[', ']']);
    if host.is_empty() || authority.port_u16() == Some(0) || authority.as_str().contains('@') {
        return Err(FORM);
    }
    let is_unspecified = host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    if is_unspecified || matches!(host, "*" | "0") {
        Err("must be one that clients can reach, not a wildcard")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(key: &'static str, value: &'static str) -> Entry {
        let kv = KeyValue {
            key: key.into(),
            value: value.into(),
            ..KeyValue::default()
        };
        Entry::decode("a/", &kv)
    }

    #[test]
    fn only_addresses_that_a_client_can_dial_are_accepted() {
        for good in ["h:1", "10.0.0.7:80", "[::1]:80", "https://h/x", "unix:/s"] {
            assert!(NewInstance::new(good).is_ok(), "{good}");
        }
        let bad = "|h|80|:80|h:|h:0|h:65536|h:x|::1:80|0.0.0.0:80|[::]:80|b/h:1|h:1 |h:1\n";
        let more = "http://0.0.0.0:80|http://[::]|http://h:0|http://:80|http://|://|*:80|u@h:1";
        for bad in bad.split('|').chain(more.split('|')) {
            assert!(NewInstance::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn keys_are_told_apart_by_their_depth_and_value() {
        for (key, value) in [
            ("a/h:1", r#"{"Op":0,"Addr":"h:1","Metadata":null}"#),
            ("a/694d", r#" {"addr": "h:1", "other": 1} "#),
            ("a/http://h/x", r#"{"Addr":"http://h/x"}"#),
        ] {
            assert!(matches!(decode(key, value), Entry::Instance(_)), "{key}");
        }
        assert_eq!(decode("a/b/h:1", r#"{"Addr":"h:1"}"#), Entry::Nested);
        for value in ["", "h:1", "null", "{}", r#"{"Addr":""}"#, r#"{"Addr":1}"#] {
            assert_eq!(decode("a/h:1", value), Entry::Malformed, "{value}");
        }
    }
}
