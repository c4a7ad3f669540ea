//! Servers of key-value stores, for tests of what several hosts share.

use std::net::SocketAddr;
use std::path::Path;

use crate::paths;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreServer {
    Etcd,
    /// The same server, for clients that use version 2 of its API.
    EtcdV2,
    Consul,
    ZooKeeper,
}

impl StoreServer {
    pub const ALL: [Self; 3] = [Self::Etcd, Self::Consul, Self::ZooKeeper];

    /// Returns the servers that are installed, and reports the others as a skipped part of the test.
    pub fn installed(kinds: &[Self]) -> Vec<Self> {
        let mut kinds = kinds.to_vec();
        if kinds.contains(&Self::Consul)
            && let Some(reason) = crate::missing_client("consul", "consul")
        {
            crate::skip_part(&reason);
            kinds.retain(|kind| *kind != Self::Consul);
        }
        kinds
    }

    /// The store's name in `--cluster-store`.
    pub fn scheme(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::EtcdV2 => "etcd2",
            Self::Consul => "consul",
            Self::ZooKeeper => "zk",
        }
    }

    /// A shell command that runs a server in the foreground. It keeps its data in `dir`, and also listens on the next two ports.
    pub fn command(self, dir: &Path, address: SocketAddr) -> String {
        let (ip, port) = (address.ip(), address.port());
        let (second, third) = (port + 1, port + 2);
        let dir = dir.display();
        match self {
            Self::Etcd | Self::EtcdV2 => format!(
                "etcd --enable-v2 --data-dir={dir} --listen-client-urls=http://{address} --advertise-client-urls=http://{address} \
                 --listen-peer-urls=http://{ip}:{second} --initial-advertise-peer-urls=http://{ip}:{second} \
                 --initial-cluster=default=http://{ip}:{second} --unsafe-no-fsync"
            ),
            // Installed by `scripts/setup full`, as Debian has no package of it.
            Self::Consul => format!(
                "{} agent -server -bootstrap -data-dir={dir} -bind={ip} -client={ip} \
                 -http-port={port} -server-port={second} -serf-lan-port={third} -serf-wan-port=-1 -dns-port=-1 \
                 -disable-host-node-id -hcl 'performance {{ raft_multiplier = 1 }}'",
                paths::client("consul", "consul").display()
            ),
            Self::ZooKeeper => format!(
                "sh -c 'mkdir -p {dir} && printf \"%s\\n\" tickTime=500 dataDir={dir} clientPortAddress={ip} \
                 clientPort={port} maxSessionTimeout=120000 admin.enableServer=false >{dir}/zoo.cfg && \
                 exec java -Xmx128m -XX:TieredStopAtLevel=1 -Dzookeeper.forceSync=no \
                 -cp /etc/zookeeper/conf:/usr/share/java/zookeeper.jar \
                 org.apache.zookeeper.server.quorum.QuorumPeerMain {dir}/zoo.cfg'"
            ),
        }
    }
}
