use serde_json::{Value, json};

use super::requests;
use plugin_client::wire;

const NETWORK: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const ENDPOINT: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

/// A request as dockerd 20.10 sends it.
fn network() -> Value {
    json!({
        "NetworkID": NETWORK,
        "Options": {
            "com.docker.network.enable_ipv6": false,
            "com.docker.network.generic": { "com.docker.network.driver.mtu": "1400" },
        },
        "IPv4Data": [{ "AddressSpace": "LocalDefault", "Gateway": "10.44.0.1/24", "Pool": "10.44.0.0/24", "AuxAddresses": null }],
        "IPv6Data": [],
    })
}

fn endpoint(address: &str, mac: &str) -> Value {
    json!({
        "NetworkID": NETWORK,
        "EndpointID": ENDPOINT,
        "Interface": { "Address": address, "AddressIPv6": "", "MacAddress": mac },
        "Options": { "com.docker.network.endpoint.exposedports": [], "com.docker.network.portmap": [] },
    })
}

fn read_network(body: Value) -> engine_types::Result<cnm::model::Network> {
    requests::network(&wire::parse_object(body.to_string().as_bytes()).unwrap())
}

fn read_endpoint(
    body: Value,
) -> engine_types::Result<(cnm::model::Endpoint, Option<netstate::Mac>)> {
    let request = wire::parse_object(body.to_string().as_bytes()).unwrap();
    requests::endpoint(&request, &read_network(network())?)
}

#[test]
fn a_mac_chosen_by_the_engine_is_kept_and_not_returned() {
    let (endpoint, told) = read_endpoint(endpoint("10.44.0.2/24", "02:00:00:00:00:07")).unwrap();
    assert_eq!(
        (endpoint.mac.to_string().as_str(), told),
        ("02:00:00:00:00:07", None)
    );
}

#[test]
fn invalid_requests_are_refused() {
    let with = |pointer: &str, value: Value| {
        let mut body = network();
        *body.pointer_mut(pointer).unwrap() = value;
        read_network(body).unwrap_err().message
    };
    assert_eq!(with("/NetworkID", json!("../x")), "\"../x\" is not an id");
    assert_eq!(
        with("/IPv4Data/0/Pool", json!("x")),
        "\"x\" is not a subnet"
    );
    assert_eq!(
        with("/IPv4Data/0/Gateway", json!("10.45.0.1/24")),
        "10.45.0.1 is not in the subnet 10.44.0.0/24"
    );
    assert_eq!(
        with("/Options/com.docker.network.generic", json!({ "a": 1 })),
        "option \"a\" is not a string"
    );
    assert_eq!(
        read_endpoint(endpoint("10.45.0.2/24", ""))
            .unwrap_err()
            .message,
        format!("10.45.0.2 is not in a subnet of network {NETWORK}")
    );
}

#[test]
fn ports_are_joined_to_ranges_and_invalid_ones_refused() {
    let ports = |map: Value| {
        let options = json!({ "com.docker.network.portmap": map });
        requests::ports(options.as_object().unwrap())
    };
    let binding = |proto: u8, port: u16, host: u16, end: u16| json!({ "Proto": proto, "IP": "", "Port": port, "HostIP": "", "HostPort": host, "HostPortEnd": end });
    assert_eq!(ports(Value::Null), Ok(vec![]));
    let all = (0..16_000).map(|i| binding(6, 20_000 + i, 30_000 + i, 30_000 + i));
    let all = ports(all.collect()).unwrap();
    assert_eq!(
        all.iter()
            .map(|p| (p.target, p.count, p.host))
            .collect::<Vec<_>>(),
        [(20_000, 16_000, Some((30_000, 30_000)))]
    );
    let some = ports(json!([binding(17, 53, 0, 0), binding(6, 80, 8000, 8010)])).unwrap();
    assert_eq!(
        some.iter()
            .map(|p| (p.protocol.as_str(), p.host))
            .collect::<Vec<_>>(),
        [("udp", None), ("tcp", Some((8000, 8010)))]
    );
    for bad in [
        json!([binding(1, 80, 0, 0)]),
        json!([binding(6, 0, 0, 0)]),
        json!([{ "Port": "x" }]),
        json!(7),
    ] {
        assert!(ports(bad.clone()).is_err(), "{bad}");
    }
}
