//! A CA outside of the swarm issues the nodes' certificates: cfssl, which signs over HTTPS.

use lab::Host;

use crate::common::background::Background;
use crate::common::error_table::error_text;
use crate::common::swarm::node_states;
use crate::common::{
    Shell as _, TestLab, eventually_eq, swarm_init, swarm_join, wait_for_listener,
};

/// Makes a CA, and a certificate for its server at `$1`. That one is marked as a CA, too, as
/// `openssl req -x509` would write it.
const CREATE_CA: &str = r#"
key() { openssl ecparam -name $2 -genkey -noout | openssl pkcs8 -topk8 -nocrypt -out $1; }
key root.key secp521r1 && key server.key prime256v1
openssl req -x509 -new -key root.key -subj /CN=corp-ca -days 3650 -out root.pem \
  -addext basicConstraints=critical,CA:TRUE,pathlen:1 -addext keyUsage=critical,keyCertSign,cRLSign
printf "subjectAltName=IP:$1\nextendedKeyUsage=serverAuth\nbasicConstraints=CA:TRUE\n" >server.ext
openssl req -new -key server.key -subj /CN=cfssl |
  openssl x509 -req -CA root.pem -CAkey root.key -CAcreateserial -days 365 -extfile server.ext -out server.pem
"#;
/// The profile `CA` signs the next root CA when the swarm moves on from this one.
const CONFIG: &str = r#"{"signing": {
  "default": {"usages": ["digital signature", "key encipherment", "server auth", "client auth"], "expiry": "2160h"},
  "profiles": {"CA": {"usages": ["cert sign", "crl sign"], "expiry": "8760h", "ca_constraint": {"is_ca": true}}}
}}"#;

/// Starts cfssl. It lets managers in whose certificates the swarm's present root CA or its own has signed.
fn start_cfssl(host: &Host, dir: &str, swarm_root: &str) -> Background {
    std::fs::write(format!("{dir}/ca.sh"), CREATE_CA).unwrap();
    std::fs::write(format!("{dir}/config.json"), CONFIG).unwrap();
    std::fs::write(format!("{dir}/swarm.pem"), format!("{swarm_root}\n")).unwrap();
    let address = host.addr;
    host.ok(&format!(
        "cd {dir} && sh -e ca.sh {address} && cat swarm.pem root.pem >clients.pem"
    ));
    let server = Background::start(
        host,
        &format!(
            "cfssl serve -address 0.0.0.0 -port 8888 -config {dir}/config.json -ca {dir}/root.pem -ca-key {dir}/root.key \
             -tls-cert {dir}/server.pem -tls-key {dir}/server.key -mutual-tls-ca {dir}/clients.pem"
        ),
    );
    wait_for_listener(host, 8888);
    server
}

#[lab::test(full)]
fn external_ca_issues_the_certificates_of_nodes() {
    let lab = TestLab::new(&[2]);
    let [manager, worker] = lab.hosts();
    swarm_init(&manager);
    let dir = manager.dir().display().to_string();
    let root = |host: &Host| host.ok("docker swarm ca");
    let own_root = root(&manager);
    let server = start_cfssl(&manager, &dir, &own_root);
    let external = format!(
        "--external-ca protocol=cfssl,url=https://{}:8888/api/v1/cfssl/sign,cacert={dir}/root.pem",
        manager.addr
    );

    // A root CA without a key is refused if no server for it answers.
    let unreachable = external.replace(":8888", ":8889");
    let refused = manager.sh(&format!(
        "docker swarm ca --rotate --detach --ca-cert {dir}/root.pem {unreachable}"
    ));
    assert_eq!(
        error_text(&refused.stderr),
        "rpc error: code = InvalidArgument desc = there must be at least one valid, reachable external CA corresponding to the desired CA certificate"
    );
    // So is one whose server has a certificate for another name, and the log says so.
    let misnamed = external.replace(&manager.addr.to_string(), "127.0.0.1");
    let refused = manager.sh(&format!(
        "docker swarm ca --rotate --detach --ca-cert {dir}/root.pem {misnamed}"
    ));
    assert_ne!(refused.status, 0);
    if !crate::common::skip_part_on_docker() {
        let log = std::fs::read_to_string(manager.log()).unwrap();
        assert!(
            log.contains("127.0.0.1: certificate not valid for name"),
            "{log}"
        );
    }
    manager.ok(&format!(
        "docker swarm ca --rotate --detach --ca-cert {dir}/root.pem {external}"
    ));
    let new_root = manager.ok(&format!("cat {dir}/root.pem"));
    eventually_eq(30, new_root.clone(), || root(&manager));
    let spec = manager.json("docker info -f '{{json .Swarm.Cluster.Spec.CAConfig}}'");
    assert_eq!(spec["ExternalCAs"][0]["Protocol"], "cfssl");

    swarm_join(&worker, &manager);
    worker.ok(&format!(
        "openssl verify -CAfile {dir}/root.pem {}/data/swarm/certificates/swarm-node.crt",
        worker.dir().display()
    ));
    eventually_eq(20, "Ready Ready".into(), || node_states(&manager));
    worker.ok("docker swarm leave");

    // The way back: the external CA signs the swarm's next root CA.
    manager.ok("docker swarm ca --rotate --detach");
    manager.ok("docker node rm --force $(docker node ls -q -f role=worker)");
    eventually_eq(30, false, || root(&manager) == new_root);
    drop(server);
    swarm_join(&worker, &manager);
    eventually_eq(20, "Ready Ready".into(), || node_states(&manager));
    lab.assert_clean();
}
