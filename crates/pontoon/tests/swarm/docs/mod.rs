//! The examples in README.md and docs/ are run as a reader would type them, and print what the pages show.
//!
//! Each page runs from top to bottom, and each command once. [`markdown`] has the rules for pages.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::machine::{
    import_site_images, install_compose, missing_site_program, start_unit, systemctl,
    with_default_paths, with_own_paths, write_programs,
};
use crate::common::background::Background;
use crate::common::container::import_servers;
use crate::common::markdown::{self, Command, Part};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, is_docker, repeat_if_overtaken, swarm_init,
    swarm_join_all, wait_until,
};
use lab::{Host, Router};

mod last_manual;
mod machine;
mod site_events;

/// How long a command that is marked as waiting is repeated. On busy cores, the site's images take over a minute to reach the workers.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

macro_rules! pages {
    ($($test:ident $tier:tt: $($page:literal)+;)*) => {
        const PAGES: &[&str] = &[$($($page,)+)*];
        $(
            #[lab::test $tier]
            fn $test() {
                run_pages(&[$($page),+]);
            }
        )*
    };
}

// The pages of one test share a lab. A page that changes the hosts' settings or firewall, or forms
// a swarm, comes after those that would notice. `PAGE#SECTION` is the rest of a page from that section on, and `PAGE` ends there.
pages! {
    one_host(full): "docs/volumes.md" "docs/reference.md" "docs/images.md" "docs/plugins.md";
    networks(full): "docs/networks.md" "docs/firewall.md";
    readme(quick): "README.md" "docs/troubleshooting.md";
    anywhere(quick): "docs/anywhere.md";
    cluster_api(quick): "docs/cluster-api.md";
    daemon(full): "docs/daemon.md";
    deploys(full): "docs/deploys.md";
    external_store(quick): "docs/mesh.md#external-store";
    flannel(quick): "docs/flannel.md";
    mesh(quick): "docs/mesh.md";
    migrate(full): "docs/migrate.md";
    policies(full, busy): "docs/policies.md";
    remote(full): "docs/cluster-api.md#reach-tasks-on-any-node";
    security(full): "docs/security.md";
    services(full): "docs/services.md";
    site(full, busy): "docs/tutorial.md#run-a-real-site";
    swarm(full): "docs/swarm.md";
    tutorial(quick): "docs/tutorial.md";
}

const SITE: &str = "docs/tutorial.md#run-a-real-site";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Takes a page or a part of one, as in `pages!`.
fn parse(path: &str) -> Vec<Part> {
    let file = path.split('#').next().unwrap();
    let text = std::fs::read_to_string(repository().join(file)).unwrap();
    let section = PAGES
        .iter()
        .find_map(|page| page.strip_prefix(file)?.strip_prefix('#'));
    let mut is_rest = false;
    // The other part's lines stay as empty ones, so that errors have the page's line numbers.
    let lines = text.lines().map(|line| {
        is_rest |= line.starts_with("## ") && section == Some(&anchor(line));
        if is_rest == (path != file) { line } else { "" }
    });
    let text = Vec::from_iter(lines).join("\n");
    assert_eq!(is_rest, section.is_some(), "{file} lacks {section:?}");
    markdown::parse(&text).unwrap_or_else(|error| panic!("{file}:{error}"))
}

#[test]
fn every_page_is_run_and_no_link_is_broken() {
    let mut pages: Vec<String> = std::fs::read_dir(repository().join("docs"))
        .unwrap()
        .map(|entry| format!("docs/{}", entry.unwrap().file_name().display()))
        .collect();
    pages.retain(|page| page.ends_with(".md"));
    let index = std::fs::read_to_string(repository().join("README.md")).unwrap();
    let index = index.split_once("## Documentation").unwrap().1;
    for page in &pages {
        assert!(
            index.contains(&format!("]({page})")),
            "the README's index lacks {page}"
        );
    }
    pages.extend(["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(String::from));
    for page in &pages {
        // That page needs systemd: see `host/keeps_docker`.
        let is_run = PAGES.contains(&page.as_str()) || page == "docs/beside-docker.md";
        assert!(is_run || parse(page).is_empty(), "no test runs {page}");
    }
    pages.push("ARCHITECTURE.md".into());
    for page in &pages {
        let path = repository().join(page);
        let text = std::fs::read_to_string(&path).unwrap();
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("http")) {
            let (file, section) = link.split_once('#').unwrap_or((link, ""));
            let file = match file {
                "" => path.clone(),
                _ => path.parent().unwrap().join(file),
            };
            let target = std::fs::read(&file);
            let target = target.unwrap_or_else(|error| panic!("{page}: {link}: {error}"));
            let target = String::from_utf8_lossy(&target);
            let mut headings = target.lines().filter(|line| line.starts_with('#'));
            assert!(
                section.is_empty() || headings.any(|heading| anchor(heading) == section),
                "{page}: {link}: no such section"
            );
        }
    }
}

#[test]
fn promises_about_security_name_their_tests() {
    let page = std::fs::read_to_string(repository().join("docs/security.md")).unwrap();
    let words = page.lines().filter(|line| line.starts_with('|'));
    let words = words.flat_map(|line| line.split('`').skip(1).step_by(2));
    let named: BTreeSet<&str> = words.filter(|w| w.matches('_').count() > 1).collect();
    assert!(named.len() > 15, "{named:?}");
    let output = std::process::Command::new("grep")
        .args(["-rhoE", "--include=*.rs", "fn [a-z0-9_]+", "crates"])
        .current_dir(repository())
        .output();
    let functions = String::from_utf8(output.unwrap().stdout).unwrap();
    let functions = functions
        .lines()
        .filter_map(|line| line.strip_prefix("fn "));
    let functions: BTreeSet<&str> = functions.collect();
    let missing: Vec<_> = named.difference(&functions).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// The name by which links call a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = text
        .chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn run_pages(paths: &[&'static str]) {
    if is_docker() {
        return lab::skip("the pages are about Pontoon");
    }
    if paths.contains(&SITE)
        && let Some(reason) = missing_site_program()
    {
        return lab::skip(&reason);
    }
    if !enter_mount_namespace() {
        return;
    }
    let mut reader = Reader::default();
    for path in paths {
        reader.read(path, &parse(path));
    }
    reader.end_lab();
}

/// Has a value in the run of a test that [`run_in_mount_namespace`] has started.
const SECOND_RUN: &str = "PONTOON_DOCS";

/// Returns whether this is the test's second run. The first one only waits for it.
fn enter_mount_namespace() -> bool {
    if std::env::var_os(SECOND_RUN).is_some() {
        return true;
    }
    assert!(run_in_mount_namespace("1"), "see above");
    false
}

/// Commands and daemons use files at fixed places, which belong to the machine. So the test runs itself again in a mount namespace
/// where these are empty. Returns whether it has passed there.
fn run_in_mount_namespace(value: &str) -> bool {
    let prepare = "for dir in /etc/docker /etc/pontoon /etc/cdi /run/docker /var/backups; do mkdir -p $dir && mount -t tmpfs tmpfs $dir; done && exec \"$0\" \"$@\"";
    let status = std::process::Command::new("unshare")
        .args(["--mount", "sh", "-ec", prepare])
        .arg(std::env::current_exe().unwrap())
        .args(std::env::args_os().skip(1))
        .env(SECOND_RUN, value)
        .status();
    status.unwrap().success()
}

/// Follows the instructions of pages, one after the other.
#[derive(Default)]
struct Reader {
    /// The current page.
    path: String,
    lab: Option<TestLab>,
    /// The lab's arguments, without `swarm`.
    hosts: String,
    background: Vec<Background>,
    /// The hosts whose last `systemctl` on the page was `stop`.
    stopped: Vec<Host>,
    /// Everything that commands have printed.
    printed: String,
}

impl Reader {
    fn read(&mut self, path: &str, parts: &[Part]) {
        path.clone_into(&mut self.path);
        for (index, part) in parts.iter().enumerate() {
            match part {
                Part::Lab(arguments) => self.prepare_lab(arguments, index == 0),
                Part::File { path, text } => self.write_file(path, text),
                Part::Command(command) => self.run(command),
            }
        }
    }

    /// Handles `<!-- lab: 2,1 swarm -->`: the number of hosts on each segment, and what they are.
    ///
    /// * `swarm`, as the last word: h1 is the manager of a swarm, the others are workers
    /// * `ipv6`: the hosts have the addresses `fd99::1`, `fd99::2` …
    /// * `homes`: h2 is behind a NAT that keeps ports, and h3 behind a symmetric one
    /// * `compose`: they have `docker compose`
    /// * `servers`: they have the images `nginx:alpine` and `redis:alpine`
    /// * `site`: h1 has the images `traefik:v3.7`, `python:3.13-slim` and `postgres:17`
    /// * `docker`: they run Docker's own daemon
    /// * `stopped`: they run no daemon
    ///
    /// A page begins in the lab of the page before it, if that has the same hosts.
    fn prepare_lab(&mut self, arguments: &str, begins_page: bool) {
        let hosts = arguments.trim_end_matches(" swarm");
        if begins_page && self.hosts == hosts {
            self.empty_lab();
        } else {
            self.end_lab();
            // The last plugin's socket would pass for a sign that the next plugin is ready.
            let _ = std::fs::remove_dir_all("/run/docker/plugins");
            let _ = std::fs::remove_file("/etc/docker/daemon.json");
            self.start_lab(hosts);
        }
        let is_manager = || self.host("h1").sh("docker node ls").status == 0;
        if hosts != arguments && !is_manager() {
            let hosts = self.lab.as_ref().unwrap().all_hosts();
            swarm_init(&hosts[0]);
            swarm_join_all(&hosts[1..], &hosts[0]);
        }
    }

    fn start_lab(&mut self, arguments: &str) {
        let words: Vec<&str> = arguments.split_whitespace().collect();
        let segments = words[0].split(',').map(|hosts| hosts.parse().unwrap());
        let mut lab = TestLab::without_daemons(&segments.collect::<Vec<_>>());
        let is = |word: &str| words[1..].contains(&word);
        if is("homes") {
            for (router, host) in [(Router::PortKeeping, "h2"), (Router::Symmetric, "h3")] {
                lab.network().put_behind(router, &[host]).unwrap();
            }
        }
        let hosts = lab.all_hosts();
        if is("ipv6") {
            add_ipv6_addresses(&hosts.iter().collect::<Vec<_>>());
        }
        std::thread::scope(|scope| {
            for host in &hosts {
                scope.spawn(|| {
                    write_programs(host);
                    if is("compose") {
                        install_compose(host);
                    }
                    if is("docker") {
                        systemctl(host, "start docker");
                    } else if !is("stopped") {
                        start_unit(host);
                    }
                    if is("servers") {
                        import_servers(host);
                    }
                });
            }
        });
        if is("site") {
            import_site_images(&hosts[0]);
        }
        write_programs(&lab.outside());
        self.lab = Some(lab);
        arguments.clone_into(&mut self.hosts);
    }

    /// Removes containers and networks, whose names the next page may use.
    fn empty_lab(&mut self) {
        self.background.clear();
        let hosts = self.lab.as_ref().unwrap().all_hosts();
        for host in &hosts {
            host.ok("docker ps -aq | xargs -r docker rm -f");
        }
        // The first host is the manager, if there is one. It hears of the others' containers later.
        let networks = "docker network ls --filter type=custom --format '{{.Name}}' \
                        | grep -vxE 'ingress|docker_gwbridge' | xargs -r docker network rm";
        for host in &hosts {
            wait_until(10, "the networks are removed", || {
                host.sh(networks).status == 0
            });
        }
    }

    fn end_lab(&mut self) {
        // The audit needs a store that runs in the background.
        if let Some(mut lab) = self.lab.take() {
            for host in self.stopped.drain(..) {
                lab = lab.without(&host);
            }
            lab.assert_clean();
        }
        self.background.clear();
    }

    /// Finds the host of a prompt: the first one if the prompt names none. `client` runs no daemon.
    fn host(&self, name: &str) -> Host {
        let lab = self.lab.as_ref().unwrap();
        match name {
            "client" => lab.outside(),
            _ => {
                let mut hosts = lab.all_hosts().into_iter();
                let host = hosts.find(|host| name.is_empty() || host.name == name);
                host.unwrap_or_else(|| panic!("{}: no host {name}", self.path))
            }
        }
    }

    /// Writes a file into the directory in which the commands run, on each host.
    fn write_file(&self, path: &str, text: &str) {
        assert!(
            !path.starts_with('/') || path == "/etc/docker/daemon.json",
            "{}: {path} belongs to the machine",
            self.path
        );
        for host in self.lab.as_ref().unwrap().all_hosts() {
            // A stack that mounts the daemon's socket gets this host's, not the machine's.
            let source = format!("{}:", host.socket().display());
            let text = text.replace("/var/run/docker.sock:", &source);
            std::fs::write(host.dir().join(path), text).unwrap();
        }
    }

    /// Runs a command, which has to print what the page shows, or to succeed if the page shows
    /// nothing. Only a command that is marked as waiting, or an overtaken update, gets more than one try.
    fn run(&mut self, command: &Command) {
        let place = format!("{}:{}", self.path, command.line);
        let host = self.host(&command.host);
        let text = with_own_paths(&host, &self.complete(&command.text));
        if let Some(arguments) = text.strip_prefix("systemctl ") {
            self.stopped.retain(|other| other.name != host.name);
            if arguments.starts_with("stop ") {
                self.stopped.push(host.clone());
            }
            return systemctl(&host, arguments);
        }
        let environment = format!("cd {0} && PATH={0}/bin:$PATH", host.dir().display());
        if let Some(text) = text.strip_suffix(" &") {
            let line = format!("sh -c '{environment} && exec {text}'");
            return self.background.push(Background::start(&host, &line));
        }
        let start = Instant::now();
        let mut first = None;
        loop {
            let line = format!("exec 2>&1; {environment}; {text}");
            let output = repeat_if_overtaken(&text, || host.sh(&line));
            let shown = with_default_paths(&host, &output.stdout);
            let fits = match command.output.iter().any(|line| line != "…") {
                true => markdown::matches(&command.output, &shown),
                false => output.status == 0,
            };
            if fits {
                println!("{place} ({:.1?}): {text}\n{shown}", start.elapsed());
                if let Some(first) = first {
                    println!("--- first output\n{first}");
                }
                self.printed += &shown;
                return;
            }
            let first = first.get_or_insert_with(|| shown.clone());
            assert!(
                command.waits() && start.elapsed() < lab::time_limit(WAIT_TIMEOUT),
                "{place}: {text}\n--- the page shows\n{}\n--- first output\n{first}\n--- last output\n{shown}",
                command.output.join("\n")
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Completes words that the page shortens: `SWMTKN-…` stands for the last printed word that begins like this.
    fn complete(&self, text: &str) -> String {
        let complete = |word: &str| match word.split_once('…') {
            None => word.to_owned(),
            Some((start, end)) => {
                let mut printed = self.printed.split_whitespace();
                let full = printed.rfind(|w| w.starts_with(start) && w.ends_with(end));
                full.unwrap_or_else(|| panic!("{}: nothing printed is {word}", self.path))
                    .to_owned()
            }
        };
        text.split(' ').map(complete).collect::<Vec<_>>().join(" ")
    }
}

#[lab::test(quick)]
fn only_commands_that_are_marked_as_waiting_are_repeated() {
    let mut reader = Reader::default();
    reader.start_lab("1 stopped");
    let mut passes_at_second_try = |file: &str, comment: &str| {
        let command = Command {
            line: 1,
            host: String::new(),
            text: format!("echo >>{file}; wc -l <{file} {comment}"),
            output: vec!["2".into()],
        };
        std::panic::catch_unwind(AssertUnwindSafe(|| reader.run(&command))).is_ok()
    };
    assert!(passes_at_second_try("marked", markdown::WAITS));
    assert!(!passes_at_second_try("unmarked", ""));
    reader.end_lab();
}

#[test]
fn output_matches_with_wildcards() {
    let cases = [
        ("NAME  ID\nweb  …", "NAME ID\nweb  x1 up\n", true),
        ("a … c … e", "a b c d e", true),
        ("a … c", "a b d", false),
        ("…\nlast", "first\nsecond\nlast", true),
        ("…\nlast", "first\nlast\nmore", false),
        ("one", "one\ntwo", false),
    ];
    for (expected, actual, fits) in cases {
        let expected: Vec<_> = expected.lines().map(str::to_owned).collect();
        assert_eq!(
            markdown::matches(&expected, actual),
            fits,
            "{expected:?} {actual:?}"
        );
    }
}

#[test]
fn page_with_an_unchecked_example_is_refused() {
    for page in [
        "```\ndocker ps\n```",
        "```sh\ndocker ps\n```",
        "```console\ndocker ps\n```",
        "```text\n$ docker ps\n```",
        "```text\ndocker ps\n```",
        "```json daemon.json\n{}\n```",
        "So:\n\n    docker ps",
        "<!-- not run: -->\n```sh\ndocker ps\n```",
    ] {
        assert!(markdown::parse(page).is_err(), "{page}");
    }
    let page = "<!-- not run: no time -->\n```sh\nmake\n```\n```nft x.nft\ntable\n```\n```console\nh2$ nft \\\n  -f x.nft\nok\n```";
    let file = Part::File {
        path: "x.nft".into(),
        text: "table\n".into(),
    };
    let command = Command {
        line: 9,
        host: "h2".into(),
        text: "nft -f x.nft".into(),
        output: vec!["ok".into()],
    };
    assert_eq!(
        markdown::parse(page),
        Ok(vec![file, Part::Command(command)])
    );
}
