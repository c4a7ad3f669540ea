//! Handshakes in memory, with TLS 1.2 and 1.3: which chains count, and why the others do not.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::aws_lc_rs::{default_provider, sign::any_supported_type};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, Connection, Error, ServerConfig, ServerConnection};
use trust::{Clients, Servers};

/// Makes NAME.key and NAME.crt for each line below. NAME.crt also has the issuers' certificates.
const MAKE: &str = r#"
set -e
ec='ec -pkeyopt ec_paramgen_curve:P-256'
ca=basicConstraints=critical,CA:TRUE
here=subjectAltName=IP:127.0.0.1

# Arguments: name, issuer, extensions. Without extensions, OpenSSL before 3.2 writes version 1.
cert() {
  name=$1 issuer=$2
  shift 2
  printf '%s\n' "$@" >extensions
  signer="-CA $issuer.crt -CAkey $issuer.key"
  [ "$issuer" != self ] || signer="-key $name.key"
  openssl req -newkey ${key:-$ec} -nodes -keyout $name.key -subj /CN=${cn:-$name} -out request
  openssl x509 -req -in request $signer ${1:+-extfile extensions} $flags -out $name.crt
  [ "$issuer" = self ] || cat $issuer.crt >>$name.crt
}

cert ca self $ca
cert plain ca $here
cert v1 ca
(key=rsa:2048; cert v1-root self)
cert by-v1-root v1-root $here
(flags='-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest'; cert pss v1-root $here)
(flags=-sha1; cert sha1 v1-root $here)
(key=ed25519; cert ed25519 ca $here)
(key='ec -pkeyopt ec_paramgen_curve:P-521'; cert middle ca $ca,pathlen:0)
(flags=-sha512; cert marked middle $ca $here)
cert v1-by-middle middle
cert too-deep marked $here
cert any-usage ca $here extendedKeyUsage=anyExtendedKeyUsage
cert policy ca $here certificatePolicies=critical,1.2.3
cert critical ca $here 1.2.3=critical,ASN1:NULL
cert for-servers ca $ca $here extendedKeyUsage=serverAuth
cert for-clients ca $here extendedKeyUsage=clientAuth
cert by-for-servers for-servers
(flags='-days -1'; cert expired ca $ca $here; cert v1-expired ca)
cert by-expired expired $here
cert by-plain plain $here
cert by-v1 v1 $here
cert no-signer ca $ca keyUsage=digitalSignature
cert by-no-signer no-signer $here
(cn=ca; cert impostor self $ca)
cert by-impostor impostor $here
(cn=ca; cert rollover ca $ca extendedKeyUsage=anyExtendedKeyUsage)
cert by-rollover rollover $here
cert elsewhere ca subjectAltName=IP:127.0.0.9
cert fenced ca $ca 'nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0,permitted;DNS:a.test,excluded;DNS:no.a.test,permitted;email:a.test'
cert inside fenced $here,DNS:x.A.test,email:me@a.test
cert other-ip fenced $here,IP:10.0.0.1
cert other-name fenced $here,DNS:xa.test
cert other-mail fenced $here,email:me@b.test
cert excluded fenced $here,DNS:x.no.a.test
cert wildcard fenced "$here,DNS:*.a.test"
"#;

/// The peer's certificate, the trusted one, and the reason of the refusal, if there is one.
type Case = (&'static str, &'static str, &'static str);

const BOTH_SIDES: &[Case] = &[
    ("plain", "ca", ""),
    ("plain", "plain", ""),
    ("by-v1-root", "v1-root", ""),
    ("pss", "v1-root", ""),
    ("ed25519", "ca", ""),
    ("marked", "ca", ""),
    ("marked", "middle", ""),
    ("any-usage", "ca", ""),
    ("inside", "ca", ""),
    ("by-rollover", "ca", ""),
    ("plain", "v1-root", "unknown CA"),
    ("by-impostor", "ca", "no valid signature"),
    ("sha1", "v1-root", "SHA-1"),
    ("too-deep", "ca", "path length"),
    ("critical", "ca", "critical extension"),
    ("expired", "ca", "expired on"),
    ("expired", "expired", "expired on"),
    ("by-expired", "ca", "expired on"),
    ("by-expired", "expired", "expired on"),
    ("by-plain", "ca", "not a CA"),
    ("by-plain", "plain", "not a CA"),
    ("by-v1", "ca", "not a CA"),
    ("by-no-signer", "ca", "keyCertSign"),
    ("other-ip", "ca", "name constraints"),
    ("other-ip", "fenced", "name constraints"),
    ("other-name", "ca", "name constraints"),
    ("other-mail", "ca", "name constraints"),
    ("excluded", "ca", "name constraints"),
    ("wildcard", "ca", "name constraints"),
];
const CLIENTS: &[Case] = &[
    ("v1", "ca", ""),
    ("policy", "ca", ""),
    ("v1-root", "v1-root", ""),
    ("v1-by-middle", "ca", ""),
    ("for-clients", "ca", ""),
    ("v1", "impostor", "no valid signature"),
    ("v1-expired", "ca", "expired on"),
    ("for-servers", "ca", "clientAuth"),
    ("by-for-servers", "ca", "clientAuth"),
];
const SERVERS: &[Case] = &[
    ("for-servers", "ca", ""),
    ("for-clients", "ca", "serverAuth"),
    ("elsewhere", "ca", "not valid for name"),
];

struct Files(tempfile::TempDir);

impl Files {
    fn make() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut sh = Command::new("sh");
        let made = sh.args(["-c", MAKE]).current_dir(&dir).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        Self(dir)
    }

    fn chain(&self, name: &str) -> Vec<CertificateDer<'static>> {
        let found = CertificateDer::pem_file_iter(self.0.path().join(format!("{name}.crt")));
        found.unwrap().map(Result::unwrap).collect()
    }

    fn root(&self, name: &str) -> Vec<CertificateDer<'static>> {
        self.chain(name)[..1].to_vec()
    }

    /// Does not check that the key is the certificate's.
    fn identity(&self, name: &str, key: &str) -> Arc<SingleCertAndKey> {
        let key = PrivateKeyDer::from_pem_file(self.0.path().join(format!("{key}.key")));
        let key = any_supported_type(&key.unwrap()).unwrap();
        Arc::new(CertifiedKey::new(self.chain(name), key).into())
    }

    /// Each side is its certificate, its key, and the root by which the other side checks it.
    fn check(&self, client: [&str; 3], server: [&str; 3], expected: &str) {
        for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
            let mut ours = trust::client(&Servers::Below(self.root(server[2])), None).unwrap();
            if !client[0].is_empty() {
                ours.client_auth_cert_resolver = self.identity(client[0], client[1]);
            }
            let theirs = ServerConfig::builder_with_provider(default_provider().into())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_client_cert_verifier(Arc::new(Clients::new(self.root(client[2])).unwrap()))
                .with_cert_resolver(self.identity(server[0], server[1]));
            let ours = ClientConnection::new(ours.into(), "127.0.0.1".try_into().unwrap());
            let theirs = ServerConnection::new(theirs.into());
            let why = match handshake(ours.unwrap().into(), theirs.unwrap().into()) {
                Ok(()) => String::new(),
                Err(error) => trust::why_refused(&error).unwrap_or(error.to_string()),
            };
            let is_right = why.contains(expected) && why.is_empty() == expected.is_empty();
            assert!(is_right, "{client:?} to {server:?}, {version:?}: {why:?}");
        }
    }
}

fn handshake(mut from: Connection, mut to: Connection) -> Result<(), Error> {
    for _ in 0..4 {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets()?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    assert!(!from.is_handshaking() && !to.is_handshaking());
    Ok(())
}

#[test]
fn peers_need_a_chain_that_go_accepts_and_its_key() {
    let files = Files::make();
    let sound = ["plain", "plain", "ca"];
    for (name, root, expected) in BOTH_SIDES.iter().chain(CLIENTS) {
        files.check([name, name, root], sound, expected);
    }
    for (name, root, expected) in BOTH_SIDES.iter().chain(SERVERS) {
        files.check(sound, [name, name, root], expected);
    }
    for key in ["impostor", "v1-root", "ed25519"] {
        files.check(["v1", key, "ca"], sound, "signature of its key");
        files.check(["plain", key, "plain"], sound, "signature of its key");
    }
    files.check(sound, ["marked", "impostor", "ca"], "BadSignature");
    files.check(["", "", "ca"], sound, "no certificates");

    let clients = Clients::new(files.root("ca")).unwrap();
    let refusal = |leaf: &[u8], others: &[CertificateDer<'_>], time| {
        let result = clients.verify_client_cert(&leaf.into(), others, time);
        trust::why_refused(&result.unwrap_err()).unwrap()
    };
    let v1 = files.chain("v1").remove(0);
    let early = UnixTime::since_unix_epoch(Duration::ZERO);
    assert!(refusal(&v1, &[], early).contains("not valid before"));
    let many = vec![files.chain("impostor").remove(0); 100];
    let why = refusal(&files.chain("by-impostor")[0], &many, UnixTime::now());
    assert!(why.contains("too many"), "{why}");
    // No byte can be changed or left out.
    for at in 0..v1.len() {
        let mut changed = v1.to_vec();
        changed[at] ^= 1;
        refusal(&changed, &[], UnixTime::now());
        refusal(&v1[..at], &[], UnixTime::now());
    }
}
