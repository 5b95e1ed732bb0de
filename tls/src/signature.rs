//! Verifies signatures with `webpki`, passing it raw keys because it parses only X.509 v3.

use rustls::{
    DigitallySignedStruct, Error,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer},
};
use webpki::RawPublicKeyEntity;
use x509_parser::{
    asn1_rs::Any,
    prelude::{FromDer as _, X509Certificate},
};

use crate::{certificate::parse, explain::reissue};

pub(crate) const SUPPORTED_KEYS: &str =
    "RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";

/// Checks that the issuer's key has signed the certificate.
pub(crate) fn check_certificate(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), Error> {
    let id = algorithm_id(certificate);
    let mut candidates = algorithms.all.to_vec();
    candidates.retain(|it| Some(it.signature_alg_id().as_ref()) == id);
    if candidates.is_empty() {
        let fault = "is signed with an unsupported algorithm, such as SHA-1";
        return Err(reissue(
            certificate,
            fault,
            "with SHA-256 (openssl -sha256)",
        ));
    }
    let message = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value;
    if signature.unused_bits == 0 && has_signed(issuer, &candidates, message, &signature.data) {
        return Ok(());
    }
    let fault = "is signed by another CA of the same name, or with an unsupported key";
    let fix = format!("with a trusted CA whose key is {SUPPORTED_KEYS}");
    Err(reissue(certificate, fault, &fix))
}

/// The encoded signature algorithm; `None` if the unsigned part of the certificate was altered,
/// which the parser tolerates.
fn algorithm_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    const SEQUENCE: u8 = 0x30;
    const BIT_STRING: u8 = 0x03;
    let take = |tag, der: &'a [u8]| {
        let (rest, element) = Any::from_der(der).ok()?;
        der.starts_with(&[tag]).then_some((element.data, rest))
    };
    let (whole, _) = take(SEQUENCE, certificate.as_raw())?;
    let (_signed, rest) = take(SEQUENCE, whole)?;
    let (algorithm, rest) = take(SEQUENCE, rest)?;
    let (_signature, rest) = take(BIT_STRING, rest)?;
    (rest.is_empty() && certificate.signature == certificate.signature_algorithm)
        .then_some(algorithm)
}

pub(crate) fn check_tls12(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(certificate)?;
    let is_valid = algorithms.mapping.iter().any(|(scheme, candidates)| {
        *scheme == signed.scheme
            && has_signed(&certificate, candidates, message, signed.signature())
    });
    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(unproven(&certificate))
    }
}

pub(crate) fn check_tls13(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(certificate)?;
    let key = certificate.public_key().raw.into();
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
        .map_err(|_| unproven(&certificate))
}

fn has_signed(
    signer: &X509Certificate<'_>,
    candidates: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        candidates
            .iter()
            .any(|it| key.verify_signature(*it, message, signature).is_ok())
    })
}

fn unproven(certificate: &X509Certificate<'_>) -> Error {
    let fault = "has a key that is unsupported or did not sign the handshake";
    reissue(
        certificate,
        fault,
        &format!("for a key that is {SUPPORTED_KEYS}"),
    )
}
