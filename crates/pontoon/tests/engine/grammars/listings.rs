//! Filters and other parameters of requests that change nothing.

use encodings::percent::encode;
use lab::Host;
use serde_json::json;

use super::Difference::{Accepted, OtherResult, Refused, RefusedForNothing};
use super::api::{Answer, column, get, load_image, post, send};
use super::{Difference, Grammar, compare};
use crate::common::Shell as _;

#[lab::test(full, busy)]
fn listings_select_what_dockerd_selects() {
    compare(prepare, GRAMMARS);
}

fn prepare(host: &Host) {
    for name in ["web-1", "web-12", "web.a", "Web2", "db_1"] {
        let labels = json!({"name": name, &name[..1]: "", "a=b": "c", "a": "b=c"});
        let container = json!({"Image": "busybox", "Cmd": ["true"], "Labels": labels});
        post(host, &format!("/containers/create?name={name}"), &container).unwrap();
        post(host, "/volumes/create", &json!({"Name": name})).unwrap();
    }
    for name in ["web-1", "web.a", "w+b", "wéb", "w<b", "w{1,"] {
        post(
            host,
            "/networks/create",
            &json!({"Name": name, "ConfigOnly": true}),
        )
        .unwrap();
    }
    host.ok("docker commit web-1 child && docker run --name gone child sh -c 'echo line; exit 3'; \
        docker run -d --name up -p 8080:80 --expose 53/udp -v db_1:/db -v /usr:/u busybox sleep 3600");
    for name in [
        "app:v1",
        "app:v2",
        "app:vx",
        "me/app:v1",
        "a-p:v1",
        "me.test:5/me/app:v1",
    ] {
        host.ok(&format!("docker tag child {name}"));
    }
    // Around midnight in each zone, and far from the durations below.
    let midnight: jiff::Timestamp = "2024-01-02T00:00:00Z".parse().unwrap();
    let dates = [-600, -400, -200, -60, 10, 130, 290, 500, 620, 800].map(|n| (midnight, n));
    let ages = [-45, -330, -3000].map(|n| (jiff::Timestamp::now(), n));
    for (start, minutes) in dates.into_iter().chain(ages) {
        let created = start + jiff::SignedDuration::from_mins(minutes);
        let config = json!({"architecture": "amd64", "created": created.to_string()});
        load_image(host, &format!("at:m{minutes}"), config);
    }
}

fn list(host: &Host, path: &str, filters: &str) -> Answer {
    let rows = get(host, &format!("{path}filters={}", encode(filters)))?;
    Ok(match path {
        "/volumes?" => column(&rows["Volumes"], "Name"),
        "/networks?" => column(&rows, "Name"),
        "/images/json?" => column(&rows, "RepoTags"),
        _ => column(&rows, "Names"),
    })
}

fn filter(host: &Host, path: &str, key: &str, value: &str) -> Answer {
    list(host, path, &json!({key: [value]}).to_string())
}

const ALL: &str = "/containers/json?all=1&";
const ATOM: &str = r"ε ε w web b 1 - . . \. \d \w \W \b \< [a-d] [^w] [[:digit:]] [a&&b] [[w]] [+--] []w] (web|db) (?:b) \Qb.\E é \x62 \pL { ( [ |";
const REPEAT: &str = "ε ε ε ε ε ε * + ? *? {2} {1,} {1, {,2} {01} **";
const REGEXP: &[&str] = &[
    "ε ε ε ^ ^/ (?i) (?x)",
    ATOM,
    REPEAT,
    ATOM,
    REPEAT,
    "ε ε .* $",
];
const REGEXP_DIFFERENCES: &[(Difference, &str, &str)] = &[
    (
        RefusedForNothing,
        "",
        "dockerd hides that an expression is invalid",
    ),
    (Refused, r"\\p", "Unicode classes are not supported"),
];
const GLOB: &str =
    r"ε app app a p me / / * * ** ? [a-p] [^a] [!a] [/] [\-] [p-a] [] [a-] [ {app,me} \a";

#[rustfmt::skip]
const GRAMMARS: &[Grammar] = &[
    Grammar { name: "regular expressions: containers", parts: REGEXP, cost: 1, known: REGEXP_DIFFERENCES,
        ask: |host, text| filter(host, ALL, "name", text) },
    Grammar { name: "regular expressions: volumes", parts: REGEXP, cost: 1, known: REGEXP_DIFFERENCES,
        ask: |host, text| filter(host, "/volumes?", "name", text) },
    Grammar { name: "regular expressions: networks", parts: REGEXP, cost: 1, known: REGEXP_DIFFERENCES,
        ask: |host, text| filter(host, "/networks?", "name", text) },
    Grammar { name: "path patterns", cost: 1,
        parts: &[GLOB, GLOB, r"ε ε * * app :* :v1 :v[0-9] :v[^12] *:v? /* \"],
        ask: |host, text| filter(host, "/images/json?", "reference", text),
        known: &[
            (RefusedForNothing, "", "Go stops reading a pattern once it cannot match"),
            (OtherResult, r"^\*+/\*+/\*+$", "Docker 29 would select all images of Docker Hub"),
        ] },
    Grammar { name: "label selectors", cost: 1, known: &[],
        parts: &["ε name w W a ␣a", "ε = = == !=", "ε ε web-1 web b b=c c"],
        ask: |host, text| filter(host, ALL, "label", text) },
    Grammar { name: "filters as JSON", cost: 1,
        parts: &["{", r#""label" "name" "volume" "network" "ancestor" "is-task" "Label""#, ":",
            r#"[] {} null "w" ["w"] ["w","x"] {"w":true} {"w":false} {"w":1} [1]"#, r#"} } ,"status":["created"]} }x"#],
        ask: |host, text| list(host, ALL, text),
        known: &[
            (Refused, r"false|null|\[\]|\{\}", "dockerd applies such a filter for some keys, and not for others"),
            (Accepted, r#"\},"status""#, "each key may have either form"),
        ] },
    Grammar { name: "filters of containers", cost: 1,
        parts: &["0 1", "␣", "id= status=exited status=up status=Running exited=3 exited=+3 exited=0 exited=x health=none health=ok \
            is-task=false is-task=1 is-task=no before=up before=gone since=web-1 since=/gone since=none ancestor=busybox \
            ancestor=child ancestor=none volume= volume=db_1 volume=/db volume=/usr volume=/d network=bridge network=brid"],
        ask: |host, text| {
            let (all, pair) = text.split_once(' ').unwrap();
            let (key, value) = pair.split_once('=').unwrap();
            filter(host, &format!("/containers/json?all={all}&"), key, value)
        },
        known: &[] },
    Grammar { name: "port ranges", cost: 1,
        parts: &["ε 53 80 80 080 +80 1 65536 x", "ε ε ε - -80 -90 -1-90", "ε ε / /tcp /UDP /x"],
        ask: |host, text| filter(host, ALL, "expose", text),
        known: &[
            (Accepted, r"^\+", "a plus sign changes no number"),
            (Refused, "-1-90", "dockerd ignores what follows a second dash"),
            (OtherResult, "/UDP", "as in Docker 29, a protocol's case does not matter"),
        ] },
    Grammar { name: "booleans in queries", cost: 1, known: &[],
        parts: &["ε ε ␣", "ε 0 00 1 no NO none false False f off true x", "ε ε ␣"],
        ask: |host, text| list(host, &format!("/containers/json?all={}&", encode(text)), "") },
    Grammar { name: "booleans in filters", cost: 1,
        parts: &["ε 0 1 true false t F True FALSE yes 2"],
        ask: |host, text| filter(host, "/volumes?", "dangling", text),
        known: &[(Accepted, "^(t|F|True|FALSE)$", "all filters take Go's booleans, which dockerd takes in some")] },
    Grammar { name: "times: dates", cost: 1, known: &[],
        parts: &["2024-01-02 2024-01-02 2024-01-01 2024-1-2 2024-02-30 20240102",
            "ε ε T T03 T10:15 T22:15:30 T03:00:00.5 T03:00.5 T24 T0315 ␣03:00", "ε ε ε Z z +02:00 -05:00 +02 +0200 Z[UTC]"],
        ask: |host, text| filter(host, "/images/json?", "until", text) },
    Grammar { name: "times: numbers and durations", cost: 1,
        parts: &["ε ε ε + -", "ε 0 1 2 1.5 .5 24 1704153600 1704160000.5 1e9 inf", "ε ε h h m s d h15m ␣h"],
        ask: |host, text| filter(host, "/images/json?", "until", text),
        known: &[
            (OtherResult, r"^[+-]?(0[hms]|[0-9.]+s|[0-9.]{1,3}m)$", "the daemons made their newest images seconds apart"),
            (Refused, "^-0$", "a number has no minus sign"),
            (OtherResult, r"^\+0$", "it is the number 0, not a duration"),
        ] },
    Grammar { name: "times: logs", cost: 1,
        parts: &["ε 0 1 -1 +1 4000000000 1e9 x", "ε ε . .5 .000000001 .0000000001 .-5 s"],
        ask: |host, text| send(host, &format!("GET /containers/gone/logs?stdout=1&since={}", encode(text)), ""),
        known: &[
            (Refused, r"\.(0{9}1|-5)$", "a fraction has at most nine digits, and no sign"),
            (Accepted, r"\.$", "as in Docker 29, a fraction may be empty"),
        ] },
    Grammar { name: "API versions", cost: 1,
        parts: &["1 1 1 01 0 2", ". . . ε ..", "ε 4 23 24 41 041 50 99", "ε ε ε .0 . x"],
        ask: |host, text| Ok(column(&get(host, &format!("/v{text}/containers/json"))?, "Names")),
        known: &[(Refused, r"\..*\.", "a version has two numbers")] },
];
