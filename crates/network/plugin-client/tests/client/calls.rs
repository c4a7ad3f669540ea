//! Calls to plugins that answer correctly, wrongly, late, or not at all.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cnm::model::Scope;
use cnm::plugin::Plugins as _;
use engine_types::ErrorKind;
use plugin_client::{Plugins, requester};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

/// Returns the answer to a request with this path, or `None` to never answer.
type Answers = fn(&str) -> Option<Vec<u8>>;

/// Starts a fake plugin. Returns the paths of the requests that it gets.
fn serve(dir: &Path, name: &str, answers: Answers) -> Arc<Mutex<Vec<String>>> {
    let listener = UnixListener::bind(dir.join(format!("{name}.sock"))).unwrap();
    let asked = Arc::<Mutex<Vec<String>>>::default();
    let seen = asked.clone();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let seen = seen.clone();
            tokio::spawn(async move {
                let mut request = vec![0; 65536];
                let n = stream.read(&mut request).await.unwrap();
                let text = String::from_utf8_lossy(&request[..n]).into_owned();
                let path = text.split(' ').nth(1).unwrap_or_default().to_string();
                seen.lock().unwrap().push(path.clone());
                match answers(&path) {
                    Some(answer) => drop(stream.write_all(&answer).await),
                    None => tokio::time::sleep(Duration::from_secs(60)).await,
                }
            });
        }
    });
    asked
}

fn reply(status: u16, body: &str) -> Option<Vec<u8>> {
    let head = format!(
        "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    Some([head.as_bytes(), body.as_bytes()].concat())
}

fn good(path: &str) -> Option<Vec<u8>> {
    reply(
        200,
        match path {
            "/Plugin.Activate" => r#"{"Implements":["NetworkDriver","IpamDriver"]}"#,
            "/NetworkDriver.GetCapabilities" => r#"{"Scope":"global","ConnectivityScope":""}"#,
            "/IpamDriver.GetCapabilities" => r#"{"RequiresMACAddress":true}"#,
            _ => "{}",
        },
    )
}

async fn refusal(plugins: &Plugins, name: &str) -> (ErrorKind, String) {
    let error = plugins.network(name).await.err().unwrap();
    (error.kind, error.message)
}

#[tokio::test]
async fn a_plugin_is_activated_once_and_asked_for_its_capabilities() {
    let dir = tempfile::tempdir().unwrap();
    let asked = serve(dir.path(), "good", good);
    let plugins = Plugins::new(vec![dir.path().into()]);
    let network = plugins.network("good").await.unwrap();
    assert_eq!(network.scope(), Scope::Global);
    let ipam = plugins.ipam("good").await.unwrap();
    assert!(ipam.requires_mac() && !ipam.requires_replay());
    assert_eq!(network.delete_network("n").await, Ok(()));
    assert_eq!(
        *asked.lock().unwrap(),
        [
            "/Plugin.Activate",
            "/NetworkDriver.GetCapabilities",
            "/IpamDriver.GetCapabilities",
            "/NetworkDriver.DeleteNetwork"
        ]
    );
    for missing in ["nobody", "../good", "good.sock"] {
        assert_eq!(
            refusal(&plugins, missing).await,
            (ErrorKind::NotFound, format!("plugin {missing:?} not found"))
        );
    }
}

#[tokio::test]
async fn errors_name_the_plugin_the_method_and_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let table: [(&str, Answers, &str); 8] = [
        (
            "volumes",
            |_| reply(200, r#"{"Implements":["VolumeDriver"]}"#),
            "plugin \"volumes\" does not implement the requested driver (NetworkDriver)",
        ),
        (
            "empty",
            |_| reply(200, ""),
            "plugin \"empty\" gave an invalid answer to Plugin.Activate: EOF while parsing a value at line 1 column 0",
        ),
        (
            "garbage",
            |_| Some(vec![0; 4096]),
            "plugin \"garbage\" gave an invalid answer to Plugin.Activate: invalid HTTP version parsed",
        ),
        (
            "gone",
            |_| Some(Vec::new()),
            "request Plugin.Activate to plugin \"gone\" failed: connection closed before message completed",
        ),
        (
            "refuses",
            |_| reply(500, r#"{"Err":"not today"}"#),
            "Plugin.Activate: not today",
        ),
        (
            "says",
            |_| reply(200, r#"{"Err":"not today"}"#),
            "remote: not today",
        ),
        (
            "huge",
            |_| {
                Some(
                    [
                        &b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n"[..],
                        &[&b"40000\r\n"[..], &[b'a'; 0x40000], b"\r\n"]
                            .concat()
                            .repeat(5),
                    ]
                    .concat(),
                )
            },
            "the answer of plugin \"huge\" to Plugin.Activate is longer than the limit of 1 MiB",
        ),
        (
            "scope",
            |path| match path {
                "/NetworkDriver.GetCapabilities" => reply(200, r#"{"Scope":"cosmic"}"#),
                other => good(other),
            },
            "plugin \"scope\" gave an invalid answer to NetworkDriver.GetCapabilities: invalid capability: expecting 'local' or 'global', got \"cosmic\"",
        ),
    ];
    let plugins = Plugins::with_timeout(vec![dir.path().into()], Duration::from_secs(5));
    for (name, answers, expected) in table {
        serve(dir.path(), name, answers);
        let (kind, text) = refusal(&plugins, name).await;
        let expected_kind = match name {
            "gone" | "huge" | "refuses" | "says" => ErrorKind::Unavailable,
            _ => ErrorKind::System,
        };
        assert_eq!((kind, text.as_str()), (expected_kind, expected));
    }
}

#[lab::test(full)]
#[tokio::test]
async fn a_hanging_plugin_times_out_and_does_not_delay_others() {
    let dir = tempfile::tempdir().unwrap();
    serve(dir.path(), "hangs", |_| None);
    serve(dir.path(), "good", good);
    let plugins = Plugins::with_timeout(vec![dir.path().into()], Duration::from_secs(1));
    let start = Instant::now();
    let (late, fine) = tokio::join!(refusal(&plugins, "hangs"), async {
        plugins.network("good").await.unwrap();
        start.elapsed()
    });
    assert_eq!(
        late.1,
        "plugin \"hangs\" did not answer Plugin.Activate within 1 seconds"
    );
    assert!(fine < Duration::from_millis(500), "{fine:?}");
    assert!(start.elapsed() < Duration::from_secs(2));
}

#[lab::test(full)]
#[tokio::test]
async fn connections_are_retried_until_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("late.sock");
    std::fs::write(
        dir.path().join("late.spec"),
        format!("unix://{}", socket.display()),
    )
    .unwrap();
    let plugins = Plugins::with_timeout(vec![dir.path().into()], Duration::from_secs(5));
    let start = Instant::now();
    let later = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        serve(dir.path(), "late", good);
    };
    let (found, ()) = tokio::join!(plugins.network("late"), later);
    found.unwrap();
    assert!(
        start.elapsed() >= Duration::from_secs(1),
        "tried again after a second"
    );
    // A socket file is left behind, but nobody listens.
    let (kind, text) = {
        drop(std::os::unix::net::UnixListener::bind(dir.path().join("dead.sock")).unwrap());
        let plugins = Plugins::with_timeout(vec![dir.path().into()], Duration::from_secs(1));
        refusal(&plugins, "dead").await
    };
    assert_eq!(kind, ErrorKind::Unavailable);
    assert!(text.ends_with("dead.sock: connection refused"), "{text}");
}

fn volumes(path: &str) -> Option<Vec<u8>> {
    match path {
        "/Plugin.Activate" => reply(200, r#"{"Implements":["VolumeDriver"]}"#),
        "/VolumeDriver.Create" => None,
        _ => reply(200, "{}"),
    }
}

#[lab::test(full)]
#[tokio::test]
async fn a_hanging_plugin_gets_only_its_share_of_calls() {
    let dir = tempfile::tempdir().unwrap();
    let asked = serve(dir.path(), "nas", volumes);
    let plugins = Plugins::new(vec![dir.path().into()]);
    let driver = plugins.volume_driver("nas").await.unwrap();
    let has_gone = CancellationToken::new();
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..100 {
        let driver = driver.clone();
        let create = async move { driver.create("cache", &Default::default()).await };
        requests.spawn(requester::serve(has_gone.clone(), create));
    }
    has_gone.cancel();
    for _ in 0..36 {
        let error = requests.join_next().await.unwrap().unwrap().unwrap_err();
        assert!(error.message.contains("the client has gone"), "{error}");
    }
    assert_eq!(driver.knows("other").await, Ok(false));
    // The calls that were sent wait for their answers.
    assert!(requests.try_join_next().is_none());
    let asked = asked.lock().unwrap();
    assert_eq!(
        asked.iter().filter(|path| path.ends_with("Create")).count(),
        64
    );
}

#[lab::test(full)]
#[tokio::test]
async fn a_list_of_volumes_is_complete_or_an_error() {
    let dir = tempfile::tempdir().unwrap();
    serve(dir.path(), "long", |path| {
        let all = vec![r#"{"Name":"build-0123456789abcdef"}"#; 100_000].join(",");
        match path {
            "/VolumeDriver.List" => reply(200, &format!(r#"{{"Volumes":[{all}]}}"#)),
            _ => volumes(path),
        }
    });
    serve(dir.path(), "endless", |path| match path {
        "/VolumeDriver.List" => reply(200, &" ".repeat(65 << 20)),
        _ => volumes(path),
    });
    serve(dir.path(), "cut", |path| match path {
        "/Plugin.Activate" => volumes(path),
        _ => Some(b"HTTP/1.1 200 X\r\nContent-Length: 99\r\n\r\n{}".to_vec()),
    });
    let plugins = Plugins::new(vec![dir.path().into()]);
    let driver = async |name| plugins.volume_driver(name).await.unwrap();
    assert_eq!(driver("long").await.list().await.unwrap().len(), 100_000);
    let error = driver("endless").await.list().await.unwrap_err();
    assert!(
        error.message.ends_with("longer than the limit of 64 MiB"),
        "{error}"
    );
    let cut = driver("cut").await;
    cut.list().await.unwrap_err();
    cut.get("rows").await.unwrap_err();
    cut.scope().await.unwrap_err();
}

#[tokio::test]
async fn a_plugin_that_refuses_its_activation_may_have_volumes() {
    let dir = tempfile::tempdir().unwrap();
    serve(dir.path(), "nas", |_| reply(200, r#"{"Err":"no server"}"#));
    serve(dir.path(), "web", |_| reply(404, "no such page"));
    let plugins = Plugins::new(vec![dir.path().into()]);
    assert_eq!(plugins.volume_candidates().unwrap(), ["nas", "web"]);
    plugins.candidates_driver("nas").await.unwrap_err();
    assert!(plugins.candidates_driver("web").await.unwrap().is_none());
}
