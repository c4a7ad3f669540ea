//! Compares what an agent would set up with what the host has now. Changes nothing.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;

use netstate::Row;
use serde::Serialize;
use tracing::warn;

use crate::env::variable;
use crate::error::Error;
use crate::host::{Host, stale_addresses};
use crate::iptables::NAT;
use crate::key::KeyPair;
use crate::lease::{Attributes, Leases, Subnets};
use crate::peers::{is_off_link, peer};
use crate::rows::{Site, table};
use crate::settings::{Joined, Settings};
use crate::state::AgentState;
use crate::{firewall, json, marks, store};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Difference {
    pub subject: String,
    pub now: Option<String>,
    pub then: Option<String>,
}

#[derive(Default)]
struct Differences(Vec<Difference>);

/// Fails where the agent would fail or wait.
pub async fn dry_run(settings: Settings) -> Result<Vec<Difference>, Error> {
    let state = AgentState::start(&settings.identity).await?;
    let mut facts = state.facts.subscribe();
    tokio::select! {
        result = compare(settings, state) => result,
        Ok(facts) = facts.wait_for(|facts| facts.waiting.is_some()) => {
            Err(Error::WouldWait(facts.waiting.clone().unwrap_or_default()))
        }
    }
}

async fn compare(settings: Settings, state: AgentState) -> Result<Vec<Difference>, Error> {
    let (mut joined, config) = settings.join(&state).await?;
    let mark = marks::predict(&settings, &config)
        .await
        .map_err(Error::Read)?;
    let host = Host {
        settings,
        state,
        mark,
        read_key: KeyPair::peek,
    };
    let site = host.wait_for_site(&config, &mut joined).await?;
    let (subnets, announced, leases) = match &joined {
        Joined::Etcd(store, _) => {
            store::peek(store, &site, host.settings.previous_subnets()).await?
        }
        Joined::Kubernetes(cluster) => {
            let leases = cluster.other_leases().await.map_err(Error::WouldWait)?;
            (cluster.subnets, cluster.announced(), leases)
        }
    };
    let mut found = Differences::default();
    found.lease(announced.as_ref(), &site.attributes);
    found.subnet_env(
        &host.settings.previous,
        &host.settings.for_engine(&site, subnets).subnet_env(&config),
    );
    found.kernel(&host, &site, subnets, &leases).await?;
    found.firewall(&host, &site, subnets)?;
    Ok(found.0)
}

impl Differences {
    fn add<T: Display + PartialEq>(&mut self, subject: &str, now: Option<T>, then: Option<T>) {
        if now != then {
            self.0.push(Difference {
                subject: subject.into(),
                now: now.map(|value| value.to_string()),
                then: then.map(|value| value.to_string()),
            });
        }
    }

    fn lease(&mut self, now: Option<&Attributes>, then: &Attributes) {
        self.add("backend", now.map(|now| &now.backend), Some(&then.backend));
        for v6 in [false, true] {
            self.add(
                "address",
                now.and_then(|now| now.public(v6)),
                then.public(v6),
            );
            let identity = |lease: &Attributes| {
                let data = json::lower_case(if v6 { &lease.data_v6 } else { &lease.data }.clone());
                data["vtepmac"]
                    .as_str()
                    .or(data["publickey"].as_str())
                    .map(str::to_owned)
            };
            self.add("MAC or key", now.and_then(identity), identity(then));
        }
    }

    fn subnet_env(&mut self, now: &str, then: &str) {
        let names = now
            .lines()
            .chain(then.lines())
            .filter_map(|line| line.split('=').next());
        for name in BTreeSet::from_iter(names.filter(|name| name.starts_with("FLANNEL_"))) {
            self.add(name, variable(now, name), variable(then, name));
        }
    }

    async fn kernel(
        &mut self,
        host: &Host,
        site: &Site,
        own: Subnets,
        leases: &Leases,
    ) -> Result<(), Error> {
        let mut rows = site.own_rows(own);
        for row in host.misbound_devices(site, &rows).await? {
            self.add(
                "device",
                Some("bound to another interface"),
                Some(&row.to_string()),
            );
        }
        rows.extend(
            host.settings
                .firewall
                .rows(&site.config, own, &host.mark, &[]),
        );
        let mut has_refusals = false;
        for (name, lease) in leases {
            let (peer, more) = peer(site, own, lease);
            if let Some(problem) = peer.problem {
                warn!("{name} would get no route: {problem}");
                has_refusals = true;
            }
            rows.extend(more.into_iter().filter(|row| !is_off_link(site, row)));
        }
        // flanneld may have refused the same leases. Otherwise it has routes that nobody would keep.
        if has_refusals {
            for route in host.state.kernel.host_routes().await? {
                let is_of_peer = route.via.is_some()
                    && (site.config.contains(route.dst) || route.link.starts_with("flannel"));
                if is_of_peer
                    && !rows
                        .iter()
                        .any(|row| matches!(row, Row::Route(own) if own.dst == route.dst))
                {
                    self.add("route", Some(Row::Route(route)), None);
                }
            }
        }
        for [now, then] in netstate::preview(&host.mark, rows).map_err(Error::Read)? {
            let subject = match now.as_ref().or(then.as_ref()) {
                Some(Row::Link(_) | Row::Address { .. } | Row::WireGuard(_)) => "device",
                _ => "route",
            };
            self.add(subject, now, then);
        }
        for row in stale_addresses(site, own).map_err(Error::Read)? {
            self.add("device", Some(row), None);
        }
        Ok(())
    }

    fn firewall(&mut self, host: &Host, site: &Site, own: Subnets) -> Result<(), Error> {
        let config = &site.config;
        let mut in_iptables = Vec::new();
        for chain in firewall::chains(&host.settings, config, own, &host.mark) {
            let commands = match chain.pending(true) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                commands => commands.map_err(Error::Read)?,
            };
            if chain.kind == NAT && !chain.rules.is_empty() {
                in_iptables.push(chain.network);
            }
            let subject = if chain.kind == NAT {
                "NAT"
            } else {
                "forwarding"
            };
            let has = |verb, rule| commands.contains(&format!("{verb} {rule}"));
            for (verb, rule) in commands
                .iter()
                .filter_map(|command| command.split_once(' '))
            {
                match verb {
                    "-D" if !has("-A", rule) => self.add(subject, Some(rule), None),
                    "-A" | "-I" if !has("-D", rule) => self.add(subject, None, Some(rule)),
                    _ => {}
                }
            }
        }
        // Rules in nftables are not read: the last `subnet.env` says what the table does.
        let wanted = &host.settings.firewall;
        let present = netstate::host_tables().unwrap_or_default();
        let of_flanneld = firewall::tables_of_flanneld(config);
        let masqueraded = variable(&host.settings.previous, "FLANNEL_IPMASQ") == Some("true");
        for network in config
            .networks()
            .filter(|network| wanted.masquerade && !in_iptables.contains(network))
        {
            let own = table(network, &host.mark);
            let is_of_flanneld = of_flanneld.iter().any(|table| table.family == own.family);
            if !masqueraded || !(is_of_flanneld || present.contains(&own)) {
                self.add("NAT", None, Some(format!("nftables masquerades {network}")));
            }
            if present.contains(&own) {
                warn!(
                    "the rules of the nftables table {} were not compared",
                    own.name
                );
            }
            if is_of_flanneld {
                for subnet in wanted.exceptions(network) {
                    self.add(
                        "NAT",
                        None,
                        Some(format!("no masquerading towards {subnet}")),
                    );
                }
            }
        }
        Ok(())
    }
}
