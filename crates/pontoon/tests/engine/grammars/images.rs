//! Names and platforms of images, and the words of Dockerfiles.

use encodings::percent::encode;
use lab::Host;
use serde_json::{Value, json};

use super::Difference::{Accepted, OtherResult, Refused};
use super::api::{Answer, delete, get, load_image, post, send, text};
use super::{Grammar, compare};
use crate::common::Shell as _;

const PLATFORMS: [&str; 6] = ["amd64/", "386/", "arm64/", "arm/v6", "arm/v7", "s390x/"];

#[lab::test(full, busy)]
fn images_are_named_and_made_as_by_dockerd() {
    compare(prepare, GRAMMARS);
}

fn prepare(host: &Host) {
    for (index, platform) in PLATFORMS.iter().enumerate() {
        let (architecture, variant) = platform.split_once('/').unwrap();
        let config = json!({"architecture": architecture, "variant": variant});
        load_image(host, &format!("platform:{index}"), config);
    }
    host.ok(&format!(
        "cd {} && mkdir -p context/d/e && cd context && touch a.txt b.md ab .h '#c' d/a.txt d/e/b.md",
        host.dir().display()
    ));
}

fn tag(host: &Host, name: &str) -> Answer {
    send(
        host,
        &format!("POST /images/busybox/tag?repo={}", encode(name)),
        "",
    )?;
    let image = get(host, "/images/busybox/json")?;
    let names = image["RepoTags"].as_array().unwrap().iter().map(text);
    let new = Vec::from_iter(names.filter(|name| name != "busybox:latest"));
    for name in &new {
        delete(host, &format!("/images/{}", encode(name)));
    }
    Ok(new.join(" "))
}

/// Returns the platforms of the images from which a container for `wanted` can be created.
fn fitting_platforms(host: &Host, wanted: &str) -> Answer {
    let mut fitting = Vec::new();
    for (index, platform) in PLATFORMS.iter().enumerate() {
        let path = format!("/containers/create?platform={}", encode(wanted));
        // The request fails after the platform's check, so there is nothing to remove.
        let config = json!({"Image": format!("platform:{index}"), "HostConfig": {"VolumesFrom": ["no-donor"]}});
        match post(host, &path, &config).unwrap_err() {
            error if error.contains("no-donor") => fitting.push(*platform),
            error if error.contains("does not match") => {}
            error => return Err(error),
        }
    }
    Ok(fitting.join(" "))
}

/// Imports an empty image with these instructions, and returns a field of its configuration.
fn change(host: &Host, instructions: &str, field: &str) -> Answer {
    let changes = encode(&format!("ENV A=x E= V=v1.2.3 S=\"a b\"\n{instructions}"));
    let request = format!("POST /images/create?fromSrc=-&repo=changed&changes={changes}");
    send(host, &request, &"\0".repeat(1024))?;
    let image = get(host, "/images/changed/json")?;
    delete(host, "/images/changed");
    let value = image["Config"].pointer(field);
    Ok(value.map_or_default(Value::to_string))
}

/// Returns the files that `COPY sources /out/` copies.
fn copy(host: &Host, ignored: &str, sources: &str) -> Answer {
    let dir = host.dir().join("context");
    std::fs::write(dir.join(".dockerignore"), ignored.replace(';', "\n")).unwrap();
    std::fs::write(
        dir.join("Dockerfile"),
        format!("FROM scratch\nCOPY {sources} /out/\n"),
    )
    .unwrap();
    let built = host.sh(&format!(
        "DOCKER_BUILDKIT=0 docker build -q --no-cache -t built {}",
        dir.display()
    ));
    if built.status != 0 {
        return Err(built.stderr);
    }
    post(
        host,
        "/containers/create?name=c1",
        &json!({"Image": "built", "Cmd": ["x"]}),
    )
    .unwrap();
    let files = host.ok("docker export c1 | tar t | grep '^out/.*[^/]$' | sort");
    delete(host, "/containers/c1");
    delete(host, "/images/built");
    Ok(files)
}

const WORD: &str = r#"ε ε a $A ${A} $B $S $1 $$ $ \$A '$A' "$S" "\a\$" " ${B:-d} ${E:-$A} ${E-d} ${B-${A}} ${A:+p} ${E+p} ${A:?} ${B?} ${E:?m}
    ${V#v} ${V#*.} ${V##*.} ${V%.*} ${V%%.*} ${V%?} ${V/./-} ${V//./} ${V//*/r} ${V#\v} ${A:1} ${A^} ${A ${} ${B:-"a␣b"} ${B:-a␣b} é"#;

#[rustfmt::skip]
const GRAMMARS: &[Grammar] = &[
    Grammar { name: "image names", cost: 1, ask: tag, known: &[],
        parts: &["ε ε ε docker.io/ index.docker.io/ localhost/ a.test:5/ A.test/ Up/ [::1]:5/ a_b.test/ -a.test/ a.test:x/",
            "ε ε library/ me/ library/me/ /", "app app a.b a__b a___b a--b a..b a- App é", "ε ε :1 :V_1.x :.1 :-1 : :a:b @sha256:1"] },
    Grammar { name: "platforms", cost: 4, ask: fitting_platforms,
        parts: &["ε linux/ linux/ linux/ Linux/ windows/", "amd64 x86_64 386 i386 arm64 aarch64 arm arm armhf armel s390x linux x ε", "ε ε ε /v6 /7 /v8 /8 /v1 / /a/b"],
        known: &[(OtherResult, "(arm64|aarch64)/(v1|v6|7)$", "no such processor exists, and every arm64 runs arm")] },
    Grammar { name: "variables", cost: 2, parts: &["LABEL␣k= LABEL␣k= LABEL␣k␣", WORD, WORD, "z"],
        ask: |host, instruction| change(host, instruction, "/Labels"),
        known: &[(Refused, r"#\\", "patterns have no escapes")] },
    Grammar { name: "durations", cost: 4,
        parts: &["ε ε ε + -", "0 1 90 1.5 .5 1. 2562048 ε", "ε ns us µs ms s s m h d", "ε ε ε 30s .5s 1"],
        ask: |host, duration| change(host, &format!("HEALTHCHECK --interval={duration} CMD true"), "/Healthcheck/Interval"),
        known: &[
            (Refused, "^$", "a flag needs its value"),
            (Accepted, "µ", "dockerd reads a Dockerfile's flags as Latin-1"),
            (Refused, r"^[+-]?\.5ns$", "dockerd rounds it to 0, which means the default"),
            (OtherResult, r"\.5ns", "half a nanosecond is rounded up"),
        ] },
    Grammar { name: "exposed ports", cost: 4,
        parts: &["ε ε ε 8080:", "80 80 080 +80 0 80-82 82-80 65536 x", "ε ε / /udp /TCP /x"],
        ask: |host, port| change(host, &format!("EXPOSE {port}"), "/ExposedPorts"),
        known: &[(Accepted, r"\+", "a plus sign changes no number"), (Accepted, ":80-82", "the host's part has no effect")] },
    Grammar { name: "dockerignore", cost: 25, known: &[],
        parts: &["ε ε / ./ ␣ **/", "* *.txt d d/ d/* d/** a? [ab]* [^a]* #c .*", "ε ␣", "ε ε ;!a.txt ;!␣d/e ;!**/*.md ;!d/a.txt"],
        ask: |host, patterns| copy(host, patterns, ".") },
    Grammar { name: "wildcards of COPY", cost: 25, known: &[],
        parts: &["ε ε ./ d/ */ **/", "* *.txt a? [ab]* [^a]* [!a]* {a,b}.* .* e none*"],
        ask: |host, sources| copy(host, "", sources) },
];
