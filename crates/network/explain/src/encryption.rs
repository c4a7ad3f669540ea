//! The step encryption: how packets of an encrypted network get to the other host.

use std::time::Duration;

use engine_types::pontoon::{EncryptedPath, Encryption};

use crate::networks::{Destination, Networks, Route};
use crate::report::{Report, list};

const STEP: &str = "encryption";

pub(crate) async fn check(report: &mut Report, networks: &dyn Networks, route: &Route) {
    let Destination::Remote(peer) = &route.to else {
        return;
    };
    if !route.encrypted {
        return;
    }
    let encryption = match networks.encryption(peer.vtep).await {
        Ok(encryption) => encryption,
        Err(error) => {
            return report.problem(
                STEP,
                format!("no packet can be encrypted for {}: {error}", peer.vtep),
                "the network's packets are dropped until this is solved; the daemon's log may say more",
            );
        }
    };
    let text = describe(&encryption);
    match encryption.endpoint.is_empty() {
        false => report.ok(STEP, text),
        true => report.problem(STEP, text, advice(&encryption)),
    }
    report.set_encryption(encryption);
}

fn describe(encryption: &Encryption) -> String {
    let Encryption {
        host,
        endpoint,
        key,
        sent_packets,
        received_packets,
        dropped,
        ..
    } = encryption;
    let way = match encryption.path {
        EncryptedPath::Udp => "pontoon's own process encrypts packets (ESP in UDP)",
        EncryptedPath::Esp => "pontoon's own process encrypts packets (ESP, as Docker's nodes do)",
        EncryptedPath::Kernel => "the kernel encrypts packets (ESP, as Docker's nodes do)",
    };
    let to = match (encryption.path, endpoint.is_empty()) {
        (_, true) => format!("{host} does not answer"),
        (EncryptedPath::Udp, false) => format!("{host} answers at {endpoint}"),
        _ => format!("they go to {host}"),
    };
    let age = age(Duration::from_secs(encryption.key_seconds));
    let text = format!("{way}; {to}; key {key} is in use for {age}");
    let dropped = dropped
        .iter()
        .map(|(reason, count)| format!("{count} {reason}"));
    let dropped = list(dropped, "none");
    format!("{text}; {sent_packets} packets sent, {received_packets} received, dropped: {dropped}")
}

fn advice(encryption: &Encryption) -> &'static str {
    match encryption.dropped.contains_key("unknown key") {
        true => {
            "the hosts have different keys, which they get from the managers: check that both nodes are Ready in docker node ls"
        }
        false => {
            "check that the host is up and runs pontoon, and that UDP port 4500 is open between the hosts"
        }
    }
}

fn age(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..=119 => format!("{seconds} s"),
        seconds @ 120..=7199 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
