use std::sync::Arc;

use crate::consul::Consul;
use crate::etcd::Etcd;
use crate::etcd_v2::EtcdV2;
use crate::zookeeper::ZooKeeper;
use crate::{Kind, Location, Options, Result, Store};

/// Opens a store. Connects only when needed, so that a store that is down is no error here.
pub fn open(location: &Location, options: &Options) -> Result<Arc<dyn Store>> {
    Ok(match location.kind {
        Kind::Etcd => Arc::new(Etcd::new(location, options)?),
        Kind::EtcdV2 => Arc::new(EtcdV2::new(location, options)?),
        Kind::Consul => Arc::new(Consul::new(location, options)?),
        Kind::ZooKeeper => Arc::new(ZooKeeper::new(location, options)?),
    })
}
