//! TLS and user credentials for clients.

use std::{fs, path::PathBuf};

use etcd_client::{Certificate, Client, ConnectOptions, Error, Identity, TlsOptions};

use crate::Arguments;

/// The values of `--certs` and `--user`.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// A directory created by `conclave certs`.
    certs: Option<PathBuf>,
    /// A name and a password.
    pub user: Option<(String, String)>,
}

impl Access {
    pub fn new(arguments: &Arguments) -> Self {
        let user = arguments.options.get("user");
        let user = user.map(|user| user.split_once(':').unwrap_or((user, "")));
        Self {
            certs: arguments.options.get("certs").map(PathBuf::from),
            user: user.map(|(name, password)| (name.to_owned(), password.to_owned())),
        }
    }

    /// The same TLS settings, for servers that have no users yet.
    pub fn without_user(&self) -> Self {
        Self {
            user: None,
            ..self.clone()
        }
    }

    pub fn options(&self) -> Result<ConnectOptions, Error> {
        let mut options = ConnectOptions::new();
        if let Some(certs) = &self.certs {
            let file = |name: &str| fs::read(certs.join(name));
            let tls = TlsOptions::new()
                .ca_certificate(Certificate::from_pem(file("ca.pem")?))
                .identity(Identity::from_pem(
                    file("client.pem")?,
                    file("client-key.pem")?,
                ));
            options = options.with_tls(tls);
        }
        if let Some((name, password)) = &self.user {
            options = options.with_user(name, password);
        }
        Ok(options)
    }

    pub async fn connect<E: AsRef<str>>(&self, endpoints: &[E]) -> Result<Client, Error> {
        Client::connect(endpoints, Some(self.options()?)).await
    }

    /// Creates the user with the root role, and enables authentication.
    pub async fn enable_users(&self, endpoints: &[String]) -> Result<(), Error> {
        let Some((name, password)) = &self.user else {
            return Ok(());
        };
        let mut client = self.without_user().connect(endpoints).await?;
        client
            .user_add(name.as_str(), password.as_str(), None)
            .await?;
        client.user_grant_role(name.as_str(), "root").await?;
        client.auth_enable().await?;
        Ok(())
    }
}
