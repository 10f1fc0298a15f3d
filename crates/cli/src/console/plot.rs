//! Computes the shapes of the console's SVG plots. Their size does not depend on the number of backups.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

/// Days of a timeline.
const DAYS: i64 = 30;
/// The plot area of a chart, in SVG units.
const WIDTH: i128 = 420;
const HEIGHT: i128 = 120;
/// A chart has at most one point in each interval of this width.
const STEP: i128 = 4;

/// One entry for each day in UTC, ending today, with its numbers of restore points and failures.
pub fn timeline(good: &[Timestamp], failed: &[Timestamp], now: Timestamp) -> Value {
    let day = |time: &Timestamp| time.as_second().div_euclid(86_400);
    let days = (0..DAYS).rev().map(|age| {
        let number = day(&now) - age;
        let count = |times: &[Timestamp]| times.iter().filter(|time| day(time) == number).count();
        let start = Timestamp::from_second(number * 86_400).unwrap_or(now);
        json!({ "date": start.strftime("%Y-%m-%d").to_string(), "good": count(good), "failed": count(failed) })
    });
    Value::Array(days.collect())
}

/// A chart of values over time, from zero up; null without two points to connect. Of close points, the largest is kept.
pub fn chart(values: &[(Timestamp, i64)]) -> Value {
    let times = || values.iter().map(|(time, _)| *time);
    let (Some(first), Some(last)) = (times().min(), times().max()) else {
        return Value::Null;
    };
    let top = values.iter().map(|(_, value)| *value).max().unwrap_or(0).max(1);
    let mut largest = BTreeMap::<i128, (i128, Timestamp, i64)>::new();
    for &(time, value) in values {
        let offset = time.duration_since(first).as_millis() * WIDTH;
        let x = offset
            .checked_div(last.duration_since(first).as_millis())
            .unwrap_or(WIDTH / 2);
        let point = largest.entry(x / STEP).or_insert((x, time, value));
        if value > point.2 {
            *point = (x, time, value);
        }
    }
    let points: Vec<_> = largest
        .into_values()
        .map(|(x, time, value)| {
            let y = HEIGHT - i128::from(value.max(0)) * HEIGHT / i128::from(top);
            json!({ "x": x, "y": y, "time": time, "value": value })
        })
        .collect();
    if points.len() < 2 {
        return Value::Null;
    }
    json!({ "points": points, "top": top, "first": first, "last": last })
}
