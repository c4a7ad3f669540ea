//! The server takes over the files of releases up to 0.6.0, under a running container.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cnm::model::SandboxSpec;
use cnm::plugin::{AddressRequest, Plugins as _};
use plugin_client::Plugins;

use crate::common::{Background, isolated, run, wait_until};
use crate::{RunningServer, client, endpoint, is_there, network, publishes, take_link};

/// The first field of each record: 0.1.0 and 0.2.0 wrote none. The other fields are the same in all releases.
const WITHOUT_NUMBER: &str = "";
const WITH_NUMBER: &str = r#""pontoon_format":1,"#;

const NETWORK: &str = r#"{NUMBER"id":"NETWORK_ID","name":"","driver":"bridge","created":"","scope":"local",
"internal":false,"attachable":false,"ingress":false,"config_only":false,"config_from":"","enable_ipv4":true,
"enable_ipv6":false,"options":{"pontoon.allow.from":"192.0.2.1"},"labels":{},
"ipam":{"Driver":"","Options":null,"Config":null},
"pools":[{"subnet":"10.44.0.0/24","range":null,"gateway":"10.44.0.1","aux":{},"vni":null,"chosen":true,"id":null}],
"vxlan_port":0,"tunnel_v6":false,"address_space":""}"#;

const ENDPOINT: &str = r#"{NUMBER"id":"ENDPOINT_ID","network":"NETWORK_ID","ifname":"vetcbbbbbbb",
"mac":"02:42:0a:2c:00:02","ipv4":"10.44.0.2/24","ipv6":null,
"settings":{"IPAMConfig":null,"Links":null,"Aliases":null,"MacAddress":"","DriverOpts":null,"GwPriority":0,
"NetworkID":"","EndpointID":"","Gateway":"","IPAddress":"","IPPrefixLen":0,"IPv6Gateway":"","GlobalIPv6Address":"",
"GlobalIPv6PrefixLen":0,"DNSNames":null},"service":null,"names":[],"is_gateway":false,"attached":false,
"joined":{"link":"vetcbbbbbbb","gateways":["10.44.0.1"],"routes":[],"no_gateway":false,
"ports":[{"protocol":"udp","target":80,"host_ip":"0.0.0.0","host_port":8080,"count":1}]}}"#;

const POOL: &str = r#"{NUMBER"subnet":"10.44.0.0/24","range":null}"#;
const LEASE: &str = r#"{NUMBER"pool":"10.44.0.0/24","address":"10.44.0.2"}"#;

const ECHO: &str = "
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('', 80))
while True:
    server.sendto(*server.recvfrom(1))
";

const HOST_FILE: &str = "/mnt/data/host/id.json";
const HOST_ID: &str = r#""the-host""#;

fn write(path: &str, record: &str, number: &str) {
    let text = record
        .replace("NUMBER", number)
        .replace("NETWORK_ID", &network('a').id)
        .replace("ENDPOINT_ID", &endpoint('b', 2).id);
    fs::create_dir_all(Path::new(path).parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn network_file(id: char) -> String {
    format!("/mnt/data/networks/{}.json", network(id).id)
}

fn endpoint_file() -> String {
    format!("/mnt/run/endpoints/{}.json", endpoint('b', 2).id)
}

fn udp_port() -> SandboxSpec {
    let mut spec = publishes(8080);
    spec.ports[0].protocol = "udp".into();
    spec
}

/// Leaves a container with a published port in the kernel, and only the files of an earlier release on the disk.
/// Today's server makes the kernel's objects. `make test-all PARTS=upgrade` takes them over from the last release's.
async fn run_earlier_release(number: &str) {
    let server = RunningServer::start().await;
    let plugin = client().await;
    let own = endpoint('b', 2);
    let spec = udp_port();
    plugin.create_network(&network('a')).await.unwrap();
    plugin.create_endpoint(&own, &spec).await.unwrap();
    take_link("vetcbbbbbbb");
    plugin.program(&own, &spec).await.unwrap();
    server.stop().await;
    run("rm -r /mnt/data");
    write(HOST_FILE, HOST_ID, number);
    write(&network_file('a'), NETWORK, number);
    write(&endpoint_file(), ENDPOINT, number);
    write("/mnt/data/pools/10.44.0.0-24.json", POOL, number);
    let lease = "/mnt/data/addresses/10.44.0.0-24-10.44.0.2.json";
    write(lease, LEASE, number);
}

/// Sends datagrams to the published port, each from a new socket, so that each needs the firewall's rules.
struct Traffic {
    stop: mpsc::Sender<()>,
    sender: JoinHandle<()>,
    _echo: Background,
}

impl Traffic {
    async fn start() -> Self {
        fs::write("/mnt/echo.py", ECHO).unwrap();
        let _echo = Background::start("nsenter --net=/mnt/c python3 /mnt/echo.py");
        let listens = || run("nsenter --net=/mnt/c ss -lun").contains(":80");
        wait_until("the container listens", listens).await;
        let exchange = || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            let limit = lab::time_limit(Duration::from_secs(5));
            socket.set_read_timeout(Some(limit)).unwrap();
            socket.send_to(b"x", "10.44.0.1:8080").unwrap();
            socket.recv(&mut [0]).expect("a datagram was lost");
        };
        exchange();
        let (stop, stopped) = mpsc::channel();
        let sender = thread::spawn(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                exchange();
                thread::sleep(Duration::from_millis(1));
            }
            exchange();
        });
        Self {
            stop,
            sender,
            _echo,
        }
    }

    fn assert_none_lost(self) {
        drop(self.stop);
        self.sender.join().unwrap();
    }
}

/// Lists links and rules with their indexes and handles, which change if they are created again.
fn kernel_objects() -> String {
    run("ip -o link | cut -d: -f1,2; ip -4 -o addr; nft --handle --stateless list ruleset")
}

/// Checks that the server knows all that the earlier release had, and can remove it.
async fn assert_taken_over(traffic: Traffic) {
    assert!(!Path::new("/mnt/data/networks").exists());
    assert!(!Path::new("/mnt/run/endpoints").exists());
    let host = fs::read_to_string(HOST_FILE).unwrap();
    assert_eq!(host, r#"{"pontoon_format":2,"id":"the-host"}"#);

    let plugins = Plugins::new(vec!["/mnt".into()]);
    let ipam = plugins.ipam("ours").await.unwrap();
    let request = AddressRequest {
        pool: "10.44.0.0/24",
        wanted: Some([10, 44, 0, 2].into()),
        ..AddressRequest::default()
    };
    let error = ipam.request_address(request).await.unwrap_err();
    assert!(error.message.contains("already in use"), "{error}");

    let plugin = client().await;
    let old = endpoint('b', 2);
    let new = endpoint('c', 3);
    let spec = udp_port();
    plugin.create_endpoint(&new, &spec).await.unwrap();
    let error = plugin.program(&new, &spec).await.unwrap_err();
    assert!(error.message.contains("already allocated"), "{error}");
    traffic.assert_none_lost();

    plugin.revoke(&old).await.unwrap();
    plugin.program(&new, &spec).await.unwrap();
    plugin.leave(&old).await.unwrap();
    plugin.delete_endpoint(&old).await.unwrap();
    assert!(!is_there("vethbbbbbbb"));
    plugin.delete_network(&network('a').id).await.unwrap();
    assert!(!is_there("br-aaaaaaaaaaaa") && !is_there("vethccccccc"));
}

fn upgrade(number: &str) {
    isolated(async || {
        run_earlier_release(number).await;
        let before = kernel_objects();
        let traffic = Traffic::start().await;
        let server = RunningServer::start().await.restart().await;
        assert_eq!(kernel_objects(), before);
        assert_taken_over(traffic).await;
        server.stop().await;
    });
}

#[lab::test(full)]
fn records_without_a_format_number_are_migrated() {
    upgrade(WITHOUT_NUMBER);
}

#[lab::test(full)]
fn records_of_format_1_are_migrated() {
    upgrade(WITH_NUMBER);
}

async fn failed_start() -> String {
    let error = RunningServer::try_start().await.err().unwrap();
    // Its netstate ends in the background.
    tokio::time::sleep(Duration::from_millis(400)).await;
    error.message
}

#[lab::test(full)]
fn a_damaged_lease_is_not_taken_for_a_free_address() {
    isolated(async || {
        let file = "/mnt/data/addresses/10.44.0.0-24-10.44.0.2.json";
        write(file, "", "");
        let error = failed_start().await;
        assert!(error.contains(file), "{error}");
        assert_eq!(fs::read(file).unwrap(), b"");
    });
}

#[lab::test(full)]
fn an_interrupted_migration_loses_nothing() {
    isolated(async || {
        run_earlier_release(WITH_NUMBER).await;
        let before = kernel_objects();
        let traffic = Traffic::start().await;
        let former_files = || run("cat /mnt/data/host/* /mnt/data/networks/* /mnt/run/endpoints/*");

        // A damaged record stops it before it has written anything.
        write(&endpoint_file(), "{", WITH_NUMBER);
        let error = failed_start().await;
        assert!(error.contains(&endpoint_file()), "{error}");
        write(&endpoint_file(), ENDPOINT, WITH_NUMBER);

        // It fills the store, but cannot commit.
        let other = NETWORK
            .replace("NETWORK_ID", &network('d').id)
            .replace("10.44.", "10.45.");
        write(&network_file('d'), &other, WITH_NUMBER);
        let files = former_files();
        run("mount --bind -o ro /mnt/data/host /mnt/data/host");
        let error = failed_start().await;
        assert!(error.contains(HOST_FILE), "{error}");
        run("umount /mnt/data/host");
        let stored = cnm::import::stored(Path::new("/mnt/data/controller"));
        assert_eq!(stored.unwrap().len(), 2);
        assert_eq!(former_files(), files);
        // The earlier release runs again, and removes a network.
        fs::remove_file(network_file('d')).unwrap();

        // It commits and removes the former networks, but not the endpoints.
        run("mount --bind -o ro /mnt/run/endpoints /mnt/run/endpoints");
        let error = failed_start().await;
        assert!(error.contains("/mnt/run/endpoints"), "{error}");
        run("umount /mnt/run/endpoints");
        // Release 0.6.0 creates this directory before it refuses the host's file.
        fs::create_dir("/mnt/data/networks").unwrap();

        let server = RunningServer::start().await;
        assert_eq!(kernel_objects(), before);
        assert_taken_over(traffic).await;
        server.stop().await;
    });
}

#[lab::test(full)]
fn a_later_layout_is_refused_and_left_as_it_is() {
    isolated(async || {
        write(HOST_FILE, r#"{"pontoon_format":3,"id":"the-host"}"#, "");
        write(&network_file('a'), NETWORK, WITH_NUMBER);
        let before = run("find /mnt/data");
        let error = failed_start().await;
        assert!(error.contains("id.json: it has format 3"), "{error}");
        assert_eq!(run("find /mnt/data"), before);
    });
}
