//! Checks that every relative link in the Markdown documentation points to an existing file and heading.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// Fails with a list of the broken relative links.
pub fn links_resolve(workspace: &Path) -> Result<()> {
    let mut files = Vec::new();
    for root in ["README.md", "CONTRIBUTING.md", "docs", "examples", "charts"] {
        markdown(&workspace.join(root), &mut files)?;
    }
    let mut broken = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file)?;
        for link in relative_links(&text) {
            if !resolves(&file, link) {
                let relative = file.strip_prefix(workspace).unwrap_or(&file).display();
                broken.push(format!("{link} in {relative}"));
            }
        }
    }
    if !broken.is_empty() {
        bail!("broken links: {}; correct or remove them", broken.join(", "));
    }
    Ok(())
}

/// Collects the Markdown files at or below `root`.
fn markdown(root: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    if root.is_dir() {
        for entry in fs::read_dir(root)? {
            markdown(&entry?.path(), files)?;
        }
    } else if root.extension().is_some_and(|extension| extension == "md") {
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
        for other in ["README.md", "CONTRIBUTING.md", "examples.md", "charts.md"] {
            fs::write(directory.path().join(other), "").expect("written");
        }
        links_resolve(directory.path()).expect("no broken links");
        fs::write(&page, format!("{good} [e](gone.md) [f](#gone)")).expect("written");
        let error = links_resolve(directory.path())
            .expect_err("two broken links")
            .to_string();
        assert!(
            error.contains("gone.md in docs/page.md, #gone in docs/page.md"),
            "{error}"
        );
    }
}
