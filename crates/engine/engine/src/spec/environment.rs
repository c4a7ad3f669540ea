//! The environment of a container's processes.

use std::collections::BTreeMap;

use crate::model::record::Record;

pub(crate) const DEFAULT_PATH: &str =
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The environment: Docker's variables, then those of links, then the container's own. Later ones win.
pub(crate) fn environment(record: &Record, hostname: &str, links: &[String]) -> Vec<String> {
    let config = &record.config;
    let mut env = vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={hostname}")];
    if config.tty {
        env.push("TERM=xterm".to_owned());
    }
    merge_env(&mut env, links);
    merge_env(&mut env, config.env.as_deref().unwrap_or_default());
    env
}

/// Applies more variables: `KEY=value` sets one, `KEY` alone removes it, and so does `HOME=`.
pub(crate) fn merge_env(env: &mut Vec<String>, more: &[String]) {
    // By key: an image may have very many variables. The number keeps their order.
    let mut merged = BTreeMap::new();
    for (number, item) in env.iter().chain(more).enumerate() {
        match item.split_once('=') {
            // Both runtimes fill in a missing `HOME`, but only runc an empty one.
            Some(("HOME", "")) => _ = merged.remove("HOME"),
            Some((key, _)) => merged.entry(key).or_insert((number, item)).1 = item,
            None => _ = merged.remove(item.as_str()),
        }
    }
    let mut merged: Vec<_> = merged.into_values().collect();
    merged.sort_unstable();
    *env = merged.into_iter().map(|(_, item)| item.clone()).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_variables_are_merged_in_their_order() {
        let mut env = ["Z=1", "B=1", "A=1"].map(str::to_owned).to_vec();
        let mut more = ["B", "Z=2", "B=3"].map(str::to_owned).to_vec();
        more.extend((0..100_000).map(|number| format!("V{number}=")));
        merge_env(&mut env, &more);
        assert_eq!(env[..4], ["Z=2", "A=1", "B=3", "V0="]);
        assert_eq!(env.len(), 100_003);
    }
}
