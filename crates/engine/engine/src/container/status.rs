//! The status column of `docker ps`.

use engine_types::Time;

use crate::duration::human;
use crate::model::record::State;

/// `Up 3 seconds (healthy)`, `Exited (0) 2 minutes ago`, `Created`.
pub(crate) fn status_text(state: &State, now: jiff::Timestamp) -> String {
    let since = |time: &Time| {
        let ago = time
            .as_str()
            .parse::<jiff::Timestamp>()
            .map_or(0, |time| now.duration_since(time).as_secs());
        human(ago.max(0))
    };
    match state.status() {
        "paused" => format!("Up {} (Paused)", since(&state.started_at)),
        "restarting" => format!(
            "Restarting ({}) {} ago",
            state.exit_code,
            since(&state.finished_at)
        ),
        "running" => {
            let up = format!("Up {}", since(&state.started_at));
            match state.health.as_ref().map(|health| health.status.as_str()) {
                Some("starting") => format!("{up} (health: starting)"),
                Some(health @ ("healthy" | "unhealthy")) => format!("{up} ({health})"),
                _ => up,
            }
        }
        "removing" => "Removal In Progress".to_owned(),
        "created" => "Created".to_owned(),
        _ if state.finished_at.is_zero() => "Created".to_owned(),
        _ => format!(
            "Exited ({}) {} ago",
            state.exit_code,
            since(&state.finished_at)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_texts() {
        let now: jiff::Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let mut state = State::default();
        assert_eq!(status_text(&state, now), "Created");
        state.started_at = Time("2026-01-01T00:00:57Z".to_owned());
        state.running = true;
        assert_eq!(status_text(&state, now), "Up 3 seconds");
        state.running = false;
        state.exit_code = 3;
        state.finished_at = Time("2026-01-01T00:00:58Z".to_owned());
        assert_eq!(status_text(&state, now), "Exited (3) 2 seconds ago");
    }
}
