//! Checks the kernel's features, and says what the lack of each costs.
//!
//! A lack is a problem if ordinary containers or services fail without the feature. All others are
//! warnings, with which a host can still become a node.

use std::path::Path;

use netstate::Feature;
use rustix::io::Errno;
use rustix::mount::{FsOpenFlags, fsopen};

use crate::report::Report;

const CHECK: &str = "kernel";
const MODULES: &str = "install the kernel's modules; after an upgrade of the kernel, reboot";
const NEWER: &str = "install Linux 5.14 or newer";
const VIRTUAL_MACHINE: &str = "if you need that, use a virtual machine instead of a container";

pub fn check(report: &mut Report) {
    let mut modules = netstate::missing_modules();
    if fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).err() == Some(Errno::NODEV) {
        modules.push("overlay");
    }
    for module in modules {
        report.problem(CHECK, format!("the module {module} is missing"), MODULES);
    }
    if engine::in_user_namespace() {
        let text = "this is a user namespace, as in unprivileged LXC: images lose their device \
                    files and cannot have owners that it does not map, and only root in a \
                    container can ping";
        report.warning(CHECK, text, VIRTUAL_MACHINE);
    }
    match netstate::missing_features() {
        Ok(missing) => missing.into_iter().for_each(|f| report_missing(report, f)),
        Err(error) => {
            let text = format!("cannot try its features in a new network namespace: {error}");
            report.problem(
                CHECK,
                text,
                "give root CAP_SYS_ADMIN; in LXC, allow nesting",
            );
        }
    }
    if !Path::new("/dev/net/tun").exists() {
        let text = "/dev/net/tun is missing: encrypted networks do not work";
        let advice = "load the module tun; in LXC, pass the device into the container";
        report.warning(CHECK, text, advice);
    }
    let name = rustix::system::uname();
    let release = name.release().to_string_lossy();
    let text = format!("Linux {release}, with bridge, veth, VXLAN, nftables and overlayfs");
    report.otherwise_ok(CHECK, text);
}

fn report_missing(report: &mut Report, feature: Feature) {
    match feature {
        Feature::Nat => {
            let text = "the module nft_nat, nft_masq or nft_ct is missing: bridge networks fail";
            report.problem(CHECK, text, MODULES);
        }
        Feature::Fib { v6, has_fallback } => {
            let version = if v6 { 6 } else { 4 };
            let missing = format!("the module nft_fib_ipv{version} is missing");
            let fails = format!("{missing}: bridge networks with IPv{version} fail");
            if has_fallback {
                let text = format!("{missing}: published ports use iptables' addrtype instead");
                let advice = "nothing, but leave Pontoon's tables out of a ruleset that you save";
                report.warning(CHECK, text, advice);
            } else if v6 {
                report.warning(CHECK, fails, MODULES);
            } else {
                report.problem(CHECK, fails, MODULES);
            }
        }
        Feature::Numgen => {
            let text = "the module nft_numgen is missing: the routing mesh fails";
            report.problem(CHECK, text, MODULES);
        }
        Feature::Hash => {
            let text = "the module nft_hash is missing: the routing mesh fails for sticky services";
            report.warning(CHECK, text, MODULES);
        }
        Feature::PayloadWrites => {
            let text = "nftables may not write to packets: tasks here do not see the address of a \
                        client that asked another node, addresses do not float between hosts, and \
                        with br_netfilter, ports of IPv6 containers do not answer at ::1";
            report.warning(CHECK, text, VIRTUAL_MACHINE);
        }
        Feature::Dup => {
            let text = "the module nft_dup_ipv4 is missing: connections that a container forwards \
                        to a service may break when its tasks change";
            report.warning(CHECK, text, MODULES);
        }
        Feature::ConntrackZones => {
            let text = "conntrack zones are missing: behind a load balancer, some connections to \
                        tasks here hang";
            let advice = "give these services the label pontoon.publish.PORT.source=nat";
            report.warning(CHECK, text, advice);
        }
        Feature::EgressChains => {
            let text = "netfilter's egress hook is missing: tasks here do not see the address of a \
                        client that asked another node, and addresses do not float between hosts";
            let advice = "if you need that, install Linux 5.16 or newer";
            report.warning(CHECK, text, advice);
        }
        Feature::BridgeChains => {
            let text = "nftables cannot filter bridges (nft_meta_bridge): with br_netfilter, \
                        overlay containers cannot reach each other's published ports on this host";
            report.warning(CHECK, text, MODULES);
        }
        Feature::ResilientNexthops => {
            let text = "resilient nexthop groups are missing: service addresses fail";
            report.problem(CHECK, text, NEWER);
        }
        Feature::NetnsCookie => {
            let text = "SO_NETNS_COOKIE is missing: policies and load balancing in sockets fail";
            report.problem(CHECK, text, NEWER);
        }
        Feature::TcpMigrateReq => {
            let text = "the sysctl tcp_migrate_req is missing: the routing mesh fails";
            report.problem(CHECK, text, NEWER);
        }
        Feature::Ebpf => {
            let text = "eBPF programs cannot be attached: policies are refused, as are \
                        all containers on a network that has one, no flows are \
                        recorded, overlay networks have no fast path, and service addresses \
                        balance by hash, neither sticky nor by least connections";
            let advice = if engine::in_user_namespace() {
                VIRTUAL_MACHINE
            } else {
                "if you need that, use a kernel with CONFIG_BPF_SYSCALL, sch_ingress and cls_bpf"
            };
            report.warning(CHECK, text, advice);
        }
    }
}
