//! A test that passes at its second try has found a race, so no test gets one.

#[test]
fn no_test_is_retried() {
    let config = include_str!("../../../../../.config/nextest.toml");
    let settings = config.lines().filter(|line| line.starts_with("retries"));
    assert_eq!(settings.collect::<Vec<_>>(), ["retries = 0"]);
}
