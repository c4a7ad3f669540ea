//! The command line of flanneld: each flag is one row of [`FLAGS`] and can also be set as `FLANNELD_…` in the environment.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command};
use flannel::{DEFAULT_FILE, KubernetesSettings, Source};
use ipnet::IpNet;
use kv::{Identity, Kind, Location, Login, Options, Tls};
use regex::Regex;

use crate::commands::client::{format_arg, wants_json};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    /// `--flag`, `--flag=true`, `--flag=false`
    Bool,
    Value,
    /// May be repeated.
    List,
}

#[derive(Clone, Copy)]
enum Support {
    Full,
    /// Accepted with a warning, because nothing is lost without it.
    Ignored(&'static str),
    /// An error, because the user relies on its effect.
    Refused(&'static str),
}

use Support::{Full, Ignored, Refused};
use Type::{Bool, List, Value};

const STDERR: Support = Ignored("the log always goes to standard error");
const NO_SERVER: Support = Refused("every host needs access to etcd or Kubernetes");

/// Name, type, default, support and help.
#[rustfmt::skip]
const FLAGS: &[(&str, Type, &str, Support, &str)] = &[
    ("etcd-endpoints", Value, "http://127.0.0.1:4001,http://127.0.0.1:2379", Full, "Comma-separated URLs of etcd"),
    ("etcd-prefix", Value, "/coreos.com/network", Full, "Key prefix in etcd"),
    ("etcd-cafile", Value, "", Full, "Certificate authority of etcd's certificate [default: those that the system trusts]"),
    ("etcd-certfile", Value, "", Full, "Client certificate for etcd"),
    ("etcd-keyfile", Value, "", Full, "Private key of --etcd-certfile"),
    ("etcd-username", Value, "", Full, "User name for etcd"),
    ("etcd-password", Value, "", Full, "Password for etcd; better set FLANNELD_ETCD_PASSWORD, which other users cannot see"),
    ("kube-subnet-mgr", Bool, "false", Full, "Take the subnets from Kubernetes' nodes, instead of leasing them in etcd; NODE_NAME, or POD_NAME and POD_NAMESPACE, name this host's"),
    ("kubeconfig-file", Value, "", Full, "Credentials for Kubernetes [default: those of the pod's service account]"),
    ("kube-api-url", Value, "", Full, "URL of Kubernetes' API server [default: that of the credentials]"),
    ("kube-annotation-prefix", Value, "flannel.alpha.coreos.com", Full, "Prefix of the nodes' annotations"),
    ("net-config-path", Value, "/etc/kube-flannel/net-conf.json", Full, "File with the network configuration, for Kubernetes"),
    ("set-node-network-unavailable", Bool, "true", Full, "Set the node's condition NetworkUnavailable to false"),
    ("networks", Value, "", Full, "Comma-separated names of several networks to join, each below --etcd-prefix"),
    ("subnet-dir", Value, "/run/flannel/networks", Full, "Directory for their files, NAME.env"),
    ("iface", List, "", Full, "Interface to the other hosts: a name or an address [default: that of the default route]"),
    ("iface-regex", List, "", Full, "Pattern for the address or name of that interface"),
    ("iface-can-reach", Value, "", Full, "Use the interface that leads to this address"),
    ("public-ip", Value, "", Full, "Address by which other hosts reach this one"),
    ("public-ipv6", Value, "", Full, "IPv6 address by which other hosts reach this one"),
    ("subnet-file", Value, DEFAULT_FILE, Full, "File to write the subnet and MTU to"),
    ("ip-masq", Bool, "false", Full, "Masquerade packets that leave the cluster's network"),
    ("ip-masq-fully-random-disable", Bool, "false", Full, "Keep the source ports of masqueraded connections where possible"),
    ("ip-blackhole-route", Bool, "false", Full, "Drop packets to this host's subnet that have no other route"),
    ("iptables-forward-rules", Bool, "true", Full, "Accept the cluster's packets in the FORWARD chain of iptables"),
    ("iptables-resync", Value, "5", Full, "Seconds between checks of the rules in iptables"),
    ("healthz-ip", Value, "0.0.0.0", Full, "Address for health checks and metrics; 0.0.0.0 includes IPv6"),
    ("healthz-port", Value, "0", Full, "Port for /healthz, /readyz and /metrics; 0 for none"),
    ("version", Bool, "false", Full, "Print the version and exit"),
    ("v", Value, "0", Full, "Verbosity of the log: 2 or more for debugging"),

    ("dry-run", Bool, "false", Full, "Change nothing: show what would differ on this host, also beside a running flanneld, and exit with 1 if anything would (Pontoon only)"),
    ("ip-masq-exclude", List, "", Full, "Comma-separated subnets that see the containers' own addresses in spite of --ip-masq (Pontoon only)"),
    ("docker-opts", Value, "", Full, "File to write the container engine's options to, as mk-docker-opts.sh does (Pontoon only)"),
    ("docker-opts-key", Value, "DOCKER_OPTS", Full, "Variable in that file that has all options (Pontoon only)"),
    ("accept-fwmark", Value, "", Full, "Mark packets from other hosts' containers; give the same number to the engine's --bridge-accept-fwmark (Pontoon only)"),
    ("subnet-lease-ttl", Value, "86400", Full, "Seconds until the subnet of a dead host is free (Pontoon only)"),

    ("subnet-lease-renew-margin", Value, "", Ignored("a lease is renewed whenever a third of its time is over"), ""),
    ("vmodule", Value, "", Ignored("use --v"), ""),
    ("log_backtrace_at", Value, "", Ignored("use --v"), ""),
    ("logtostderr", Bool, "", STDERR, ""),
    ("alsologtostderr", Bool, "", STDERR, ""),
    ("stderrthreshold", Value, "", STDERR, ""),
    ("log_dir", Value, "", STDERR, ""),
    ("listen", Value, "", NO_SERVER, ""),
    ("remote", Value, "", NO_SERVER, ""),
];

pub fn command() -> Command {
    let command = Command::new("subnet")
        .about("Lease a subnet for this host's containers and route packets between hosts, like flanneld")
        .long_about(
            "Lease a subnet for this host's containers and route packets between hosts, like flanneld.\n\n\
             Takes the flags of flanneld, also as FLANNELD_… in the environment, and does the same when called as flanneld. Hosts \
             with flanneld and with Pontoon can be in one cluster. Stopping it interrupts nothing: routes and lease stay.",
        )
        .arg(format_arg().help("Output format of --dry-run"))
        .disable_version_flag(true);
    FLAGS
        .iter()
        .fold(command, |command, (name, r#type, default, _, help)| {
            let mut arg = Arg::new(*name)
                .long(*name)
                .hide(help.is_empty())
                .help(*help);
            if !default.is_empty() {
                arg = arg.default_value(*default);
            }
            command.arg(match r#type {
                // As with Go's boolean flags, a value only counts behind an equals sign.
                Bool => arg
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_missing_value("true")
                    .value_parser(BoolishValueParser::new())
                    .hide_possible_values(true)
                    .hide_default_value(*default == "false")
                    .overrides_with(*name),
                Value => arg.action(ArgAction::Set).overrides_with(*name),
                List => arg.action(ArgAction::Append),
            })
        })
}

/// Completes a command line as flanneld reads it: flags may have one dash or two, and those that are missing may be in the
/// environment, where an empty value counts as missing.
pub fn complete(arguments: Vec<String>) -> Vec<String> {
    let two_dashes = |argument: String| match argument.strip_prefix('-') {
        Some(name) if !name.starts_with('-') && !matches!(name, "" | "h") => format!("--{name}"),
        _ => argument,
    };
    let mut arguments: Vec<String> = arguments.into_iter().map(two_dashes).collect();
    for (name, ..) in FLAGS {
        let flag = format!("--{name}");
        let is_given = |argument: &String| argument.split('=').next() == Some(&flag);
        let variable = format!("FLANNELD_{}", name.to_uppercase().replace('-', "_"));
        if let Ok(value) = std::env::var(variable)
            && !value.is_empty()
            && !arguments.iter().any(is_given)
        {
            arguments.push(format!("{flag}={value}"));
        }
    }
    arguments
}

pub struct Flags<'a>(pub &'a ArgMatches);

impl Flags<'_> {
    /// Refuses flags that have to work, and returns a warning for each that has no effect.
    pub fn check_support(&self) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (name, r#type, _, support, _) in FLAGS {
            if self.is_default(name) || (*r#type == Bool && !self.bool(name)) {
                continue;
            }
            match support {
                Full => {}
                Ignored(why) => warnings.push(format!("--{name} has no effect: {why}")),
                Refused(why) => bail!("--{name} is not supported: {why}"),
            }
        }
        let (unused, why): (&[&str], _) = match self.bool("kube-subnet-mgr") {
            true => (
                &["etcd-endpoints", "etcd-prefix", "subnet-lease-ttl"],
                "with",
            ),
            false => (
                &[
                    "kubeconfig-file",
                    "kube-api-url",
                    "kube-annotation-prefix",
                    "net-config-path",
                ],
                "without",
            ),
        };
        let unused = unused.iter().filter(|name| !self.is_default(name));
        warnings
            .extend(unused.map(|name| format!("--{name} has no effect {why} --kube-subnet-mgr")));
        if wants_json(self.0) && !self.bool("dry-run") {
            bail!("--format needs --dry-run");
        }
        Ok(warnings)
    }

    pub fn is_default(&self, name: &str) -> bool {
        let default = FLAGS.iter().find(|flag| flag.0 == name).map(|flag| flag.2);
        let mut values = self.0.get_raw(name).into_iter().flatten();
        values.all(|value| value.to_str() == default)
    }

    pub fn bool(&self, name: &str) -> bool {
        self.0.get_one::<bool>(name) == Some(&true)
    }

    pub fn text(&self, name: &str) -> String {
        self.optional(name).unwrap_or_default()
    }

    pub fn optional(&self, name: &str) -> Option<String> {
        self.0
            .get_one::<String>(name)
            .filter(|text| !text.is_empty())
            .cloned()
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        self.0
            .get_many::<String>(name)
            .into_iter()
            .flatten()
            .filter(|text| !text.is_empty())
            .cloned()
            .collect()
    }

    fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>>
    where
        T::Err: std::error::Error + Send + Sync + 'static,
    {
        let parse = |text: String| {
            text.parse()
                .with_context(|| format!("invalid --{name} \"{text}\""))
        };
        self.optional(name).map(parse).transpose()
    }

    pub fn number<T: FromStr<Err = std::num::ParseIntError>>(
        &self,
        name: &str,
    ) -> Result<Option<T>> {
        self.parsed(name)
    }

    pub fn address<T: FromStr<Err = std::net::AddrParseError>>(
        &self,
        name: &str,
    ) -> Result<Option<T>> {
        self.parsed(name)
    }

    pub fn patterns(&self, name: &str) -> Result<Vec<Regex>> {
        let patterns = self.list(name);
        let parse = |text: &String| {
            Regex::new(text).with_context(|| format!("invalid --{name} \"{text}\""))
        };
        patterns.iter().map(parse).collect()
    }

    pub fn log_level(&self) -> &'static str {
        match self.text("v").parse() {
            Ok(0..=1) => "info",
            _ => "debug",
        }
    }

    pub fn health_address(&self) -> Result<Option<SocketAddr>> {
        let port: u16 = self.number("healthz-port")?.unwrap_or_default();
        if port == 0 {
            return Ok(None);
        }
        let host = self.optional("healthz-ip").unwrap_or("0.0.0.0".into());
        let addresses = (host.as_str(), port).to_socket_addrs();
        // Go prefers IPv4, which sorts first.
        Ok(addresses
            .with_context(|| format!("invalid --healthz-ip \"{host}\""))?
            .min())
    }

    pub fn unmasqueraded(&self) -> Result<Vec<IpNet>> {
        let lists = self.list("ip-masq-exclude");
        if !lists.is_empty() && !self.bool("ip-masq") {
            bail!(
                "--ip-masq-exclude needs --ip-masq: without it, the engine or the CNI plugin masquerades"
            );
        }
        let parse = |text: &str| {
            let subnet = text
                .trim()
                .parse()
                .ok()
                .filter(|subnet: &IpNet| *subnet == subnet.trunc());
            subnet.with_context(|| {
                format!(
                    "invalid --ip-masq-exclude \"{text}\": want a subnet such as 192.168.0.0/16"
                )
            })
        };
        lists
            .iter()
            .flat_map(|list| list.split(','))
            .map(parse)
            .collect()
    }

    /// `network` is a name from `--networks`, or empty.
    pub fn source(&self, network: &str) -> Result<Source> {
        if !self.bool("kube-subnet-mgr") {
            let ttl = Duration::from_secs(self.number("subnet-lease-ttl")?.unwrap_or(86400));
            return Ok(Source::Etcd {
                stores: self.stores(network)?,
                ttl,
            });
        }
        Ok(Source::Kubernetes(KubernetesSettings {
            kubeconfig: self.optional("kubeconfig-file").map(PathBuf::from),
            url: self.optional("kube-api-url"),
            annotation_prefix: self.text("kube-annotation-prefix"),
            net_conf: self.text("net-config-path").into(),
            set_condition: self.bool("set-node-network-unavailable"),
        }))
    }

    /// The names in `--networks`, or one empty name.
    pub fn networks(&self) -> Result<BTreeSet<String>> {
        let Some(list) = self.optional("networks") else {
            return Ok([String::new()].into());
        };
        if self.bool("kube-subnet-mgr") || !self.is_default("docker-opts") {
            bail!(
                "--networks cannot be used with --kube-subnet-mgr or --docker-opts: run one agent for each network"
            );
        }
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
        };
        let names = list.split(',').map(str::trim);
        if !names.clone().all(is_name) {
            bail!(
                "invalid --networks \"{list}\": want names of letters, digits, - and _, separated by commas"
            );
        }
        Ok(names.map(str::to_owned).collect())
    }

    /// etcd with its current API, and with that of version 2, which flannel used until 0.17.
    fn stores(&self, network: &str) -> Result<Vec<(Location, Options)>> {
        let (mut servers, mut has_tls) = (Vec::new(), false);
        let endpoints = self.text("etcd-endpoints");
        let endpoints = endpoints.split(',').map(str::trim);
        for url in endpoints.filter(|url| !url.is_empty()) {
            let (scheme, server) = url.split_once("://").unwrap_or(("http", url));
            match scheme {
                "http" => {}
                "https" => has_tls = true,
                _ => bail!("invalid --etcd-endpoints \"{url}\": want http:// or https://"),
            }
            servers.push(server.trim_end_matches('/').to_owned());
        }
        let path = |name| self.optional(name).map(PathBuf::from);
        let identity = match (path("etcd-certfile"), path("etcd-keyfile")) {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            (None, None) => None,
            _ => bail!("--etcd-certfile and --etcd-keyfile need each other"),
        };
        let ca = path("etcd-cafile").unwrap_or("/etc/ssl/certs/ca-certificates.crt".into());
        let options = Options {
            token: None,
            tls: has_tls.then_some(Tls { ca, identity }),
            login: self.optional("etcd-username").map(|user| Login {
                user,
                password: self.text("etcd-password"),
            }),
        };
        let prefix = self.text("etcd-prefix");
        let prefix = format!("{}/{network}", prefix.trim_matches('/'));
        let prefix = prefix.trim_matches('/').to_owned();
        let at = |kind| {
            let location = Location {
                kind,
                servers: servers.clone(),
                prefix: prefix.clone(),
            };
            (location, options.clone())
        };
        Ok([Kind::Etcd, Kind::EtcdV2].map(at).into())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    fn check(arguments: &[&str]) -> Result<Vec<String>> {
        let arguments = ["subnet"].iter().chain(arguments);
        let arguments = arguments.map(|argument| (*argument).to_owned()).collect();
        let matches = command().try_get_matches_from(complete(arguments))?;
        Flags(&matches).check_support()
    }

    #[test]
    fn flags_of_flanneld_are_accepted_ignored_or_refused() {
        assert_eq!(
            check(&[
                "-etcd-prefix=/x",
                "-ip-masq",
                "--iface",
                "eth1",
                "-iface=eth2",
                "-v=4"
            ])
            .unwrap(),
            [""; 0]
        );
        assert_eq!(
            check(&["--subnet-lease-renew-margin=30"]).unwrap(),
            [
                "--subnet-lease-renew-margin has no effect: a lease is renewed whenever a third of its time is over"
            ]
        );
        let refused = check(&["--remote=h:8080"]).unwrap_err().to_string();
        assert_eq!(
            refused,
            "--remote is not supported: every host needs access to etcd or Kubernetes"
        );
        assert_eq!(
            check(&["--kubeconfig-file=x"]).unwrap(),
            ["--kubeconfig-file has no effect without --kube-subnet-mgr"]
        );
        assert_eq!(
            check(&["--kubeconfig-file=x", "-kube-subnet-mgr"]).unwrap(),
            [""; 0]
        );
        check(&["--unknown"]).unwrap_err();
    }
}
