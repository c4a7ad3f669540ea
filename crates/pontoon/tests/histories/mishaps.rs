//! Random histories of one host whose commands meet power cuts, shortages and killed processes.
//!
//! A step is an event, a verb and a name: `cut-during:200 pull i1`. After each step, **what was acknowledged is there, and what has
//! a restart policy runs**. A command that fails leaves its object in either state, but never half made.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lab::Host;

use crate::common::random::Random;
use crate::common::registry::{Options, Registry};
use crate::common::small_server::{Shortage, cut_power, small_servers, with_roots};
use crate::common::swarm::{CREATE_SERVICE, swarm_init};
use crate::common::{Shell as _, lasting_faults, skip_on_docker};
use crate::hunt::{describe, hunt};
use crate::player::Failure;

const STEPS: usize = 10;
/// Restart policies wait up to a minute.
const RECOVERY: Duration = Duration::from_secs(120);

/// The commands. `$N` is the step's name; its first letter is the kind of object. A container's is `x`, with which no id begins.
const VERBS: &str = r#"
run() {
    case $N in x1) policy=unless-stopped ;; *) policy=always ;; esac
    docker run -d --name $N --restart $policy --stop-timeout 0 --network app -v $RUN/$N:/run -v /bin \
        --health-cmd true --health-interval 1s --health-retries 1 busybox sh -c 'echo started; exec sleep 1d'
}
crash() { pid=$(docker inspect -f '{{.State.Pid}}' $N) && [ $pid != 0 ] && kill -9 $pid; }
fill() { docker volume create $N && docker run --rm -v $N:/v busybox sh -c "echo $N >/v/proof; sync /v/proof /v"; }
network() { docker network create $N; }
pull() { docker pull $REGISTRY/$N; }
load() { docker load <$ARCHIVES/$N.tar; }
build() { printf 'FROM busybox\nRUN echo %s >/proof' $N | docker build -t $REGISTRY/$N -; }
join() { docker swarm join --token $TOKEN $MANAGER; }
remove() {
    case $N in
        x?) docker rm -fv $N && ! docker container inspect $N ;;
        v?) docker volume rm $N ;;
        n?) docker network rm $N ;;
        i?) docker rmi $REGISTRY/$N ;;
        swarm) docker swarm leave ;;
    esac
}
exists() {
    case $N in
        x?) docker container inspect $N ;;
        v?) docker volume inspect $N ;;
        n?) docker network inspect $N ;;
        i?) docker image inspect $REGISTRY/$N ;;
        swarm) [ $(docker info -f '{{.Swarm.LocalNodeState}}') != inactive ] ;;
    esac
}
# Succeeds if the object works. Without $IS_ACKNOWLEDGED, its command may have stopped at any point.
works() {
    case $N in
        x?)
            [ "$IS_ACKNOWLEDGED" ] || docker start $N || return
            docker inspect -f '{{.State.Status}} {{.State.Health.Status}} {{.State.Error}}' $N | tee /dev/stderr | grep -q '^running healthy' &&
                docker exec $N nslookup -type=a $N. && docker logs $N ;;
        v?) [ -z "$IS_ACKNOWLEDGED" ] || grep -x $N $DATA/volumes/$N/_data/proof ;;
        n?) docker run --rm --network $N busybox true ;;
        i?) docker run --rm --pull never $REGISTRY/$N cat /proof | grep -x $N ;;
        swarm) [ -z "$IS_ACKNOWLEDGED" ] || docker ps -qf name=agent | grep . ;;
    esac
}
"#;

fn history(seed: u64) -> Vec<String> {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut made = Vec::new();
    let mut steps = Vec::new();
    while steps.len() < STEPS {
        let name = random.pick(&["x1", "x1", "x2", "x2", "v1", "n1", "i1", "i2", "swarm"]);
        let verb = match (made.contains(&name), &name[..1]) {
            (true, "x") => random.pick(&["crash", "crash", "remove"]),
            (true, _) => "remove",
            (false, "x") => "run",
            (false, "v") => "fill",
            (false, "n") => "network",
            (false, "i") => random.pick(&["pull", "load", "build"]),
            (false, _) => "join",
        };
        made.retain(|other| *other != name);
        made.extend((verb != "remove").then_some(name));
        let delay = random.pick(&[30, 60, 100, 150, 250, 400, 700, 1500]);
        let process = random.pick(&["pontoon", "pontmon", "runc", "pontoon-dns"]);
        let event = match random.below(14) {
            0 | 1 => "cut-after".to_owned(),
            2..=4 => format!("cut-during:{delay}"),
            5 | 6 => format!("kill-{process}:{delay}"),
            7..=11 => random
                .pick(&[
                    "full-disk",
                    "stalled-disk",
                    "read-only-disk",
                    "covered-disk",
                    "full-run",
                    "no-pids",
                ])
                .to_owned(),
            _ => "calm".to_owned(),
        };
        steps.push(format!("{event} {verb} {name}"));
    }
    steps
}

struct Server {
    host: Host,
    prelude: String,
}

impl Server {
    fn sh(&self, name: &str, line: &str) -> lab::Output {
        let line = format!("N={name}; {}{line}", self.prelude);
        self.host.sh(&with_roots(&self.host, &line))
    }

    /// Runs a command while the event happens, and returns whether it has succeeded.
    fn play(&self, event: &str, verb: &str, name: &str) -> bool {
        let host = &self.host;
        let (event, delay) = event.split_once(':').unwrap_or((event, "0"));
        let shortage = match event {
            "full-disk" => Some(Shortage::FullDisk),
            "stalled-disk" => Some(Shortage::StalledDisk),
            "read-only-disk" => Some(Shortage::ReadOnlyDisk),
            "covered-disk" => Some(Shortage::CoveredDisk),
            "full-run" => Some(Shortage::FullRun),
            "no-pids" => Some(Shortage::NoPids),
            _ => None,
        };
        let ongoing = shortage.map(|shortage| shortage.begin(host));
        let output = std::thread::scope(|scope| {
            let command = scope.spawn(|| self.sh(name, verb));
            std::thread::sleep(Duration::from_millis(delay.parse().unwrap()));
            if let Some(ongoing) = ongoing {
                std::thread::sleep(Duration::from_secs(2));
                drop(ongoing);
            } else if event == "cut-during" {
                host.power_off().unwrap();
            } else if event == "kill-pontoon" {
                host.kill_daemon().unwrap();
            } else if let Some(process) = event.strip_prefix("kill-") {
                host.sh(&format!("pkill -9 -n -x --ns $$ --nslist net {process}"));
            }
            command.join().unwrap()
        });
        match event {
            "cut-after" => cut_power(host),
            "cut-during" | "kill-pontoon" => host.start_daemon().unwrap(),
            _ => {}
        }
        println!(
            "{event} {verb} {name}: {} {}",
            output.status,
            output.stderr.trim()
        );
        output.status == 0
    }

    /// `expected` tells for each name whether its object exists, if that is known.
    fn faults(&self, expected: &BTreeMap<&str, Option<bool>>) -> Vec<String> {
        let mut faults = Vec::new();
        for (name, exists) in expected {
            let check = match exists {
                Some(true) => "IS_ACKNOWLEDGED=1; works",
                Some(false) => "! exists",
                None => "! exists || works",
            };
            let output = self.sh(name, check);
            if output.status != 0 {
                faults.push(format!(
                    "`{check}` fails for {name}: {}",
                    output.stderr.trim()
                ));
            }
        }
        faults
    }
}

/// h2 is the manager, with the registry.
fn set_up(h1: &Host, h2: &Host, registry: &Registry) -> Server {
    let address = &registry.address;
    let archives = h2.dir();
    let archives = archives.display();
    for name in ["i1", "i2"] {
        h2.ok(&format!(
            "docker run --name {name} busybox sh -c 'echo {name} >/proof; head -c 300000 /dev/urandom >/noise' && \
             docker commit {name} {address}/{name} && docker push {address}/{name} && docker save {address}/{name} >{archives}/{name}.tar"
        ));
    }
    swarm_init(h2);
    h2.ok(&format!(
        "{CREATE_SERVICE} --name agent --mode global --constraint node.role==worker --restart-delay 1s busybox sleep 1d"
    ));
    h1.ok("docker network create app");
    let token = h2.ok("docker swarm join-token -q worker");
    let variables = format!(
        "REGISTRY={address} ARCHIVES={archives} TOKEN={token} MANAGER={}",
        h2.addr
    );
    Server {
        host: h1.clone(),
        prelude: variables + VERBS,
    }
}

fn play(steps: &[String]) -> Result<(), Failure> {
    let mut lab = small_servers(2);
    let [h1, h2] = lab.hosts();
    let registry = Registry::start(&h2, 5000, Options::default());
    let server = set_up(&h1, &h2, &registry);
    let mut expected = BTreeMap::new();
    let failure = |played: usize, mut faults: Vec<String>| {
        let log = std::fs::read_to_string(h1.log()).unwrap();
        let notable = log.lines().filter(|line| !line.contains(" INFO "));
        faults.extend(notable.rev().take(6).map(|line| format!("log: {line}")));
        Failure {
            steps: played,
            faults,
        }
    };
    for (index, step) in steps.iter().enumerate() {
        let [event, verb, name] = Vec::from_iter(step.split(' '))[..] else {
            panic!("invalid step: {step}");
        };
        let is_acknowledged = server.play(event, verb, name);
        let wanted = Some(verb != "remove");
        let known = expected.entry(name).or_insert(Some(false));
        if verb != "crash" && *known != wanted {
            *known = if is_acknowledged { wanted } else { None };
        }
        let begin = Instant::now();
        loop {
            if h1.daemon_pid().is_none() {
                return Err(failure(index + 1, vec!["the daemon has ended".to_owned()]));
            }
            let faults = server.faults(&expected);
            if faults.is_empty() {
                break;
            }
            if begin.elapsed() > RECOVERY {
                return Err(failure(index + 1, faults));
            }
            std::thread::sleep(Duration::from_millis(700));
        }
    }
    // The audit would ask for the swarm's former members.
    h1.sh("docker swarm leave -f");
    h2.ok("docker swarm leave -f");
    let scope = audit::Scope::default();
    let mut faults = lasting_faults(|| audit::Site::observe(lab.network(), &scope)?.faults());
    let log = std::fs::read_to_string(h1.log()).unwrap();
    let panics = log.lines().filter(|line| line.contains("panicked"));
    faults.extend(panics.map(str::to_owned));
    if !faults.is_empty() {
        return Err(failure(steps.len(), faults));
    }
    drop(registry);
    lab.without_audit("it has just passed")
        .assert_clean_except(|line| !line.contains("panicked"));
    Ok(())
}

#[test]
#[ignore = "make test-all PARTS=disk-histories"]
fn many_seeds() {
    hunt(history, |_, steps| play(steps));
}

fn passes(seed: u64) {
    if skip_on_docker("Docker's restart policies give up") {
        return;
    }
    let steps = history(seed);
    if let Err(failure) = play(&steps) {
        let story = describe(seed, &steps, &failure);
        panic!("{story}\nmake test-all PARTS=disk-histories FIRST={seed} SEEDS=1 shrinks it");
    }
}

#[lab::test(full)]
fn a_random_history_of_mishaps() {
    passes(1);
}

#[lab::test(full)]
fn another_random_history_of_mishaps() {
    passes(2);
}
