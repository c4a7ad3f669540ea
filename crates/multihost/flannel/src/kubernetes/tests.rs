//! Nodes and events as kube-apiserver 1.34 sends them, with the annotations of flanneld.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use serde_json::{Value, json};

use super::*;

const MAC: &str = r#"{"VNI":1,"VtepMAC":"7e:75:3c:5a:50:dd"}"#;

fn prefix() -> Prefix {
    Prefix::new("flannel.alpha.coreos.com").unwrap()
}

fn config() -> NetworkConfig {
    NetworkConfig::parse(r#"{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}"#).unwrap()
}

fn node(cidr: &str, changes: &[(&str, &str)]) -> Node {
    let usual = [
        ("kube-subnet-manager", "true"),
        ("backend-type", "vxlan"),
        ("public-ip", "192.0.2.2"),
        ("backend-data", MAC),
    ];
    let mut annotations = json!({});
    for (name, value) in usual.iter().chain(changes) {
        annotations[format!("flannel.alpha.coreos.com/{name}")] = Value::from(*value);
    }
    let node =
        json!({"metadata": {"name": "n", "annotations": annotations}, "spec": {"podCIDR": cidr}});
    serde_json::from_value(node).unwrap()
}

#[test]
fn what_is_wrong_with_a_node_is_named() {
    let long = format!("[{}0]", "0,".repeat(1000));
    for (cidr, change, expected) in [
        ("", ("", ""), "node n has no podCIDR in 10.244.0.0/16"),
        (
            "10.0.0.0/8",
            ("", ""),
            "10.0.0.0/8, the podCIDR of node n, is not in",
        ),
        (
            "10.244.1.0/24",
            ("public-ip", "fd00::1"),
            "public-ip of node n is invalid: \"fd00::1\"",
        ),
        (
            "10.244.1.0/24",
            ("public-ip", "10.244.1.9"),
            "cannot be the public address",
        ),
        (
            "10.244.1.0/24",
            ("public-ip", "224.0.0.1"),
            "cannot be the public address",
        ),
        (
            "10.244.1.0/24",
            ("backend-data", "{\n"),
            "backend-data of node n is invalid",
        ),
        (
            "10.244.1.0/24",
            ("backend-data", &long),
            "backend-data of node n is invalid",
        ),
    ] {
        let error = node(cidr, &[change])
            .lease(&prefix(), &config())
            .unwrap()
            .unwrap_err();
        assert!(error.contains(expected) && error.len() < 200, "{error}");
    }
    let inside_network = node("10.244.1.0/24", &[("public-ip", "10.244.2.9")]);
    inside_network.lease(&prefix(), &config()).unwrap().unwrap();
    let unmanaged = node("", &[("kube-subnet-manager", "")]);
    assert_eq!(unmanaged.lease(&prefix(), &config()), None);
}

#[test]
fn only_differences_are_patched() {
    let node = node("10.244.1.0/24", &[]);
    let mut own = node
        .lease(&prefix(), &config())
        .unwrap()
        .unwrap()
        .attributes
        .clone();
    own.data = MAC.parse().unwrap();
    assert_eq!(node.patch(&prefix(), &own, false), None);
    let condition = &node.patch(&prefix(), &own, true).unwrap()["status"]["conditions"][0];
    assert_eq!(
        [&condition["type"], &condition["status"]],
        ["NetworkUnavailable", "False"]
    );
    own.public_ip = [192, 0, 2, 3].into();
    let expected =
        json!({"metadata": {"annotations": {"flannel.alpha.coreos.com/public-ip": "192.0.2.3"}}});
    assert_eq!(node.patch(&prefix(), &own, false), Some(expected));
}

#[test]
fn prefixes_follow_flannels_rules() {
    let own = node("10.244.1.0/24", &[])
        .lease(&prefix(), &config())
        .unwrap()
        .unwrap();
    for (given, start) in [
        ("a.b", "a.b/"),
        ("a.b/", "a.b/"),
        ("a.b/c", "a.b/c-"),
        ("a.b/c-", "a.b/c-"),
    ] {
        let patch = Node::default().patch(&Prefix::new(given).unwrap(), &own.attributes, false);
        assert_eq!(
            patch.unwrap()["metadata"]["annotations"][format!("{start}backend-type")],
            "vxlan"
        );
    }
    for given in ["", "ab", "A.b", "a..b", "a.b/c/d"] {
        assert!(Prefix::new(given).is_err(), "{given}");
    }
}

#[test]
fn the_oldest_node_keeps_a_mac() {
    let lease = |cidr, changes| node(cidr, changes).lease(&prefix(), &config());
    let at = |second| jiff::Timestamp::from_second(second).ok();
    let mut others = Others::default();
    let upper = MAC.to_uppercase();
    let copied = [("public-ip", "192.0.2.3"), ("backend-data", &upper)];
    assert!(others.set("copy", at(2), lease("10.244.2.0/24", &copied)));
    assert!(others.set("old", at(1), lease("10.244.1.0/24", &[])));
    assert!(!others.set("old", at(1), lease("10.244.1.0/24", &[])));
    assert_eq!(
        others.leases()["copy"],
        Err("it has the same MAC or key as node old".into())
    );
    others.leases()["old"].as_ref().unwrap();
    assert!(others.set("old", at(1), None));
    others.leases()["copy"].as_ref().unwrap();
}

#[test]
fn bookmarks_and_errors_are_read() {
    let bookmark = br#"{"type":"BOOKMARK","object":{"kind":"Node","metadata":{"resourceVersion":"9","creationTimestamp":null},"spec":{},"status":{}}}"#;
    assert!(
        matches!(api::decode(bookmark), Ok(Event::Bookmark(node)) if node.metadata.resource_version == "9")
    );
    let gone = br#"{"type":"ERROR","object":{"kind":"Status","metadata":{},"status":"Failure","message":"too old resource version: 1 (9)","reason":"Expired","code":410}}"#;
    assert!(matches!(
        api::decode(gone),
        Ok(Event::Error { code: 410, .. })
    ));
}
