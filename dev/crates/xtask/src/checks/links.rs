//! Checks that every relative link in the Markdown documentation, and every citation of a documentation heading
//! in a source file, points to an existing file and heading. Also checks the files and tests that the
//! specification names, and the tests that the design pages name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// The files and directories that are checked.
const ROOTS: [&str; 8] = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "charts",
    "crates",
    "dev",
    "docs",
    "examples",
];

/// A code span with one of these prefixes is a metric, although it looks like the name of a test.
const METRIC_PREFIXES: [&str; 3] = ["kopiur_", "cozystack_backup_", "holdfast_"];

/// Fails with a list of the broken relative links.
pub fn links_resolve(workspace: &Path) -> Result<()> {
    let mut broken = Vec::new();
    let all_tests = functions(workspace, |_| true)?;
    for file in files(workspace)? {
        let text = fs::read_to_string(&file)?;
        let (links, base) = if file.extension().is_some_and(|extension| extension == "md") {
            (relative_links(&text), file.clone())
        } else {
            // A citation is relative to the workspace, like a link in the README.
            (citations(&text), workspace.join("README.md"))
        };
        if file.ends_with("docs/specification.md") {
            broken.extend(missing_code(workspace, &text)?);
        }
        let relative = file.strip_prefix(workspace).unwrap_or(&file).display();
        if file.ends_with("docs/design.md") || file.starts_with(workspace.join("docs/design")) {
            for span in text.split('`').skip(1).step_by(2) {
                if is_test_name(span) && !all_tests.contains(span) {
                    broken.push(format!("the test {span} in {relative}"));
                }
            }
        }
        for link in links {
            if !resolves(&base, link) {
                broken.push(format!("{link} in {relative}"));
            }
        }
    }
    if !broken.is_empty() {
        bail!("broken links: {}; correct or remove them", broken.join(", "));
    }
    Ok(())
}

/// The code spans of `page` that name a missing file in `crates/`, or a test that is missing from the default tier.
fn missing_code(workspace: &Path, page: &str) -> Result<Vec<String>> {
    let tests = functions(workspace, |attribute| !attribute.contains("\"slow"))?;
    let mut missing = Vec::new();
    for span in page.split('`').skip(1).step_by(2) {
        if span.ends_with(".rs") && !workspace.join("crates").join(span).exists() {
            missing.push(format!("the file {span} in the specification"));
        } else if is_test_name(span) && !tests.contains(span) {
            missing.push(format!("the default-tier test {span} in the specification"));
        }
    }
    Ok(missing)
}

/// The names of the workspace's functions whose preceding line passes `filter`.
fn functions(workspace: &Path, filter: fn(&str) -> bool) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for file in files(workspace)? {
        let text = fs::read_to_string(file)?;
        for (attribute, line) in text.lines().zip(text.lines().skip(1)) {
            if let Some((_, signature)) = line.split_once("fn ")
                && filter(attribute)
            {
                names.extend(signature.split('(').next().map(str::to_owned));
            }
        }
    }
    Ok(names)
}

fn is_test_name(span: &str) -> bool {
    span.contains('_')
        && !METRIC_PREFIXES.iter().any(|prefix| span.starts_with(prefix))
        && span
            .chars()
            .all(|c| c == '_' || c.is_ascii_lowercase() || c.is_ascii_digit())
}

/// The Markdown and source files of the workspace.
pub(super) fn files(workspace: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for root in ROOTS {
        collect(&workspace.join(root), &mut files)?;
    }
    Ok(files)
}

/// Collects the Markdown and source files at or below `root`.
fn collect(root: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let extension = root.extension().and_then(|extension| extension.to_str());
    if root.is_dir() {
        for entry in fs::read_dir(root)? {
            collect(&entry?.path(), files)?;
        }
    } else if matches!(extension, Some("md" | "rs" | "yaml" | "tpl" | "sh")) {
        files.push(root.to_path_buf());
    }
    Ok(())
}

/// The targets of inline links that have no URL scheme.
fn relative_links(text: &str) -> Vec<&str> {
    text.match_indices("](")
        .filter_map(|(start, open)| text[start + open.len()..].split([')', '\n']).next())
        .filter(|link| !link.contains(':') && !link.is_empty())
        .collect()
}

/// The paths that start with `docs/` and name a heading.
fn citations(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c))
        .filter(|word| word.starts_with("docs/") && word.contains(".md#"))
        .map(|word| word.trim_end_matches('.'))
        .collect()
}

fn resolves(file: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match path {
        "" => file.to_path_buf(),
        path => file.parent().unwrap_or(file).join(path),
    };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| {
        text.lines()
            .filter_map(|line| line.strip_prefix('#'))
            .any(|heading| anchor_of(heading) == anchor)
    })
}

/// The URL fragment generated for a heading.
fn anchor_of(heading: &str) -> String {
    heading
        .trim_start_matches('#')
        .trim()
        .to_lowercase()
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_links_are_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let page = directory.path().join("docs/page.md");
        fs::create_dir_all(directory.path().join("docs")).expect("made");
        let good = "# The `page`: one\n[a](page.md) [b](../docs/page.md#the-page-one) [c](#the-page-one) [d](https://x.y)";
        fs::write(&page, good).expect("written");
        for other in ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"] {
            fs::write(directory.path().join(other), "").expect("written");
        }
        let source = directory.path().join("crates/lib.rs");
        fs::create_dir_all(directory.path().join("crates")).expect("made");
        let cite = |heading: &str| fs::write(&source, format!("// See {}#{heading}.", "docs/page.md"));
        cite("the-page-one").expect("written");
        links_resolve(directory.path()).expect("no broken links");
        fs::write(&page, format!("{good} [e](gone.md) [f](#gone)")).expect("written");
        cite("moved").expect("written");
        let error = links_resolve(directory.path())
            .expect_err("three broken links")
            .to_string();
        assert!(
            error.contains("gone.md in docs/page.md, #gone in docs/page.md"),
            "{error}"
        );
        assert!(error.contains("page.md#moved in crates/lib.rs"), "{error}");

        fs::write(
            &source,
            "#[test]\nfn is_quick() {}\n#[ignore = \"slow\"]\nfn is_slow() {}",
        )
        .expect("written");
        let missing = missing_code(
            directory.path(),
            "`lib.rs` `is_quick` `gone.rs` `is_slow` `is_gone` `pruned-by`",
        )
        .expect("read");
        assert_eq!(missing.len(), 3, "{missing:?}");
    }

    #[test]
    fn missing_tests_of_design_pages_are_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(directory.path().join("docs/design")).expect("made");
        fs::create_dir_all(directory.path().join("crates")).expect("made");
        for (path, text) in [
            ("README.md", "`is_not_checked`"),
            ("ARCHITECTURE.md", ""),
            ("CONTRIBUTING.md", ""),
            ("crates/lib.rs", "#[ignore = \"slow\"]\nfn is_slow() {}"),
            ("docs/design.md", "`is_gone`"),
            ("docs/design/page.md", "`is_slow` `holdfast_leader` `is_renamed`"),
        ] {
            fs::write(directory.path().join(path), text).expect("written");
        }
        let error = links_resolve(directory.path())
            .expect_err("two missing tests")
            .to_string();
        assert!(error.contains("is_gone in docs/design.md"), "{error}");
        assert!(error.contains("is_renamed in docs/design/page.md"), "{error}");
        assert_eq!(error.matches("the test ").count(), 2, "{error}");
    }
}
