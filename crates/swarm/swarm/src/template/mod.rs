//! Expands templates such as `{{.Task.Slot}}` like SwarmKit: in a container's environment, mounts and host name, and in configs and
//! secrets that were created with `--template-driver golang`.

mod engine;

use std::collections::BTreeMap;
use std::sync::Arc;

use gotmpl::{Value, tmap};
use swarm_wire::pb;

use crate::agent::Dependencies;
use crate::ext::task_name;
use engine::Function;

/// The values that templates of one task can use.
pub struct Context(Value);

impl Context {
    pub fn new(task: &pb::Task, node: &pb::NodeDescription) -> Self {
        let service = task.service_annotations.clone().unwrap_or_default();
        let platform = node.platform.clone().unwrap_or_default();
        let slot = match task.slot {
            0 => task.node_id.clone(),
            slot => slot.to_string(),
        };
        Self(tmap! {
            "Service" => tmap! {
                "ID" => task.service_id, "Name" => service.name, "Labels" => service.labels,
            },
            "Node" => tmap! {
                "ID" => task.node_id,
                "Hostname" => node.hostname,
                "Platform" => tmap! { "Architecture" => platform.architecture, "OS" => platform.os },
            },
            "Task" => tmap! { "ID" => task.id, "Name" => task_name(task), "Slot" => slot },
        })
    }

    fn expand(&self, text: &str, functions: &[(&'static str, Function)]) -> Result<String, String> {
        match text.contains("{{") {
            true => engine::execute(&engine::parse(text, functions)?, &self.0),
            false => Ok(text.to_owned()),
        }
    }

    /// Expands the templates in a container's environment, mounts and host name.
    pub fn container(&self, spec: &pb::ContainerSpec) -> Result<pb::ContainerSpec, String> {
        let mut spec = spec.clone();
        for variable in &mut spec.env {
            if let Some((name, value)) = variable.split_once('=') {
                let value = self.expand(value, &[]).map_err(|e| {
                    format!("expanding env failed: expanding env {variable:?}: {e}")
                })?;
                *variable = format!("{name}={value}");
            }
        }
        for mount in &mut spec.mounts {
            self.mount(mount)
                .map_err(|e| format!("expanding mounts failed: {e}"))?;
        }
        spec.hostname = self
            .expand(&spec.hostname, &[])
            .map_err(|e| format!("expanding hostname failed: {e}"))?;
        Ok(spec)
    }

    fn mount(&self, mount: &mut pb::Mount) -> Result<(), String> {
        let replace = |what: &str, text: &mut String| {
            let expanded = self.expand(text, &[]);
            *text = expanded.map_err(|e| format!("expanding {what} {text:?}: {e}"))?;
            Ok::<_, String>(())
        };
        replace("mount source", &mut mount.source)?;
        replace("mount target", &mut mount.target)?;
        let Some(volume) = &mut mount.volume_options else {
            return Ok(());
        };
        let each = |what: &str, map: &mut BTreeMap<String, String>| {
            map.values_mut().try_for_each(|value| replace(what, value))
        };
        each("volume label", &mut volume.labels)?;
        let driver = volume.driver_config.as_mut();
        driver.map_or(Ok(()), |driver| {
            each("volume driver option", &mut driver.options)
        })
    }

    /// Expands the data of a config or secret for the task.
    pub fn payload(
        &self,
        templating: Option<&pb::Driver>,
        data: Vec<u8>,
        container: &pb::ContainerSpec,
        dependencies: &Arc<dyn Dependencies>,
    ) -> Result<Vec<u8>, String> {
        match template_text(templating, &data)? {
            Some(text) => Ok(self
                .expand(text, &functions(container, dependencies))?
                .into()),
            None => Ok(data),
        }
    }
}

/// Expands a template that does not refer to the task's node.
pub(crate) fn without_node(task: &pb::Task, text: &str) -> Result<String, String> {
    if !text.contains("{{") {
        return Ok(text.to_owned());
    }
    Context::new(task, &pb::NodeDescription::default()).expand(text, &[])
}

/// Checks the syntax of a template when its config or secret is created. What it refers to is only known on the node.
pub fn check_payload(templating: Option<&pb::Driver>, data: &[u8]) -> Result<(), String> {
    let unused: Function = Arc::new(|_| Ok(String::new()));
    let functions = ["config", "env", "secret"].map(|name| (name, unused.clone()));
    match template_text(templating, data)? {
        Some(text) => engine::parse(text, &functions).map(drop),
        None => Ok(()),
    }
}

fn template_text<'a>(
    templating: Option<&pb::Driver>,
    data: &'a [u8],
) -> Result<Option<&'a str>, String> {
    match templating.map(|driver| driver.name.as_str()) {
        None => Ok(None),
        Some("golang") => match std::str::from_utf8(data) {
            Ok(text) => Ok(Some(text)),
            Err(_) => Err("template is not UTF-8 text".into()),
        },
        Some(other) => Err(format!(
            "unrecognized template type {other:?}: want \"golang\""
        )),
    }
}

/// The functions of templates in configs and secrets: `secret "name"` and `config "name"`, by file name in the container, and
/// `env "NAME"`.
fn functions(
    container: &pb::ContainerSpec,
    dependencies: &Arc<dyn Dependencies>,
) -> [(&'static str, Function); 3] {
    let text = |kind: &str, name: &str, data: Option<Vec<u8>>| {
        let data = data.ok_or_else(|| format!("{kind} target {name} not found"))?;
        String::from_utf8(data).map_err(|_| format!("{kind} {name} is not UTF-8 text"))
    };
    let (env, secrets, configs) = (
        container.env.clone(),
        container.secrets.clone(),
        container.configs.clone(),
    );
    let (secret_data, config_data) = (dependencies.clone(), dependencies.clone());
    [
        (
            "secret",
            Arc::new(move |name| {
                let named = |r: &&pb::SecretReference| matches!(&r.target, Some(pb::secret_reference::Target::File(f)) if f.name == name);
                let found = secrets.iter().find(named);
                let found = found.and_then(|r| secret_data.secret(&r.secret_id));
                text("secret", name, found.and_then(|s| s.spec).map(|s| s.data))
            }),
        ),
        (
            "config",
            Arc::new(move |name| {
                let named = |r: &&pb::ConfigReference| matches!(&r.target, Some(pb::config_reference::Target::File(f)) if f.name == name);
                let found = configs.iter().find(named);
                let found = found.and_then(|r| config_data.config(&r.config_id));
                text("config", name, found.and_then(|c| c.spec).map(|c| c.data))
            }),
        ),
        (
            "env",
            Arc::new(move |name| {
                let mut pairs = env.iter().filter_map(|variable| variable.split_once('='));
                let found = pairs.find(|(key, _)| *key == name);
                Ok(found.map_or_else(String::new, |(_, value)| value.to_owned()))
            }),
        ),
    ]
}
