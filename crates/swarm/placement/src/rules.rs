//! The first Swarm's `constraint:KEY==VALUE` and `affinity:KEY!=~VALUE`.

use engine_types::container::Config;
use engine_types::{Error, Result};
use regex::bytes::{Regex, RegexBuilder};
use swarm::standalone::Constraint;

const MAX_RULES: usize = 100;
const MAX_REGEX_SIZE: usize = 256 << 10;

pub struct Rule {
    /// The rule as the user wrote it.
    pub text: String,
    pub subject: Subject,
    pub value: String,
    pub is_equal: bool,
    /// A soft rule is dropped if no node meets it.
    pub is_soft: bool,
    pattern: Regex,
}

pub enum Subject {
    Node,
    NodeLabel(String),
    /// A constraint as services have them, such as `node.role==worker`.
    SwarmMode(Constraint),
    Container,
    ContainerLabel(String),
    Image,
}

/// Moves the rules from the environment into the first Swarm's labels, and parses those.
pub fn take(config: &mut Config) -> Result<Vec<Rule>> {
    let mut rules = Vec::new();
    for (kind, label) in [
        ("constraint:", "com.docker.swarm.constraints"),
        ("affinity:", "com.docker.swarm.affinities"),
    ] {
        let labels = config.labels.get_or_insert_default();
        let json = labels.get(label).map_or("[]", String::as_str);
        let mut texts: Vec<String> = serde_json::from_str(json).map_err(|e| {
            Error::invalid(format!("label {label} is no JSON list of strings: {e}"))
        })?;
        if let Some(env) = &mut config.env {
            texts.extend(
                env.iter()
                    .filter_map(|text| text.strip_prefix(kind))
                    .map(str::to_owned),
            );
            env.retain(|text| !text.starts_with(kind));
        }
        // A client that copies a container sends its rules in both forms.
        let mut seen = std::collections::BTreeSet::new();
        texts.retain(|text| seen.insert(text.clone()));
        if rules.len() + texts.len() > MAX_RULES {
            return Err(Error::invalid(format!(
                "more than {MAX_RULES} constraints and affinities"
            )));
        }
        for text in &texts {
            let rule = Rule::parse(kind, text);
            rules.push(rule.map_err(|error| error.context(format!("invalid {kind}{text}")))?);
        }
        if !texts.is_empty() {
            labels.insert(label.to_owned(), serde_json::json!(texts).to_string());
        }
    }
    Ok(rules)
}

impl Rule {
    fn parse(kind: &str, text: &str) -> Result<Self> {
        let malformed = || Error::invalid("expected KEY==VALUE or KEY!=VALUE");
        let is_equal = text.contains("==");
        let operator = if is_equal { "==" } else { "!=" };
        let (key, value) = text.split_once(operator).ok_or_else(malformed)?;
        let key = key.trim();
        let is_soft = value.trim().starts_with('~');
        let value = value.trim().trim_start_matches('~');
        if key.is_empty() || key.contains(['=', '!']) || value.is_empty() {
            return Err(malformed());
        }
        let subject = match (kind, key) {
            ("affinity:", "container") => Subject::Container,
            ("affinity:", "image") => Subject::Image,
            ("affinity:", _) => Subject::ContainerLabel(key.to_owned()),
            (_, "node") => Subject::Node,
            _ if key.starts_with("node.") || key.starts_with("engine.labels.") => {
                let constraint = Constraint::parse(&format!("{key}{operator}{value}"));
                Subject::SwarmMode(constraint.map_err(Error::invalid)?)
            }
            _ => Subject::NodeLabel(key.to_owned()),
        };
        let pattern = match value.strip_circumfix('/', '/') {
            Some(regex) => regex.to_owned(),
            None => format!("^{}$", regex::escape(value).replace(r"\*", ".*")),
        };
        let pattern = RegexBuilder::new(&pattern)
            .unicode(false)
            .size_limit(MAX_REGEX_SIZE)
            .build();
        Ok(Self {
            text: format!("{kind}{text}"),
            subject,
            value: value.to_owned(),
            is_equal,
            is_soft,
            pattern: pattern.map_err(Error::invalid)?,
        })
    }

    /// Whether it requires one node by its name or id.
    pub fn names_node(&self) -> bool {
        let key = self.text.split_once("==").map(|(key, _)| key.trim());
        matches!(
            key,
            Some("constraint:node" | "constraint:node.hostname" | "constraint:node.id")
        ) && !self.is_soft
            && !self.value.contains(['*', '/'])
    }

    /// Returns whether one of the values matches, or for `!=` whether none does.
    pub fn accepts(&self, values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> bool {
        let mut values = values.into_iter();
        values.any(|value| self.pattern.is_match(value.as_ref())) == self.is_equal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_names_globs_or_regular_expressions() {
        for (text, accepted, refused) in [
            ("node==h1", "h1", "h10"),
            ("node==a.b*", "a.b7", "axb7"),
            ("node==/h[12]/", "h2", "h3"),
            ("node != ~h1", "h2", "h1"),
        ] {
            let rule = Rule::parse("constraint:", text).unwrap();
            assert!(rule.accepts([accepted]), "{text}");
            assert!(!rule.accepts([refused]), "{text}");
            assert_eq!(rule.is_soft, text.contains('~'));
        }
        for text in ["node", "node=h1", "==h1", "node==", "node==/(/"] {
            assert!(Rule::parse("constraint:", text).is_err(), "{text}");
        }
    }

    #[test]
    fn rules_move_from_the_environment_into_labels_once() {
        let mut config = Config {
            env: Some(vec!["A=b".into(), "affinity:image==app".into()]),
            ..Config::default()
        };
        for _ in 0..2 {
            assert_eq!(take(&mut config).unwrap().len(), 1);
        }
        assert_eq!(config.env.unwrap(), ["A=b"]);
        let labels = config.labels.unwrap();
        assert_eq!(labels["com.docker.swarm.affinities"], r#"["image==app"]"#);
    }
}
