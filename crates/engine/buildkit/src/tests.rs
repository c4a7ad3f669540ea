//! Whole builds against a scripted BuildKit, for machines without the real one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use engine_types::Result;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use hyper::HeaderMap;
use registry::{Platform, digest};
use tokio::net::UnixStream;
use tokio::sync::{SetOnce, mpsc};
use tonic::{Code, Status};

use crate::grpc::{self, Client};
use crate::messages::*;
use crate::{Chunks, Daemon, Engine, Image, Images, Request, session, solve};

/// Layers by diff id, and configurations by their tags.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<BTreeMap<String, Bytes>>>);

#[async_trait]
impl Engine for Memory {
    async fn images(&self) -> Box<dyn Images> {
        Box::new(self.clone())
    }
}

#[async_trait]
impl Images for Memory {
    async fn list(&self, _: Platform) -> Result<Vec<Image>> {
        let (names, manifest) = (vec!["docker.io/library/base:1".into()], "{}".into());
        Ok(vec![Image { names, manifest }])
    }
    fn config(&self, _: &str) -> Option<Bytes> {
        None
    }
    fn layer_size(&self, diff_id: &str) -> Option<u64> {
        Some(self.0.lock().unwrap().get(diff_id)?.len() as u64)
    }
    async fn open_layer(&self, diff_id: &str) -> Result<File> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&self.0.lock().unwrap()[diff_id]).unwrap();
        Ok(file)
    }
    async fn add_layer(&self, diff_id: &str, mut tar: Chunks) -> Result<()> {
        let mut all = Vec::new();
        while let Some(chunk) = tar.recv().await {
            all.extend(chunk?);
        }
        self.0.lock().unwrap().insert(diff_id.into(), all.into());
        Ok(())
    }
    async fn add_image(&self, config: Bytes, tags: &[&str]) -> Result<()> {
        self.0.lock().unwrap().insert(tags.join(" "), config);
        Ok(())
    }
}

async fn call(
    session: &Client,
    path: &'static str,
    header: (&'static str, &str),
    messages: Vec<Bytes>,
) -> Result<Vec<Bytes>, Status> {
    let mut headers = HeaderMap::new();
    headers.insert(header.0, header.1.parse().unwrap());
    session
        .call(path, headers, stream::iter(messages).boxed())
        .await?
        .try_collect()
        .await
}

async fn read(session: &Client, digest: &str, offset: u64) -> Vec<u8> {
    let request = grpc::encode(ReadRequest {
        digest: digest.into(),
        offset,
        size: 0,
    });
    let store = ("buildkit-attachable-store-id", "oci:pontoon");
    let parts = call(
        session,
        "/containerd.services.content.v1.Content/Read",
        store,
        vec![request],
    )
    .await
    .unwrap();
    parts
        .into_iter()
        .flat_map(|part| grpc::decode::<ReadResponse>(part).unwrap().data)
        .collect()
}

async fn write(session: &Client, kind: &str, data: &[u8]) -> Result<(), Code> {
    let (reference, expected) = (format!("{kind}-{}", digest(data)), digest(data));
    let message = |action, data: &[u8]| {
        grpc::encode(WriteRequest {
            action,
            reference: reference.clone(),
            expected: expected.clone(),
            data: data.to_vec().into(),
        })
    };
    let (first, second) = data.split_at(3);
    let messages = vec![
        message(0, b""),
        message(1, first),
        message(1, second),
        message(COMMIT, b""),
    ];
    let store = ("buildkit-attachable-store-id", "export");
    let answers = call(
        session,
        "/containerd.services.content.v1.Content/Write",
        store,
        messages,
    )
    .await;
    let last: WriteResponse =
        grpc::decode(answers.map_err(|error| error.code())?.pop().unwrap()).unwrap();
    assert_eq!((last.offset, last.digest), (data.len() as u64, expected));
    Ok(())
}

/// Does what BuildKit does for `FROM base:1` and `COPY . /`.
async fn build(session: &Client, request: SolveRequest, base: &[u8]) -> SolveResponse {
    assert_eq!(request.exporters[0].kind, "docker");
    let rule = &request.policy.unwrap().rules[0];
    assert_eq!(
        rule.selector.as_ref().unwrap().text,
        "docker-image://docker.io/library/base:1"
    );
    let (_, index) = rule.update.as_ref().unwrap().kind.split_once('@').unwrap();
    let index: serde_json::Value = serde_json::from_slice(&read(session, index, 0).await).unwrap();
    assert_eq!(
        read(
            session,
            index["manifests"][0]["digest"].as_str().unwrap(),
            0
        )
        .await,
        b"{}"
    );
    assert!(read(session, &digest(base), 5).await == base[5..]);

    let path = request.frontend_attributes["context"]
        .strip_prefix("http://buildkit-session")
        .unwrap();
    let context = call(
        session,
        "/moby.upload.v1.Upload/Pull",
        ("urlpath", path),
        Vec::new(),
    )
    .await
    .unwrap();
    let context = grpc::decode::<Data>(context[0].clone()).unwrap().data;

    assert_eq!(
        write(session, "layer", base).await,
        Err(Code::AlreadyExists)
    );
    write(session, "layer", &context).await.unwrap();
    write(session, "config", b"a config").await.unwrap();
    SolveResponse {
        exported: [(solve::IMAGE_ID.into(), digest(b"a config"))].into(),
    }
}

#[tokio::test]
async fn a_build_reads_the_engines_images_and_adds_its_result() {
    let base = Bytes::from_iter((0..3_000_000_u32).map(|n| (n % 251) as u8));
    let engine = Memory::default();
    engine.0.lock().unwrap().insert(digest(&base), base.clone());
    let (ours, theirs) = UnixStream::pair().unwrap();
    let opened = Arc::new(SetOnce::new());
    let buildkit = move |request: grpc::Request| {
        let (opened, base, path) = (
            opened.clone(),
            base.clone(),
            request.uri().path().to_owned(),
        );
        let handler = |mut messages| async move {
            if path == session::SESSION {
                let (io, outgoing, pipe) = session::tunnel();
                tokio::spawn(session::receive(messages, pipe));
                let (client, connection) = Client::new(Box::new(io)).await.unwrap();
                tokio::spawn(connection);
                assert!(opened.set(client).is_ok());
                return Ok(outgoing.map(Ok).boxed());
            }
            if path != solve::SOLVE {
                return Ok(grpc::only(Ok("progress".into())));
            }
            let request = grpc::decode(grpc::next(&mut messages).await?)?;
            Ok(grpc::only(Ok(grpc::encode(
                build(opened.wait().await, request, &base).await,
            ))))
        };
        grpc::answer(request, handler).boxed()
    };
    tokio::spawn(grpc::serve(Box::new(theirs), buildkit));

    let (upload, context) = mpsc::channel(1);
    upload.send(Ok("a context".into())).await.unwrap();
    drop(upload);
    let request = Request {
        attributes: BTreeMap::new(),
        outputs: vec![("moby".into(), [("name".into(), "app,app:2".into())].into())],
        session: String::new(),
        logins: BTreeMap::new(),
        context: Some(context),
    };
    let (send, mut messages) = mpsc::channel(8);
    let daemon = Daemon::new(ours, Box::new(engine.clone())).await.unwrap();
    request.run(daemon, &send).await.unwrap();
    assert_eq!(
        messages.recv().await.unwrap().unwrap()["aux"],
        "cHJvZ3Jlc3M="
    );
    assert_eq!(
        messages.recv().await.unwrap().unwrap()["aux"]["ID"],
        digest(b"a config")
    );
    let stored = engine.0.lock().unwrap();
    assert_eq!(stored["app app:2"], "a config");
    assert_eq!(stored[&digest(b"a context")], "a context");
}
