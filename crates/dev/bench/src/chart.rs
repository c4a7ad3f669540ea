//! Draws the chart of `docs/speed.md`.

use anyhow::{Context as _, Result};

use crate::report::Report;

/// The name of each figure, and its label.
#[rustfmt::skip] // A table: one line each.
pub const BARS: &[(&str, &str)] = &[
    ("overlay throughput, TCP", "Overlay: TCP rate"),
    ("overlay round trip", "Overlay: round trip"),
    ("overlay, new connections, 100 clients", "Overlay: new connections"),
    ("overlay, requests, 100 clients", "Overlay: requests"),
    ("published port, new connections", "Published port: new connections"),
    ("published port, requests", "Published port: requests"),
    ("encrypted overlay, against VPNs, TCP", "Encrypted: TCP rate *"),
    ("encrypted overlay, against VPNs, round trip", "Encrypted: round trip *"),
    ("encrypted requests beside a transfer, p99", "Encrypted: delay under load *"),
    ("resolver, own names", "DNS: containers' names"),
    ("installed: docker run -d --network none", "Start, no network, with runc"),
    ("with crun: docker run -d --network none", "Start, no network, with crun"),
    ("installed: docker run -d on an overlay", "Start on an overlay, with runc"),
    ("with crun: docker run -d on an overlay", "Start on an overlay, with crun"),
    ("installed: service of 20 replicas", "Service of 20 tasks, with runc"),
    ("with crun: service of 20 replicas", "Service of 20 tasks, with crun"),
    ("installed: docker exec", "docker exec, with runc"),
    ("with crun: docker exec", "docker exec, with crun"),
];

/// Where the bars begin, and the most that they take, in pixels.
const LEFT: f64 = 250.0;
const WIDTH: f64 = 400.0;
const ROW: usize = 24;

/// Returns an SVG image.
pub fn draw(report: &Report) -> Result<String> {
    let factor = |(name, _): &(&str, &str)| {
        report
            .advantage(name)
            .with_context(|| format!("the chart lacks {name}"))
    };
    let factors: Vec<f64> = BARS.iter().map(factor).collect::<Result<_>>()?;
    let scale = WIDTH / factors.iter().copied().fold(1.0, f64::max);
    let bottom = ROW * (BARS.len() + 2);
    let mut lines = vec![
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{}" font-family="sans-serif" font-size="13">"#, bottom + 32),
        r#"<rect width="100%" height="100%" fill="white"/>"#.into(),
        r#"<text x="16" y="28" font-size="15" font-weight="bold">Pontoon's speed as a multiple of Docker's. Longer is better.</text>"#.into(),
    ];
    for (row, ((_, label), factor)) in BARS.iter().zip(factors).enumerate() {
        let colour = if factor < 1.0 {
            "darkorange"
        } else {
            "steelblue"
        };
        lines.extend([
            format!(r#"<g transform="translate({LEFT} {})">"#, ROW * (row + 2)),
            format!(r#"<text x="-8" y="13" text-anchor="end">{label}</text>"#),
            format!(
                r#"<rect width="{:.0}" height="17" fill="{colour}"/>"#,
                factor * scale
            ),
            format!(
                r#"<text x="{:.0}" y="13">{factor:.2}</text></g>"#,
                factor.max(1.0) * scale + 6.0
            ),
        ]);
    }
    let level = (LEFT + scale).round();
    lines.extend([
        format!(r#"<path d="M{level} 42V{bottom}" stroke="black" stroke-dasharray="3"/>"#),
        format!(
            r#"<text x="{level}" y="{}" text-anchor="middle">Docker, or * wireguard-go</text>"#,
            bottom + 16
        ),
        "</svg>\n".into(),
    ]);
    Ok(lines.join("\n"))
}
