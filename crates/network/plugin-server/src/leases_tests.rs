use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::leases::Leases;
use plugin_client::wire::ipam as wire;

const GRACE: Duration = Duration::from_secs(60);

fn open(data: &Path) -> Arc<Leases> {
    Arc::new(Leases::open(data, "host", GRACE).unwrap())
}

async fn pool(leases: &Leases, subnet: &str, range: &str) -> Result<String, String> {
    let request = wire::RequestPool {
        address_space: "pontoon-local".into(),
        pool: subnet.into(),
        sub_pool: range.into(),
        v6: false,
        ..wire::RequestPool::default()
    };
    let avoid = ["172.17.0.0/16".parse().unwrap()];
    let given = leases.request_pool(&request, &avoid).await;
    given.map(|pool| pool.id).map_err(|e| e.message)
}

fn address_request(pool: &str, address: &str) -> wire::AddressRequest {
    wire::AddressRequest {
        pool: pool.into(),
        address: address.into(),
        ..wire::AddressRequest::default()
    }
}

async fn take(leases: &Leases, pool: &str, address: &str) -> Result<String, String> {
    let given = leases
        .request_address(&address_request(pool, address))
        .await;
    given.map(|a| a.address).map_err(|e| e.message)
}

#[tokio::test]
async fn pools_and_addresses_are_leased_once() {
    let dir = tempfile::tempdir().unwrap();
    let leases = open(dir.path());
    assert_eq!(pool(&leases, "", "").await.unwrap(), "172.18.0.0/16");
    let (net, range) = ("10.1.0.0/16", "10.1.5.0/24");
    assert_eq!(pool(&leases, net, range).await.unwrap(), net);
    let overlap = Err("Pool overlaps with other one on this address space".to_string());
    assert_eq!(pool(&leases, "10.1.7.0/24", "").await, overlap);
    assert_eq!(take(&leases, net, "10.1.0.1").await.unwrap(), "10.1.0.1/16");
    assert_eq!(take(&leases, net, "").await.unwrap(), "10.1.5.0/16");
    let used = Err("Address already in use".to_string());
    assert_eq!(take(&leases, net, "10.1.5.0").await, used);

    // The leases survive a restart.
    let leases = open(dir.path());
    assert_eq!(pool(&leases, net, "").await, overlap);
    assert_eq!(take(&leases, net, "10.1.5.0").await, used);
    assert_eq!(take(&leases, net, "").await.unwrap(), "10.1.5.1/16");
    leases
        .release_address(&address_request(net, "10.1.5.0"))
        .await
        .unwrap();
    leases
        .release_address(&address_request(net, "10.1.5.0"))
        .await
        .unwrap();
    assert_eq!(take(&leases, net, "").await.unwrap(), "10.1.5.0/16");

    for id in [net, net, "nonsense"] {
        leases.release_pool(id).await.unwrap();
    }
    let leases = open(dir.path());
    assert_eq!(pool(&leases, net, "").await.unwrap(), net);
    assert_eq!(take(&leases, net, "").await.unwrap(), "10.1.0.1/16");
    leases.close().await;
    assert_eq!(
        take(&leases, net, "").await.unwrap_err(),
        "the plugin is stopping"
    );
}

#[tokio::test(start_paused = true)]
async fn addresses_that_a_restarted_engine_does_not_request_again_are_released() {
    let dir = tempfile::tempdir().unwrap();
    let leases = open(dir.path());
    let (confirmed, unconfirmed) = ("10.1.0.0/24", "10.2.0.0/24");
    for net in [confirmed, unconfirmed] {
        pool(&leases, net, "").await.unwrap();
        for _ in 0..3 {
            take(&leases, net, "").await.unwrap();
        }
    }
    leases.handle_activation().await;
    let in_use = take(&leases, confirmed, "10.1.0.2").await;
    assert!(
        in_use.is_err(),
        "another engine may have activated the plugin"
    );
    // The engine repeats its requests for a pool, its gateway and one container.
    assert_eq!(pool(&leases, confirmed, "").await.unwrap(), confirmed);
    assert!(pool(&leases, confirmed, "").await.is_err(), "only once");
    for address in ["10.1.0.1", "10.1.0.2"] {
        take(&leases, confirmed, address).await.unwrap();
        assert!(
            take(&leases, confirmed, address).await.is_err(),
            "only once"
        );
    }
    // During the grace period, the other addresses stay leased.
    assert_eq!(take(&leases, confirmed, "").await.unwrap(), "10.1.0.4/24");
    tokio::time::sleep(GRACE * 2).await;
    assert_eq!(take(&leases, confirmed, "").await.unwrap(), "10.1.0.3/24");
    assert_eq!(take(&leases, unconfirmed, "").await.unwrap(), "10.2.0.4/24");
    let leases = open(dir.path());
    let taken: Vec<IpAddr> = ["10.1.0.1", "10.1.0.2", "10.1.0.3", "10.1.0.4"]
        .map(|a| a.parse().unwrap())
        .to_vec();
    for address in taken {
        assert!(
            take(&leases, confirmed, &address.to_string())
                .await
                .is_err()
        );
    }
}

#[tokio::test]
async fn invalid_requests_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let leases = open(dir.path());
    for (subnet, range, why) in [
        ("x", "", "\"x\" is not a subnet"),
        ("10.0.0.0/8", "x", "\"x\" is not a subnet"),
        (
            "0.0.0.0/0",
            "",
            "0.0.0.0/0 cannot be used as an address pool",
        ),
        (
            "",
            "10.0.0.0/8",
            "range 10.0.0.0/8 was given without a pool",
        ),
        (
            "10.0.0.0/8",
            "11.0.0.0/16",
            "range 11.0.0.0/16 is not in pool 10.0.0.0/8",
        ),
    ] {
        assert_eq!(pool(&leases, subnet, range).await.unwrap_err(), why);
    }
    pool(&leases, "10.1.0.0/30", "").await.unwrap();
    for (pool, address, why) in [
        ("10.1.0.0/24", "", "address pool \"10.1.0.0/24\" not found"),
        ("../x", "", "address pool \"../x\" not found"),
        (
            "10.1.0.0/30",
            "10.9.0.1",
            "requested address is out of range",
        ),
        ("10.1.0.0/30", "10.1.0.3", "Address already in use"),
        ("10.1.0.0/30", "x", "\"x\" is not an address"),
    ] {
        assert_eq!(take(&leases, pool, address).await.unwrap_err(), why);
    }
    let unknown = wire::RequestPool::default();
    let refused = leases.request_pool(&unknown, &[]).await.unwrap_err();
    assert_eq!(refused.message, "address space \"\" not found");
}
