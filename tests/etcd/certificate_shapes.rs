//! Generates certificates of many shapes with `openssl`.
//!
//! A certificate is described by words: `/CN=x` is its subject, `key:`, `mask:`, `days:`, `serial:`
//! and `sign:` are options, `v1` omits all extensions, `trusted` adds it to the CA file, and any
//! other word is an extension. A shape is a chain, from the root down, joined by ` > `.

use std::{fs, path::Path, process::Command};

pub const CA: &str = "basicConstraints=critical,CA:TRUE";

/// Each is tried as a leaf signed by a CA, and as an entry of the CA file.
const LEAVES: &[&str] = &[
    "",
    "v1",
    CA,
    "basicConstraints=CA:FALSE",
    "basicConstraints=CA:FALSE,pathlen:0",
    "days:-1",
    "serial:0",
    "serial:-5",
    "serial:0x0102030405060708090a0b0c0d0e0f1011121314151617",
    "/CN=alice",
    "/CN=ROOT",
    "/O=root",
    "/CN=root/CN=alice",
    "/DC=corp/CN=Users/CN=root",
    "/CN=root+CN=alice",
    "/CN=root+O=x",
    "/CN=svc_ü",
    "/CN=svc_ü mask:MASK:0x4",
    "/CN=svc_ü mask:MASK:0x800",
    "mask:MASK:0x2",
    "key:P-384",
    "key:P-521",
    "key:ed25519",
    "key:rsa:2048",
    "key:rsa:2048 v1",
    "key:rsa:1024",
    "sign:-sha1",
    "sign:-sha512",
    "extendedKeyUsage=clientAuth",
    "extendedKeyUsage=serverAuth",
    "extendedKeyUsage=anyExtendedKeyUsage",
    "extendedKeyUsage=1.2.3.4",
    "keyUsage=critical,keyEncipherment",
    "1.2.3.4=DER:0500",
    "1.2.3.4=critical,DER:0500",
    "nsCertType=server",
    "nsCertType=critical,client",
    "subjectKeyIdentifier=critical,hash",
    "certificatePolicies=critical,1.2.3.4",
    "crlDistributionPoints=URI:file:///crl",
    "subjectAltName=critical,RID:1.2.3",
    "subjectAltName=DNS:ü.etcd",
    "subjectAltName=DER:30058703010203",
];

/// Each is tried as a root, as an intermediate CA, and as the root above one.
const ISSUERS: &[&str] = &[
    "",
    "v1",
    "basicConstraints=CA:FALSE",
    "keyUsage=keyCertSign",
    "basicConstraints=CA:TRUE,pathlen:0",
    "basicConstraints=CA:TRUE,pathlen:1",
];

/// Tried like `ISSUERS`, each combined with [`CA`].
const CAS: &[&str] = &[
    "",
    "days:-1",
    "keyUsage=digitalSignature",
    "keyUsage=keyCertSign",
    "extendedKeyUsage=serverAuth",
    "extendedKeyUsage=clientAuth",
    "extendedKeyUsage=anyExtendedKeyUsage",
    "1.2.3.4=critical,DER:0500",
    "sign:-sha1",
    "key:P-521",
    "key:ed25519",
    "key:rsa:2048",
    "key:rsa:1024",
    "policyConstraints=requireExplicitPolicy:0",
    "inhibitAnyPolicy=critical,0",
    "policyMappings=2.5.29.32.0:1.2.3",
    "nameConstraints=critical,permitted;RID:1.2.3",
];

/// Name constraints, each with subject alternative names to try under it.
const CONSTRAINED: &[(&str, &str)] = &[
    (
        "DNS:a.etcd",
        "DNS:a.etcd DNS:b.A.etcd DNS:ba.etcd DNS:*.etcd DNS:a.etcd. IP:127.0.0.1 URI:urn:x",
    ),
    ("DNS:.etcd", "DNS:etcd DNS:*.etcd DNS:a.etcd,DNS:other"),
    (
        "IP:127.0.0.0/255.255.255.0",
        "IP:127.0.0.9 IP:127.0.1.9 IP:::1",
    ),
    ("email:etcd", "email:a@etcd email:a@other"),
    ("email:a@etcd", "email:a@ETCD email:A@etcd"),
    (
        "URI:etcd",
        "URI:spiffe://etcd:1/a URI:spiffe://etcd@other/etcd URI:x://127.0.0.1",
    ),
];

/// Returns shapes that exercise chain validation and username extraction.
pub fn chains() -> Vec<String> {
    let mut shapes = Vec::new();
    for leaf in LEAVES {
        shapes.push(format!("trusted {CA} > {leaf}"));
        // etcd does not start with a CA file that it cannot parse.
        let unparsable = ["Name=DER:", "serial:-", "critical,hash", "DNS:ü"];
        if !unparsable.iter().any(|it| leaf.contains(it)) {
            shapes.push(format!("trusted {leaf}"));
        }
    }
    let cas = CAS.iter().map(|words| format!("{CA} {words}"));
    for issuer in cas.chain(ISSUERS.iter().map(|it| (*it).to_owned())) {
        shapes.push(format!("trusted {issuer} > "));
        shapes.push(format!("trusted {CA} > {issuer} > "));
        shapes.push(format!("trusted {issuer} > {CA} > v1"));
    }
    for (base, names) in CONSTRAINED {
        for name in names.split(' ') {
            let ca = |kind| format!("{CA} nameConstraints=critical,{kind};{base}");
            let leaf = format!("subjectAltName={name}");
            shapes.push(format!("trusted {} > {CA} > {leaf}", ca("permitted")));
            shapes.push(format!("trusted {CA} > {} > {leaf}", ca("excluded")));
        }
    }
    shapes.extend([
        String::new(),
        format!("{CA} > "),
        format!("trusted {CA} > certificatePolicies=1.2.3,1.2.3"),
        format!("trusted {CA} > authorityInfoAccess=DER:0500"),
        format!("trusted {CA} > nameConstraints=critical,permitted;RID:1.2.3"),
        format!("{CA} > trusted"),
        format!("{CA} > trusted {CA} > "),
        format!("trusted {CA} days:-1 > trusted {CA} > "),
        format!("trusted {CA} > {CA} > {CA} > {CA} > "),
        format!("trusted {CA} /CN=twin days:-1 > "),
        format!("trusted {CA} /CN=twin > "),
        format!("{CA} /CN=twin > "),
        format!("trusted {CA} key:rsa:2048 > sign:-sigopt,rsa_padding_mode:pss,-sigopt,rsa_pss_saltlen:32"),
        format!("trusted {CA} nameConstraints=permitted;DNS:etcd,excluded;DNS:a.etcd > subjectAltName=DNS:a.etcd"),
    ]);
    // Each of these CAs is a possible issuer of all the others.
    let namesakes = (1..=12).map(|serial| format!("{CA} /CN=namesake serial:{serial} > "));
    shapes.push(namesakes.collect());
    shapes
}

/// Writes the chain to `NAME.pem` and the leaf's key to `NAME.key`. Returns entries for the CA file.
pub fn generate(directory: &Path, name: &str, shape: &str) -> String {
    let certificates: Vec<_> = shape.split(" > ").collect();
    let (mut chain, mut trusted, mut issuer) = (String::new(), String::new(), None);
    for (depth, words) in certificates.iter().enumerate() {
        let (file, subject) = if depth + 1 == certificates.len() {
            (name.to_owned(), "root".to_owned())
        } else {
            (format!("{name}-{depth}"), format!("ca-{name}-{depth}"))
        };
        issue(
            directory,
            &file,
            &format!("{words} /CN={subject}"),
            issuer.as_deref(),
        );
        let pem = fs::read_to_string(directory.join(format!("{file}.pem"))).unwrap();
        if words.contains("trusted") {
            trusted += &pem;
        }
        chain.insert_str(0, &pem);
        issuer = Some(file);
    }
    fs::write(directory.join(format!("{name}.pem")), chain).unwrap();
    trusted
}

fn issue(directory: &Path, file: &str, words: &str, issuer: Option<&str>) {
    let words: Vec<_> = words.split_whitespace().collect();
    let option = |name, default| {
        words
            .iter()
            .find_map(|it| it.strip_prefix(name))
            .unwrap_or(default)
    };
    let mut extensions = words.clone();
    extensions.retain(|it| it.contains('=') && !it.starts_with('/'));
    let (mask, extensions) = (option("mask:", "utf8only"), extensions.join("\n"));
    let config = format!(
        "[req]\ndistinguished_name=n\nstring_mask={mask}\n[n]\n[v3]\nnsComment=v3\n{extensions}\n"
    );
    fs::write(directory.join("config"), config).unwrap();
    let key = match option("key:", "P-256") {
        key if key.starts_with("rsa") || key == "ed25519" => key.to_owned(),
        curve => format!("ec -pkeyopt ec_paramgen_curve:{curve}"),
    };
    let subject = option("/", "");
    let request = format!("-newkey {key} -keyout {file}.key -subj /{subject}");
    openssl(
        directory,
        &format!("req -config config -utf8 -nodes -out csr {request}"),
    );
    let signer = match issuer {
        Some(issuer) => format!("-CA {issuer}.pem -CAkey {issuer}.key"),
        None => format!("-signkey {file}.key"),
    };
    let version = if words.contains(&"v1") {
        ""
    } else {
        "-extfile config -extensions v3"
    };
    let (days, serial) = (option("days:", "30"), option("serial:", "1"));
    let sign = option("sign:", "").replace(',', " ");
    let options = format!("{signer} {version} {sign} -days {days} -set_serial {serial}");
    openssl(
        directory,
        &format!("x509 -req -in csr -out {file}.pem {options}"),
    );
}

fn openssl(directory: &Path, line: &str) {
    let mut command = Command::new("openssl");
    command.current_dir(directory).args(line.split_whitespace());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}
