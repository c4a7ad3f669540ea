//! Decodes traffic captured from a real dockerd 20.10, from joining a swarm with a Pontoon node to leaving it. Meanwhile a
//! service task with a published port and a container with an alias were started and stopped, and a peer stopped answering.
//!
//! `captured/*.hex` holds the swarm's keys, each datagram, and the bytes of one direction of each stream. `captured/*.txt`
//! holds the expected decoding. `PONTOON_WRITE=1` rewrites the latter: review it before you commit it.

use std::{collections::BTreeMap, fs, path::Path};

use gossip::{
    records::{EndpointRecord, PeerRecord},
    wire::{
        crypto::Keyring,
        message::Message,
        networkdb::{Change, Envelope, MessageType, Presence, TableEvent, open, parts, wrap},
        packet,
        stream::{self, Frame},
    },
};
use prost::Message as _;

/// Counts equal messages.
#[derive(Default)]
struct Summary(BTreeMap<String, usize>);

impl Summary {
    fn add(&mut self, what: String) {
        *self.0.entry(what).or_default() += 1;
    }

    fn datagram(&mut self, bytes: &[u8], keys: &Keyring) {
        let decoded = packet::decode(bytes, keys).unwrap();
        assert_eq!(decoded.rejected, 0);
        for message in decoded.messages {
            match message {
                Message::User(payload) => self.networkdb("udp", &payload),
                // Sequence numbers only tell messages apart.
                Message::Ping(ping) => {
                    self.add(format!("udp ping {} from {}", ping.node, ping.source_node))
                }
                Message::Ack { .. } => self.add("udp ack".into()),
                other => self.add(format!("udp {other:?}")),
            }
        }
    }

    fn stream(&mut self, mut bytes: &[u8], keys: &Keyring) {
        while let Some(length) = stream::frame_len(bytes, keys).unwrap() {
            match stream::open(&bytes[..length], keys).unwrap() {
                Frame::PushPull(push_pull) => {
                    self.add(format!("tcp push/pull, join {}", push_pull.join));
                    for node in push_pull.nodes {
                        self.add(format!(
                            "tcp push/pull: {} {:?} at {}",
                            node.alive.node, node.state, node.alive.addr
                        ));
                    }
                    self.networkdb("tcp push/pull", &push_pull.user_state);
                }
                Frame::User(payload) => self.networkdb("tcp", &payload),
                Frame::Ping(ping) => {
                    self.add(format!("tcp ping {} from {}", ping.node, ping.source_node))
                }
                other => self.add(format!("tcp {other:?}")),
            }
            bytes = &bytes[length..];
        }
        assert!(bytes.is_empty(), "{} bytes are left", bytes.len());
    }

    /// Checks that the decoded message encodes to the same bytes, so that nothing in them was ignored.
    fn networkdb(&mut self, carrier: &str, bytes: &[u8]) {
        let again = match open(bytes).unwrap() {
            Envelope::Compound(data) => {
                for part in parts(&data) {
                    self.networkdb(carrier, part);
                }
                wrap(MessageType::Compound, data)
            }
            Envelope::BulkSync(sync) => {
                let kind = if sync.unsolicited { "asks" } else { "answers" };
                self.add(format!(
                    "{carrier} bulk sync {kind}: {}",
                    sync.networks.join(" ")
                ));
                if !sync.payload.is_empty() {
                    self.networkdb("bulk sync", &sync.payload);
                }
                wrap(MessageType::BulkSync, sync.encode_to_vec())
            }
            Envelope::Node(event) => {
                let presence = Presence::try_from(event.r#type).unwrap();
                self.add(format!(
                    "{carrier} node event: {presence:?} {}",
                    event.node_name
                ));
                wrap(MessageType::NodeEvent, event.encode_to_vec())
            }
            Envelope::Network(event) => {
                let presence = Presence::try_from(event.r#type).unwrap();
                self.add(format!(
                    "{carrier} network event: {presence:?} {} {}",
                    event.node_name, event.network_id
                ));
                wrap(MessageType::NetworkEvent, event.encode_to_vec())
            }

            Envelope::PushPull(state) => {
                for entry in &state.networks {
                    let leaving = if entry.leaving { ", leaving" } else { "" };
                    self.add(format!(
                        "{carrier}: {} in {}{leaving}",
                        entry.node_name, entry.network_id
                    ));
                }
                wrap(MessageType::PushPull, state.encode_to_vec())
            }
            Envelope::Table(event) => {
                self.add(format!("{carrier} {}", table(&event)));
                wrap(MessageType::TableEvent, event.encode_to_vec())
            }
            other => panic!("Docker does not send {other:?}"),
        };
        assert_eq!(hex::encode(again), hex::encode(bytes));
    }
}

fn table(event: &TableEvent) -> String {
    let change = Change::try_from(event.r#type).unwrap();
    let (record, again) = match event.table_name.as_str() {
        "overlay_peer_table" => {
            let record = PeerRecord::decode(event.value.clone()).unwrap();
            (format!("{record:?}"), record.encode_to_vec())
        }
        "endpoint_table" => {
            let record = EndpointRecord::decode(event.value.clone()).unwrap();
            (format!("{record:?}"), record.encode_to_vec())
        }
        other => panic!("table {other}"),
    };
    assert_eq!(again, event.value);
    let tomb = if event.residual_reap_time > 0 {
        ", a tombstone"
    } else {
        ""
    };
    format!(
        "{change:?}{tomb} by {} in {}: {record}",
        event.node_name, event.network_id
    )
}

fn check(name: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/gossip/captured");
    let text = fs::read_to_string(dir.join(format!("{name}.hex"))).unwrap();
    let lines: Vec<_> = text
        .lines()
        .map(|line| line.split_once(' ').unwrap())
        .map(|(kind, bytes)| (kind, hex::decode(bytes).unwrap()))
        .collect();
    let of = |wanted: &str| {
        lines
            .iter()
            .filter(move |(kind, _)| *kind == wanted)
            .map(|(_, b)| b.clone())
            .collect::<Vec<_>>()
    };
    let keys = Keyring::new(&of("key")).unwrap();
    let mut summary = Summary::default();
    of("udp")
        .iter()
        .for_each(|datagram| summary.datagram(datagram, &keys));
    of("tcp")
        .iter()
        .for_each(|stream| summary.stream(stream, &keys));
    let listing: String = summary
        .0
        .iter()
        .map(|(what, times)| format!("{times} × {what}\n"))
        .collect();
    let expected = dir.join(format!("{name}.txt"));
    if std::env::var_os("PONTOON_WRITE").is_some() {
        fs::write(&expected, &listing).unwrap();
    }
    assert_eq!(listing, fs::read_to_string(expected).unwrap());
}

#[test]
fn docker_traffic_decodes_completely() {
    check("docker-20.10");
}

/// A third node died, and the other two probed it indirectly through each other.
#[test]
fn indirect_pings_of_docker_decode_completely() {
    check("docker-20.10-relay");
}
