//! Finds the object that a user names by id, by name, or by the beginning of its id.

/// Why a reference does not name exactly one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unresolved {
    Unknown,
    /// This many objects have that name.
    Names(usize),
    /// The ids of this many objects begin like that.
    Prefixes(usize),
}

/// Returns whether a reference is an object's full id or name. Listings print the first twelve digits of an id, so they count, too.
pub fn is_exact(reference: &str, id: &str, name: &str) -> bool {
    reference == id || reference == name || reference == crate::id::short(id)
}

/// Finds an object by its full id, else by its name, else by the beginning of its id if that is unique.
pub fn find<T>(
    all: impl IntoIterator<Item = T>,
    reference: &str,
    id: impl Fn(&T) -> &str,
    is_named: impl Fn(&T) -> bool,
) -> Result<T, Unresolved> {
    let (mut named, mut prefixed) = (Vec::new(), Vec::new());
    for object in all {
        if id(&object) == reference {
            return Ok(object);
        }
        if is_named(&object) {
            named.push(object);
        } else if !reference.is_empty() && id(&object).starts_with(reference) {
            prefixed.push(object);
        }
    }
    let (mut found, ambiguous): (_, fn(usize) -> Unresolved) = match named.is_empty() {
        true => (prefixed, Unresolved::Prefixes),
        false => (named, Unresolved::Names),
    };
    match found.len() {
        1 => Ok(found.remove(0)),
        0 => Err(Unresolved::Unknown),
        many => Err(ambiguous(many)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_ids_to_names_and_names_to_prefixes() {
        let all = [
            ("be10", "lan"),
            ("be20", "db"),
            ("x1", "be"),
            ("x2", "x1"),
            ("x3", "twice"),
            ("x4", "twice"),
        ];
        let check = |reference: &str, expected: Result<&str, Unresolved>| {
            let found = find(
                all,
                reference,
                |object| object.0,
                |object| object.1 == reference,
            );
            assert_eq!(found.map(|object| object.0), expected, "{reference}");
        };
        check("be", Ok("x1"));
        check("x1", Ok("x1"));
        check("be1", Ok("be10"));
        check("x", Err(Unresolved::Prefixes(4)));
        check("twice", Err(Unresolved::Names(2)));
        check("nope", Err(Unresolved::Unknown));
        check("", Err(Unresolved::Unknown));
    }
}
