//! `pontoon flows`: lists who talks to whom.

mod filter;
mod log_file;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Arg, ArgAction, ArgMatches, Command};
use encodings::printable;
use engine_types::traffic::{Flow, FlowKey, Party, Period, Reply, Totals, Traffic, Verdict};
use jiff::{SignedDuration, Timestamp};

use self::filter::{is_wanted, look_up_ids, short_name};
use self::log_file::LogFile;
use super::client::{format_arg, host_arg, request, scope_arg, scope_query, wants_json};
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
    let follow = Arg::new("follow")
        .long("follow")
        .short('f')
        .action(ArgAction::SetTrue)
        .help("Go on, and print each second what has passed in it");
    let since = Arg::new("since")
        .long("since")
        .value_name("TIME")
        .value_parser(seconds_ago)
        .help("Only what has passed since then, like 10m or 2026-01-02T13:00:00Z");
    Command::new("flows")
        .about("List who talks to whom, and what policies have dropped")
        .long_about(
            "List who talks to whom, and what policies have dropped.\n\n\
             A line stands for all connections from one container or address to one port of another, or for the failed lookups of a name. \
             On a manager, the list covers the whole swarm.\n\n\
             Networks with a policy are always recorded. The others are recorded from the first use of this command until 15 minutes after the \
             last, or always if the daemon runs with --flows.",
        )
        .arg(follow)
        .arg(since)
        .args(filter::args())
        .args(log_file::args())
        .arg(scope_arg())
        .arg(host_arg())
        .arg(format_arg().help("Output format; json prints one object on each line"))
}

fn seconds_ago(text: &str) -> Result<u64, &'static str> {
    let age = match text.parse::<Timestamp>() {
        Ok(time) => Ok(Timestamp::now().duration_since(time)),
        Err(_) => text.parse::<SignedDuration>(),
    };
    let age =
        age.map_err(|_| "want a duration like 90s or 1h30m, or a time like 2026-01-02T13:00:00Z")?;
    u64::try_from(age.as_secs()).map_err(|_| "that time is in the future")
}

pub fn fetch(matches: &ArgMatches, period: Period) -> Result<Traffic> {
    let seconds = period
        .seconds
        .map_or_default(|seconds| format!("seconds={seconds}&"));
    let query = format!("{seconds}limitCounts={}&", period.limits_counts);
    let body = request(
        matches,
        "GET",
        &format!("/pontoon/traffic?{query}{}", scope_query(matches)?),
    )?;
    Ok(serde_json::from_slice(&body)?)
}

/// Says what is missing in a report.
pub fn gaps(traffic: &Traffic) -> Vec<String> {
    let mut gaps = Vec::new();
    if traffic.is_from_worker {
        gaps.push("This node is a worker and sees only its own containers: ask a manager".into());
    }
    if !traffic.silent.is_empty() {
        let nodes = printable(&traffic.silent.join(", "));
        gaps.push(format!("No flows from {nodes}: down, or running Docker"));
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
    let period = Period {
        seconds: matches.get_one("since").copied(),
        limits_counts: true,
    };
    if matches.get_flag("follow") {
        return follow(matches, period);
    }
    let names = look_up_ids(matches);
    let mut traffic = fetch(matches, period)?;
    report(&mut Vec::new(), gaps(&traffic));
    if recording_seconds(&traffic) == 0 && traffic.flows.is_empty() {
        eprintln!("Recording has just begun: run this again in a moment, or use --follow");
    }
    traffic
        .flows
        .retain(|flow| is_wanted(matches, &names, &flow.key));
    print(matches, &traffic.flows, true, [0; 9])
}

/// Prints the flows of `history`, if that has a length, and then what each second adds.
fn follow(matches: &ArgMatches, history: Period) -> Result<()> {
    let names = look_up_ids(matches);
    let fetch = |period| -> Result<Traffic> {
        let mut traffic = fetch(matches, period)?;
        traffic
            .flows
            .retain(|flow| is_wanted(matches, &names, &flow.key));
        Ok(traffic)
    };
    let mut asked = Instant::now();
    let Traffic {
        flows, mut silent, ..
    } = fetch(Period::default())?;
    let recent = match history.seconds {
        Some(_) => fetch(history)?.flows,
        None => Vec::new(),
    };
    print(matches, &recent, true, FOLLOW_WIDTHS)?;
    let mut known = BTreeMap::from_iter(flows.into_iter().map(|flow| (flow.key, flow.totals)));
    let mut reported = Vec::new();
    let mut catches_up = false;
    loop {
        std::thread::sleep(POLL);
        let now = Instant::now();
        let seconds = asked.elapsed().as_secs() + 2;
        let period = Period {
            seconds: (!catches_up).then_some(seconds),
            limits_counts: false,
        };
        let traffic = match fetch(period) {
            Ok(traffic) => traffic,
            // A log has to outlast restarts of the daemon.
            Err(error) if matches.contains_id("output") => {
                report(&mut reported, vec![format!("{error:#}: trying again")]);
                continue;
            }
            Err(error) => return Err(error),
        };
        asked = now;
        report(&mut reported, gaps(&traffic));
        // A node that answers again has flows from the time of its silence.
        catches_up = silent.iter().any(|node| !traffic.silent.contains(node));
        silent = traffic.silent;
        // Forget only the flows that the nodes have forgotten. Any other would be counted twice.
        if known.len() > MAX_FOLLOWED
            && let Ok(all) = fetch(Period::default())
        {
            let kept = all
                .flows
                .iter()
                .filter_map(|flow| known.remove_entry(&flow.key));
            known = kept.collect();
        }
        let news = traffic
            .flows
            .into_iter()
            .filter_map(|flow| since(&mut known, flow));
        print(matches, &Vec::from_iter(news), false, FOLLOW_WIDTHS)?;
    }
}

/// Prints the warnings that are not among the last ones.
fn report(last: &mut Vec<String>, warnings: Vec<String>) {
    for warning in warnings.iter().filter(|warning| !last.contains(warning)) {
        eprintln!("{}", printable(warning));
    }
    *last = warnings;
}

/// Returns what has been added to a flow since it was last seen, if anything.
fn since(known: &mut BTreeMap<FlowKey, Totals>, mut flow: Flow) -> Option<Flow> {
    let former = known.insert(flow.key.clone(), flow.totals);
    // Otherwise its node has started to count anew.
    if let Some(former) = former.filter(|former| former.first_seen == flow.totals.first_seen) {
        let totals = &mut flow.totals;
        totals.connections = totals.connections.saturating_sub(former.connections);
        totals.answered = totals.answered.saturating_sub(former.answered);
        totals.refused = totals.refused.saturating_sub(former.refused);
        totals.sent_bytes = totals.sent_bytes.saturating_sub(former.sent_bytes);
        totals.received_bytes = totals.received_bytes.saturating_sub(former.received_bytes);
    }
    let Totals {
        connections,
        answered,
        refused,
        sent_bytes,
        received_bytes,
        ..
    } = flow.totals;
    (connections | answered | refused | sent_bytes | received_bytes != 0).then_some(flow)
}

fn print(matches: &ArgMatches, flows: &[Flow], has_header: bool, least: [usize; 9]) -> Result<()> {
    if let Some(file) = LogFile::from_flags(matches) {
        return file.append(flows);
    }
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
    let time = Timestamp::from_second(totals.last_seen as i64).unwrap_or_default();
    let port = if key.port == 0 {
        key.protocol.clone()
    } else {
        format!("{}/{}", key.port, key.protocol)
    };
    let cells = [
        time.strftime("%H:%M:%SZ").to_string(),
        key.network.clone(),
        party(&key.from),
        party(&key.to),
        port,
        totals.connections.to_string(),
        size(totals.sent_bytes),
        size(totals.received_bytes),
        verdict(key, totals),
    ];
    cells.map(|cell| if cell.is_empty() { "-".into() } else { cell })
}

/// Returns the filter's verdict, and then the server's reaction unless it has answered.
fn verdict(key: &FlowKey, totals: &Totals) -> String {
    let mut text = key.verdict.as_str().to_owned();
    if !key.reason.is_empty() {
        text += &format!(": {}", key.reason);
    }
    let has_passed = key.verdict <= Verdict::Audited && key.port != 0 && totals.connections > 0;
    match (totals.answered, totals.refused) {
        _ if key.verdict <= Verdict::Audited && totals.reply == Reply::NoAnswer => {
            text += ", no answer"
        }
        // A connection that is older than its record adds only bytes to it.
        (0, 0) if has_passed && totals.received_bytes == 0 => text += ", no answer",
        (_, 0) => {}
        _ if flows::is_refused(key, totals) => text += ", refused",
        (_, refused) => text += &format!(", {refused} refused"),
    }
    if key.is_probe {
        text += ", probe";
    }
    text
}

fn party(party: &Party) -> String {
    let name = short_name(party);
    if !party.domain.is_empty() {
        format!("{name} ({})", party.address)
    } else if party.node.is_empty() {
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
        let table = Table {
            widths: [0; 9],
            gap: 1,
        };
        assert_eq!(
            table.line(row(&added)),
            "00:01:01Z - app.2 on h\u{fffd}[2J 192.0.2.1 25/tcp 2 1.5kB 0B dropped: why\n"
        );
    }
}
