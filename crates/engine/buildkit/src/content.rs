//! The engine's images as a content store of containerd's kind, from which BuildKit reads and to which it writes.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::sync::{Mutex, OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::grpc::{self, Messages, Request, Response};
use crate::images::Images;
use crate::messages::{
    COMMIT, Info, InfoResponse, ReadRequest, ReadResponse, Text, WriteRequest, WriteResponse,
};

/// The name of the store in `oci-layout://` sources.
pub(crate) const NAME: &str = "pontoon";
const CHUNK: u64 = 1 << 20;
/// Limit for a manifest or a configuration.
const DOCUMENT_LIMIT: usize = 16 << 20;

type Answers = mpsc::Sender<Result<Bytes, Status>>;

/// Whether calls with this store id are for the engine. Exporters always use `export`.
pub(crate) fn is_ours(id: &str) -> bool {
    id == "export" || id.strip_prefix("oci:") == Some(NAME)
}

pub(crate) struct Store {
    pub images: Box<dyn Images>,
    /// Indexes, manifests and new configurations, by digest.
    documents: Mutex<BTreeMap<String, Bytes>>,
    /// BuildKit reads a layer in parts, so its tar is written to a file first.
    layers: Mutex<BTreeMap<String, Arc<OnceCell<Arc<File>>>>>,
}

impl Store {
    pub fn new(images: Box<dyn Images>) -> Self {
        Self {
            images,
            documents: Mutex::default(),
            layers: Mutex::default(),
        }
    }

    /// Returns the digest.
    pub async fn add_document(&self, bytes: Bytes) -> String {
        let digest = registry::digest(&bytes);
        self.documents.lock().await.insert(digest.clone(), bytes);
        digest
    }

    pub async fn document(&self, digest: &str) -> Option<Bytes> {
        let found = self.documents.lock().await.get(digest).cloned();
        found.or_else(|| self.images.config(digest))
    }

    pub async fn answer(self: Arc<Self>, request: Request) -> Response {
        let method = request
            .uri()
            .path()
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned();
        let handler = |mut messages| async move {
            let first = grpc::next(&mut messages).await?;
            match method.as_str() {
                "Info" => {
                    let digest = grpc::decode::<Text>(first)?.text;
                    let size = self.size(&digest).await?;
                    let info = Some(Info { digest, size });
                    Ok(grpc::only(Ok(grpc::encode(InfoResponse { info }))))
                }
                "Read" => self.read(grpc::decode(first)?).await,
                "Write" => self.write(grpc::decode(first)?, messages).await,
                _ => Err(Status::unimplemented(method)),
            }
        };
        grpc::answer(request, handler).await
    }

    async fn size(&self, digest: &str) -> Result<u64, Status> {
        if !registry::is_digest(digest) {
            return Err(Status::invalid_argument(format!(
                "unsupported digest {digest:.100}"
            )));
        }
        let size = self.document(digest).await.map(|bytes| bytes.len() as u64);
        let size = size.or_else(|| self.images.layer_size(digest));
        size.ok_or_else(|| Status::not_found(format!("the engine does not have {digest}")))
    }

    async fn read(&self, request: ReadRequest) -> Result<Messages, Status> {
        let ReadRequest {
            digest,
            offset,
            size,
        } = request;
        let length = self.size(&digest).await?;
        let end = if size == 0 {
            length
        } else {
            offset.saturating_add(size).min(length)
        };
        let ranges = (offset..end)
            .step_by(CHUNK as usize)
            .map(move |at| at..end.min(at + CHUNK));
        let message = |offset, data| grpc::encode(ReadResponse { offset, data });
        if let Some(bytes) = self.document(&digest).await {
            let parts = ranges.map(move |r| {
                Ok(message(
                    r.start,
                    bytes.slice(r.start as usize..r.end as usize),
                ))
            });
            return Ok(stream::iter(parts).boxed());
        }
        let cell = self
            .layers
            .lock()
            .await
            .entry(digest.clone())
            .or_default()
            .clone();
        let open = || async { self.images.open_layer(&digest).await.map(Arc::new) };
        let file = cell
            .get_or_try_init(open)
            .await
            .map_err(grpc::status)?
            .clone();
        let parts = stream::iter(ranges).then(move |range| {
            let file = file.clone();
            tokio::task::spawn_blocking(move || {
                let mut data = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut data, range.start)?;
                Ok(message(range.start, data.into()))
            })
        });
        Ok(parts
            .map(|part| part.map_err(std::io::Error::other)?)
            .boxed())
    }

    async fn write(
        self: Arc<Self>,
        first: WriteRequest,
        rest: Streaming<Bytes>,
    ) -> Result<Messages, Status> {
        match self.size(&first.expected).await {
            Ok(_) => return Err(Status::already_exists(first.expected)),
            Err(error) if error.code() != tonic::Code::NotFound => return Err(error),
            Err(_) => {}
        }
        let (answers, answered) = mpsc::channel(1);
        boxed::spawn(async move {
            let last = self.store(first, rest, &answers).await;
            let _ = answers.send(last.map(grpc::encode)).await;
        });
        Ok(ReceiverStream::new(answered).boxed())
    }

    /// Stores a blob while it arrives. Returns the answer to its commit.
    async fn store(
        &self,
        first: WriteRequest,
        rest: Streaming<Bytes>,
        answers: &Answers,
    ) -> Result<WriteResponse, Status> {
        let (digest, is_layer) = (
            first.expected.clone(),
            first.reference.starts_with("layer-"),
        );
        let (data, mut chunks) = mpsc::channel(4);
        let stored = async {
            if is_layer {
                return self
                    .images
                    .add_layer(&digest, chunks)
                    .await
                    .map_err(grpc::status);
            }
            let mut bytes = Vec::new();
            while let Some(chunk) = chunks.recv().await {
                bytes.extend(chunk.map_err(grpc::status)?);
                if bytes.len() > DOCUMENT_LIMIT {
                    drop(chunks);
                    return Err(Status::invalid_argument(
                        "the image's configuration is too large",
                    ));
                }
            }
            if self.add_document(bytes.into()).await != digest {
                return Err(Status::data_loss(format!("{digest} has another digest")));
            }
            Ok(())
        };
        let (offset, stored) = tokio::join!(receive(first, rest, data, answers), stored);
        // A blob that is cut short has another digest, too.
        let offset = offset?;
        stored?;
        Ok(WriteResponse {
            action: COMMIT,
            offset,
            digest,
        })
    }
}

/// Passes a blob's data on and confirms each part, up to its commit. Returns its length.
async fn receive(
    mut request: WriteRequest,
    mut rest: Streaming<Bytes>,
    data: mpsc::Sender<engine_types::Result<Bytes>>,
    answers: &Answers,
) -> Result<u64, Status> {
    let mut answer = WriteResponse::default();
    loop {
        answer.offset += request.data.len() as u64;
        answer.action = request.action;
        // If nobody reads any more, the reader has the error.
        if data.send(Ok(request.data)).await.is_err() || request.action == COMMIT {
            return Ok(answer.offset);
        }
        let _ = answers.send(Ok(grpc::encode(answer.clone()))).await;
        request = grpc::decode(grpc::next(&mut rest).await?)?;
    }
}
