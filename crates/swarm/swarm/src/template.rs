//! Expands templates such as `{{.Task.Slot}}` like SwarmKit: in a container's environment, mounts and host name, and in configs and
//! secrets that were created with `--template-driver golang`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use go_template::{Budget, Dialect, Value};
use swarm_wire::pb;

use crate::agent::Dependencies;
use crate::ext::task_name;

/// The budget of a task's mount sources, in bytes. The leader expands them for each task, many times.
const MOUNT_SOURCES: usize = 32 << 10;

/// The values that templates of one task can use, and the one budget that they all share.
pub struct Context {
    data: Value,
    budget: RefCell<Budget>,
}

impl Context {
    pub fn new(task: &pb::Task, node: &pb::NodeDescription) -> Self {
        let service = task.service_annotations.clone().unwrap_or_default();
        let platform = node.platform.clone().unwrap_or_default();
        let slot = match task.slot {
            0 => task.node_id.clone(),
            slot => slot.to_string(),
        };
        let platform = Value::fields([
            ("Architecture", platform.architecture.into()),
            ("OS", platform.os.into()),
        ]);
        let service = Value::fields([
            ("ID", task.service_id.as_str().into()),
            ("Name", service.name.into()),
            ("Labels", Value::map(&service.labels)),
        ]);
        let node = Value::fields([
            ("ID", task.node_id.as_str().into()),
            ("Hostname", node.hostname.as_str().into()),
            ("Platform", platform),
        ]);
        let task = Value::fields([
            ("ID", task.id.as_str().into()),
            ("Name", task_name(task).into()),
            ("Slot", slot.into()),
        ]);
        Self {
            data: Value::fields([("Service", service), ("Node", node), ("Task", task)]),
            budget: RefCell::default(),
        }
    }

    /// Creates a context for nothing but the sources of a task's mounts.
    pub(crate) fn for_mount_sources(task: &pb::Task, node: &pb::NodeDescription) -> Self {
        let context = Self::new(task, node);
        context.budget.replace(Budget::new(MOUNT_SOURCES));
        context
    }

    fn run(&self, text: &str, dialect: Dialect<'_>) -> Result<String, String> {
        go_template::expand_within(text, dialect, &self.data, &mut self.budget.borrow_mut())
    }

    pub(crate) fn expand(&self, text: &str) -> Result<String, String> {
        if !text.contains("{{") {
            return Ok(text.to_owned());
        }
        self.run(text, Dialect::Service)
    }

    /// Expands the templates in a container's environment, mounts and host name.
    pub fn container(&self, spec: &pb::ContainerSpec) -> Result<pb::ContainerSpec, String> {
        let mut spec = spec.clone();
        for variable in &mut spec.env {
            if let Some((name, value)) = variable.split_once('=') {
                let value = self.expand(value).map_err(|e| {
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
            .expand(&spec.hostname)
            .map_err(|e| format!("expanding hostname failed: {e}"))?;
        Ok(spec)
    }

    fn mount(&self, mount: &mut pb::Mount) -> Result<(), String> {
        let replace = |what: &str, text: &mut String| {
            let expanded = self.expand(text);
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
        let Some(text) = template_text(templating, &data)? else {
            return Ok(data);
        };
        let lookup = lookup(container, &**dependencies);
        Ok(self.run(text, Dialect::Payload(&lookup))?.into())
    }
}

/// Checks the syntax of a template when its config or secret is created. What it refers to is only known on the node.
pub fn check_payload(templating: Option<&pb::Driver>, data: &[u8]) -> Result<(), String> {
    let unused = |_: &str, _: &str| Ok(String::new());
    match template_text(templating, data)? {
        Some(text) => go_template::check(text, Dialect::Payload(&unused)),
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
fn lookup(
    container: &pb::ContainerSpec,
    dependencies: &dyn Dependencies,
) -> impl Fn(&str, &str) -> Result<String, String> {
    // A template may call these in a loop. The lists are reversed, so that the first of equal names counts.
    let env = container.env.iter().rev();
    let env = BTreeMap::from_iter(env.filter_map(|variable| variable.split_once('=')));
    let mut secrets = BTreeMap::new();
    for secret in container.secrets.iter().rev() {
        if let Some(pb::secret_reference::Target::File(file)) = &secret.target {
            secrets.insert(file.name.as_str(), &secret.secret_id);
        }
    }
    let mut configs = BTreeMap::new();
    for config in container.configs.iter().rev() {
        if let Some(pb::config_reference::Target::File(file)) = &config.target {
            configs.insert(file.name.as_str(), &config.config_id);
        }
    }
    move |function, name| {
        let data = match function {
            "env" => return Ok(env.get(name).copied().unwrap_or_default().to_owned()),
            "secret" => secrets
                .get(name)
                .and_then(|id| Some(dependencies.secret(id)?.spec?.data)),
            _ => configs
                .get(name)
                .and_then(|id| Some(dependencies.config(id)?.spec?.data)),
        };
        let data = data.ok_or_else(|| format!("{function} target {name} not found"))?;
        String::from_utf8(data).map_err(|_| format!("{function} {name} is not UTF-8 text"))
    }
}
