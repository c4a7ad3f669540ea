//! `pontoon flows`: lists who talks to whom.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Arg, ArgAction, ArgMatches, Command};
use engine_types::traffic::{Flow, FlowKey, Party, Totals, Traffic, Verdict};

use super::client::{format_arg, host_arg, request, wants_json};
use super::table::Table;

const POLL: Duration = Duration::from_secs(1);
/// The most flows whose totals `--follow` remembers.
const MAX_FOLLOWED: usize = 100_000;
const HEADER: [&str; 9] = [
    "LAST SEEN",
    "NETWORK",
    "FROM",
    "TO",
    "PORT",
    "COUNT",
    "SENT",
    "RECEIVED",
    "VERDICT",
];
/// With `--follow`, later lines are not known.
const FOLLOW_WIDTHS: [usize; 9] = [9, 15, 28, 28, 9, 5, 7, 8, 0];

pub fn command() -> Command {
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    let list = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("NAME")
            .action(ArgAction::Append)
            .help(help)
    };
    Command::new("flows")
        .about("List who talks to whom, and what policies have dropped")
        .long_about(
            "List who talks to whom, and what policies have dropped.\n\n\
             A line stands for all connections from one container or address to one port of another, or for the failed lookups of a name. \
             On a manager, the list covers the whole swarm.\n\n\
             Networks with a policy are always recorded. The others are recorded from the first use of this command until 15 minutes after the \
             last, or always if the daemon runs with --flows.",
        )
        .arg(flag("follow", "Go on, and print each second what has passed in it").short('f'))
        .arg(list("network", "Only this network"))
        .arg(list("service", "Only from and to this service or container"))
        .arg(flag("dropped", "Only what was dropped, what audit mode would drop, and failed lookups"))
        .arg(host_arg())
        .arg(format_arg().help("Output format; json prints one object on each line"))
}

/// Asks for the flows of the last `seconds`, or for all.
pub fn fetch(matches: &ArgMatches, seconds: Option<u64>) -> Result<Traffic> {
    let query = seconds
        .map(|seconds| format!("?seconds={seconds}"))
        .unwrap_or_default();
    let body = request(matches, "GET", &format!("/pontoon/traffic{query}"))?;
    Ok(serde_json::from_slice(&body)?)
}

/// Says what is missing in a report.
pub fn gaps(traffic: &Traffic) -> Vec<String> {
    let mut gaps = Vec::new();
    if !traffic.silent.is_empty() {
        let nodes = printable(&traffic.silent.join(", "));
        gaps.push(format!(
            "No flows from {nodes}: down, or running Docker or an older release"
        ));
    }
    if traffic.lost_records > 0 || traffic.lost_packets > 0 {
        gaps.push(format!(
            "Lost for lack of room: {} records, {} packets",
            traffic.lost_records, traffic.lost_packets
        ));
    }
    gaps
}

/// How long all nodes have recorded.
pub fn recording_seconds(traffic: &Traffic) -> u64 {
    traffic
        .nodes
        .iter()
        .map(|node| node.recording_seconds)
        .min()
        .unwrap_or_default()
}

/// Names come from containers and other nodes, and must not drive the terminal.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    match list(matches) {
        Err(error)
            if error
                .downcast_ref::<std::io::Error>()
                .is_some_and(|e| e.kind() == ErrorKind::BrokenPipe) =>
        {
            Ok(())
        }
        result => result,
    }
}

fn list(matches: &ArgMatches) -> Result<()> {
    let mut asked = Instant::now();
    let traffic = fetch(matches, None)?;
    let mut reported = gaps(&traffic);
    reported.iter().for_each(|gap| eprintln!("{gap}"));
    let wanted = |flow: &Flow| is_wanted(matches, &flow.key);
    if !matches.get_flag("follow") {
        if recording_seconds(&traffic) == 0 && traffic.flows.is_empty() {
            eprintln!("Recording has just begun: run this again in a moment, or use --follow");
        }
        let flows: Vec<Flow> = traffic.flows.into_iter().filter(wanted).collect();
        return print(matches, &flows, true, [0; 9]);
    }
    print(matches, &[], true, FOLLOW_WIDTHS)?;
    let mut known: BTreeMap<FlowKey, Totals> = traffic
        .flows
        .into_iter()
        .map(|flow| (flow.key, flow.totals))
        .collect();
    loop {
        std::thread::sleep(POLL);
        let seconds = std::mem::replace(&mut asked, Instant::now())
            .elapsed()
            .as_secs()
            + 2;
        let traffic = fetch(matches, Some(seconds))?;
        let former = std::mem::replace(&mut reported, gaps(&traffic));
        reported
            .iter()
            .filter(|gap| !former.contains(gap))
            .for_each(|gap| eprintln!("{gap}"));
        if known.len() > MAX_FOLLOWED {
            let newest = known
                .values()
                .map(|totals| totals.last_seen)
                .max()
                .unwrap_or_default();
            known.retain(|_, totals| totals.last_seen + seconds >= newest);
        }
        let news = traffic
            .flows
            .into_iter()
            .filter(wanted)
            .filter_map(|flow| since(&mut known, flow));
        print(matches, &Vec::from_iter(news), false, FOLLOW_WIDTHS)?;
    }
}

/// Returns what has been added to a flow since it was last seen, if anything.
fn since(known: &mut BTreeMap<FlowKey, Totals>, mut flow: Flow) -> Option<Flow> {
    let former = known.insert(flow.key.clone(), flow.totals);
    // Otherwise its node has started to count anew.
    if let Some(former) = former.filter(|former| former.first_seen == flow.totals.first_seen) {
        let totals = &mut flow.totals;
        totals.connections = totals.connections.saturating_sub(former.connections);
        totals.sent_bytes = totals.sent_bytes.saturating_sub(former.sent_bytes);
        totals.received_bytes = totals.received_bytes.saturating_sub(former.received_bytes);
    }
    let Totals {
        connections,
        sent_bytes,
        received_bytes,
        ..
    } = flow.totals;
    (connections | sent_bytes | received_bytes != 0).then_some(flow)
}

fn is_wanted(matches: &ArgMatches, key: &FlowKey) -> bool {
    let any = |flag, has: &dyn Fn(&str) -> bool| {
        matches
            .get_many::<String>(flag)
            .is_none_or(|mut names| names.any(|name| has(name)))
    };
    let is_named = |party: &Party, name: &str| {
        [&party.service, &party.container]
            .iter()
            .any(|own| *own == name)
            || party.service == format!("{}_{name}", party.stack)
    };
    any("network", &|name| key.network == name)
        && any("service", &|name| {
            is_named(&key.from, name) || is_named(&key.to, name)
        })
        && (key.verdict != Verdict::Allowed || !matches.get_flag("dropped"))
}

fn print(matches: &ArgMatches, flows: &[Flow], has_header: bool, least: [usize; 9]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    if wants_json(matches) {
        for flow in flows {
            writeln!(out, "{}", serde_json::to_string(flow)?)?;
        }
        return Ok(());
    }
    let header = has_header.then(|| HEADER.map(String::from));
    let rows: Vec<[String; 9]> = header.into_iter().chain(flows.iter().map(row)).collect();
    let mut table = Table {
        widths: least,
        gap: 2,
    };
    table.fit(&rows);
    for row in rows {
        write!(out, "{}", table.line(row))?;
    }
    Ok(())
}

fn row(Flow { key, totals }: &Flow) -> [String; 9] {
    let time = jiff::Timestamp::from_second(totals.last_seen as i64).unwrap_or_default();
    let port = if key.port == 0 {
        key.protocol.clone()
    } else {
        format!("{}/{}", key.port, key.protocol)
    };
    let verdict =
        [key.verdict.as_str(), &key.reason].join(if key.reason.is_empty() { "" } else { ": " });
    let cells = [
        time.strftime("%H:%M:%SZ").to_string(),
        key.network.clone(),
        party(&key.from),
        party(&key.to),
        port,
        totals.connections.to_string(),
        size(totals.sent_bytes),
        size(totals.received_bytes),
        verdict,
    ];
    cells.map(|cell| {
        if cell.is_empty() {
            "-".into()
        } else {
            printable(&cell)
        }
    })
}

/// A task is shown without its id: `shop_app.2 on h3`.
fn party(party: &Party) -> String {
    let is_task = party.container.starts_with(&format!("{}.", party.service));
    let name = match party.container.rsplit_once('.') {
        Some((slot, _)) if is_task => slot,
        _ if party.container.is_empty() => party.name(),
        _ => &party.container,
    };
    if party.node.is_empty() {
        name.into()
    } else {
        format!("{name} on {}", party.node)
    }
}

fn size(bytes: u64) -> String {
    let power = bytes.checked_ilog(1000).unwrap_or_default().min(4);
    let digits = usize::from(power > 0);
    format!(
        "{:.digits$}{}",
        bytes as f64 / 1000f64.powi(power as i32),
        ["B", "kB", "MB", "GB", "TB"][power as usize]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn following_shows_what_was_added_with_names_as_text() {
        let flow = |connections, sent_bytes| Flow {
            key: FlowKey {
                from: Party {
                    service: "app".into(),
                    container: "app.2.x7".into(),
                    node: "h\x1b[2J".into(),
                    ..Party::default()
                },
                to: Party {
                    address: "192.0.2.1".into(),
                    ..Party::default()
                },
                protocol: "tcp".into(),
                port: 25,
                verdict: Verdict::Dropped,
                reason: "why".into(),
                ..FlowKey::default()
            },
            totals: Totals {
                connections,
                sent_bytes,
                last_seen: 61,
                ..Totals::default()
            },
        };
        let mut known = BTreeMap::new();
        assert_eq!(since(&mut known, flow(1, 100)), Some(flow(1, 100)));
        assert_eq!(since(&mut known, flow(1, 100)), None);
        let added = since(&mut known, flow(3, 1600)).unwrap();
        assert_eq!(
            row(&added).join("|"),
            "00:01:01Z|-|app.2 on h\u{fffd}[2J|192.0.2.1|25/tcp|2|1.5kB|0B|dropped: why"
        );
    }
}
