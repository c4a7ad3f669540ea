//! No file or unit that an earlier release has installed vanishes. `make promise-test` runs these tests.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::common::promise::{Promise, earlier_release, release, release_tree};
use crate::common::{TestLab, binary};
use crate::keeps_docker;
use crate::machine::Machine;

/// Prints the files and the units. The pages of the manual may be renamed.
const INSTALLED: &str = r#"
find /etc /usr /run/*.sock /run/docker/plugins -xdev -path /usr/share/doc -prune -o -printf 'file %p is %Y\n'
getent group docker | cut -d: -f1 | sed 's/^/group /'
for unit in $(systemctl list-unit-files --no-legend 'pontoon*' 'docker*' | cut -d' ' -f1); do
  systemctl show -p Type,Restart,KillMode,EnvironmentFiles,Listen,SocketGroup,SocketMode,ActiveState $unit | sed "s/^/unit $unit has /"
  systemctl is-enabled --quiet $unit && echo "unit $unit is enabled"
done
true"#;

/// Returns what a line of shell adds to a machine.
fn added(way: &str, machine: &Machine, line: &str) -> Vec<String> {
    let before = machine.ok(INSTALLED);
    let before = BTreeSet::from_iter(before.lines());
    machine.ok(line);
    let after = machine.ok(INSTALLED);
    let new = after.lines().filter(|line| !before.contains(line));
    let new = Vec::from_iter(new.map(|line| format!("{way}: {line}")));
    assert!(new.len() > 10, "{new:#?}");
    new
}

/// Installs a program in each way, on a machine for each.
fn installed(program: &Path, tree: &Path, is_beside_docker: bool) -> BTreeSet<String> {
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, h3] = lab.hosts();
    let mut lines = BTreeSet::new();

    let machine = Machine::boot(&h1);
    std::fs::copy(program, machine.root().join("pontoon")).unwrap();
    lines.extend(added("install", &machine, "/pontoon install"));

    let machine = Machine::boot(&h2);
    let mut build = Command::new(tree.join("packaging/build"));
    build.arg("deb").arg(program).arg(machine.root());
    assert!(build.env("COMPRESS", "no").status().unwrap().success());
    lines.extend(added("pontoon.deb", &machine, "dpkg -i /pontoon_*.deb"));
    let line = "dpkg -i /pontoon-docker_*.deb";
    lines.extend(added("pontoon-docker.deb", &machine, line));

    if is_beside_docker {
        let [machine] = keeps_docker::boot([&h3]);
        std::fs::copy(program, machine.root().join("usr/sbin/pontoon")).unwrap();
        let line = format!("pontoon mesh add {}", h3.addr);
        lines.extend(added("mesh add", &machine, &line));
    }
    lines
}

#[test]
#[ignore = "`make promise-test` runs it"]
fn files_and_units() {
    let old_tree = release_tree();
    let is_beside_docker = old_tree.join("crates/beside-docker").exists();
    let before = installed(&earlier_release(), &old_tree, is_beside_docker);
    let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let now = installed(&binary(), &tree, is_beside_docker);
    Promise::new(&release(), "installed files", before).assert_kept(&now);
}
