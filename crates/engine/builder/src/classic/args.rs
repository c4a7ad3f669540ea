//! The values of `ARG`: from the request, from the instruction, or from an `ARG` before the first stage.

use std::collections::{BTreeMap, BTreeSet};

use engine::toolkit::syntax::Variables;
use engine_types::Result;
use registry::Platform;

use crate::options::BuildOptions;

/// Steps get these without an `ARG`, in either case. They may have passwords, so they stay out of the image's history.
const PROXIES: [&str; 5] = [
    "ALL_PROXY",
    "FTP_PROXY",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
];

pub(super) struct Args {
    given: Variables,
    /// The defaults of the arguments that are declared before the first stage, and in the present one.
    global: BTreeMap<String, Option<String>>,
    stage_args: BTreeMap<String, Option<String>>,
    ever_declared: BTreeSet<String>,
}

fn is_proxy(name: &str) -> bool {
    PROXIES
        .iter()
        .any(|proxy| name == *proxy || name == proxy.to_ascii_lowercase())
}

impl Args {
    pub fn new(options: &BuildOptions) -> Result<Self> {
        let target = Platform::parse(&options.platform)?.unwrap_or_else(Platform::host);
        let mut global = BTreeMap::new();
        // Dockerfiles that were written for BuildKit rely on these.
        for (prefix, platform) in [("BUILD", Platform::host()), ("TARGET", target)] {
            for (name, value) in [
                ("PLATFORM", platform.to_string()),
                ("OS", platform.os),
                ("ARCH", platform.architecture),
                ("VARIANT", platform.variant),
            ] {
                global.insert(format!("{prefix}{name}"), Some(value));
            }
        }
        Ok(Self {
            given: options.args.clone(),
            global,
            stage_args: BTreeMap::new(),
            ever_declared: BTreeSet::new(),
        })
    }

    pub fn declare_global(&mut self, name: String, default: Option<String>) {
        self.ever_declared.insert(name.clone());
        let earlier = self.global.remove(&name).flatten();
        self.global.insert(name, default.or(earlier));
    }

    pub fn declare(&mut self, name: String, default: Option<String>) {
        self.ever_declared.insert(name.clone());
        self.stage_args.insert(name, default);
    }

    pub fn begin_stage(&mut self) {
        self.stage_args.clear();
    }

    pub fn global_values(&self) -> Variables {
        self.values_of(&self.global)
    }

    /// The arguments of the stage that have a value.
    pub fn values(&self) -> Variables {
        self.values_of(&self.stage_args)
    }

    fn values_of(&self, declared: &BTreeMap<String, Option<String>>) -> Variables {
        let mut values = self.given.clone();
        values.retain(|name, _| is_proxy(name));
        for (name, default) in declared {
            let global = self.global.get(name).and_then(Option::as_ref);
            if let Some(value) = self.given.get(name).or(default.as_ref()).or(global) {
                values.insert(name.clone(), value.clone());
            }
        }
        values
    }

    /// Whether an argument belongs into the history, and so decides about the cache.
    pub fn is_recorded(&self, name: &str) -> bool {
        self.stage_args.contains_key(name)
    }

    /// The arguments of the request that no `ARG` has asked for.
    pub fn unused(&self) -> Vec<&str> {
        let names = self.given.keys().map(String::as_str);
        names
            .filter(|name| !is_proxy(name) && !self.ever_declared.contains(*name))
            .collect()
    }
}
