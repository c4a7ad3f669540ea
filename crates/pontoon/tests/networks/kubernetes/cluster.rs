//! A real control plane of Kubernetes on a lab host, with RBAC and our manifest, and nodes that have only an agent and CNI plugins.

use std::path::{Path, PathBuf};

use lab::Host;
use serde_json::{Value, json};

use crate::common::background::Background;
use crate::common::etcd::Etcd;
use crate::common::{Shell as _, binary, wait_until};

/// How long its programs may run.
const SECONDS: u32 = 1200;
pub const ANNOTATION: &str = "flannel.alpha.coreos.com";

pub fn repository(path: &str) -> String {
    format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))
}

pub fn programs() -> String {
    repository("target/clients/kubernetes/bin")
}

pub struct Cluster {
    pub host: Host,
    pub dir: String,
    pub api_server: Option<Background>,
    others: Vec<Background>,
    etcd: Etcd,
}

impl Cluster {
    /// Returns `None`, and reports the test as skipped, if Kubernetes is not installed.
    pub fn start(host: &Host) -> Option<Self> {
        if let Some(reason) = lab::missing_client("kubernetes", "kube-apiserver") {
            lab::skip(&reason);
            return None;
        }
        let mut cluster = Self {
            host: host.clone(),
            dir: host.dir().display().to_string(),
            api_server: None,
            others: Vec::new(),
            etcd: Etcd::start_for(SECONDS, host),
        };
        host.ok(&format!(
            "cd {} && openssl ecparam -name prime256v1 -genkey -noout -out accounts.key && echo admin,admin,admin,system:masters >tokens",
            cluster.dir
        ));
        cluster.write_kubeconfig(&host.dir().join("admin.conf"), "admin");
        cluster.start_api_server();
        Some(cluster)
    }

    pub fn url(&self) -> String {
        format!("https://{}:6443", self.host.addr)
    }

    pub fn start_api_server(&mut self) {
        let (dir, address) = (&self.dir, self.host.addr);
        let line = format!(
            "{}/kube-apiserver --etcd-servers={} --cert-dir={dir} --advertise-address={address} --authorization-mode=RBAC \
             --token-auth-file={dir}/tokens --service-account-issuer=https://lab --service-account-key-file={dir}/accounts.key \
             --service-account-signing-key-file={dir}/accounts.key --service-cluster-ip-range=10.96.0.0/16 \
             --kubelet-preferred-address-types=InternalIP --allow-privileged",
            programs(),
            self.etcd.url()
        );
        self.api_server = Some(Background::start_for(SECONDS, &self.host, &line));
        wait_until(120, "the API server is ready", || {
            self.host.sh(&self.curl("/readyz")).status == 0
        });
    }

    /// Starts `kube-controller-manager` or `kube-scheduler`.
    pub fn start_program(&mut self, line: &str) {
        let line = format!(
            "{}/{line} --kubeconfig={}/admin.conf --leader-elect=false --secure-port=0",
            programs(),
            self.dir
        );
        self.others
            .push(Background::start_for(SECONDS, &self.host, &line));
    }

    pub fn write_kubeconfig(&self, file: &Path, token: &str) {
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "lab",
            "clusters": [{"name": "lab", "cluster": {"server": self.url(), "certificate-authority": format!("{}/apiserver.crt", self.dir)}}],
            "users": [{"name": "lab", "user": {"token": token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        });
        std::fs::write(file, config.to_string()).unwrap();
    }

    /// A command line for an administrator's request.
    pub fn curl(&self, path: &str) -> String {
        format!(
            "curl -sf --cacert {}/apiserver.crt -H 'Authorization: Bearer admin' {}{path}",
            self.dir,
            self.url()
        )
    }

    /// Makes `kubectl` work in a line of shell.
    pub fn environment(&self) -> String {
        format!(
            "export PATH={}:$PATH KUBECONFIG={1}/admin.conf KUBECACHEDIR={1}/cache;",
            programs(),
            self.dir
        )
    }

    pub fn kubectl(&self, arguments: &str) -> String {
        self.host
            .ok(&format!("{} kubectl {arguments}", self.environment()))
    }

    pub fn apply_manifest(&self) {
        self.kubectl(&format!(
            "apply --validate=false -f {}",
            repository("packaging/kubernetes/pontoon.yml")
        ));
    }

    /// A token with the rights that the manifest grants.
    pub fn token(&self, flags: &str) -> String {
        self.kubectl(&format!("-n kube-flannel create token flannel {flags}"))
    }

    pub fn add_nodes(&self, nodes: impl IntoIterator<Item = Value>) {
        let request = |mut node: Value| {
            // As by kubelet. flanneld crashes on a node without annotations.
            node["metadata"]["annotations"]["volumes.kubernetes.io/controller-managed-attach-detach"] =
                "true".into();
            format!(
                "url={}/api/v1/nodes\ncacert={}/apiserver.crt\noauth2-bearer=admin\noutput=/dev/null\nfail\njson={node}\n",
                self.url(),
                self.dir
            )
        };
        let requests = Vec::from_iter(nodes.into_iter().map(request));
        for part in requests.chunks(500) {
            let file = self.host.dir().join("requests");
            std::fs::write(&file, part.join("next\n")).unwrap();
            self.host.ok(&format!(
                "curl --no-progress-meter --fail-early --parallel --parallel-max 8 -K {}",
                file.display()
            ));
        }
    }

    pub fn node(&self, name: &str) -> Value {
        self.host.json(&self.curl(&format!("/api/v1/nodes/{name}")))
    }

    /// The command line that sets one of flannel's annotations.
    pub fn annotation(&self, node: &str, name: &str, value: Value) -> String {
        let patch = json!({"metadata": {"annotations": {format!("{ANNOTATION}/{name}"): value}}});
        let request = self.curl(&format!("/api/v1/nodes/{node}"));
        format!(
            "{request} -o /dev/null -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{patch}'"
        )
    }

    pub fn annotate(&self, node: &str, name: &str, value: Value) {
        self.host.ok(&self.annotation(node, name, value));
    }

    /// How often the status of nodes was written, which is all that agents may write.
    pub fn writes(&self) -> u64 {
        let sum = r#"awk '/^apiserver_request_total.*resource="nodes".*subresource="status"/ {n += $NF} END {print n + 0}'"#;
        self.host
            .ok(&format!("{} | {sum}", self.curl("/metrics")))
            .parse()
            .unwrap()
    }
}

pub struct Node {
    pub host: Host,
    pub dir: String,
    pub agent: Option<Background>,
    /// What runs the agent, with its variables; and its further flags.
    pub wrapper: String,
    pub flags: String,
}

impl Node {
    /// Its agent has a kubeconfig file.
    pub fn new(host: &Host, cluster: &Cluster) -> Self {
        let dir = host.dir().display().to_string();
        cluster.write_kubeconfig(&host.dir().join("flannel.conf"), &cluster.token(""));
        for name in ["flannel", "flanneld"] {
            std::os::unix::fs::symlink(binary(), host.dir().join(name)).unwrap();
        }
        Self {
            host: host.clone(),
            agent: None,
            wrapper: format!("env NODE_NAME={}", host.name),
            flags: format!("--kubeconfig-file={dir}/flannel.conf"),
            dir,
        }
    }

    pub fn subnet_file(&self) -> PathBuf {
        self.host.dir().join("run/subnet.env")
    }

    pub fn spawn(&mut self, program: &str, config: &Value) {
        self.stop();
        let Self {
            dir,
            wrapper,
            flags,
            ..
        } = self;
        std::fs::write(format!("{dir}/net-conf.json"), config.to_string()).unwrap();
        let line = format!(
            "{wrapper} {program} --kube-subnet-mgr --ip-masq --healthz-port=8081 --net-config-path={dir}/net-conf.json \
             --subnet-file={dir}/run/subnet.env {flags}"
        );
        self.agent = Some(Background::start_for(SECONDS, &self.host, &line));
    }

    /// Starts our agent, with no more capabilities than in its pod.
    pub fn start(&mut self, config: &Value) {
        self.spawn(
            &format!(
                "setpriv --bounding-set=-all,+net_admin,+net_raw {}/flanneld",
                self.dir
            ),
            config,
        );
    }

    pub fn wait_until_ready(&self) {
        wait_until(60, "the agent is ready", || {
            self.host.sh("curl -sf http://127.0.0.1:8081/readyz").status == 0
        });
    }

    pub fn signal(&self, name: &str) {
        self.host.ok(&format!(
            "pkill -{name} -P {}",
            self.agent.as_ref().unwrap().id()
        ));
    }

    pub fn stop(&mut self) {
        if self
            .agent
            .as_mut()
            .is_some_and(|agent| agent.status().is_none())
        {
            self.signal("TERM");
            wait_until(20, "the agent stops", || {
                self.agent.as_mut().unwrap().status().is_some()
            });
        }
    }

    pub fn log(&self) -> String {
        self.agent.as_ref().unwrap().output()
    }

    /// Calls the plugin `flannel` in `plugins` as a container runtime does.
    pub fn cni(&self, plugins: &str, command: &str, pod: &str, result: &Value) -> lab::Output {
        let dir = &self.dir;
        let network = json!({
            "cniVersion": "1.0.0", "name": "cbr0", "type": "flannel", "delegate": {"hairpinMode": true, "isDefaultGateway": true},
            "subnetFile": self.subnet_file(), "dataDir": format!("{dir}/pods"), "ipam": {"dataDir": format!("{dir}/addresses")},
            "prevResult": result, "cni.dev/valid-attachments": [{"containerID": "both", "ifname": "eth0"}],
        });
        self.host.sh(&format!(
            "echo '{network}' | CNI_COMMAND={command} CNI_CONTAINERID={pod} CNI_NETNS={dir}/{pod} CNI_IFNAME=eth0 CNI_PATH=/usr/lib/cni {plugins}/flannel"
        ))
    }

    pub fn add_pod(&self, plugins: &str, name: &str) -> Pod {
        let netns = format!("{}/{name}", self.dir);
        self.host.ok(&format!(
            "touch {netns} && unshare --net={netns} ip link set lo up"
        ));
        let added = self.cni(plugins, "ADD", name, &Value::Null);
        assert_eq!(added.status, 0, "{}{}", added.stdout, added.stderr);
        Pod {
            host: self.host.clone(),
            netns,
            result: added.stdout.parse().unwrap(),
        }
    }
}

pub struct Pod {
    pub host: Host,
    pub netns: String,
    pub result: Value,
}

impl Pod {
    pub fn addresses(&self) -> Vec<&str> {
        let ips = self.result["ips"].as_array().unwrap().iter();
        ips.map(|ip| ip["address"].as_str().unwrap().split('/').next().unwrap())
            .collect()
    }

    /// With long packets, to each address.
    pub fn reaches(&self, other: &Pod) -> bool {
        let ping =
            |to: &&str| format!("nsenter --net={} ping -c1 -W1 -Mdo -s1350 {to}", self.netns);
        other
            .addresses()
            .iter()
            .all(|to| self.host.sh(&ping(to)).status == 0)
    }
}

pub fn wait_for_pings(seconds: u64, pods: &[Pod]) {
    for (from, to) in pods
        .iter()
        .flat_map(|from| pods.iter().map(move |to| (from, to)))
    {
        wait_until(
            seconds,
            &format!("{} reaches {}", from.host.name, to.host.name),
            || from.reaches(to),
        );
    }
}
