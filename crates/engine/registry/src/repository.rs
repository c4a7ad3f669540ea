//! Finds the endpoint for an image's name, and reads manifests, blobs and tags there.

use std::fmt::Display;

use bytes::Bytes;
use reqwest::header::{ACCEPT, CONTENT_TYPE, LINK, RANGE};
use reqwest::{Method, Response, StatusCode};
use serde::Deserialize;

use crate::auth::Credentials;
use crate::endpoint::{Endpoint, HUB, Settings};
use crate::http::{ANSWER_LIMIT, Http};
use crate::manifest::{ACCEPTED, Descriptor, Fetched, Manifest, digest, is_digest};
use crate::{Error, Result};

const SMALL_BLOB_ATTEMPTS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Pull,
    Push,
}

/// All registries that this host can reach.
#[derive(Clone, Debug, Default)]
pub struct Registries {
    pub(crate) settings: Settings,
    has_plugins: bool,
}

impl Registries {
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            has_plugins: false,
        }
    }

    /// Asks for tokens that also cover repositories of plugins, which Docker Hub tells from those of images.
    pub fn for_plugins(self) -> Self {
        Self {
            has_plugins: true,
            ..self
        }
    }

    fn scopes(&self, path: &str, access: Access) -> Vec<String> {
        let actions = match access {
            Access::Pull => "pull",
            Access::Push => "pull,push",
        };
        let mut scopes = vec![format!("repository:{path}:{actions}")];
        if self.has_plugins {
            scopes.push(format!("repository(plugin):{path}:{actions}"));
        }
        scopes
    }

    /// Opens a repository at its registry, not at a mirror. `name` is the full name: `docker.io/library/busybox`.
    pub async fn open(
        &self,
        name: &str,
        access: Access,
        credentials: &Credentials,
    ) -> Result<Repository> {
        let (registry, path) = split(name)?;
        let scopes = self.scopes(path, access);
        Ok(Repository {
            http: self.connect(registry, credentials, scopes).await?,
            path: path.to_owned(),
        })
    }

    /// Checks a user's password at the registry of `server_address`. Returns a token that can take its place, or an empty text.
    pub async fn log_in(&self, credentials: &Credentials) -> Result<String> {
        let address = credentials.server_address.as_str();
        let host = address.split_once("://").map_or(address, |(_, host)| host);
        let registry = match host.split('/').next().unwrap_or_default() {
            "" | "index.docker.io" | "registry-1.docker.io" => HUB,
            registry => registry,
        };
        let http = self.connect(registry, credentials, Vec::new()).await?;
        http.log_in().await
    }

    async fn connect(
        &self,
        registry: &str,
        credentials: &Credentials,
        scopes: Vec<String>,
    ) -> Result<Http> {
        let mut last = no_endpoint();
        for endpoint in self.settings.endpoints_of(registry).await {
            match Http::connect(&self.settings, &endpoint, credentials, scopes.clone()).await {
                // Nothing there speaks this protocol: it may be plain HTTP.
                Err(error @ Error::Temporary(_)) => last = error,
                connected => return connected,
            }
        }
        Err(last)
    }

    /// The places to pull a repository from, in order: the mirrors, then its registry.
    pub async fn sources<'a>(&'a self, name: &'a str) -> Vec<Source<'a>> {
        let registry = name.split('/').next().unwrap_or_default();
        let mirrors = self.settings.mirrors_of(registry).await;
        let source = |mirror| Source {
            registries: self,
            name,
            mirror,
        };
        mirrors
            .into_iter()
            .map(Some)
            .chain([None])
            .map(source)
            .collect()
    }

    /// Gets the manifest of a tag or digest from the first source that has it. Blobs are to be had from the same.
    pub async fn manifest(
        &self,
        name: &str,
        reference: &str,
        credentials: &Credentials,
    ) -> Result<(Repository, Fetched)> {
        let mut sources = self.sources(name).await.into_iter();
        loop {
            let source = sources.next().ok_or_else(no_endpoint)?;
            let found = async {
                let repository = source.open(credentials).await?;
                let fetched = repository.manifest(reference).await?;
                Ok((repository, fetched))
            };
            if let Some(found) = source.settle(found.await) {
                return found;
            }
        }
    }

    /// All tags of a repository, from the first source that has it.
    pub async fn tags(&self, name: &str, credentials: &Credentials) -> Result<Vec<String>> {
        for source in self.sources(name).await {
            let tags = async { source.open(credentials).await?.tags().await };
            if let Some(tags) = source.settle(tags.await) {
                return tags;
            }
        }
        Err(no_endpoint())
    }
}

/// A mirror or a registry that may have a repository.
pub struct Source<'a> {
    registries: &'a Registries,
    name: &'a str,
    mirror: Option<Endpoint>,
}

impl Source<'_> {
    pub async fn open(&self, credentials: &Credentials) -> Result<Repository> {
        let Some(mirror) = &self.mirror else {
            return self
                .registries
                .open(self.name, Access::Pull, credentials)
                .await;
        };
        let (_, path) = split(self.name)?;
        // The user's password is for Docker Hub, not for its mirror.
        let none = Credentials::default();
        let scopes = self.registries.scopes(path, Access::Pull);
        Ok(Repository {
            http: Http::connect(&self.registries.settings, mirror, &none, scopes).await?,
            path: path.to_owned(),
        })
    }

    /// Returns a result that is final. `None` if a mirror has failed, and the next source is to be tried.
    pub fn settle<T, E: Display>(&self, result: Result<T, E>) -> Option<Result<T, E>> {
        let (Some(mirror), Err(error)) = (&self.mirror, &result) else {
            return Some(result);
        };
        tracing::info!(mirror = mirror.host(), image = self.name, %error, "mirror failed, trying the next source");
        None
    }
}

fn no_endpoint() -> Error {
    Error::Fatal("no endpoint".into())
}

fn split(name: &str) -> Result<(&str, &str)> {
    name.split_once('/')
        .ok_or_else(|| Error::Fatal(format!("{name:?} is not the full name of an image")))
}

/// A repository at one endpoint.
pub struct Repository {
    pub(crate) http: Http,
    /// `library/busybox`
    pub(crate) path: String,
}

/// A blob that is being downloaded.
pub struct Blob<'a> {
    repository: &'a Repository,
    answer: Response,
    /// Bytes that we have already. Registries that know no ranges send them again.
    skip: u64,
}

#[derive(Deserialize)]
struct Tags {
    #[serde(deserialize_with = "engine_types::null_default", default)]
    tags: Vec<String>,
}

/// Tells a manifest's tag from its digest, which may have any algorithm.
fn is_tag(reference: &str) -> bool {
    !reference.contains(':')
}

impl Repository {
    /// Returns a short-lived token for this repository and access alone, if the registry issues tokens.
    pub async fn token(&self) -> Result<Option<String>> {
        self.http.scoped_token().await
    }

    /// Asks for the digest of a manifest with HEAD, which rate limits do not count. `None` if the registry does not say.
    pub async fn digest(&self, reference: &str) -> Option<String> {
        let path = format!("/v2/{}/manifests/{reference}", self.path);
        let request = self.http.at(Method::HEAD, &path).ok()?;
        let request = request.header(ACCEPT, ACCEPTED);
        let answer = self.http.send_once(request, None).await.ok()?;
        let digest = answer.headers().get("docker-content-digest")?;
        let digest = digest.to_str().ok().filter(|digest| is_digest(digest))?;
        (is_tag(reference) || reference == digest).then(|| digest.to_owned())
    }

    /// Gets the manifest of a tag or digest, and checks the digest.
    pub async fn manifest(&self, reference: &str) -> Result<Fetched> {
        if !is_tag(reference) && !is_digest(reference) {
            return Err(Error::Fatal(format!(
                "cannot verify {reference}: only sha256 digests are supported"
            )));
        }
        let path = format!("/v2/{}/manifests/{reference}", self.path);
        let request = self.http.at(Method::GET, &path)?.header(ACCEPT, ACCEPTED);
        let answer = self.http.send(request).await?;
        let media_type = answer.headers().get(CONTENT_TYPE);
        let media_type = media_type.and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or_default().to_owned();
        let bytes = self.http.body(answer, ANSWER_LIMIT).await?;
        let digest = digest(&bytes);
        if is_digest(reference) && reference != digest {
            return Err(Error::Fatal(format!(
                "manifest verification failed for digest {reference}"
            )));
        }
        Ok(Fetched {
            media_type,
            size: bytes.len() as u64,
            digest,
            manifest: Manifest::parse(&bytes)?,
        })
    }

    /// All tags. Registries answer in pages.
    pub async fn tags(&self) -> Result<Vec<String>> {
        let path = format!("/v2/{}/tags/list", self.path);
        let mut request = self.http.at(Method::GET, &path)?;
        let (mut tags, mut bytes) = (Vec::new(), 0);
        // No repository has a million tags: this registry would never end.
        for _ in 0..10_000 {
            if bytes > 4 * ANSWER_LIMIT {
                break;
            }
            let answer = self.http.send(request).await?;
            let next = answer.headers().get(LINK).and_then(|link| {
                let link = link.to_str().ok()?.strip_prefix('<')?;
                answer.url().join(link.split_once('>')?.0).ok()
            });
            let body = self.http.body(answer, ANSWER_LIMIT).await?;
            let page: Tags = serde_json::from_slice(&body)
                .map_err(|error| Error::Fatal(format!("invalid list of tags: {error}")))?;
            bytes += body.len();
            tags.extend(page.tags);
            match next {
                Some(next) => request = self.http.request(Method::GET, next),
                None => return Ok(tags),
            }
        }
        Err(Error::Fatal(
            "the registry's list of tags does not end".into(),
        ))
    }

    /// Downloads a blob from its byte `offset` on. It is the caller who tries again.
    pub async fn blob(&self, digest: &str, offset: u64) -> Result<Blob<'_>> {
        let path = format!("/v2/{}/blobs/{digest}", self.path);
        let request = || -> Result<_> {
            let whole = self.http.at(Method::GET, &path)?;
            Ok(if offset > 0 {
                whole.header(RANGE, format!("bytes={offset}-"))
            } else {
                whole
            })
        };
        let answer = match self.http.send_once(request()?, None).await {
            // A CDN refuses a signed address now and then, and the registry signs another one.
            Err(Error::Refused { code, .. }) if code == "DENIED" => {
                self.http.send_once(request()?, None).await?
            }
            answer => answer?,
        };
        let partial = answer.status() == StatusCode::PARTIAL_CONTENT;
        Ok(Blob {
            repository: self,
            answer,
            skip: if partial { 0 } else { offset },
        })
    }

    /// Gets a small blob into memory, and checks its digest.
    pub async fn small_blob(&self, descriptor: &Descriptor, limit: usize) -> Result<Vec<u8>> {
        let path = format!("/v2/{}/blobs/{}", self.path, descriptor.digest);
        let mut attempt = 1;
        let bytes = loop {
            let answer = self.http.send(self.http.at(Method::GET, &path)?).await?;
            match self.http.body(answer, limit).await {
                Err(Error::Temporary(_)) if attempt < SMALL_BLOB_ATTEMPTS => attempt += 1,
                bytes => break bytes?,
            }
        };
        match digest(&bytes) == descriptor.digest {
            true => Ok(bytes),
            false => Err(Error::Fatal(format!(
                "image config verification failed for digest {}",
                descriptor.digest
            ))),
        }
    }
}

impl Blob<'_> {
    pub async fn chunk(&mut self) -> Result<Option<Bytes>> {
        loop {
            let Some(mut chunk) = self.repository.http.chunk(&mut self.answer).await? else {
                return Ok(None);
            };
            let skipped = self.skip.min(chunk.len() as u64);
            self.skip -= skipped;
            let rest = chunk.split_off(usize::try_from(skipped).unwrap_or(chunk.len()));
            if !rest.is_empty() {
                return Ok(Some(rest));
            }
        }
    }
}
