//! `pontoon.balance.*`: how a service spreads connections over its tasks.
//!
//! ```text
//!   pontoon.balance.sticky=true      a client container always reaches the same task; so does a client address that connects
//!                                    to a published port, on whichever node
//!   pontoon.balance.leastconn=true   the task with the fewest open connections from the client's node; connections from other
//!                                    nodes and through the routing mesh do not count, and the routing mesh itself picks any task
//!   pontoon.balance.prefer=node      tasks on the client's node while there is one; through the routing mesh, on the node that the
//!                                    client connected to
//!   pontoon.balance.prefer=zone      tasks on nodes with the same label zone as that node
//! ```

use engine_types::{Error, Result};
use peers::{Balance, Prefer};

const PREFIX: &str = "pontoon.balance.";

/// Reads a service's labels. An unknown `pontoon.balance.*` label or value is an error.
pub fn balance<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Result<Balance> {
    let mut balance = Balance::default();
    for (label, value) in labels {
        let Some(option) = label.strip_prefix(PREFIX) else {
            continue;
        };
        let bad = |why: &str| Error::invalid(format!("invalid label {label}={value}: {why}"));
        match (option, value.as_str()) {
            ("sticky", "true") => balance.sticky = true,
            ("sticky", "false") => balance.sticky = false,
            ("leastconn", "true") => balance.least_connections = true,
            ("leastconn", "false") => balance.least_connections = false,
            ("sticky" | "leastconn", _) => return Err(bad("want true or false")),
            ("prefer", "node") => balance.prefer = Prefer::Node,
            ("prefer", "zone") => balance.prefer = Prefer::Zone,
            ("prefer", "any") => balance.prefer = Prefer::Any,
            ("prefer", _) => return Err(bad("want node, zone or any")),
            _ => {
                let want = ["sticky", "leastconn", "prefer"].map(|o| format!("{PREFIX}{o}"));
                return Err(bad(&format!("want {}", want.join(" or "))));
            }
        }
    }
    if balance.sticky && balance.least_connections {
        return Err(Error::invalid(
            "labels pontoon.balance.sticky=true and pontoon.balance.leastconn=true exclude each other",
        ));
    }
    Ok(balance)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(labels: &[(&str, &str)]) -> Result<Balance> {
        let labels: Vec<_> = labels
            .iter()
            .map(|(l, v)| ((*l).to_owned(), (*v).to_owned()))
            .collect();
        balance(labels.iter().map(|(l, v)| (l, v)))
    }

    #[test]
    fn labels_set_the_balance() {
        let both = [
            ("pontoon.balance.sticky", "true"),
            ("pontoon.balance.prefer", "zone"),
        ];
        let expected = Balance {
            sticky: true,
            least_connections: false,
            prefer: Prefer::Zone,
        };
        assert_eq!(read(&both), Ok(expected));
        let least = read(&[("pontoon.balance.leastconn", "true")]);
        assert!(least.is_ok_and(|balance| balance.least_connections));
        let sticky = ("pontoon.balance.sticky", "true");
        assert!(read(&[("pontoon.balance.leastconn", "true"), sticky]).is_err());
        assert_eq!(
            read(&[("com.example.tier", "front")]),
            Ok(Balance::default())
        );
    }

    #[test]
    fn unknown_labels_and_values_are_refused() {
        for (label, value) in [
            ("pontoon.balance.sticky", "yes"),
            ("pontoon.balance.leastconn", "2"),
            ("pontoon.balance.prefer", "rack"),
            ("pontoon.balance.least", "true"),
        ] {
            let error = read(&[(label, value)]).unwrap_err();
            let begin = format!("invalid label {label}={value}: want ");
            assert!(error.message.starts_with(&begin), "{error:?}");
        }
    }
}
