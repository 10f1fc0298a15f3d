//! Checks that every numbered snapshot-deletion test case has a test named `case_NN_…`, and that no test uses
//! an unknown number.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

/// The case numbers. Gaps were never assigned.
const CASES: &[u32] = &[
    1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 14, 15, 16, 17, 18, 19, 20, 21, 22, 24, 25, 26, 27, 28, 29, 30,
    31, 32, 33, 34, 35, 36, 38, 39, 40, 41, 43, 44, 45, 47, 48, 49, 50, 51, 53, 54, 55, 56, 58, 59, 60, 61,
    62, 64, 65, 66, 67, 68, 69, 70, 72, 73, 74, 75, 76, 77, 78, 79, 80, 82, 83, 84, 85, 87,
];
/// Cases that need a cluster with nodes and are covered by end-to-end tests.
const SCENARIOS: &[u32] = &[75, 76];

/// Fails if a case has no test. A test name may contain several case numbers.
pub fn every_case_has_a_test(workspace: &Path) -> Result<()> {
    let mut named = BTreeSet::new();
    each_source(&workspace.join("crates"), &mut |_, text| {
        named.extend(numbers(text))
    })?;
    compare(&named)
}

/// Calls `visit` with the path and text of every Rust file below `directory`.
pub fn each_source(directory: &Path, visit: &mut impl FnMut(&Path, &str)) -> Result<()> {
    let mut directories = vec![directory.to_path_buf()];
    while let Some(directory) = directories.pop() {
        let entries =
            fs::read_dir(&directory).with_context(|| format!("{} cannot be read", directory.display()))?;
        for entry in entries {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|ext| ext == "rs") {
                let text = fs::read_to_string(&path)
                    .with_context(|| format!("{} cannot be read", path.display()))?;
                visit(&path, &text);
            }
        }
    }
    Ok(())
}

fn compare(named: &BTreeSet<u32>) -> Result<()> {
    let list = |numbers: Vec<u32>| numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
    let untested = CASES
        .iter()
        .filter(|n| !SCENARIOS.contains(n) && !named.contains(n));
    let untested: Vec<u32> = untested.copied().collect();
    if !untested.is_empty() {
        bail!(
            "no test is named after the cases {}: write `fn case_NN_…`",
            list(untested)
        );
    }
    let unknown: Vec<u32> = named.iter().filter(|n| !CASES.contains(n)).copied().collect();
    if !unknown.is_empty() {
        bail!("tests refer to unknown cases {}", list(unknown));
    }
    Ok(())
}

/// The numbers in the names of functions: `case_05_…`, `case_29_30_…`.
fn numbers(text: &str) -> Vec<u32> {
    let mut found = Vec::new();
    for line in text.lines() {
        let line = line.trim_start();
        let name = line
            .strip_prefix("async ")
            .unwrap_or(line)
            .strip_prefix("fn case_");
        let parts = name.into_iter().flat_map(|name| name.split('_'));
        found.extend(parts.map_while(|part| part.parse::<u32>().ok()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_numbers_come_from_function_names() {
        let text = "fn case_05_x() {}\n    async fn case_29_30_y_7() {}\n// fn case_99_z\nlet case_4_a = 1;";
        assert_eq!(numbers(text), [5, 29, 30]);
    }

    #[test]
    fn untested_and_unknown_cases_are_reported() {
        let mut all: BTreeSet<u32> = CASES.iter().copied().filter(|n| !SCENARIOS.contains(n)).collect();
        compare(&all).expect("all are there");
        all.remove(&17);
        let error = compare(&all).expect_err("17 is missing").to_string();
        assert!(error.contains("17"), "{error}");
        all.extend([17, 13]);
        let error = compare(&all).expect_err("13 is not a case").to_string();
        assert!(error.contains("13"), "{error}");
    }
}
