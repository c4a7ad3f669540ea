//! Random histories of several clients that change and remove the same objects at once. A restart then has to find the same
//! objects: nothing that was removed comes back, and no change is lost.

use std::collections::BTreeSet;
use std::sync::Mutex;

use lab::Host;
use serde_json::{Value, json};

use crate::common::many_containers::request;
use crate::common::random::Random;
use crate::common::{Shell as _, TestLab, skip_on_docker};

const CLIENTS: usize = 6;

/// Sends one random request. Returns the path of the object that it has removed.
fn act(host: &Host, random: &mut Random) -> Option<String> {
    let post = |path: String, body: Value| request(host, "POST", &path, &body.to_string()).1;
    let remove = |kind: &str, name: &str, suffix: &str| {
        let (_, found) = request(host, "GET", &format!("/{kind}/{name}{suffix}"), "");
        let path = format!("/{kind}/{}", found["Id"].as_str()?);
        let (status, _) = request(host, "DELETE", &format!("{path}?force=1"), "");
        (status < 300).then(|| format!("{path}{suffix}"))
    };
    let mut name = |kind: &str| format!("{kind}{}", random.below(2));
    let [container, other, network, volume, image, tag] =
        ["x", "x", "n", "v", "i", "i"].map(&mut name);
    let member = json!({"Container": container});
    match random.below(20) {
        0..=2 => {
            let host = json!({"Binds": [format!("{volume}:/v")], "NetworkMode": network});
            let spec = json!({"Image": "busybox", "Cmd": ["sleep", "1d"], "HostConfig": host});
            post(format!("/containers/create?name={container}"), spec)
        }
        3..=5 => return remove("containers", &container, "/json"),
        6 => post(format!("/containers/{container}/start"), Value::Null),
        7 => post(
            format!("/containers/{container}/rename?name={other}"),
            Value::Null,
        ),
        8 => {
            let update = json!({"CpuShares": 2 + random.below(1000)});
            post(format!("/containers/{container}/update"), update)
        }
        9 => post(
            format!("/containers/{container}/exec"),
            json!({"Cmd": ["true"]}),
        ),
        10 => post(format!("/networks/{network}/connect"), member),
        11 => post(format!("/networks/{network}/disconnect"), member),
        12 | 13 => post("/networks/create".into(), json!({"Name": network})),
        14 => return remove("networks", &network, ""),
        15 => request(host, "DELETE", &format!("/volumes/{volume}"), "").1,
        16 => post(format!("/commit?container=donor&repo={image}"), Value::Null),
        17 => post(format!("/images/{image}/tag?repo={tag}"), Value::Null),
        _ => request(host, "DELETE", &format!("/images/{image}"), "").1,
    };
    None
}

fn objects(host: &Host) -> String {
    host.ok("docker inspect -f '{{.Id}} {{.Name}} {{.State.Status}} {{.HostConfig.CpuShares}} \
            {{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}' $(docker ps -aq) | sort
        docker network ls --no-trunc | sort
        docker volume ls | sort
        docker images -a --no-trunc --format '{{.ID}} {{.Repository}}' | sort")
}

fn play(rounds: usize, requests: usize) {
    if skip_on_docker("the restart would stop Docker's containers") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok("docker create --name donor busybox true");
    let mut random = Random::seeded();
    let removed = Mutex::new(BTreeSet::new());
    for _ in 0..rounds {
        std::thread::scope(|scope| {
            for _ in 0..CLIENTS {
                let mut random = Random((random.below(1 << 30) as u64 * 0x1_0001_0001) | 1);
                let host = &host;
                let removed = &removed;
                scope.spawn(move || {
                    let own = Vec::from_iter((0..requests).filter_map(|_| act(host, &mut random)));
                    removed.lock().unwrap().extend(own);
                });
            }
        });
        let before = objects(&host);
        host.restart_daemon().unwrap();
        assert_eq!(objects(&host), before);
        let names = host.ok("docker ps -a --format '{{.Names}}' | sort | uniq -d");
        assert_eq!(names, "");
    }
    let removed = removed.into_inner().unwrap();
    assert!(removed.len() >= rounds, "too few removals: {removed:?}");
    for path in removed {
        assert_eq!(request(&host, "GET", &path, "").0, 404, "{path} is back");
    }
    lab.assert_clean();
}

#[lab::test(quick)]
fn racing_clients_leave_what_a_restart_finds() {
    play(1, 100);
}

#[lab::test(full, busy)]
fn racing_clients_and_many_restarts() {
    play(8, 150);
}
