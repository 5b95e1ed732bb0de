//! The settings of a client beyond the addresses of the servers.

use std::{path::PathBuf, sync::Arc};

use conclave_tls::{Connector, Pair, Protocol, Servers, Trust};

use crate::{
    client::Client,
    error::Error,
    transport::{Transport, connections::Security, login::Login, routes},
};

/// Prepares a [`Client`]; see [`Client::builder`].
///
/// ```no_run
/// # fn example() -> Result<(), conclave_client::Error> {
/// use conclave_client::Client;
///
/// let client = Client::builder(["https://10.0.0.1:2379", "https://10.0.0.2:2379"])
///     .authorities("ca.pem")
///     .certificate("client.pem", "client-key.pem")
///     .user("alice", "secret")
///     .connect()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "it connects only with `connect`"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    authorities: Option<PathBuf>,
    pair: Option<Pair>,
    trusts_any: bool,
    login: Option<Arc<Login>>,
}

impl ClientBuilder {
    pub(crate) fn new<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>) -> Self {
        let endpoints = endpoints.into_iter();
        Self {
            endpoints: endpoints.map(|it| it.as_ref().to_owned()).collect(),
            authorities: None,
            pair: None,
            trusts_any: false,
            login: None,
        }
    }

    /// Accepts servers whose certificate one of the authorities in this file has signed, or that are
    /// themselves in it. By default, the authorities of the system count.
    ///
    /// All files are read again when they change.
    pub fn authorities(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorities = Some(file.into());
        self
    }

    /// Presents this certificate to servers that ask for one.
    pub fn certificate(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.pair = Some(Pair {
            cert: cert.into(),
            key: key.into(),
        });
        self
    }

    /// Accepts every server. The connection is encrypted, but whoever answers can read and change
    /// what is sent: only for tests.
    pub fn trust_any_server(mut self) -> Self {
        self.trusts_any = true;
        self
    }

    /// Makes all calls in the name of this user. The first one logs in.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Login::new(name.into(), password.into()));
        self
    }

    /// Makes all calls with this token, such as a JWT of another service that the cluster accepts.
    /// It cannot be renewed: once it ends, calls fail.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if it has characters that no token has.
    pub fn token(mut self, token: &str) -> Result<Self, Error> {
        let login = Login::with_token(token).ok_or_else(|| Error::InvalidArgument {
            reason: "INVALID_TOKEN".to_owned(),
            message: "the token has characters that no token has".to_owned(),
        })?;
        self.login = Some(login);
        Ok(self)
    }

    /// Creates the client, which connects at the first call. Addresses without a scheme have TLS if
    /// anything about it was set here.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] for an invalid address, or if there is no address, and
    /// [`Error::Tls`] for a file that cannot be used.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect(self) -> Result<Client, Error> {
        let prefers_tls = self.authorities.is_some() || self.pair.is_some() || self.trusts_any;
        let addresses = self.endpoints.iter();
        let addresses: Vec<String> = addresses
            .map(|endpoint| routes::normalize(endpoint, prefers_tls))
            .collect::<Result<_, _>>()?;
        let has_tls = addresses.iter().any(|it| it.starts_with(routes::TLS));
        let security = Security {
            login: self.login.clone(),
            tls: has_tls.then(|| self.connector()).transpose()?,
        };
        Ok(Client::over(Transport::new(addresses, security)?))
    }

    fn connector(self) -> Result<Arc<Connector>, Error> {
        let servers = match self.trusts_any {
            true => Servers::Any,
            false => Servers::Trusted(Trust {
                authorities: self.authorities,
                ..Trust::default()
            }),
        };
        let connector = Connector::new(self.pair, servers, Protocol::default());
        connector.map(Arc::new).map_err(|error| Error::Tls {
            message: error.to_string(),
        })
    }
}
