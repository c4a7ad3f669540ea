use std::io::Read;

use disk::Entries;
use serde_json::{Value, json};

use super::*;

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

#[test]
fn file_of_the_first_version_is_read_in_full() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("engine.redb");
    let packed = include_bytes!("format-1/engine.redb.gz").as_slice();
    let mut file = Vec::new();
    let mut unpacker = flate2::read::GzDecoder::new(packed);
    unpacker.read_to_end(&mut file).unwrap();
    std::fs::write(&path, file).unwrap();

    let database = Database::open(&path, Options::default()).unwrap();
    let stored = |table| database.entries(table).and_then(Entries::json::<Value>);
    let (containers, images) = (stored(CONTAINERS).unwrap(), stored(IMAGES).unwrap());
    drop(database);

    let loaded = Records::open(&path).unwrap().1;
    let check = |key: &str, old: &Value, new: &[u8]| {
        let new = serde_json::from_slice(new).unwrap();
        assert!(contains(&new, old), "{key}:\n{old}\n{new}");
    };
    assert_eq!((containers.len(), loaded.containers.len()), (4, 4));
    for ((id, old), (_, record)) in containers.iter().zip(&loaded.containers) {
        check(id, old, &record.encode().unwrap());
    }
    assert_eq!((images.len(), loaded.images.len()), (2, 2));
    for ((id, old), (_, image)) in images.iter().zip(&loaded.images) {
        assert!(!image.parsed().unwrap().rootfs.diff_ids.is_empty());
        check(id, old, &serde_json::to_vec(image).unwrap());
    }
    let names = ["busybox:latest", "registry.example.com:5000/team/app:1.2"];
    let references: Vec<_> = loaded.references.iter().map(|(name, _)| name).collect();
    assert_eq!(references, names);
    for (name, id) in &loaded.references {
        assert!(loaded.images.iter().any(|(image, _)| image == id), "{name}");
    }
}

#[tokio::test]
async fn writes_and_deletes_are_kept_in_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let write = |key: &str, value: Option<&str>| Write {
        table: REFERENCES,
        key: key.to_owned(),
        value: value.map(|v| v.as_bytes().to_vec()),
    };
    {
        let (store, loaded) = Records::open(&path).unwrap();
        assert!(loaded.references.is_empty());
        drop(store.write(vec![write("a", Some("1"))]));
        drop(store.write(vec![write("b", Some("2")), write("a", None)]));
        store.close().await.unwrap();
        assert!(store.write(vec![write("c", Some("3"))]).await.is_err());
    }
    let loaded = Records::open(&path).unwrap().1;
    assert_eq!(loaded.references, [("b".to_owned(), "2".to_owned())]);
}

#[test]
fn unreadable_entry_is_an_error_that_names_it() {
    let image = |file: &str| json!({"file": file, "tagged": ""});
    for (table, value) in [
        (CONTAINERS, json!({"name": 7})),
        (CONTAINERS, json!([{}, {"exposed": [["80/tcp", 0, {}]]}])),
        (IMAGES, json!({"file": 7})),
        (IMAGES, image(r#"{"rootfs": {"diff_ids": 7}}"#)),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.redb");
        let database = Database::open(&path, Options::default()).unwrap();
        database.set_json(table, "the-key", Some(&value)).unwrap();
        drop(database);
        for _ in 0..2 {
            let error = Records::open(&path).err().unwrap().message;
            let named = error.contains("engine.redb") && error.contains("the-key");
            assert!(named, "{error}");
        }
    }
}

#[tokio::test]
async fn fields_of_a_newer_version_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("engine.redb");
    let open = || Database::open(&path, database_options()).unwrap();
    let newer = json!([
        {"name": "old", "state": {"checkpoint": 7}},
        {"exposed": null, "bindings": null},
    ]);
    open().set_json(CONTAINERS, "c", Some(&newer)).unwrap();
    let (store, mut loaded) = Records::open(&path).unwrap();
    let (key, mut record) = loaded.containers.remove(0);
    record.name = "new".into();
    let write = Write {
        table: CONTAINERS,
        key,
        value: Some(record.encode().unwrap()),
    };
    store.write(vec![write]).await.unwrap();
    store.close().await.unwrap();
    let (_, stored): (_, Value) = open()
        .entries(CONTAINERS)
        .unwrap()
        .json()
        .unwrap()
        .remove(0);
    assert_eq!(stored[0]["name"], "new");
    assert_eq!(stored[0]["state"]["checkpoint"], 7);
}

#[tokio::test]
async fn the_previous_release_opens_the_file_until_this_one_changes_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("engine.redb");
    drop(Database::open(&path, Options::default()).unwrap());
    Records::open(&path).unwrap().0.close().await.unwrap();
    drop(Database::open(&path, Options::default()).unwrap());

    let store = Records::open(&path).unwrap().0;
    let write = Write {
        table: REFERENCES,
        key: "app:1".into(),
        value: None,
    };
    store.write(vec![write]).await.unwrap();
    store.close().await.unwrap();
    let refusal = Database::open(&path, Options::default()).err().unwrap();
    assert!(refusal.to_string().contains("format 2"), "{refusal}");
}
