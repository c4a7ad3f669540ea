//! Container names: validation, and random names.

use engine_types::{Error, Result};

const LEFT: &[&str] = &[
    "able", "agile", "amber", "bold", "brave", "bright", "brisk", "calm", "candid", "clever",
    "cosmic", "curious", "daring", "deft", "eager", "earnest", "fair", "fleet", "fond", "frank",
    "gentle", "glad", "golden", "grand", "happy", "hardy", "honest", "humble", "jolly", "keen",
    "kind", "lively", "loyal", "lucid", "merry", "mellow", "modest", "neat", "nimble", "noble",
    "patient", "placid", "polite", "proud", "quick", "quiet", "ready", "sharp", "silver", "smart",
    "sober", "steady", "stoic", "sunny", "swift", "tidy", "vivid", "warm", "wise", "witty",
];

const RIGHT: &[&str] = &[
    "abel",
    "ampere",
    "babbage",
    "baran",
    "bell",
    "bohr",
    "boole",
    "boyle",
    "cerf",
    "church",
    "clarke",
    "cray",
    "curie",
    "darwin",
    "davies",
    "dijkstra",
    "einstein",
    "engelbart",
    "euler",
    "fermat",
    "feynman",
    "floyd",
    "galois",
    "gauss",
    "goedel",
    "hamming",
    "hertz",
    "hilbert",
    "hoare",
    "hopper",
    "huffman",
    "kahn",
    "kepler",
    "kirchhoff",
    "kleinrock",
    "knuth",
    "lamport",
    "leibniz",
    "liskov",
    "lovelace",
    "marconi",
    "maxwell",
    "metcalfe",
    "mockapetris",
    "morse",
    "newton",
    "noether",
    "nyquist",
    "ohm",
    "pascal",
    "perlman",
    "postel",
    "ritchie",
    "shannon",
    "stallman",
    "tesla",
    "thompson",
    "torvalds",
    "turing",
    "vixie",
    "volta",
    "wiener",
    "zuse",
];

/// Checks that a name matches `[a-zA-Z0-9][a-zA-Z0-9_.-]+`. A leading slash is allowed; the returned name has none.
pub(crate) fn validate(name: &str) -> Result<&str> {
    let bare = name.trim_prefix('/');
    let valid = bare.len() >= 2
        && bare.starts_with(|c: char| c.is_ascii_alphanumeric())
        && bare
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'));
    if valid {
        Ok(bare)
    } else {
        Err(Error::invalid(format!(
            "Invalid container name ({bare}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        )))
    }
}

/// A random `adjective_surname`. After the first attempt it ends with a number.
pub fn random(attempt: u32) -> Result<String> {
    let bytes = random_bytes::<3>()?;
    let pick = |list: &[&'static str], byte: u8| list[usize::from(byte) % list.len()];
    let mut name = format!("{}_{}", pick(LEFT, bytes[0]), pick(RIGHT, bytes[1]));
    if attempt > 0 {
        name.push_str(&bytes[2].to_string());
    }
    Ok(name)
}

fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::system(format!("failed to get random bytes: {error}")))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_names() {
        for (name, ok) in [
            ("web", true),
            ("/web", true),
            ("a.b-c_1", true),
            ("a", false),
            ("", false),
            ("-a", false),
            ("a/b", false),
            ("a b", false),
        ] {
            assert_eq!(validate(name).is_ok(), ok, "{name}");
        }
        assert!(validate(&random(1).unwrap()).is_ok());
    }
}
