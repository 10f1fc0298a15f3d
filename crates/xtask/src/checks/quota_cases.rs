//! Checks that every numbered storage-quota test case has a test, and that no test uses an unknown number.
//!
//! A test declares its cases in its doc comment (`/// Cases real 24, ledger 15 and 25: …`) or name (`fn
//! case_ledger_9_…`). Cases in the `real` group need a test against a real API server.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail};

use super::cases::each_source;

/// Against a real kube-apiserver and kube-controller-manager.
const REAL: &str = "real";

/// Case numbers by group. Gaps were never assigned. `gate` numbers the rows of the admission decision table.
const CASES: &[(&str, &[u32])] = &[
    (
        REAL,
        &[
            1, 2, 3, 4, 5, 7, 8, 9, 10, 11, 12, 14, 15, 16, 17, 18, 19, 21, 22, 23, 24, 25, 27, 28,
        ],
    ),
    ("gate", &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]),
    (
        "ledger",
        &[
            1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 13, 14, 15, 16, 18, 19, 21, 22, 23, 25,
        ],
    ),
    ("webhook", &[1, 2, 3, 4, 5, 7, 8, 9, 10, 11, 13, 14, 15]),
];
/// Directories of the tests that use a real API server.
const REAL_TESTS: &[&str] = &[
    "crates/operator/tests/quota",
    "crates/operator/tests/quota_keys",
    "crates/e2e/tests",
];

/// A group and a case number.
type Case = (&'static str, u32);

/// Fails if a case has no test or a test names an unknown case.
pub fn every_quota_case_has_a_test(workspace: &Path) -> Result<()> {
    let mut named = BTreeSet::new();
    each_source(&workspace.join("crates"), &mut |path, text| {
        let is_real = REAL_TESTS
            .iter()
            .any(|directory| path.starts_with(workspace.join(directory)));
        named.extend(tested(text).into_iter().map(|case| (case, is_real)));
    })?;
    compare(&named)
}

/// `named` pairs each declared case with whether its test uses a real API server.
fn compare(named: &BTreeSet<(Case, bool)>) -> Result<()> {
    let list = |cases: Vec<Case>| {
        let words = cases.iter().map(|(group, number)| format!("{group} {number}"));
        words.collect::<Vec<_>>().join(", ")
    };
    let all: Vec<Case> = CASES
        .iter()
        .flat_map(|(group, numbers)| numbers.iter().map(|number| (*group, *number)))
        .collect();
    let is_tested =
        |case: &Case| named.contains(&(*case, true)) || (case.0 != REAL && named.contains(&(*case, false)));
    let untested: Vec<Case> = all.iter().filter(|case| !is_tested(case)).copied().collect();
    if !untested.is_empty() {
        bail!(
            "no test covers the quota cases {}: add `/// Case real 7: …` to a test (`real` cases must \
             be in {})",
            list(untested),
            REAL_TESTS.join(", ")
        );
    }
    let unknown: BTreeSet<Case> = named
        .iter()
        .map(|(case, _)| *case)
        .filter(|case| !all.contains(case))
        .collect();
    if !unknown.is_empty() {
        bail!(
            "tests refer to unknown quota cases {}",
            list(unknown.into_iter().collect())
        );
    }
    Ok(())
}

/// The cases declared by the test functions in `text`.
fn tested(text: &str) -> Vec<Case> {
    let mut found = Vec::new();
    let mut declared = Vec::new();
    let mut is_test = false;
    for line in text.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("///") {
            declared.extend(cases_in_comment(comment));
        } else if line.starts_with("#[") {
            is_test |= ["#[test]", "#[tokio::test"]
                .iter()
                .any(|test| line.starts_with(test));
        } else {
            if let Some(name) = line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ")
                && is_test
            {
                found.append(&mut declared);
                found.extend(case_in_name(name));
            }
            declared.clear();
            is_test = false;
        }
    }
    found
}

/// `Cases real 24, ledger 15 and 25: …`
fn cases_in_comment(comment: &str) -> Vec<Case> {
    let mut words = comment.split_whitespace();
    let mut cases = Vec::new();
    if !matches!(words.next(), Some("Case" | "Cases")) {
        return cases;
    }
    let mut group = None;
    for word in words {
        let bare = word.trim_end_matches([',', ':', '.']);
        if let Some((list, _)) = CASES.iter().find(|(list, _)| *list == bare) {
            group = Some(*list);
        } else if let (Some(group), Ok(number)) = (group, bare.parse()) {
            cases.push((group, number));
        } else if bare != "and" {
            break;
        }
        if word.ends_with([':', '.']) {
            break;
        }
    }
    cases
}

/// `case_ledger_9_…`
fn case_in_name(name: &str) -> Option<Case> {
    let (list, rest) = name.strip_prefix("case_")?.split_once('_')?;
    let (list, _) = CASES.iter().find(|(known, _)| *known == list)?;
    let number = rest.split('_').next()?.parse().ok()?;
    Some((*list, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_come_from_test_comments_and_names() {
        let text = "/// Cases real 24, ledger 15 and 25: a namespace of 7.\n/// More words about 3.\n#[tokio::test]\n\
                    async fn one() {\n/// Case real 16, and a second writer of 5.\n#[test]\nfn two() {}\n\
                    #[test]\nfn case_ledger_9_a_claim_of_4() {}\n\
                    /// Case gate 1.\nfn no_test() {}\n/// Case gate 2.\nconst X: u8 = 1;\n#[test]\nfn three() {}\n\
                    fn case_gate_3_is_no_test() {}\n/// Case 82: of another list.\n#[test]\nfn case_05_x() {}";
        assert_eq!(
            tested(text),
            [
                ("real", 24),
                ("ledger", 15),
                ("ledger", 25),
                ("real", 16),
                ("ledger", 9)
            ]
        );
    }

    fn all() -> BTreeSet<(Case, bool)> {
        let group_cases = |(group, numbers): &(&'static str, &'static [u32])| {
            let group = *group;
            numbers
                .iter()
                .map(move |number| ((group, *number), group == REAL))
        };
        CASES.iter().flat_map(group_cases).collect()
    }

    #[test]
    fn untested_case_is_reported() {
        compare(&all()).expect("all are there");
        for missing in [("ledger", 9), ("webhook", 14), ("gate", 6), (REAL, 28)] {
            let mut named = all();
            named.retain(|(case, _)| *case != missing);
            let error = compare(&named).expect_err("it is missing").to_string();
            assert!(error.contains(&format!("{} {}", missing.0, missing.1)), "{error}");
        }
    }

    #[test]
    fn real_case_needs_a_real_api_server() {
        let mut named = all();
        assert!(named.remove(&((REAL, 21), true)) && named.insert(((REAL, 21), false)));
        let error = compare(&named)
            .expect_err("no test uses a real API server")
            .to_string();
        assert!(error.contains("real 21"), "{error}");
    }

    #[test]
    fn unknown_case_is_reported() {
        let mut named = all();
        named.insert((("ledger", 11), false));
        let error = compare(&named).expect_err("11 is not a case").to_string();
        assert!(error.contains("ledger 11"), "{error}");
    }
}
