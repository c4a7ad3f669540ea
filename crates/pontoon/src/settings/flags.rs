//! The daemon's command line: dockerd's flags, each one row of [`FLAGS`].

use std::collections::BTreeMap;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::options::Options;

/// How far the daemon supports a flag of dockerd.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// It works as in dockerd.
    Full,
    /// It is accepted with a warning that gives this reason, because nothing is lost without it.
    Ignored(&'static str),
    /// It is an error with this reason, because the user relies on its effect.
    Refused(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `--flag`, `--flag=true`, `--flag=false`
    Bool,
    /// One value; the last one given wins.
    Value,
    /// May be repeated.
    List,
}

pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    /// Key in daemon.json, if it differs from the name.
    pub key: Option<&'static str>,
    pub kind: Kind,
    pub support: Support,
    help: &'static str,
}

const fn supported(name: &'static str, kind: Kind, help: &'static str) -> Flag {
    Flag {
        name,
        short: None,
        key: None,
        kind,
        support: Support::Full,
        help,
    }
}

const fn ignored(name: &'static str, kind: Kind, reason: &'static str) -> Flag {
    let mut flag = supported(name, kind, "");
    flag.support = Support::Ignored(reason);
    flag
}

const fn refused(name: &'static str, kind: Kind, reason: &'static str) -> Flag {
    let mut flag = supported(name, kind, "");
    flag.support = Support::Refused(reason);
    flag
}

impl Flag {
    const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }
    const fn key(mut self, key: &'static str) -> Self {
        self.key = Some(key);
        self
    }
    pub fn is_pontoons(&self) -> bool {
        self.help.contains("Pontoon only")
    }
    /// Key in daemon.json.
    pub fn key_name(&self) -> &'static str {
        self.key.unwrap_or(self.name)
    }
}

use Kind::{Bool, List, Value};

const NO_CONTAINERD: &str = "containers run under the OCI runtime directly, without containerd";
const NO_REAL_TIME: &str = "real-time scheduling is not set up";
const NO_FOREIGN_LAYERS: &str = "only images of Windows have such layers";
const ONLY_OVERLAYFS: &str = "image layers are always stored with overlayfs";

/// Every flag of dockerd 28, and those of older versions that test harnesses still pass.
#[rustfmt::skip]
pub static FLAGS: &[Flag] = &[
    supported("allow-direct-routing", Bool, "Let other hosts reach published ports at the containers' own addresses"),
    supported("apparmor-profile", Value, "AppArmor profile of containers that name none: a loaded one, or \"unconfined\" (Pontoon only) [default: docker-default]"),
    supported("authorization-plugin", List, "Plugin that has to allow each API request").key("authorization-plugins"),
    supported("away-grace", Value, "Seconds for which other hosts keep the containers and tasks of this host while its daemon is stopped; 0 turns that off (Pontoon only) [default: 300]"),
    supported("bip", Value, "IPv4 address and prefix length of the default bridge, such as 172.17.0.1/16"),
    supported("bip6", Value, "IPv6 address and prefix length of the default bridge"),
    supported("bridge", Value, "Existing bridge to use instead of docker0, with its addresses; \"none\" for no default bridge").short('b'),
    supported("bridge-accept-fwmark", Value, "Accept packets to containers with this firewall mark: mark[/mask]"),
    supported("cdi-spec-dir", List, "Directory with specifications of devices (CDI) [default: /etc/cdi, /var/run/cdi]").key("cdi-spec-dirs"),
    supported("cgroup-parent", Value, "Parent cgroup of all containers: a path, or a slice of systemd [default: pontoon.slice with systemd and cgroup v2, otherwise /docker]"),
    supported("cluster-advertise", Value, "Where other hosts of the cluster store reach this one: address or interface, and a port"),
    supported("cluster-store", Value, "Share networks with other hosts by a key-value store: etcd://, consul:// or zk://HOST:PORT[,HOST:PORT][/PREFIX]"),
    supported("cluster-store-opt", List, "Option of the cluster store: key=value").key("cluster-store-opts"),
    supported("config-file", Value, "Configuration file of the daemon [default: /etc/docker/daemon.json, unless /etc/pontoon/daemon.json has settings]"),
    supported("crun-under-systemd", Bool, "Give new containers a current crun under systemd too, unless --default-runtime is set. They start faster, in a cgroup below their scope (Pontoon only)"),
    supported("data-root", Value, "Directory for persistent state [default: /var/lib/pontoon]"),
    supported("debug", Bool, "Set the log level to debug").short('D'),
    supported("default-address-pool", List, "Address pool for new networks on this host: base=CIDR,size=PREFIX-LENGTH").key("default-address-pools"),
    supported("default-cgroupns-mode", Value, "Default cgroup namespace of containers: private or host [default: private; host with cgroup v1]"),
    supported("default-gateway", Value, "Default IPv4 gateway of containers on the default bridge"),
    supported("default-gateway-v6", Value, "Default IPv6 gateway of containers on the default bridge"),
    supported("default-ipc-mode", Value, "Default IPC mode of containers: private or shareable [default: private]"),
    supported("default-network-opt", List, "Default option for new networks of a driver: driver=key=value").key("default-network-opts"),
    supported("default-runtime", Value, "OCI runtime of new containers. Naming one also accepts its known escapes [default: runc; outside systemd's scopes, a current crun]"),
    supported("default-shm-size", Value, "Default size of /dev/shm in containers [default: 64m]"),
    supported("default-stop-timeout", Value, "Seconds that containers get to stop before they are killed [default: 10]"),
    supported("default-ulimit", List, "Default ulimit of containers: name=soft[:hard]").key("default-ulimits"),
    supported("dns", List, "Default DNS server of containers"),
    supported("dns-opt", List, "Default DNS option of containers").key("dns-opts"),
    supported("dns-search", List, "Default DNS search domain of containers"),
    supported("esp-format", Value, "Format of a swarm's encrypted packets: \"udp\" for ESP in UDP on port 4500, or \"docker\" for plain ESP (IP protocol 50), which the kernel encrypts if it can (Pontoon only) [default: udp]"),
    supported("exclude-subnet", List, "Never allocate new networks from this subnet (Pontoon only)").key("exclude-subnets"),
    supported("host-gateway-ip", List, "Address that \"host-gateway\" stands for in --add-host [default: that of the default bridge]").key("host-gateway-ips"),
    supported("exec-root", Value, "Directory for run-time state [default: /run/pontoon]"),
    supported("fast-path", Value, "eBPF fast path of overlay networks: on, or off to send every packet through bridge and VXLAN device (Pontoon only) [default: on]"),
    supported("exec-opt", List, "native.cgroupdriver=cgroupfs or =systemd chooses the default of --cgroup-parent").key("exec-opts"),
    supported("firewall-accept", Bool, "Let containers' packets pass ufw, firewalld and a FORWARD chain that drops by default (Pontoon only) [default: true]"),
    supported("firewall-policy", Value, "Who can reach published ports: \"host\" for the clients that the host's input rules accept, \"always\" for all (Pontoon only) [default: host]"),
    supported("feature", List, "cdi=false switches CDI devices off; other features have no effect").key("features"),
    supported("fixed-cidr", Value, "IPv4 range for containers on the default bridge"),
    supported("fixed-cidr-v6", Value, "IPv6 range for containers on the default bridge"),
    supported("flows", Bool, "Always record who talks to whom, for `pontoon flows` and Prometheus, and not only for a while after somebody has asked (Pontoon only)"),
    supported("graph", Value, "Previous name of --data-root").short('g'),
    supported("group", Value, "Group that may use the unix socket [default: docker]").short('G'),
    supported("host", List, "Where to listen for API requests: unix:///path, [tcp://]host:port or fd:// [default: unix:///var/run/docker.sock]").short('H').key("hosts"),
    supported("http-proxy", Value, "Proxy for registries that are reached by HTTP [default: $HTTP_PROXY]"),
    supported("https-proxy", Value, "Proxy for registries that are reached by HTTPS [default: $HTTPS_PROXY]"),
    supported("icc", Bool, "Let containers on the default bridge reach each other [default: true]"),
    supported("init", Bool, "Run an init process in each container, which forwards signals and reaps zombies"),
    supported("init-path", Value, "Path of the init program [default: docker-init, tini or catatonit from PATH]"),
    supported("insecure-registry", List, "Registry (host:port) or network (CIDR) whose certificate is not checked, and that may use plain HTTP [default: 127.0.0.0/8, ::1/128]").key("insecure-registries"),
    supported("ingress-ip", Value, "Default host address for the ports of services (Pontoon only) [default: that of --ip]"),
    supported("ip", Value, "Default host address for published ports [default: 0.0.0.0]"),
    supported("ip-forward", Bool, "Enable IP forwarding on the host when a network needs it [default: true]"),
    supported("ip-forward-no-drop", Bool, "Forward all packets, not only containers', also if the daemon has enabled IP forwarding"),
    supported("ip-masq", Bool, "Masquerade outgoing traffic of the default bridge behind the host's address [default: true]"),
    supported("ip6tables", Bool, "Manage IPv6 firewall and NAT rules (with nftables) [default: true]"),
    supported("iptables", Bool, "Manage IPv4 firewall and NAT rules (with nftables) [default: true]"),
    supported("ipv6", Bool, "Enable IPv6 on the default bridge"),
    supported("label", List, "Label of this engine: key=value").key("labels"),
    supported("log-driver", Value, "Default log driver of containers: json-file, local, journald, syslog, gelf, fluentd, none or a plugin [default: json-file]"),
    supported("log-format", Value, "Format of the daemon's log: text or json [default: text]"),
    supported("log-level", Value, "Level of the daemon's log: debug, info, warn, error or fatal [default: info]").short('l'),
    supported("log-opt", List, "Default log driver option of containers: key=value").key("log-opts"),
    supported("manager-access", Bool, "Let the swarm's managers use this node's API, as for `docker exec` on a manager, and a mesh's hosts read its flows [default: true, except in a mesh that is upgraded from 0.4.0 or earlier] (Pontoon only)"),
    supported("max-concurrent-downloads", Value, "Layers that are pulled at once [default: 3]"),
    supported("max-concurrent-uploads", Value, "Layers that are pushed at once [default: 5]"),
    supported("max-download-attempts", Value, "Attempts to download a layer [default: 5]"),
    supported("mesh", List, "Join a mesh of hosts without managers through these hosts: host[:port], separated by commas (Pontoon only)"),
    supported("mesh-password-file", Value, "File with the password that all hosts of the mesh share (Pontoon only)"),
    supported("metrics-addr", Value, "Serve metrics for Prometheus at this address, such as 127.0.0.1:9323"),
    supported("mtu", Value, "MTU of the default bridge [default: 1500]"),
    supported("no-new-privileges", Bool, "Set no-new-privileges for containers by default"),
    supported("no-proxy", Value, "Comma-separated hosts and networks that are reached without a proxy [default: $NO_PROXY]"),
    supported("node-generic-resource", List, "Resource that services can reserve on this node: ssd=3, or gpu=UUID1 once for each").key("node-generic-resources"),
    supported("pidfile", Value, "PID file of the daemon [default: /run/pontoon.pid]").short('p'),
    supported("add-runtime", List, "Additional OCI runtime: name=path").key("runtimes"),
    supported("plugin-dir", List, "Directory of network plugins' sockets and spec files [default: /run/docker/plugins, /etc/docker/plugins, /usr/lib/docker/plugins] (Pontoon only)").key("plugin-dirs"),
    supported("registry-mirror", List, "URL of a mirror that is asked for Docker Hub's images first").key("registry-mirrors"),
    supported("seccomp-profile", Value, "Default seccomp profile of containers: a file, builtin or unconfined [default: builtin]"),
    supported("subnet-lease", Value, "Lease the default bridge's subnet from a flannel network and route to its other hosts: etcd://host:port/prefix (Pontoon only)"),
    supported("subnet-lease-iface", Value, "Interface to the other hosts of --subnet-lease: name or address [default: that of the default route] (Pontoon only)"),
    supported("subnet-lease-opt", List, "Option of the etcd of --subnet-lease: kv.cacertfile=, kv.certfile=, kv.keyfile=, kv.username= or kv.passwordfile= (Pontoon only)").key("subnet-lease-opts"),
    supported("swarm-default-advertise-addr", Value, "Default address or interface to advertise in a swarm"),
    supported("swarm-discovery", Value, "Join, as a worker, the swarm that this key-value store names: etcd://, consul:// or zk://HOST:PORT[/PREFIX]. Whoever can read the store can join (Pontoon only)"),
    supported("swarm-endpoint", List, "On a manager, serve the whole swarm as one engine at unix:///path, or with --tlsverify at tcp://host:port (Pontoon only)").key("swarm-endpoints"),
    supported("swarm-master", Bool, "With --swarm-discovery, create the swarm and keep its address and its workers' token in the store (Pontoon only)"),
    supported("swarm-store", Value, "Keep the objects of swarms in a key-value store instead of on the managers: etcd://, consul:// or zk://HOST:PORT[,HOST:PORT][/PREFIX] (Pontoon only)"),
    supported("swarm-store-opt", List, "Option of the swarm store: kv.cacertfile=, kv.certfile=, kv.keyfile=, kv.username= or kv.passwordfile= (Pontoon only)").key("swarm-store-opts"),
    supported("tls", Bool, "Use TLS for TCP sockets, and verify clients unless --tlsverify=false"),
    supported("tlscacert", Value, "Trust clients' certificates signed by this CA [default: ~/.docker/ca.pem]"),
    supported("tlscert", Value, "Certificate of the API's TCP sockets [default: ~/.docker/cert.pem]"),
    supported("tlskey", Value, "Private key of --tlscert [default: ~/.docker/key.pem]"),
    supported("tlsverify", Bool, "Use TLS, and refuse clients without a certificate"),
    supported("tunnel-exclude-interface", List, "Interface that the tunnel of a mesh or of `pontoon swarm anywhere` sends no UDP over, such as a VPN; the name may end in * (Pontoon only)").key("tunnel-exclude-interfaces"),
    supported("userland-proxy", Bool, "Forward published ports with a process where the kernel cannot translate them [default: true]"),
    supported("validate", Bool, "Check the configuration and exit"),
    supported("vxlan-senders", Value, "Who may send VXLAN packets to overlay networks: \"known\" hosts, or \"any\" address, as in Docker (Pontoon only) [default: known]"),

    ignored("allow-nondistributable-artifacts", List, NO_FOREIGN_LAYERS),
    ignored("cri-containerd", Bool, NO_CONTAINERD),
    ignored("containerd", Value, NO_CONTAINERD),
    ignored("containerd-namespace", Value, NO_CONTAINERD),
    ignored("containerd-plugins-namespace", Value, NO_CONTAINERD).key("containerd-plugin-namespace"),
    ignored("default-subnet-size", Value, "each default address pool has its own size"),
    ignored("experimental", Bool, "there is no experimental mode"),
    ignored("firewall-backend", Value, "rules are always managed with nftables"),
    ignored("live-restore", Bool, "containers always keep running while the daemon is stopped, in swarm mode too"),
    ignored("oom-score-adjust", Value, "set the daemon's OOM score in the service manager"),
    ignored("network-control-plane-mtu", Value, "gossip packets are always smaller than 1400 bytes"),
    ignored("network-diagnostic-port", Value, "there is no diagnostic server"),
    ignored("nri-opts", List, NO_CONTAINERD),
    ignored("raw-logs", Bool, "the log is only coloured on a terminal"),
    ignored("restart", Bool, "containers are restarted as their restart policies say").short('r'),
    ignored("shutdown-timeout", Value, "containers keep running when the daemon stops, and get their own stop timeouts when the host shuts down"),
    ignored("storage-driver", Value, ONLY_OVERLAYFS).short('s'),
    ignored("storage-opt", List, ONLY_OVERLAYFS).key("storage-opts"),
    ignored("userland-proxy-path", Value, "the proxy is part of the daemon's binary"),

    refused("api-cors-header", Value, "use a reverse proxy if you need CORS headers"),
    refused("cpu-rt-period", Value, NO_REAL_TIME),
    refused("cpu-rt-runtime", Value, NO_REAL_TIME),
    refused("rootless", Bool, "the daemon needs root"),
    refused("selinux-enabled", Bool, "SELinux labels are not applied"),
    refused("userns-remap", Value, "user namespaces are not set up"),
];

pub fn command() -> Command {
    let daemon = Command::new("daemon")
        .about("Run the container engine, which serves Docker's API")
        .long_about(
            "Run the container engine, which serves Docker's API.\n\n\
             Takes the flags and the daemon.json of dockerd, and does the same when called as dockerd or pontoond. Flags of \
             dockerd that --help does not list are recognised too: with a warning if they can be ignored, otherwise with an error \
             that says why they are not supported.",
        )
        .disable_version_flag(true)
        .arg(
            Arg::new("version")
                .long("version")
                .short('v')
                .action(ArgAction::SetTrue)
                .help("Print the version and exit"),
        );
    FLAGS.iter().fold(daemon, |command, f| {
        let mut arg = Arg::new(f.name)
            .long(f.name)
            .hide(f.help.is_empty())
            .help(f.help);
        if let Some(short) = f.short {
            arg = arg.short(short);
        }
        command.arg(match f.kind {
            // As with Go's boolean flags, a value only counts behind an equals sign.
            Kind::Bool => arg
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
                .value_parser(clap::builder::BoolishValueParser::new())
                .hide_possible_values(true)
                .action(ArgAction::Set)
                .overrides_with(f.name),
            Kind::Value => arg.action(ArgAction::Set).overrides_with(f.name),
            Kind::List => arg.action(ArgAction::Append),
        })
    })
}

/// Returns the options given on the command line.
pub fn given(matches: &ArgMatches) -> Options {
    let mut options = BTreeMap::new();
    for flag in FLAGS
        .iter()
        .filter(|f| matches.value_source(f.name) == Some(ValueSource::CommandLine))
    {
        let values = match flag.kind {
            Kind::Bool => matches
                .get_one::<bool>(flag.name)
                .map(bool::to_string)
                .into_iter()
                .collect(),
            Kind::Value | Kind::List => matches
                .get_many::<String>(flag.name)
                .map_or_default(|values| values.cloned().collect()),
        };
        options.insert(flag.key_name(), values);
    }
    Options(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_style_flags() {
        let arguments = "daemon -D --iptables=false -H unix:///x -H tcp://127.0.0.1:1 -p /p";
        let m = command()
            .try_get_matches_from(arguments.split(' '))
            .unwrap();
        assert_eq!(m.get_one::<bool>("debug"), Some(&true));
        assert_eq!(m.get_one::<bool>("iptables"), Some(&false));
        assert_eq!(m.get_many::<String>("host").unwrap().count(), 2);
        assert!(
            command()
                .try_get_matches_from(["daemon", "--no-such-flag"])
                .is_err()
        );
    }

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = FLAGS.iter().map(|f| f.name).collect();
        names.sort_unstable();
        let all = names.len();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
