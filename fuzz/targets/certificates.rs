//! Certificates, chains and their files. The parts of an input are a host, a file, and certificates
//! as [`input`] describes them, leaf first. Without a valid host, the leaf is a client's.
//!
//! An accepted leaf must be rejected once its signature is damaged, it is revoked, or a CA excludes
//! one of its hosts. The order of the CAs must not matter, and a reason must be safe to log. The
//! model is Go's `crypto/x509`, in `.ci/fuzz-compare`.

#![no_main]

#[path = "../../tls/src"]
#[allow(dead_code, reason = "no connection is made")]
mod tls {
    pub mod certificate;
    pub mod chain;
    pub mod constraints;
    pub mod elements;
    pub mod explain;
    pub mod names;
    pub mod pem;
    pub mod reloading;
    pub mod revocation;
    pub mod roots;
    pub mod signature;
    pub mod trust;
}
#[path = "certificates/der.rs"]
mod der;
#[path = "certificates/input.rs"]
mod input;
#[path = "../../tests/etcd/certificate_shapes.rs"]
mod shapes;
#[path = "../models/verdict.rs"]
mod verdict;

use std::{fs, net::IpAddr, path::PathBuf, sync::LazyLock, time::Duration};

use conclave_fuzz::{join, split, target};
use conclave_tls::{Error, Pair};
use libfuzzer_sys::{fuzz_mutator, fuzzer_mutate};
use rustls::{
    DigitallySignedStruct,
    client::danger::ServerCertVerifier as _,
    crypto::{WebPkiSupportedAlgorithms, aws_lc_rs::default_provider},
    internal::msgs::codec::Codec as _,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::ClientCertVerifier as _,
};
use serde_json::json;
use tempfile::TempDir;
use x509_parser::{
    asn1_rs::Header,
    prelude::{FromDer as _, X509Certificate},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    der::SEQUENCE,
    input::{KEYS, NOW, TRUSTED, WITHHELD, to_pem},
    tls::{
        certificate::{self, parse},
        chain, constraints, elements, explain,
        names::{self, Names},
        pem, reloading,
        revocation::{self, Revoked},
        roots, signature,
        trust::{LoadedTrust, Trust},
    },
};

target!(input::seeds, check);

fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    match mutate(&data[..size], seed.into()).filter(|it| it.len() <= max_size) {
        Some(changed) => {
            data[..changed.len()].copy_from_slice(&changed);
            changed.len()
        }
        None => fuzzer_mutate(data, size, max_size),
    }
});

/// Values for the fields that do not matter.
const ALGORITHM: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
const BITS: &[u8] = b"\x03\x02\0\0";
const DATE: &[u8] = b"\x17\r280101000000Z";

static DIRECTORY: LazyLock<TempDir> = LazyLock::new(|| TempDir::new().unwrap());
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| default_provider().signature_verification_algorithms);

/// Changes or repeats one part. `None` leaves the mutation to libFuzzer.
fn mutate(input: &[u8], mut state: u64) -> Option<Vec<u8>> {
    let mut below = |bound: usize| {
        state = xxh3_64(&state.to_le_bytes());
        state as usize % bound
    };
    let mut parts = Vec::from_iter(split(input).into_iter().map(<[u8]>::to_vec));
    let index = below(parts.len());
    let (flags, der) = parts[index].split_at_checked(usize::from(index >= 2))?;
    parts[index] = match below(16) {
        0 => return None,
        1 if index >= 2 => [&[flags[0] ^ (1 << below(8))], der].concat(),
        2 if index >= 2 => join([&parts[index]; 2]),
        3.. if der.is_empty() => return None,
        _ => [flags, &der::mutate(der, &mut below)].concat(),
    };
    Some(join(parts))
}

#[derive(Clone)]
struct Handshake {
    host: Option<ServerName<'static>>,
    leaf: Vec<u8>,
    intermediates: Vec<Vec<u8>>,
    roots: Vec<Vec<u8>>,
    revoked: Option<PathBuf>,
}

impl Handshake {
    fn verify(&self) -> Result<(), String> {
        let roots = String::from_iter(self.roots.iter().map(|it| to_pem("CERTIFICATE", it)));
        let trust = LoadedTrust::new(Trust {
            authorities: Some(write("roots", roots.as_bytes())),
            revoked: self.revoked.clone(),
            ..Trust::default()
        });
        let verifier = trust.map_err(|it| it.to_string())?.verifier(*ALGORITHMS);
        let leaf = CertificateDer::from_slice(&self.leaf);
        let sent = Vec::from_iter(
            self.intermediates
                .iter()
                .map(|it| CertificateDer::from_slice(it)),
        );
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let outcome = match &self.host {
            Some(host) => verifier
                .verify_server_cert(&leaf, &sent, host, &[], now)
                .map(drop),
            None => verifier.verify_client_cert(&leaf, &sent, now).map(drop),
        };
        outcome.map_err(|it| explain::explain(&it).unwrap())
    }

    fn verify_after(&self, change: impl FnOnce(&mut Self)) -> Result<(), String> {
        let mut changed = self.clone();
        change(&mut changed);
        changed.verify()
    }
}

fn write(name: &str, bytes: &[u8]) -> PathBuf {
    let path = DIRECTORY.path().join(name);
    fs::write(&path, bytes).unwrap();
    path
}

fn check(input: &[u8]) {
    let [host, file, parts @ ..] = &split(input)[..] else {
        return;
    };
    let all = Vec::from_iter(parts.iter().filter_map(|it| input::read(it)));
    let [(_, leaf), issuers @ ..] = &all[..] else {
        return;
    };
    let sent = issuers.iter().filter(|(flags, _)| flags & WITHHELD == 0);
    let trusted = all.iter().filter(|(flags, _)| flags & TRUSTED != 0);
    let mut handshake = Handshake {
        host: ServerName::try_from(String::from_utf8_lossy(host).into_owned()).ok(),
        leaf: leaf.clone(),
        intermediates: sent.map(|(_, der)| der.clone()).collect(),
        roots: trusted.map(|(_, der)| der.clone()).collect(),
        revoked: None,
    };
    if handshake.roots.is_empty() {
        // A server does not start without a CA.
        handshake.roots.push(ca_excluding("unrelated"));
    }
    let outcome = handshake.verify();
    verdict::print(|| {
        json!({
            "input": handshake.host.as_ref().map(ServerName::to_str),
            "error": outcome.as_ref().err(),
            "result": Names::from_der(leaf).and_then(|it| it.common_name),
            "leaf": leaf,
            "intermediates": handshake.intermediates,
            "roots": handshake.roots,
            "parsedRoots": Vec::from_iter(handshake.roots.iter().filter(|it| parse(it).is_ok())),
            "now": NOW,
        })
    });
    match &outcome {
        Ok(()) => check_accepted(&handshake),
        Err(reason) => assert!(!reason.contains(char::is_control), "{reason:?}"),
    }
    // With more CAs, the limit on signatures may end the search in one order only.
    if matches!(issuers.len(), 2 | 3) {
        let reversed = handshake.verify_after(|it| {
            it.intermediates.reverse();
            it.roots.reverse();
        });
        assert_eq!(
            reversed.is_ok(),
            outcome.is_ok(),
            "{reversed:?} {outcome:?}"
        );
    }
    if !file.is_empty() {
        check_file(write("file", file));
    }
}

fn check_accepted(handshake: &Handshake) {
    let leaf = parse(&handshake.leaf).unwrap();
    let mut forged = handshake.leaf.clone();
    *forged.last_mut().unwrap() ^= 1;
    // The signature of a trusted leaf may have been wrong in just this bit.
    if !handshake.roots.contains(&handshake.leaf) && !handshake.roots.contains(&forged) {
        handshake.verify_after(|it| it.leaf = forged).unwrap_err();
    }

    let list = write("file", &list_revoking(&leaf));
    let reason = handshake
        .verify_after(|it| it.revoked = Some(list))
        .unwrap_err();
    assert!(reason.contains("is revoked"), "{reason}");

    let dialed = handshake.host.iter().map(|it| it.to_str().into_owned());
    let ips = Names::of(&leaf).ips;
    for host in dialed.chain(ips.last().map(IpAddr::to_string)) {
        let ca = ca_excluding(&host);
        let reason = constraints::check(&[&leaf, &parse(&ca).unwrap()], &mut 0).expect_err(&host);
        assert!(explain::explain(&reason).unwrap().contains("forbid"));
    }

    // Both versions of TLS must agree on whether the peer has the leaf's key.
    let proof = KEYS[usize::from(input::key_of(leaf.subject()))].sign(b"hello");
    let scheme_and_length = b"\x08\x07\0\x40";
    let proof =
        DigitallySignedStruct::read_bytes(&[scheme_and_length, proof.as_ref()].concat()).unwrap();
    assert_eq!(
        signature::check_tls12(b"hello", &handshake.leaf, &proof, &ALGORITHMS).is_ok(),
        signature::check_tls13(b"hello", &handshake.leaf, &proof, &ALGORITHMS).is_ok()
    );
}

/// Reads a file as each kind. Its certificates must survive being saved by an editor on Windows.
fn check_file(path: PathBuf) {
    let pair = Pair {
        cert: path.clone(),
        key: path.clone(),
    };
    for error in [pem::pair(&pair).err(), Revoked::load(&path).err()]
        .iter()
        .flatten()
    {
        assert!(!error.to_string().contains(char::is_control), "{error:?}");
    }
    if let Ok(certificates) = pem::certificates(&path) {
        let text = String::from_iter(certificates.iter().map(|it| to_pem("CERTIFICATE", it)));
        let saved = format!("\u{feff}{}", text.replace('\n', " \r\n"));
        assert_eq!(
            pem::certificates(&write("file", saved.as_bytes())).unwrap(),
            certificates
        );
    }
}

fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    der::encode(SEQUENCE, &fields.concat())
}

/// An unsigned CRL with one entry.
fn list_revoking(leaf: &X509Certificate<'_>) -> Vec<u8> {
    // The parser's raw name ends before a malformed part, so the length in its header may be wrong.
    let issuer = sequence(&[Header::from_der(leaf.issuer().as_raw()).unwrap().0]);
    let entry = sequence(&[&der::encode(0x02, leaf.raw_serial()), DATE]);
    let signed = sequence(&[ALGORITHM, &issuer, DATE, DATE, &sequence(&[&entry])]);
    sequence(&[&signed, ALGORITHM, BITS])
}

/// An unsigned certificate whose name constraints exclude one host.
fn ca_excluding(host: &str) -> Vec<u8> {
    let base = match host.parse().map(|it: IpAddr| it.to_canonical()) {
        Ok(IpAddr::V4(ip)) => der::encode(0x87, &[ip.octets(), [0xff; 4]].concat()),
        Ok(IpAddr::V6(ip)) => der::encode(0x87, &[ip.octets(), [0xff; 16]].concat()),
        Err(_) => der::encode(0x82, host.as_bytes()),
    };
    let (version_and_serial, oid) = (b"\xa0\x03\x02\x01\x02\x02\x01\x01", b"\x06\x03\x55\x1d\x1e");
    let excluded = der::nest(&[0x04, SEQUENCE, 0xa1, SEQUENCE], &base);
    let extensions = der::nest(&[0xa3, SEQUENCE], &sequence(&[oid, &excluded]));
    let (name, dates) = (sequence(&[]), sequence(&[DATE, DATE]));
    let key = sequence(&[ALGORITHM, BITS]);
    let signed = sequence(&[
        version_and_serial,
        ALGORITHM,
        &name,
        &dates,
        &name,
        &key,
        &extensions,
    ]);
    sequence(&[&signed, ALGORITHM, BITS])
}
