//! A newcomer types the README's three ways in, the tutorial and the site's guide on fresh Debian servers.
//!
//! The servers have only Debian's packages, and a registry in the place of Docker Hub. The newcomer has only the binary.

use std::time::{Duration, Instant};

use lab::{Host, System};

use crate::common::background::Background;
use crate::common::markdown::{self, Part};
use crate::common::registry::{Options, Registry};
use crate::common::{
    Shell as _, TestLab, binary, dockerd, skip_on_docker, start_daemon, wait_until,
};
use crate::machine::Machine;

const README: &str = include_str!("../../../../README.md");
const TUTORIAL: &str = include_str!("../../../../docs/tutorial.md");
const HUB: &str = "registry-1.docker.io";

struct World {
    servers: Vec<Machine>,
    laptop: Machine,
    _hub: Background,
    _lab: TestLab,
}

impl World {
    /// Returns `None` if the test is skipped.
    fn new(system: System, servers: usize, has_site: bool) -> Option<Self> {
        if skip_on_docker("the pages are about Pontoon") {
            return None;
        }
        let lab = TestLab::without_daemons(&[servers + 2]);
        let mut hosts = lab.all_hosts();
        let hub = hosts.pop().unwrap();
        let registry = start_hub(&hub, has_site);
        let mut names = format!("{} {HUB}\n", hub.addr);
        for host in &hosts {
            names += &format!("{} {}\n", host.addr, host.name);
        }
        let authority = std::fs::read_to_string(hub.dir().join("ca.crt")).unwrap();
        let boot = |host| {
            let machine = Machine::boot_with(host, system);
            machine.ok(&format!(
                "echo '127.0.0.1 localhost\n{names}' >/etc/hosts && mkdir -p /usr/local/share/ca-certificates &&
                 echo '{authority}' >/usr/local/share/ca-certificates/hub.crt"
            ));
            machine
        };
        let laptop = boot(hosts.last().unwrap());
        let key = laptop.ok(
            "mkdir -p /root/.ssh && cd /root/.ssh && ssh-keygen -qN '' -t ed25519 -f id_ed25519 &&
             echo StrictHostKeyChecking accept-new >config && cat id_ed25519.pub",
        );
        // Symbols would be a third of all that is hashed and copied to each server.
        let copy = laptop.root().join("root/pontoon");
        hub.ok(&format!(
            "strip -o {} {}",
            copy.display(),
            binary().display()
        ));
        let servers = Vec::from_iter(hosts[..servers].iter().map(boot));
        for server in &servers {
            server.ok(&format!(
                "useradd -m -s /bin/bash admin && echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin &&
                 for home in /root /home/admin; do mkdir -p $home/.ssh && echo {key} >$home/.ssh/authorized_keys; done"
            ));
        }
        Some(Self {
            servers,
            laptop,
            _hub: registry,
            _lab: lab,
        })
    }

    /// Runs a page's commands, except for those that it says to skip.
    fn follow(&self, page: &str, is_skipped: impl Fn(&str) -> bool) {
        for line in page
            .split('`')
            .filter(|span| span.starts_with("apt install "))
        {
            for server in &self.servers {
                server.ok(&format!("apt update -qq && yes | {line}"));
            }
        }
        for part in markdown::parse(page).unwrap() {
            match part {
                Part::Lab(_) => {}
                Part::File { path, text } => {
                    std::fs::write(self.servers[0].root().join("root").join(path), text).unwrap();
                }
                Part::Command(command) if is_skipped(&command.text) => {}
                Part::Command(command) => self.run(&command),
            }
        }
    }

    fn run(&self, command: &markdown::Command) {
        let server = self
            .servers
            .iter()
            .find(|server| server.host.name == command.host);
        let deadline = Instant::now() + Duration::from_secs(180);
        loop {
            let output = type_on(server.unwrap(), &command.text);
            let mut fits = output.status == 0;
            if !command.output.is_empty() {
                fits = markdown::matches(&command.output, &output.stdout);
            }
            if fits {
                return;
            }
            assert!(
                command.waits() && Instant::now() < deadline,
                "line {}",
                command.line
            );
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}

/// Serves the pages' images under Docker Hub's name, with a certificate of the authority `ca.crt`.
fn start_hub(host: &Host, has_site: bool) -> Background {
    let upload = Registry::start(host, 5000, Options::default());
    let address = &upload.address;
    let dir = host.dir().display().to_string();
    start_daemon(host, &["--insecure-registry", address]);
    host.import_busybox().unwrap();
    if has_site {
        let root = env!("CARGO_MANIFEST_DIR");
        host.ok(&format!(
            "{root}/tests/swarm/docs/site-images.sh {root}/../../target/clients {dir}/site-image"
        ));
    }
    for image in host
        .ok("docker images --format {{.Repository}}:{{.Tag}}")
        .lines()
    {
        host.ok(&format!(
            "docker tag {image} {address}/library/{image} && docker push {address}/library/{image}"
        ));
    }
    host.stop_daemon().unwrap();
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
    host.ok(&format!(
        "cd {dir} && {request} -subj /CN=ca -keyout ca.key -out ca.crt && {request} -subj /CN=hub -keyout hub.key -out hub.crt \
         -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:{HUB} -addext basicConstraints=CA:FALSE"
    ));
    let serve = format!(
        "env REGISTRY_HTTP_ADDR=:443 REGISTRY_HTTP_TLS_CERTIFICATE={dir}/hub.crt REGISTRY_HTTP_TLS_KEY={dir}/hub.key \
         docker-registry serve {dir}/registry-5000/config.yml"
    );
    Background::start_for(1200, host, &serve)
}

fn type_on(machine: &Machine, line: &str) -> lab::Output {
    let output = machine.sh(&format!("export HOME=/root; cd; exec 2>&1; {line}"));
    println!("{}$ {line}\n{}", machine.host.name, output.stdout);
    output
}

/// Types the block of commands that the README has under this heading.
fn take_way_in(heading: &str, machine: &Machine) {
    let section = README.split_once(&format!("### {heading}\n")).unwrap().1;
    let block = section.split("```").nth(1).unwrap();
    for line in block.lines().skip(1) {
        assert_eq!(type_on(machine, line).status, 0, "{line}");
    }
}

fn forms_swarm(line: &str) -> bool {
    line.starts_with("docker swarm ") || line.starts_with("docker node ls")
}

fn on_new_servers(system: System) {
    if let Some(reason) =
        lab::missing_client("cli", "traefik").or_else(|| lab::missing_client("site", "postgres"))
    {
        return lab::skip(&reason);
    }
    let Some(world) = World::new(system, 3, true) else {
        return;
    };
    world.laptop.ok("apt-get update -qq && { apt-get install -qqy docker-cli || apt-get install -qqy docker.io; }");
    take_way_in("On new servers", &world.laptop);
    world.follow(README, forms_swarm);
    let is_step_1 =
        |line: &str| line.starts_with("docker compose") || line.contains("%{http_code}");
    let (first_steps, site) = TUTORIAL.split_once("## Run a real site\n").unwrap();
    world.follow(first_steps, |line| {
        forms_swarm(line) || (system == System::Debian12 && is_step_1(line))
    });
    if system == System::Debian12 {
        // The page asks for Docker's own package, which is not at hand.
        let manager = &world.servers[0];
        let root = manager.root().display().to_string();
        manager
            .host
            .ok(&format!("cp $(which docker) {root}/usr/bin"));
    }
    world.follow(site, |_| false);
}

fn install_docker(server: &Machine) {
    server.ok("apt-get update -qq && apt-get install -qqy ca-certificates docker.io && { command -v docker || apt-get install -qqy docker-cli; }");
}

fn beside_docker(system: System) -> Option<World> {
    if !dockerd::folder().join("dockerd").exists() {
        lab::skip("Docker 28 is not installed");
        return None;
    }
    let world = World::new(system, 2, false)?;
    // Debian's Docker is too old, and Docker's own packages are not at hand.
    for server in &world.servers {
        install_docker(server);
        server.ok("systemctl stop docker.socket docker containerd");
        server.host.ok(&format!(
            "cd {} && cp {1}/docker* usr/sbin && cp {1}/containerd* usr/bin",
            server.root().display(),
            dockerd::folder().display()
        ));
        server.ok("systemctl start docker");
    }
    take_way_in("Beside Docker", &world.laptop);
    world.servers[1].ok("docker run -d --name db --network shop busybox sleep 1d");
    let ping = "docker run --rm --network shop busybox ping -c 1 db";
    wait_until(60, ping, || type_on(&world.servers[0], ping).status == 0);
    Some(world)
}

fn in_dockers_place(system: System) {
    let Some(world) = World::new(system, 1, false) else {
        return;
    };
    install_docker(&world.servers[0]);
    take_dockers_place(&world);
}

fn take_dockers_place(world: &World) {
    let server = &world.servers[0];
    server.ok("docker run -d --init --name web --restart always -p 8080:80 -v data:/data busybox httpd -f -h /data");
    server.ok("docker exec web sh -c 'echo kept >/data/index.html'");
    world.laptop.ok("scp /root/pontoon root@h1:");
    take_way_in("In Docker's place", server);
    server.assert_is_in_dockers_place();
    assert_eq!(
        world
            .laptop
            .host
            .ok(&format!("curl -s {}:8080", server.host.addr)),
        "kept"
    );
}

#[lab::test(quick, busy)]
fn new_servers_run_the_first_network() {
    let Some(world) = World::new(System::Debian12, 3, false) else {
        return;
    };
    let laptop = &world.laptop;
    let root = laptop.root().display().to_string();
    laptop
        .host
        .ok(&format!("cp $(which docker) {root}/usr/bin"));
    take_way_in("On new servers", laptop);
    world.follow(README, forms_swarm);
}

#[lab::test(quick, busy)]
fn a_server_goes_from_beside_docker_into_its_place() {
    if let Some(world) = beside_docker(System::Debian12) {
        world
            .laptop
            .ok("HOME=/root /root/pontoon mesh leave root@h1");
        take_dockers_place(&world);
    }
}

#[lab::test(long, busy)]
fn new_servers_with_debian_12() {
    on_new_servers(System::Debian12);
}

#[lab::test(long, busy)]
fn new_servers_with_debian_13() {
    on_new_servers(System::Debian13);
}

#[lab::test(long, busy)]
fn beside_docker_on_debian_13() {
    beside_docker(System::Debian13);
}

#[lab::test(long, busy)]
fn in_dockers_place_on_debian_12() {
    in_dockers_place(System::Debian12);
}

#[lab::test(long, busy)]
fn in_dockers_place_on_debian_13() {
    in_dockers_place(System::Debian13);
}
