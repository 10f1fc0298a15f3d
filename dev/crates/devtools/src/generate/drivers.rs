//! Generates the table of storage drivers in the guide `docs/sources.md`, whose other text is written by hand.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use holdfast_api::drivers::{DRIVERS, Driver, Fact};

use super::{Generated, cell};

const PAGE: &str = "docs/sources.md";
const START: &str = "<!-- `cargo xtask generate` writes this table from crates/api/src/drivers.rs. -->\n\n";

/// The guide, with the current table after its marker.
pub fn page(workspace: &Path) -> Result<Generated> {
    let text = fs::read_to_string(workspace.join(PAGE))?;
    let (before, rest) = text
        .split_once(START)
        .with_context(|| format!("{PAGE} lacks the line {START}"))?;
    let (_, after) = rest.split_once("\n\n").unwrap_or_default();

    let rows: String = DRIVERS.iter().map(row).collect();
    let head =
        "| Storage | Use | Copied file by file | Directory template | Source |\n|---|---|---|---|---|\n";
    Ok(Generated {
        path: PAGE.into(),
        content: format!("{before}{START}{head}{rows}\n{after}"),
    })
}

fn row(driver: &Driver) -> String {
    let mut methods = Vec::new();
    let mut template = Vec::new();
    for fact in driver.facts {
        if let Fact::FileByFile(method) = fact {
            methods.push(format!("`{method:?}`"));
        } else if let Fact::Directory(parameter, ..) = fact {
            template.push(format!("`{parameter}`"));
        } else if let Fact::UniqueUnless(parameter) = fact {
            template.push(format!("if `{parameter}` is false"));
        }
    }

    let Driver {
        name, advice, source, ..
    } = driver;
    format!(
        "| {name} | {} | {} | {} | {source} |\n",
        cell(advice),
        methods.join(", "),
        template.join(", ")
    )
}
