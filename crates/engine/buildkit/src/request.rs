//! `POST /build?version=2`: a build whose client does not speak gRPC.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine_types::{Error, Result, id};
use hyper::HeaderMap;
use registry::Credentials;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tonic::Status;

use crate::daemon::Daemon;
use crate::grpc;
use crate::images::Chunks;
use crate::messages::{CacheOptions, Exporter, SolveRequest, Text};
use crate::session::{self, Owner};
use crate::solve::{IMAGE_ID, solve};

const STATUS: &str = "/moby.buildkit.v1.Control/Status";

pub struct Request {
    /// Options of the Dockerfile frontend: `target`, `build-arg:NAME` …
    pub attributes: BTreeMap<String, String>,
    /// The type and attributes of each exporter.
    pub outputs: Vec<(String, BTreeMap<String, String>)>,
    /// The id of the client's session, or empty.
    pub session: String,
    /// Logins by registry, for a request without a session.
    pub logins: BTreeMap<String, Credentials>,
    /// A tar with the context. `None` if the session has it, or the attribute `context` is its URL.
    pub context: Option<Chunks>,
}

impl Request {
    /// Runs the build and sends Docker's messages about it. It ends early if nobody receives them.
    pub async fn run(
        mut self,
        daemon: Arc<Daemon>,
        messages: &mpsc::Sender<Result<Value>>,
    ) -> Result<()> {
        let reference = id::random()?;
        let path = format!("/{reference}");
        let mut headers = HeaderMap::new();
        let needs_session = self.session.is_empty();
        if needs_session {
            headers.insert(
                "x-docker-expose-session-uuid",
                reference.parse().map_err(Error::system)?,
            );
            self.session.clone_from(&reference);
        }
        if let Some(context) = self.context.take() {
            daemon.uploads.lock().await.insert(path.clone(), context);
            self.attributes
                .insert("context".into(), format!("http://buildkit-session{path}"));
        }
        let owner = Owner::Request(std::mem::take(&mut self.logins));
        let build = async {
            let solved = solve(
                &daemon,
                HeaderMap::new(),
                grpc::encode(self.message(&reference)),
            );
            // The progress of a failed build is sent to its end, too.
            tokio::join!(solved, send_progress(&daemon, &reference, messages)).0
        };
        let result = tokio::select! {
            result = build => result,
            Err(error) = session::run(daemon.clone(), &headers, owner), if needs_session => Err(error),
            () = messages.closed() => Err(Status::cancelled("the client has ended the build")),
        };
        daemon.uploads.lock().await.remove(&path);
        let response = result.map_err(|error| Error::system(error.message()))?;
        if let Some(id) = response.exported.get(IMAGE_ID) {
            let _ = messages
                .send(Ok(json!({"id": "moby.image.id", "aux": {"ID": id}})))
                .await;
        }
        Ok(())
    }

    fn message(self, reference: &str) -> SolveRequest {
        let attribute = |key: &str| self.attributes.get(key).map_or("", String::as_str);
        let exporter = |(kind, attributes)| Exporter { kind, attributes };
        let is_inline = matches!(attribute("build-arg:BUILDKIT_INLINE_CACHE"), "1" | "true");
        let inline = is_inline.then(|| exporter(("inline".to_owned(), BTreeMap::new())));
        let in_host = attribute("force-network-mode") == "host";
        SolveRequest {
            reference: reference.to_owned(),
            session: self.session,
            frontend: "dockerfile.v0".into(),
            cache: Some(CacheOptions {
                exports: inline.into_iter().collect(),
            }),
            entitlements: in_host.then(|| "network.host".into()).into_iter().collect(),
            exporters: self.outputs.into_iter().map(exporter).collect(),
            frontend_attributes: self.attributes,
            ..SolveRequest::default()
        }
    }
}

async fn send_progress(daemon: &Daemon, reference: &str, messages: &mpsc::Sender<Result<Value>>) {
    let request = grpc::only(grpc::encode(Text {
        text: reference.to_owned(),
    }));
    let Ok(mut updates) = daemon.client.call(STATUS, HeaderMap::new(), request).await else {
        return;
    };
    while let Ok(update) = grpc::next(&mut updates).await {
        let message = json!({"id": "moby.buildkit.trace", "aux": STANDARD.encode(update)});
        let _ = messages.send(Ok(message)).await;
    }
}
