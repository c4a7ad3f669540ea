//! The flags that `pontoon.service` gives the daemon, with the changes of its drop-ins.

use subprocess::systemctl::property;

use super::environment_file::{EnvironmentFile, OWN_ENVIRONMENT, split_words};

const SERVICE: &str = "pontoon.service";
/// The unit's only flag besides `$PONTOON_OPTS`.
pub const SOCKET_FLAG: &str = "--host=fd://";

pub fn flags() -> Vec<String> {
    let mut file = EnvironmentFile::read(OWN_ENVIRONMENT);
    for line in property(SERVICE, "EnvironmentFiles").lines() {
        let path = line.rsplit_once(" (").map_or(line, |(path, _)| path);
        file.variables.extend(EnvironmentFile::read(path).variables);
    }
    // The files override `Environment=`.
    for assignment in split_words(&property(SERVICE, "Environment")) {
        if let Some((name, value)) = assignment.split_once('=') {
            file.variables.entry(name.into()).or_insert(value.into());
        }
    }
    let mut paths = vec![property(SERVICE, "FragmentPath")];
    paths.extend(split_words(&property(SERVICE, "DropInPaths")));
    let texts = paths
        .iter()
        .filter_map(|path| std::fs::read_to_string(path).ok());
    expand(&Vec::from_iter(texts).join("\n"), &file)
}

fn expand(unit: &str, file: &EnvironmentFile) -> Vec<String> {
    let unit = unit.replace("\\\n", " ");
    let mut commands = unit
        .lines()
        .filter_map(|line| line.trim().strip_prefix("ExecStart="));
    let command = commands.next_back().unwrap_or_default();
    let words = match command.split_once("pontoon daemon") {
        Some((_, rest)) => split_words(rest),
        None => vec![SOCKET_FLAG.to_owned(), "$PONTOON_OPTS".to_owned()],
    };
    let mut flags = Vec::new();
    for mut word in words {
        for (name, value) in &file.variables {
            word = word.replace(&format!("${{{name}}}"), value);
        }
        match word.strip_prefix('$') {
            Some(name) => flags.extend(file.words(name)),
            None => flags.push(word),
        }
    }
    flags
}

#[test]
fn the_last_command_of_the_drop_ins_counts() {
    let mut file = EnvironmentFile::default();
    for (name, value) in [("PONTOON_OPTS", "--mtu 1400"), ("ROOT", "/my data")] {
        file.variables.insert(name.into(), value.into());
    }
    assert_eq!(expand("Nice=1", &file), [SOCKET_FLAG, "--mtu", "1400"]);
    let drop_ins = "ExecStart=/usr/bin/pontoon daemon --debug\nExecStart=\n\
                    ExecStart=/usr/bin/pontoon daemon --label 'a=b c' \\\n --data-root=${ROOT} $UNSET $PONTOON_OPTS";
    assert_eq!(
        expand(drop_ins, &file),
        ["--label", "a=b c", "--data-root=/my data", "--mtu", "1400"]
    );
}
