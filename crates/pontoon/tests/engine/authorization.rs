//! Authorization plugins decide over each request, and learn who sent it.

use crate::common::plugin::{FakeAnswer, Plugin, plugin_dir};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, start_daemon};
use serde_json::json;

#[lab::test(full)]
fn authorization_plugin_decides_over_each_request() {
    if skip_on_docker("dockerd has no --plugin-dir") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let temporary = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&temporary);
    let plugin = Plugin::start(&h1, &dir, "judge");
    let name = plugin.name.clone();
    let allow = |step: &str, allow: bool, text: &str| {
        let answer = json!({ "Allow": allow, "Msg": text });
        plugin.fake(
            &format!("AuthZPlugin.AuthZ{step}"),
            FakeAnswer::Json(answer),
        );
    };
    plugin.fake(
        "Plugin.Activate",
        FakeAnswer::Json(json!({ "Implements": ["authz"] })),
    );
    allow("Req", true, "");
    allow("Res", true, "");
    let dir = format!("--plugin-dir={}", dir.display());
    start_daemon(&h1, &[&dir, "--authorization-plugin", &name]);
    h1.import_busybox().unwrap();

    plugin.calls();
    h1.ok("docker volume create --label a=b data");
    let calls = plugin.calls();
    let (_, create) = calls
        .iter()
        .rfind(|(method, _)| method == "AuthZPlugin.AuthZRes")
        .unwrap();
    assert_eq!(create["RequestMethod"], "POST");
    assert!(
        create["RequestUri"]
            .as_str()
            .unwrap()
            .ends_with("/volumes/create")
    );
    assert_eq!(create["RequestHeaders"]["Content-Type"], "application/json");
    assert_eq!(create["ResponseStatusCode"], 201);
    for (field, text) in [
        ("RequestBody", r#""a":"b""#),
        ("ResponseBody", r#""Name":"data""#),
    ] {
        let line = format!("echo {} | base64 -d", create[field].as_str().unwrap());
        assert!(h1.ok(&line).contains(text), "{field}: {create}");
    }
    // Streams and upgraded connections go on as usual.
    assert_eq!(
        h1.ok("echo hello | docker run --rm -i busybox cat"),
        "hello"
    );

    allow("Req", false, "not today");
    let refused = |line: &str, text: &str| {
        let output = h1.sh(line);
        assert!(
            output.status != 0 && output.stderr.contains(text),
            "{line}: {output:?}"
        );
    };
    let denied = format!("authorization denied by plugin {name}: not today");
    refused("docker volume rm data", &denied);
    let curl = format!(
        "curl -s --unix-socket {} http://d/volumes -w '%{{http_code}}' -o /dev/null",
        h1.socket().display()
    );
    assert_eq!(h1.ok(&curl), "403");
    // A refused lookup does not pass for an unknown id.
    let flows = format!("{} flows --service 0123abcd", binary().display());
    refused(&flows, "its lookup as an id failed: authorization denied");
    allow("Req", true, "");
    allow("Res", false, "not today");
    refused("docker volume ls", &denied);
    // Without an answer, nothing is allowed.
    plugin.fake("AuthZPlugin.AuthZReq", FakeAnswer::Close);
    refused(
        "docker volume ls",
        &format!("plugin {name} failed with error: "),
    );
    drop(plugin);
    refused(
        "docker volume ls",
        &format!("plugin {name} failed with error: "),
    );
    lab.without_audit("the daemon refuses every request")
        .assert_clean();
}
