//! Runs the commands that the documentation gives a new user, against the current kubectl context.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use holdfast_pages::{Page, Shell, checkout};

const USAGE: &str = "usage:
  follow-docs install         builds the images, installs them on kind, and installs the plugin
  follow-docs readme FLAG...  follows the README on a disposable cluster, and adds each FLAG to `init`. It needs the
                              empty bucket my-bucket, with its keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.split_first() {
        Some((task, [])) if task == "install" => install(),
        Some((task, flags)) if task == "readme" => {
            let mut shell = Shell::new()?;
            shell.init_flags = flags.join(" ");
            shell.follow_readme()
        }
        Some(_) | None => bail!(USAGE),
    }
}

fn install() -> Result<()> {
    let page = Page::read("docs/install.md")?;
    for heading in ["Install on kind", "Install the plugin"] {
        let mut bash = Command::new("bash");
        let status = bash
            .args(["-exc", &page.script(heading)?])
            .current_dir(checkout()?)
            .status()?;
        ensure!(status.success(), "the commands under {heading:?} failed");
    }
    Ok(())
}
