//! Client configuration beyond the server addresses.

use std::{path::PathBuf, sync::Arc, time::Duration};

use conclave_tls::{Connector, Pair, Protocol, Servers, Trust};
use tokio::runtime::Handle;

use crate::{
    client::Client,
    error::Error,
    session::SessionOptions,
    transport::{
        TIMEOUT_MAX, Transport,
        connections::{Security, Timeouts},
        login::Login,
        routes,
    },
};

/// A builder for a [`Client`]; see [`Client::builder`].
///
/// ```no_run
/// # fn example() -> Result<(), conclave_client::Error> {
/// use conclave_client::Client;
///
/// let client = Client::builder(["https://10.0.0.1:2379", "https://10.0.0.2:2379"])
///     .ca_file("ca.pem")
///     .certificate("client.pem", "client-key.pem")
///     .user("alice", "secret")
///     .connect()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect` is called"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    authorities: Option<PathBuf>,
    pair: Option<Pair>,
    trusts_any: bool,
    login: Option<Arc<Login>>,
    timeouts: Timeouts,
    session_options: SessionOptions,
    runtime: Option<Handle>,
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
            timeouts: Timeouts::default(),
            session_options: SessionOptions::default(),
            runtime: None,
        }
    }

    /// Trusts server certificates that are signed by a CA in this file, or are themselves in it.
    /// Defaults to the system's CAs.
    ///
    /// All files are reloaded when they change.
    pub fn ca_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.authorities = Some(file.into());
        self
    }

    /// An alias for [`ClientBuilder::ca_file`].
    pub fn authorities(self, file: impl Into<PathBuf>) -> Self {
        self.ca_file(file)
    }

    /// Presents this client certificate to servers that request one.
    pub fn certificate(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.pair = Some(Pair {
            cert: cert.into(),
            key: key.into(),
        });
        self
    }

    /// Disables server certificate verification. The connection is encrypted, but a man in the
    /// middle can read and modify traffic: for tests only.
    pub fn trust_any_server(mut self) -> Self {
        self.trusts_any = true;
        self
    }

    /// Authenticates all calls as this user. The first call logs in.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Login::new(name.into(), password.into()));
        self
    }

    /// Authenticates all calls with this token, such as a third-party JWT that the cluster accepts.
    /// Once it expires, calls fail; see [`ClientBuilder::token_file`].
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the token contains invalid characters.
    pub fn token(mut self, token: &str) -> Result<Self, Error> {
        let login = Login::with_token(token).ok_or_else(|| Error::InvalidArgument {
            reason: "INVALID_TOKEN".to_owned(),
            message: "the token contains invalid characters".to_owned(),
        })?;
        self.login = Some(login);
        Ok(self)
    }

    /// Like [`ClientBuilder::token`], with the token in this file. When a server rejects the token,
    /// the file is read again, so another program can replace it before it expires. If that program
    /// is late, calls fail, but workers, leader loops and slots that have been running wait for it.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the file cannot be read or contains invalid characters.
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Result<Self, Error> {
        let file = file.into();
        let login = Login::with_token_file(file.clone());
        self.login = Some(login.map_err(|error| Error::InvalidArgument {
            reason: "INVALID_TOKEN".to_owned(),
            message: format!("cannot read a token from {}: {error}", file.display()),
        })?);
        Ok(self)
    }

    /// Sets how long connecting to one server may take, including the DNS lookup and the TLS
    /// handshake. The default is 500 ms, and the maximum one day.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.connect = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Pings a server that has sent nothing for `interval` while calls wait, and closes the
    /// connection if it does not respond within `timeout`. Each defaults to 2 s, and is at most one
    /// day. Connections for the etcd API are pinged at most every 10 s, as etcd's clients do.
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.timeouts.ping_interval = interval.min(TIMEOUT_MAX);
        self.timeouts.ping = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Sets the options, such as the TTL, of the sessions that [`Client::lock`] and [`Client::queue`]
    /// use.
    pub fn session_options(mut self, options: SessionOptions) -> Self {
        self.session_options = options;
        self
    }

    /// Runs the client's connections and all its renewals on this runtime, which must have I/O and
    /// timers enabled. The client starts no thread then, and loses its sessions if the runtime is blocked
    /// for their TTL. Handlers and the work of leaders still run where their loop is awaited.
    ///
    /// By default, the client uses the runtime in which it is created, and a thread of this crate
    /// renews its sessions while that is blocked. Pass [`Handle::current`] if a program that hangs should
    /// lose its locks. Pass a runtime that lasts if the client is to outlive the current one, as in a
    /// `static` that several tests share:
    ///
    /// ```
    /// use std::sync::LazyLock;
    ///
    /// use conclave_client::Client;
    /// use tokio::runtime::Runtime;
    ///
    /// static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
    /// static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    ///     let builder = Client::builder(["127.0.0.1:2379"]).runtime(RUNTIME.handle().clone());
    ///     builder.connect().unwrap()
    /// });
    /// # LazyLock::force(&CLIENT);
    /// ```
    pub fn runtime(mut self, runtime: Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Creates the client, which connects on the first call. Endpoints without a scheme use TLS if
    /// any TLS option was set.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] if an endpoint is invalid, has `http://` beside a CA file, or none is
    /// given, and [`Error::Tls`] if a file cannot be used.
    ///
    /// # Panics
    /// If called outside a tokio runtime, unless [one was given](ClientBuilder::runtime).
    pub fn connect(self) -> Result<Client, Error> {
        let is_plain = |it: &&String| it.trim().to_ascii_lowercase().starts_with("http://");
        if self.authorities.is_some()
            && let Some(endpoint) = self.endpoints.iter().find(is_plain)
        {
            return Err(Error::InvalidEndpoint {
                endpoint: endpoint.clone(),
                problem: "a CA is set, but this would get plaintext; write https://",
            });
        }
        let prefers_tls = self.authorities.is_some() || self.pair.is_some() || self.trusts_any;
        let addresses = self.endpoints.iter();
        let addresses: Vec<String> = addresses
            .map(|endpoint| routes::normalize(endpoint, prefers_tls))
            .collect::<Result<_, _>>()?;
        let has_tls = addresses.iter().any(|it| it.starts_with(routes::TLS));
        let timeouts = self.timeouts;
        let session_options = self.session_options.clone();
        let runtime = self.runtime.clone();
        let security = Security {
            login: self.login.clone(),
            tls: has_tls.then(|| self.connector()).transpose()?,
        };
        let transport = Transport::new(addresses, security, timeouts, runtime)?;
        Ok(Client::with_transport(transport, session_options))
    }

    fn connector(self) -> Result<Arc<Connector>, Error> {
        let servers = if self.trusts_any {
            Servers::Any
        } else {
            Servers::Trusted(Trust {
                authorities: self.authorities,
                ..Trust::default()
            })
        };
        let connector = Connector::new(self.pair, servers, Protocol::default());
        connector.map(Arc::new).map_err(|error| Error::Tls {
            message: error.to_string(),
        })
    }
}
