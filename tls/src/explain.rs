//! Human-readable explanations of handshake failures.

use std::{error::Error, io};

use rustls::{
    AlertDescription, CertificateError, Error as RustlsError, OtherError, pki_types::UnixTime,
};
use x509_parser::{prelude::X509Certificate, time::ASN1Time};

use crate::names;

/// Rejects the peer's certificate with a reason that [`explain`] returns.
pub(crate) fn rejected(reason: &str) -> RustlsError {
    let reason: Box<dyn Error + Send + Sync> = reason.into();
    CertificateError::Other(OtherError(reason.into())).into()
}

/// Rejects a certificate, with advice on how to reissue it.
pub(crate) fn reissue(certificate: &X509Certificate<'_>, fault: &str, fix: &str) -> RustlsError {
    let name = match names::of_subject(certificate) {
        Some(names) => names.common_name,
        // A malformed subject names no user, but its readable part still identifies the certificate.
        None => {
            let readable = certificate.subject().iter_common_name();
            readable
                .filter_map(|it| names::text(it.attr_value()))
                .last()
        }
    };
    // The name is untrusted input, and ends up in logs and terminals.
    let name = name.unwrap_or_default().escape_debug().to_string();
    rejected(&format!(
        "the certificate `CN={name:.64}` {fault:.300}; reissue it {fix}"
    ))
}

/// Explains why TLS closed a connection; `None` if the error has another cause.
///
/// The reason may surface only on the first read after the handshake, since a client finishes its
/// part before the server has checked the client certificate.
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    if let Some(error) = error.downcast_ref::<RustlsError>() {
        return Some(escape_controls(&describe(error)));
    }
    // `io::Error::source` skips the wrapped error.
    let inner = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    match inner {
        Some(inner) => explain(inner),
        None => error.source().and_then(explain),
    }
}

/// A reason may quote any name of the peer, in which a line break would forge a line of the log.
fn escape_controls(text: &str) -> String {
    String::from_iter(text.chars().map(|it| {
        if it.is_control() {
            it.escape_debug().to_string()
        } else {
            it.to_string()
        }
    }))
}

fn describe(error: &RustlsError) -> String {
    use AlertDescription as Alert;
    let known = match error {
        RustlsError::AlertReceived(alert) => match alert {
            Alert::CertificateRequired => "the remote side requires a certificate",
            Alert::UnknownCA => "the remote side does not trust the CA of the local certificate",
            Alert::CertificateExpired => "the local certificate has expired or is not valid yet",
            Alert::NoApplicationProtocol => {
                "the remote side speaks another protocol; it may be a web server, or a proxy without HTTP/2"
            }
            Alert::CertificateRevoked => "the local certificate is revoked",
            Alert::BadCertificate | Alert::CertificateUnknown | Alert::AccessDenied => {
                "the remote side rejected the local certificate; see its log for the reason"
            }
            _ => return error.to_string(),
        },
        RustlsError::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the remote certificate is not signed by a trusted CA"
        }
        RustlsError::InvalidCertificate(CertificateError::Revoked) => {
            "the remote certificate is revoked"
        }
        RustlsError::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            return format!("the remote certificate expired on {}", date(*not_after));
        }
        RustlsError::InvalidCertificate(CertificateError::NotValidYetContext {
            not_before,
            ..
        }) => {
            let date = date(*not_before);
            return format!("the remote certificate is not valid before {date}");
        }
        RustlsError::InvalidCertificate(CertificateError::Other(reason)) => {
            return reason.0.to_string();
        }
        RustlsError::NoCertificatesPresented => "the remote side presented no certificate",
        RustlsError::InvalidMessage(_) => "the remote side does not speak TLS",
        _ => return error.to_string(),
    };
    known.to_owned()
}

fn date(time: UnixTime) -> String {
    let date = ASN1Time::from_timestamp(time.as_secs().cast_signed());
    date.map_or_else(|_| time.as_secs().to_string(), |date| date.to_string())
}
