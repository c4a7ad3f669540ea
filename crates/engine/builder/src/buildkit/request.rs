//! `POST /build?version=2`.

use std::collections::BTreeMap;

use engine_types::{Error, Result};
use registry::Credentials;

use crate::archive::chunks::Chunks;
use crate::build::options::BuildOptions;
use crate::build::output::stream;
use crate::engine::Engine;
use crate::image::reference::Reference;
use crate::image::transfer::{Progress, progress};

/// The parameters that only BuildKit has.
#[derive(Debug, Default)]
pub struct BuildkitOptions {
    /// The id of the client's session, or empty.
    pub session: String,
    /// The URL of the context, `client-session`, or empty if the request has the context.
    pub remote: String,
    /// The type and attributes of each exporter. Without any, the result is an image.
    pub outputs: Vec<(String, BTreeMap<String, String>)>,
}

impl Engine {
    /// Builds with BuildKit. Without one, a context in the request goes to the classic builder.
    pub async fn build_with_buildkit(
        &self,
        context: Chunks,
        options: BuildOptions,
        more: BuildkitOptions,
    ) -> Result<Progress> {
        if more.remote == "upload-request" {
            return Err(Error::not_implemented(
                "a context in a second request is not supported: build from a directory, or use buildx",
            ));
        }
        for tag in &options.tags {
            Reference::parse(tag)?;
        }
        let daemon = match self.buildkit().await {
            Ok(daemon) => daemon,
            Err(error) if !more.remote.is_empty() || !more.outputs.is_empty() => return Err(error),
            Err(error) => {
                tracing::info!(%error, "using the classic builder in place of BuildKit");
                let mut lines = self.build(context, options).await?;
                return Ok(progress(async move |send| {
                    let _ = send
                        .send(Ok(stream(
                            "BuildKit is not available: using the classic builder\n",
                        )))
                        .await;
                    while let Some(line) =
                        tokio::select! { line = lines.recv() => line, () = send.closed() => None }
                    {
                        let _ = send.send(line).await;
                    }
                    Ok(())
                }));
            }
        };
        let mut attributes = self.frontend_attributes(&options)?;
        if !matches!(more.remote.as_str(), "" | "client-session") {
            attributes.insert("context".into(), more.remote.clone());
        }
        let mut outputs = more.outputs;
        if outputs.is_empty() {
            outputs.push(("moby".into(), BTreeMap::new()));
        }
        outputs.retain(|(kind, _)| kind != "cacheonly");
        for (_, attributes) in outputs.iter_mut().filter(|_| !options.tags.is_empty()) {
            attributes.insert("name".into(), options.tags.join(","));
        }
        let login =
            |(host, header): (String, String)| Ok((host, Credentials::from_header(&header)?));
        let request = buildkit::Request {
            attributes,
            outputs,
            session: more.session,
            logins: options
                .logins
                .into_iter()
                .map(login)
                .collect::<Result<_>>()?,
            context: more.remote.is_empty().then_some(context),
        };
        Ok(progress(async move |send| request.run(daemon, &send).await))
    }

    fn frontend_attributes(&self, options: &BuildOptions) -> Result<BTreeMap<String, String>> {
        let host = &options.host;
        let network = match host.network_mode.as_str() {
            "" | "default" => "",
            mode @ ("host" | "none") => mode,
            other => {
                return Err(Error::invalid(format!(
                    "network mode {other:?} not supported by buildkit"
                )));
            }
        };
        let mut hosts = Vec::new();
        for entry in host.extra_hosts.iter().flatten() {
            match entry.split_once(':') {
                Some((name, "host-gateway")) => {
                    hosts.extend(
                        self.inner
                            .networks
                            .host_gateway()
                            .iter()
                            .map(|ip| format!("{name}={ip}")),
                    );
                }
                _ => hosts.push(entry.replacen(':', "=", 1)),
            }
        }
        let ulimits = host.resources.ulimits.iter().flatten();
        let ulimits: Vec<_> = ulimits
            .map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard))
            .collect();
        let all = [
            ("filename", options.dockerfile.clone()),
            ("target", options.target.clone()),
            ("platform", options.platform.clone()),
            ("cache-from", options.cache_from.join(",")),
            ("force-network-mode", network.to_owned()),
            ("add-hosts", hosts.join(",")),
            ("ulimit", ulimits.join(",")),
        ];
        let given = all.into_iter().filter(|(_, value)| !value.is_empty());
        let switches = [
            options.no_cache.then(|| ("no-cache", String::new())),
            options
                .pull
                .then(|| ("image-resolve-mode", "pull".to_owned())),
            (host.shm_size > 0).then(|| ("shm-size", host.shm_size.to_string())),
        ];
        let all = given.chain(switches.into_iter().flatten());
        let mut attributes: BTreeMap<_, _> =
            all.map(|(key, value)| (key.to_owned(), value)).collect();
        for (prefix, values) in [("build-arg", &options.args), ("label", &options.labels)] {
            attributes.extend(
                values
                    .iter()
                    .map(|(key, value)| (format!("{prefix}:{key}"), value.clone())),
            );
        }
        Ok(attributes)
    }
}
