//! The HTTP client of `object_store` rejects some certificates that AWS's own clients accept.
//!
//! `openssl req -x509` marks a certificate as a CA. A server that presents it is rejected, even if
//! `AWS_CA_BUNDLE` names that very certificate.
//!
//! So after a failed handshake, the server is verified against the bundle by the rules of `--cacert`.
//! That takes a second client, since the first one's verifier cannot be replaced. The first stays,
//! because it also trusts the system's CAs, and has all the settings of `object_store`.

use std::{error::Error, path::PathBuf, sync::OnceLock};

use async_trait::async_trait;
use conclave_tls::{Connector, Protocol, Servers, Trust};
use object_store::{
    ClientConfigKey as Key, ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpService, ReqwestConnector,
    },
};
use reqwest::{NoProxy, Proxy};

use crate::responses::Normalized;

/// Creates the HTTP clients for a bucket and for its credentials.
#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) bundle: Option<PathBuf>,
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let first = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Normalized(match &self.bundle {
            None => first,
            Some(bundle) => HttpClient::new(WithBundle {
                first,
                second: OnceLock::new(),
                bundle: bundle.clone(),
                options: options.clone(),
            }),
        })))
    }
}

#[derive(Debug)]
struct WithBundle {
    first: HttpClient,
    /// Set once it has reached a server that the first rejects.
    second: OnceLock<HttpClient>,
    bundle: PathBuf,
    options: ClientOptions,
}

#[async_trait]
impl HttpService for WithBundle {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(second) = self.second.get() {
            return second.execute(request).await;
        }
        match self.first.execute(request.clone()).await {
            Err(error) if is_failed_handshake(&error) => {}
            result => return result,
        }
        let unusable = |error| HttpError::new_boxed(HttpErrorKind::Unknown, error);
        let second = self.second_client().map_err(unusable)?;
        let response = second.execute(request).await?;
        self.second.get_or_init(|| second);
        Ok(response)
    }
}

fn is_failed_handshake(error: &HttpError) -> bool {
    error.kind() == HttpErrorKind::Connect && conclave_tls::explain(error).is_some()
}

impl WithBundle {
    fn second_client(&self) -> Result<HttpClient, Box<dyn Error + Send + Sync>> {
        let trust = Trust {
            authorities: Some(self.bundle.clone()),
            ..Trust::default()
        };
        let tls = Connector::new(None, Servers::Trusted(trust), Protocol::default())?;
        let setting = |key| self.options.get_config_value(&key);
        let duration = |key| humantime::parse_duration(&setting(key).unwrap_or_default());
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.config())
            .https_only(true)
            .user_agent("conclave")
            .connect_timeout(duration(Key::ConnectTimeout)?)
            .read_timeout(duration(Key::ReadTimeout)?)
            .timeout(duration(Key::Timeout)?);
        if let Some(url) = setting(Key::ProxyUrl) {
            let excluded = setting(Key::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
        }
        Ok(HttpClient::new(builder.build()?))
    }
}
