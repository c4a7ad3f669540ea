//! Devices that their vendors describe in files (CDI): `--device vendor.com/class=name` and `--gpus`.

use crate::common::error_table::error_text;
use crate::common::{Differences, Shell as _, TestLab, skip_on_docker};

const YAML: &str = r#"
cdiVersion: "0.6.0"
kind: example.com/sensor
containerEdits:
  env: ["SENSORS=yes"]
devices:
  - name: front
    containerEdits:
      env: ["FRONT=1"]
      deviceNodes: [{path: /dev/front, hostPath: /dev/zero, permissions: r}]
      mounts: [{hostPath: DIR/library, containerPath: /lib/sensor, options: [ro, bind]}]
      additionalGids: [4242]
      hooks: [{hookName: createRuntime, path: /bin/sh, args: [sh, -c, "cat >DIR/state"]}]
  - name: back
    containerEdits:
      env: ["BACK=1"]
      deviceNodes: [{path: /dev/back, hostPath: /dev/fuse, permissions: r}]
"#;

const JSON: &str = r#"{"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [
    {"name": "all", "containerEdits": {"env": ["GPUS=all"]}},
    {"name": "0", "containerEdits": {"deviceNodes": [{"path": "/dev/gpu0", "type": "c", "major": 1, "minor": 5}]}},
    {"name": "1", "containerEdits": {"env": ["GPU=1"]}}]}"#;

#[lab::test(full)]
fn containers_get_what_a_device_needs() {
    if skip_on_docker("Docker 20.10 does not read CDI files") {
        return;
    }
    let specs = tempfile::tempdir().unwrap();
    let dir = specs.path().display().to_string();
    std::fs::create_dir(specs.path().join("library")).unwrap();
    std::fs::write(specs.path().join("library/version"), "7").unwrap();
    std::fs::write(specs.path().join("sensor.yaml"), YAML.replace("DIR", &dir)).unwrap();
    std::fs::write(specs.path().join("gpu.json"), JSON).unwrap();
    std::fs::write(specs.path().join("broken.json"), "{").unwrap();
    let lab = TestLab::with_flags(&[1], &[&format!("--cdi-spec-dir={dir}")]);
    let [h1] = lab.hosts();
    assert_eq!(
        h1.ok("docker info -f '{{.CDISpecDirs}}'"),
        format!("[{dir}]")
    );
    let warnings = h1.ok("docker info -f '{{.Warnings}}'");
    assert!(warnings.contains("broken.json"), "{warnings}");
    let mut rows = Differences::default();
    let unknown = format!(
        "CDI device injection failed: unresolvable CDI devices example.com/sensor=side: no valid file in {dir} describes them; \
         cannot read the CDI file {dir}/broken.json: invalid JSON: unexpected EOF"
    );
    for (options, command, expected) in [
        (
            "--device example.com/sensor=front",
            "head -c 3 /dev/front | wc -c",
            "3",
        ),
        (
            "--device example.com/sensor=back",
            ": </dev/back && : >/dev/back",
            "sh: can't create /dev/back: Operation not permitted",
        ),
        (
            "--device example.com/sensor=front",
            "cat /lib/sensor/version; id -G | grep -o 4242",
            "74242",
        ),
        (
            "--device example.com/sensor=front --device example.com/sensor=back",
            "echo $SENSORS$FRONT$BACK",
            "yes11",
        ),
        (
            "--device example.com/sensor=back",
            "echo $SENSORS$FRONT$BACK; ls /dev/front 2>/dev/null",
            "yes1",
        ),
        ("--device example.com/sensor=side", "true", &*unknown),
        ("--gpus all", "echo $GPUS", "all"),
        (
            "--gpus 2",
            "echo $GPU$GPUS; head -c 2 /dev/gpu0 | wc -c",
            "1\n2",
        ),
        ("--gpus device=0", "head -c 2 /dev/gpu0 | wc -c", "2"),
    ] {
        let output = h1.sh(&format!(
            "docker run --rm {options} busybox sh -c '{command}'"
        ));
        let actual = format!("{}{}", output.stdout, error_text(&output.stderr));
        rows.compare(&format!("{options} {command}"), expected, actual.trim_end());
    }
    rows.assert_none();
    // The hook read the container's state.
    let state = std::fs::read_to_string(specs.path().join("state")).unwrap();
    assert!(state.contains("\"status\""), "{state}");
    std::fs::remove_file(specs.path().join("gpu.json")).unwrap();
    let missing = h1.sh("docker run --rm --gpus all busybox true");
    let text = "could not select device driver \"\" with capabilities: [[gpu]]";
    assert!(missing.stderr.contains(text), "{missing:?}");
    lab.assert_clean();
}
