//! Pontoon gives the answers that dockerd 28.5 gave. `make test-all PARTS=twin` records them in `answers/`.
//!
//! In those files, a line that begins with `$ ` is a command, and the lines below it are its output.

use std::path::{Path, PathBuf};

use crate::common::{Differences, Shell as _, TestLab, skip_on_docker};
use crate::twin::docker_lab;

/// `image NAME COMMAND` imports busybox after a change of its files.
const PRELUDE: &str = r#"
run() { docker run --rm --network none "$@"; }
image() { mkdir $1 && tar -xf busybox.tar -C $1 && (cd $1 && eval "$2") && tar --xattrs -C $1 -c . | docker import - $1 >/dev/null; }
quiet() { "$@" >/dev/null; }
"#;

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/histories/answers")
        .join(name)
}

/// Runs the commands of a file. Returns each with its recorded and its present output.
fn ask(lab: &TestLab, file: &Path) -> Vec<[String; 3]> {
    let [host] = lab.hosts();
    let dir = host.dir().join("answers");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("busybox.tar"), lab::busybox_tar().unwrap()).unwrap();
    let text = format!("\n{}", std::fs::read_to_string(file).unwrap());
    let mut answers = Vec::new();
    for case in text.split("\n$ ").skip(1) {
        let (command, recorded) = case.split_once('\n').unwrap_or((case, ""));
        let mut output = host.sh(&format!("cd {}{PRELUDE}{command}", dir.display()));
        if output.status != 0 {
            println!("{command}: {}", output.stderr);
            output.stdout += "(fails)";
        }
        answers.push([command, recorded, &output.stdout].map(|text| text.trim_end().to_owned()));
    }
    answers
}

fn compare(name: &str) {
    if skip_on_docker("the answers are those of a later Docker") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let mut differences = Differences::default();
    for [command, recorded, ours] in ask(&lab, &file(name)) {
        differences.compare(&command, &recorded, &ours);
    }
    differences.assert_none();
    lab.assert_clean();
}

#[lab::test(full)]
fn the_inside_of_a_container() {
    compare("inside.txt");
}

#[lab::test(quick)]
fn odd_images() {
    compare("images.txt");
}

#[lab::test(quick)]
fn copies_of_files() {
    compare("cp.txt");
}

#[lab::test(full)]
fn networks_and_services() {
    compare("networks.txt");
}

#[test]
#[ignore = "make test-all PARTS=twin"]
fn record() {
    for entry in std::fs::read_dir(file("")).unwrap() {
        let path = entry.unwrap().path();
        let mut text = String::new();
        for [command, _, theirs] in ask(&docker_lab(), &path) {
            text += format!("$ {command}\n{theirs}").trim_end();
            text += "\n";
        }
        std::fs::write(path, text).unwrap();
    }
}
