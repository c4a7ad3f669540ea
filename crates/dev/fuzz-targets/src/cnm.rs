//! Fuzz targets for the `cnm` crate.

use std::collections::BTreeMap;

use cnm::fuzzing;
use engine_types::PortMap;
use engine_types::container::PortBinding;

/// `PortBindings` in a request. Either every port is read exactly once or the request is refused, and joining ports to
/// ranges loses nothing.
pub fn ports(data: &[u8]) {
    type Map = BTreeMap<String, Option<Vec<PortBinding>>>;
    let Ok(ports) = serde_json::from_slice::<PortMap>(data) else {
        return;
    };
    let one_by_one: Map = ports.iter().collect();
    let text = serde_json::to_string(&ports).expect("it serializes");
    assert_eq!(
        text,
        serde_json::to_string(&one_by_one).expect("it serializes")
    );
    let verbatim = engine_types::to_json_verbatim(&ports).expect("it serializes");
    assert_eq!(
        serde_json::from_slice::<PortMap>(&verbatim).expect("it parses"),
        ports
    );
    let Ok(all) = cnm::ports::published(&ports) else {
        return;
    };
    let mut count = 0;
    for one in &all {
        assert!(one.target > 0 && one.count > 0);
        assert!(one.target.checked_add(one.count - 1).is_some());
        if let Some((first, last)) = one.host {
            assert!(first > 0 && first <= last);
            assert!(
                one.count == 1 || (first == last && first.checked_add(one.count - 1).is_some())
            );
        }
        count += usize::from(one.count);
    }
    let bindings = |b: &Option<Vec<PortBinding>>| b.as_ref().map_or(1, |b| b.len().max(1));
    assert_eq!(count, one_by_one.values().map(bindings).sum::<usize>());
}

/// A sysctl set by the user. It becomes a path that must stay below `/proc/sys`.
pub fn sysctl(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Some([before, after, value]) = fuzzing::sysctl(&text) {
        assert!(before.starts_with("net.") && !value.is_empty());
        for part in before.split('.').chain(after.split('.')) {
            assert!(!part.is_empty() && !part.contains(['/', '.', '\0']));
        }
    }
}

/// The value of a policy's label. Other hosts are sent the rules as text, and must read the same ones.
pub fn rules(data: &[u8]) {
    let read = |text: String| {
        let policy = policy::Policy::of_labels(&BTreeMap::from([(policy::FROM.into(), text)]));
        Some(policy.ok()?.from?.to_string())
    };
    if let Some(text) = read(String::from_utf8_lossy(data).into()) {
        assert_eq!(read(text.clone()), Some(text));
    }
}
