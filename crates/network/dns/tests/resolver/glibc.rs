//! Compares the resolver with glibc's, for name servers that disagree, fail, are slow or lose packets.
//!
//! A name says what each server does: the one at 127.0.0.2 follows the first label of `slow.denies.silent.7.test`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dns::{Upstream, View};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::net::UdpSocket;
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::serve::{in_namespace, sandbox};

const BEHAVIOURS: [&str; 8] = [
    "answers",
    "denies",
    "slow",
    "slowly-denies",
    "loses",
    "fails",
    "refuses",
    "silent",
];
const TIMEOUT: u64 = 4;
/// Looks up each argument on a thread of its own, and prints its address or nothing.
const LOOK_UP: &str = "
import socket, sys, concurrent.futures as futures
def find(name):
    try: return socket.gethostbyname(name + '.')
    except OSError: return ''
print('\\n'.join(futures.ThreadPoolExecutor(len(sys.argv)).map(find, sys.argv[1:])))";

/// Starts the server with this index. Its answer is 192.0.2.INDEX.
async fn start_server(index: u8) -> Upstream {
    let addr = ([127, 0, 0, 2 + index], 53).into();
    let socket = Arc::new(UdpSocket::bind(addr).await.unwrap());
    tokio::spawn(async move {
        let mut seen = BTreeSet::new();
        let mut buffer = [0; 512];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let mut reply = buffer[..length].to_vec();
            let name = Message::from_vec(&reply).unwrap().queries[0]
                .name
                .to_string();
            let behaviour = name.split('.').nth(index.into()).unwrap();
            // Only our queries have EDNS. A lost one must not change the answer that glibc gets without the loss.
            let is_lost = behaviour == "loses" && reply[11] == 1 && seen.insert(name.clone());
            reply[2] |= 0x80;
            reply[3] = match behaviour {
                "fails" => 0x82,
                "denies" | "slowly-denies" => 0x83,
                "refuses" => 0x85,
                _ => 0x80,
            };
            if reply[3] == 0x80 {
                let end = 12 + name.len() + 5;
                let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, index];
                reply.splice(end..end, record);
                reply[7] = 1;
            }
            if is_lost || behaviour == "silent" {
                continue;
            }
            let delay = Duration::from_millis(if behaviour.starts_with("slow") {
                700
            } else {
                0
            });
            let socket = socket.clone();
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                socket.send_to(&reply, client).await.unwrap();
            });
        }
    });
    Upstream {
        addr,
        from_host: true,
        interface: None,
    }
}

async fn ask_glibc(names: &[String]) -> Vec<String> {
    let conf = format!(
        "nameserver 127.0.0.2\nnameserver 127.0.0.3\nnameserver 127.0.0.4\noptions timeout:{TIMEOUT} attempts:1\n"
    );
    let script = r#"f=$(mktemp); echo "$0" >$f; mount --bind $f /etc/resolv.conf; rm $f; exec python3 -c "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, &conf, LOOK_UP]);
    let output = command.args(names).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Returns the name with its address, which is empty if the lookup fails.
async fn ask_resolver(resolver: SocketAddr, name: String) -> (String, String) {
    let mut query = Message::query();
    query.add_query(Query::query(
        Name::from_ascii(&name).unwrap(),
        RecordType::A,
    ));
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket
        .send_to(&query.to_vec().unwrap(), resolver)
        .await
        .unwrap();
    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer).await.unwrap();
    let answers = Message::from_vec(&buffer[..length]).unwrap().answers;
    let address = answers.iter().find_map(|record| record.data.ip_addr());
    (name, address.map_or_default(|address| address.to_string()))
}

#[lab::test(full)]
fn answers_are_those_of_glibc_for_any_order_delay_and_loss() {
    in_namespace(async {
        let mut upstreams = Vec::new();
        for index in 0..3 {
            upstreams.push(start_server(index).await);
        }
        let mut rng = StdRng::seed_from_u64(1);
        let names = Vec::from_iter((0..120).map(|number| {
            let labels = [(); 3].map(|()| *BEHAVIOURS.choose(&mut rng).unwrap());
            format!("{}.{number}.test", labels.join("."))
        }));
        let sandbox = sandbox(upstreams);
        sandbox.view.rcu(|view| View {
            timeout: Some(Duration::from_secs(TIMEOUT)),
            ..View::clone(view)
        });
        let mut ours = JoinSet::new();
        for name in names.clone() {
            ours.spawn(ask_resolver(sandbox.addr, name));
        }
        let theirs = ask_glibc(&names).await;
        assert_eq!(BTreeSet::from_iter(&theirs).len(), 4, "{theirs:?}");
        let theirs = BTreeSet::from_iter(names.into_iter().zip(theirs));
        assert_eq!(BTreeSet::from_iter(ours.join_all().await), theirs);
    });
}
