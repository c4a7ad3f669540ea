//! The versions that a table of figures is about.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

const PEERS: [&str; 7] = [
    "dockerd",
    "containerd",
    "runc",
    "crun",
    "podman",
    "wireguard-go",
    "nebula",
];

/// Names Pontoon, the peers that are installed, and the kernel, in one line.
pub fn describe(pontoon: &Path) -> String {
    let mut all = Vec::new();
    all.extend(of(pontoon).map(|version| format!("Pontoon {version}")));
    for peer in PEERS {
        all.extend(of(peer).map(|version| format!("{peer} {version}")));
    }
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    all.push(format!("Linux {}", kernel.trim()));
    all.join(", ")
}

fn of(program: impl AsRef<OsStr>) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    number(&String::from_utf8_lossy(&output.stdout)).map(str::to_owned)
}

fn number(output: &str) -> Option<&str> {
    output
        .split([' ', '\n', ',', '+', '~'])
        .map(|word| word.trim_start_matches('v'))
        .find(|word| word.starts_with(|first: char| first.is_ascii_digit()))
}

#[test]
fn the_number_is_found_in_each_programs_form() {
    for (output, expected) in [
        ("Docker version 28.5.2+dfsg4, build 3ef3c07", "28.5.2"),
        (
            "containerd github.com/containerd/containerd/v2 2.1.4~ds2",
            "2.1.4",
        ),
        ("wireguard-go v0.0.20250522\n\nUserspace", "0.0.20250522"),
    ] {
        assert_eq!(number(output), Some(expected));
    }
}
