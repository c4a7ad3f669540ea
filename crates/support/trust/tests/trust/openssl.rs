//! Handshakes with certificates that `openssl` makes.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use trust::Servers;

const MAKE: &str = r#"
set -e
key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
here='-addext subjectAltName=IP:127.0.0.1'
marked() { n=$1; shift; openssl req -x509 $key -keyout $n.key -out $n.crt -subj /CN=$n -days 2 "$@"; }
signed() {
  n=$1; shift
  openssl req $key -keyout $n.key -subj /CN=$n | openssl x509 -req -CA ca.crt -CAkey ca.key -out $n.crt "$@"
}
echo subjectAltName=IP:127.0.0.1 >names
marked ca
marked self $here
marked elsewhere -addext subjectAltName=IP:127.0.0.9
marked for-clients $here -addext extendedKeyUsage=clientAuth
marked by-ca $here -CA ca.crt -CAkey ca.key
marked fenced -addext 'nameConstraints=permitted;IP:10.0.0.0/255.0.0.0'
marked by-fenced $here -CA fenced.crt -CAkey fenced.key
signed plain -extfile names
marked by-plain $here -CA plain.crt -CAkey plain.key
signed expired -extfile names -days -1
signed version-1
marked impostor -subj /CN=ca
marked by-impostor $here -CA impostor.crt -CAkey impostor.key
"#;

fn certificates() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut sh = Command::new("sh");
    let made = sh.args(["-c", MAKE]).current_dir(&dir).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    dir
}

/// Connects to `openssl s_server`. With TLS 1.2, the handshake shows whether it accepts the client.
fn handshake(dir: &Path, server: &str, client: rustls::ClientConfig) -> Result<(), String> {
    let line = format!("s_server -accept 127.0.0.1:0 -naccept 1 {server}");
    let mut server = Command::new("openssl")
        .args(line.split(' '))
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
    let address = lines.find_map(|line| Some(line.ok()?.strip_prefix("ACCEPT ")?.to_owned()));
    let mut stream = TcpStream::connect(address.unwrap()).unwrap();
    let name = "127.0.0.1".try_into().unwrap();
    let mut connection = rustls::ClientConnection::new(Arc::new(client), name).unwrap();
    let result = connection.complete_io(&mut stream);
    server.kill().unwrap();
    server.wait().unwrap();
    result.map(drop).map_err(|error| error.to_string())
}

#[test]
fn servers_are_trusted_as_go_trusts_them() {
    let dir = certificates();
    for (server, listed, expected) in [
        ("plain", "ca", true),
        ("plain", "plain", true),
        ("self", "self", true),
        ("by-ca", "ca", true),
        ("version-1", "", true),
        ("version-1", "ca", false),
        ("self", "ca", false),
        ("plain", "self", false),
        ("elsewhere", "elsewhere", false),
        ("for-clients", "for-clients", false),
        ("expired", "expired", false),
        ("by-fenced", "fenced", false),
        ("by-plain", "plain", false),
        ("by-impostor", "ca", false),
    ] {
        let servers = match listed {
            "" => Servers::Any,
            name => Servers::InFiles(vec![dir.path().join(format!("{name}.crt"))]),
        };
        let client = trust::client(&servers, None).unwrap();
        let flags = format!("-cert {server}.crt -key {server}.key");
        let result = handshake(dir.path(), &flags, client);
        assert_eq!(result.is_ok(), expected, "{server}, {listed}: {result:?}");
    }
}

#[test]
fn a_client_shows_a_certificate_of_version_1() {
    let dir = certificates();
    let path = |name: &str| -> PathBuf { dir.path().join(name) };
    let client =
        |key: &str| trust::client(&Servers::Any, Some((&path("version-1.crt"), &path(key))));
    let flags =
        "-cert plain.crt -key plain.key -tls1_2 -CAfile ca.crt -Verify 1 -verify_return_error";
    handshake(dir.path(), flags, client("version-1.key").unwrap()).unwrap();
    let nobody = trust::client(&Servers::Any, None).unwrap();
    handshake(dir.path(), flags, nobody).unwrap_err();
    let error = client("plain.key").unwrap_err();
    assert!(error.contains("plain.key: it is not the key of"), "{error}");
}

#[test]
fn a_client_shows_its_renewed_certificate() {
    let dir = certificates();
    let path = |name: &str| -> PathBuf { dir.path().join(name) };
    let install = |from: &str, to: &str| std::fs::copy(path(from), path(to)).unwrap();
    install("expired.crt", "own.crt");
    install("expired.key", "own.key");
    let client = trust::client(&Servers::Any, Some((&path("own.crt"), &path("own.key")))).unwrap();
    let flags =
        "-cert plain.crt -key plain.key -tls1_2 -CAfile ca.crt -Verify 1 -verify_return_error";
    handshake(dir.path(), flags, client.clone()).unwrap_err();
    install("plain.crt", "own.crt");
    install("plain.key", "own.key");
    handshake(dir.path(), flags, client.clone()).unwrap();
    install("expired.key", "own.key");
    handshake(dir.path(), flags, client).unwrap();
}
