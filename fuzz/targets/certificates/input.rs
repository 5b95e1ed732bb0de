//! The certificates in an input: each is a byte of flags, followed by its DER.
//!
//! Signatures are this format's checksums, so they are repaired, with one of a few fixed keys. These
//! are Ed25519 keys, whose signatures have a fixed length and need no randomness.

use std::{array, sync::LazyLock};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use conclave_fuzz::{join, seeds};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject as _};
use tempfile::TempDir;
use x509_parser::prelude::X509Name;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    certificate::parse,
    der::{self, SEQUENCE},
    shapes::{self, CA},
};

/// These flags select the key that signs.
const SIGNER: u8 = 0x0f;
/// The certificate is in the CA file.
pub const TRUSTED: u8 = 0x10;
/// The peer does not send the certificate, unless it is the leaf.
pub const WITHHELD: u8 = 0x20;
/// The signature is not repaired.
const UNSIGNED: u8 = 0x40;

/// 1 January 2030, at which all chains are verified.
pub const NOW: u64 = 1_893_456_000;
pub const SIGNATURE_BYTES: usize = 64;
/// What precedes the 32 bytes of an Ed25519 key in PKCS #8.
const PKCS8: &[u8] = b"\x30\x2e\x02\x01\0\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// These words of a shape keep randomness out of the other fields, so each start has the same seeds.
const FIXED: &str = "key:ed25519 subjectKeyIdentifier=01 authorityKeyIdentifier=DER:3003800101";

pub static KEYS: LazyLock<[Ed25519KeyPair; SIGNER as usize + 1]> = LazyLock::new(|| {
    array::from_fn(|it| Ed25519KeyPair::from_seed_unchecked(&[it as u8; 32]).unwrap())
});

/// The flags and the signed certificate of a part.
pub fn read(part: &[u8]) -> Option<(u8, Vec<u8>)> {
    let (flags, mut certificate) = (*part.first()?, part[1..].to_vec());
    if flags & UNSIGNED == 0
        && let [signed, .., old] = &der::fields(&certificate)[..]
        && old.len() > SIGNATURE_BYTES
    {
        certificate.truncate(certificate.len() - SIGNATURE_BYTES);
        certificate.extend(KEYS[usize::from(flags & SIGNER)].sign(signed).as_ref());
    }
    (!certificate.is_empty()).then_some((flags, certificate))
}

pub fn to_pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}

/// The key of a subject in the seeds.
pub fn key_of(name: &X509Name<'_>) -> u8 {
    xxh3_64(name.as_raw()) as u8 & SIGNER
}

/// The chains that the tests present to etcd, and the files of the handshake tests.
pub fn seeds() -> Vec<Vec<u8>> {
    let input =
        |host: &str, file: &[u8], chain: &[Vec<u8>]| join([host.as_bytes(), file, &join(chain)]);
    let mut inputs = Vec::new();
    for shape in shapes::chains() {
        if !shape.contains("key:") && !shape.contains("sign:") {
            let chain = chain(&shape);
            inputs.extend(["", "a.etcd", "127.0.0.9"].map(|host| input(host, b"", &chain)));
        }
    }
    let revoked = chain(&format!("trusted {CA} /O=conclave/CN=revokes > serial:42"));
    let leaf = &revoked[0][1..];
    let key = [PKCS8, &[key_of(parse(leaf).unwrap().subject()); 32]].concat();
    let mut files = seeds::literals(&["tls/tests/handshakes.rs"]);
    files.retain(|it| it.starts_with(b"-----"));
    files.push((to_pem("CERTIFICATE", leaf) + &to_pem("PRIVATE KEY", &key)).into());
    for file in files {
        let list = CertificateRevocationListDer::from_pem_slice(&file);
        inputs.extend(list.map(|it| input("", &it, &revoked)));
        inputs.push(input("", &file, &revoked));
    }
    inputs
}

/// The parts for a shape, leaf first.
fn chain(shape: &str) -> Vec<Vec<u8>> {
    let directory = TempDir::new().unwrap();
    let words = Vec::from_iter(shape.split(" > ").map(|it| format!("{FIXED} {it}")));
    shapes::generate(directory.path(), "a", &words.join(" > "));
    let chain = CertificateDer::pem_file_iter(directory.path().join("a.pem")).unwrap();
    let parts = chain
        .zip(words.iter().rev())
        .map(|(der, words)| part(&der.unwrap(), words));
    parts.collect()
}

/// Gives a certificate a fixed key, fixed dates and a blank signature.
fn part(der: &[u8], words: &str) -> Vec<u8> {
    let certificate = parse(der).unwrap();
    let mut outer = der::fields(der);
    let mut fields = der::fields(&outer[0]);
    let key = fields
        .iter()
        .position(|it| it == certificate.public_key().raw)
        .unwrap();
    let public = KEYS[usize::from(key_of(certificate.subject()))].public_key();
    fields[key]
        .last_chunk_mut::<32>()
        .unwrap()
        .copy_from_slice(public.as_ref());
    let last_year = if words.contains("days:-1") { 29 } else { 31 };
    let dates = format!("\x17\r280101000000Z\x17\r{last_year}0101000000Z");
    fields[key - 2] = der::encode(SEQUENCE, dates.as_bytes());
    outer[0] = der::encode(SEQUENCE, &fields.concat());
    outer[2]
        .last_chunk_mut::<SIGNATURE_BYTES>()
        .unwrap()
        .fill(0);
    let place = if words.contains("trusted") {
        TRUSTED | WITHHELD
    } else {
        0
    };
    [
        vec![key_of(certificate.issuer()) | place],
        der::encode(SEQUENCE, &outer.concat()),
    ]
    .concat()
}
