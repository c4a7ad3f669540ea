//! No flag, JSON key or metric that the last release has documented vanishes or changes its type, unless the changelog says so.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use lab::Host;
use regex::Regex;
use serde_json::Value;

use crate::common::registry::{Options, Registry};
use crate::common::swarm::{CREATE_SERVICE, wait_for_replicas};
use crate::common::{Shell as _, binary, last_release, lasting_faults};
use crate::site::{BUSYBOX, SERVER, Sharing, Site, fetches};

type Lines = BTreeSet<String>;

/// The GET routes that no client in the lab's swarm can use. Any other has to answer.
const UNANSWERED: [&str; 4] = [
    "/containers/{id}/attach/ws",
    "/images/search",
    "/plugins/privileges",
    "/plugins/{*name}",
];

/// Lists the lines of the last release that are gone, and that the changelog does not name.
fn breaks(before: &Lines, now: &Lines) -> Vec<String> {
    let gone = before.difference(now);
    let unannounced = gone.filter(|line| !last_release::is_announced(line));
    unannounced.map(|line| format!("missing: {line}")).collect()
}

#[test]
fn only_the_removed_names_of_newer_releases_count_as_announced() {
    let table =
        |name| format!("| Removed | Gain |\n|---|---|\n| `{name}` and `b` | `c` |\n\n| `d` |\n");
    let changelog = format!("## 0.7.0\n{}## 0.6.0 (abc)\n{}", table("a"), table("old"));
    assert_eq!(last_release::broken_names(&changelog, "abc"), ["a", "b"]);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn flags() {
    let before = flags_of(&last_release::read("docs/reference.md"));
    assert!(before.len() > 300, "{before:#?}");
    let now = flags_of(include_str!("../../../../docs/reference.md"));
    assert_eq!(breaks(&before, &now), [""; 0]);
}

/// Returns the commands with their flags and variables, the keys of `daemon.json`, and the labels. The page is generated from the program.
fn flags_of(reference: &str) -> Lines {
    let name = Regex::new(r"`([^`]+)`").unwrap();
    let variable = Regex::new(r"\[env: \w+").unwrap();
    let mut lines = Lines::new();
    let mut section = "";
    for line in reference.lines() {
        if let Some(heading) = line.strip_prefix("## ").or(line.strip_prefix("### ")) {
            section = heading;
            lines.insert(heading.to_owned());
        }
        if !line.starts_with("| `") || line.contains("` | error |") {
            continue;
        }
        let columns = if section == "pontoon daemon" { 2 } else { 1 };
        for cell in line.split(" | ").take(columns) {
            let names = name.captures_iter(cell);
            lines.extend(names.map(|found| format!("{section} {}", &found[1])));
        }
        let variables = variable.find_iter(line);
        lines.extend(variables.map(|found| format!("{section} {}]", found.as_str())));
    }
    lines
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn routes_and_metrics_of_a_swarm() {
    compare(Sharing::Swarm);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn routes_and_metrics_with_anywhere() {
    compare(Sharing::Anywhere);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn routes_and_metrics_of_a_mesh() {
    compare(Sharing::Mesh);
}

/// Each program gets a site of its own, so that the new one cannot pass on what the old one has stored.
fn compare(sharing: Sharing) {
    let routes = routes_of_release();
    let (old, _registry) = populated(sharing, &last_release::program());
    let (shapes, unanswered) = answers(&old, &routes);
    let old_metrics = documented_metrics(&old);
    if sharing == Sharing::Swarm {
        let is_expected = |route: &&String| UNANSWERED.contains(&route.as_str());
        let unexpected = Vec::from_iter(unanswered.iter().filter(|route| !is_expected(route)));
        assert!(unexpected.is_empty(), "give parameters to {unexpected:?}");
    }
    drop(old);

    let (new, registry) = populated(sharing, &binary());
    let faults = lasting_faults(|| {
        let mut faults = breaks(&shapes, &answers(&new, &routes).0);
        faults.extend(breaks(&old_metrics, &documented_metrics(&new)));
        Ok(faults)
    });
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    drop(registry);
    new.lab.assert_clean();
}

/// Reads the routes from the release's source, so that none is forgotten. Of Pontoon's own, only the documented ones count.
fn routes_of_release() -> Lines {
    let route = Regex::new(r#"\.route\(\s*"([^"]+)""#).unwrap();
    let mut routes = Lines::new();
    for file in
        std::fs::read_dir(last_release::tree().join("crates/engine-api/src/routes")).unwrap()
    {
        let source = std::fs::read_to_string(file.unwrap().path()).unwrap();
        routes.extend(
            route
                .captures_iter(&source)
                .map(|found| found[1].to_owned()),
        );
    }
    let manual = last_release::manual();
    routes.retain(|route| !route.starts_with("/pontoon/") || manual.contains(route));
    assert!(routes.len() > 80, "{routes:#?}");
    routes
}

/// Fills a site, and adds objects that only show in answers.
fn populated(sharing: Sharing, program: &Path) -> (Site, Registry) {
    let mut site = Site::new(sharing);
    site.more_flags = "--metrics-addr=127.0.0.1:9323 --swarm-endpoint=unix://DIR/all.sock --insecure-registry=127.0.0.0/8";
    site.on_both(site.starter(program));
    site.fill();
    let [h1, h2] = &site.hosts;
    let registry = Registry::start(&site.lab.outside(), 5000, Options::default());
    // Further checks would push the other events out of the daemon's history.
    let health = "--health-cmd 'exit 0' --health-interval 1h --health-start-period 1h --health-start-interval 1s";
    let policy = "--label 'pontoon.allow.from=container on-h2'";
    h1.ok(&format!(
        "docker run -d --name guarded --network app {health} {policy} -p 8070:80 --stop-timeout 0 {BUSYBOX} {SERVER}"
    ));
    h1.ok("docker exec -d guarded busybox sleep 1d");
    if sharing != Sharing::Mesh {
        let image = format!("{}/pages", registry.address);
        h1.ok(&format!("docker tag pages {image} && docker push {image}"));
        h1.ok(&format!("{} swarm token create", program.display()));
        h1.ok(&format!(
            "{CREATE_SERVICE} --name limited --network app --limit-memory 64m --reserve-cpu 0.1 \
             --constraint node.hostname==h1 --mount src=kept,dst=/kept -e A=b --container-label a=b {BUSYBOX} {SERVER}"
        ));
        h1.ok("docker service update -d --label-add updated=yes limited");
        wait_for_replicas(60, h1, "limited", "1/1");
    }
    h1.ok(&format!("{} network expose app", program.display()));
    fetches(h2, "on-h2", "guarded");
    fetches(h1, "on-h1", "on-h2");
    (site, registry)
}

/// Asks all sockets for each route. Returns the keys and types, and the routes that only failed.
fn answers(site: &Site, routes: &Lines) -> (Lines, Lines) {
    let [h1, h2] = &site.hosts;
    let mut clients = vec![
        ("h1", h1.clone(), ""),
        ("h1", h1.clone(), "/v1.41"),
        ("h2", h2.clone(), ""),
    ];
    if site.sharing != Sharing::Mesh {
        clients.push(("swarm", h1.with_socket(h1.dir().join("all.sock")), ""));
    }
    let registry = format!("{}:5000", site.lab.outside().addr);
    // Some keys are an object's id or its random subnet.
    let id = Regex::new(r"(join-token\.)\w+|[0-9a-z]{25,}|\d[\d.]+/\d+").unwrap();
    let mut lines = Lines::new();
    let mut unanswered = routes.clone();
    for (name, client, version) in &clients {
        for route in routes {
            for target in targets(client, route, &registry) {
                let (status, media_type, body) = get(client, &format!("{version}{target}"));
                // There is no such GET route, or it is not implemented.
                if status == 200
                    || status == 405
                    || status == 501
                    || body.contains("page not found")
                {
                    unanswered.remove(route);
                }
                if status != 200 {
                    continue;
                }
                let path = format!("{name} GET {version}{route}");
                lines.insert(format!("{path} is {media_type}"));
                for value in serde_json::Deserializer::from_str(&body).into_iter::<Value>() {
                    let Ok(value) = value else { break };
                    if media_type.contains("json") {
                        let labels = &value["Config"]["Labels"];
                        let is_task = labels.get("com.docker.swarm.task.id").is_some();
                        let subject = if is_task { " of a task" } else { "" };
                        add_shape(&format!("{path}{subject} "), &value, &mut lines);
                    }
                }
            }
        }
    }
    let without_ids = lines
        .iter()
        .map(|line| id.replace_all(line, "${1}ID").into());
    (without_ids.collect(), unanswered)
}

/// Returns a route's requests: one for each object that it can name.
fn targets(client: &Host, route: &str, registry: &str) -> Vec<String> {
    let query = match route.rsplit('/').next().unwrap() {
        _ if route.starts_with("/networks/") => "verbose=true",
        "json" => "all=1&size=1",
        "services" => "status=true",
        "events" => {
            // The events while the swarm formed differ from run to run. A host without that container gets an empty period.
            let since = r#"date -d "$(docker inspect -f {{.Created}} guarded || echo @$now)" +%s"#;
            &client.ok(&format!(
                "now=$(date +%s); echo since=$({since})'&'until=$now"
            ))
        }
        "stats" => "stream=false&one-shot=true",
        "logs" => "stdout=1",
        "archive" => "path=/www",
        "get" => "names=pages",
        "search" => &format!("term={registry}/pages"),
        _ => "",
    };
    let Some((before, rest)) = route.split_once('{') else {
        return vec![format!("{route}?{query}")];
    };
    let (_, after) = rest.split_once('}').unwrap();
    let listed = |list: &str, pointer: &str| {
        let objects: Value = serde_json::from_str(&get(client, list).2).unwrap();
        let objects = objects.get("Volumes").unwrap_or(&objects).as_array();
        let names = objects.into_iter().flatten();
        Vec::from_iter(
            names.filter_map(|object| Some(object.pointer(pointer)?.as_str()?.to_owned())),
        )
    };
    let names = match before {
        "/containers/" if after == "/json" => listed("/containers/json?all=1", "/Id"),
        "/containers/" => vec!["guarded".into(), "on-h2".into()],
        "/exec/" => {
            let id = client.sh("docker inspect -f '{{index .ExecIDs 0}}' guarded");
            vec![id.stdout.trim().into()]
        }
        "/images/" => ["pages/json", "pages/history", "pages/get"]
            .map(String::from)
            .into(),
        "/distribution/" => vec![format!("{registry}/pages/json")],
        "/networks/" => listed("/networks", "/Id"),
        "/volumes/" => listed("/volumes", "/Name"),
        "/configs/" | "/nodes/" | "/secrets/" | "/services/" | "/tasks/" => {
            listed(before.trim_end_matches('/'), "/ID")
        }
        _ => vec!["app".into()],
    };
    Vec::from_iter(
        names
            .iter()
            .map(|name| format!("{before}{name}{after}?{query}")),
    )
}

/// Returns the status, the media type and the body.
fn get(client: &Host, target: &str) -> (u16, String, String) {
    let mut stream = UnixStream::connect(client.socket()).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    // The answer to this version has no chunks.
    write!(stream, "GET {target} HTTP/1.0\r\nHost: docker\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    let read = stream.read_to_end(&mut answer);
    assert!(read.is_ok(), "GET {target}: {read:?}");
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let head = head.to_lowercase();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let media_type = head
        .lines()
        .find_map(|line| line.strip_prefix("content-type: "));
    (
        status,
        media_type.unwrap_or_default().to_owned(),
        body.to_owned(),
    )
}

/// Adds a line for each key, and one for its type unless it is null. The elements of a list share their lines.
fn add_shape(path: &str, value: &Value, lines: &mut Lines) {
    lines.insert(path.to_owned());
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(elements) => {
            for element in elements {
                add_shape(&format!("{path}[]"), element, lines);
            }
            "a list"
        }
        Value::Object(fields) => {
            for (key, value) in fields {
                add_shape(&format!("{path}.{key}"), value, lines);
            }
            "an object"
        }
    };
    lines.insert(format!("{path} is {kind}"));
}

/// Returns the type and the names of the labels of each metric that the last release's manual has.
fn documented_metrics(site: &Site) -> Lines {
    let label = Regex::new(r#"[{,](\w+)=""#).unwrap();
    let mut lines = Lines::new();
    for host in &site.hosts {
        for line in host.ok("curl -sf http://127.0.0.1:9323/metrics").lines() {
            if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
                lines.insert(format!("metric {name_and_type}"));
            } else if let Some((name, _)) = line.split_once('{') {
                let labels = label.captures_iter(line);
                lines.extend(labels.map(|found| format!("metric {name} has {}", &found[1])));
            }
        }
    }
    let manual = last_release::manual();
    lines.retain(|line| manual.contains(line.split(' ').nth(1).unwrap()));
    assert!(lines.len() > 30, "{lines:#?}");
    lines
}
