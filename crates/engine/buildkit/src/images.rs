//! The engine's side of a build.

use std::fs::File;

use async_trait::async_trait;
use bytes::Bytes;
use engine_types::Result;
use registry::Platform;
use tokio::sync::mpsc;

pub type Chunks = mpsc::Receiver<Result<Bytes>>;

#[async_trait]
pub trait Engine: Send + Sync {
    async fn images(&self) -> Box<dyn Images>;
}

/// Access to the engine's images. No layer is removed as long as this lives.
#[async_trait]
pub trait Images: Send + Sync {
    /// The images that run on `platform` and have a name.
    async fn list(&self, platform: Platform) -> Result<Vec<Image>>;

    /// The configuration file of an image.
    fn config(&self, id: &str) -> Option<Bytes>;

    /// The length of a layer's tar, if the engine has the layer.
    fn layer_size(&self, diff_id: &str) -> Option<u64>;

    /// A layer's tar in a file without a name.
    async fn open_layer(&self, diff_id: &str) -> Result<File>;

    async fn add_layer(&self, diff_id: &str, tar: Chunks) -> Result<()>;

    /// Stores an image whose layers are there, and tags it.
    async fn add_image(&self, config: Bytes, tags: &[&str]) -> Result<()>;
}

pub struct Image {
    /// Full names, each with a tag or a digest: `docker.io/library/busybox:1`.
    pub names: Vec<String>,
    /// An OCI manifest with uncompressed layers.
    pub manifest: String,
}
