//! Finds the code blocks of a Markdown page, their commands, and the comments that tell tests how to run them.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::output;

/// The pages whose `sh` and `console` blocks all run on a cluster.
const CLUSTER_PAGES: [&str; 6] = [
    "README.md",
    "docs/teams.md",
    "docs/tutorial.md",
    "docs/velero.md",
    "examples/mass-deletion/README.md",
    "examples/quota/README.md",
];

/// The root of the repository.
///
/// # Errors
/// If the program was not started by cargo.
pub fn checkout() -> Result<PathBuf> {
    let package =
        std::env::var_os("CARGO_MANIFEST_DIR").context("CARGO_MANIFEST_DIR is not set: use cargo")?;
    let root = Path::new(&package)
        .ancestors()
        .find(|path| path.join("Cargo.lock").exists());
    Ok(root.context("the package is in no workspace")?.to_owned())
}

/// A Markdown file.
#[derive(Debug)]
pub struct Page {
    /// Relative to the [`checkout`].
    pub path: String,
    pub(crate) text: String,
    pub blocks: Vec<Block>,
}

/// Where a page's test runs a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Simulator,
    Cluster,
}

/// A fenced code block.
#[derive(Debug, Default)]
pub struct Block {
    pub language: String,
    /// The nearest heading above the block.
    pub heading: String,
    /// The contents, without the indentation of the fence.
    pub text: String,
    /// `None` if the page's test does not run the block.
    pub place: Option<Place>,
    /// What happens before the block runs.
    pub(crate) given: Vec<String>,
    /// Of the last command. The others must succeed.
    pub(crate) exit_code: u8,
    pub(crate) indent: String,
    /// The lines of the contents in the page, counted from 0.
    pub(crate) lines: Range<usize>,
}

/// A command line of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// With its comment and continuation lines, and without the prompt.
    pub line: String,
    /// What the page shows below the command. `None` in an `sh` block.
    pub output: Option<String>,
    pub exit_code: u8,
}

impl Command {
    /// The answers that the shown output gives to the command's questions.
    pub fn answers(&self) -> Vec<String> {
        output::answers(self.output.as_deref().unwrap_or_default())
    }
}

impl Block {
    /// The commands of an `sh` or `console` block, and none of any other.
    pub fn commands(&self) -> Vec<Command> {
        let prompt = match self.language.as_str() {
            "sh" => "",
            "console" => "$ ",
            _ => return Vec::new(),
        };

        let mut commands: Vec<Command> = Vec::new();
        for line in self.text.lines() {
            if let Some(unfinished) = commands
                .last_mut()
                .filter(|last| last.line.ends_with(['\\', '|']))
            {
                unfinished.line += &format!("\n{line}");
            } else if let Some(line) = line.strip_prefix(prompt) {
                commands.push(Command {
                    line: line.to_owned(),
                    output: (!prompt.is_empty()).then(String::new),
                    exit_code: 0,
                });
            } else if let Some(output) = commands.last_mut().and_then(|last| last.output.as_mut()) {
                *output += &format!("{line}\n");
            }
        }

        if let Some(last) = commands.last_mut() {
            last.exit_code = self.exit_code;
        }
        commands
    }
}

impl Page {
    /// Reads the page at `path`, such as `docs/quota.md`.
    ///
    /// # Errors
    /// If the page cannot be read, or a test would not check the output or follow a comment in it.
    pub fn read(path: &str) -> Result<Self> {
        let text = std::fs::read_to_string(checkout()?.join(path));
        text.map_err(Into::into)
            .and_then(|text| Self::parse(path, text))
            .with_context(|| format!("cannot read {path}"))
    }

    pub(crate) fn parse(path: &str, text: String) -> Result<Self> {
        let mut blocks = Vec::new();
        let mut heading = "";
        let mut comments = Vec::new();

        let mut lines = text.lines().enumerate();
        while let Some((number, line)) = lines.next() {
            if line.starts_with('#') {
                heading = line.trim_start_matches(['#', ' ']);
            } else if let Some(comment) = line.trim().strip_prefix("<!-- ") {
                comments.extend(comment.strip_suffix(" -->"));
            } else if let Some(language) = line.trim_start().strip_prefix("```") {
                let indent = &line[..line.len() - line.trim_start().len()];
                let contents: Vec<_> = lines
                    .by_ref()
                    .map(|(_, line)| line.strip_prefix(indent).unwrap_or(line))
                    .take_while(|line| *line != "```")
                    .collect();

                let mut block = Block {
                    language: language.to_owned(),
                    heading: heading.to_owned(),
                    text: contents.iter().map(|line| format!("{line}\n")).collect(),
                    place: default_place(path, language),
                    indent: indent.to_owned(),
                    lines: number + 1..number + 1 + contents.len(),
                    ..Block::default()
                };
                apply_comments(&mut block, &mut comments).with_context(|| format!("line {}", number + 1))?;
                blocks.push(block);
            }
        }

        let path = path.to_owned();
        Ok(Self { path, text, blocks })
    }

    /// The contents of the blocks in `language`.
    pub fn code<'a>(&'a self, language: &'a str) -> impl Iterator<Item = &'a str> {
        let blocks = self.blocks.iter().filter(move |block| block.language == language);
        blocks.map(|block| block.text.as_str())
    }

    /// The blocks between `heading` and the next heading.
    pub fn section<'a>(&'a self, heading: &'a str) -> impl Iterator<Item = &'a Block> {
        self.blocks.iter().filter(move |block| block.heading == heading)
    }

    /// The commands of a [`Self::section`], with a line break after each.
    ///
    /// # Errors
    /// If there are none.
    pub fn script(&self, heading: &str) -> Result<String> {
        let commands = self.section(heading).flat_map(Block::commands);
        let script: String = commands.map(|command| command.line + "\n").collect();
        ensure!(
            !script.is_empty(),
            "{} has no commands under {heading:?}",
            self.path
        );
        Ok(script)
    }
}

fn default_place(path: &str, language: &str) -> Option<Place> {
    match language {
        "sh" | "console" if CLUSTER_PAGES.contains(&path) => Some(Place::Cluster),
        "console" => Some(Place::Simulator),
        _ => None,
    }
}

/// Takes the `comments` since the previous block. A situation is left for the next block that runs.
fn apply_comments(block: &mut Block, comments: &mut Vec<&str>) -> Result<()> {
    for comment in comments.iter() {
        if *comment == "on a cluster" {
            block.place = Some(Place::Cluster);
        } else if *comment == "not run" {
            ensure!(
                block.language != "console",
                "output must come from a test: use an sh block"
            );
            block.place = None;
        } else if let Some(code) = comment.strip_prefix("exit code: ") {
            block.exit_code = code.parse().context("the exit code is not a number")?;
        }
    }

    comments.retain(|comment| comment.starts_with("given: "));
    if block.place.is_some() {
        block.given = comments
            .drain(..)
            .map(|comment| comment.replacen("given: ", "", 1))
            .collect();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "\
## Task
<!-- given: a backup -->
```sh
# not a heading
prepare
```
<!-- exit code: 6 -->
1. Run:
   ```console
   $ first \\
       --flag
   Sure? Type yes to
   continue: yes
   $ second
   ```
## Other
<!-- on a cluster -->
```console
$ third
```
";

    #[test]
    fn comments_apply_to_the_next_block_and_a_situation_to_the_next_that_runs() {
        let page = Page::parse("docs/page.md", TEXT.to_owned()).unwrap();
        let places: Vec<_> = page.blocks.iter().map(|block| block.place).collect();
        assert_eq!(places, [None, Some(Place::Simulator), Some(Place::Cluster)]);
        assert_eq!(page.blocks[1].given, ["a backup"]);

        let [first, second] = page.blocks[1].commands().try_into().unwrap();
        assert_eq!(first.answers(), ["yes"]);
        assert_eq!((first.exit_code, second.exit_code), (0, 6));
        assert_eq!(
            page.script("Task").unwrap(),
            "# not a heading\nprepare\nfirst \\\n    --flag\nsecond\n"
        );
    }

    #[test]
    fn output_cannot_be_exempt_from_tests() {
        let text = "<!-- not run -->\n```console\n$ a\nb\n```\n";
        assert!(Page::parse("README.md", text.to_owned()).is_err());
    }
}
