//! The checks that need no daemon.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use migrate::Journal;
use netstate::iptables;
use subprocess::Call;
use subprocess::firewall::Iptables;

use crate::installation::{Installation, Settings};
use crate::iptables::{check_legacy, filter_rules, report_unreadable};
use crate::report::Report;
use crate::{daemon, kernel, programs, storage};

pub async fn check(report: &mut Report, installation: &Installation) {
    let known = installation.settings.as_ref().ok();
    let root = &installation.data_root;
    kernel::check(report);
    programs::check(report, known).await;
    cgroups(report);
    let warnings = installation.confinement_warnings.iter();
    for (warning, advice) in warnings.filter_map(|text| text.rsplit_once(": ")) {
        report.warning("security", warning, advice);
    }
    let rules = &filter_rules(Iptables::V4);
    engines(report, installation, rules);
    firewall(report, known, installation.is_daemon_running, rules);
    files(report, &installation.settings);
    clock(report, root);
    storage::check(report, root, known.map(|s| s.exec_root.as_path()));
    daemon::check_running(report, installation);
}

fn cgroups(report: &mut Report) {
    let controllers = [
        ("memory", ["memory.max", "memory.limit_in_bytes"]),
        ("cpu", ["cpu.max", "cpu.cfs_quota_us"]),
        ("pids", ["pids.max", "pids.max"]),
    ];
    let has_v2 = engine::unified_cgroup("").is_some();
    let missing = controllers
        .iter()
        .filter(|(name, files)| !engine::has_cgroup_controller(name, files));
    // With version 1, the root group lacks `pids.max`, and there may be no other yet.
    let missing = missing.filter(|(name, _)| {
        !Path::new("/sys/fs/cgroup")
            .join(name)
            .join("tasks")
            .exists()
    });
    let missing: Vec<_> = missing.map(|(name, _)| *name).collect();
    if missing.len() == controllers.len() && !has_v2 {
        report.problem(
            "cgroups",
            "none are mounted: no container starts",
            "mount -t cgroup2 none /sys/fs/cgroup",
        );
    } else if !missing.is_empty() {
        let advice =
            "remove cgroup_disable from the kernel's command line, or add cgroup_enable=memory";
        report.warning(
            "cgroups",
            format!("containers cannot have limits for {}", missing.join(", ")),
            advice,
        );
    }
    report.otherwise_ok(
        "cgroups",
        "containers can have limits for memory, CPU and processes",
    );
}

fn engines(report: &mut Report, installation: &Installation, rules: &io::Result<String>) {
    let root = &installation.data_root;
    let migrate = "pontoon migrate shows how to move the host";
    let journal = match Journal::load(root) {
        // Only root can read the data root.
        Err(_) if !rustix::process::geteuid().is_root() => None,
        loaded => report.known("engines", "for an interrupted move", loaded),
    };
    let docker = installation.dockers_root.as_deref();
    let docker = docker.unwrap_or(Path::new("/var/lib/docker"));
    if journal.as_ref().is_some_and(Journal::is_interrupted) {
        report.problem(
            "engines",
            "a move between Docker and Pontoon was interrupted",
            "run pontoon migrate --apply or --undo again",
        );
    }
    if installation.has_dockers_files && !engine::offline::database(root).exists() {
        report.problem(
            "engines",
            format!("{} is Docker's data root", root.display()),
            "choose another --data-root",
        );
    }
    if installation.is_dockerd_running {
        return report.problem(
            "engines",
            "Docker's daemon runs, and Pontoon does not start beside it",
            migrate,
        );
    }
    // The search for leftovers would wait a minute for an iptables that hangs.
    let leftovers = match rules {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(error.kind().into()),
        _ => netstate::docker_leftovers(installation.kernel_mark),
    };
    let leftovers = match leftovers {
        Ok(leftovers) => leftovers,
        Err(error) => {
            report.warning(
                "engines",
                format!("cannot look for Docker's links and rules: {error}"),
                "check that iptables answers",
            );
            Vec::new()
        }
    };
    if !leftovers.is_empty() {
        let text = format!(
            "Docker has left what can block containers' packets: {}",
            leftovers.join(", ")
        );
        report.problem(
            "engines",
            text,
            "pontoon migrate --apply removes that, and so does a reboot",
        );
    }
    if journal.is_none() && docker != root && migrate::has_docker_volumes(docker) {
        report.warning(
            "engines",
            format!(
                "Docker has volumes in {} that Pontoon does not use",
                docker.display()
            ),
            migrate,
        );
    }
    report.otherwise_ok(
        "engines",
        "no other engine runs or has left links and rules",
    );
}

fn firewall(
    report: &mut Report,
    settings: Option<&Settings>,
    is_running: bool,
    rules: &io::Result<String>,
) {
    for chain in netstate::dropping_forward_chains().unwrap_or_default() {
        let advice = "accept the packets from and to docker0, docker_gwbridge and br-* in that chain, if it does not yet";
        report.warning(
            "firewall",
            format!("the nftables chain {chain} drops forwarded packets by default"),
            advice,
        );
    }
    let will_accept = !is_running && settings.is_none_or(|s| s.accepts_forwarding);
    match rules {
        Ok(rules)
            if iptables::drops_by_default(rules)
                && !iptables::accepts_our_bridges(rules)
                && !will_accept =>
        {
            let text =
                "iptables' chain FORWARD drops by default, and does not accept containers' packets";
            if rules.contains("-A FORWARD -i docker0 -j ACCEPT") {
                report.warning(
                    "firewall",
                    format!("{text} of all networks"),
                    "remove \"firewall-accept\": false, or accept each bridge",
                );
            } else {
                report.problem("firewall", text, "leave firewall-accept and iptables on in the settings; otherwise see the daemon's log");
            }
        }
        Ok(_) => {}
        Err(error) => report_unreadable(report, error),
    }
    check_legacy(report, will_accept);
    report.otherwise_ok("firewall", "no chain drops containers' packets by default");
}

fn files(report: &mut Report, settings: &Result<Settings>) {
    // Docker finds its data by settings that Pontoon ignores or refuses: data-root, storage-driver,
    // features and userns-remap. So no advice here is to remove one.
    let advice = "correct the settings, and check them with pontoon daemon --validate; if Docker \
                  needs its file as it is, write Pontoon's settings to /etc/pontoon/daemon.json";
    let keep = "nothing, if Pontoon can do without it; keep Docker's settings while Docker has \
                data here, or you may move back";
    match settings {
        Err(error) => report.problem("settings", format!("{error:#}"), advice),
        Ok(settings) => {
            settings
                .mistakes
                .iter()
                .for_each(|text| report.problem("settings", text, advice));
            settings
                .warnings
                .iter()
                .for_each(|text| report.warning("settings", text, keep));
            let file = settings.kept_file.display();
            let advice = format!(
                "for the safe default, remove that key from {file}, and restart the daemon"
            );
            for text in &settings.kept {
                report.warning("settings", text, &advice);
            }
        }
    }
    report.otherwise_ok("settings", "they are valid");
}

fn clock(report: &mut Report, root: &Path) {
    let advice = "set the clock, and keep it right: timedatectl set-ntp true";
    let files = [engine::offline::database(root), "/proc/self/exe".into()];
    let newest = files
        .iter()
        .filter_map(|file| file.metadata().ok()?.modified().ok())
        .max();
    let behind = newest.and_then(|time| time.duration_since(SystemTime::now()).ok());
    if let Some(behind) = behind.filter(|behind| *behind > Duration::from_secs(3600)) {
        let text = format!(
            "it is {} hours behind Pontoon's own files: certificates are not valid yet",
            behind.as_secs() / 3600
        );
        return report.problem("clock", text, advice);
    }
    let mut ask = Command::new("timedatectl");
    ask.args(["show", "--value", "--property=NTPSynchronized"]);
    if engine::has_systemd()
        && let Ok(answer) = Call::new(ask, Duration::from_secs(1)).blocking_output()
        && answer.stdout == b"no\n"
    {
        report.warning("clock", "it is not synchronised with a time server", advice);
    }
    report.otherwise_ok("clock", "it is not behind Pontoon's own files");
}
