use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;
use crate::database::open_private;

const ANIMALS: Table = Table::new("animals");

fn open(path: &Path) -> Result<Database, Error> {
    Database::open(path, Options::default())
}

fn read(database: &Database) -> Result<Vec<(String, u8)>, Error> {
    database.entries(ANIMALS)?.json()
}

fn animals(database: &Database) -> Vec<(String, u8)> {
    read(database).unwrap()
}

fn with(format: Format) -> Options {
    Options {
        format,
        ..Options::default()
    }
}

/// A format that this version does not know yet.
const NEXT: Format = Format {
    oldest: 2,
    current: 2,
    ..Format::FIRST
};

#[test]
fn entries_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    for synced in [true, false] {
        let path = dir.path().join(format!("{synced}.redb"));
        let options = Options {
            synced,
            ..Options::default()
        };
        let database = Database::open(&path, options).unwrap();
        assert_eq!(animals(&database), []);
        database.set_json(ANIMALS, "cat", Some(&4)).unwrap();
        database.set_json(ANIMALS, "bird", Some(&2)).unwrap();
        database.set_json::<u8>(ANIMALS, "bird", None).unwrap();
        let error = Database::open(&path, options).err().unwrap();
        std::assert_matches!(error.problem, Problem::InUse, "{error}");
        drop(database);
        let database = Database::open(&path, options).unwrap();
        let entries = animals(&database);
        assert_eq!(entries, [("cat".to_owned(), 4)]);
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}

#[test]
fn unreadable_entry_is_an_error_that_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(&dir.path().join("zoo.redb")).unwrap();
    database.set_json(ANIMALS, "cat", Some(&4)).unwrap();
    database.set_json(ANIMALS, "dog", Some("four")).unwrap();
    let error = read(&database).unwrap_err();
    let text = error.to_string();
    for part in ["zoo.redb", "animals", "dog"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn newer_format_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("zoo.redb");
    let newer = Database::open(&path, with(NEXT)).unwrap();
    newer.set_json(ANIMALS, "cat", Some(&4)).unwrap();
    drop(newer);
    let text = open(&path).err().unwrap().to_string();
    for part in ["zoo.redb", "format 2", "formats 1 to 1", "version"] {
        assert!(text.contains(part), "{text}");
    }
    let newer = Database::open(&path, with(NEXT)).unwrap();
    assert_eq!(animals(&newer).len(), 1);
}

#[test]
fn older_format_is_migrated_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("zoo.redb");
    // The first versions stored no number.
    let first = redb::Database::create(&path).unwrap();
    let transaction = first.begin_write().unwrap();
    let mut rows = transaction.open_table(ANIMALS.definition()).unwrap();
    rows.insert("cat", b"4".as_slice()).unwrap();
    drop(rows);
    transaction.commit().unwrap();
    drop(first);

    let error = Database::open(&path, with(NEXT)).err().unwrap();
    std::assert_matches!(error.problem, Problem::Format { found: 1, .. }, "{error}");
    let migrates = Format {
        oldest: 1,
        current: 2,
        migrate: Some(|transaction, from| {
            assert_eq!(from, 1);
            let mut rows = transaction.open_table(ANIMALS.definition())?;
            rows.insert("cat", b"5".as_slice())?;
            Ok(())
        }),
    };
    for _ in 0..2 {
        let migrated = Database::open(&path, with(migrates)).unwrap();
        let entries = animals(&migrated);
        assert_eq!(entries, [("cat".to_owned(), 5)]);
    }
    assert!(open(&path).is_err());
}

#[test]
fn files_that_redb_cannot_open_are_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("zoo.redb");
    drop(open(&path).unwrap());
    let intact = std::fs::read(&path).unwrap();

    // The number of redb's own layout is the first byte of both commit slots.
    let mut old = intact.clone();
    (old[64], old[64 + 128]) = (2, 2);
    std::fs::write(&path, &old).unwrap();
    let error = open(&path).err().unwrap();
    std::assert_matches!(error.problem, Problem::RedbFormat(2), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), old);

    let torn = &intact[..intact.len() / 2];
    std::fs::write(&path, torn).unwrap();
    let error = open(&path).err().unwrap();
    std::assert_matches!(error.problem, Problem::Damaged(_), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), torn);
}

/// Copies of a file, each with one kind of damage in one place.
fn damaged_copies(intact: &[u8]) -> Vec<(String, Vec<u8>)> {
    const PAGE: usize = 4096;
    const HEADER: usize = 320;
    let changed = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut copy = intact.to_vec();
        change(&mut copy);
        copy
    };
    let mut copies = vec![("empty".to_owned(), Vec::new())];
    for at in 0..HEADER {
        copies.push((format!("bit at {at}"), changed(&|copy| copy[at] ^= 1)));
    }
    for (number, page) in intact.chunks(PAGE).enumerate() {
        let Some(last) = page.iter().rposition(|byte| *byte != 0) else {
            continue;
        };
        let start = number * PAGE;
        let zeroed = changed(&|copy| copy[start..][..PAGE].fill(0));
        copies.push((format!("page {number} zeroed"), zeroed));
        let flipped = changed(&|copy| copy[start + last] ^= 1);
        copies.push((format!("bit in page {number}"), flipped));
        let cut = intact[..start + 100].to_vec();
        copies.push((format!("cut in page {number}"), cut));
    }
    // redb 4.4 fell back to a commit slot with a wrong checksum, whose flags then said that it had no tables.
    let slots = changed(&|copy| {
        copy[64 + 1..][..2].fill(0);
        copy[64 + 128 + 1..][..2].fill(0);
    });
    copies.push(("both commit slots".to_owned(), slots));
    copies
}

#[test]
fn damaged_file_opens_whole_or_is_refused_and_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("zoo.redb");
    let options = Options {
        synced: false,
        ..Options::default()
    };
    let database = Database::open(&path, options).unwrap();
    // Twice, because the last commit before a crash may be torn, and is then undone.
    database.set_json(ANIMALS, "cat", Some(&4)).unwrap();
    database.set_json(ANIMALS, "cat", Some(&4)).unwrap();
    let crashed = std::fs::read(&path).unwrap();
    drop(database);
    let closed = std::fs::read(&path).unwrap();

    for (state, intact) in [("crashed", crashed), ("closed", closed)] {
        let mut refused = 0;
        for (damage, bytes) in damaged_copies(&intact) {
            std::fs::write(&path, &bytes).unwrap();
            match Database::open(&path, options) {
                Ok(database) => {
                    let cat = [("cat".to_owned(), 4)];
                    assert_eq!(animals(&database), cat, "{state}, {damage}");
                }
                Err(error) => {
                    refused += 1;
                    let is_named =
                        matches!(error.problem, Problem::Damaged(_) | Problem::RedbFormat(_));
                    assert!(is_named, "{state}, {damage}: {error}");
                    let is_unchanged = std::fs::read(&path).unwrap() == bytes;
                    assert!(is_unchanged, "{state}, {damage}: the file has changed");
                }
            }
        }
        assert!(refused > 10, "{state}: {refused}");
    }
}

#[test]
fn failed_change_is_repeated_unless_it_is_undone_or_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Database::open(&dir.path().join("db"), Options::default()).unwrap();
    let table = Table::new("numbers");
    let change = |table, key: &str, value: &str, retry| Change {
        table,
        key: key.into(),
        value: Some(value.into()),
        merge: |new, _| new,
        retry,
    };
    let database = RetryingDatabase::new(open());
    let failed = database.write(vec![
        change(table, "kept", "1", true),
        change(table, "replaced", "1", true),
        change(table, "undone", "1", false),
        // This table has other types, which fails the transaction.
        change(Table::new("format"), "", "", false),
    ]);
    assert!(failed.is_err());
    database
        .write(vec![change(table, "replaced", "2", false)])
        .unwrap();
    drop(database);
    let stored: Vec<(String, u8)> = open().entries(table).unwrap().json().unwrap();
    assert_eq!(stored, [("kept".into(), 1), ("replaced".into(), 2)]);
}

#[test]
fn closed_file_keeps_the_blocks_to_double_on_a_full_disk() {
    use std::os::unix::fs::MetadataExt as _;

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    drop(Database::open(&path, Options::default()).unwrap());
    let file = path.metadata().unwrap();
    assert!(file.blocks() * 512 >= 2 * file.len(), "{file:?}");
}

#[test]
fn a_creation_that_was_interrupted_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let half_made = dir.path().join("a.redb.creating");
    std::fs::write(&half_made, [0; 8192]).unwrap();
    Database::open(&dir.path().join("a.redb"), Options::default()).unwrap();
    assert!(!half_made.exists() && dir.path().join("a.redb").exists());
}

#[test]
fn a_forked_child_does_not_keep_a_closed_database_locked() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let file = open_private(&path).unwrap();
    let _childs_copy = file.try_clone().unwrap();
    let storage = file::Allocated::lock(file, true).unwrap();
    let database = Database::on(storage, Options::default()).unwrap();
    assert!(open(&path).is_err());
    drop(database);
    open(&path).unwrap();
}
