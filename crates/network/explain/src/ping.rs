//! Sends an echo request and, without a reply, looks the address up in the ARP table.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use path_probe::icmp::{self, Answer};
use socket2::{Domain, Protocol, Socket, Type};

const TRIES: u16 = 2;
const TIMEOUT: Duration = Duration::from_millis(700);

pub(crate) enum Outcome {
    Answered(Duration),
    Unanswered(Neighbour),
    /// The request could not be sent.
    Failed(io::Error),
}

/// The ARP table's entry for an address.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Neighbour {
    Unknown,
    /// Nobody answers ARP requests for the address.
    Unanswered,
    At(String),
}

/// Pings an address from the calling thread's network namespace.
pub(crate) fn ping(to: IpAddr) -> Outcome {
    match send_and_wait(to) {
        Ok(Some(time)) => Outcome::Answered(time),
        Ok(None) => Outcome::Unanswered(neighbour(to)),
        // The kernel returns this after ARP requests without an answer.
        Err(error) if error.kind() == io::ErrorKind::HostUnreachable => {
            Outcome::Unanswered(Neighbour::Unanswered)
        }
        Err(error) => Outcome::Failed(error),
    }
}

/// Measures the time to an address and back, from the calling thread's network namespace. Blocks for at most 1.4 seconds.
pub fn round_trip(to: IpAddr) -> Option<Duration> {
    send_and_wait(to).ok().flatten()
}

fn send_and_wait(to: IpAddr) -> io::Result<Option<Duration>> {
    let (domain, protocol) = match to {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let mut socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    path_probe::mark_as_probe(&socket, to)?;
    socket.connect(&SocketAddr::new(to, 0).into())?;
    let mut buffer = [0; 1500];
    for sequence in 1..=TRIES {
        let request = request(to.is_ipv6(), sequence);
        let sent = Instant::now();
        socket.send(&request)?;
        let left = || TIMEOUT.checked_sub(sent.elapsed()).filter(|l| !l.is_zero());
        while let Some(left) = left() {
            socket.set_read_timeout(Some(left))?;
            let length = match socket.read(&mut buffer) {
                Ok(length) => length,
                Err(e)
                    if matches!(
                        e.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                    ) =>
                {
                    break;
                }
                Err(e) => return Err(e),
            };
            if is_reply(to.is_ipv6(), &buffer[..length], sequence) {
                return Ok(Some(sent.elapsed()));
            }
        }
    }
    Ok(None)
}

fn request(v6: bool, sequence: u16) -> Vec<u8> {
    icmp::echo_request(v6, id(), sequence, 2 * icmp::HEADER)
}

fn is_reply(v6: bool, packet: &[u8], sequence: u16) -> bool {
    let id = id();
    icmp::parse_answer(v6, packet) == Some(Answer::Reply { id, sequence })
}

/// Identifier of our echo requests.
fn id() -> u16 {
    std::process::id() as u16
}

fn neighbour(ip: IpAddr) -> Neighbour {
    let table = std::fs::read_to_string("/proc/thread-self/net/arp").unwrap_or_default();
    find_neighbour(&table, ip)
}

/// Columns: `IP address  HW type  Flags  HW address  Mask  Device`. Flag 2 means that the entry is complete.
fn find_neighbour(table: &str, ip: IpAddr) -> Neighbour {
    for line in table.lines().skip(1) {
        let fields: Vec<_> = line.split_whitespace().collect();
        if let [address, _, flags, mac, ..] = fields[..]
            && address.parse() == Ok(ip)
        {
            let flags = u32::from_str_radix(flags.trim_start_matches("0x"), 16).unwrap_or_default();
            return match flags & 2 {
                0 => Neighbour::Unanswered,
                _ => Neighbour::At(mac.to_string()),
            };
        }
    }
    Neighbour::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_to_the_same_request_counts() {
        let request = request(false, 1);
        let mut packet = [[0x45; 1].as_slice(), &[0; 19], &request].concat();
        assert!(!is_reply(false, &packet, 1), "the request itself");
        packet[20] = 0;
        assert!(is_reply(false, &packet, 1));
        assert!(!is_reply(false, &packet, 2));
        assert!(!is_reply(false, &packet[..27], 1));
        assert!(!is_reply(false, &[], 1));
        // Without root there is no raw socket.
        assert!(matches!(
            ping([127, 0, 0, 1].into()),
            Outcome::Answered(_) | Outcome::Failed(_)
        ));
    }

    #[test]
    fn neighbours_are_found_in_the_arp_table() {
        let table = "IP address       HW type     Flags       HW address            Mask     Device\n\
            10.9.0.3         0x1         0x2         02:42:0a:09:00:03     *        eth0\n\
            10.9.0.4         0x1         0x0         00:00:00:00:00:00     *        eth0\n";
        let find = |last| find_neighbour(table, [10, 9, 0, last].into());
        assert_eq!(find(3), Neighbour::At("02:42:0a:09:00:03".into()));
        assert_eq!(
            (find(4), find(5)),
            (Neighbour::Unanswered, Neighbour::Unknown)
        );
    }
}
