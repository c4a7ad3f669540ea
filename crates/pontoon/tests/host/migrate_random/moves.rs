//! Moves a host, and checks that everything has moved or the old engine runs as before.

use serde_json::Value;

use super::fault::{Fault, Kind, migrate};
use super::inventory::{DYNAMIC, IMAGE_ID, Inventory, PROCESS};
use crate::common::random::Random;
use crate::server::{Engine, Server};

/// About how many progress lines a move prints besides those for its objects.
const FIXED_STEPS: usize = 8;

pub struct Move<'a> {
    pub server: &'a Server,
    pub from: Engine,
    pub to: Engine,
    /// The objects that stay with the old engine, as `KIND:NAME`.
    pub staying: Vec<String>,
    pub changes_image_ids: bool,
}

fn direction(to: Engine) -> &'static str {
    match to {
        Engine::Pontoon => "--apply",
        Engine::Docker => "--undo",
    }
}

impl Move<'_> {
    /// Checks that the move is refused because of these containers, and stops nothing.
    pub fn assert_blocked_by(&self, containers: &[&str]) -> String {
        let before = Inventory::take(self.server);
        let (output, _) = migrate(self.server, direction(self.to), None);
        assert_eq!(output.status, 1, "{containers:?} must block the move");
        let plan: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        let blockers = format!("{} {}", plan["First"], plan["Refused"]);
        for name in containers {
            assert!(
                blockers.contains(name),
                "no blocker names {name}: {output:?}"
            );
        }
        self.assert_runs(self.from, &before, &[]);
        format!("{}, blocker: refused", direction(self.to))
    }

    /// Moves the host, mostly with a fault in the first attempt. Returns how that attempt ended.
    pub fn carry_out(&self, random: &mut Random, disks: &[String]) -> String {
        let before = Inventory::take(self.server);
        let fault = Fault::choose(random, FIXED_STEPS + before.objects(), disks);
        let next = random.pick(&[self.from, self.to]);
        let outcome = self.attempt(&before, fault.as_ref(), next);
        if self.server.engine() != Some(self.to) {
            self.attempt(&Inventory::take(self.server), None, self.to);
        }
        format!("{}, {outcome}", direction(self.to))
    }

    /// `next` is the engine that the user asks for if the command is interrupted.
    fn attempt(&self, before: &Inventory, fault: Option<&Fault>, next: Engine) -> String {
        let (output, has_struck) = migrate(self.server, &self.flags(self.to), fault);
        let is_killed = has_struck && fault.is_some_and(|fault| fault.kind == Kind::Kill);
        let cause = if is_killed {
            "kill"
        } else if has_struck {
            "full disk"
        } else {
            "no fault"
        };
        if output.status == 0 {
            self.assert_moved(before, true);
            return format!("{cause}: moved");
        }
        assert!(has_struck, "the move fails without a fault: {output:?}");
        if !is_killed {
            assert_eq!(output.status, 1, "{output:?}");
            if self
                .differences(self.from, before, &[PROCESS, DYNAMIC])
                .is_empty()
            {
                return format!("{cause}: went back by itself");
            }
        }

        // The status is 1 if the host is in that state already.
        let (output, _) = migrate(self.server, &self.flags(next), None);
        std::assert_matches!(output.status, 0 | 1, "{output:?}");
        if next == self.from {
            self.assert_runs(self.from, before, &[PROCESS, DYNAMIC]);
            return format!("{cause}: went back with a second command");
        }
        // On a full disk, Docker may have started some containers again.
        self.assert_moved(before, is_killed);
        format!("{cause}: moved with a second command")
    }

    fn flags(&self, to: Engine) -> String {
        let mut flags = direction(to).to_owned();
        for object in &self.staying {
            if to == self.to && object.starts_with("container:") {
                flags += &format!(" --leave {object}");
            }
        }
        flags
    }

    fn assert_moved(&self, before: &Inventory, is_direct: bool) {
        let mut ignored = vec![PROCESS];
        if self.to == Engine::Docker || !is_direct {
            ignored.push(DYNAMIC);
        }
        if self.changes_image_ids {
            ignored.push(IMAGE_ID);
        }
        self.assert_runs(self.to, &before.without(&self.staying), &ignored);
    }

    fn assert_runs(&self, engine: Engine, expected: &Inventory, ignored: &[&str]) {
        let differences = self.differences(engine, expected, ignored).join("\n");
        let direction = direction(self.to);
        assert!(
            differences.is_empty(),
            "under {engine:?}, after {direction}:\n{differences}"
        );
    }

    fn differences(&self, engine: Engine, expected: &Inventory, ignored: &[&str]) -> Vec<String> {
        let found = self.server.engine();
        if found != Some(engine) {
            return vec![format!("the engine is {found:?}")];
        }
        expected.differences(&Inventory::take(self.server), ignored)
    }
}
