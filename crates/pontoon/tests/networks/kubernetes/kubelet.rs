//! Real kubelets with containerd run the image, by the steps of `docs/flannel.md`.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, programs, repository};
use crate::common::background::Background;
use crate::common::{Shell as _, TestLab};

#[test]
#[ignore = "make test-all PARTS=kubernetes"]
fn the_manifest_runs_with_kube_proxy_in_iptables() {
    the_manifest_runs("iptables");
}

#[test]
#[ignore = "make test-all PARTS=kubernetes"]
fn the_manifest_runs_with_kube_proxy_in_nftables() {
    the_manifest_runs("nftables");
}

fn the_manifest_runs(proxy_mode: &str) {
    let lab = TestLab::without_daemons(&[1, 1]);
    let Some(mut cluster) = Cluster::start(&lab.outside()) else {
        return;
    };
    let authority = format!("{}/apiserver.crt", cluster.dir);
    cluster.start_program(&format!("kube-controller-manager --allocate-node-cidrs --cluster-cidr=10.244.0.0/16 --root-ca-file={authority}"));
    cluster.start_program("kube-scheduler");
    let nodes = lab.hosts::<2>().map(|host| {
        cluster.write_kubeconfig(&host.dir().join("admin.conf"), "admin");
        // As on a host that has Docker or ufw.
        host.ok("iptables -P FORWARD DROP");
        let line = format!(
            "env PATH={}:$PATH unshare --mount {} {} {} {} {} {proxy_mode}",
            programs(),
            repository("scripts/test/kubernetes-node"),
            host.dir().display(),
            host.name,
            host.cgroup(),
            repository(concat!(
                "target/image/pontoon-",
                env!("CARGO_PKG_VERSION"),
                "-image.tar"
            ))
        );
        (Background::start_for(900, &host, &line), host)
    });
    let administrator = |step: &str| {
        let line = format!("{} cd {} && {step}", cluster.environment(), repository(""));
        let deadline = Instant::now() + Duration::from_secs(180);
        loop {
            let output = cluster.host.sh(&line);
            if output.status == 0 {
                return output.stdout;
            }
            assert!(
                Instant::now() < deadline,
                "{step}\n{}{}{}",
                output.stdout,
                output.stderr,
                cluster.kubectl("describe pods -A")
            );
            std::thread::sleep(Duration::from_secs(1));
        }
    };
    administrator("kubectl get node h1 h2");

    let page = std::fs::read_to_string(repository("docs/flannel.md")).unwrap();
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with("Install"));
    let steps = Vec::from_iter(
        section
            .unwrap()
            .lines()
            .filter_map(|line| line.split_once("$ ")),
    );
    assert!(steps.len() > 4, "{steps:?}");
    for (prompt, step) in steps {
        println!("{prompt}$ {step}");
        match prompt {
            // `scripts/test/all` has done that.
            "build" => {}
            "admin" => print!("{}", administrator(step)),
            _ => {
                for (node, host) in &nodes {
                    host.ok(&format!(
                        "nsenter -m -t $(pgrep -P {}) sh -c 'cd {} && {step}'",
                        node.id(),
                        repository("target/image")
                    ));
                }
            }
        }
    }

    let version = env!("CARGO_PKG_VERSION");
    for node in ["h1", "h2"] {
        administrator(&format!(
            r#"kubectl run {node} --image=localhost/pontoon:{version} --overrides='{{"spec": {{"nodeName": "{node}"}}}}' \
               --command -- busybox httpd -f -h /usr/share/doc/pontoon"#
        ));
    }
    administrator("kubectl expose pod h2 --port=80");
    administrator("kubectl wait --for=condition=Ready pod --all");
    for address in [
        "pod h2 -o jsonpath={.status.podIP}",
        "service h2 -o jsonpath={.spec.clusterIP}",
    ] {
        let fetched = administrator(&format!(
            "kubectl exec h1 -- busybox wget -qO- $(kubectl get {address})/copyright"
        ));
        assert!(fetched.contains("Apache License"), "{fetched}");
    }
    // Pods reach what is outside the cluster.
    administrator(&format!(
        "kubectl exec h1 -- busybox nc -w 3 {} 6443 -e busybox true",
        cluster.host.addr
    ));
    administrator("kubectl delete pod --all --grace-period=1");
    assert!(!nodes[0].1.ok("ip link").contains("master cni0"));
    drop((nodes, cluster));
    lab.assert_clean();
}
