//! Checks that nextest retries no test that `docs/security.md` names.

use std::path::Path;

fn read(path: &str) -> String {
    let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let text = std::fs::read_to_string(tree.join(path));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

#[test]
fn no_test_of_a_security_promise_is_retried() {
    let config = read(".config/nextest.toml");
    let settings = config.lines().filter(|line| line.starts_with("retries"));
    assert_eq!(settings.collect::<Vec<_>>(), ["retries = 0", "retries = 1"]);
    let promises = read("docs/security.md");
    let list = between(&config, "# Retries", "retries = 1").unwrap();
    let mut tests = 0;
    for line in list.lines() {
        let Some(program) = between(line, "binary(", ")") else {
            continue;
        };
        for module in between(line, "/^(", ")::/").unwrap_or("main").split('|') {
            let source = read(&format!("crates/pontoon/tests/{program}/{module}.rs"));
            for test in source.split("#[test]").skip(1) {
                let name = between(test, "fn ", "(").unwrap();
                let is_promise = promises.contains(&format!("`{name}`"));
                assert!(!is_promise, "{program} {module}::{name} may be retried");
                tests += 1;
            }
        }
    }
    assert!(tests > 0, "the list of retried modules was not found");
}
