//! Formats the plan and the result of `pontoon migrate`.

use std::fmt;
use std::path::PathBuf;

use serde::Serialize;

use crate::inventory::Kind;
use crate::node::Node;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Object {
    pub kind: Kind,
    pub name: String,
    /// For an object that is not moved: why, or how to move it by hand.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub how: String,
}

impl Object {
    pub fn new(kind: Kind, name: &str, how: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            how: how.into(),
        }
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Plan {
    pub from: PathBuf,
    pub to: PathBuf,
    pub node: Option<Node>,
    pub moves: Vec<Object>,
    pub leaves: Vec<Object>,
    pub bytes_needed: u64,
    /// The other things that the command does.
    pub steps: Vec<String>,
    /// Blockers, each with its remedy.
    pub first: Vec<String>,
    /// Reasons why the host cannot be moved at all.
    pub refused: Vec<String>,
    /// Notes for the time after the move.
    pub then: Vec<String>,
    /// The reason why a move failed after it had begun, and the state that the host is in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    pub done: bool,
}

impl Plan {
    pub fn is_ready(&self) -> bool {
        self.first.is_empty() && self.refused.is_empty()
    }
}

pub fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.done { "Moved" } else { "Moves" };
        writeln!(
            f,
            "{verb} from {} to {}:",
            self.from.display(),
            self.to.display()
        )?;
        for kind in Kind::ALL {
            let objects = self.moves.iter().filter(|object| object.kind == kind);
            let names: Vec<_> = objects.map(|object| object.name.as_str()).collect();
            match names.len() {
                0 => {}
                1 => writeln!(f, "  1 {kind}: {}", names[0])?,
                n @ ..=8 => writeln!(f, "  {n} {kind}s: {}", names.join(", "))?,
                n => writeln!(f, "  {n} {kind}s: {}, …", names[..8].join(", "))?,
            }
        }
        if let Some(node) = &self.node {
            let role = if node.manager { "manager" } else { "worker" };
            writeln!(f, "  {role} {} of swarm {}", node.id, node.swarm_id)?;
            writeln!(f, "    certificate expires {}", node.expires)?;
            writeln!(f, "    managers {}", node.managers.join(", "))?;
            writeln!(
                f,
                "    listens on {}, advertises {}, data path {}",
                node.listen, node.advertise, node.data_path
            )?;
        }
        if !self.done {
            writeln!(
                f,
                "Needs about {} for logs, and for what cannot be renamed or linked.",
                megabytes(self.bytes_needed)
            )?;
        }
        let leaves = self.leaves.iter();
        let leaves: Vec<_> = leaves
            .map(|o| format!("{} {}: {}", o.kind, o.name, o.how))
            .collect();
        let steps = if self.done { &[][..] } else { &self.steps };
        let lists = [
            ("The command also:", steps),
            ("Not moved:", &leaves),
            ("The host cannot be moved:", &self.refused),
            ("Before the move:", &self.first),
            ("After the move:", &self.then),
        ];
        for (title, lines) in lists.iter().filter(|(_, lines)| !lines.is_empty()) {
            writeln!(f, "\n{title}")?;
            lines
                .iter()
                .try_for_each(|line| writeln!(f, "  * {line}"))?;
        }
        Ok(())
    }
}
