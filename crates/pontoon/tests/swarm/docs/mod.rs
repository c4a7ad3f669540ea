//! The examples in README.md and docs/ are run as a reader would type them, and print what the pages show.
//!
//! Each page runs from top to bottom in a lab of its own. [`markdown`] has the rules for pages.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::machine::{systemctl, with_default_paths, with_own_paths, write_programs};
use self::markdown::{Command, Part};
use crate::common::background::Background;
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, is_docker, swarm_init, swarm_join,
};
use lab::Host;

mod machine;
mod markdown;

/// How long a command may take to print what the page shows: names and ports take a moment to reach other hosts.
const PATIENCE: Duration = Duration::from_secs(20);

macro_rules! pages {
    ($($test:ident $page:literal)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(
            #[test]
            fn $test() {
                run_page(stringify!($test), $page);
            }
        )*
    };
}

pages! {
    readme "README.md"
    attach "docs/attach.md"
    daemon "docs/daemon.md"
    external_store "docs/external-store.md"
    firewall "docs/firewall.md"
    flannel "docs/flannel.md"
    install "docs/install.md"
    ipv6 "docs/ipv6.md"
    limits "docs/limits.md"
    mesh "docs/mesh.md"
    metrics "docs/metrics.md"
    migrate "docs/migrate.md"
    plugins "docs/plugins.md"
    registries "docs/registries.md"
    security "docs/security.md"
    services "docs/services.md"
    speed "docs/speed.md"
    swarm_security "docs/swarm-security.md"
    troubleshooting "docs/troubleshooting.md"
    upgrade "docs/upgrade.md"
    volumes "docs/volumes.md"
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn every_page_is_run_and_no_link_is_broken() {
    let mut found: Vec<String> = std::fs::read_dir(repository().join("docs"))
        .unwrap()
        .map(|entry| format!("docs/{}", entry.unwrap().file_name().display()))
        .collect();
    found.push("README.md".into());
    found.sort();
    assert_eq!(found, PAGES);
    for page in PAGES {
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
            let target = std::fs::read_to_string(&file);
            let target = target.unwrap_or_else(|error| panic!("{page}: {link}: {error}"));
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

fn run_page(test: &str, path: &'static str) {
    // The pages are about Pontoon.
    if is_docker() || !enter_mount_namespace(test) {
        return;
    }
    let text = std::fs::read_to_string(repository().join(path)).unwrap();
    let parts = markdown::parse(&text).unwrap_or_else(|error| panic!("{path}:{error}"));
    let mut page = Page {
        path,
        lab: None,
        background: Vec::new(),
        printed: String::new(),
    };
    for part in &parts {
        match part {
            Part::Lab(arguments) => page.start_lab(arguments),
            Part::File { path, text } => page.write_file(path, text),
            Part::Command(command) => page.run(command),
        }
    }
    page.end_lab();
}

/// Commands and daemons use files at fixed places, which belong to the machine. So the test runs itself again in a mount namespace
/// where these are empty. Returns whether this is the second run.
fn enter_mount_namespace(test: &str) -> bool {
    const MARK: &str = "PONTOON_DOCS";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let prepare = "for dir in /etc/docker /etc/cdi /run/docker; do mkdir -p $dir && mount -t tmpfs tmpfs $dir; done && exec \"$0\" \"$@\"";
    let status = std::process::Command::new("unshare")
        .args(["--mount", "sh", "-ec", prepare])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", &format!("docs::{test}"), "--nocapture"])
        .env(MARK, "1")
        .status();
    assert!(status.unwrap().success(), "see above");
    false
}

struct Page {
    path: &'static str,
    lab: Option<TestLab>,
    background: Vec<Background>,
    /// Everything that commands have printed.
    printed: String,
}

impl Page {
    /// `<!-- lab: 2,1 swarm --mtu=1400 -->`: hosts on each segment, what they are, and flags for their daemons.
    ///
    /// * `swarm`: h1 is the manager of a swarm, the others are workers
    /// * `ipv6`: the hosts have the addresses `fd99::1`, `fd99::2` …
    /// * `docker`: they run Docker's own daemon
    /// * `stopped`: they run no daemon
    fn start_lab(&mut self, arguments: &str) {
        self.end_lab();
        let (flags, words): (Vec<&str>, Vec<&str>) = arguments
            .split_whitespace()
            .partition(|word| word.starts_with("--"));
        let segments = words[0].split(',').map(|hosts| hosts.parse().unwrap());
        let lab = TestLab::without_daemons(&segments.collect::<Vec<_>>());
        let hosts = lab.all_hosts();
        let is = |word: &str| words[1..].contains(&word);
        if is("ipv6") {
            add_ipv6_addresses(&hosts.iter().collect::<Vec<_>>());
        }
        std::thread::scope(|scope| {
            for host in &hosts {
                scope.spawn(|| {
                    write_programs(host);
                    match (is("stopped"), is("docker")) {
                        (true, _) => return,
                        (_, true) => host.spawn_dockerd(&flags).unwrap(),
                        _ => host.spawn_pontoon(&binary(), &flags).unwrap(),
                    }
                    host.import_busybox().unwrap();
                });
            }
        });
        write_programs(&lab.outside());
        if is("swarm") {
            swarm_init(&hosts[0]);
            hosts[1..]
                .iter()
                .for_each(|host| swarm_join(host, &hosts[0]));
        }
        self.lab = Some(lab);
    }

    fn end_lab(&mut self) {
        self.background.clear();
        if let Some(lab) = self.lab.take() {
            lab.assert_clean();
        }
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
            !path.starts_with('/') || path.starts_with("/etc/docker/"),
            "{}: {path} belongs to the machine",
            self.path
        );
        for host in self.lab.as_ref().unwrap().all_hosts() {
            std::fs::write(host.dir().join(path), text).unwrap();
        }
    }

    /// Runs a command again and again until it prints what the page shows. If the page shows nothing, it has to succeed.
    fn run(&mut self, command: &Command) {
        let place = format!("{}:{}", self.path, command.line);
        let host = self.host(&command.host);
        let text = with_own_paths(&host, &self.complete(&command.text));
        if let Some(arguments) = text.strip_prefix("systemctl ") {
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
            let output = host.sh(&format!("exec 2>&1; {environment}; {text}"));
            let shown = with_default_paths(&host, &output.stdout);
            let fits = match command.output.iter().any(|line| line != "…") {
                true => markdown::matches(&command.output, &shown),
                false => output.status == 0,
            };
            if fits {
                println!("{place}: {text}\n{shown}");
                self.printed += &shown;
                return;
            }
            let first = first.get_or_insert_with(|| shown.clone());
            assert!(
                start.elapsed() < PATIENCE,
                "{place}: {text}\n--- the page shows\n{}\n--- first output\n{first}\n--- last output\n{shown}",
                command.output.join("\n")
            );
            std::thread::sleep(Duration::from_millis(100));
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
