//! Decides which build a service runs after a request. It does no I/O.

use swarm::images::Pin;

/// What a request asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Wish {
    /// The request passes on the image that it has read from the service.
    #[default]
    Nothing,
    /// `--force`, or a spec that an API client has written anew.
    Restart,
    /// The latest build of the name.
    Latest,
    /// `NAME@ID`, with another id than the name has.
    Exact,
}

#[derive(Clone, Debug, Default)]
pub struct Build {
    pub id: String,
    pub architecture: String,
    /// When it got its name, in milliseconds since 1970.
    pub time: i64,
    /// It was pulled from the name's repository, or pushed to it.
    pub is_published: bool,
    /// It comes from a service's pin, and `time` is the time of that pin.
    pub is_held: bool,
}

#[derive(Clone, Default)]
pub struct Facts {
    pub name: String,
    pub wish: Wish,
    pub is_forced: bool,
    /// The image that the request means.
    pub build: Option<Build>,
    /// The service's pin for this name.
    pub pin: Option<Pin>,
    /// Since when the service has run this name without a pin.
    pub unpinned_since: Option<i64>,
    pub rolled_back: Option<Pin>,
    /// `None` if the registry was not asked.
    pub is_in_registry: Option<bool>,
    /// Users can push to the name, unlike to Docker Hub's official images.
    pub can_be_pushed: bool,
    /// The name with the digest by which some service runs it.
    pub released: Option<String>,
    /// A node that cannot run the build has its own one. A pin would shut that node out.
    pub has_other_architectures: bool,
    pub now: i64,
}

#[derive(Debug, PartialEq)]
pub enum Image {
    Pinned(Pin),
    /// Each node pulls the name, or runs its own image.
    ByName,
    ByDigest(String),
}

/// Returns the image, and a warning.
pub fn decide(facts: Facts) -> (Image, Option<String>) {
    let Facts {
        name, wish, pin, ..
    } = &facts;
    let kept = pin.clone().map_or(Image::ByName, Image::Pinned);
    let other = facts
        .build
        .as_ref()
        .filter(|build| pin.as_ref().is_none_or(|pin| pin.id != build.id));
    let since = pin.as_ref().map(|pin| pin.time).or(facts.unpinned_since);
    let mut new =
        other.filter(|build| *wish == Wish::Exact || since.is_none_or(|since| build.time > since));
    let mut warning = None;
    if let Some((build, former)) = new.zip(facts.rolled_back.as_ref())
        && matches!(wish, Wish::Nothing | Wish::Restart)
        && (build.id == former.id || build.time <= former.time)
    {
        new = None;
        warning = Some(format!(
            "this manager's image {name} was rolled back: `docker service update --image {name}@{}` deploys it again",
            build.id
        ));
    } else if other.is_some() && new.is_none() && pin.is_some() && *wish != Wish::Nothing {
        warning = Some(format!(
            "this manager's image {name} is older than the service's, which stays: to deploy it, tag it again"
        ));
    }
    if *wish == Wish::Nothing {
        let has_newer = new.is_some() && pin.is_some();
        return (kept, warning.or(has_newer.then(|| newer(name))));
    }
    let build = match new {
        Some(build) if build.is_published => return (Image::ByName, None),
        None if pin.is_none() => return (kept, warning),
        _ if facts.is_in_registry == Some(true) => return (Image::ByName, Some(overridden(name))),
        None => return (kept, warning),
        Some(build) => build,
    };
    // An outage or an expired password looks like a name that no registry has.
    if facts.is_in_registry == Some(false) && pin.is_none() {
        if let Some(released) = facts.released.clone() {
            let warning = format!(
                "the registry does not offer {name} now, so {released} runs: to run the build on this manager, give it another name"
            );
            return (Image::ByDigest(released), Some(warning));
        }
        if facts.can_be_pushed && since.is_some() && !facts.is_forced {
            return (kept, Some(newer(name)));
        }
    }
    if facts.has_other_architectures {
        let warning = format!(
            "a node of another architecture has its own image {name}, so each node runs its own"
        );
        return (Image::ByName, (*wish == Wish::Exact).then_some(warning));
    }
    let warning = (facts.is_in_registry == Some(false)).then(|| {
        format!(
            "image {name} is pinned to {:.19}: nodes with Pontoon get it from the managers, and need no registry",
            build.id
        )
    });
    // The step to an earlier build counts as a rollback.
    let is_earlier = since.is_some_and(|since| build.time < since);
    let pin = Pin {
        name: name.clone(),
        id: build.id.clone(),
        architecture: build.architecture.clone(),
        // Otherwise a later build on another manager would count as older.
        time: if is_earlier || build.is_held {
            build.time
        } else {
            facts.now
        },
    };
    (Image::Pinned(pin), warning)
}

fn newer(name: &str) -> String {
    format!("this manager has a newer image {name}: `docker service update --force` deploys it")
}

pub fn overridden(name: &str) -> String {
    format!(
        "the registry's image {name} runs, not the build of that name on this manager: push that, or give it another name"
    )
}

#[test]
fn only_a_request_that_asks_for_a_build_gets_it() {
    use Wish::{Exact, Latest, Nothing, Restart};
    fn pin(id: &str, time: i64) -> Option<Pin> {
        let (name, id, architecture) = ("shop".into(), id.into(), String::new());
        Some(Pin {
            name,
            id,
            architecture,
            time,
        })
    }
    fn build(id: &str, time: i64) -> Option<Build> {
        Some(Build {
            id: id.into(),
            time,
            ..Build::default()
        })
    }
    type Change = fn(&mut Facts);
    let rolled_back: Change = |facts| facts.rolled_back = pin("new", 30);
    let unpinned: Change =
        |facts| (facts.pin, facts.unpinned_since, facts.can_be_pushed) = (None, Some(10), true);
    // The service runs `old` since the time 10, and `new` was built at 20.
    let table: [(Wish, Change, &str, &str); 19] = [
        (Nothing, |_| {}, "old", "--force"),
        (Restart, |_| {}, "new", "is pinned"),
        (Latest, |_| {}, "new", "is pinned"),
        (Latest, |facts| facts.build = None, "old", ""),
        (Latest, |facts| facts.build = build("old", 20), "old", ""),
        (
            Latest,
            |facts| facts.build = build("stale", 5),
            "old",
            "is older",
        ),
        (
            Exact,
            |facts| facts.build = build("stale", 5),
            "stale",
            "is pinned",
        ),
        (Nothing, rolled_back, "old", "--image shop@new"),
        (Restart, rolled_back, "old", "--image shop@new"),
        (Latest, rolled_back, "new", "is pinned"),
        (
            Restart,
            |facts| facts.rolled_back = pin("new", 15),
            "old",
            "was rolled back",
        ),
        (
            Restart,
            |facts| facts.rolled_back = pin("bad", 15),
            "new",
            "is pinned",
        ),
        (
            Latest,
            |facts| facts.is_in_registry = Some(true),
            "by name",
            "the registry's image",
        ),
        (
            Latest,
            |facts| facts.build.get_or_insert_default().is_published = true,
            "by name",
            "",
        ),
        (
            Latest,
            |facts| facts.has_other_architectures = true,
            "by name",
            "",
        ),
        (
            Latest,
            |facts| (facts.pin, facts.released) = (None, Some("digest".into())),
            "digest",
            "does not offer",
        ),
        (Nothing, unpinned, "by name", ""),
        (Latest, unpinned, "by name", "--force"),
        (Restart, unpinned, "new", "is pinned"),
    ];
    for (row, (wish, change, expected, said)) in table.into_iter().enumerate() {
        let mut facts = Facts {
            name: "shop".into(),
            wish,
            is_forced: wish == Restart,
            build: build("new", 20),
            pin: pin("old", 10),
            is_in_registry: Some(false),
            now: 40,
            ..Facts::default()
        };
        change(&mut facts);
        let (image, warning) = decide(facts);
        let image = match image {
            Image::Pinned(pin) => pin.id,
            Image::ByName => "by name".into(),
            Image::ByDigest(name) => name,
        };
        assert_eq!(image, expected, "row {row}");
        let warning = warning.unwrap_or_default();
        assert!(
            warning.contains(said) && warning.is_empty() == said.is_empty(),
            "row {row}: {warning}"
        );
    }
}
