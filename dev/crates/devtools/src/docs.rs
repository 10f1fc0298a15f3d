//! `cargo xtask docs`: builds the documentation site with mdBook into `target/docs/book`.
//!
//! The pages are copied with the repository's layout, so the same relative links work on the site and in a
//! checkout. `docs/book/contents.txt` orders the pages.

pub mod reference;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::cluster::{self, tools};
use crate::deploy;
use crate::progress::{ProgressStep, print_line};
use crate::sh::{self, cmd};

/// Files and directories that the site contains or links to.
const SOURCES: [&str; 10] = [
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "LICENSE",
    "dev/README.md",
    "charts",
    "docs",
    "examples",
];

pub fn run(workspace: &Path) -> Result<()> {
    let mdbook = tools::find("mdbook")?;
    let mermaid = tools::find("mdbook-mermaid")?;
    let step = ProgressStep::start("building the site");
    let root = workspace.join("target/docs");
    let source = workspace.join("target/docs/src");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    for path in SOURCES {
        copy(&workspace.join(path), &source.join(path))?;
    }
    copy(&workspace.join("docs/book"), &root)?;
    let plugin = deploy::build_binaries(workspace, &step, &["kubectl-holdfast"], &[])?.remove(0);
    fs::write(source.join("docs/reference/cli.md"), reference::cli(&plugin)?)?;
    fs::create_dir_all(source.join("docs/reference/api"))?;
    for crd in holdfast_api::crd::all() {
        let page = format!("docs/reference/api/{}.md", crd.spec.names.plural);
        fs::write(source.join(page), reference::crd(&crd))?;
    }
    let contents = fs::read_to_string(root.join("contents.txt"))?;
    fs::write(source.join("SUMMARY.md"), summary(&source, &contents)?)?;
    sh::run("add the diagram renderer", cmd(&mermaid, ["install"]).arg(&root))?;
    let mut build = cmd(mdbook, ["build"]);
    build.arg(&root).env("PATH", cluster::path_with(&[mermaid])?);
    sh::run_streaming("build the site", &mut build, |line| print_line(line.trim()))?;
    step.done(root.join("book/index.html").display().to_string());
    Ok(())
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Copies a tree. A README becomes its directory's index page, and an example's page shows its manifests.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        return entries(from)?
            .iter()
            .try_for_each(|entry| copy(entry, &to.join(entry.strip_prefix(from)?)));
    }
    let (directory, destination) = from
        .parent()
        .zip(to.parent())
        .context("a file has no directory")?;
    fs::create_dir_all(destination)?;
    if from.extension().is_none_or(|extension| extension != "md") {
        return Ok(fs::copy(from, to).map(drop)?);
    }
    let mut text = fs::read_to_string(from)?
        .replace("README.md)", "index.md)")
        .replace("README.md#", "index.md#");
    if directory
        .ancestors()
        .take(2)
        .any(|parent| parent.ends_with("examples"))
    {
        for manifest in entries(directory)?
            .iter()
            .filter(|path| path.extension().is_some_and(|e| e == "yaml"))
        {
            let name = manifest.strip_prefix(directory)?.display();
            text.push_str(&format!(
                "\n## {name}\n\n```yaml\n{}```\n",
                fs::read_to_string(manifest)?
            ));
        }
    }
    let page = if from.ends_with("README.md") {
        destination.join("index.md")
    } else {
        to.to_owned()
    };
    Ok(fs::write(page, text)?)
}

/// The path and the label of each entry of `contents.txt`. A section has the path `#`, and a label can be empty.
fn navigation(contents: &str) -> impl Iterator<Item = (&str, &str)> {
    contents
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with("//"))
        .map(|line| line.split_once(' ').unwrap_or((line, "")))
}

/// Whether `contents.txt` has a line for this page.
fn is_listed(contents: &str, page: &str) -> bool {
    navigation(contents).any(|(path, _)| path == page)
}

/// The file names of a directory's pages, except its index.
fn page_names(directory: &Path) -> Result<Vec<String>> {
    let paths = entries(directory)?;
    let pages = paths
        .iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let names = pages.filter_map(|path| path.file_name()?.to_str());
    Ok(names
        .filter(|name| !matches!(*name, "index.md" | "README.md"))
        .map(str::to_owned)
        .collect())
}

/// The text of `docs/README.md`: the site's navigation, without the pages that a checkout lacks.
///
/// # Errors
/// If `contents.txt` or a page is unreadable, or a page has no title.
pub fn index(workspace: &Path) -> Result<String> {
    let contents = fs::read_to_string(workspace.join("docs/book/contents.txt"))?;
    let mut index =
        "# Documentation\n\n<!-- `cargo xtask generate` writes this page from book/contents.txt. -->\n\n"
            .to_owned();
    let item = |page: &str, label: &str| -> Result<String> {
        let link = page
            .strip_prefix("docs/")
            .map_or(format!("../{page}"), str::to_owned);
        Ok(format!(
            "- [{}]({link})\n",
            label_or_title(label, &workspace.join(page))?
        ))
    };
    for (path, label) in navigation(&contents) {
        let page = path.replace("index.md", "README.md");
        if path == "#" {
            index.push_str(&format!("\n## {label}\n\n"));
        } else if let Some(directory) = path.strip_suffix('*') {
            if !workspace.join(directory).exists() {
                continue;
            }
            let indent = if label.is_empty() { "" } else { "  " };
            if !label.is_empty() {
                index.push_str(&format!("- {label}\n"));
            }
            for name in page_names(&workspace.join(directory))? {
                let page = format!("{directory}{name}");
                if !is_listed(&contents, &page) {
                    index.push_str(&format!("{indent}{}", item(&page, "")?));
                }
            }
        } else if page != "docs/README.md" && workspace.join(&page).exists() {
            index.push_str(&item(&page, label)?);
        }
    }
    Ok(index)
}

/// Converts `contents.txt` to mdBook's `SUMMARY.md`, and writes the index pages of directories.
fn summary(source: &Path, contents: &str) -> Result<String> {
    let mut summary = "# Summary\n".to_owned();
    for (path, label) in navigation(contents) {
        if path == "#" {
            summary.push_str(&format!("\n# {label}\n\n"));
            continue;
        }
        let Some(directory) = path.strip_suffix('*') else {
            let label = label_or_title(label, &source.join(path))?;
            summary.push_str(&format!("- [{label}]({path})\n"));
            continue;
        };
        let mut index = format!("# {label}\n\n");
        let indent = if label.is_empty() { "" } else { "  " };
        if !label.is_empty() {
            summary.push_str(&format!("- [{label}]({directory}index.md)\n"));
        }
        for name in page_names(&source.join(directory))? {
            let page = format!("{directory}{name}");
            let title = title(&source.join(&page))?;
            index.push_str(&format!("- [{title}]({name})\n"));
            if !is_listed(contents, &page) {
                summary.push_str(&format!("{indent}- [{title}]({page})\n"));
            }
        }
        let index_page = source.join(directory).join("index.md");
        if !index_page.exists() {
            fs::write(index_page, index)?;
        }
    }
    Ok(summary)
}

fn label_or_title(label: &str, page: &Path) -> Result<String> {
    if label.is_empty() {
        title(page)
    } else {
        Ok(label.to_owned())
    }
}

fn title(page: &Path) -> Result<String> {
    let text = fs::read_to_string(page).with_context(|| format!("cannot read {}", page.display()))?;
    let heading = text.lines().find_map(|line| line.strip_prefix("# "));
    heading
        .map(str::to_owned)
        .with_context(|| format!("{} has no title", page.display()))
}
