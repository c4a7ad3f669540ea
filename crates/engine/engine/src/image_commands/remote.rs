//! Questions to registries that change nothing here: `docker login` and `search`, and the digest of a service's image.

use engine_types::{Error, Filters, Result};
use image_name::{Reference, canonical};
use registry::{Access, Credentials, Found, Manifest, Platform};
use serde_json::{Value, json};

use crate::engine::Engine;
use crate::error::Doing;
use crate::image::load_archive::JSON_LIMIT;
use crate::model::image::ImageFile;

impl Engine {
    /// Checks a user's password. Returns a token that can take its place, or an empty text.
    pub async fn registry_login(&self, credentials: Credentials) -> Result<String> {
        let registries = self.inner.registries();
        match registries.log_in(&credentials.complete()).await {
            Err(error) if error.is_temporary() => Err(error.into()),
            Err(error) => Err(Error::unauthorized(error)),
            Ok(token) => Ok(token),
        }
    }

    /// Trades the header `X-Registry-Auth` for one that only allows pulls from one repository, for a short time.
    pub async fn registry_pull_header(&self, repository: &str, auth: &str) -> Result<String> {
        let credentials = Credentials::from_header(auth)?;
        let registries = self.inner.registries();
        let opened = registries
            .open(&canonical(repository), Access::Pull, &credentials)
            .await?;
        let missing = || {
            Error::unavailable(
                "the registry issues no short-lived token: pull on that node's own socket",
            )
        };
        Ok(Credentials::header_for_token(
            &opened.token().await?.ok_or_else(missing)?,
        ))
    }

    /// Whether the header `X-Registry-Auth` has a password or a token.
    pub fn is_registry_secret(auth: &str) -> bool {
        Credentials::from_header(auth).is_ok_and(|credentials| credentials.has_secret())
    }

    /// `docker search`. The term may begin with a registry: `registry.example.com/app`.
    pub async fn image_search(
        &self,
        term: &str,
        limit: u32,
        filters: &Filters,
        auth: &str,
    ) -> Result<Vec<Found>> {
        filters.validate(&["is-automated", "is-official", "stars"])?;
        let official = filters.boolean("is-official")?;
        let automated = filters.boolean("is-automated")?;
        let invalid = |stars: &String| Error::invalid(format!("invalid filter 'stars={stars}'"));
        let stars = filters.get("stars").iter();
        let stars = stars.map(|stars| stars.parse::<i64>().map_err(|_| invalid(stars)));
        let stars = stars.collect::<Result<Vec<_>>>()?.into_iter().max();
        let credentials = Credentials::from_header(auth)?;
        let (registry, term) = match term.split_once('/') {
            // Unlike in an image's name, capitals do not make a registry.
            Some((first, term)) if first.contains(['.', ':']) || first == "localhost" => {
                (first, term)
            }
            _ => ("docker.io", term),
        };
        let registries = self.inner.registries();
        let mut found = registries
            .search(registry, term, limit, &credentials)
            .await?;
        found.retain(|found| {
            official.is_none_or(|wanted| found.is_official == wanted)
                && automated.is_none_or(|wanted| found.is_automated == wanted)
                && stars.is_none_or(|least| found.star_count >= least)
        });
        Ok(found)
    }

    /// `GET /distribution/{name}/json`. `auth` is the header `X-Registry-Auth`.
    pub async fn image_distribution(&self, name: &str, auth: &str) -> Result<Value> {
        let reference = Reference::parse(name)?;
        let credentials = Credentials::from_header(auth)?;
        let wanted = reference.digest.as_deref().or(reference.tag.as_deref());
        let full_name = canonical(&reference.repository);
        let registries = self.inner.registries();
        let failure =
            |error: registry::Error| error.for_image(&reference.repository, &reference.name());
        let found = registries.manifest(&full_name, wanted.unwrap_or("latest"), &credentials);
        let (repository, fetched) = found.await.map_err(failure)?;
        let platforms = match fetched.manifest {
            Manifest::Index(manifests) => {
                manifests.into_iter().filter_map(|m| m.platform).collect()
            }
            Manifest::Image { config, .. } => {
                let limit = usize::try_from(JSON_LIMIT).unwrap_or(usize::MAX);
                let file = repository
                    .small_blob(&config, limit)
                    .await
                    .map_err(failure)?;
                let file: ImageFile =
                    engine_types::from_json(&file).doing("read the image's configuration")?;
                vec![Platform {
                    architecture: file.architecture,
                    os: file.os,
                    variant: file.variant,
                }]
            }
        };
        Ok(json!({
            "Descriptor": {
                "mediaType": fetched.media_type,
                "digest": fetched.digest,
                "size": fetched.size,
            },
            "Platforms": platforms,
        }))
    }
}
