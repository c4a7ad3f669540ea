//! Facts about a container that go with its log messages: its tag (`--log-opt tag={{.Name}}`), labels and variables.

use std::collections::BTreeMap;
use std::fmt::Write;

use encodings::percent;
use engine_types::syntax::regexps;
use engine_types::{Error, Result};
use gotmpl::{MissingKey, Template, Value, tmap};

use crate::log::options::Options;
use crate::model::record::Record;

/// Limits in bytes for a tag's template and for the tag.
const MAX_TEMPLATE: usize = 1 << 10;
const MAX_TAG: usize = 4 << 10;

/// Facts about a container that log drivers send.
#[derive(Clone, Debug)]
pub(crate) struct Details {
    pub id: String,
    pub name: String,
    pub image_id: String,
    pub image: String,
    pub command: String,
    pub created: String,
    pub hostname: String,
    pub tag: String,
    /// The labels and variables that the options `labels`, `env` and so on name.
    pub attributes: BTreeMap<String, String>,
}

impl Details {
    /// `default_tag` is the template for containers without the option `tag`.
    pub fn new(id: &str, record: &Record, options: Options<'_>, default_tag: &str) -> Result<Self> {
        let mut details = Self {
            id: id.to_owned(),
            name: record.name.clone(),
            image_id: record.image_id.clone(),
            image: record.config.image.clone(),
            command: record.argv().join(" "),
            created: record.created.as_str().to_owned(),
            hostname: hostname(),
            tag: String::new(),
            attributes: attributes(record, options)?,
        };
        let template = match options.text("tag") {
            "" => default_tag,
            template => template,
        };
        details.tag = details.render(template, record)?;
        Ok(details)
    }

    /// `docker logs --details` puts this before each line: `label=value,tag=value`, escaped as in URLs.
    pub fn text(&self) -> String {
        let mut attributes = self.attributes.clone();
        if !self.tag.is_empty() {
            attributes.insert("tag".to_owned(), self.tag.clone());
        }
        let pairs = attributes.iter();
        let pairs = pairs.map(|(name, value)| {
            format!(
                "{}={}",
                percent::encode_form(name),
                percent::encode_form(value)
            )
        });
        pairs.collect::<Vec<_>>().join(",")
    }

    /// Executes a tag's template. It sees the fields and methods that Docker gives it.
    fn render(&self, template: &str, record: &Record) -> Result<String> {
        let argv = record.argv();
        let data = tmap! {
            "ID" => short(&self.id),
            "FullID" => self.id,
            "Name" => self.name,
            "Command" => self.command,
            "ImageID" => short(&self.image_id),
            "ImageFullID" => self.image_id,
            "ImageName" => self.image,
            "Hostname" => self.hostname,
            "DaemonName" => "docker",
            "ContainerID" => self.id,
            "ContainerName" => format!("/{}", self.name),
            "ContainerEntrypoint" => argv.first().cloned().unwrap_or_default(),
            "ContainerArgs" => argv.get(1..).unwrap_or_default(),
            "ContainerImageID" => self.image_id,
            "ContainerImageName" => self.image,
            "ContainerCreated" => self.created,
            "ContainerEnv" => record.config.env.clone().unwrap_or_default(),
            "ContainerLabels" => record.config.labels.clone().unwrap_or_default(),
        };
        let invalid = |error: &dyn std::fmt::Display| Error::invalid(format!("log tag: {error}"));
        if template.len() > MAX_TEMPLATE {
            let text = format!("the template is longer than {MAX_TEMPLATE} bytes");
            return Err(invalid(&text));
        }
        let template = functions(Template::new("log-tag"))
            .missing_key(MissingKey::Error)
            .max_range_iters(1000)
            .parse(template)
            .map_err(|error| invalid(&error))?;
        let mut tag = Tag(String::new());
        template
            .execute_fmt(&mut tag, &data)
            .map_err(|error| invalid(&error))?;
        Ok(tag.0)
    }
}

/// Text that cannot grow without limit.
struct Tag(String);

impl Write for Tag {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        if self.0.len() + text.len() > MAX_TAG {
            return Err(std::fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}

/// Adds the functions that Docker's templates can call.
fn functions(template: Template) -> Template {
    let text = |args: &[Value], at: usize| args.get(at).map(Value::to_string).unwrap_or_default();
    let number = |args: &[Value], at: usize| {
        let number = args.get(at).and_then(Value::as_int).unwrap_or(0);
        usize::try_from(number).unwrap_or(0).min(MAX_TAG)
    };
    template
        .func("lower", move |args| Ok(text(args, 0).to_lowercase().into()))
        .func("upper", move |args| Ok(text(args, 0).to_uppercase().into()))
        .func("truncate", move |args| {
            let kept: String = text(args, 0).chars().take(number(args, 1)).collect();
            Ok(kept.into())
        })
        .func("split", move |args| {
            let (whole, by) = (text(args, 0), text(args, 1));
            let parts = whole.split(&by).map(Value::from);
            Ok(parts.collect::<Vec<_>>().into())
        })
        .func("join", move |args| {
            let parts = match args.first() {
                Some(Value::List(parts)) => parts.iter().map(Value::to_string).collect(),
                _ => Vec::new(),
            };
            Ok(parts.join(&text(args, 1)).into())
        })
        // Unlike the built-in one, it returns an empty text for a label that is not set.
        .func("index", |args| {
            let (first, keys) = args.split_first().unwrap_or((&Value::Nil, &[]));
            let found = keys
                .iter()
                .try_fold(first.clone(), |value, key| value.index(key))?;
            Ok(match found {
                Value::Nil => "".into(),
                found => found,
            })
        })
}

/// The first twelve digits of an id.
pub(crate) fn short(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..12).unwrap_or(digits)
}

fn hostname() -> String {
    let uname = rustix::system::uname();
    uname.nodename().to_string_lossy().into_owned()
}

fn attributes(record: &Record, options: Options<'_>) -> Result<BTreeMap<String, String>> {
    let labels = record.config.labels.clone().unwrap_or_default();
    let env = record.config.env.iter().flatten();
    let env = env.filter_map(|variable| variable.split_once('='));
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut attributes = select(labels, options, "labels")?;
    attributes.extend(select(env.collect(), options, "env")?);
    Ok(attributes)
}

/// Selects what an option lists, or what matches the regular expression of its variant.
fn select(
    mut all: BTreeMap<String, String>,
    options: Options<'_>,
    option: &str,
) -> Result<BTreeMap<String, String>> {
    let listed: Vec<&str> = options.text(option).split(',').collect();
    let regex = options.parse(&format!("{option}-regex"), |text| {
        regexps(&[text]).map_err(|error| error.context(format!("{option}-regex")))
    })?;
    all.retain(|name, _| {
        listed.contains(&name.as_str()) || regex.as_ref().is_some_and(|regex| regex.is_match(name))
    });
    Ok(all)
}

#[cfg(test)]
mod tests {
    use engine_types::container::LogConfig;

    use super::*;

    fn details(options: &[(&str, &str)]) -> Result<Details> {
        let mut record = Record {
            name: "web".into(),
            image_id: format!("sha256:{}", "b".repeat(64)),
            ..Record::default()
        };
        record.config.image = "nginx".into();
        record.config.env = Some(vec!["TIER=front".into(), "SECRET=x".into()]);
        record.config.labels = Some([("com.a".to_owned(), "1".to_owned())].into());
        let options = options
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        let log = LogConfig {
            config: Some(options.collect()),
            ..LogConfig::default()
        };
        Details::new(&"a".repeat(64), &record, Options::new(&log), "{{.ID}}")
    }

    #[test]
    fn tags_are_templates() {
        for (template, tag) in [
            ("", "aaaaaaaaaaaa"),
            ("plain", "plain"),
            (
                "{{.ImageName}}/{{.Name}}/{{.ImageID}}",
                "nginx/web/bbbbbbbbbbbb",
            ),
            (
                r#"{{index .ContainerLabels "com.a"}}{{index .ContainerLabels "no"}}"#,
                "1",
            ),
            (r#"{{upper (truncate .Name 2)}}"#, "WE"),
            (r#"{{join (split .ContainerName "/") "-"}}"#, "-web"),
        ] {
            assert_eq!(details(&[("tag", template)]).unwrap().tag, tag);
        }
        for template in [
            "{{.Nope}}",
            "{{",
            "{{range 100000}}x{{end}}",
            &"{{(".repeat(999),
        ] {
            assert!(details(&[("tag", template)]).is_err(), "{template}");
        }
    }

    #[test]
    fn attributes_are_selected_by_name_and_pattern() {
        let keys = |options: &[(&str, &str)]| {
            let details = details(options).unwrap();
            details.attributes.into_keys().collect::<Vec<_>>()
        };
        assert!(keys(&[]).is_empty());
        assert_eq!(
            keys(&[("env", "TIER,NO"), ("labels", "com.a")]),
            ["TIER", "com.a"]
        );
        assert_eq!(
            keys(&[("env-regex", "^TI"), ("labels-regex", "^b")]),
            ["TIER"]
        );
    }
}
