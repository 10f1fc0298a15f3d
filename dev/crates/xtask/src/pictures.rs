//! `cargo xtask pictures`: retakes the screenshots of the web console and the recording of the demo in `docs/`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::progress::ProgressStep;
use crate::sh::{self, cmd};
use crate::{cargo, cluster, paths};

/// The name of each page that the plugin's tests save, and the height of its picture in CSS pixels.
const SCREENSHOTS: [(&str, u32); 2] = [("held-deletion", 446), ("console", 660)];

/// Arguments of `cargo xtask pictures`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Take only the screenshots, which need no cluster.
    #[arg(long)]
    no_demo: bool,
}

pub fn run(args: &Args) -> Result<()> {
    ensure!(
        args.no_demo || (sh::available("asciinema") && sh::available("termtosvg")),
        "cannot record the demo: install the Debian packages asciinema and termtosvg, or pass --no-demo"
    );
    let workspace = paths::workspace()?;
    let scratch = workspace.join("target/pictures");
    // A file of an earlier run must not pass for a new one.
    if scratch.exists() {
        fs::remove_dir_all(&scratch)?;
    }
    fs::create_dir_all(&scratch)?;

    take_screenshots(&workspace, &scratch)?;
    if !args.no_demo {
        record_demo(&workspace, &scratch)?;
    }
    Ok(())
}

fn take_screenshots(workspace: &Path, scratch: &Path) -> Result<()> {
    cluster::chromium()?;
    let step = ProgressStep::start("taking the screenshots");
    let mut tests = cargo::command();
    tests
        .args("test --bin kubectl-holdfast console::tests::pictures -- --include-ignored".split(' '))
        .env("SAVE_CONSOLE_PAGES", scratch)
        .current_dir(workspace);
    sh::run_streaming("save the console's pages", &mut tests, |line| {
        step.note(line.trim())
    })?;

    for (name, height) in SCREENSHOTS {
        let page = scratch.join(format!("{name}.html"));
        // Chromium would take a picture of its error page.
        ensure!(page.exists(), "no test has saved {}", page.display());
        let flags = "--headless --hide-scrollbars --force-device-scale-factor=1.5";
        let mut chromium = cmd("chromium", flags.split(' '));
        chromium
            // Chromium's sandbox refuses to run as root.
            .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
            .arg(format!("--window-size=1200,{height}"))
            .arg(format!("--screenshot=docs/{name}.png"))
            .arg(page)
            .current_dir(workspace);
        sh::run(&format!("take docs/{name}.png"), &mut chromium)?;
    }
    step.done("taken");
    Ok(())
}

fn record_demo(workspace: &Path, scratch: &Path) -> Result<()> {
    let step = ProgressStep::start("recording the demo");
    let run = |action, program, args: &[&str]| {
        let mut command = cmd(program, args);
        command.envs([("TERM", "xterm-256color"), ("LC_ALL", "C.UTF-8")]);
        sh::run(action, command.env("WORKSPACE", workspace).current_dir(scratch))
    };

    // Standard error has the set-up and the spinners. asciinema exits with 0 even if the demo fails.
    let demo = r#"(cd "$WORKSPACE" && cargo xtask demo) 2> demo.log && touch passed"#;
    let record = ["rec", "--cols=100", "--rows=30", "--command", demo, "raw.cast"];
    run("record the demo", "asciinema", &record)?;
    ensure!(
        scratch.join("passed").exists(),
        "the demo failed:\n{}",
        sh::tail_of_file(&scratch.join("demo.log"), 12)
    );

    let cast = without_first_wait(&fs::read_to_string(scratch.join("raw.cast"))?)?;
    fs::write(scratch.join("demo.cast"), cast)?;
    let render = "render demo.cast demo.svg --template window_frame --min-frame-duration 100 \
                  --max-frame-duration 3000 --loop-delay 10000";
    run(
        "render the demo",
        "termtosvg",
        &render.split(' ').collect::<Vec<_>>(),
    )?;
    // The template shows bold green and yellow as dark grey.
    let svg = fs::read_to_string(scratch.join("demo.svg"))?
        .replace("#383830", "#a6e22e")
        .replace("#49483e", "#f4bf75");
    fs::write(workspace.join("docs/demo.svg"), svg)?;
    step.done("recorded");
    Ok(())
}

/// Moves the events of an asciicast, which follow its header line, so that the first is at the time 0.
fn without_first_wait(cast: &str) -> Result<String> {
    let (header, events) = cast.split_once('\n').context("the recording is empty")?;
    let mut lines = vec![header.to_owned()];
    let mut start = None;
    for event in events.lines() {
        let (time, kind, text): (f64, Value, Value) = serde_json::from_str(event)?;
        lines.push(serde_json::to_string(&(
            time - *start.get_or_insert(time),
            kind,
            text,
        ))?);
    }
    Ok(lines.join("\n"))
}
