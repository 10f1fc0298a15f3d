//! Draws the README's picture: the operator's metrics while a mass deletion is held and then approved.

/// Samples as (seconds since the schedule was deleted, value).
pub type Series = Vec<(f64, f64)>;

/// The measurements of one mass deletion. Times are seconds since the schedule was deleted.
pub struct Wave {
    /// The gauge of held deletions.
    pub held: Series,
    /// The counter of deleted snapshots.
    pub deleted: Series,
    /// When the alert started firing.
    pub alert: f64,
    /// When the user approved the deletions.
    pub approved: f64,
    /// The number of delete Jobs for the approved deletions.
    pub jobs: usize,
}

/// Returns an SVG document.
pub fn render(wave: &Wave) -> String {
    let end = wave.held.last().map_or(1.0, |sample| sample.0);
    let peak = wave.held.iter().map(|sample| sample.1).fold(1.0, f64::max);
    let x = |time: f64| (50.0 + 740.0 * time / end).round();
    let y = |value: f64| (230.0 - 170.0 * value / peak).round();
    let text = |x: f64, y: f64, anchor: &str, color: &str, label: &str| {
        format!(r#"<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{color}">{label}</text>"#)
    };
    let mut elements = vec![
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 820 290" font-family="sans-serif" font-size="14">"#.to_owned(),
        r#"<rect width="820" height="290" rx="8" fill="white"/>"#.to_owned(),
    ];
    for (series, color, legend_x, legend) in [
        (
            &wave.held,
            "#b45309",
            50.0,
            "■ Deletions held, data intact".to_owned(),
        ),
        (
            &wave.deleted,
            "#1d4ed8",
            290.0,
            format!("■ Snapshots deleted ({} Jobs after approval)", wave.jobs),
        ),
    ] {
        let initial = series.first().map_or(0.0, |sample| sample.1);
        let steps = series
            .iter()
            .map(|(time, value)| format!("H{}V{}", x(*time), y(value - initial)));
        let line = format!("M50 230{}", steps.collect::<Vec<_>>().concat());
        elements.push(format!(r#"<path d="{line}V230" fill="{color}" opacity="0.15"/>"#));
        elements.push(format!(
            r#"<path d="{line}" fill="none" stroke="{color}" stroke-width="2"/>"#
        ));
        elements.push(text(legend_x, 276.0, "start", color, &legend));
    }
    for (time, offset, anchor, label) in [
        (
            0.0,
            6.0,
            "start",
            format!("A schedule with {peak} Snapshots is deleted"),
        ),
        (wave.alert, -6.0, "end", "The alert fires".to_owned()),
        (wave.approved, 6.0, "start", "A user approves".to_owned()),
    ] {
        elements.push(format!(
            r#"<path d="M{} 20V230" stroke="gray" stroke-dasharray="3"/>"#,
            x(time)
        ));
        elements.push(text(x(time) + offset, 34.0, anchor, "black", &label));
    }
    for value in [0.0, peak] {
        elements.push(text(42.0, y(value) + 5.0, "end", "dimgray", &value.to_string()));
    }
    for time in (0..).step_by(20).map(f64::from).take_while(|time| *time <= end) {
        elements.push(text(x(time), 250.0, "middle", "dimgray", &format!("{time} s")));
    }
    elements.join("\n") + "\n</svg>\n"
}
