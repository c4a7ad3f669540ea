//! The packages, on a machine of their own.

use crate::common::container::{inspect, run};
use crate::common::registry::{Options, Registry};
use crate::common::{Shell as _, TestLab, connect, eventually_eq, skip_on_docker, swarm_init};
use crate::machine::Machine;

#[lab::test(full, busy)]
fn install_use_upgrade_and_remove() {
    if skip_on_docker("the packages are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = Machine::boot(&h1);
    let links = h1.ok("ip -o link | cut -d: -f2");
    machine.add_packages("deb");

    machine.ok("dpkg -i /pontoon_*.deb && systemctl is-active pontoon");
    assert!(
        machine
            .sh("pontoon install")
            .stderr
            .contains("installed as a .deb package")
    );
    let registry = Registry::start(&h1, 5000, Options::default());
    let settings = format!(r#"{{"insecure-registries": ["{}"]}}"#, registry.address);
    machine.ok(&format!(
        "mkdir /etc/docker && echo '{settings}' >/etc/docker/daemon.json && systemctl restart pontoon"
    ));
    machine.use_socket("/run/pontoon.sock");
    let image = format!("{}/busybox", registry.address);
    h1.import_busybox().unwrap();
    h1.ok(&format!(
        "docker tag busybox {image} && docker push -q {image} && docker rmi busybox {image}"
    ));
    h1.ok(&format!("docker pull -q {image}"));
    swarm_init(&h1);
    h1.ok(&format!(
        "docker service create --stop-grace-period 0s --name web -p 8080:80 {image} nc -ll -p 80 -e hostname"
    ));
    let task = h1.ok("docker ps -q");
    let answer = || connect(&h1, &format!("{} 8080", h1.addr));
    eventually_eq(10, task.clone(), answer);
    machine.ok("zgrep -q 'Run the container engine' /usr/share/man/man1/pontoon-daemon.1.gz");
    machine.ok("bash -n /usr/share/bash-completion/completions/pontoon");

    // In place of Docker: its socket and the names of its units.
    machine.ok("dpkg -i /pontoon-docker_*.deb && systemctl is-active docker.service docker.socket");
    machine.assert_is_in_dockers_place();
    machine.use_socket("/run/docker.sock");
    let started = inspect(&h1, &task, "{{.State.Pid}} {{.State.StartedAt}}");
    let daemon = machine.ok("cat /run/pontoon.pid");
    machine.ok("dpkg -i /pontoon_*.deb && systemctl is-active pontoon");
    assert_ne!(
        machine.ok("cat /run/pontoon.pid"),
        daemon,
        "the daemon was upgraded"
    );
    assert_eq!(
        inspect(&h1, &task, "{{.State.Pid}} {{.State.StartedAt}}"),
        started
    );
    eventually_eq(10, task.clone(), answer);

    machine.ok("dpkg -r pontoon-docker && ! systemctl cat docker && ! ls /run/docker.sock");
    machine.use_socket("/run/pontoon.sock");
    assert_eq!(h1.ok("docker ps -q"), task);
    machine.ok("dpkg -r pontoon && ls /var/lib/pontoon/containers");
    eventually_eq(30, String::new(), || {
        machine.sh("pgrep -lx 'pontoon|pontmon|nc'").stdout
    });
    assert_eq!(h1.ok("ip -o link | cut -d: -f2"), links);
    assert_eq!(h1.ok("nft list tables"), "");
    let files = "find /var/lib/pontoon | sort";
    let before = machine.ok(files);
    let purged = machine.ok("dpkg -P pontoon 2>&1");
    assert!(purged.contains("/var/lib/pontoon stays"), "{purged}");
    assert_eq!(machine.ok(files), before);
    lab.assert_clean();
}

/// apt holds dpkg's lock, and gives the packages' scripts a `PATH` without `/usr/local/bin`.
#[lab::test(full, busy)]
fn apt_brings_a_docker_command_unless_the_host_has_one() {
    if skip_on_docker("the packages are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = Machine::boot(&h1);
    machine.add_packages("deb");
    let install = "apt-get install -qy --no-install-recommends /*.deb";
    machine.ok(&format!("apt-get update -q && {install}"));
    machine.assert_is_in_dockers_place();
    // An alias alone would make the units look enabled.
    machine.ok(&format!(
        "systemctl disable docker docker.socket && {install} --reinstall"
    ));
    machine.ok("! systemctl is-enabled pontoon && systemctl enable docker docker.socket");
    machine.ok("apt-get remove -qy pontoon-docker && ! command -v docker");

    machine.ok(&format!("cp /bin/echo /usr/local/bin/docker && {install}"));
    machine.ok("apt-get remove -qy pontoon && cmp /bin/echo /usr/local/bin/docker");
    lab.assert_clean();
}

/// rpm does not know Debian's packages, so it cannot check the dependencies.
#[lab::test(full, busy)]
fn the_rpm_installs_upgrades_and_leaves() {
    if skip_on_docker("the packages are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = Machine::boot(&h1);
    machine.add_packages("rpm");
    machine
        .ok("rpm -i --nodeps /*.rpm && systemctl is-active docker && systemctl is-enabled pontoon");
    machine.assert_is_in_dockers_place();
    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();
    run(&h1, "web", "");
    let container = inspect(&h1, "web", "{{.State.Pid}}");
    let daemon = machine.ok("cat /run/pontoon.pid");

    machine.ok("rpm --reinstall --nodeps /pontoon-[0-9]*.rpm");
    assert_ne!(machine.ok("cat /run/pontoon.pid"), daemon);
    assert_eq!(inspect(&h1, "web", "{{.State.Pid}}"), container);

    machine.ok("rpm -e pontoon-docker pontoon && ls /var/lib/pontoon/containers");
    eventually_eq(30, String::new(), || {
        machine.sh("pgrep -l 'pontoon|pontmon'").stdout
    });
    assert_eq!(machine.ok("find /usr /etc -name '*pontoon*'"), "");
    assert_eq!(h1.ok("nft list tables"), "");
    lab.assert_clean();
}
