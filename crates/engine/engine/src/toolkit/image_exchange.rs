//! Copies an image from one engine to another without a registry: first an [`Offer`], then each
//! missing layer as a tar that is compressed with zstd. The caller carries the bytes.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use engine_types::{Error, Result};
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::images::ImageStore;
use crate::archive::chunks::{ChunkReader, ChunkWriter, Chunks};
use crate::error::{Doing, blocking};
use crate::image_commands::pin::PinnedLayers;
use crate::model::image::{ImageFile, Owner};

/// A low level, because a layer is compressed again for each node.
const ZSTD_LEVEL: i32 = 1;

/// The description of an image that an engine can send.
#[derive(Serialize, Deserialize)]
pub struct Offer {
    /// The configuration file, whose digest is the image's id.
    config: String,
    /// The length of each layer's tar, by diff id.
    layers: BTreeMap<String, u64>,
}

impl Offer {
    /// Returns the length of all layers. A transfer fails if it brings more.
    pub fn size(&self) -> u64 {
        self.layers.values().copied().fold(0, u64::saturating_add)
    }

    /// Checks that this describes the image `id`, with all its layers and no others.
    fn check(&self, id: &str) -> Result<()> {
        if registry::digest(self.config.as_bytes()) != id {
            return Err(Error::invalid("the configuration has another digest"));
        }
        let file = ImageFile::parse_new(&self.config).map_err(Error::invalid)?;
        let mut diff_ids = file.rootfs.diff_ids;
        diff_ids.sort();
        diff_ids.dedup();
        if !self.layers.keys().eq(&diff_ids) || !diff_ids.iter().all(|id| registry::is_digest(id)) {
            return Err(Error::invalid(
                "the layers are not those of the configuration",
            ));
        }
        Ok(())
    }
}

/// The progress of a transfer, in uncompressed bytes of the missing layers.
#[derive(Default)]
pub struct Received {
    pub bytes: AtomicU64,
    pub total: AtomicU64,
}

impl ImageStore {
    pub fn offer(&self, id: &str) -> Result<Offer> {
        let image = self.images().find(id)?;
        let mut layers = BTreeMap::new();
        for diff_id in image.parsed()?.rootfs.diff_ids {
            let size = self.images().layers.meta(&diff_id)?.tar_size;
            layers.insert(diff_id, size);
        }
        let config = image.file.clone();
        Ok(Offer { config, layers })
    }

    /// Streams a layer, which must be one of the image `id`.
    pub fn send_layer(&self, id: &str, diff_id: &str) -> Result<Chunks> {
        let image = self.images().find(id)?;
        let diff_ids = image.parsed()?.rootfs.diff_ids;
        let Some(diff_id) = diff_ids.into_iter().find(|own| own == diff_id) else {
            return Err(Error::not_found(format!("image {id} has no such layer")));
        };
        let layers = self.images().layers.clone();
        let pinned = PinnedLayers::new(&self.engine, vec![image])?;
        let compress = move |out: &mut ChunkWriter| {
            let mut out = zstd::Encoder::new(out, ZSTD_LEVEL).doing("compress a layer")?;
            layers.write_tar(&diff_id, &mut out)?;
            out.finish().doing("compress a layer")?;
            Ok(())
        };
        let (send, chunks) = mpsc::channel(8);
        tokio::task::spawn_blocking(move || {
            let mut out = ChunkWriter::new(send);
            let result = compress(&mut out);
            drop(pinned);
            out.finish(result);
        });
        Ok(chunks)
    }

    /// Stores the image `id` without a name, and checks all its digests. `open` returns the stream
    /// of a missing layer. Complete layers stay after a failure.
    pub async fn receive(
        &self,
        id: &str,
        mut offer: Offer,
        open: &(dyn Fn(&str) -> BoxStream<'static, Result<Bytes>> + Sync),
        received: &Arc<Received>,
    ) -> Result<()> {
        offer.check(id)?;
        let _layers = self.keep_layers().await;
        let layers = &self.images().layers;
        offer.layers.retain(|diff_id, _| !layers.has(diff_id));
        let total = offer.size();
        received.total.store(total, Ordering::Relaxed);
        received.bytes.store(0, Ordering::Relaxed);
        let mut transfers = Vec::new();
        for (diff_id, size) in offer.layers {
            let stream = open(&diff_id);
            transfers.push(self.receive_layer(diff_id, size, stream, received.clone()));
        }
        try_join_all(transfers).await?;
        self.images().add_for(Owner::Swarm, offer.config).await?;
        self.engine.image_event("load", id, None);
        Ok(())
    }

    async fn receive_layer(
        &self,
        diff_id: String,
        size: u64,
        mut stream: BoxStream<'static, Result<Bytes>>,
        received: Arc<Received>,
    ) -> Result<()> {
        // Another image with the same layer may be on its way.
        let downloads = &self.engine.inner.downloads;
        let _only = downloads.lock_of(&diff_id).lock_owned().await;
        let layers = self.images().layers.clone();
        if layers.has(&diff_id) {
            received.bytes.fetch_add(size, Ordering::Relaxed);
            return Ok(());
        }
        let _slot = downloads
            .slots
            .acquire()
            .await
            .doing("wait for other layers")?;
        let (send, chunks) = mpsc::channel(64);
        let unpack = blocking(move || {
            // zstd makes no data much longer.
            let compressed = ChunkReader::new(chunks).take(size.saturating_mul(2).max(4096));
            let tar = zstd::Decoder::new(compressed).doing("decompress a layer")?;
            let tar = Counted(tar.take(size), received);
            layers.add_tar(BufReader::with_capacity(128 << 10, tar), Some(&diff_id))
        });
        let forward = async move {
            while let Some(chunk) = stream.next().await {
                if send.send(Ok(chunk?)).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        tokio::try_join!(forward, unpack)?;
        Ok(())
    }
}

struct Counted<R>(R, Arc<Received>);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.bytes.fetch_add(length as u64, Ordering::Relaxed);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_must_match_the_images_id() {
        let offer = |named: &str, listed: &str| Offer {
            config: format!(r#"{{"rootfs":{{"diff_ids":["{named}","{named}"]}}}}"#),
            layers: [(listed.to_owned(), 1024)].into(),
        };
        let passes = |offer: Offer| {
            offer
                .check(&registry::digest(offer.config.as_bytes()))
                .is_ok()
        };
        let layer = registry::digest(b"layer");
        let other = registry::digest(b"other");
        assert!(passes(offer(&layer, &layer)));
        assert!(!passes(offer(&layer, &other)));
        assert!(!passes(offer("../layer", "../layer")));
        assert!(offer(&layer, &layer).check(&other).is_err());
    }
}
