//! The parts of the reference that are not on the command line. Cells are Markdown.

/// Name, where it is set, values with the default first, and effect.
#[rustfmt::skip]
pub const OPTIONS: &[[&str; 4]] = &[
    ["pontoon.multicast", "option of an overlay network (`-o`)", "`false`, `true`; in a mesh the default is `true`",
     "Broadcast and multicast packets reach the containers on all hosts, and [addresses can float](services.md#multicast-and-floating-addresses)."],
    ["pontoon.ip", "`driver-opt` of a service's network", "any free address; an address, or a range `FIRST-LAST`",
     "[Fixed IPv4 addresses](services.md#fixed-addresses): the task in slot n gets the n-th one."],
    ["pontoon.ip6", "`driver-opt` of a service's network", "as for `pontoon.ip`",
     "Fixed IPv6 addresses."],
    ["pontoon.balance.sticky", "label of a service", "`false`, `true`",
     "Session affinity: all connections of a client go to the same task. Inside a network the client is a container; \
      at a published port it is an address, whichever node it asks."],
    ["pontoon.balance.leastconn", "label of a service", "`false`, `true`",
     "Least-connections load balancing: a new connection goes to the task that the client's node has the fewest open \
      connections to. Connections from other nodes and through published ports do not count. No effect on published ports. \
      Not together with `sticky`."],
    ["pontoon.balance.prefer", "label of a service", "`any`, `node`, `zone`",
     "Prefers tasks on the client's node, or on nodes with the same daemon label `zone`, as long as there is one. \
      At a published port, the node that was asked counts."],
    ["pontoon.publish.PORT.source", "label of a service", "`client`, `nat`",
     "`nat`: tasks see the node's address on the ingress network instead of the client's, as with Docker."],
    ["pontoon.publish.PORT.bind", "label of a service", "every address; an IPv4 address or subnet",
     "Nodes answer at the published port only on their addresses in this subnet."],
    ["pontoon.publish.PORT.proxy", "label of a service", "none; `v1`, `v2`",
     "Each TCP connection begins with a [PROXY header](services.md#proxy-headers) of this version. Not together with `source=nat`."],
    ["pontoon.allow.from", "label of a service or container; option of a network", "everybody; `none`, or rules",
     "[Who may connect to it](policies.md#write-a-policy). Keys that go on with a dot and a name add rules."],
    ["pontoon.allow.to", "label of a service or container", "anywhere; `none`, or rules",
     "Where it may connect to."],
    ["pontoon.allow.addresses", "label of a service or container", "none; addresses and subnets",
     "What it may send from besides its own addresses, on a network with a policy."],
    ["pontoon.policy", "label of a service or container; option of a network", "`enforce`, `audit`",
     "`audit` drops nothing, and reports what would be dropped."],
    ["pontoon.expired-certificate", "label of a node, set by Pontoon", "none; `waiting`, `approved`",
     "The node's certificate has expired, and it asks for a new one: see [`pontoon swarm approve`](#pontoon-swarm-approve)."],
    ["pontoon.host-networks", "label of an engine, set by Pontoon", "subnets, separated by commas",
     "The host's own networks, which default subnets avoid. Only Docker's managers and older releases show it."],
    ["pontoon.image", "container label of a service", "set by Pontoon; `local`",
     "Pins an [image that no registry has](services.md#images-without-a-registry). With `local`, each node runs its own."],
    ["pontoon.pinned", "label of a volume, set by Pontoon", "none; any value",
     "The volume was [created as `NODE/NAME`](one-engine.md#names), so the others of its Compose project do not follow it."],
    ["pontoon.manager-access", "label of an engine, set by Pontoon", "`true`; `false`",
     "The node's `--manager-access`. Only Docker's managers and older releases show it."],
    ["pontoon.join-token.ID", "label of the swarm, set by Pontoon", "none; role, expiry, uses left and hash",
     "A token of [`pontoon swarm token create`](#pontoon-swarm-token-create)."],
    ["pontoon.revoked-network-keys", "label of the swarm, set by Pontoon", "none; a Lamport time",
     "The leader rotates the keys up to this one: see [`pontoon swarm rotate-keys`](#pontoon-swarm-rotate-keys)."],
];

/// Mode, port, traffic, and the setting that changes the port.
#[rustfmt::skip]
pub const PORTS: &[[&str; 4]] = &[
    ["swarm", "2377/tcp, to managers", "SwarmKit's gRPC and Raft, with mutual TLS", "`docker swarm init --listen-addr`"],
    ["swarm", "7946/tcp and udp", "gossip: memberlist and NetworkDB, with AES-GCM", ""],
    ["swarm", "4789/udp", "VXLAN", "`docker swarm init --data-path-port`"],
    ["swarm", "4500/udp", "encrypted networks between Pontoon's nodes: ESP in UDP", ""],
    ["swarm", "IP protocol 50", "encrypted networks with Docker's nodes, or with `--esp-format=docker`: ESP", ""],
    ["swarm", "the store's, from managers", "etcd, Consul or ZooKeeper, if the managers use one", "`--swarm-store`"],
    ["[mesh](mesh.md)", "6783/tcp", "membership, networks and key exchange, with TLS 1.3", ""],
    ["[mesh](mesh.md)", "6783/udp", "containers' packets and gossip: ESP in UDP", ""],
    ["[external store](external-store.md)", "4789/udp", "VXLAN", ""],
    ["[external store](external-store.md)", "the store's", "etcd, Consul or ZooKeeper", "`--cluster-store`"],
    ["[flannel](flannel.md)", "8285/udp", "backend `udp`", "`Port` of the backend"],
    ["[flannel](flannel.md)", "8472/udp", "backend `vxlan`", "`Port` of the backend"],
    ["[flannel](flannel.md)", "51820/udp, for IPv6 51821/udp", "backend `wireguard`", "`ListenPort`, `ListenPortV6` of the backend"],
    ["[flannel](flannel.md)", "IP protocol 4", "backend `ipip`", ""],
    ["[flannel](flannel.md)", "etcd's", "leases", "`--subnet-lease`, `--etcd-endpoints`"],
    ["[flannel](flannel.md)", "8081/tcp on Kubernetes", "health checks and metrics", "`--healthz-port`"],
    ["any, from clients", "2375/tcp, with TLS 2376/tcp", "Engine API; off by default", "`--host tcp://…`"],
    ["any, from Prometheus", "of your choice", "[metrics](metrics.md); off by default", "`--metrics-addr`"],
];
