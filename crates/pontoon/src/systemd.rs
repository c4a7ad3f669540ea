//! Tells systemd about the daemon's state: the `sd_notify` protocol. Does nothing without a service manager.

use std::time::Duration;

use sd_notify::NotifyState;
use subprocess::systemctl;
use tracing::warn;

pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "cannot notify the service manager");
    }
}

/// Delays an exit whose cause may pass, so that systemd never stops restarting the daemon. The
/// package's unit restarts it after two seconds, and gives up after ten starts in a minute.
pub fn avoid_start_limit() {
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        std::thread::sleep(Duration::from_secs(5));
    }
}

/// Whether the host is about to power off or reboot.
pub async fn is_host_stopping() -> bool {
    engine::has_systemd() && systemctl::is_host_stopping().await
}

/// Reports regularly that the daemon still runs its tasks, if the unit has a `WatchdogSec`. systemd restarts a daemon that does not.
pub fn start_watchdog() {
    if let Some(limit) = sd_notify::watchdog_enabled() {
        boxed::spawn(async move {
            loop {
                notify(NotifyState::Watchdog);
                tokio::time::sleep(limit / 3).await;
            }
        });
    }
}
