//! Tests against a mock of a hosted registry. Unlike Debian's, it has redirects, tokens, rate limits and failures.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use registry::digest;
use serde_json::{Value, json};

use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon};

/// A registry in memory on three ports. On 5000 it wants tokens for each repository, on 5001 a password, on 5002 nothing.
#[derive(Default)]
struct Hosted {
    /// Blobs and manifests by digest, manifests by `repository:tag`, uploads by repository.
    content: BTreeMap<String, Vec<u8>>,
    /// `port method path authorization`
    requests: Vec<String>,
    /// The status for the next request whose `port method path` has this text.
    faults: Vec<(&'static str, u16)>,
}

type Answer = (u16, String, Vec<u8>);

impl Hosted {
    fn answer(
        &mut self,
        port: u16,
        method: &str,
        url: &str,
        headers: &BTreeMap<String, String>,
        body: Vec<u8>,
    ) -> Answer {
        let authorization = headers.get("authorization").map_or("", String::as_str);
        let line = format!("{port} {method} {url}");
        self.requests.push(format!("{line} {authorization}"));
        let only = |status, header: &str| (status, header.to_owned(), Vec::new());
        if let Some(at) = self.faults.iter().position(|(text, _)| line.contains(text)) {
            return only(self.faults.remove(at).1, "Retry-After: 0");
        }
        let url = url.replace("%3A", ":");
        let (path, query) = url.split_once('?').unwrap_or((&url, ""));
        let parameter = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name));
        let path = path.trim_prefix("/mirror").replace("library/", "");
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        let mut needed = parts
            .get(1)
            .copied()
            .filter(|name| !name.is_empty())
            .into_iter()
            .chain(parameter("from="));
        let has_token = authorization.starts_with("Bearer")
            && needed.all(|name| authorization.contains(&format!(":{name}:")));
        match (port, method, &parts[..]) {
            (_, _, ["token"]) => (
                200,
                String::new(),
                json!({"token": query, "expires_in": null})
                    .to_string()
                    .into(),
            ),
            (5002, _, ["v2", ""]) => only(404, ""),
            (5002, _, ["v2", "moved", ..]) => only(
                307,
                &format!(
                    "Location: http://127.0.0.1:5000{}",
                    url.replace("moved", "app")
                ),
            ),
            (5000, ..) if !has_token => only(
                401,
                &format!(
                    "WWW-Authenticate: Bearer realm=\"http://127.0.0.1:5002/token\",scope=\"repository:{}:pull\"",
                    parts[1]
                ),
            ),
            (5001, ..) if authorization.is_empty() => {
                only(401, "WWW-Authenticate: Basic realm=\"lab\"")
            }
            (_, _, ["v2", ""]) => only(200, ""),
            (_, "POST" | "PUT", _) if !headers.contains_key("content-length") => only(411, ""),
            (_, "POST", _) if parameter("mount=").is_some() => only(201, ""),
            (_, "POST" | "PATCH", ["v2", name, ..]) => {
                self.content.insert(name.to_string(), body);
                only(
                    202,
                    &format!("Location: http://127.0.0.1:5002/v2/{name}/blobs/uploads/1"),
                )
            }
            (_, "PUT", ["v2", name, "manifests", tag]) => {
                self.content.insert(format!("{name}:{tag}"), body);
                only(201, "")
            }
            (_, "PUT", ["v2", name, ..]) => {
                let blob = [self.content.remove(*name).unwrap(), body].concat();
                assert_eq!(parameter("digest="), Some(digest(&blob).as_str()));
                self.content.insert(digest(&blob), blob);
                only(201, "")
            }
            (_, "HEAD", ["v2", "mounted", "blobs", _]) => only(404, ""),
            (_, _, ["v2", name, _, key]) => match self
                .content
                .get(*key)
                .or(self.content.get(&format!("{name}:{key}")))
            {
                Some(found) => (
                    200,
                    format!("Docker-Content-Digest: {}", digest(found)),
                    found.clone(),
                ),
                None => only(404, ""),
            },
            _ => only(404, ""),
        }
    }

    /// Stores a document under its digest and under `name`. Returns its descriptor.
    fn add(&mut self, name: &str, document: &Value, platform: Value) -> Value {
        let bytes = document.to_string().into_bytes();
        self.content
            .extend([digest(&bytes), name.to_owned()].map(|key| (key, bytes.clone())));
        json!({"digest": digest(&bytes), "size": bytes.len(), "platform": platform})
    }
}

/// Answers one request.
fn serve(hosted: &Mutex<Hosted>, mut connection: TcpStream) -> Option<()> {
    let mut reader = BufReader::new(connection.try_clone().ok()?);
    // The client tries TLS first.
    reader
        .fill_buf()
        .ok()?
        .first()
        .filter(|byte| byte.is_ascii_uppercase())?;
    let mut lines = reader
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let request = lines.next()?;
    let header = |line: String| {
        line.split_once(": ")
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
    };
    let headers: BTreeMap<_, _> = lines.filter_map(header).collect();
    let length = headers
        .get("content-length")
        .map_or(0, |length| length.parse().unwrap());
    let mut body = Vec::new();
    reader.by_ref().take(length).read_to_end(&mut body).ok()?;
    while headers.contains_key("transfer-encoding") {
        let length = u64::from_str_radix(&reader.by_ref().lines().next()?.ok()?, 16).ok()?;
        reader.by_ref().take(length).read_to_end(&mut body).ok()?;
        reader.read_exact(&mut [0; 2]).ok()?;
        if length == 0 {
            break;
        }
    }
    let words: Vec<&str> = request.split(' ').collect();
    let port = connection.local_addr().ok()?.port();
    let (status, header, body) = hosted
        .lock()
        .unwrap()
        .answer(port, words[0], words[1], &headers, body);
    let head = format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n{header}",
        body.len()
    );
    write!(connection, "{}\r\n\r\n", head.trim_end()).ok()?;
    connection
        .write_all(if words[0] == "HEAD" { &[] } else { &body })
        .ok()
}

fn start(flags: &[&str]) -> (TestLab, lab::Host, Arc<Mutex<Hosted>>) {
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    let hosted = Arc::<Mutex<Hosted>>::default();
    for port in 5000..=5002 {
        let listen = move || TcpListener::bind(("127.0.0.1", port)).unwrap();
        let (listener, hosted) = (
            netstate::run_in_netns(&host.netns(), listen).unwrap(),
            hosted.clone(),
        );
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten().take(1000) {
                serve(&hosted, connection);
            }
        });
    }
    start_daemon(&host, flags);
    host.ok(&format!(
        "tar -C {} -c daemon.json | docker import - 127.0.0.1:5000/app:1",
        host.dir().display()
    ));
    (lab, host, hosted)
}

#[lab::test(full)]
fn pushes_survive_failures_and_keep_the_password_at_the_registry() {
    if skip_on_docker("the mock has no media types") {
        return;
    }
    let (lab, host, hosted) = start(&[]);
    hosted.lock().unwrap().faults = vec![
        ("PATCH", 502),
        ("POST", 503),
        ("PUT /v2/app/manifests", 500),
    ];
    assert!(
        host.ok("docker push 127.0.0.1:5000/app:1")
            .contains(": Pushed")
    );
    assert_eq!(hosted.lock().unwrap().faults, []);
    let mounted = host.ok("docker tag 127.0.0.1:5000/app:1 127.0.0.1:5000/mounted && docker push 127.0.0.1:5000/mounted");
    assert!(mounted.contains("Mounted from app"), "{mounted}");

    host.ok("echo secret | docker login -u me --password-stdin 127.0.0.1:5001 && \
             tar -c /etc/hostname | docker import - 127.0.0.1:5001/own && docker push 127.0.0.1:5001/own");
    let requests = std::mem::take(&mut hosted.lock().unwrap().requests);
    assert!(
        requests
            .iter()
            .any(|request| request.starts_with("5002 PATCH /v2/own/"))
    );
    let is_leak = |request: &&String| request.starts_with("5002") && !request.ends_with(' ');
    assert_eq!(requests.iter().find(is_leak), None);
    lab.assert_clean();
}

#[lab::test(full)]
fn pulls_follow_redirects_indexes_and_mirrors_and_spare_the_rate_limit() {
    if skip_on_docker("the mock has no media types") {
        return;
    }
    let mirrors = [
        "--registry-mirror=http://127.0.0.1:5002/mirror",
        "--registry-mirror=http://127.0.0.1:5002",
    ];
    let (lab, host, hosted) = start(&mirrors);
    let id = host.ok("docker push -q 127.0.0.1:5000/app:1 >/dev/null && docker images -q --no-trunc && docker rmi 127.0.0.1:5000/app:1 >/dev/null");
    let pull = |name: &str| {
        let pulled = host.ok(&format!("docker pull -q {name} >/dev/null && docker images -q --no-trunc && docker rmi {name} >/dev/null"));
        assert_eq!(pulled, id, "{name}");
        assert_eq!(hosted.lock().unwrap().faults, [], "{name}");
    };
    {
        let mut hosted = hosted.lock().unwrap();
        let manifest = serde_json::from_slice(&hosted.content["app:1"]).unwrap();
        let image = hosted.add("", &manifest, Value::Null);
        let inner = hosted.add(
            "app:bare",
            &json!({"manifests": [image]}),
            json!(registry::Platform::host_at_best()),
        );
        let foreign = hosted.add(
            "",
            &json!({"manifests": []}),
            json!({"os": "unknown", "architecture": "unknown"}),
        );
        hosted.add(
            "app:nested",
            &json!({"manifests": [foreign, inner]}),
            Value::Null,
        );
        hosted.add("app:chart", &json!({"config": {"mediaType": "application/vnd.cncf.helm.config.v1+json", "size": 2, "digest": digest(b"{}")}}), Value::Null);
    }
    for name in [
        "5000/app:bare",
        "5000/app:nested",
        "5002/app:1",
        "5002/moved:1",
    ] {
        pull(&format!("127.0.0.1:{name}"));
    }
    let chart = host.sh("docker pull 127.0.0.1:5000/app:chart").stderr;
    assert!(chart.contains("is not an image"), "{chart}");
    hosted.lock().unwrap().faults = vec![("manifests", 429), ("token", 503), ("blobs", 503)];
    pull("127.0.0.1:5000/app:1");
    // The first mirror has the manifest, but not a blob.
    hosted.lock().unwrap().faults = vec![("/mirror/v2/library/app/blobs", 404)];
    pull("app:1");

    host.ok("docker pull 127.0.0.1:5000/app:nested");
    hosted.lock().unwrap().requests.clear();
    assert!(
        host.ok("docker pull 127.0.0.1:5000/app:nested")
            .contains("up to date")
    );
    let requests = std::mem::take(&mut hosted.lock().unwrap().requests);
    let methods = requests
        .iter()
        .filter(|request| request.contains("/v2/app/"));
    assert_eq!(
        methods.map(|request| &request[5..9]).collect::<Vec<_>>(),
        ["HEAD"]
    );
    lab.assert_clean();
}
