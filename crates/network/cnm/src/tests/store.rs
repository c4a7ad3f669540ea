//! Files of earlier versions are read in full. Files that cannot be read keep the daemon from starting, so that running
//! containers keep their interfaces.

use std::io::Read;

use disk::{Database, Entries, Format, Options, Table};
use serde_json::{Value, json};

use super::*;

const SANDBOXES: Table = Table::new("sandboxes");

async fn start(dir: &tempfile::TempDir) -> Result<Controller> {
    let (events, _) = mpsc::unbounded_channel();
    let config = Config {
        dir: dir.path().join("network"),
        default_binding: [127, 0, 0, 1].into(),
        ..Config::default()
    };
    let drivers = Drivers::new(drivers(), None);
    Controller::start_with(config, Arc::<FakeKernel>::default(), drivers, events).await
}

/// Opens a file without migrating it.
fn open(path: &Path, format: u32) -> Database {
    let format = Format {
        oldest: format,
        current: format,
        migrate: Some(|_, _| Ok(())),
    };
    let options = Options {
        format,
        ..Options::default()
    };
    Database::open(path, options).unwrap()
}

fn entries(database: &Database, table: &'static str) -> Vec<(String, Value)> {
    let entries = database.entries(Table::new(table));
    entries.and_then(Entries::json).unwrap()
}

/// A value of format 1 with the names that its fields have now.
fn with_present_names(value: Value) -> Value {
    let host = |address: &Value| {
        let subnet: ipnet::IpNet = address.as_str()?.parse().ok()?;
        Some(json!(ipnet::IpNet::from(subnet.addr())))
    };
    match value {
        Value::Object(mut peer) if peer.contains_key("vtep") => {
            let addresses = ["address", "address_v6"].map(|name| peer.remove(name));
            let destinations = addresses.iter().flatten().filter_map(host).collect();
            peer.insert("destinations".into(), destinations);
            Value::Object(peer)
        }
        Value::Object(mut fields) => {
            // Nothing depends on whether the user chose a subnet.
            fields.remove("chosen");
            // The VNIs of an overlay network are stored once, with its pools.
            if let (true, Some(Value::Object(options))) =
                (fields.contains_key("pools"), fields.get_mut("options"))
            {
                options.remove("com.docker.network.driver.overlay.vxlanid_list");
            }
            let present = |name: String| match name.as_str() {
                "concealed" => "masquerade".into(),
                "within" => "bind".into(),
                "least" => "least_connections".into(),
                _ => name,
            };
            let fields = fields.into_iter();
            let fields = fields.map(|(name, value)| (present(name), with_present_names(value)));
            Value::Object(fields.collect())
        }
        Value::Array(values) => values.into_iter().map(with_present_names).collect(),
        other => other,
    }
}

/// Whether `new` has everything that `old` has; it may have more fields.
fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => old
            .iter()
            .all(|(key, old)| new.get(key).is_some_and(|new| contains(new, old))),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
        }
        _ => new == old,
    }
}

#[tokio::test]
async fn files_of_the_first_version_are_read_in_full() {
    let dir = tempfile::tempdir().unwrap();
    let network = dir.path().join("network");
    std::fs::create_dir(&network).unwrap();
    for (name, packed) in [
        (
            "networks.redb",
            include_bytes!("format-1/networks.redb.gz").as_slice(),
        ),
        ("live.redb", include_bytes!("format-1/live.redb.gz")),
    ] {
        let mut file = Vec::new();
        let mut unpacker = flate2::read::GzDecoder::new(packed);
        unpacker.read_to_end(&mut file).unwrap();
        std::fs::write(network.join(name), file).unwrap();
    }
    let (networks, live) = (
        open(&network.join("networks.redb"), 1),
        open(&network.join("live.redb"), 1),
    );
    let stored = [
        ("networks", entries(&networks, "networks")),
        ("sandboxes", entries(&live, "sandboxes")),
        ("peers", entries(&live, "peers")),
        ("names", entries(&live, "names")),
        ("vtep", entries(&live, "vtep")),
    ];
    drop((networks, live));

    let controller = start(&dir).await.unwrap();
    let state = controller.0.state();
    for (table, entries) in stored {
        assert!(!entries.is_empty(), "{table}");
        for (key, old) in entries {
            let remote = |key: &str| {
                let (network, endpoint) = key.split_once('/').unwrap();
                (&state.remote[network], endpoint.to_owned())
            };
            let new = match table {
                "networks" => json!(state.networks[&key].network),
                "sandboxes" => json!(state.sandboxes[&key]),
                "peers" => json!(remote(&key).0.peers.get(&remote(&key).1)),
                "names" => json!(remote(&key).0.names()[&*remote(&key).1]),
                _ => json!(state.host.vtep),
            };
            let old = with_present_names(old);
            assert!(contains(&new, &old), "{table} {key}:\n{old}\n{new}");
        }
    }
}

/// A daemon that was killed while a container ran, and the path of its `live.redb`.
async fn killed() -> (tempfile::TempDir, PathBuf) {
    let world = World::new().await;
    let lan = CreateOptions::default();
    world.controller.create("lan", lan).await.unwrap();
    world.run("a", &["lan"]).await.unwrap();
    let dir = world.kill().await;
    let live = dir.path().join("network/live.redb");
    (dir, live)
}

/// Starts twice: a file that was deleted or emptied would not be refused again.
async fn check_refused(dir: &tempfile::TempDir, reason: &str) {
    for _ in 0..2 {
        let error = start(dir).await.err().unwrap().message;
        let named = error.contains("live.redb") && error.contains(reason);
        assert!(named, "{error}");
    }
}

#[tokio::test]
async fn file_that_needs_an_upgrade_is_refused() {
    let (dir, live) = killed().await;
    let mut bytes = std::fs::read(&live).unwrap();
    // The number of redb's own layout is the first byte of both commit slots.
    (bytes[64], bytes[64 + 128]) = (2, 2);
    std::fs::write(&live, &bytes).unwrap();
    check_refused(&dir, "format 2").await;
}

#[tokio::test]
async fn unreadable_record_is_refused() {
    let (dir, live) = killed().await;
    let file = open(&live, 2);
    let (container, _) = entries(&file, "sandboxes").remove(0);
    let record = json!({"id": 7});
    file.set_json(SANDBOXES, &container, Some(&record)).unwrap();
    drop(file);
    check_refused(&dir, &container).await;
}

#[tokio::test]
async fn torn_file_is_refused_until_the_host_has_rebooted() {
    let (dir, live) = killed().await;
    let bytes = std::fs::read(&live).unwrap();
    std::fs::write(&live, &bytes[..bytes.len() / 2]).unwrap();
    check_refused(&dir, "damaged").await;

    let networks = open(&dir.path().join("network/networks.redb"), 2);
    let boot = Some("an earlier boot");
    networks.set_json(Table::new("boot"), "", boot).unwrap();
    drop(networks);
    let controller = start(&dir).await.unwrap();
    assert!(controller.0.state().sandboxes.is_empty());
    assert!(controller.0.state().resolve("lan").is_ok());
}

#[tokio::test]
async fn fields_of_a_later_version_are_kept() {
    let (dir, live) = killed().await;
    let file = open(&live, 2);
    let (container, mut record) = entries(&file, "sandboxes").remove(0);
    record["later"] = json!(1);
    record["endpoints"][0]["later"] = json!(2);
    file.set_json(SANDBOXES, &container, Some(&record)).unwrap();
    drop(file);

    let controller = start(&dir).await.unwrap();
    controller.rename(&container, "/b").await.unwrap();
    drop(controller);
    let (_, record) = entries(&open(&live, 2), "sandboxes").remove(0);
    assert_eq!(record["spec"]["container_name"], "/b");
    assert_eq!(record["later"], 1);
    assert_eq!(record["endpoints"][0]["later"], 2);
}
