//! Data roots that the releases wrote, opened by this version.
//!
//! `fixtures/RELEASE/SHARING.tar.gz` has the data root of each host, the keys of etcd, and what the
//! release showed of its objects. `make test-all PARTS=fixtures` writes them, once for each release.

use std::path::{Path, PathBuf};

use crate::common::mesh::host_states;
use crate::common::{Shell as _, binary, eventually_eq, last_release, wait_until};
use crate::description::{assert_nothing_lost, describe, flatten};
use crate::site::{Sharing, Site};
use crate::stack;

const TAR: &str = "tar --xattrs --xattrs-include=* --numeric-owner --sparse";

const BEFORE_0_7: [&str; 6] = [
    "a3e5faf", "16a60e5", "0f95895", "e4f13a2", "be25e5f", "c67d143",
];

fn archive(release: &str, sharing: Sharing) -> PathBuf {
    let name = format!("tests/stored_data/fixtures/{release}/{sharing:?}.tar.gz");
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// The directory with those of both hosts.
fn lab_dir(site: &Site) -> PathBuf {
    site.hosts[0].dir().parent().unwrap().to_owned()
}

fn unpack(release: &str, sharing: Sharing) -> Site {
    let site = Site::new(sharing);
    let (dir, archive) = (lab_dir(&site), archive(release, sharing));
    let (shown, archive) = (dir.display(), archive.display());
    site.hosts[0].ok(&format!("{TAR} -C {shown} -xpf {archive}"));
    if let Some(etcd) = &site.etcd {
        let put = format!("curl -sSf {}/v3/kv/put -d", etcd.url());
        etcd.host.ok(&format!(
            "while read -r key; do {put} \"$key\" || exit; done <{shown}/etcd.json"
        ));
    }
    site
}

fn opens(release: &str, sharing: Sharing) {
    let site = unpack(release, sharing);
    site.on_both(site.starter(&binary()));
    let before = std::fs::read_to_string(lab_dir(&site).join("objects.txt")).unwrap();
    let before = before.lines().map(str::to_owned).collect();
    assert_nothing_lost(before, &site.hosts, true);
    let advice = site.hosts[0].sh(&format!("{} doctor", binary().display()));
    let is_before_0_7 = BEFORE_0_7.contains(&release);
    let has_unlimited_logs = advice.stdout.contains("grow without limit");
    assert_eq!(has_unlimited_logs, is_before_0_7, "{advice:?}");
    site.assert_works();
    if site.is_swarm() && !is_before_0_7 {
        stack::assert_works(&site);
    }
    site.lab.assert_clean();
}

#[lab::test(quick)]
fn swarm_of_a3e5faf_opens() {
    opens("a3e5faf", Sharing::Swarm);
}

#[lab::test(full)]
fn swarm_of_16a60e5_opens() {
    opens("16a60e5", Sharing::Swarm);
}

#[lab::test(full)]
fn swarm_store_of_16a60e5_opens() {
    opens("16a60e5", Sharing::SwarmStore);
}

#[lab::test(full)]
fn mesh_of_16a60e5_opens() {
    opens("16a60e5", Sharing::Mesh);
}

#[lab::test(full)]
fn cluster_store_of_16a60e5_opens() {
    opens("16a60e5", Sharing::ClusterStore);
}

#[lab::test(full)]
fn swarm_of_0f95895_opens() {
    opens("0f95895", Sharing::Swarm);
}

#[lab::test(full)]
fn swarm_store_of_0f95895_opens() {
    opens("0f95895", Sharing::SwarmStore);
}

#[lab::test(full)]
fn mesh_of_0f95895_opens() {
    opens("0f95895", Sharing::Mesh);
}

#[lab::test(full)]
fn cluster_store_of_0f95895_opens() {
    opens("0f95895", Sharing::ClusterStore);
}

#[lab::test(full)]
fn swarm_of_e4f13a2_opens() {
    opens("e4f13a2", Sharing::Swarm);
}

#[lab::test(full)]
fn anywhere_of_e4f13a2_opens() {
    opens("e4f13a2", Sharing::Anywhere);
}

#[lab::test(full)]
fn swarm_store_of_e4f13a2_opens() {
    opens("e4f13a2", Sharing::SwarmStore);
}

#[lab::test(full)]
fn mesh_of_e4f13a2_opens() {
    opens("e4f13a2", Sharing::Mesh);
}

#[lab::test(full)]
fn cluster_store_of_e4f13a2_opens() {
    opens("e4f13a2", Sharing::ClusterStore);
}

#[lab::test(full)]
fn swarm_of_be25e5f_opens() {
    opens("be25e5f", Sharing::Swarm);
}

#[lab::test(full)]
fn anywhere_of_be25e5f_opens() {
    opens("be25e5f", Sharing::Anywhere);
}

#[lab::test(full)]
fn swarm_store_of_be25e5f_opens() {
    opens("be25e5f", Sharing::SwarmStore);
}

#[lab::test(full)]
fn mesh_of_be25e5f_opens() {
    opens("be25e5f", Sharing::Mesh);
}

#[lab::test(full)]
fn cluster_store_of_be25e5f_opens() {
    opens("be25e5f", Sharing::ClusterStore);
}

#[lab::test(full)]
fn swarm_of_c67d143_opens() {
    opens("c67d143", Sharing::Swarm);
}

#[lab::test(full)]
fn anywhere_of_c67d143_opens() {
    opens("c67d143", Sharing::Anywhere);
}

#[lab::test(full)]
fn swarm_store_of_c67d143_opens() {
    opens("c67d143", Sharing::SwarmStore);
}

#[lab::test(full)]
fn mesh_of_c67d143_opens() {
    opens("c67d143", Sharing::Mesh);
}

#[lab::test(full)]
fn cluster_store_of_c67d143_opens() {
    opens("c67d143", Sharing::ClusterStore);
}

#[lab::test(quick)]
fn swarm_of_97f1a78_opens() {
    opens("97f1a78", Sharing::Swarm);
}

#[lab::test(full)]
fn anywhere_of_97f1a78_opens() {
    opens("97f1a78", Sharing::Anywhere);
}

#[lab::test(full)]
fn swarm_store_of_97f1a78_opens() {
    opens("97f1a78", Sharing::SwarmStore);
}

#[lab::test(quick)]
fn mesh_of_97f1a78_opens() {
    opens("97f1a78", Sharing::Mesh);
}

#[lab::test(full)]
fn cluster_store_of_97f1a78_opens() {
    opens("97f1a78", Sharing::ClusterStore);
}

#[lab::test(full)]
fn an_upgrade_shows_a_hosts_flows_to_the_mesh_only_if_its_release_did() {
    const REFUSED: &str = "needs --manager-access=true";
    const ANSWERED: &str = r#""Silent":[]"#;
    for (release, by_default) in [
        ("e4f13a2", REFUSED),
        ("be25e5f", ANSWERED),
        ("c67d143", ANSWERED),
    ] {
        let mut site = unpack(release, Sharing::Mesh);
        let [h1, h2] = site.hosts.clone();
        let ask = format!(
            "curl -s --unix-socket {} 'h/pontoon/traffic?mesh=1' 'h/pontoon/explain?node=h2&from=on-h2&to=on-h1'",
            h1.socket().display()
        );
        let wait_for = |text: &str| wait_until(60, text, || h1.ok(&ask).contains(text));
        site.on_both(site.starter(&binary()));
        eventually_eq(60, "h1:own h2:direct".into(), || host_states(&h1));
        wait_for(by_default);
        h2.restart_daemon().unwrap();
        wait_for(by_default);
        h2.stop_daemon().unwrap();
        site.more_flags = "--manager-access";
        site.starter(&binary())(&h2);
        wait_for(ANSWERED);
        site.lab.assert_clean();
    }
}

/// The release wrote this journal in the last step of `pontoon migrate --apply`.
#[test]
fn migration_journal_of_e4f13a2_opens() {
    let file = archive("e4f13a2", Sharing::Swarm).with_file_name("migration.json");
    let journal = migrate::Journal::load(file.parent().unwrap())
        .unwrap()
        .unwrap();
    assert!(journal.is_interrupted());
    let mut loaded = vec![".pontoon_format = 2".to_owned()];
    flatten("", &serde_json::json!(journal), &mut |line| {
        loaded.push(line)
    });
    let stored = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    flatten("", &stored, &mut |line| {
        assert!(loaded.contains(&line), "{line}")
    });
}

fn write(sharing: Sharing) {
    let site = Site::new(sharing);
    site.on_both(site.starter(&last_release::program()));
    site.fill();
    if site.is_swarm() {
        stack::fill(&site);
    }
    let dir = lab_dir(&site);
    let objects: Vec<_> = describe(&site.hosts).into_iter().collect();
    std::fs::write(dir.join("objects.txt"), objects.join("\n")).unwrap();
    for host in &site.hosts {
        host.power_off().unwrap();
    }
    let mut files = "objects.txt h1/data h2/data".to_owned();
    if let Some(etcd) = &site.etcd {
        // Keys with a lease end with their hosts.
        let keep = "jq -c '.kvs[] | select(.lease == null) | {key, value}'";
        etcd.ctl(&format!(
            "get --prefix '' -w json | {keep} >{}/etcd.json",
            dir.display()
        ));
        files += " etcd.json";
    }
    let archive = archive(&last_release::commit(), sharing);
    std::fs::create_dir_all(archive.parent().unwrap()).unwrap();
    site.hosts[0].ok(&format!(
        "{TAR} -C {} -czf {} {files}",
        dir.display(),
        archive.display()
    ));
}

#[test]
#[ignore = "`make test-all PARTS=fixtures` runs it"]
fn write_swarm() {
    write(Sharing::Swarm);
}

#[test]
#[ignore = "`make test-all PARTS=fixtures` runs it"]
fn write_other_clusters() {
    for sharing in [Sharing::SwarmStore, Sharing::Mesh, Sharing::ClusterStore] {
        write(sharing);
    }
}

#[test]
#[ignore = "`make test-all PARTS=fixtures` runs it"]
fn write_anywhere() {
    write(Sharing::Anywhere);
}
