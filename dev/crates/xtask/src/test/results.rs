//! Parses test results from cargo-nextest's JUnit report and from libtest's JSON output.

use anyhow::Result;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::report::{Outcome, Status, TestResult};

#[derive(Deserialize)]
struct Junit {
    #[serde(default)]
    testsuite: Vec<Suite>,
}

#[derive(Deserialize)]
struct Suite {
    #[serde(default)]
    testcase: Vec<Case>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Case {
    #[serde(rename = "@classname")]
    binary: String,
    #[serde(rename = "@name")]
    name: String,
    #[serde(rename = "@time")]
    seconds: f64,
    #[serde(alias = "error")]
    failure: Option<IgnoredAny>,
    system_out: String,
    system_err: String,
}

/// Parses a JUnit report.
pub fn from_junit(xml: &str) -> Result<Outcome> {
    let report: Junit = quick_xml::de::from_str(xml)?;
    let cases = report.testsuite.into_iter().flat_map(|suite| suite.testcase);
    let results = cases.map(|case| TestResult {
        name: format!("{} {}", case.binary, case.name),
        status: status(
            case.failure.is_none(),
            &format!("{}\n{}", case.system_out, case.system_err),
        ),
        seconds: case.seconds,
    });
    Ok(Outcome(results.collect()))
}

/// Parses the JSON events of the test binary with the nextest id `binary`, ignoring other lines.
pub fn from_libtest(binary: &str, log: &str) -> Outcome {
    let results = log.lines().filter_map(|line| {
        let event: serde_json::Value = serde_json::from_str(line).ok()?;
        let output = event["stdout"].as_str().unwrap_or_default();
        Some(TestResult {
            name: format!("{binary} {}", event["name"].as_str()?),
            status: match event["event"].as_str()? {
                "ok" => status(true, output),
                "failed" => status(false, output),
                _ => return None,
            },
            seconds: event["exec_time"].as_f64().unwrap_or_default(),
        })
    });
    Outcome(results.collect())
}

fn status(passed: bool, output: &str) -> Status {
    if passed {
        return Status::Passed;
    }
    let cause = output
        .lines()
        .skip_while(|line| !line.starts_with("Error: ") && !line.contains("panicked at "));
    let cause: Vec<&str> = cause
        .take(5)
        .filter(|line| !line.is_empty() && !line.starts_with("note: "))
        .map(|line| {
            line.split_once("panicked at ")
                .map_or(line.trim(), |(_, location)| location)
        })
        .collect();
    Status::Failed(if cause.is_empty() {
        "crashed or timed out".to_owned()
    } else {
        cause.join(" ").chars().take(1000).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_yield_names_times_and_failure_reasons() {
        let junit = r#"<testsuites><testsuite>
<testcase classname="api" name="a" time="1.5"/>
<testcase classname="api" name="c"><failure type="x">y</failure><system-out>output</system-out>
<system-err>thread &apos;c&apos; panicked at c.rs:3:
1 &lt; 0</system-err></testcase>
<testcase classname="api" name="d"><failure/><system-err>Error: timeout</system-err></testcase>
<testcase classname="api" name="e"><error type="x"/></testcase>
</testsuite></testsuites>"#;
        let libtest = r#"{"name":"a","event":"started"}
{"name":"a","event":"ok","exec_time":1.5}
{"name":"c","event":"failed","stdout":"thread 'c' panicked at c.rs:3:\n1 < 0\nnote: backtrace"}
{"name":"d","event":"failed","stdout":"Error: timeout"}
{"name":"e","event":"failed"}
{"type":"suite","event":"failed"}"#;
        let outcome = from_junit(junit).expect("valid XML");
        assert_eq!(outcome.0, from_libtest("api", libtest).0);
        assert_eq!((outcome.passed(), outcome.0[0].seconds), (1, 1.5));
        assert_eq!(
            outcome.failures().collect::<Vec<_>>(),
            [
                "api c: c.rs:3: 1 < 0",
                "api d: Error: timeout",
                "api e: crashed or timed out"
            ]
        );
    }
}
