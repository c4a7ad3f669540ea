//! A plugin that creates real bridges, veth pairs and volumes on a lab host, and can be told to misbehave.
//!
//! It has its own HTTP and JSON code, so that it shares none with the code under test.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use lab::Host;
use serde_json::{Value, json};

use super::{Shell as _, is_docker, wait_until};

/// A wrong answer to a call.
#[derive(Clone, Debug)]
pub enum FakeAnswer {
    Json(Value),
    Raw(Vec<u8>),
    /// Never answers.
    Hang,
    /// Closes the connection.
    Close,
}

impl FakeAnswer {
    /// An answer with another status than 200.
    pub fn status(code: u16, body: &str) -> Self {
        let length = body.len();
        let head = format!("HTTP/1.1 {code} No\r\nConnection: close\r\nContent-Length: {length}");
        Self::Raw(format!("{head}\r\n\r\n{body}").into_bytes())
    }
}

/// Gets a call's method and body, and a function that does the plugin's usual work and returns its answer.
type Interceptor = dyn Fn(&str, &Value, &dyn Fn() -> Value) -> FakeAnswer + Send + Sync;

pub struct Plugin {
    pub name: String,
    socket: PathBuf,
    inner: Arc<Inner>,
}

struct Inner {
    host: Host,
    stop: AtomicBool,
    next: AtomicU32,
    calls: Mutex<Vec<(String, Value)>>,
    fake_answers: Mutex<BTreeMap<String, FakeAnswer>>,
    interceptor: OnceLock<Box<Interceptor>>,
    /// The hosts that a global driver joins its bridges with, by VXLAN.
    peers: OnceLock<Vec<Host>>,
}

/// The directory where the engine under test looks for plugins: a fixed one for dockerd, else `temporary`.
pub fn plugin_dir(temporary: &tempfile::TempDir) -> PathBuf {
    match is_docker() {
        true => "/run/docker/plugins".into(),
        false => temporary.path().into(),
    }
}

impl Plugin {
    pub fn start(host: &Host, dir: &std::path::Path, name: &str) -> Self {
        Self::start_with(host, dir, name, |_| {})
    }

    /// Starts a driver whose networks span these hosts. Each network needs another option `vni`; the default is 4711.
    pub fn start_global(host: &Host, dir: &std::path::Path, name: &str, hosts: &[Host]) -> Self {
        Self::start_with(host, dir, name, |plugin| plugin.connect(hosts))
    }

    /// Joins the bridges of new networks with those of these hosts.
    pub fn connect(&self, hosts: &[Host]) {
        let peers = hosts
            .iter()
            .filter(|other| other.name != self.inner.host.name);
        self.inner.peers.get_or_init(|| peers.cloned().collect());
    }

    /// Calls `prepare` before the first answer. A swarm's node activates each plugin as soon as it appears.
    pub fn start_with(
        host: &Host,
        dir: &std::path::Path,
        name: &str,
        prepare: impl FnOnce(&Self),
    ) -> Self {
        let name = format!("{name}{}", std::process::id());
        std::fs::create_dir_all(dir).unwrap();
        let socket = dir.join(format!("{name}.sock"));
        let listener = UnixListener::bind(&socket).unwrap();
        let inner = Arc::new(Inner {
            host: host.clone(),
            stop: AtomicBool::new(false),
            next: AtomicU32::new(2),
            calls: Mutex::default(),
            fake_answers: Mutex::default(),
            interceptor: OnceLock::new(),
            peers: OnceLock::new(),
        });
        let server = inner.clone();
        let plugin = Self {
            name,
            socket,
            inner,
        };
        prepare(&plugin);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if server.stop.load(Ordering::Relaxed) {
                    return;
                }
                let inner = server.clone();
                std::thread::spawn(move || inner.serve(stream));
            }
        });
        plugin
    }

    /// Creates and enables a managed plugin that relays to this one, on the machine's own Python.
    pub fn install(&self, name: &str) {
        let host = &self.inner.host;
        let dir = host.dir().join(format!("managed-{name}"));
        let rootfs = dir.join("rootfs");
        std::fs::create_dir_all(&rootfs).unwrap();
        for top in ["bin", "lib", "lib64"] {
            std::os::unix::fs::symlink(format!("usr/{top}"), rootfs.join(top)).unwrap();
        }
        std::fs::write(rootfs.join("relay.py"), include_str!("plugin_relay.py")).unwrap();
        let bind = |source: Value, destination: &str| json!({"source": source, "destination": destination, "type": "bind", "options": ["rbind"]});
        let types = ["networkdriver", "ipamdriver"].map(|kind| format!("docker.{kind}/1.0"));
        let config = json!({
            "entrypoint": ["/usr/bin/python3", "/relay.py", format!("/real/{}.sock", self.name)],
            "interface": {"socket": "relay.sock", "types": types},
            "mounts": [bind(json!("/usr"), "/usr"), bind(json!(self.socket.parent()), "/real")],
        });
        std::fs::write(dir.join("config.json"), config.to_string()).unwrap();
        host.ok(&format!(
            "docker plugin create {name} {} && docker plugin enable {name}",
            dir.display()
        ));
    }

    /// Answers each call of `method` like this from now on.
    pub fn fake(&self, method: &str, answer: FakeAnswer) {
        let mut fake_answers = self.inner.fake_answers.lock().unwrap();
        fake_answers.insert(method.into(), answer);
    }

    /// Lets an [`Interceptor`] answer all calls that have no fake answer.
    pub fn intercept(
        &self,
        answer: impl Fn(&str, &Value, &dyn Fn() -> Value) -> FakeAnswer + Send + Sync + 'static,
    ) {
        assert!(self.inner.interceptor.set(Box::new(answer)).is_ok());
    }

    /// Ends all fake answers.
    pub fn answer_normally(&self) {
        self.inner.fake_answers.lock().unwrap().clear();
    }

    /// Takes the calls received since the last time: method and body, in order.
    pub fn calls(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut *self.inner.calls.lock().unwrap())
    }

    /// Returns the bodies of a method's calls, without taking them.
    pub fn bodies(&self, method: &str) -> Vec<Value> {
        let calls = self.inner.calls.lock().unwrap();
        let found = calls.iter().filter(|(called, _)| called == method);
        found.map(|(_, body)| body.clone()).collect()
    }

    /// Waits for a call that passes the test, and returns its body.
    #[track_caller]
    pub fn wait_for(&self, method: &str, test: impl Fn(&Value) -> bool) -> Value {
        let find = || self.bodies(method).into_iter().find(&test);
        wait_until(60, &format!("the plugin gets {method}"), || {
            find().is_some()
        });
        find().unwrap()
    }

    pub fn methods(&self) -> Vec<String> {
        let calls = self.calls().into_iter();
        calls.map(|(method, _)| method).collect()
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        self.inner.stop.store(true, Ordering::Relaxed);
        let _ = UnixStream::connect(&self.socket);
        let _ = std::fs::remove_file(&self.socket);
    }
}

impl Inner {
    fn serve(&self, stream: UnixStream) {
        let mut reader = BufReader::new(stream.try_clone().unwrap());
        let mut stream = stream;
        while let Some((method, body)) = request(&mut reader) {
            self.calls
                .lock()
                .unwrap()
                .push((method.clone(), body.clone()));
            let fake = self.fake_answers.lock().unwrap().get(&method).cloned();
            let usual = || self.answer(&method, &body);
            let intercepted = || Some(self.interceptor.get()?(&method, &body, &usual));
            let text = match fake.or_else(intercepted) {
                None => usual().to_string(),
                Some(FakeAnswer::Json(value)) => value.to_string(),
                Some(FakeAnswer::Raw(bytes)) => {
                    let _ = stream.write_all(&bytes);
                    return;
                }
                Some(FakeAnswer::Hang) => {
                    while !self.stop.load(Ordering::Relaxed) {
                        std::thread::sleep(Duration::from_millis(50));
                    }
                    return;
                }
                Some(FakeAnswer::Close) => return,
            };
            let head = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.plugins.v1.2+json\r\nContent-Length: {}\r\n\r\n",
                text.len()
            );
            if stream.write_all((head + &text).as_bytes()).is_err() {
                return;
            }
        }
    }

    fn answer(&self, method: &str, body: &Value) -> Value {
        let text = |key: &str| body[key].as_str().unwrap_or_default().to_string();
        let short = |key: &str| text(key).chars().take(8).collect::<String>();
        let (network, endpoint) = (short("NetworkID"), short("EndpointID"));
        let run_all = |lines: &[String]| {
            for line in lines {
                let output = self.host.sh(line);
                if output.status != 0 {
                    return json!({ "Err": format!("{line}: {}", output.stderr.trim()) });
                }
            }
            json!({})
        };
        let gateway = |v6: bool| {
            let data = if v6 { "IPv6Data" } else { "IPv4Data" };
            body[data][0]["Gateway"].as_str().map(str::to_string)
        };
        let peers = self.peers.get();
        match method {
            "NetworkDriver.GetCapabilities" if peers.is_some() => json!({ "Scope": "global" }),
            "NetworkDriver.AllocateNetwork" => {
                let mut options = body["Options"].as_object().cloned().unwrap_or_default();
                options.entry("vni").or_insert("4711".into());
                json!({ "Options": options })
            }
            "NetworkDriver.CreateNetwork" if peers.is_some() => {
                let vni = body["Options"]["com.docker.network.generic"]["vni"].as_str();
                let mut lines = vec![
                    format!("ip link add rb{network} up type bridge"),
                    format!(
                        "ip link add rv{network} up master rb{network} type vxlan id {} dstport 4790",
                        vni.unwrap_or("none")
                    ),
                ];
                lines.extend(peers.into_iter().flatten().map(|peer| {
                    format!(
                        "bridge fdb append 00:00:00:00:00:00 dev rv{network} dst {}",
                        peer.addr
                    )
                }));
                run_all(&lines)
            }
            "NetworkDriver.DeleteNetwork" if peers.is_some() => run_all(&[format!(
                "ip link del rv{network} && ip link del rb{network}"
            )]),
            "Plugin.Activate" => {
                json!({ "Implements": ["NetworkDriver", "IpamDriver", "VolumeDriver"] })
            }
            "NetworkDriver.GetCapabilities" => {
                json!({ "Scope": "local", "ConnectivityScope": "local" })
            }
            "NetworkDriver.CreateNetwork" => {
                let bridge = format!("rb{network}");
                let mut lines = vec![format!(
                    "ip link add {bridge} type bridge && ip link set {bridge} up"
                )];
                lines.extend(
                    [gateway(false), gateway(true)]
                        .into_iter()
                        .flatten()
                        .map(|gateway| format!("ip addr add {gateway} dev {bridge}")),
                );
                run_all(&lines)
            }
            "NetworkDriver.DeleteNetwork" => run_all(&[format!("ip link del rb{network}")]),
            "NetworkDriver.CreateEndpoint" => {
                let result = run_all(&[
                    format!("ip link add ra{endpoint} type veth peer name rc{endpoint}"),
                    format!("ip link set ra{endpoint} master rb{network} up"),
                ]);
                let assigned = body["Interface"]["Address"].as_str();
                if result != json!({}) || assigned.is_some_and(|address| !address.is_empty()) {
                    return result;
                }
                // The network's IPAM driver is `null`: the network driver chooses addresses.
                let n = self.next.fetch_add(1, Ordering::Relaxed);
                json!({ "Interface": { "Address": format!("10.99.0.{n}/24") } })
            }
            "NetworkDriver.DeleteEndpoint" => run_all(&[format!("ip link del ra{endpoint}")]),
            "NetworkDriver.Join" => json!({
                "InterfaceName": { "SrcName": format!("rc{endpoint}"), "DstPrefix": "plug" },
                "Gateway": "",
                // A container on two networks cannot have this route twice.
                "StaticRoutes": peers.is_none().then(|| json!([{ "Destination": "192.0.2.0/24", "RouteType": 1, "NextHop": "" }])),
                "DisableGatewayService": true,
            }),
            "NetworkDriver.EndpointOperInfo" => json!({ "Value": {
                "com.docker.network.portmap": [{ "Proto": 6, "Port": 80, "HostIP": "0.0.0.0", "HostPort": 4711 }],
            } }),
            "IpamDriver.GetCapabilities" => {
                json!({ "RequiresMACAddress": true, "RequiresRequestReplay": true })
            }
            "IpamDriver.GetDefaultAddressSpaces" => {
                json!({ "LocalDefaultAddressSpace": "here", "GlobalDefaultAddressSpace": "there" })
            }
            "IpamDriver.RequestPool" => {
                let pool = match text("Pool").as_str() {
                    "" => "10.77.0.0/16".to_string(),
                    pool => pool.to_string(),
                };
                json!({ "PoolID": format!("pool-{pool}"), "Pool": pool })
            }
            "IpamDriver.RequestAddress" => {
                let pool = text("PoolID").replace("pool-", "");
                let (net, prefix) = pool.split_once('/').unwrap();
                let base = net.rsplit_once('.').unwrap().0;
                let address = match (
                    text("Address").as_str(),
                    &body["Options"]["RequestAddressType"],
                ) {
                    ("", Value::String(_)) => format!("{base}.254"),
                    ("", _) => {
                        format!("{base}.{}", 100 + self.next.fetch_add(1, Ordering::Relaxed))
                    }
                    (address, _) => address.to_string(),
                };
                json!({ "Address": format!("{address}/{prefix}") })
            }
            method if method.starts_with("VolumeDriver.") => self.volume(method, &text("Name")),
            _ => json!({}),
        }
    }

    /// Volumes are folders on the lab host.
    fn volume(&self, method: &str, name: &str) -> Value {
        let dir = self.host.dir().join("plugin-volumes");
        let path = dir.join(name);
        let volume = json!({ "Name": name, "Mountpoint": path, "Status": { "colour": "red" } });
        match method {
            "VolumeDriver.Create" => std::fs::create_dir_all(path).unwrap(),
            "VolumeDriver.Remove" => std::fs::remove_dir_all(path).unwrap(),
            "VolumeDriver.Mount" => return json!({ "Mountpoint": path }),
            "VolumeDriver.Get" if path.exists() => return json!({ "Volume": volume }),
            "VolumeDriver.Get" => return json!({ "Err": "never heard of it" }),
            "VolumeDriver.Capabilities" => return json!({ "Capabilities": { "Scope": "global" } }),
            "VolumeDriver.List" => {
                let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
                let names = names.map(|entry| entry.file_name().into_string().unwrap());
                let volumes: Vec<_> = names.map(|name| json!({ "Name": name })).collect();
                return json!({ "Volumes": volumes });
            }
            _ => {}
        }
        json!({})
    }
}

/// Reads the next request on a connection: its path and body.
fn request(reader: &mut BufReader<UnixStream>) -> Option<(String, Value)> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let method = line.split(' ').nth(1)?.trim_start_matches('/').to_string();
    let mut length = 0;
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).ok()?;
        let header = header.trim().to_lowercase();
        if header.is_empty() {
            break;
        }
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse().ok()?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some((method, serde_json::from_slice(&body).unwrap_or_default()))
}
