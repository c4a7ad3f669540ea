//! Driver options and subnets that a bridge network refuses.

use super::*;

#[test]
fn invalid_options() {
    for (key, value, expected) in [
        (
            "com.docker.network.bridge.enable_icc",
            "maybe",
            "failed to parse com.docker.network.bridge.enable_icc value: maybe (strconv.ParseBool: parsing \"maybe\": invalid syntax)",
        ),
        (
            "com.docker.network.driver.mtu",
            "x",
            "failed to parse com.docker.network.driver.mtu value: x (strconv.Atoi: parsing \"x\": invalid syntax)",
        ),
        (
            "com.docker.network.driver.mtu",
            "-1",
            "invalid MTU number: -1",
        ),
        (
            "com.docker.network.bridge.host_binding_ipv4",
            "x",
            "failed to parse com.docker.network.bridge.host_binding_ipv4 value: x (nil ip)",
        ),
        (
            "com.docker.network.bridge.gateway_mode_ipv4",
            "x",
            "failed to parse com.docker.network.bridge.gateway_mode_ipv4 value: x (unknown gateway mode x)",
        ),
        (
            "com.docker.network.bridge.inhibit_ipv4",
            "maybe",
            "failed to parse com.docker.network.bridge.inhibit_ipv4 value: maybe (strconv.ParseBool: parsing \"maybe\": invalid syntax)",
        ),
        (
            "com.docker.network.host_ipv4",
            "x",
            "failed to parse com.docker.network.host_ipv4 value: x (nil ip)",
        ),
        (
            "com.docker.network.bridge.nonsense",
            "x",
            "bridge driver option com.docker.network.bridge.nonsense is not supported",
        ),
        (
            "com.docker.network.bridge.name",
            "a/b",
            "failed to parse com.docker.network.bridge.name value: a/b (not the name of a network interface: 1 to 15 printable characters without / and :)",
        ),
    ] {
        let error = Bridge
            .validate(&network("bridge", &[(key, value)]), &[])
            .unwrap_err();
        assert_eq!(
            (error.kind, error.message.as_str()),
            (ErrorKind::InvalidParameter, expected)
        );
    }
    let named = network("bridge", &[("com.docker.network.bridge.name", "lan0")]);
    let error = Bridge.validate(&named, &[&named]).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Forbidden);
    assert!(
        error.message.ends_with("networks have same bridge name"),
        "{error}"
    );
    let mut two = network("bridge", &[]);
    two.pools = vec![
        pool("10.0.0.0/24", "10.0.0.1", None),
        pool("10.0.1.0/24", "10.0.1.1", None),
    ];
    assert_eq!(
        Bridge.validate(&two, &[]).unwrap_err().message,
        "bridge driver doesn't support multiple subnets"
    );
}
