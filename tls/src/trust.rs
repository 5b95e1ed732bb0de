//! Verification of peer certificates.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as RustlsError,
    SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, aws_lc_rs::default_provider},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use crate::{
    Error, Names,
    certificate::{Usage, parse},
    chain::Search,
    explain::{reissue, rejected},
    pem,
    reloading::Reloading,
    revocation::Revoked,
    roots::Roots,
    signature,
};

/// How often a connection that is in use looks at the files. Each time costs a system call for each.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

/// Which peer certificates are accepted. The default trusts the system's CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// The CA file, in PEM; `None` for the system's CAs. A certificate that is itself in the file
    /// is also accepted, even if no CA has signed it.
    pub authorities: Option<PathBuf>,
    /// The CRLs of these CAs, in PEM or DER. Their validity periods and signatures are not checked,
    /// since anyone who can write the file can also empty it.
    pub revoked: Option<PathBuf>,
    /// If not empty, a certificate must be valid for one of these host names.
    pub hosts: Vec<String>,
    /// If not empty, a certificate must have one of these common names.
    pub common_names: Vec<String>,
}

impl Trust {
    /// Whether both have a CA file, and `other` has one of these CAs, or the CA that has signed one.
    pub fn shares_ca_with(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|trust| {
            let read = trust.authorities.as_deref().map(pem::certificates);
            read.and_then(Result::ok).unwrap_or_default()
        });
        let algorithms = default_provider().signature_verification_algorithms;
        let has_signed = |issuer: &[u8], subject: &[u8]| match (parse(issuer), parse(subject)) {
            (Ok(issuer), Ok(subject)) if subject.issuer() == issuer.subject() => {
                signature::check_certificate(&subject, &issuer, &algorithms).is_ok()
            }
            _ => false,
        };
        let mut pairs = own
            .iter()
            .flat_map(|ca| other.iter().map(move |it| (it, ca)));
        pairs.any(|(theirs, ca)| theirs == ca || has_signed(theirs, ca))
    }
}

/// A [`Trust`] with its files loaded. Each reloads separately, so a broken one blocks no other.
#[derive(Debug)]
pub(crate) struct LoadedTrust {
    trust: Arc<Trust>,
    roots: Reloading<Roots>,
    revoked: Option<Reloading<Revoked>>,
    /// Whether a server's certificate must name the dialed host.
    pub(crate) checks_host: bool,
}

impl LoadedTrust {
    pub(crate) fn new(trust: Trust) -> Result<Self, Error> {
        for host in &trust.hosts {
            ServerName::try_from(host.strip_prefix("*.").unwrap_or(host))
                .map_err(|_| Error::Settings(format!("`{host}` is not a valid host name")))?;
        }
        let ca_file = trust.authorities.clone();
        let files = Vec::from_iter(ca_file.clone());
        let watch_crl =
            |path: PathBuf| Reloading::new(vec![path.clone()], move || Revoked::load(&path));
        Ok(Self {
            roots: Reloading::new(files, move || Roots::load(ca_file.as_deref()))?,
            revoked: trust.revoked.clone().map(watch_crl).transpose()?,
            trust: Arc::new(trust),
            checks_host: true,
        })
    }

    /// A verifier for one handshake, using the current file contents.
    pub(crate) fn verifier(&self, algorithms: WebPkiSupportedAlgorithms) -> Arc<Verifier> {
        Arc::new(Verifier {
            trust: Arc::clone(&self.trust),
            roots: self.roots.get(),
            revoked: self
                .revoked
                .as_ref()
                .map(Reloading::get)
                .unwrap_or_default(),
            checks_host: self.checks_host,
            algorithms,
        })
    }
}

/// Verifies the certificate of an open connection again whenever the CAs or the CRLs have changed.
/// Otherwise a revoked one would go on receiving for as long as it stays connected.
#[derive(Debug)]
pub(crate) struct Recheck {
    trust: Arc<LoadedTrust>,
    /// What the certificate has last passed.
    passed: Arc<Verifier>,
    usage: Usage,
    due: Instant,
}

impl Recheck {
    /// Must be made before the handshake, so that it misses no change.
    pub(crate) fn new(
        trust: &Arc<LoadedTrust>,
        algorithms: WebPkiSupportedAlgorithms,
        usage: Usage,
    ) -> Self {
        Self {
            trust: Arc::clone(trust),
            passed: trust.verifier(algorithms),
            usage,
            due: Instant::now() + RECHECK_EVERY,
        }
    }

    /// Fails from the time when this chain, which begins with the leaf, is no longer accepted.
    pub(crate) fn run(&mut self, chain: &[CertificateDer<'_>]) -> Result<(), RustlsError> {
        let now = Instant::now();
        let Some((leaf, intermediates)) = chain.split_first().filter(|_| now >= self.due) else {
            return Ok(());
        };
        let current = self.trust.verifier(self.passed.algorithms);
        if !Arc::ptr_eq(&current.roots, &self.passed.roots)
            || self.trust.revoked.is_some() && !Arc::ptr_eq(&current.revoked, &self.passed.revoked)
        {
            current.verify(leaf, intermediates, self.usage, UnixTime::now())?;
        }
        (self.passed, self.due) = (current, now + RECHECK_EVERY);
        Ok(())
    }
}

/// Verifies peer certificates.
#[derive(Debug)]
pub(crate) struct Verifier {
    trust: Arc<Trust>,
    roots: Arc<Roots>,
    revoked: Arc<Revoked>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Returns the names of the leaf if it is accepted.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Names, RustlsError> {
        let leaf = parse(leaf)?;
        let intermediates: Result<Vec<_>, _> = intermediates.iter().map(|it| parse(it)).collect();
        let search = Search {
            roots: &self.roots,
            revoked: &self.revoked,
            intermediates: &intermediates?,
            algorithms: &self.algorithms,
            usage,
            now,
        };
        search.verify(&leaf)?;
        let names = Names::of(&leaf);
        self.check_allowed(&names)?;
        Ok(names)
    }

    fn check_allowed(&self, names: &Names) -> Result<(), RustlsError> {
        let Trust {
            hosts,
            common_names,
            ..
        } = &*self.trust;
        if !hosts.is_empty() && !hosts.iter().any(|host| names.covers(host)) {
            return Err(rejected(
                "the certificate is not valid for any of the allowed hosts",
            ));
        }
        let name = names.common_name.clone().unwrap_or_default();
        if !common_names.is_empty() && !common_names.contains(&name) {
            return Err(rejected(&format!(
                "the common name `{name}` is not allowed"
            )));
        }
        Ok(())
    }
}

/// The methods that both verifier traits of rustls have.
macro_rules! signature_methods {
    ($algorithms:tt) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, RustlsError> {
            signature::check_tls12(message, certificate, signed, &self.$algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, RustlsError> {
            signature::check_tls13(message, certificate, signed, &self.$algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.roots.subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, RustlsError> {
        self.verify(leaf, intermediates, Usage::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!(algorithms);
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        let names = self.verify(leaf, intermediates, Usage::Server, now)?;
        if !self.checks_host || names.covers(&host.to_str()) {
            return Ok(ServerCertVerified::assertion());
        }
        let expected = host.to_owned();
        let presented = names.hosts();
        if presented.is_empty() {
            let fix = format!("with {} in subjectAltName", host.to_str());
            return Err(reissue(&parse(leaf)?, "names no host", &fix));
        }
        Err(CertificateError::NotValidForNameContext {
            expected,
            presented,
        }
        .into())
    }

    signature_methods!(algorithms);
}

/// Accepts any certificate, checking only that the peer holds its key.
#[derive(Debug)]
pub(crate) struct AcceptAnyServer(pub(crate) WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(0);
}
