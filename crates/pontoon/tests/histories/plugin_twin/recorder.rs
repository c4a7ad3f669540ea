//! The plugins of one host, which record their calls and can give odd answers.
//!
//! `all` is a plugin of every kind. `macs` is an IPAM plugin that needs MAC addresses, and `old` one that fails to name its
//! capabilities. A network's options tell its plugins its `name`, the `style` of its routes, its links' `prefix`, and the `lease`
//! for endpoints without an address.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lab::Host;
use serde_json::{Value, json};

use crate::common::Shell as _;
use crate::common::plugin::{FakeAnswer, Plugin};

/// What a plugin with docker/go-plugins-helpers can send instead of the usual answer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Odd {
    Null,
    /// `{}`, which lacks all fields.
    Empty,
    /// All fields have Go's zero values.
    Zero,
    /// `Err` with the status 200.
    Err,
    /// `Err` with the status 500.
    Status500,
    /// The plugin lacks the method.
    Status404,
}

impl Odd {
    pub const ALL: [Self; 6] = [
        Self::Null,
        Self::Empty,
        Self::Zero,
        Self::Err,
        Self::Status500,
        Self::Status404,
    ];

    pub fn is_refusal(self) -> bool {
        matches!(self, Self::Err | Self::Status500 | Self::Status404)
    }
}

#[derive(Clone)]
pub struct Call {
    /// The volume or network that the call is about, or else the kind of plugin.
    pub subject: String,
    pub method: String,
    pub body: Value,
}

pub struct Recorder {
    state: Arc<Mutex<State>>,
    _plugins: Vec<Plugin>,
}

#[derive(Default)]
struct State {
    calls: Vec<Call>,
    odd_answer: Option<(&'static str, Odd)>,
    volumes: BTreeSet<String>,
    /// The ids of the mounts.
    mounts: BTreeSet<String>,
    /// The options and the IPv4 and IPv6 data of each network, by its id.
    networks: BTreeMap<String, Value>,
    /// The ids of the endpoints that have joined.
    joined: BTreeSet<String>,
    /// The FIFOs between `StartLogging` and `StopLogging`.
    logs: BTreeSet<String>,
    pools: BTreeSet<String>,
    addresses: BTreeSet<String>,
}

impl Recorder {
    pub fn start(host: &Host, dir: &Path) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let mut plugins = Vec::new();
        for name in ["all", "macs", "old"] {
            let serving = Serving {
                name,
                host: host.clone(),
                state: state.clone(),
            };
            plugins.push(Plugin::start_with(host, dir, name, |plugin| {
                plugin.intercept(move |method, body, usual| serving.serve(method, body, usual));
            }));
        }
        Self {
            state,
            _plugins: plugins,
        }
    }

    pub fn begin_history(&self) {
        *self.state.lock().unwrap() = State::default();
    }

    pub fn begin_step(&self, odd_answer: Option<(&'static str, Odd)>) {
        let mut state = self.state.lock().unwrap();
        state.calls.clear();
        state.odd_answer = odd_answer;
    }

    /// The calls since the step began.
    pub fn calls(&self) -> Vec<Call> {
        self.state.lock().unwrap().calls.clone()
    }

    /// What the engine has taken from the plugins and not returned.
    pub fn held(&self) -> Vec<String> {
        let state = self.state.lock().unwrap();
        vec![
            format!("mounts: {}", state.mounts.len()),
            format!("joined endpoints: {}", state.joined.len()),
            format!("logs: {}", state.logs.len()),
            format!("pools: {:?}", state.pools),
            format!("addresses: {:?}", state.addresses),
        ]
    }
}

struct Serving {
    name: &'static str,
    host: Host,
    state: Arc<Mutex<State>>,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn zeroed(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| (name.clone(), zeroed(value)))
            .collect(),
        Value::String(_) => json!(""),
        Value::Bool(_) => json!(false),
        _ => Value::Null,
    }
}

impl Serving {
    fn serve(&self, method: &str, body: &Value, usual: &dyn Fn() -> Value) -> FakeAnswer {
        let mut state = self.state.lock().unwrap();
        let call = Call {
            subject: state.subject(method, body),
            method: method.to_owned(),
            body: body.clone(),
        };
        state.calls.push(call);
        let odd = state
            .odd_answer
            .filter(|(odd_method, _)| *odd_method == method);
        let odd = odd.map(|(_, odd)| odd);
        // A removal takes place even if it reports an error, so that nothing is left for the next history.
        let removals = ["Unmount", "Delete", "Leave", "Release", "Stop"];
        let is_removal = removals.iter().any(|word| method.contains(word));
        let mut answer = Value::Null;
        if is_removal || !odd.is_some_and(Odd::is_refusal) {
            answer = self.work(&mut state, method, body, usual);
        }
        match odd {
            None if answer["Err"].is_string() => FakeAnswer::status(500, &answer.to_string()),
            None => FakeAnswer::Json(answer),
            Some(Odd::Null) => FakeAnswer::Json(Value::Null),
            Some(Odd::Empty) => FakeAnswer::Json(json!({})),
            Some(Odd::Zero) => FakeAnswer::Json(zeroed(&answer)),
            Some(Odd::Err) => FakeAnswer::Json(json!({"Err": "out of order"})),
            Some(Odd::Status500) => FakeAnswer::status(500, r#"{"Err":"out of order"}"#),
            Some(Odd::Status404) => FakeAnswer::status(404, "404 page not found\n"),
        }
    }

    fn work(
        &self,
        state: &mut State,
        method: &str,
        body: &Value,
        usual: &dyn Fn() -> Value,
    ) -> Value {
        match method.split_once('.').unwrap() {
            ("Plugin", _) if self.name == "all" => {
                json!({"Implements": ["VolumeDriver", "NetworkDriver", "IpamDriver", "LogDriver", "authz"]})
            }
            ("Plugin", _) => json!({"Implements": ["IpamDriver"]}),
            ("AuthZPlugin", _) => json!({"Allow": true}),
            ("VolumeDriver", method) => state.volume(method, body, &self.host.dir()),
            ("NetworkDriver", method) => self.network(state, method, body, usual),
            ("IpamDriver", "GetCapabilities") if self.name == "old" => {
                json!({"Err": "unknown method"})
            }
            ("IpamDriver", "GetCapabilities") => json!({"RequiresMACAddress": self.name == "macs"}),
            ("IpamDriver", "GetDefaultAddressSpaces") => usual(),
            ("IpamDriver", method) => state.ipam(method, body),
            ("LogDriver", "StartLogging") => {
                self.read_log(text(&body["File"]).into());
                state.logs.insert(text(&body["File"]));
                json!({})
            }
            ("LogDriver", "StopLogging") => {
                state.logs.remove(&text(&body["File"]));
                json!({})
            }
            _ => json!({}),
        }
    }

    fn network(
        &self,
        state: &mut State,
        method: &str,
        body: &Value,
        usual: &dyn Fn() -> Value,
    ) -> Value {
        let id = text(&body["NetworkID"]);
        let endpoint = text(&body["EndpointID"]);
        if method == "CreateNetwork" {
            state.networks.insert(id.clone(), body.clone());
        }
        let network = state.networks.get(&id).cloned().unwrap_or_default();
        let option = |name: &str| text(&network["Options"]["com.docker.network.generic"][name]);
        let style = option("style");
        let gateway = |data: &str| {
            text(&network[data][0]["Gateway"])
                .split('/')
                .next()
                .map(str::to_owned)
        };
        match method {
            "CreateEndpoint" if body["Interface"]["Address"] == "" => {
                usual();
                let address = option("lease");
                let address = address.replace('X', &text(&body["Options"]["number"]));
                json!({"Interface": {"Address": address}})
            }
            "Join" => {
                state.joined.insert(endpoint.clone());
                let prefix = option("prefix");
                let mut answer = json!({
                    "InterfaceName": {"SrcName": format!("rc{endpoint:.8}"), "DstPrefix": prefix},
                    "DisableGatewayService": true,
                });
                if style == "gateway" {
                    answer["Gateway"] = json!(gateway("IPv4Data"));
                    answer["GatewayIPv6"] = json!(gateway("IPv6Data"));
                }
                if style == "routes" {
                    let destination = format!("192.0.2.{}/32", prefix.len());
                    answer["StaticRoutes"] = json!([{"Destination": destination, "RouteType": 1}]);
                    if network["IPv6Data"][0].is_null() {
                        // The endpoint cannot use this gateway.
                        answer["GatewayIPv6"] = json!("fd00:1::1");
                    }
                }
                answer
            }
            "Leave" => {
                state.joined.remove(&endpoint);
                if style == "routes" {
                    // As Kathará does.
                    self.host.sh(&format!("ip link del ra{endpoint:.8}"));
                }
                json!({})
            }
            "DeleteEndpoint" => {
                usual();
                json!({})
            }
            "EndpointOperInfo" => json!({"Value": {}}),
            _ => usual(),
        }
    }

    /// Records the entries of a log's FIFO as calls, without their times.
    fn read_log(&self, fifo: PathBuf) {
        let state = self.state.clone();
        let mut fifo = std::fs::File::open(fifo).unwrap();
        std::thread::spawn(move || {
            let mut length = [0; 4];
            while fifo.read_exact(&mut length).is_ok() {
                let mut entry = vec![0; u32::from_be_bytes(length) as usize];
                fifo.read_exact(&mut entry).unwrap();
                // The source `stdout` takes 8 bytes, and the time 10.
                entry.drain(8..18);
                state.lock().unwrap().calls.push(Call {
                    subject: "log entries".to_owned(),
                    method: "LogDriver.(entry)".to_owned(),
                    body: json!(entry.escape_ascii().to_string()),
                });
            }
        });
    }
}

impl State {
    fn subject(&self, method: &str, body: &Value) -> String {
        let kind = method.split('.').next().unwrap();
        let name =
            |network: &Value| text(&network["Options"]["com.docker.network.generic"]["name"]);
        let subject = match kind {
            // The name of an anonymous volume is random.
            "VolumeDriver" if text(&body["Name"]).len() == 64 => "anonymous".to_owned(),
            "VolumeDriver" => text(&body["Name"]),
            "NetworkDriver" => name(self.networks.get(&text(&body["NetworkID"])).unwrap_or(body)),
            "IpamDriver" if body["PoolID"].is_null() => text(&body["Options"]["name"]),
            "IpamDriver" => text(&body["PoolID"]).split(' ').next().unwrap().to_owned(),
            _ => String::new(),
        };
        if subject.is_empty() {
            kind.to_owned()
        } else {
            subject
        }
    }

    /// Each volume has a file with its name.
    fn volume(&mut self, method: &str, body: &Value, dir: &Path) -> Value {
        let name = text(&body["Name"]);
        let folder = dir.join("shares").join(&name);
        match method {
            "Capabilities" => return json!({"Capabilities": {"Scope": "global"}}),
            "List" => {
                let volumes = self.volumes.iter().map(|name| json!({"Name": name}));
                return json!({"Volumes": Value::from_iter(volumes)});
            }
            "Create" => {
                std::fs::create_dir_all(&folder).unwrap();
                std::fs::write(folder.join("name"), format!("{name}\n")).unwrap();
                self.volumes.insert(name);
            }
            _ if !self.volumes.contains(&name) => return json!({"Err": "no such volume"}),
            "Get" => return json!({"Volume": {"Name": name, "Status": {"colour": "red"}}}),
            "Mount" => {
                self.mounts.insert(text(&body["ID"]));
                return json!({"Mountpoint": folder});
            }
            "Unmount" => drop(self.mounts.remove(&text(&body["ID"]))),
            "Remove" => drop(self.volumes.remove(&name)),
            _ => {}
        }
        json!({})
    }

    /// A pool's id is the network's name and the subnet. With the option `first`, the plugin offers that subnet first.
    fn ipam(&mut self, method: &str, body: &Value) -> Value {
        let id = text(&body["PoolID"]);
        let subnet = id.rsplit(' ').next().unwrap();
        let (base, prefix) = subnet.split_once("0/").unwrap_or_default();
        let mut address = text(&body["Address"]);
        match method {
            "RequestPool" => {
                let options = &body["Options"];
                let name = text(&options["name"]);
                let first = text(&options["first"]);
                let pool = if body["V6"] == true {
                    text(&options["subnet6"])
                } else if first.is_empty() || self.pools.contains(&format!("{name} {first}")) {
                    text(&options["subnet"])
                } else {
                    first
                };
                let id = format!("{name} {pool}");
                self.pools.insert(id.clone());
                json!({"PoolID": id, "Pool": pool})
            }
            "RequestAddress" => {
                if address.is_empty() {
                    let mut all = (100..200).map(|number| format!("{base}{number}"));
                    address = all.find(|ip| !self.addresses.contains(ip)).unwrap();
                }
                self.addresses.insert(address.clone());
                json!({"Address": format!("{address}/{prefix}")})
            }
            _ => {
                if method == "ReleasePool" {
                    self.pools.remove(&id);
                }
                self.addresses.remove(&address);
                json!({})
            }
        }
    }
}
