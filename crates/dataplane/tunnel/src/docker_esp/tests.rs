//! Packets that Linux 6.1 sent with the states that Docker sets up.

use crate::config::{SpiHash, SwarmKey};

use super::*;

/// Docker's side is 192.168.1.11, ours 192.168.1.10. Each is a VXLAN packet of network 42 with a ping, after its IP header.
const FROM_LINUX: [&str; 2] = [
    "450000a0e8d8000040320deec0a8010bc0a8010a3461681500000001f39e0842ab4b8825a73ac6b7802808554dc070504f69811840e7cf10\
     6a768dc018efaeb444e87524dba5a1c91fadc5017dbdf9ae7d3ffda23b37402940243a97ca2be08c3d4ba4522dd3ac424a511c9236fdeede\
     ab8f2c96e70632ef75feca4384ee2af789ca709b5bd15eae0cdb3738838ec2b978157f2513ad6e0d1b1f3f24c8f9b535",
    "450000a0e8f7000040320dcfc0a8010bc0a8010a3461681500000002f39e0842ab4b88263198e1b720eb6b5c6995b45dc494937824808c03\
     02e853dfc511d2d0f77f904b18aff96710b7cb1c75a6b9c32c9b536b7c4a1db132b7ddbd533b69f001d025f22c9d959a2656f813ccadb185\
     c2161316b3112dd6e64897ba4a2f47c3b08c9d361253a0aaed96f583d162dd5d179af04043c88819f91860db8a882cab",
];

fn bytes(hex: &str) -> Vec<u8> {
    let hex: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    hex.chunks(2).map(byte).collect()
}

fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 1, host)
}

fn key() -> SwarmKey {
    SwarmKey {
        tag: 5,
        secret: (0..16).collect(),
    }
}

fn host(own: u8, other: u8, dir: &tempfile::TempDir, former: Option<&DockerEsp>) -> DockerEsp {
    let config = config::DockerEsp {
        address: address(own),
        counter: dir.path().join("counter"),
        keys: vec![key()],
        hosts: [(address(other), SpiHash::SixteenBytes)].into(),
    };
    DockerEsp::new(&config, former).unwrap()
}

fn receive(host: &DockerEsp, packet: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = packet.to_vec();
    let range = 0..buffer.len();
    let received = host.receive(&mut buffer, range)?;
    Some(buffer[received].to_vec())
}

#[test]
fn packets_of_the_kernel_are_received_once() {
    let dir = tempfile::tempdir().unwrap();
    let ours = host(10, 11, &dir, None);
    let [first, second] = FROM_LINUX.map(bytes);
    for len in 0..first.len() {
        assert_eq!(receive(&ours, &first[..len]), None, "{len}");
    }
    for at in 20..first.len() {
        let mut changed = first.clone();
        changed[at] ^= 1;
        assert_eq!(receive(&ours, &changed), None, "{at}");
    }
    // They may be reordered.
    let packet = receive(&ours, &second).unwrap();
    assert_eq!(packet.len(), 20 + 8 + 8 + 14 + 84);
    assert_eq!(packet[12..20], [192, 168, 1, 11, 192, 168, 1, 10]);
    assert_eq!(packet[22..24], 4789u16.to_be_bytes());
    assert_eq!(packet[28..36], [8, 0, 0, 0, 0, 0, 42, 0]);
    assert!(receive(&ours, &first).is_some());
    // Not even after a change of the configuration.
    let ours = host(10, 11, &dir, Some(&ours));
    for packet in [&first, &second] {
        assert_eq!(receive(&ours, packet), None);
    }
    // Docker sets up the key again, so that sequence numbers start anew.
    let association = key().docker_association(address(11), address(10), SpiHash::SixteenBytes);
    let esp = ShortEsp::new(&association).unwrap();
    let mut again = vec![0; ShortEsp::sealed_len(0)];
    esp.seal(7 << 32 | 1, &[], 17, &mut again).unwrap();
    let again = [&first[..20], &again].concat();
    assert!(receive(&ours, &again).is_some());
    assert_eq!(receive(&ours, &again), None);
    assert_eq!(receive(&ours, &first), None);
}

#[test]
fn runs_of_sequence_numbers_are_forgotten_in_the_end() {
    let mut received = Received::default();
    for run in 0..3 * RUNS as u64 {
        assert!(received.insert(run, 9) && received.insert(run, 8) && !received.insert(run, 9));
    }
    assert_eq!(received.runs.len(), RUNS);
}
