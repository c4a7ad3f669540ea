//! Tells a container's own labels from its image's. Docker mixes them, but an image must neither give itself rights nor change a policy.

use engine_types::{Error, Result};
use policy::{Labels, Policy};

use crate::container::Container;

const OF_COMPOSE: &str = "com.docker.compose.";
/// Compose sets this label on containers, and never on images.
const BY_COMPOSE: &str = "com.docker.compose.config-hash";

fn is_policy(key: &str, value: &str) -> bool {
    policy::has_policy(&[(key.into(), value.into())].into())
}

/// Returns the labels that count, and those that may be the image's.
fn split(container: &Container) -> (Labels, Labels) {
    let labels = container.config.labels.clone().into_iter();
    let Some(image) = &container.image_labels else {
        // A policy that came from the image was refused at the container's first start.
        return labels.partition(|(key, value)| is_policy(key, value));
    };
    let is_by_compose = container.config.labels.get(BY_COMPOSE) != image.get(BY_COMPOSE);
    labels.partition(|(key, value)| {
        image.get(key) != Some(value) || (is_by_compose && key.starts_with(OF_COMPOSE))
    })
}

/// Fails if the container's policy cannot be enforced.
pub fn own_labels(container: &Container) -> Result<Labels> {
    let (labels, _) = split(container);
    let image_keys = Vec::from_iter(
        container
            .image_labels
            .iter()
            .flat_map(Labels::keys)
            .cloned(),
    );
    policy::refuse(&policy::label_mistakes(&labels, &image_keys, true))?;
    if Policy::of_labels(&labels)?.to.is_some() {
        return Err(Error::invalid(format!(
            "{} cannot be enforced beside Docker, whose own links lead outside: use {} on the servers, or an internal network",
            policy::TO,
            policy::FROM
        )));
    }
    Ok(labels)
}

/// Whether a container may have rules for outgoing connections, which cannot be enforced.
pub fn limits_outgoing(container: &Container) -> bool {
    let mut keys = container.config.labels.keys();
    keys.any(|key| key.starts_with(policy::TO))
}

/// Says why a label that these rules name does not count for the container, if there is such a label.
pub fn why_rules_miss(container: &Container, rules: &str) -> Option<String> {
    let (_, ignored) = split(container);
    let is_named = |key: &String, value: &String| {
        rules.contains(&format!("label {key}"))
            || (key == &format!("{OF_COMPOSE}service") && rules.contains(value))
    };
    let (key, _) = ignored.iter().find(|(key, value)| is_named(key, value))?;
    let name = container.name();
    if container.image_labels.is_none() {
        return Some(format!(
            "the label {key} of {name} does not count, because its image is gone, and may have had that label: create the container again"
        ));
    }
    Some(format!(
        "the label {key} of {name} does not count, because its image has the same one: give the container another label, and name that in the rule"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    fn container(own: &str, image: Option<&str>) -> Container {
        let mut container = Container::default();
        container.config.labels = labels(own);
        container.image_labels = image.map(labels);
        container
    }

    #[test]
    fn an_image_gives_its_containers_no_identity() {
        let image = "tier=ops com.docker.compose.service=app com.docker.compose.config-hash=1";
        let counted = |own| own_labels(&container(own, Some(image)));
        assert_eq!(counted(image), Ok(Labels::new()));

        let by_compose = "com.docker.compose.service=app com.docker.compose.config-hash=2";
        let all = format!("tier=ops {by_compose}");
        assert_eq!(counted(&all), Ok(labels(by_compose)));
    }

    #[test]
    fn without_the_image_only_the_policy_counts() {
        let orphan = container("tier=ops pontoon.allow.from=none", None);
        assert_eq!(own_labels(&orphan), Ok(labels("pontoon.allow.from=none")));
        let reason = why_rules_miss(&orphan, "label tier=ops on 80").unwrap();
        assert!(reason.contains("its image is gone"), "{reason}");
    }

    #[test]
    fn a_missed_rule_is_blamed_on_the_image_only_if_it_names_such_a_label() {
        let app = container("service=blog team=shop", Some("service=blog"));
        assert!(why_rules_miss(&app, "label service=blog on 80").is_some());
        assert_eq!(why_rules_miss(&app, "label team=wiki on 80"), None);
    }

    #[test]
    fn a_policy_that_would_not_hold_is_refused() {
        let closed = "pontoon.allow.from=none";
        assert!(own_labels(&container(closed, Some(""))).is_ok());
        assert!(own_labels(&container(closed, Some(closed))).is_err());
        assert!(own_labels(&container("pontoon.allow.to=none", Some(""))).is_err());
        assert!(own_labels(&container("pontoon.alow.from=none", Some(""))).is_err());
    }
}
