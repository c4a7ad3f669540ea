//! The keys of a policy's labels, and the keys that look like them.

/// Keys that begin with one of these two and a dot add rules.
pub const FROM: &str = "pontoon.allow.from";
pub const TO: &str = "pontoon.allow.to";
pub(crate) const ADDRESSES: &str = "pontoon.allow.addresses";
pub const MODE: &str = "pontoon.policy";
/// An unknown key with one of these prefixes is refused as a mistake.
pub(crate) const PREFIXES: [&str; 2] = ["pontoon.allow", MODE];
/// Words that only a policy would have behind `pontoon`, as other firewalls use them.
const RULE_WORDS: [&str; 8] = [
    "permit", "from", "to", "deny", "block", "accept", "ingress", "egress",
];
const MODE_WORDS: [&str; 4] = ["policy", "policies", "enforce", "audit"];
/// Only this many words of a key are compared.
const MAX_WORDS: usize = 5;

/// Returns the key that was meant, if `key` looks like one of Pontoon's and nothing reads it.
pub(crate) fn meant_key(key: &str) -> Option<String> {
    if PREFIXES.iter().any(|prefix| key.starts_with(prefix)) {
        return None;
    }
    if let Some(meant) = policy_key(key) {
        return Some(meant.into());
    }
    // A mistyped `pontoon.publish.PORT.bind` leaves a port open on all addresses.
    let words = words_after_pontoon(key)?;
    let (first, rest) = words.split_first()?;
    let is_mistyped =
        is_near(first, "publish") && rest.len() == 2 && !key.starts_with("pontoon.publish.");
    is_mistyped.then(|| format!("pontoon.publish.{}", rest.join(".")))
}

/// Returns the policy's key that `key` is, or looks like. Other keys that begin with `pontoon`
/// are the user's own.
pub(crate) fn policy_key(key: &str) -> Option<&'static str> {
    let Some(words) = words_after_pontoon(key) else {
        let key = key.to_ascii_lowercase();
        return [FROM, TO, ADDRESSES, MODE]
            .into_iter()
            .find(|ours| is_near(&key, ours));
    };
    let first = words.first()?;
    let is_mode = first.starts_with("policy") || MODE_WORDS.iter().any(|word| is_near(first, word));
    let is_rule = first.starts_with("allow")
        || words
            .iter()
            .any(|word| is_near(word, "allow") || is_near(word, "allowed"))
        || RULE_WORDS.contains(&first.as_str());
    if !is_mode && !is_rule {
        return None;
    }
    let directions = [
        ("from", FROM),
        ("to", TO),
        ("egress", TO),
        ("addresses", ADDRESSES),
        ("address", ADDRESSES),
    ];
    for word in &words {
        let word = word.trim_start_matches("allow");
        if let Some((_, key)) = directions.iter().find(|(name, _)| is_near(word, name)) {
            return Some(key);
        }
    }
    Some(if is_mode { MODE } else { FROM })
}

/// Splits a key that begins like `pontoon` or `io.pontoon`, and returns the rest in lower case.
fn words_after_pontoon(key: &str) -> Option<Vec<String>> {
    let mut words = key
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(str::to_ascii_lowercase)
        .skip_while(|word| ["com", "io", "org", "docker"].contains(&word.as_str()));
    is_near(&words.next()?, "pontoon").then(|| words.take(MAX_WORDS).collect())
}

/// Whether two words differ by at most one added, missing or changed letter, or by one swap.
fn is_near(a: &str, b: &str) -> bool {
    let same = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    let a = &a.as_bytes()[same..];
    let b = &b.as_bytes()[same..];
    let is_swap = a.first() == b.get(1) && a.get(1) == b.first() && a.get(2..) == b.get(2..);
    is_swap || a.get(1..) == b.get(1..) || a.get(1..) == Some(b) || b.get(1..) == Some(a)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_keys_get_the_nearest_right_one() {
        for (key, meant) in [
            ("pontoon.alow.from", FROM),
            ("PONTOON_ALLOW_TO", TO),
            (" pontoon.allow.to", TO),
            ("pontoonallow.to", TO),
            ("pontoon.AllowTo", TO),
            ("ponton.allow.form.to", FROM),
            ("io.pontoon.allow.address", ADDRESSES),
            ("pontoon.deny.from", FROM),
            ("pontoon.network.allow.to", TO),
            ("pontoon.alowed.from", FROM),
            ("pontoon.egress", TO),
            ("pontoon.poilcy", MODE),
            ("pontoon.publsh.80.bind", "pontoon.publish.80.bind"),
        ] {
            assert_eq!(meant_key(key).as_deref(), Some(meant), "{key}");
        }
    }

    #[test]
    fn right_keys_and_the_users_own_are_no_mistakes() {
        for key in [
            "",
            "pontoon",
            "pontoon.ip",
            "pontoon.version",
            "pontoon.größe",
            "pontoon.allow.from.ops",
            "pontoon.publish.80.bind",
            "pontoon.balance.sticky",
            "traefik.http.routers.pontoon.rule",
            "proxy.allow.from",
        ] {
            assert_eq!(meant_key(key), None, "{key}");
        }
    }
}
