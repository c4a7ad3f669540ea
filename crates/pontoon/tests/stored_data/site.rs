//! Two hosts with every kind of object, and the check that all of them work.
//!
//! The fixtures were written by [`Site::fill`]. An object that is added there must not be demanded
//! of older fixtures.

use std::path::Path;

use lab::Host;

use crate::common::anywhere::{path, switch_on};
use crate::common::etcd::Etcd;
use crate::common::swarm::{CREATE_SERVICE, swarm_join_as, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq};

/// How the hosts share networks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Sharing {
    /// A manager and a worker.
    Swarm,
    /// A manager and a worker, after `pontoon swarm anywhere on`.
    Anywhere,
    /// Two managers.
    Managers,
    /// Two managers with `--swarm-store`.
    SwarmStore,
    Mesh,
    ClusterStore,
}

/// The image has no program, which keeps the fixtures small.
pub const BUSYBOX: &str = "--mount type=bind,src=/bin/busybox,dst=/bin/busybox,readonly";
pub const SERVER: &str = "pages busybox httpd -f -h /www";

const PLUGIN: &str = r#"{"entrypoint": ["/serve"], "env": [{"name": "MODE", "settable": ["value"]}],
    "interface": {"socket": "disks.sock", "types": ["docker.volumedriver/1.0"]}}"#;

pub struct Site {
    pub lab: TestLab,
    pub hosts: [Host; 2],
    pub etcd: Option<Etcd>,
    pub sharing: Sharing,
    /// Flags for both daemons, in which `DIR` stands for the host's folder.
    pub more_flags: &'static str,
}

impl Site {
    /// No daemon runs yet.
    pub fn new(sharing: Sharing) -> Self {
        let lab = TestLab::without_daemons(&[1, 1]);
        let has_etcd = matches!(sharing, Sharing::SwarmStore | Sharing::ClusterStore);
        Self {
            hosts: lab.hosts(),
            etcd: has_etcd.then(|| Etcd::start(&lab.outside())),
            lab,
            sharing,
            more_flags: "",
        }
    }

    pub fn is_swarm(&self) -> bool {
        !matches!(self.sharing, Sharing::Mesh | Sharing::ClusterStore)
    }

    pub fn on_both(&self, step: impl Fn(&Host) + Sync) {
        std::thread::scope(|scope| {
            for host in &self.hosts {
                scope.spawn(|| step(host));
            }
        });
    }

    /// Returns a function that starts `program` as a host's daemon.
    pub fn starter(&self, program: &Path) -> impl Fn(&Host) + Sync + use<> {
        let (sharing, first, program) = (self.sharing, self.hosts[0].addr, program.to_owned());
        let outside = self.lab.outside().addr;
        let more_flags = self.more_flags;
        move |host| {
            let flags = match sharing {
                Sharing::Swarm | Sharing::Anywhere | Sharing::Managers => {
                    format!("--insecure-registry={outside}:5000")
                }
                Sharing::SwarmStore => format!("--swarm-store=etcd://{outside}:2379/lab"),
                Sharing::ClusterStore => format!(
                    "--cluster-store=etcd://{outside}:2379/lab --cluster-advertise={}:2376",
                    host.addr
                ),
                Sharing::Mesh => {
                    let file = host.dir().join("password").display().to_string();
                    host.ok(&format!(
                        "umask 077; echo q3Zr7xKp0vLw9sTb2nYc5hGd8mFj >{file}"
                    ));
                    format!("--mesh={first} --mesh-password-file={file}")
                }
            };
            let flags =
                format!("{flags} {more_flags}").replace("DIR", host.dir().to_str().unwrap());
            let flags: Vec<_> = flags.split_whitespace().collect();
            host.spawn_pontoon(&program, &flags).unwrap();
        }
    }

    pub fn fill(&self) {
        self.on_both(|host| {
            host.ok(&format!(
                "cd {} && mkdir -p image/www && echo hello >image/www/index.html && echo old >image/doomed \
                 && tar -C image -c . | docker import - pages:latest",
                host.dir().display()
            ));
        });
        let h1 = &self.hosts[0];
        if self.sharing == Sharing::Swarm {
            fill_host(h1);
        }
        if self.is_swarm() {
            self.fill_swarm();
        } else {
            h1.ok("docker network create -d overlay --label tier=app app");
        }
        self.on_both(|host| {
            let name = format!("on-{}", host.name);
            let create = format!("docker create --name {name} --network app --restart always --stop-timeout 0 {BUSYBOX} {SERVER}");
            succeeds(host, &create);
            succeeds(host, &format!("docker start {name}"));
        });
    }

    fn fill_swarm(&self) {
        let [h1, h2] = &self.hosts;
        // The certificates in a fixture have to outlast the release's support.
        h1.ok(&format!(
            "docker swarm init --advertise-addr {} --cert-expiry 175000h --snapshot-interval 100",
            h1.addr
        ));
        if self.sharing == Sharing::Anywhere {
            switch_on(h1, "");
        }
        let is_worker = matches!(self.sharing, Sharing::Swarm | Sharing::Anywhere);
        swarm_join_as(if is_worker { "worker" } else { "manager" }, h2, h1);
        h1.ok(
            "docker network create -d overlay --attachable --label tier=app app && \
             echo s3cret | docker secret create --label a=b password - && \
             docker node update --label-add zone=east h2",
        );
        // Some objects are then in a snapshot, and the others in the log.
        churn(h1);
        churn(h1);
        h1.ok(&format!(
            "echo colour=blue | docker config create settings - && \
             docker network create -d overlay --label com.docker.stack.namespace=shop shop_default && \
             {CREATE_SERVICE} --name site --mode global --network app -p 8090:80 --secret password \
               --config settings --label a=b --restart-delay 0s {BUSYBOX} {SERVER} && \
             {CREATE_SERVICE} --name shop_api --label com.docker.stack.namespace=shop --restart-delay 0s \
               --network name=shop_default,alias=api --constraint node.labels.zone==east {BUSYBOX} {SERVER}"
        ));
        wait_for_replicas(60, h1, "site", "2/2");
        wait_for_replicas(60, h1, "shop_api", "1/1");
    }

    /// Uses every object, and makes new ones beside them.
    pub fn assert_works(&self) {
        let [h1, h2] = &self.hosts;
        fetches(h1, "on-h1", "on-h2");
        fetches(h2, "on-h2", "on-h1");
        h2.ok(&format!(
            "docker run --rm --network app {BUSYBOX} pages busybox ping -c1 -w60 on-h1"
        ));
        if self.sharing == Sharing::Swarm {
            assert_host_works(h1);
        }
        if !self.is_swarm() {
            return;
        }
        if self.sharing == Sharing::Anywhere {
            eventually_eq(60, "direct".to_owned(), || path(h2, h1));
        }
        fetches(h2, "on-h2", "site");
        for host in &self.hosts {
            succeeds(
                &self.lab.outside(),
                &format!("curl -sf -m 1 {}:8090", host.addr),
            );
        }
        succeeds(h2, "docker ps | grep -q site");
        let read = format!(
            "docker exec {} busybox cat /run/secrets/password /settings",
            task_on(h2, "site")
        );
        assert_eq!(h2.ok(&read), "s3cret\ncolour=blue");
        h1.ok("docker service scale -d shop_api=2");
        wait_for_replicas(60, h1, "shop_api", "2/2");
    }
}

/// Creates the objects that belong to one host.
fn fill_host(host: &Host) {
    let run = format!("docker run --stop-timeout 0 {BUSYBOX}");
    for line in [
        "docker network create --subnet 172.28.1.0/24 --label tier=front -o com.docker.network.driver.mtu=1400 front",
        "docker network create --ipv6 --subnet fd00:28::/64 six",
        "docker network create --internal back",
        "docker volume create --label keep=yes data",
        "docker tag pages team/tool:1.0",
        &format!(
            "mkdir -p {0}/rootfs && echo '{PLUGIN}' >{0}/config.json && docker plugin create disks {0} && docker plugin set disks MODE=fast",
            host.dir().join("plugin").display()
        ),
        &format!(
            "{run} -d --name web --restart always --network front --ip 172.28.1.10 --network-alias www -p 8080:80 -v data:/data --label app=web -m 64m {SERVER}"
        ),
        &format!(
            "{run} -d --name peer --restart unless-stopped --network front -v /anonymous {SERVER}"
        ),
        "docker network connect back peer",
        &format!(
            "{run} -d --name v6 --restart always --network six -p 127.0.0.1:8081-8082:80-81 {SERVER}"
        ),
        &format!("{run} -d --name halted --restart unless-stopped {SERVER} && docker stop halted"),
        &format!(
            "{run} --name ended pages busybox sh -c 'echo written >/file; busybox rm /doomed; echo last words; exit 3'; [ $? = 3 ]"
        ),
        &format!("docker create --name never --network front {BUSYBOX} pages busybox true"),
        "docker exec web busybox sh -c 'echo in the volume >/data/f; echo in the layer >/f'",
    ] {
        host.ok(line);
    }
}

fn assert_host_works(host: &Host) {
    fetches(host, "peer", "www");
    succeeds(
        host,
        &format!(
            "curl -sf -m 1 {}:8080 && curl -sf -m 1 127.0.0.1:8081",
            host.addr
        ),
    );
    for (line, expected) in [
        (
            "docker exec web busybox cat /data/f /f",
            "in the volume\nin the layer",
        ),
        ("docker cp ended:/file - | tar -xO", "written"),
        (
            "docker diff ended | sort",
            "A /bin\nA /bin/busybox\nA /file\nD /doomed",
        ),
        ("docker logs ended", "last words"),
        (
            "docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' ended never",
            "exited 3\ncreated 0",
        ),
        ("docker inspect -f '{{.State.Status}}' halted", "exited"),
        ("docker start -a never && docker restart web", "web"),
        (
            "docker save team/tool:1.0 | docker load",
            "Loaded image: team/tool:1.0",
        ),
    ] {
        assert_eq!(host.ok(line), expected, "{line}");
    }
}

/// Makes a hundred changes of the managers' store that leave nothing behind.
fn churn(manager: &Host) {
    let socket = format!("unix-socket={}\nfail\nsilent", manager.socket().display());
    let config = r#"{"Name":"churn","Data":"eA=="}"#;
    let create = format!("{socket}\nurl=http://docker/configs/create\njson={config}\n");
    let remove = format!("{socket}\nurl=http://docker/configs/churn\nrequest=DELETE\n");
    let requests = [create.as_str(), &remove].repeat(50).join("next\n");
    let sent = manager.exec_with(&["curl", "--fail-early", "-K", "-"], requests.as_bytes());
    sent.unwrap().ok().unwrap();
}

/// Repeats a command until it succeeds.
pub fn succeeds(host: &Host, line: &str) {
    eventually_eq(60, None, || {
        let output = host.sh(line);
        (output.status != 0).then(|| format!("{}: {line}: {}", host.name, output.stderr))
    });
}

pub fn fetches(host: &Host, container: &str, name: &str) {
    let fetch =
        format!("docker exec {container} busybox timeout 2 busybox wget -qO- http://{name}/");
    succeeds(host, &format!("{fetch} | grep hello"));
}
