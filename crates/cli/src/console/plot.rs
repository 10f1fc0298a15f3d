//! Computes the shapes of the console's SVG plots. Their size does not depend on the number of backups.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

/// Days of a timeline.
const DAYS: i64 = 30;
const SECONDS_PER_DAY: i64 = 86_400;
/// The plot area of a chart, in SVG units.
const WIDTH: i128 = 420;
const HEIGHT: i128 = 120;
/// A chart has at most one point in each interval of this width.
const STEP: i128 = 4;

/// One entry for each day in UTC, ending today, with its numbers of good backups, of all kept ones and of failures.
pub fn timeline(good: &[Timestamp], kept: &[Timestamp], failed: &[Timestamp], now: Timestamp) -> Value {
    let days = (0..DAYS).rev().map(|age| {
        let day = day_of(now) - age;
        let start = Timestamp::from_second(day * SECONDS_PER_DAY).unwrap_or(now);
        json!({
            "date": start.strftime("%Y-%m-%d").to_string(),
            "good": count_on(day, good),
            "kept": count_on(day, kept),
            "failed": count_on(day, failed),
        })
    });
    Value::Array(days.collect())
}

/// The number of days since the Unix epoch.
fn day_of(time: Timestamp) -> i64 {
    time.as_second().div_euclid(SECONDS_PER_DAY)
}

fn count_on(day: i64, times: &[Timestamp]) -> usize {
    times.iter().filter(|time| day_of(**time) == day).count()
}

/// A value in a chart.
struct Point {
    /// The horizontal position, in SVG units.
    x: i128,
    time: Timestamp,
    value: i64,
}

/// A chart of values over time, from zero up; null without two points to connect. Of close points, the largest is kept.
pub fn chart(values: &[(Timestamp, i64)]) -> Value {
    let times = values.iter().map(|(time, _)| *time);
    let Some((first, last)) = times.clone().min().zip(times.max()) else {
        return Value::Null;
    };
    let top = values.iter().map(|(_, value)| *value).max().unwrap_or(0).max(1);

    let mut largest = BTreeMap::<i128, Point>::new();
    for &(time, value) in values {
        let offset = time.duration_since(first).as_millis() * WIDTH;
        let x = offset
            .checked_div(last.duration_since(first).as_millis())
            .unwrap_or(WIDTH / 2);
        let point = largest.entry(x / STEP).or_insert(Point { x, time, value });
        if value > point.value {
            *point = Point { x, time, value };
        }
    }

    let points: Vec<_> = largest
        .into_values()
        .map(|Point { x, time, value }| {
            let y = HEIGHT - i128::from(value.max(0)) * HEIGHT / i128::from(top);
            json!({ "x": x, "y": y, "time": time, "value": value })
        })
        .collect();
    if points.len() < 2 {
        return Value::Null;
    }

    json!({ "points": points, "top": top, "first": first, "last": last })
}
