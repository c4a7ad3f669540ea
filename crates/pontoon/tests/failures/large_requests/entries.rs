//! Valid entries for the API's lists and maps: an invalid one would be refused before it costs anything.

use serde_json::{Value, json};

use super::fields::{Field, Kind, Step};

/// The ids of the objects that entries refer to.
pub struct Objects {
    pub secret: String,
    pub config: String,
}

fn address(n: usize) -> String {
    format!("10.{}.{}.{}", 200 + n / 62_500, n / 250 % 250, 1 + n % 250)
}

fn port(n: usize) -> String {
    let protocol = ["tcp", "udp"][n / 65_535];
    format!("{}/{protocol}", 1 + n % 65_535)
}

impl Objects {
    /// Returns a request in which `field` has `value`.
    pub fn with(&self, mut request: Value, field: &Field, value: Value) -> Value {
        let mut place = &mut request;
        let mut name = "";
        for step in &field.path {
            place = match step {
                Step::Field(field) => {
                    name = field;
                    &mut place[name]
                }
                Step::Entry(kind) => {
                    if place.is_null() || *place == json!({}) {
                        *place = self.many(name, *kind, 1);
                    }
                    match place {
                        Value::Object(map) => map.values_mut().next().unwrap(),
                        list => &mut list[0],
                    }
                }
            };
            // A list has texts unless it is named below, although its type may have fields.
            if place.is_string() {
                *place = Value::Null;
            }
        }
        *place = value;
        request
    }

    pub fn many(&self, field: &str, kind: Kind, count: usize) -> Value {
        if kind == Kind::Map {
            return Value::from_iter((0..count).map(|n| map_entry(field, n)));
        }
        Value::from_iter((0..count).map(|n| self.list_entry(field, n)))
    }

    fn list_entry(&self, field: &str, n: usize) -> Value {
        let file = json!({"Name": format!("f{n}"), "UID": "0", "GID": "0", "Mode": 0o444});
        match field {
            "Cmd" | "Entrypoint" | "Command" | "Args" => json!("true"),
            "Test" => json!(if n == 0 { "CMD" } else { "true" }),
            "Env" => json!(format!("V{n}=1")),
            "Binds" => json!(format!("/dev/null:/m/{n}")),
            "Mounts" => json!({"Type": "tmpfs", "Target": format!("/m/{n}")}),
            "MaskedPaths" | "ReadonlyPaths" => json!(format!("/proc/{n}")),
            "VolumesFrom" => json!("peer"),
            "Links" => json!(format!("peer:a{n}")),
            "CapAdd" | "CapDrop" | "CapabilityAdd" | "CapabilityDrop" => json!("CAP_KILL"),
            "Dns" | "Nameservers" => json!(address(n)),
            "LinkLocalIPs" => json!(format!("169.254.{}.{}", n / 250, 1 + n % 250)),
            "ExtraHosts" => json!(format!("h{n}:{}", address(n))),
            "Hosts" => json!(format!("{} h{n}", address(n))),
            "GroupAdd" | "Groups" => json!(n.to_string()),
            "SecurityOpt" => json!("no-new-privileges"),
            "ConsoleSize" => json!(24),
            "Devices" => json!({
                "PathOnHost": "/dev/null", "PathInContainer": format!("/dev/n{n}"), "CgroupPermissions": "r",
            }),
            "DeviceCgroupRules" => json!(format!("c 240:{n} r")),
            "DeviceRequests" => json!({"Driver": "cdi", "DeviceIDs": [format!("a.example/b={n}")]}),
            "Ulimits" => json!({"Name": "nofile", "Soft": 1024, "Hard": 1024}),
            "Secrets" => json!({"SecretID": self.secret, "SecretName": "key", "File": file}),
            "Configs" => json!({"ConfigID": self.config, "ConfigName": "page", "File": file}),
            "Constraints" => json!(format!("node.labels.l{n}!=v")),
            "Preferences" => json!({"Spread": {"SpreadDescriptor": format!("node.labels.l{n}")}}),
            "Platforms" => json!({"OS": "linux"}),
            "GenericResources" => {
                json!({"DiscreteResourceSpec": {"Kind": format!("k{n}"), "Value": 1}})
            }
            "Networks" => json!({"Target": "att"}),
            "Ports" => json!({"TargetPort": 80, "PublishedPort": 10_000 + n % 50_000}),
            "Config" => json!({"Subnet": format!("10.{}.{}.0/24", 200 + n / 250, n % 250)}),
            "ExternalCAs" => {
                json!({"Protocol": "cfssl", "URL": format!("https://127.0.0.1:1/{n}")})
            }
            _ if field.starts_with("Blkio") => {
                json!({"Path": "/dev/null", "Rate": 1, "Weight": 10})
            }
            _ => json!(format!("t{n}")),
        }
    }
}

fn map_entry(field: &str, n: usize) -> (String, Value) {
    match field {
        "ExposedPorts" => (port(n), json!({})),
        "PortBindings" => (port(n), json!([{"HostPort": (1 + n % 65_535).to_string()}])),
        "Volumes" => (format!("/v/{n}"), json!({})),
        "Tmpfs" => (format!("/t/{n}"), json!("")),
        "Sysctls" => (format!("net.k{n}"), json!("1")),
        "EndpointsConfig" => (format!("n{n}"), json!({})),
        "AuxiliaryAddresses" => (format!("a{n}"), json!(address(n))),
        _ => (format!("k{n}"), json!("v")),
    }
}
