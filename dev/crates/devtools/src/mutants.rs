//! `cargo xtask mutants`: runs mutation testing on the deletion rules in `holdfast-core` and records the
//! results in `dev/mutants.json`.
//!
//! Fails if fewer than 90% of mutants are caught (timeouts count as caught), or if a survivor has no
//! justification.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};

use crate::progress::{Step, print_line};
use crate::{cargo, paths, sh};

/// The release of cargo-mutants.
const VERSION: &str = "27.1.0";
/// The mutated source directory.
const SOURCE: &str = "crates/core/src/deletion/";
/// Results and justifications.
const RECORD: &str = "dev/mutants.json";
/// The differential and property tests run one in this many cases.
const EVERY: &str = "40";
/// Minimum percentage of caught mutants.
const MIN_PERCENT: usize = 90;

/// Arguments of `cargo xtask mutants`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only this file below crates/core/src/deletion, such as guard.rs; may be repeated.
    #[arg(long = "file")]
    files: Vec<String>,
    /// Import an earlier run from this directory containing outcomes.json.
    #[arg(long, value_name = "FOLDER")]
    from: Option<PathBuf>,
}

/// The file [`RECORD`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    tool: String,
    /// Files without a recorded result.
    #[serde(default)]
    without_result: Vec<String>,
    files: BTreeMap<String, FileResults>,
}

/// The mutation results of one file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileResults {
    /// A test failed.
    caught: usize,
    /// The tests timed out.
    timeout: usize,
    /// The mutant did not compile.
    unviable: usize,
    survived: Vec<Survivor>,
}

/// A mutant that no test caught.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Survivor {
    /// Line number and mutation.
    mutant: String,
    /// Why the mutant is harmless.
    why: String,
}

impl Survivor {
    /// The mutation without its line number, which changes with unrelated edits.
    fn change(&self) -> &str {
        self.mutant
            .split_once(": ")
            .map_or(&self.mutant, |(_, rest)| rest)
    }
}

#[derive(Deserialize)]
struct Outcomes {
    outcomes: Vec<Outcome>,
}

#[derive(Deserialize)]
struct Outcome {
    scenario: serde_json::Value,
    summary: String,
}

/// Runs `cargo xtask mutants`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    let directory = match &args.from {
        Some(directory) => directory.clone(),
        None => mutate(&workspace, &args.files)?,
    };
    let text = std::fs::read(directory.join("outcomes.json"))
        .with_context(|| format!("{} has no outcomes.json", directory.display()))?;
    let mut found = read(&serde_json::from_slice::<Outcomes>(&text)?)?;
    if !args.files.is_empty() {
        found.retain(|file, _| args.files.contains(file));
    }
    let mut record = load(&workspace)?;
    record.tool = format!("cargo-mutants {VERSION}");
    for (file, results) in found {
        let known = record.files.remove(&file).unwrap_or_default();
        record.files.insert(file, carry_over(results, &known));
    }
    // Drop deleted files.
    record
        .files
        .retain(|file, _| workspace.join(SOURCE).join(file).is_file());
    record.without_result = without_result(&workspace, &record)?;
    let mut text = serde_json::to_string_pretty(&record)?;
    text.push('\n');
    std::fs::write(workspace.join(RECORD), text)?;
    print_line(format!(
        "wrote {RECORD}; run `cargo xtask generate` to update the reference page"
    ));
    verify(&record)
}

/// Runs cargo-mutants and returns its output directory.
fn mutate(workspace: &Path, files: &[String]) -> Result<PathBuf> {
    let version = sh::run(
        "ask for cargo-mutants",
        cargo::command().args(["mutants", "--version"]),
    );
    if !version.is_ok_and(|output| output.trim().ends_with(VERSION)) {
        let step = Step::start("installing cargo-mutants");
        let mut install = cargo::command();
        install.args(["install", "cargo-mutants", "--locked", "--version", VERSION]);
        sh::run_streaming("install cargo-mutants", &mut install, |line| {
            step.note(line.trim())
        })?;
        step.done("installed cargo-mutants");
    }
    let out = workspace.join("target/mutants");
    let mut command = Command::new("nice");
    command
        .current_dir(workspace)
        .args(["-n", "19", "cargo", "mutants"]);
    command.args([
        "--package=holdfast-core",
        "--profile=mutants",
        "--no-shuffle",
        "--colors=never",
    ]);
    if files.is_empty() {
        command.args(["--file", &format!("{SOURCE}**")]);
    }
    for file in files {
        command.args(["--file", &format!("{SOURCE}{file}")]);
    }
    // For speed, the exhaustive tests check only a sample, and the differential test's self-check is skipped.
    for target in ["--lib", "--test=core_tests"] {
        command.arg(format!("--cargo-arg={target}"));
    }
    command.arg("--output").arg(&out);
    command.args(["--minimum-test-timeout=30", "--", "--", "--skip=ten_wrong"]);
    command.args(["deletion::", "differential::"]);
    command.env("HOLDFAST_EVERY", EVERY);
    command.env("CARGO_TARGET_DIR", out.join("build"));
    let step = Step::start("testing mutants of core::deletion");
    let shown = format!("{command:?}");
    let status = command
        .status()
        .with_context(|| format!("{shown} could not be started"))?;
    // Exit code 2 means missed mutants, 3 means timeouts.
    if !matches!(status.code(), Some(0 | 2 | 3)) {
        bail!("could not change core::deletion: {shown} ended with {status}");
    }
    step.done("all changes are tried");
    Ok(out.join("mutants.out"))
}

fn load(workspace: &Path) -> Result<Record> {
    let path = workspace.join(RECORD);
    if !path.is_file() {
        return Ok(Record::default());
    }
    let text = std::fs::read(&path).with_context(|| format!("{} cannot be read", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("cannot parse {}", path.display()))
}

fn read(outcomes: &Outcomes) -> Result<BTreeMap<String, FileResults>> {
    let mut files: BTreeMap<String, FileResults> = BTreeMap::new();
    for outcome in &outcomes.outcomes {
        let mutant = &outcome.scenario["Mutant"];
        let (Some(name), Some(file)) = (mutant["name"].as_str(), mutant["file"].as_str()) else {
            // The baseline.
            continue;
        };
        let file = file
            .strip_prefix(SOURCE)
            .with_context(|| format!("{file} is not in {SOURCE}"))?;
        let results = files.entry(file.to_owned()).or_default();
        match outcome.summary.as_str() {
            "CaughtMutant" => results.caught += 1,
            "Timeout" => results.timeout += 1,
            "Unviable" => results.unviable += 1,
            "MissedMutant" => {
                // crates/…/ack.rs:112:28: replace || with && in parse
                let mut parts = name.splitn(4, ':').skip(1);
                let line = parts.next();
                let change = parts.nth(1);
                results.survived.push(Survivor {
                    mutant: format!("{}:{}", line.unwrap_or("?"), change.unwrap_or(name)),
                    why: String::new(),
                });
            }
            other => bail!("{name} has the unknown outcome {other:?}"),
        }
    }
    if files.is_empty() {
        bail!("the run produced no mutants");
    }
    Ok(files)
}

/// Keeps the justifications of mutants that still survive.
fn carry_over(mut results: FileResults, known: &FileResults) -> FileResults {
    for survivor in &mut results.survived {
        let same = known
            .survived
            .iter()
            .find(|old| old.change() == survivor.change());
        if let Some(old) = same {
            survivor.why.clone_from(&old.why);
        }
    }
    results
}

/// Fails if too few mutants were caught or a survivor has no justification.
fn verify(record: &Record) -> Result<()> {
    let unjustified: BTreeSet<String> = record
        .files
        .iter()
        .flat_map(|(file, results)| results.survived.iter().map(move |survivor| (file, survivor)))
        .filter(|(_, survivor)| survivor.why.trim().is_empty())
        .map(|(file, survivor)| format!("{file}:{}", survivor.mutant))
        .collect();
    let (first_seen, all) = record.files.values().fold((0, 0), |(first_seen, all), results| {
        (first_seen + results.first_seen(), all + results.all())
    });
    print_line(format!("{first_seen} of {all} mutants were caught"));
    if all == 0 || first_seen * 100 < all * MIN_PERCENT {
        bail!("{first_seen} of {all} mutants were caught, less than {MIN_PERCENT}%: add tests");
    }
    if !unjustified.is_empty() {
        let list: Vec<String> = unjustified.into_iter().collect();
        bail!(
            "add a test for these mutants, or justify them in {RECORD}:\n  {}",
            list.join("\n  ")
        );
    }
    Ok(())
}

impl FileResults {
    fn first_seen(&self) -> usize {
        self.caught + self.timeout
    }

    fn all(&self) -> usize {
        self.first_seen() + self.survived.len()
    }
}

/// The page, for `cargo xtask generate`.
pub fn page(workspace: &Path) -> Result<String> {
    let record = load(workspace)?;
    let share = |results: &[&FileResults]| {
        let (first_seen, all) = results.iter().fold((0, 0), |(first_seen, all), f| {
            (first_seen + f.first_seen(), all + f.all())
        });
        format!(
            "{first_seen} of {all} ({:.1} %)",
            100.0 * first_seen as f64 / (all.max(1)) as f64
        )
    };
    let mut text = String::from(
        "# Mutation testing\n\n`cargo xtask mutants` mutates `core::deletion` in one place at a time \
         and runs the deletion tests of\n`holdfast-core`. These are the latest results for each file, \
         from ",
    );
    let everything: Vec<&FileResults> = record.files.values().collect();
    let _ = write!(text, "{}: {} caught.\n\n", record.tool, share(&everything));
    text.push_str("| file | caught | survived | does not compile |\n|---|---|---|---|\n");
    for (file, results) in &record.files {
        let _ = writeln!(
            text,
            "| `{file}` | {} | {} | {} |",
            share(&[results]),
            results.survived.len(),
            results.unviable
        );
    }
    text.push_str("\nA change that does not compile is not counted.");
    if !record.without_result.is_empty() {
        let _ = write!(
            text,
            " Files without a result: {}.",
            record.without_result.join(", ")
        );
    }
    text.push_str(
        "\n\n## Surviving mutants and why they are harmless\n\n| file | line and change | why \
     |\n|---|---|---|\n",
    );
    for (file, results) in &record.files {
        for survivor in &results.survived {
            let cell = |text: &str| text.replace('|', "\\|");
            let _ = writeln!(
                text,
                "| `{file}` | `{}` | {} |",
                cell(&survivor.mutant),
                cell(&survivor.why)
            );
        }
    }
    Ok(text)
}

/// Files without a recorded result.
fn without_result(workspace: &Path, record: &Record) -> Result<Vec<String>> {
    let root = workspace.join(SOURCE);
    let mut found = Vec::new();
    let mut directories = vec![root.clone()];
    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(&directory) else {
            continue;
        };
        for entry in entries {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let name = path.strip_prefix(&root).unwrap_or(&path).display().to_string();
            // These files contain no logic to mutate.
            if !record.files.contains_key(&name) && !["mod.rs", "settings.rs"].contains(&name.as_str()) {
                found.push(format!("`{name}`"));
            }
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn outcomes(summaries: &[&str]) -> Outcomes {
        let one = |summary: &&str| {
            json!({
                "summary": summary,
                "scenario": { "Mutant": {
                    "name": format!("{SOURCE}ack.rs:112:28: replace || with && in parse"),
                    "file": format!("{SOURCE}ack.rs"),
                } },
            })
        };
        let mut all = vec![json!({ "summary": "Success", "scenario": "Baseline" })];
        all.extend(summaries.iter().map(one));
        serde_json::from_value(json!({ "outcomes": all })).expect("outcomes")
    }

    #[test]
    fn results_are_grouped_by_file_and_keep_justifications() {
        let found = read(&outcomes(&[
            "CaughtMutant",
            "Timeout",
            "Unviable",
            "MissedMutant",
        ]))
        .expect("read");
        let results = &found["ack.rs"];
        assert_eq!((results.first_seen(), results.all(), results.unviable), (2, 3, 1));
        assert_eq!(results.survived[0].mutant, "112: replace || with && in parse");
        let known = FileResults {
            survived: vec![Survivor {
                mutant: "90: replace || with && in parse".to_owned(),
                why: "the parser refuses it".to_owned(),
            }],
            ..FileResults::default()
        };
        let found = read(&outcomes(&["MissedMutant"])).expect("read");
        let results = found.into_values().next().expect("one file");
        assert_eq!(
            carry_over(results, &known).survived[0].why,
            "the parser refuses it"
        );
        assert!(read(&outcomes(&[])).is_err(), "nothing ran");
        assert!(read(&outcomes(&["SomethingNew"])).is_err());
    }

    #[test]
    fn low_score_or_unjustified_survivor_fails() {
        let record = |caught: usize, why: &str| {
            let survived = vec![Survivor {
                mutant: "1: x".to_owned(),
                why: why.to_owned(),
            }];
            let results = FileResults {
                caught,
                survived,
                ..FileResults::default()
            };
            Record {
                tool: String::new(),
                without_result: Vec::new(),
                files: [("a.rs".to_owned(), results)].into(),
            }
        };
        assert!(verify(&record(9, "harmless")).is_ok());
        assert!(verify(&record(8, "harmless")).is_err());
        assert!(verify(&record(9, " ")).is_err());
        assert!(verify(&Record::default()).is_err());
    }

    #[test]
    fn recorded_results_pass() {
        let workspace = paths::workspace().expect("a checkout");
        let record = load(&workspace).expect("the record");
        verify(&record).expect("good");
        let listed: BTreeSet<String> = record.files.into_keys().collect();
        assert!(
            listed.contains("guard.rs") && listed.contains("wave.rs"),
            "{listed:?}"
        );
    }
}
