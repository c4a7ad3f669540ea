//! The proxy for PROXY headers runs before rows lead to it, and until they are gone.

use std::fmt;
use std::sync::OnceLock;

use peers::{NameRecord, ProxyHeader, ServiceBinding, ServicePort};

use super::*;
use crate::{ProxyRelay, SharedNetwork, Subnet};

/// Records each call: whether there is a sandbox, whether a port needs the proxy, and whether the host's rows led there already.
#[derive(Default)]
struct Told {
    calls: Mutex<Vec<(bool, bool, bool)>>,
    kernel: OnceLock<Arc<FakeKernel>>,
}

impl fmt::Debug for Told {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.calls.fmt(f)
    }
}

#[async_trait]
impl ProxyRelay for Told {
    async fn keep(&self, sandbox: Option<PathBuf>, wanted: bool) -> Result<()> {
        let leads = self.kernel.get().is_some_and(|k| k.has("publish"));
        let call = (sandbox.is_some(), wanted, leads);
        self.calls.lock().push(call);
        Ok(())
    }
}

#[tokio::test]
async fn the_proxy_starts_before_its_rows_and_stops_after_them() {
    let told = Arc::new(Told::default());
    let world = World::with(Config {
        proxy_relay: Some(told.clone()),
        ..Config::default()
    })
    .await;
    let _ = told.kernel.set(world.kernel.clone());
    let c = &world.controller;
    let network = SharedNetwork {
        id: "o".into(),
        name: "ingress".into(),
        driver: "overlay".into(),
        ingress: true,
        subnets: vec![Subnet {
            subnet: "10.0.0.0/16".parse().unwrap(),
            gateway: Some([10, 0, 0, 1].into()),
            vni: 4097,
        }],
        vxlan_port: 4789,
        ..SharedNetwork::default()
    };
    let own = "10.0.0.2/16".parse().unwrap();
    c.set_ingress(Some((network, vec![own]))).await.unwrap();
    let calls = || std::mem::take(&mut *told.calls.lock());
    assert!(calls().iter().all(|(_, wanted, _)| !wanted));

    let record = NameRecord {
        name: "web.1".into(),
        address: Some([10, 0, 0, 7].into()),
        direct: true,
        service: ServiceBinding {
            id: "s".into(),
            name: "web".into(),
            ingress_ports: vec![ServicePort {
                protocol: "tcp".into(),
                target: 80,
                published: 39871,
                proxy: Some(ProxyHeader::V2),
                ..ServicePort::default()
            }],
            ..ServiceBinding::default()
        }
        .into(),
        ..NameRecord::default()
    };
    let set = async |record| {
        c.set_names("o", "e", record).await;
        c.apply_names(&["o".into()]).await;
        calls()
    };
    let first = set(Some(record)).await;
    assert_eq!(first.first(), Some(&(true, true, false)));
    assert!(world.kernel.has("publish"));
    let last = set(None).await;
    assert!(!world.kernel.has("publish"));
    assert_eq!(last.last(), Some(&(true, false, false)));
    c.set_ingress(None).await.unwrap();
    assert_eq!(calls().last(), Some(&(false, false, false)));
}
