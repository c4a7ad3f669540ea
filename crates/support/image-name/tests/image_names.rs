#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::sync::LazyLock;

use image_name::{Reference, canonical, repository};
use proptest::prelude::*;
use regex::Regex;

fn digest(algorithm: &str, digits: usize) -> String {
    format!("{algorithm}:{}", "a".repeat(digits))
}

#[test]
fn names_get_their_familiar_form() {
    for (text, expected) in [
        ("busybox", "busybox:latest"),
        ("library/busybox:1", "busybox:1"),
        ("docker.io/busybox:V1.2-x", "busybox:V1.2-x"),
        ("index.docker.io/me/app", "me/app:latest"),
        ("library/library/x", "library/library/x:latest"),
        ("docker.io/quay.io/x", "docker.io/quay.io/x:latest"),
        ("localhost:5000", "localhost:5000"),
        ("localhost:5000/a/b:c", "localhost:5000/a/b:c"),
        ("quay.io/a__b/c--d", "quay.io/a__b/c--d:latest"),
        ("Registry/app", "Registry/app:latest"),
        ("a_b.test/app", "a_b.test/app:latest"),
        ("[fd00::1]:5000/a:1", "[fd00::1]:5000/a:1"),
        ("[fd00::1]/a", "[fd00::1]/a:latest"),
    ] {
        assert_eq!(Reference::parse(text).unwrap().name(), expected);
    }
    assert_eq!(canonical("app:1"), "docker.io/library/app:1");
    assert_eq!(canonical("Registry/app"), "Registry/app");
}

#[test]
fn a_digest_outranks_a_tag() {
    for digest in [digest("sha256", 64), digest("sha512", 128)] {
        let text = format!("a.test:1/app:2@{digest}");
        let reference = Reference::parse(&text).unwrap();
        assert_eq!(reference.name(), format!("a.test:1/app@{digest}"));
        assert_eq!(reference.to_string(), text);
        assert_eq!(repository(&text), "a.test:1/app");
    }
}

#[test]
fn errors_are_those_of_docker() {
    let error = |text: &str| Reference::parse(text).unwrap_err().message;
    for text in [
        "",
        "a:",
        "a b",
        "a//b",
        "a_-b",
        "a___b",
        "a:b/c",
        "[a.test]/a",
        "a@sha256:12",
    ] {
        assert_eq!(error(text), "invalid reference format", "{text}");
    }
    assert_eq!(
        error("Busybox:1"),
        "invalid reference format: repository name (library/Busybox) must be lowercase"
    );
    assert_eq!(error("A_b/c"), "repository name must be lowercase");
    assert!(error(&"a".repeat(64)).ends_with("cannot specify 64-byte hexadecimal strings"));
    for (digest, expected) in [
        (digest("md5", 32), "unsupported digest algorithm"),
        (digest("sha256", 63), "invalid checksum digest length"),
        (digest("sha256", 63) + "A", "invalid checksum digest format"),
    ] {
        assert_eq!(error(&format!("a@{digest}")), expected);
    }
}

#[test]
fn the_limit_counts_the_path_with_library_and_without_the_registry() {
    for (prefix, longest) in [("", 247), ("a.test/", 255), ("app:", 128)] {
        let name = |length| format!("{prefix}{}", "x".repeat(length));
        assert!(Reference::parse(&name(longest)).is_ok(), "{prefix}");
        assert!(Reference::parse(&name(longest + 1)).is_err(), "{prefix}");
    }
}

#[test]
fn a_separate_tag_cannot_change_the_repository() {
    let app = || Reference::parse("host:5/app:1").unwrap();
    assert_eq!(app().with_tag("").unwrap(), app());
    assert_eq!(app().with_tag("2").unwrap().name(), "host:5/app:2");
    let digest = digest("sha256", 64);
    for tag in ["5000/other", &digest] {
        let error = app().with_tag(tag).unwrap_err();
        assert_eq!(error.message, "invalid tag format");
    }
    let pinned = app().with_tag_or_digest(&digest).unwrap();
    assert_eq!(pinned.to_string(), format!("host:5/app@{digest}"));
}

/// The published grammar, without digests and lengths.
static GRAMMAR: LazyLock<Regex> = LazyLock::new(|| {
    let label = "[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?";
    let domain = format!(r"({label}(\.{label})*|\[[a-fA-F0-9:]+\])(:[0-9]+)?");
    let component = "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*";
    let tag = "[a-zA-Z0-9_][a-zA-Z0-9_.-]*";
    Regex::new(&format!(
        "^({domain}/)?{component}(/{component})*(:{tag})?$"
    ))
    .unwrap()
});

const NAMES: &str =
    r"(docker\.io/|library/|localhost/|\[[f:.]{0,3}\]|a|b|c1|1|R|/|/a|:|:5|[._-]){0,7}";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5000))]

    #[test]
    fn exactly_the_published_grammar_is_accepted(text in NAMES) {
        prop_assert_eq!(Reference::parse(&text).is_ok(), GRAMMAR.is_match(&canonical(&text)));
    }

    #[test]
    fn both_forms_name_the_same_image(text in NAMES) {
        if let Ok(reference) = Reference::parse(&text) {
            let familiar = reference.to_string();
            prop_assert_eq!(canonical(&familiar), canonical(&text));
            prop_assert_eq!(Reference::parse(&familiar), Ok(reference));
        }
    }
}
