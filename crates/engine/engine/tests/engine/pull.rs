//! Pulls from a registry that breaks off, lies, stalls and never ends.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::Engine;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::world::in_world;

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// An image with one layer. The name of its repository says what is wrong with it.
struct Registry {
    manifest: Vec<u8>,
    config: Vec<u8>,
    layer: Vec<u8>,
    layer_digest: String,
    /// First bytes that were asked for, by repository.
    offsets: Mutex<BTreeMap<String, Vec<usize>>>,
}

impl Registry {
    /// Listens on a port of its own, and returns its address.
    async fn start() -> (Arc<Self>, String) {
        let mut tar = tar::Builder::new(Vec::new());
        // Compression must not make this small: it has to arrive in many parts.
        let noise: Vec<u8> = (0..10_000u32)
            .flat_map(|n| Sha256::digest(n.to_le_bytes()))
            .collect();
        let mut header = tar::Header::new_gnu();
        header.set_size(noise.len() as u64);
        header.set_mode(0o644);
        tar.append_data(&mut header, "noise", noise.as_slice())
            .unwrap();
        let tar = tar.into_inner().unwrap();
        let mut layer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        layer.write_all(&tar).unwrap();
        let layer = layer.finish().unwrap();
        let config = serde_json::json!({
            "architecture": "amd64", "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [digest(&tar)]},
        });
        let config = config.to_string().into_bytes();
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "config": {"size": config.len(), "digest": digest(&config)},
            "layers": [{"size": layer.len(), "digest": digest(&layer)}],
        });
        let registry = Arc::new(Self {
            manifest: manifest.to_string().into_bytes(),
            config,
            layer_digest: digest(&layer),
            layer,
            offsets: Mutex::default(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = registry.clone();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                let server = server.clone();
                // An error means that the client has hung up.
                tokio::spawn(async move { server.serve(connection).await });
            }
        });
        (registry, address)
    }

    /// Answers one request, and closes the connection.
    async fn serve(&self, connection: TcpStream) -> std::io::Result<()> {
        let mut first = [0];
        connection.peek(&mut first).await?;
        if first != *b"G" {
            // The client tries TLS first.
            return Ok(());
        }
        let mut connection = BufReader::new(connection);
        let (mut path, mut offset) = (String::new(), 0);
        loop {
            let mut line = Vec::new();
            connection.read_until(b'\n', &mut line).await?;
            let line = String::from_utf8_lossy(&line).trim().to_lowercase();
            if let Some(request) = line.strip_prefix("get ") {
                path = request.split(' ').next().unwrap_or_default().to_owned();
            } else if let Some(range) = line.strip_prefix("range: bytes=") {
                offset = range.trim_end_matches('-').parse().unwrap();
            } else if line.is_empty() {
                break;
            }
        }
        let fault = path.split('/').nth(2).unwrap_or_default();
        let is_layer = path.ends_with(&self.layer_digest);
        let mut out = connection.into_inner();
        let body = if path == "/v2/" {
            Vec::new()
        } else if path.contains("/manifests/") {
            let text = String::from_utf8(self.manifest.clone()).unwrap();
            let size = self.layer.len().to_string();
            match fault {
                "huge" => text.replace(&size, &(1u64 << 60).to_string()).into_bytes(),
                "short" => text.replace(&size, "1000").into_bytes(),
                "forged" => {
                    let forged = format!(
                        r#"{}","mediaType":"application/vnd.oci.image.layer.v1.tar+gzip"#,
                        digest(b"forged")
                    );
                    text.replace(&self.layer_digest, &forged).into_bytes()
                }
                "long-manifest" => vec![b' '; 5 << 20],
                _ => text.into_bytes(),
            }
        } else if is_layer {
            let mut offsets = self.offsets.lock().unwrap();
            offsets.entry(fault.to_owned()).or_default().push(offset);
            self.layer.clone()
        } else {
            self.config.clone()
        };
        let head = |status: &str, length: usize| {
            format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n")
        };
        if fault == "silent" {
            return std::future::pending().await;
        }
        if fault == "late" {
            tokio::time::sleep(Duration::from_millis(1200)).await;
        }
        if !is_layer {
            out.write_all(head("200 OK", body.len()).as_bytes()).await?;
            return out.write_all(&body).await;
        }
        let rest = body.len() - offset;
        match fault {
            "error" => out.write_all(head("500 Oops", 0).as_bytes()).await,
            "liar" => {
                out.write_all(head("200 OK", body.len()).as_bytes()).await?;
                out.write_all(&vec![b'x'; body.len()]).await
            }
            "stall" => {
                out.write_all(head("200 OK", body.len()).as_bytes()).await?;
                out.write_all(&body[..9999]).await?;
                std::future::pending().await
            }
            // Each connection breaks after a part.
            "breaks" | "breaks-without-ranges" => {
                let (status, from) = match fault {
                    "breaks" => ("206 Partial Content", offset),
                    _ => ("200 OK", 0),
                };
                out.write_all(head(status, body.len() - from).as_bytes())
                    .await?;
                out.write_all(&body[from..offset + rest.min(200_000)]).await
            }
            _ => {
                out.write_all(head("200 OK", body.len()).as_bytes()).await?;
                out.write_all(&body).await
            }
        }
    }
}

async fn pull(engine: &Engine, name: &str) -> Result<(), String> {
    let mut lines = engine.image_pull(name, "", "").await.unwrap();
    while let Some(line) = lines.recv().await {
        line.map_err(|error| error.message)?;
    }
    Ok(())
}

#[lab::test(full)]
fn bad_registries_cause_clear_errors_and_leave_nothing() {
    in_world(async |world| {
        let up = std::process::Command::new("ip")
            .args(["link", "set", "lo", "up"])
            .status();
        assert!(up.unwrap().success());
        world.config.registries.idle_timeout = Duration::from_secs(1);
        world.config.transfers.download_attempts = 2;
        world.config.transfers.downloads = 1;
        world.restart_daemon(async || ()).await;
        let (registry, address) = Registry::start().await;
        let check = async |fault: &str, expected: &str| {
            let error = pull(&world.engine, &format!("{address}/{fault}:1")).await;
            let error = error.err().unwrap_or_default();
            assert!(error.contains(expected), "{fault}: {error}");
            assert_eq!(expected.is_empty(), error.is_empty(), "{fault}: {error}");
        };
        check(
            "liar",
            "filesystem layer verification failed for digest sha256:",
        )
        .await;
        let unverifiable = format!("{address}/liar@sha512:{}", "a".repeat(128));
        let error = pull(&world.engine, &unverifiable).await.unwrap_err();
        assert!(error.contains("only sha256 digests"), "{error}");
        check("huge", "no space left on device").await;
        check(
            "short",
            "is longer than the 1000 bytes that its manifest says",
        )
        .await;
        check("long-manifest", "is longer than 4194304 bytes").await;
        check("error", "received unexpected HTTP status: 500").await;
        let left = |folder: &str| {
            let dir = world.config.data_root.join(folder);
            std::fs::read_dir(dir).unwrap().flatten().count()
        };
        assert_eq!(left("layers"), 1, "the layer of busybox");
        // What arrived before the registry stalled is used afterwards.
        check("stall", "the registry sent nothing for 1 second").await;
        assert_eq!(left("downloads"), 1);
        check("breaks", "").await;
        assert_eq!(registry.offsets.lock().unwrap()["breaks"], [9999, 209_999]);
        assert_eq!((left("layers"), left("downloads")), (2, 0));
        let name = format!("{address}/breaks:1");
        world.engine.image_remove(&name, false, true).await.unwrap();
        assert_eq!(world.layers().await.len(), 1);
        check("breaks-without-ranges", "").await;
        let name = format!("{address}/breaks-without-ranges:1");
        world.engine.image_remove(&name, false, true).await.unwrap();

        // One pull stores a layer while another one, which names a wrong blob for it, waits for its turn.
        let forged = async {
            while !registry.offsets.lock().unwrap().contains_key("late") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            check("forged", "").await;
        };
        tokio::join!(check("late", ""), forged);
        let search = std::process::Command::new("grep")
            .args(["-r", &digest(b"forged")])
            .arg(world.config.data_root.join("layers"))
            .status();
        assert_eq!(
            search.unwrap().code(),
            Some(1),
            "a push would use that blob"
        );

        // A task does not wait long for a registry if its node has the image.
        let name = format!("{address}/silent:1");
        world.engine.image_tag("busybox", &name).await.unwrap();
        let pulled = world.engine.pull_for_task(&name, "");
        tokio::time::timeout(Duration::from_secs(15), pulled)
            .await
            .unwrap()
            .unwrap();
    });
}
