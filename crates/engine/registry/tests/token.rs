//! A registry that wants tokens, like Docker Hub.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use registry::{Credentials, Manifest, Proxies, Registries, Settings};

/// Each request's path, with its authorization.
type Log = Arc<Mutex<Vec<String>>>;

fn start() -> (String, Log) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let log = Log::default();
    let (own, requests) = (address.clone(), log.clone());
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            // An error means that the client has hung up.
            let _ = answer(connection, &own, &requests);
        }
    });
    (address, log)
}

fn answer(mut connection: TcpStream, address: &str, log: &Log) -> std::io::Result<()> {
    let mut first = [0];
    connection.peek(&mut first)?;
    if first != *b"G" {
        // The client tries TLS first.
        return Ok(());
    }
    let (mut path, mut authorization) = (String::new(), String::new());
    for line in BufReader::new(connection.try_clone()?).lines() {
        let line = line?;
        if let Some(request) = line.strip_prefix("GET ") {
            let url = request.split(' ').next().unwrap_or_default();
            // As a proxy, it gets the whole URL.
            path = url
                .trim_start_matches("http://registry.test:5000")
                .to_owned();
        } else if let Some(value) = line.strip_prefix("proxy-authorization: ") {
            log.lock().unwrap().push(format!("proxy {value}"));
        } else if let Some((_, value)) = line.split_once("uthorization: ") {
            authorization = value.to_owned();
        } else if line.is_empty() {
            break;
        }
    }
    let mut log = log.lock().unwrap();
    log.push(format!("{path} {authorization}"));
    let tokens = log.iter().filter(|line| line.starts_with("/token")).count();
    let challenge =
        format!("WWW-Authenticate: Bearer realm=\"http://{address}/token\",service=\"s\"");
    let insufficient = format!("{challenge},error=\"insufficient_scope\"");
    let (status, header, body) = match path.as_str() {
        path if path.starts_with("/token") => {
            ("200 OK", "", format!("{{\"token\":\"t{tokens}\"}}"))
        }
        "/v2/other/manifests/1" => ("401 No", insufficient.as_str(), String::new()),
        // The first token has expired early.
        "/v2/app/manifests/1" if authorization == "Bearer t2" => {
            ("200 OK", "", "{\"manifests\":[]}".to_owned())
        }
        _ => ("401 No", challenge.as_str(), String::new()),
    };
    let length = body.len();
    write!(
        connection,
        "HTTP/1.1 {status}\r\n{header}{}connection: close\r\ncontent-length: {length}\r\n\r\n{body}",
        if header.is_empty() { "" } else { "\r\n" }
    )
}

#[tokio::test]
async fn gets_and_renews_tokens() {
    let (address, log) = start();
    let registries = Registries::default();
    let me = Credentials {
        username: "me".into(),
        password: "x".into(),
        ..Credentials::default()
    };
    let name = format!("{address}/app");
    let (_, fetched) = registries.manifest(&name, "1", &me).await.unwrap();
    assert_eq!(fetched.manifest, Manifest::Index(Vec::new()));
    let token = "/token?service=s&scope=repository%3Aapp%3Apull&account=me Basic bWU6eA==";
    assert_eq!(
        *log.lock().unwrap(),
        [
            "/v2/ ",
            token,
            "/v2/app/manifests/1 Bearer t1",
            token,
            "/v2/app/manifests/1 Bearer t2"
        ]
    );

    let other = format!("{address}/other");
    let denied = registries
        .manifest(&other, "1", &Credentials::default())
        .await;
    let denied = denied.err().unwrap().for_image("other", "other:1");
    assert!(
        denied
            .message
            .starts_with("pull access denied for other, repository does not exist"),
        "{denied}"
    );
}

#[tokio::test]
async fn goes_through_a_proxy() {
    let (address, log) = start();
    let registries = Registries::new(Settings {
        insecure: vec!["registry.test:5000".into()],
        proxies: Proxies {
            http: format!("me:p%40ss@{address}"),
            ..Proxies::default()
        },
        ..Settings::default()
    });
    let none = Credentials::default();
    let found = registries.manifest("registry.test:5000/app", "1", &none);
    assert!(found.await.is_ok(), "{log:?}");
    assert_eq!(log.lock().unwrap()[0], "proxy Basic bWU6cEBzcw==");
}
