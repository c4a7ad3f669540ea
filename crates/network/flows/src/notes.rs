//! Warnings about suggested rules.

use std::collections::{BTreeMap, BTreeSet};

const MAX_EXAMPLES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Note {
    Dropped,
    Refused,
    RefusedDatagrams,
    Unanswered,
    OnlyLookedUp,
    NameServer,
    PartlyRefused,
    Unrecorded,
    UnrecordedUnderPolicy,
    UnknownContainer,
    EndedContainer,
    EphemeralPort,
    OutsideAddress,
    AddressBesideNames,
}

impl Note {
    fn text(self) -> &'static str {
        match self {
            Self::Dropped => "left out, because it was dropped",
            Self::Refused => "left out, because the port was closed",
            Self::Unanswered => "left out, because nobody answered",
            Self::RefusedDatagrams => {
                "left out, because the port was closed; add it if the server has started since"
            }
            Self::OnlyLookedUp => {
                "lookups will be refused, because no connection to the name has worked"
            }
            Self::PartlyRefused => "may not be needed, because the port was closed at least once",
            Self::Unrecorded => {
                "may not be needed, because Docker's published ports and bridges are not recorded (a bridge needs a fixed subnet)"
            }
            Self::UnrecordedUnderPolicy => {
                "left out, because Docker's links are not recorded; keep your present rules for"
            }
            Self::NameServer => {
                "left out, because direct queries would bypass the rules about names"
            }
            Self::UnknownContainer => "may not repeat, because containers' addresses change",
            Self::EndedContainer => "may not repeat, because the container is not seen running",
            Self::EphemeralPort => "may not repeat, because such ports are often chosen at random",
            Self::OutsideAddress => "may not repeat, because no DNS name is known for the address",
            Self::AddressBesideNames => {
                "these rules refuse lookups of other names, so add the name if one is used for"
            }
        }
    }
}

/// The peers and ports that each warning is about.
#[derive(Default)]
pub(crate) struct Notes(BTreeMap<Note, BTreeSet<String>>);

impl Notes {
    pub fn add(&mut self, note: Note, example: String) {
        self.0.entry(note).or_default().insert(example);
    }

    pub fn lines(self) -> Vec<String> {
        let lines = self.0.into_iter().map(|(note, examples)| {
            let more = examples.len().saturating_sub(MAX_EXAMPLES);
            let mut shown = Vec::from_iter(examples.into_iter().take(MAX_EXAMPLES));
            if more > 0 {
                shown.push(format!("and {more} more"));
            }
            format!("{}: {}", note.text(), shown.join("; "))
        });
        lines.collect()
    }
}
