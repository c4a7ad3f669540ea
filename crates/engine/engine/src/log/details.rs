//! Facts about a container that go with its log messages: its tag (`--log-opt tag={{.Name}}`), labels and variables.

use std::collections::BTreeMap;

use encodings::percent;
use engine_types::container::LogConfig;
use engine_types::id::short;
use engine_types::syntax::regexps;
use engine_types::{Error, Result};
use go_template::{Dialect, Value};

use crate::model::log_drivers::is_log_plugin;
use crate::model::log_options::Options;
use crate::model::record::Record;

/// Maximum size of a tag in bytes. It goes with each message.
const MAX_TAG: usize = 4 << 10;
/// The same for all attributes of a record.
const MAX_ATTRIBUTES: usize = 256 << 10;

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
        details.tag = details.render(template, record, options)?;
        Ok(details)
    }

    fn attributes_with_tag(&self) -> BTreeMap<String, String> {
        let mut attributes = self.attributes.clone();
        if !self.tag.is_empty() {
            attributes.insert("tag".to_owned(), self.tag.clone());
        }
        attributes
    }

    /// The field `attrs` of each record of `json-file`. `None` if it would be empty.
    pub fn json(&self) -> Result<Option<Vec<u8>>> {
        let attributes = self.attributes_with_tag();
        let json = serde_json::to_vec(&attributes).map_err(Error::system)?;
        if json.len() > MAX_ATTRIBUTES {
            return Err(Error::invalid(format!(
                "the labels and variables for each line of the log are longer than {MAX_ATTRIBUTES} bytes"
            )));
        }
        Ok((!attributes.is_empty()).then_some(json))
    }

    /// `docker logs --details` puts this before each line: `label=value,tag=value`, escaped as in URLs.
    pub fn text(&self) -> String {
        let attributes = self.attributes_with_tag();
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
    fn render(&self, template: &str, record: &Record, options: Options<'_>) -> Result<String> {
        let argv = record.argv();
        let labels = record.config.labels.iter().flatten();
        let data = Value::fields([
            ("ID", short(&self.id).into()),
            ("FullID", self.id.as_str().into()),
            ("Name", self.name.as_str().into()),
            ("Command", self.command.as_str().into()),
            ("ImageID", short(&self.image_id).into()),
            ("ImageFullID", self.image_id.as_str().into()),
            ("ImageName", self.image.as_str().into()),
            ("Hostname", self.hostname.as_str().into()),
            ("Config", Value::map(options.all())),
            ("ContainerID", self.id.as_str().into()),
            ("ContainerName", format!("/{}", self.name).into()),
            (
                "ContainerEntrypoint",
                argv.first().cloned().unwrap_or_default().into(),
            ),
            ("ContainerArgs", Value::list(argv.iter().skip(1))),
            ("ContainerImageID", self.image_id.as_str().into()),
            ("ContainerImageName", self.image.as_str().into()),
            ("ContainerCreated", time(&self.created)),
            (
                "ContainerEnv",
                Value::list(record.config.env.iter().flatten()),
            ),
            ("ContainerLabels", Value::map(labels)),
            ("LogPath", Value::Opaque(None)),
            ("DaemonName", "docker".into()),
        ]);
        let tag = go_template::expand(template, Dialect::LogTag, &data).map_err(Error::invalid)?;
        if tag.len() > MAX_TAG {
            return Err(Error::invalid(format!(
                "the log tag is longer than {MAX_TAG} bytes"
            )));
        }
        Ok(tag)
    }
}

/// Converts RFC 3339 text into a time that prints as Go's does.
fn time(text: &str) -> Value {
    let time = text.parse::<jiff::Timestamp>().ok();
    let printed = time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string());
    Value::Opaque(printed.map(Into::into))
}

/// Checks the tag and the regular expressions of the daemon's default options, as far as that works without a container.
pub fn check_log_details(log: &LogConfig) -> Result<()> {
    if log.r#type == "none" || is_log_plugin(&log.r#type) {
        return Ok(());
    }
    let options = Options::new(log);
    attributes(&Record::default(), options)?;
    go_template::check(options.text("tag"), Dialect::LogTag).map_err(Error::invalid)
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
    use super::*;

    fn details(options: &[(&str, &str)]) -> Result<Details> {
        let mut record = Record {
            name: "web".into(),
            image_id: format!("sha256:{}", "b".repeat(64)),
            ..Record::default()
        };
        record.created.0 = "2026-01-02T03:04:05.120000000Z".into();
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
            ("{{.ContainerCreated}}", "2026-01-02 03:04:05.12 +0000 UTC"),
            ("{{.Config.tag}}", "{{.Config.tag}}"),
        ] {
            assert_eq!(details(&[("tag", template)]).unwrap().tag, tag);
        }
        for template in [
            "{{.Nope}}",
            "{{",
            "{{.}}",
            "{{range 100000}}x{{end}}",
            "{{$a := .ID}}{{range 24}}{{$a = print $a $a}}{{end}}x",
            &"{{(".repeat(999),
        ] {
            assert!(details(&[("tag", template)]).is_err(), "{template}");
        }
    }

    #[test]
    fn defaults_are_checked_without_a_container() {
        let check = |name: &str, value: &str| {
            check_log_details(&LogConfig {
                r#type: "json-file".into(),
                config: Some([(name.to_owned(), value.to_owned())].into()),
            })
        };
        assert!(check("tag", "{{index .ContainerArgs 1}}").is_ok());
        assert!(check("tag", "{{.Name").is_err());
        assert!(check("labels-regex", "(?x)a").is_err());
        assert!(check("env-regex", "(").is_err());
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
