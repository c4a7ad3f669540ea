//! Puts each loss down to a fault.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use super::faults::{Fault, Kind};
use super::site::Line;

/// How long a probe waits for its answer.
const SECOND: u64 = 1000;

/// In milliseconds since 1970.
pub fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis().try_into().unwrap()
}

#[derive(Default)]
struct Figures {
    faults: usize,
    lost: usize,
    late: usize,
    /// The longest time from a fault's end to a loss.
    worst: u64,
}

/// Prints the figures by kind of fault. Returns the number of broken connections, and of losses that no fault explains.
pub fn report(lines: &[Line], faults: &[Fault], began: u64) -> usize {
    let mut figures = BTreeMap::<Kind, Figures>::new();
    for fault in faults {
        figures.entry(fault.kind).or_default().faults += 1;
    }
    let mut answered = BTreeMap::new();
    for line in lines {
        let Line {
            event,
            protocol,
            from,
            to,
            number,
        } = line;
        if event == "answered" {
            answered.insert((protocol, from, to), number);
            continue;
        }
        let Some(fault) = faults.iter().rfind(|fault| fault.start <= number + SECOND) else {
            continue;
        };
        let (of_kind, after) = (
            figures.entry(fault.kind).or_default(),
            number.saturating_sub(fault.end),
        );
        of_kind.lost += 1;
        of_kind.worst = of_kind.worst.max(after);
        if event == "reset" || after > fault.recovery || !fault.explains(line) {
            of_kind.late += 1;
            let to = to.map_or("the service".into(), |to| format!("h{}", to + 1));
            let at = (fault.start - began) / 1000;
            println!(
                "{event}: {protocol} from h{} to {to}, {after} ms after {fault} at {at} s",
                from + 1
            );
        }
    }
    println!(
        "{} questions were answered",
        answered.into_values().sum::<u64>()
    );
    println!(
        "{:24} {:>6} {:>6} {:>11} {:>16}",
        "fault", "times", "lost", "unexplained", "last loss, ms"
    );
    for (
        kind,
        Figures {
            faults,
            lost,
            late,
            worst,
        },
    ) in &figures
    {
        println!(
            "{:24} {faults:6} {lost:6} {late:11} {worst:16}",
            format!("{kind:?}")
        );
    }
    figures.values().map(|of_kind| of_kind.late).sum()
}
