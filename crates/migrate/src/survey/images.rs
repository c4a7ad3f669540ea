//! Checks that Docker's images are whole, and that Pontoon can use them.

use std::collections::BTreeSet;
use std::fs::File;

use anyhow::{Context as _, Result, anyhow};
use engine::offline::{check_image, familiar_name, has_layer, tar_size};

use super::findings::Survey;
use super::space::BLOCK;
use crate::data::images::tar_parts;
use crate::docker::{Layer, Tar};
use crate::folders::is_same_mount;
use crate::inventory::{Image, Kind};
use crate::request::Slow;

const REMEDY: &str = "remove it, and pull or build it again";

pub fn check(survey: &mut Survey<'_>) {
    let mut sound_layers = BTreeSet::new();
    let images = survey.moving.images.clone();
    let mut slow = Slow::default();
    for (number, image) in (1..).zip(&images) {
        slow.progress(format_args!("examining image {number}/{}", images.len()));
        let result = check_one(survey, image, &mut sound_layers);
        survey.note(Kind::Image, &image.id, result);
    }
}

fn check_one(
    survey: &mut Survey<'_>,
    image: &Image,
    sound_layers: &mut BTreeSet<String>,
) -> Result<()> {
    let found = survey
        .stores
        .images
        .get(&image.id)
        .cloned()
        .unwrap_or_default();
    let layers = found
        .layers
        .with_context(|| format!("lacks some of its files: {REMEDY}"))?;
    check_image(&found.config)
        .map_err(|error| anyhow!("cannot be used by Pontoon ({error}): remove it"))?;
    for name in &image.names {
        familiar_name(name)
            .map_err(|_| anyhow!("has the invalid name {name}: remove that name"))?;
    }
    if found.has_other_platforms {
        survey.plan.then.push(format!(
            "{} has one platform under Pontoon; Docker keeps the others",
            image.named()
        ));
    }
    survey
        .space
        .add(&survey.roots.pontoon, 4 * found.config.len() as u64, 0);
    for layer in layers {
        if !sound_layers.contains(&layer.diff_id)
            && !has_layer(&survey.roots.pontoon, &layer.diff_id)
        {
            check_layer(survey, &layer)?;
            sound_layers.insert(layer.diff_id);
        }
    }
    Ok(())
}

fn check_layer(survey: &mut Survey<'_>, layer: &Layer) -> Result<()> {
    let to = &survey.roots.pontoon;
    let (Tar::Split(path) | Tar::Blob(path)) = &layer.tar;
    let damaged = |error: &dyn std::fmt::Display| {
        anyhow!("is damaged ({}: {error}): {REMEDY}", path.display())
    };
    let file = File::open(path).map_err(|error| damaged(&error))?;
    let Some(files) = &layer.files else {
        // Small files take whole blocks.
        let bytes = 2 * tar_size(file).map_err(|error| damaged(&error))?;
        survey.space.add(to, bytes, bytes / (16 * BLOCK));
        return Ok(());
    };
    if matches!(layer.tar, Tar::Split(_))
        && let Some(error) = tar_parts(file).find_map(Result::err)
    {
        return Err(damaged(&error));
    }
    let found = survey.examine(files)?;
    if is_same_mount(files, to) {
        survey.space.add_links(to, &found);
    } else {
        survey.space.add_copy(to, &found);
    }
    Ok(())
}
