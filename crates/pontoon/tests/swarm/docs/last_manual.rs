//! The examples of the last release's manual print with this program what they printed with that release.

use super::machine::missing_site_program;
use super::{Reader, SECOND_RUN, run_in_mount_namespace};
use crate::common::last_release;
use crate::common::markdown::{self, Part};

/// The pages are dealt to this many tests, which run side by side.
const SHARES: usize = 4;

fn parse(page: &str) -> Vec<Part> {
    markdown::parse(&last_release::read(page)).unwrap()
}

fn run_share(share: usize) {
    if let Ok(page) = std::env::var(SECOND_RUN) {
        return run_page(&page);
    }
    let mut pages = last_release::pages();
    // That page needs systemd: see `host/keeps_docker`.
    pages.retain(|page| page != "docs/beside-docker.md" && !parse(page).is_empty());
    assert!(pages.len() > 15, "{pages:?}");
    let own = pages.iter().skip(share).step_by(SHARES);
    let failed = Vec::from_iter(own.filter(|page| !run_in_mount_namespace(page)));
    assert!(failed.is_empty(), "see above for {failed:?}");
}

/// Leaves out the commands that use something whose removal the changelog announces.
fn run_page(page: &str) {
    if page == "docs/tutorial.md"
        && let Some(reason) = missing_site_program()
    {
        return lab::skip(&reason);
    }
    let mut parts = parse(page);
    parts.retain(|part| match part {
        Part::Command(command) => !last_release::is_announced(&command.text),
        _ => true,
    });
    let mut reader = Reader::default();
    reader.read(page, &parts);
    let lab = reader.lab.take().unwrap();
    lab.without_audit("a page may end with links that its reader has added")
        .assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn first_share() {
    run_share(0);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn second_share() {
    run_share(1);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn third_share() {
    run_share(2);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn fourth_share() {
    run_share(3);
}
