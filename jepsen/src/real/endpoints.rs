//! Server addresses and client credentials.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_client::{Access, Client, ClientBuilder, Error, KeyRange, Resource};

/// The user of all clients. It has access to every key and primitive but is not an administrator,
/// so its requests to list sessions are rejected.
const USER: &str = "client";
const PASSWORD: &str = "a password";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Endpoints {
    /// Server addresses.
    #[arg(required = true)]
    addresses: Vec<String>,
    /// Certificate directory, if TLS and authentication are enabled.
    #[arg(long, value_name = "DIR")]
    certificates: Option<PathBuf>,
}

impl Endpoints {
    pub(crate) fn new(addresses: Vec<String>, certificates: Option<&Path>) -> Self {
        Self {
            addresses,
            certificates: certificates.map(Path::to_owned),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.addresses.len()
    }

    /// A client that uses all servers.
    pub(crate) fn client(&self) -> Result<Client, Error> {
        self.log_in(USER, Client::builder(&self.addresses))
    }

    /// A client that uses one server.
    pub(crate) fn client_of(&self, node: usize) -> Result<Client, Error> {
        self.log_in(USER, Client::builder([&self.addresses[node]]))
    }

    /// A client with the role root.
    pub(crate) fn operator(&self) -> Result<Client, Error> {
        self.log_in("root", Client::builder(&self.addresses))
    }

    /// The flags for a server that joins this cluster.
    pub(crate) fn join_flags(&self) -> Vec<OsString> {
        let mut flags = vec!["--join".into(), self.addresses.join(",").into()];
        if let Some(files) = &self.certificates {
            flags.push(format!("--user=root:{PASSWORD}").into());
            for (flag, file) in [
                ("--cacert", "ca.pem"),
                ("--cert", "client.pem"),
                ("--key", "client-key.pem"),
            ] {
                flags.extend([flag.into(), files.join(file).into()]);
            }
        }
        flags
    }

    fn log_in(&self, user: &str, builder: ClientBuilder) -> Result<Client, Error> {
        match self.certificates {
            Some(_) => self.secure(builder).user(user, PASSWORD).connect(),
            None => builder.connect(),
        }
    }

    fn secure(&self, builder: ClientBuilder) -> ClientBuilder {
        match &self.certificates {
            Some(files) => builder
                .ca_file(files.join("ca.pem"))
                .certificate(files.join("client.pem"), files.join("client-key.pem")),
            None => builder,
        }
    }

    /// Creates the users and enables authentication, if the cluster uses TLS.
    pub(crate) async fn add_users(&self) -> Result<(), Error> {
        if self.certificates.is_none() {
            return Ok(());
        }
        let client = self.secure(Client::builder(&self.addresses)).connect()?;
        let users = client.users();
        users.add("root", Some(PASSWORD)).await?;
        users.grant("root", "root").await?;
        users.add(USER, Some(PASSWORD)).await?;
        users.add_role(USER).await?;
        let everything = Resource::keys(KeyRange::all());
        users.permit(USER, Access::ReadWrite, &everything).await?;
        users.grant(USER, USER).await?;
        users.enable().await
    }

    /// The command-line arguments that pass `self` to a child process.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = self.addresses.iter().map(OsString::from).collect();
        if let Some(files) = &self.certificates {
            arguments.extend(["--certificates".into(), files.into()]);
        }
        arguments
    }
}

/// Generates certificates for local servers and their clients with `conclave certs`.
pub(crate) fn make_certificates(binary: &Path, directory: &Path) -> io::Result<PathBuf> {
    let files = directory.join("certificates");
    let made = Command::new(binary)
        .arg("certs")
        .arg(&files)
        .args(["--hosts", "127.0.0.1"])
        .output()?;
    if made.status.success() {
        Ok(files)
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&made.stderr)))
    }
}

/// The server flags for these certificates.
pub(crate) fn server_flags(files: &Path) -> impl Iterator<Item = OsString> {
    let flags = [
        ("cert-file", "server.pem"),
        ("key-file", "server-key.pem"),
        ("trusted-ca-file", "ca.pem"),
    ];
    let flag = |prefix| {
        flags.into_iter().flat_map(move |(flag, file)| {
            let name = format!("--{prefix}{flag}");
            [OsString::from(name), files.join(file).into()]
        })
    };
    flag("").chain(flag("peer-"))
}
