//! The order in which relays are tried. Only the target's answer shows that a relay reaches it.

use std::time::Duration;

/// How long some relays are tried before it is the turn of the next ones.
const TURN: Duration = Duration::from_secs(2);

/// Returns the `count` relays to try when a search has lasted so long. Each gets its turn.
pub fn in_turn<T>(relays: &[T], count: usize, elapsed: Duration) -> impl Iterator<Item = &T> {
    let turn = (elapsed.as_secs() / TURN.as_secs()) as usize;
    let (before, from) = relays.split_at(turn * count % relays.len().max(1));
    from.iter().chain(before).take(count)
}
