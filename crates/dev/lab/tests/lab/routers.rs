//! Each router does what its kind says. Otherwise the tests behind them would prove nothing.

use std::process::Stdio;

use lab::{Lab, Router};

/// Answers each datagram with its sender's address and port.
const SERVER: &str = "
from socket import *
from select import select
ports = [socket(AF_INET6, SOCK_DGRAM) for _ in range(2)]
for port, s in enumerate(ports, 7000): s.bind(('::', port))
print(flush=True)
while ready := select(ports, [], [], 120)[0]:
    sender = ready[0].recvfrom(9)[1]
    ready[0].sendto(b'%s %d' % (sender[0].encode(), sender[1]), sender)
";

/// Prints its public address, what becomes of its port, and whether it reaches that port.
const CLIENT: &str = "
from socket import *
from select import select
import sys
s = socket(AF_INET6, SOCK_DGRAM)
s.bind(('::', 6783))
def ask(port):
    for _ in range(3):
        s.sendto(b'?', (sys.argv[1], port))
        while select([s], [], [], 2)[0]:
            answer, server = s.recvfrom(99)
            if server[1] == port: return answer.decode().split()
    print('silence')
    sys.exit()
address, port = ask(7000)
print(address, 'symmetric' if ask(7001)[1] != port else 'kept' if port == '6783' else 'changed')
socket(AF_INET6, SOCK_DGRAM).sendto(b'!', (address, int(port)))
while select([s], [], [], 1)[0]:
    if s.recv(99) == b'!': print('hairpin')
";

#[lab::test(quick)]
fn routers_translate_and_filter_as_their_kinds_say() {
    let table = [
        (Router::OneToOne, "198.18.1.11 kept open"),
        (Router::PortKeeping, "198.18.1.12 kept hairpin"),
        (Router::PortChanging, "198.18.1.13 changed"),
        (Router::Symmetric, "198.18.1.14 symmetric"),
        (Router::Double, "198.18.1.15 changed"),
        (Router::NoHairpin, "198.18.1.16 kept"),
        (Router::Forgetful, "198.18.1.17 changed"),
        (Router::UdpBlocked, "silence"),
        (Router::Ipv6Only, "2001:2:0:113::2 kept hairpin"),
    ];
    let mut lab = Lab::new(&[table.len()]).unwrap();
    let names: Vec<String> = lab.hosts().map(str::to_owned).collect();
    for (name, (kind, _)) in names.iter().zip(table) {
        lab.put_behind(kind, &[name]).unwrap();
    }
    assert!(lab.put_behind(Router::Double, &["h1"]).is_err());
    let outside = lab.host("outside").unwrap();
    let mut server = outside.command("python3");
    server.args(["-c", SERVER]).stdout(Stdio::piped());
    let mut server = server.spawn().unwrap();
    std::io::Read::read_exact(server.stdout.as_mut().unwrap(), &mut [0]).unwrap();

    let behaviour = |lab: &Lab, name: &str, kind| {
        let server = if kind == Router::Ipv6Only {
            lab.ipv6_address("outside").unwrap()
        } else {
            outside.addr.to_ipv6_mapped()
        };
        let client = ["python3", "-c", CLIENT, &server.to_string()];
        let seen = lab.host(name).unwrap().exec(&client).unwrap().ok().unwrap();
        let mut seen = seen.replace("::ffff:", "").replace('\n', " ");
        if let Some((public, _)) = seen.split_once(' ')
            && outside
                .exec(&["ping", "-c1", "-W1", public])
                .unwrap()
                .status
                == 0
        {
            seen += " open";
        }
        seen
    };
    std::thread::scope(|scope| {
        for (name, (kind, expected)) in names.iter().zip(table) {
            let lab = &lab;
            scope.spawn(move || assert_eq!(behaviour(lab, name, kind), expected, "{kind:?}"));
        }
    });
    lab.change_public_address("h6").unwrap();
    assert_eq!(
        behaviour(&lab, "h6", Router::NoHairpin),
        "198.18.1.144 kept"
    );
    assert_eq!(lab.down(), Vec::<String>::new());
    server.wait().unwrap();
}
