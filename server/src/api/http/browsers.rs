//! Prevents web pages from reaching the cluster through a visitor's browser.
//!
//! A browser sends a cross-site POST without a preflight and presents its client certificate, so
//! omitting CORS headers is not enough: the request must be rejected. Other clients send no
//! `Origin`.

use std::net::IpAddr;

use axum::{
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Version, header, uri::Authority},
    response::{IntoResponse as _, Response},
};
use tonic::Status;

use super::is_grpc;
use crate::{
    api::json::Dialect,
    config::options::{Address, Settings},
};

const ANY: &str = "*";

/// The origins and hosts that a listener accepts.
#[derive(Debug, Default)]
pub(crate) struct Policy {
    /// `--cors` and the server's own URLs; see [`canonical`].
    origins: Vec<String>,
    /// Empty if all hosts are allowed.
    hosts: Vec<String>,
    /// Whether every TLS connection has a client certificate.
    requires_certificates: bool,
}

impl Policy {
    /// As in etcd, `--host-whitelist` does not apply here: probes use addresses that change.
    pub(crate) fn for_metrics(settings: &Settings) -> Self {
        let own = settings.advertise_client.iter().map(ToString::to_string);
        let origins = own.chain(settings.access.cors.iter().cloned());
        Self {
            origins: origins.map(|origin| canonical(&origin)).collect(),
            hosts: Vec::new(),
            requires_certificates: settings.client_tls.as_ref().is_some_and(|tls| tls.demands),
        }
    }

    pub(crate) fn for_clients(settings: &Settings) -> Self {
        let mut policy = Self::for_metrics(settings);
        let hosts = &settings.access.host_whitelist;
        if !hosts.iter().any(|host| host == ANY) {
            policy.hosts = hosts.iter().map(|host| without_port(host)).collect();
        }
        policy
    }

    /// Returns a rejection or a CORS preflight response if the request must not reach a handler.
    pub(crate) fn intercept<B>(&self, request: &Request<B>, is_tls: bool) -> Option<Response> {
        if !is_tls && !self.allows_host(request) {
            let text = match request.version() {
                Version::HTTP_2 => "with --host-whitelist, use HTTP/1.1 or TLS\n",
                _ => "the Host of this request is not in --host-whitelist\n",
            };
            return Some((StatusCode::MISDIRECTED_REQUEST, text).into_response());
        }
        let origin = request.headers().get(header::ORIGIN)?;
        // Any origin may fetch the console's files. Browsers send an origin for scripts too, and these
        // files hold no data, and explain the rejections.
        if request.method() == Method::GET && request.uri().path().starts_with("/ui/") {
            return None;
        }
        let name = canonical(origin.to_str().unwrap_or_default());
        if !self.lists_origin(&name, is_tls) && !self.is_same_origin(&name, request, is_tls) {
            let text = "the Origin of this request is not allowed; list it in --cors";
            let dialect = Dialect::of(request.uri().path());
            return Some(dialect.error_response(&Status::permission_denied(text), false));
        }
        (request.method() == Method::OPTIONS).then(|| share(preflight(), origin.clone()))
    }

    fn allows_host<B>(&self, request: &Request<B>) -> bool {
        // Browsers use HTTP/2 only over TLS, but can send gRPC's content type over HTTP/1.
        self.hosts.is_empty()
            || (request.version() == Version::HTTP_2 && is_grpc(request.headers()))
            || host(request).is_some_and(|host| self.hosts.contains(&without_port(host)))
    }

    /// As in browsers, a wildcard does not cover requests with credentials.
    fn lists_origin(&self, origin: &str, is_tls: bool) -> bool {
        self.origins.iter().any(|listed| match listed.as_str() {
            ANY => !(is_tls && self.requires_certificates),
            listed => listed == origin,
        })
    }

    /// To prevent DNS rebinding, trusts a host name only if TLS or the whitelist confirms it.
    fn is_same_origin<B>(&self, origin: &str, request: &Request<B>, is_tls: bool) -> bool {
        let Some(host) = host(request) else {
            let site = request.headers().get("sec-fetch-site");
            return is_tls && site.is_some_and(|site| site == "same-origin");
        };
        let name = without_port(host);
        let scheme = if is_tls { "https" } else { "http" };
        (is_tls || is_fixed(&name) || self.hosts.contains(&name))
            && origin == canonical(&format!("{scheme}://{host}"))
    }
}

/// Whether a plaintext request to a server on loopback names another host. A page's script sends such
/// a GET, without an `Origin`, once the page's own name resolves to 127.0.0.1.
pub(super) fn is_rebound(settings: &Settings, headers: &HeaderMap) -> bool {
    let mut addresses = settings
        .listen_client
        .iter()
        .chain(&settings.listen_metrics);
    let Some(host) = headers.get(header::HOST) else {
        return false;
    };
    let name = without_port(host.to_str().unwrap_or_default());
    let mut advertised = settings.advertise_client.iter().filter_map(Address::url);
    let is_listed = |it: &String| it == ANY || without_port(it) == name;
    !(addresses.any(|it| it.is_reachable() || it.is_tls())
        || is_fixed(&name)
        || advertised.any(|it| it.host() == name)
        || settings.access.host_whitelist.iter().any(is_listed))
}

/// Whether no DNS record decides where this host is.
fn is_fixed(name: &str) -> bool {
    name == "localhost" || name.parse::<IpAddr>().is_ok()
}

/// Allows `origin` to read the response.
pub(crate) fn share(mut response: Response, origin: HeaderValue) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.append(header::VARY, header::ORIGIN.into());
    response
}

fn preflight() -> Response {
    let headers = "accept, content-type, authorization, conclave-renewal-events";
    [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, headers),
    ]
    .into_response()
}

/// `None` for HTTP/2, whose `:authority` was overwritten; see [`crate::net::authority`].
fn host<B>(request: &Request<B>) -> Option<&str> {
    request.headers().get(header::HOST)?.to_str().ok()
}

fn without_port(host: &str) -> String {
    let authority = host.parse::<Authority>();
    let name = match &authority {
        Ok(authority) if !host.contains('@') => authority.host(),
        _ => host,
    };
    name.trim_matches(['[', ']']).to_ascii_lowercase()
}

/// Normalizes an origin as browsers do: lowercase, no trailing slash, no default port.
fn canonical(origin: &str) -> String {
    let origin = origin.trim_end_matches('/').to_ascii_lowercase();
    let port = if origin.starts_with("https:") {
        ":443"
    } else {
        ":80"
    };
    origin.strip_suffix(port).unwrap_or(&origin).to_owned()
}
