//! A host of a mesh that speaks protocol 1. It shares no code with the product, so that a change of
//! the product cannot change what it expects.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hmac, pbkdf2};
use lab::Host;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

const NAME: &str = "pontoon-mesh";
const PORT: u16 = 6783;

pub struct OldHost {
    host: Host,
    /// Both its id and its number.
    id: u16,
    secret: [u8; 32],
    packets: u64,
}

impl OldHost {
    pub fn new(host: &Host, id: u16, password: &str) -> Self {
        let (mut secret, rounds) = ([0; 32], 400_000.try_into().unwrap());
        let (salt, password) = (NAME.as_bytes(), password.as_bytes());
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            rounds,
            salt,
            password,
            &mut secret,
        );
        Self {
            host: host.clone(),
            id,
            secret,
            packets: 0,
        }
    }

    fn key(&self, purpose: &str) -> Vec<u8> {
        let secret = hmac::Key::new(hmac::HMAC_SHA512, &self.secret);
        hmac::sign(&secret, purpose.as_bytes()).as_ref().to_vec()
    }

    fn tls(&self) -> ClientConfig {
        let header = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
        let ca_key = [header, &self.key("certificate authority")[..32]].concat();
        let ca_key = KeyPair::from_pkcs8_der_and_sign_algo(&ca_key.into(), &PKCS_ED25519).unwrap();
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, NAME);
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut roots = RootCertStore::empty();
        roots.add(ca.self_signed(&ca_key).unwrap().into()).unwrap();
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::new([NAME.to_owned()]).unwrap();
        let own = own.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let config = ClientConfig::builder().with_root_certificates(roots);
        config
            .with_client_auth_cert(vec![own.into()], key.into())
            .unwrap()
    }

    /// Says hello to a host, and returns its first two messages.
    pub fn connect(&self, to: Ipv4Addr) -> io::Result<[Value; 2]> {
        let connect = || TcpStream::connect((to, PORT));
        let stream = netstate::run_in_netns(&self.host.netns(), connect).unwrap()?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let tls = ClientConnection::new(Arc::new(self.tls()), NAME.try_into().unwrap());
        let mut stream = StreamOwned::new(tls.unwrap(), stream);
        let hello = json!({"Hello": {
            "id": self.id, "started": self.id, "name": self.host.name, "your_address": format!("{to}:{PORT}"),
        }});
        let hello = hello.to_string();
        stream.write_all(&(hello.len() as u32).to_be_bytes())?;
        stream.write_all(hello.as_bytes())?;
        let mut receive = || -> io::Result<Value> {
            let mut len = [0; 4];
            stream.read_exact(&mut len)?;
            let mut message = vec![0; u32::from_be_bytes(len) as usize];
            stream.read_exact(&mut message)?;
            Ok(serde_json::from_slice(&message)?)
        };
        Ok([receive()?, receive()?])
    }

    /// The key and the nonce for an ESP packet with this header.
    fn cipher(&self, from: u16, to: u16, header: &[u8]) -> (LessSafeKey, Nonce) {
        let key = self.key(&format!("packets from {from:016x} to {to:016x}"));
        let nonce = Nonce::try_assume_unique_for_key(&[&key[32..36], &header[8..16]].concat());
        let key = UnboundKey::new(&AES_256_GCM, &key[..32]).unwrap();
        (LessSafeKey::new(key), nonce.unwrap())
    }

    /// Pings the tunnel of the host with this address and id. Returns whether it answers.
    pub fn ping(&mut self, (address, id): (Ipv4Addr, u16)) -> bool {
        self.packets += 1;
        let number = self.packets.to_be_bytes();
        let header = [
            &id.to_be_bytes(),
            &self.id.to_be_bytes(),
            &number[4..],
            &number,
        ]
        .concat();
        // The ping, padding, its length, and no next header.
        let mut text = vec![1, 1, 1, 59];
        let (key, nonce) = self.cipher(self.id, id, &header);
        key.seal_in_place_append_tag(nonce, Aad::from(&header[..8]), &mut text)
            .unwrap();
        let bind = || UdpSocket::bind("0.0.0.0:0").unwrap();
        let socket = netstate::run_in_netns(&self.host.netns(), bind).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        socket
            .send_to(&[header, text].concat(), (address, PORT))
            .unwrap();
        let mut buffer = [0; 200];
        // The tunnel also pings the new address, under each of its keys.
        for _ in 0..16 {
            let Ok(len) = socket.recv(&mut buffer) else {
                break;
            };
            let (header, text) = buffer[..len].split_at_mut(16);
            let (key, nonce) = self.cipher(id, self.id, header);
            if let Ok([2, answer @ ..]) = key.open_in_place(nonce, Aad::from(&header[..8]), text) {
                // Number of the ping, address, port, padding, its length, and no next header.
                assert_eq!((answer.len(), &answer[..8]), (31, &number[..]));
                return true;
            }
        }
        false
    }
}
