//! Gives the engine's images to buildah, and takes the new one from it.

use std::fs::File;

use engine::toolkit::{Doing, blocking};
use engine_types::container::HealthConfig;
use engine_types::{Empty, PortSet, Result};
use image_name::{Reference, canonical};
use serde_json::{Value, json};

use super::Build;
use super::output::stream;

/// The file in the build's folder through which an image goes to buildah.
const ARCHIVE: &str = "image.tar";

impl Build {
    /// The id of an image that the Dockerfile names. It is pulled if it is not here.
    pub(super) async fn image_id(&self, name: &str) -> Result<String> {
        if let Ok(id) = self.images.find(name)
            && !self.options.pull
        {
            return Ok(id);
        }
        let reference = Reference::parse(name)?;
        let full = match reference.digest {
            Some(_) => name.to_owned(),
            None => reference.tagged(),
        };
        let registry = canonical(&reference.repository);
        let registry = registry.split('/').next().unwrap_or_default();
        let login = self.options.logins.get(registry);
        let login = login.map_or("", String::as_str);
        let mut pulling = self.engine.image_pull(&full, "", login).await?;
        while let Some(message) = pulling.recv().await {
            let message = message?;
            if !self.options.quiet {
                let _ = self.messages.send(Ok(message)).await;
            }
        }
        self.images.find(name)
    }

    /// Copies images into the build cache, unless they are there already.
    pub(super) async fn give_images(&self, ids: Vec<String>) -> Result<()> {
        let dir = self.dir.path();
        let mut known = self
            .buildah
            .run(dir, &["images", "--all", "--quiet", "--no-trunc"])
            .await?;
        for id in ids {
            if known.contains(&id) {
                continue;
            }
            let archive = dir.join(ARCHIVE);
            known.push_str(&id);
            let images = self.images.clone();
            // The thread keeps the folder, even if the build is cancelled meanwhile.
            let folder = self.dir.clone();
            blocking(move || {
                let mut file = File::create(folder.path().join(ARCHIVE)).doing("copy an image")?;
                images.save(&id, &mut file)
            })
            .await?;
            let source = format!("docker-archive:{}", archive.display());
            let policy = self.policy()?;
            let pull = ["pull", "--quiet", "--signature-policy", &policy, &source];
            self.buildah.copy_image(dir, &pull).await?;
            std::fs::remove_file(&archive).doing("remove a copied image")?;
        }
        Ok(())
    }

    /// Writes the policy by which buildah accepts this engine's images, whatever the host's own
    /// policy for registries is.
    fn policy(&self) -> Result<String> {
        let path = self.dir.path().join("policy.json");
        let text = r#"{"default":[{"type":"insecureAcceptAnything"}]}"#;
        std::fs::write(&path, text).doing("write the policy for images")?;
        Ok(path.display().to_string())
    }

    /// Stores the built image and gives it its names. Returns the messages that say so.
    /// `health` has what older versions of buildah drop: the start interval, and the whole health
    /// check of the base image.
    pub(super) async fn take_image(&self, health: HealthConfig) -> Result<Vec<Value>> {
        let dir = self.dir.path();
        let id = std::fs::read_to_string(dir.join("id")).doing("read the id of the built image")?;
        let target = format!("dir:{}", dir.join("image").display());
        let policy = self.policy()?;
        let push = [
            "push",
            "--quiet",
            "--disable-compression",
            "--signature-policy",
            &policy,
            &id,
            &target,
        ];
        self.buildah.copy_image(dir, &push).await?;
        let _kept_layers = self.images.keep_layers().await;
        let images = self.images.clone();
        let folder = self.dir.clone();
        let mut file =
            blocking(move || images.add_layers_from(&folder.path().join("image"))).await?;
        let mut parsed: Value = serde_json::from_str(&file).doing("read the built image")?;
        let built = parsed.clone();
        if let Some(Value::Object(config)) = parsed.get_mut("config") {
            match config.get_mut("Healthcheck") {
                Some(Value::Object(check)) if health.start_interval != 0 => {
                    check.insert("StartInterval".into(), health.start_interval.into());
                }
                None if health.test.is_some() => {
                    config.insert("Healthcheck".into(), json!(health));
                }
                _ => {}
            }
        }
        // buildah stores `EXPOSE 8000-8002` and `EXPOSE 8080:80` as they are written, and Docker 29 cannot pull such an image.
        for path in ["/config/ExposedPorts", "/container_config/ExposedPorts"] {
            if let Some(ports) = parsed.pointer_mut(path)
                && let Some(written) = ports.as_object()
            {
                let names = written.keys().filter_map(|port| port.rsplit(':').next());
                let normal = PortSet::from_iter(names.map(|port| (port, Empty {})));
                *ports = json!(normal);
            }
        }
        if parsed != built {
            file = parsed.to_string();
        }
        let id = self.images.add(file, &self.tags).await?;
        let mut tagged = String::new();
        for tag in &self.tags {
            tagged.push_str(&format!("Successfully tagged {}\n", tag.name()));
        }
        if self.options.quiet {
            return Ok(vec![stream(&format!("{id}\n"))]);
        }
        let short = id.get(7..19).unwrap_or_default();
        let built = format!("Successfully built {short}\n");
        Ok(vec![
            json!({"aux": {"ID": id}}),
            stream(&built),
            stream(&tagged),
        ])
    }
}
