//! The commands. Each line runs in `sh` on h1, among the [inputs](super::inputs). The container `c1` runs there.

pub struct Timed {
    pub name: &'static str,
    /// Prepares a round.
    pub before: &'static str,
    pub line: &'static str,
    /// The command for Docker, if the row does not compare the same request. The mean leaves such rows out.
    pub dockers: Option<&'static str>,
    /// Removes what a round has left.
    pub after: &'static str,
    pub is_large: bool,
    /// A program that has to be on the `PATH`, and that no package has.
    pub needs: Option<&'static str>,
}

/// A command that is its own name.
const fn plain(line: &'static str) -> Timed {
    timed(line, line)
}

const fn timed(name: &'static str, line: &'static str) -> Timed {
    Timed {
        name,
        before: "",
        line,
        dockers: None,
        after: "",
        is_large: false,
        needs: None,
    }
}

impl Timed {
    const fn between(self, before: &'static str, after: &'static str) -> Self {
        Self {
            before,
            after,
            ..self
        }
    }

    const fn then(self, after: &'static str) -> Self {
        Self { after, ..self }
    }

    const fn beside(self, dockers: &'static str) -> Self {
        Self {
            dockers: Some(dockers),
            ..self
        }
    }

    const fn large(self) -> Self {
        Self {
            is_large: true,
            ..self
        }
    }

    const fn with_buildkit(self) -> Self {
        Self {
            needs: Some("buildkitd"),
            ..self.large()
        }
    }
}

/// Creates what all rounds share.
pub const ONCE: &str = "
    tar -cf large.tar -C large file
    tar -cf many.tar -C many .
    tar -cf small.tar small.txt
    for size in small large many; do
        docker import $size.tar saved
        docker save -o $size.image saved
        docker tag saved 127.0.0.1:5000/$size
        docker push 127.0.0.1:5000/$size
        docker rmi saved 127.0.0.1:5000/$size
    done
    docker run -d --name full --init busybox sleep 1d
    docker cp many full:/many
    docker cp large/file full:/large
    docker run --name talker busybox seq 200000
    docker service create -q --name standing --init --endpoint-mode dnsrr busybox sh -c 'seq 100; sleep 1d'
    docker secret create standing small.txt
    docker config create standing small.txt
    docker volume create standing
    STACK=kept docker stack deploy -q --detach=false --resolve-image never -c stack.yaml standing
    docker -H $H2 info -f '{{.Swarm.NodeID}}' >h2.id
";

const CREATE: &str = "docker create --name new --init busybox sleep 1d";
const RUN: &str = "docker run -d --name new --init -p 8000:80 busybox sleep 1d";
const RM: &str = "docker rm -f new";
const RMI: &str = "docker rmi new";
const SERVICE: &str = "docker service create -q --name new --init --endpoint-mode dnsrr --update-monitor 1ms --replicas 2 busybox sleep 1d";
const SERVICE_RM: &str =
    "docker service rm new; while docker ps -a | grep -q ' new[.]'; do sleep 0.1; done";
const RUN_JOB: &str = "docker service update -q --force new";
const STACK: &str = "docker stack deploy -q --detach=false --resolve-image never -c stack.yaml new";
const STACK_RM: &str = "docker stack rm --detach=false new; while docker network inspect new_default; do sleep 0.1; done";
const UP: &str = "$COMPOSE up -d";
const DOWN: &str = "$COMPOSE down -v";
/// Makes the registry forget the repository `new`, so that it takes the layers again.
const UNPUSH: &str =
    "docker rmi 127.0.0.1:5000/new; rm -r $REGISTRY/docker/registry/v2/repositories/new";
const PLUGIN: &str = "docker plugin create new plugin";
const PLUGIN_RM: &str = "docker plugin rm new";
/// A service that runs on h1, with a large volume of a new name. h2 may take it over.
const DATABASE: &str = "
    echo data$$ >volume
    docker run --rm -i -v data$$:/data busybox tar -xC /data <large.tar
    docker node update --availability pause $(cat h2.id)
    docker service create -q --name new --init --endpoint-mode dnsrr --update-monitor 1ms --mount src=data$$,dst=/data busybox sleep 1d
    docker node update --availability active $(cat h2.id)
";
const MOVE_BY_HAND: &str = "
    docker service scale new=0
    docker run --rm --log-driver none -v $(cat volume):/data busybox tar -cC /data . | docker -H $H2 run --rm -i -v $(cat volume):/data busybox tar -xC /data
    docker service update -q --replicas 1 --constraint-add node.id==$(cat h2.id) new
";
const DATABASE_RM: &str = "
    docker service rm new
    for host in $DOCKER_HOST $H2; do
        while docker -H $host ps -a | grep -q ' new[.]'; do sleep 0.1; done
        docker -H $host volume ls -q | grep -vx standing | xargs -r docker -H $host volume rm
    done
";
/// Starts the recording of flows, which Docker lacks, and causes one.
const TRAFFIC: &str = "$PONTOON flows || true; docker exec c1 ping -c 2 c2";
const PING_ENCRYPTED: &str =
    "docker network create -d overlay --attachable --opt encrypted new; sh -e ping-across";
/// Docker's networks are in the clear, even between public addresses.
const PING_IN_THE_CLEAR: &str =
    "docker network create -d overlay --attachable new; sh -e ping-across";
const OVERLAY_RM: &str = "docker -H $H2 rm -f new; until docker network rm new; do sleep 0.1; done; while docker network inspect new; do sleep 0.1; done";

#[rustfmt::skip] // A table: one line each.
pub const COMMANDS: &[Timed] = &[
    // The start of the CLI, which asks no daemon. `beside` keeps it out of the mean.
    plain("docker --version").beside("docker --version"),
    // Containers.
    timed("docker create", CREATE).then(RM),
    plain("docker start new").between(CREATE, RM),
    timed("docker run -d, with a port", RUN).then(RM),
    plain("docker run --rm busybox true"),
    plain("docker run --rm --network att busybox true"),
    plain("docker run --rm -v standing:/data busybox true"),
    plain("docker stop new").between(RUN, RM),
    plain("docker kill new").between(RUN, RM),
    plain("docker restart new").between(RUN, RM),
    plain("docker pause new").between(RUN, RM),
    plain("docker unpause new").between("docker run -d --name new busybox sleep 1d; docker pause new", RM),
    plain("docker rename new other").between(RUN, "docker rm -f other"),
    plain("docker update --cpus 1 new").between(RUN, RM),
    plain("docker rm new").between(CREATE, ""),
    plain("docker rm -f new").between(RUN, ""),
    timed("docker rm, many files", "docker rm new").between("docker create --name new busybox true; docker cp many new:/", "").large(),
    timed("docker container prune", "docker container prune -f --filter label=new").between("for i in 1 2 3 4 5; do docker create -l new busybox true; done", ""),
    plain("docker wait talker"),
    plain("docker exec c1 true"),
    timed("docker exec, bulk input", "docker exec -i c1 dd of=/dev/null bs=1M <large/file").large(),
    timed("docker exec, bulk output", "docker exec full cat /large").large(),
    timed("docker run, bulk input", "docker run --rm -i busybox dd of=/dev/null bs=1M <large/file").large(),
    timed("docker run, bulk output", "docker run --rm --log-driver none busybox dd if=/dev/zero bs=1M count=200").large(),
    timed("docker run, 200,000 logged lines", "docker run --rm busybox seq 200000").large(),
    timed("docker attach", "echo | docker attach new").between("docker run -di --name new busybox head -n 1", RM),
    plain("docker logs --tail 10 talker"),
    timed("docker logs, 200,000 lines", "docker logs talker").large(),
    plain("docker ps"),
    plain("docker ps --size"),
    plain("docker inspect c1"),
    plain("docker port c1"),
    plain("docker top c1"),
    plain("docker stats --no-stream c1").large(),
    plain("docker diff c1"),
    timed("docker diff, many files", "docker diff full"),
    timed("docker cp in", "docker cp small.txt new:/").between(RUN, RM),
    timed("docker cp in, a large file", "docker cp large/file new:/").between(RUN, RM).large(),
    timed("docker cp in, many files", "docker cp many new:/").between(RUN, RM).large(),
    timed("docker cp out", "docker cp c1:/etc/passwd -"),
    timed("docker cp out, a large file", "docker cp full:/large -").large(),
    timed("docker cp out, many files", "docker cp full:/many -").large(),
    plain("docker export c1"),
    timed("docker export, large", "docker export full").large(),
    plain("docker commit c1 new").then(RMI),
    timed("docker commit, large", "docker commit full new").then(RMI).large(),
    // Images.
    timed("docker build, a few steps", "docker build --no-cache -t new steps").then(RMI).large(),
    timed("docker build, all cached", "docker build -t new steps").between("docker build -t new steps", RMI).large(),
    timed("docker build, COPY of many files", "docker build -t new many").then(RMI).large(),
    timed("docker build, COPY of many files, cached", "docker build -t new many").between("docker build -t new many", RMI).large(),
    timed("docker build, COPY of a large file", "docker build -t new large").then(RMI).large(),
    timed("docker import", "docker import small.tar new").then(RMI),
    timed("docker import, a large file", "docker import large.tar new").then(RMI).large(),
    timed("docker import, many files", "docker import many.tar new").then(RMI).large(),
    timed("docker load", "docker load -i small.image").then("docker rmi saved"),
    timed("docker load, a large file", "docker load -i large.image").then("docker rmi saved").large(),
    timed("docker load, many files", "docker load -i many.image").then("docker rmi saved").large(),
    plain("docker save busybox"),
    timed("docker save, a large file", "docker save new").between("docker import large.tar new", RMI).large(),
    timed("docker save, many files", "docker save new").between("docker import many.tar new", RMI).large(),
    timed("docker pull", "docker pull 127.0.0.1:5000/small").then("docker rmi 127.0.0.1:5000/small"),
    timed("docker pull, a large file", "docker pull 127.0.0.1:5000/large").then("docker rmi 127.0.0.1:5000/large").large(),
    timed("docker pull, many files", "docker pull 127.0.0.1:5000/many").then("docker rmi 127.0.0.1:5000/many").large(),
    timed("docker push", "docker push 127.0.0.1:5000/new").between("date +%N >now; tar -c now | docker import - 127.0.0.1:5000/new", UNPUSH),
    timed("docker push, a large file", "docker push 127.0.0.1:5000/new").between("date +%N >now; tar -c now large | docker import - 127.0.0.1:5000/new", UNPUSH).large(),
    timed("docker rmi", RMI).between("docker import small.tar new", ""),
    timed("docker rmi, many files", RMI).between("docker import many.tar new", "").large(),
    timed("docker image prune", "docker image prune -f").between("docker import small.tar", ""),
    plain("docker tag busybox new").then(RMI),
    plain("docker images"),
    plain("docker history busybox"),
    plain("docker image inspect busybox"),
    // Networks and volumes.
    plain("docker network create new").then("docker network rm new"),
    plain("docker network rm new").between("docker network create new", ""),
    plain("docker network prune -f --filter label=new").between("docker network create --label new new", ""),
    plain("docker network connect bridge c1").then("docker network disconnect bridge c1"),
    plain("docker network disconnect bridge c1").between("docker network connect bridge c1", ""),
    plain("docker network ls"),
    plain("docker network inspect att"),
    plain("docker volume create new").then("docker volume rm new"),
    plain("docker volume rm new").between("docker volume create new", ""),
    timed("docker volume rm, many files", "docker volume rm new").between("docker run --rm -i -v new:/new busybox tar -xC /new <many.tar", "").large(),
    plain("docker volume prune -f").between("docker volume create", ""),
    plain("docker volume ls"),
    plain("docker volume inspect standing"),
    // The engine.
    plain("docker version"),
    plain("docker info"),
    plain("docker system df"),
    plain("docker events --since 1 --until 2"),
    plain("docker system prune -f --filter label=new").between("docker create -l new busybox true", ""),
    plain("docker login -u user -p password 127.0.0.1:5000").then("docker logout 127.0.0.1:5000"),
    plain("docker plugin ls"),
    plain(PLUGIN).then(PLUGIN_RM),
    plain("docker plugin inspect new").between(PLUGIN, PLUGIN_RM),
    plain("docker plugin set new DEBUG=1").between(PLUGIN, PLUGIN_RM),
    plain(PLUGIN_RM).between(PLUGIN, ""),
    // The swarm.
    plain("docker node ls"),
    plain("docker node inspect self"),
    plain("docker node ps"),
    timed("docker node update", "docker node update --label-add round=$$ $(docker info -f '{{.Swarm.NodeID}}')"),
    plain("docker swarm join-token worker"),
    plain("docker swarm update --task-history-limit 5"),
    plain("docker swarm join-token --rotate worker"),
    plain("docker swarm ca"),
    plain("docker secret create new small.txt").then("docker secret rm new"),
    plain("docker secret rm new").between("docker secret create new small.txt", ""),
    plain("docker secret ls"),
    plain("docker secret inspect standing"),
    plain("docker config create new small.txt").then("docker config rm new"),
    plain("docker config rm new").between("docker config create new small.txt", ""),
    plain("docker config ls"),
    plain("docker config inspect standing"),
    timed("docker service create", SERVICE).then(SERVICE_RM).large(),
    plain("docker service update -q --force new").between(SERVICE, SERVICE_RM).large(),
    plain("docker service scale new=6").between(SERVICE, SERVICE_RM).large(),
    timed("docker service create, a job", "docker service create -q --name new --mode replicated-job busybox true").then(SERVICE_RM).large(),
    plain("docker service rollback -q new").between("docker service create -q --name new --init --endpoint-mode dnsrr --update-monitor 1ms --rollback-monitor 1ms busybox sleep 1d; docker service update -q --env-add A=1 new", SERVICE_RM).large(),
    plain("docker service rm new").between(SERVICE, "while docker ps -a | grep -q ' new[.]'; do sleep 0.1; done").large(),
    plain("docker service ls"),
    plain("docker service ps standing"),
    plain("docker service inspect standing"),
    plain("docker service logs standing"),
    timed("docker stack deploy", STACK).then(STACK_RM).large(),
    timed("docker stack deploy, a changed config", "echo $$ >page.html; docker stack deploy -q --detach=false --resolve-image never -c stack.yaml new")
        .beside("echo $$ >page.html; VERSION=2 docker stack deploy -q --detach=false --resolve-image never -c stack.yaml new").between(STACK, STACK_RM).large(),
    plain("docker stack rm --detach=false new").between(STACK, "while docker network inspect new_default; do sleep 0.1; done").large(),
    plain("docker stack ls"),
    plain("docker stack ps standing"),
    plain("docker stack services standing"),
    // What only Pontoon does, beside the nearest that Docker's users can do.
    timed("pontoon swarm move, a large volume", "$PONTOON swarm move --to $(cat h2.id) new").beside(MOVE_BY_HAND).between(DATABASE, DATABASE_RM).large(),
    timed("a scheduled job, run now", RUN_JOB).beside(RUN_JOB)
        .between("docker service create -q --name new --mode replicated-job --label 'pontoon.schedule=0 0 1 1 *' busybox true", SERVICE_RM).large(),
    timed("a new encrypted network, up to its first ping", PING_ENCRYPTED).beside(PING_IN_THE_CLEAR).then(OVERLAY_RM).large(),
    // Other clients.
    timed("buildx, a few steps", "$BUILDX build --no-cache -t new steps").between("$BUILDX du", RMI).with_buildkit(),
    timed("buildx, all cached", "$BUILDX build -t new steps").between("$BUILDX build -t new steps", RMI).with_buildkit(),
    timed("buildx, all cached, after a pause", "$BUILDX build -t new steps").between("$BUILDX build -t new steps; sleep 25", RMI).with_buildkit(),
    timed("buildx, COPY of many files", "$BUILDX build -t new many").between("$BUILDX prune -af", RMI).with_buildkit(),
    timed("buildx, COPY of a large file", "$BUILDX build -t new large").between("$BUILDX prune -af", RMI).with_buildkit(),
    timed("compose up", UP).then(DOWN).large(),
    timed("compose up, no change", UP).between(UP, DOWN).large(),
    timed("compose restart", "$COMPOSE restart").between(UP, DOWN).large(),
    timed("compose down", DOWN).between(UP, "").large(),
    timed("compose run", "$COMPOSE run --rm db true").then(DOWN).large(),
    timed("docker-py, 10 runs", "$PYTHON -c 'import docker; c = docker.from_env(); [c.containers.run(\"busybox\", \"true\", remove=True) for _ in range(10)]'").large(),
    timed("docker-py, 100 lists", "$PYTHON -c 'import docker; c = docker.from_env(); [c.containers.list() for _ in range(100)]'").large(),
    timed("docker-py, build", "$PYTHON -c 'import docker; docker.from_env().images.build(path=\"steps\", tag=\"new\", rm=True, nocache=True)'").then(RMI).large(),
    // Pontoon's other commands, beside the nearest of Docker's.
    timed("pontoon ps", "$PONTOON ps").beside("docker ps"),
    timed("pontoon network ls", "$PONTOON network ls").beside("docker network ls"),
    timed("pontoon swarm volumes", "$PONTOON swarm volumes").beside("docker volume ls"),
    timed("pontoon swarm schedules", "$PONTOON swarm schedules").beside("docker service ls"),
    timed("pontoon swarm changes", "$PONTOON swarm changes standing").beside("docker service inspect standing"),
    timed("pontoon node ls", "$PONTOON node ls").beside("docker node ls"),
    timed("pontoon swarm anywhere", "$PONTOON swarm anywhere").beside("docker info"),
    timed("pontoon swarm encryption", "$PONTOON swarm encryption").beside("docker info"),
    timed("pontoon swarm ipv6-clients", "$PONTOON swarm ipv6-clients").beside("docker info"),
    timed("pontoon swarm token create", "$PONTOON swarm token create").beside("docker swarm join-token --rotate worker"),
    timed("pontoon swarm token ls", "$PONTOON swarm token ls").beside("docker swarm join-token worker"),
    timed("pontoon network create", "$PONTOON network create new").beside("docker network create -d overlay --attachable new").then(OVERLAY_RM),
    timed("pontoon network rm", "$PONTOON network rm new").beside("docker network rm new")
        .between("docker network create -d overlay --attachable new", "while docker network inspect new; do sleep 0.1; done"),
    timed("pontoon network expose and hide", "$PONTOON network expose att; $PONTOON network hide att")
        .beside("docker network connect att full; docker network disconnect att full"),
    timed("pontoon attach and detach", "$PONTOON attach c1 br1 192.168.77.7/24; $PONTOON detach c1 br1")
        .beside("docker network connect bridge c1; docker network disconnect bridge c1"),
    timed("pontoon network explain", "$PONTOON network explain c1 c2").beside("docker exec c1 ping -c 1 c2; docker network inspect -v att"),
    timed("pontoon drift", "$PONTOON drift").beside("docker network inspect -v att"),
    timed("pontoon policy ls", "$PONTOON policy ls").beside("docker service ls"),
    // Last: networks are recorded from then on.
    timed("pontoon flows", "$PONTOON flows").between(TRAFFIC, "").beside("docker network inspect -v att"),
    timed("pontoon policy suggest", "$PONTOON policy suggest").between(TRAFFIC, "").beside("docker network inspect -v att"),
];
