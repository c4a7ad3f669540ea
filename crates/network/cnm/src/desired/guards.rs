//! Firewall rules for sandboxes that have more links than ours: Docker's containers, and the host.

use std::collections::BTreeSet;

use ipnet::IpNet;
use netstate::nft::{
    Base, BaseKind, Chain, Element, Family, Field, Hook, Rule, Set, Statement, Table, Type, Value,
    Verdict,
};
use netstate::{Ns, Ports, Row};
use peers::Protection;
use policy::Border;

use crate::model::{Endpoint, FORWARD, INBOUND, Knowledge, Network, Role, Sandbox};
use crate::state::{State, outside_policy};

const ACCEPT: Statement = Statement::Verdict(Verdict::Accept);
const DROP: Statement = Statement::Verdict(Verdict::Drop);
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
const NEIGHBOUR_DISCOVERY: [u8; 2] = [135, 136];
/// After connection tracking, and before NAT.
const PRIORITY: i32 = -150;

pub(super) fn guard_rows(state: &State, sandbox: &Sandbox, ns: &Ns) -> Vec<Row> {
    let mut guard = Guard {
        table: Table {
            ns: ns.clone(),
            family: Family::Inet,
            name: "pontoon-guard".into(),
        },
        rows: Vec::new(),
        chain: String::new(),
    };
    match &sandbox.spec.role {
        // The namespace may outlive its last endpoint.
        Role::Borrowed { known, .. } if !sandbox.endpoints.is_empty() => {
            guard.container(state, sandbox, known)
        }
        Role::Host => {
            for endpoint in &sandbox.endpoints {
                if let Ok(network) = state.network(&endpoint.network) {
                    guard.host(network, endpoint);
                }
            }
        }
        _ => {}
    }
    if !guard.rows.is_empty() {
        guard.rows.insert(0, Row::NftTable(guard.table));
    }
    guard.rows
}

fn is(field: Field, value: Value) -> Statement {
    Statement::Match {
        field,
        not: false,
        value,
    }
}

fn protocol(number: u8) -> Statement {
    is(Field::L4Proto, Value::Protocol(number))
}

fn link(field: Field, not: bool, name: &str) -> Statement {
    Statement::Match {
        field,
        not,
        value: Value::Ifname(name.into()),
    }
}

fn from(prefix: IpNet) -> Statement {
    let field = if prefix.addr().is_ipv6() {
        Field::Ip6Saddr
    } else {
        Field::IpSaddr
    };
    Statement::MatchPrefix {
        field,
        not: false,
        prefix,
    }
}

struct Guard {
    table: Table,
    rows: Vec<Row>,
    /// The chain that gets the next rule.
    chain: String,
}

impl Guard {
    fn begin(&mut self, name: String, kind: BaseKind, hook: Hook) {
        let base = Base {
            kind,
            hook,
            priority: PRIORITY,
            drop_by_default: false,
            device: None,
        };
        self.rows.push(Row::NftChain(Chain {
            table: self.table.clone(),
            name: name.clone(),
            base: Some(base),
        }));
        self.chain = name;
    }

    fn rule(&mut self, body: impl Into<Vec<Statement>>) {
        self.rows.push(Row::NftRule(Rule {
            table: self.table.clone(),
            chain: self.chain.clone(),
            order: self.rows.len() as u32,
            body: body.into(),
        }));
    }

    fn accept_replies(&mut self) {
        self.rule([Statement::CtEstablishedRelated, ACCEPT]);
        for kind in NEIGHBOUR_DISCOVERY {
            self.rule([
                protocol(ICMPV6),
                is(Field::Icmp6Type, Value::Protocol(kind)),
                ACCEPT,
            ]);
        }
    }

    /// Docker's links have no policy filter. There, these rules apply what a policy says about addresses.
    fn container(&mut self, state: &State, sandbox: &Sandbox, known: &Knowledge) {
        if *known == Knowledge::Refused {
            for (name, hook, field) in [
                ("incoming", Hook::Prerouting, Field::IifName),
                ("outgoing", Hook::Postrouting, Field::OifName),
            ] {
                self.begin(name.into(), BaseKind::Filter, hook);
                self.rule([link(field, true, "lo"), DROP]);
            }
            return;
        }
        let policy = outside_policy(state, sandbox);
        if *known != Knowledge::Nothing && policy.protection() != Protection::Enforce {
            return;
        }
        self.begin("incoming".into(), BaseKind::Filter, Hook::Prerouting);
        self.rule([link(Field::IifName, false, "lo"), ACCEPT]);
        self.accept_replies();
        if *known != Knowledge::Nothing {
            for endpoint in &sandbox.endpoints {
                self.rule([link(Field::IifName, false, &endpoint.ifname), ACCEPT]);
            }
        }
        if let (
            Knowledge::All {
                subnets,
                gateways,
                way_out,
                ..
            },
            Some(rules),
        ) = (known, policy.from)
        {
            self.drop_unless_to(&[subnets.as_slice(), way_out].concat());
            let border = Border {
                subnets: subnets.clone(),
                gateways: gateways.clone(),
            };
            // In this order, a subnet comes before those that contain it.
            for (subnet, ports) in rules.by_subnet(&border).into_iter().rev() {
                self.accept_ports(subnet, &ports);
                self.rule([from(subnet), Statement::Counter, DROP]);
            }
        }
        self.rule([Statement::Counter, DROP]);
    }

    /// Docker tells no driver when it adds a network, whose containers would count as `outside` at first.
    fn drop_unless_to(&mut self, subnets: &[IpNet]) {
        let ipv4 = IpNet::new_assert([224, 0, 0, 0].into(), 3);
        let ipv6 = IpNet::new_assert([0xff00, 0, 0, 0, 0, 0, 0, 0].into(), 8);
        for (field, multicast) in [(Field::IpDaddr, ipv4), (Field::Ip6Daddr, ipv6)] {
            let own = subnets
                .iter()
                .filter(|subnet| subnet.addr().is_ipv6() == multicast.addr().is_ipv6());
            let elsewhere = own
                .chain([&multicast])
                .map(|&prefix| Statement::MatchPrefix {
                    field,
                    not: true,
                    prefix,
                });
            self.rule(Vec::from_iter(elsewhere.chain([DROP])));
        }
    }

    fn accept_ports(&mut self, subnet: IpNet, ports: &BTreeSet<Ports>) {
        let mut ranges = Vec::<(u8, u16, u16)>::new();
        for ports in ports {
            match (*ports, ranges.last_mut()) {
                (Ports::All, _) => return self.rule([from(subnet), ACCEPT]),
                (Ports::Range(ICMP, ..), _) => {
                    let icmp = if subnet.addr().is_ipv6() {
                        ICMPV6
                    } else {
                        ICMP
                    };
                    self.rule([from(subnet), protocol(icmp), ACCEPT]);
                }
                // The intervals of a set must not overlap.
                (Ports::Range(number, first, last), Some(former))
                    if former.0 == number && first <= former.2 =>
                {
                    former.2 = former.2.max(last)
                }
                (Ports::Range(number, first, last), _) => ranges.push((number, first, last)),
            }
        }
        for of_protocol in ranges.chunk_by(|a, b| a.0 == b.0) {
            let set = format!("ports-{}", self.rows.len());
            let table = &self.table;
            self.rows.push(Row::NftSet(Set {
                table: table.clone(),
                name: set.clone(),
                key: vec![Type::Port],
                data: None,
                interval: true,
                timeout: None,
            }));
            self.rows.extend(of_protocol.iter().map(|(_, first, last)| {
                Row::NftElement(Element {
                    table: table.clone(),
                    set: set.clone(),
                    key: vec![Value::Port(*first)],
                    key_end: (first < last).then(|| vec![Value::Port(*last)]),
                    data: None,
                })
            }));
            let listed = Statement::InSet {
                key: vec![Field::ThDport],
                not: false,
                set,
            };
            self.rule([from(subnet), protocol(of_protocol[0].0), listed, ACCEPT]);
        }
    }

    /// Containers reach no port of the host, and nothing passes through it, unless the user has asked for that.
    fn host(&mut self, network: &Network, endpoint: &Endpoint) {
        let name = &endpoint.ifname;
        let option = |name| endpoint.settings.driver_opts.as_ref()?.get(name);
        self.begin(format!("from-{name}"), BaseKind::Filter, Hook::Prerouting);
        self.rule([link(Field::IifName, true, name), ACCEPT]);
        self.accept_replies();
        for own in endpoint.ips() {
            let (field, icmp) = if own.is_ipv6() {
                (Field::Ip6Daddr, ICMPV6)
            } else {
                (Field::IpDaddr, ICMP)
            };
            let subnets = network.pools.iter().map(|pool| pool.subnet);
            for subnet in subnets.filter(|subnet| subnet.addr().is_ipv6() == own.is_ipv6()) {
                let to_own = is(field, Value::Ip(own));
                if option(INBOUND).is_some() {
                    self.rule([from(subnet), to_own, ACCEPT]);
                } else {
                    self.rule([from(subnet), to_own, protocol(icmp), ACCEPT]);
                }
            }
        }
        self.rule([Statement::Counter, DROP]);

        let to_network = || link(Field::OifName, false, name);
        let clients = option(FORWARD)
            .into_iter()
            .flat_map(|all| all.split(','))
            .flat_map(str::parse);
        self.begin(format!("to-{name}"), BaseKind::Filter, Hook::Forward);
        for subnet in clients {
            self.rule([from(subnet), ACCEPT]);
        }
        self.rule([Statement::CtEstablishedRelated, ACCEPT]);
        self.rule([to_network(), Statement::Counter, DROP]);
        if option(FORWARD).is_some() {
            // The containers' routes to other machines lead elsewhere.
            self.begin(format!("nat-{name}"), BaseKind::Nat, Hook::Postrouting);
            self.rule([to_network(), Statement::Masquerade]);
        }
        // The link answers ARP only for its own address, and takes no container for a router.
        let mut sysctls = vec![(format!("net/ipv4/conf/{name}/arp_ignore"), "1")];
        if endpoint.ipv6.is_some() {
            sysctls.push((format!("net/ipv6/conf/{name}/accept_ra"), "0"));
        }
        self.rows
            .extend(sysctls.into_iter().map(|(key, value)| Row::Sysctl {
                ns: Ns::Host,
                key,
                value: value.into(),
            }));
    }
}
