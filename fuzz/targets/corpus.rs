//! Replays the committed corpus of a fuzz target, for the ordinary tests.

use std::{fs, path::Path};

/// Calls `run` with every file in `fuzz/corpus/<target>`.
pub fn replay(target: &str, run: fn(&[u8])) {
    let folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut places = folders.map(|folder| folder.join("fuzz/corpus"));
    let corpus = places.find(|place| place.is_dir()).unwrap().join(target);
    let mut files: Vec<_> = fs::read_dir(&corpus)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", corpus.display());
    for file in files {
        println!("{}", file.display());
        run(&fs::read(file).unwrap());
    }
}
