//! The flags, progress display and report of the commands that create an object and wait for it.
//!
//! Progress goes to stderr: a bar on a terminal, and otherwise one line per change.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use holdfast_api::{conditions, names};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::connect::{Connection, scoped};
use crate::client::objects;
use crate::client::runs::{Run, create, message, needs_quota, title, validate};
use crate::client::text::printable;
use crate::terminal::output::{self, Output, print};
use crate::terminal::transcript;

/// Consecutive failed polls, one per second, after which waiting stops.
const MAX_POLL_ERRORS: u32 = 30;

/// Flags of the commands that create an object.
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    /// Name of the object to create, instead of the default one.
    #[arg(long)]
    pub name: Option<String>,
    /// Create nothing. Add -o yaml to print the manifest; `server` also runs admission checks.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "client", value_parser = ["client", "server"], value_name = "MODE")]
    pub dry_run: Option<String>,
    /// Wait for the result. Interrupting the wait does not cancel the work.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    pub wait: bool,
    /// How long to wait, such as 30m. Unlimited by default. A timeout does not cancel the work.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

impl Flags {
    /// Builds a manifest. A dry run gets a fixed name, because `kubectl apply` rejects `generateName`.
    pub fn manifest(&self, kind: &str, namespace: &str, base: &str, spec: Value) -> Value {
        let base: String = base.chars().take(40).collect();
        let base = base.trim_end_matches(['-', '.']);
        let (field, name) = match (&self.name, &self.dry_run) {
            (Some(name), _) => ("name", name.clone()),
            (None, Some(_)) => (
                "name",
                format!("{base}-{}", Timestamp::now().strftime("%Y%m%d-%H%M%S")),
            ),
            (None, None) => ("generateName", format!("{base}-")),
        };
        json!({
            "apiVersion": names::API_VERSION,
            "kind": kind,
            "metadata": { field: name, "namespace": namespace },
            "spec": spec,
        })
    }

    /// The output of `--dry-run`. Fails if a manifest is invalid.
    pub async fn preview<K: Run>(&self, connection: &Connection, manifests: &[Value]) -> Result<String> {
        let mut lines = String::new();
        for manifest in manifests {
            validate(manifest)?;
            if self.dry_run.as_deref() == Some("server") {
                create::<K>(connection, manifest, true).await?;
            }
            let object: K = serde_json::from_value(manifest.clone())?;
            lines.push_str(&format!("{} created (dry run)\n", title(&object)));
        }
        self.render(manifests, lines)
    }

    /// Prints the results. Fails if an object did not succeed.
    pub fn report<K: Run>(&self, objects: &[K]) -> Result<String> {
        let mut lines = String::new();
        let mut errors = Vec::new();
        for object in objects {
            let title = title(object);
            let message = message(object);
            match object.outcome() {
                None => lines.push_str(&format!("{title} created\n")),
                Some(true) => {
                    lines.push_str(&format!("{title} succeeded. {message}\n"));
                    let hooks = conditions::get(object.conditions(), conditions::HOOKS_SUCCEEDED);
                    if let Some(failed) = hooks.filter(|hooks| hooks.status == "False") {
                        transcript::warn(&printable(&failed.message));
                    }
                }
                Some(false) if !object.keeps_log() => errors.push(format!("{title} failed: {message}")),
                Some(false) => errors.push(format!(
                    "{title} failed: {message}\nSee the log: kubectl holdfast logs {title} -n {}",
                    object.namespace().unwrap_or_default()
                )),
            }
        }
        let text = self.render(objects, lines)?;
        if errors.is_empty() {
            return Ok(text);
        }
        print(&text)?;
        bail!("{}", errors.join("\n"))
    }

    fn render(&self, objects: &[impl Serialize], lines: String) -> Result<String> {
        match objects {
            _ if !self.output.is_structured() => Ok(output::wrap(&lines)),
            [one] => self.output.serialize(one),
            several => self.output.serialize(&output::list(several)),
        }
    }

    /// The output of `--dry-run` for manifests of different kinds: YAML documents, a JSON List, or one line for each.
    pub fn preview_all(&self, manifests: &[Value]) -> Result<String> {
        let line = |manifest: &Value| {
            let kind = manifest["kind"].as_str();
            let name = manifest["metadata"]["name"].as_str();
            format!(
                "{} {} created (dry run)\n",
                kind.unwrap_or_default(),
                name.unwrap_or_default()
            )
        };
        let document = |manifest: &Value| self.output.serialize(manifest).map(|text| format!("---\n{text}"));
        match self.output {
            Output::Yaml => manifests.iter().map(document).collect(),
            Output::Json => self.output.serialize(&output::list(manifests)),
            Output::Table | Output::Wide => Ok(manifests.iter().map(line).collect()),
        }
    }

    /// Prints a paragraph at once. It goes to stderr if stdout is for JSON or YAML.
    pub fn say(&self, text: &str) -> Result<()> {
        transcript::record(text.trim_end().to_owned());
        let text = output::wrap(text);
        if self.output.is_structured() {
            eprintln!("{text}");
            return Ok(());
        }
        print(&format!("{text}\n"))
    }

    /// The end of `--timeout`, counted from now.
    pub fn deadline(&self) -> Option<Instant> {
        deadline(self.timeout?)
    }
}

/// The end of a timeout. As in kubectl, 0 means unlimited.
pub fn deadline(timeout: SignedDuration) -> Option<Instant> {
    Instant::now()
        .checked_add(timeout.unsigned_abs())
        .filter(|_| !timeout.is_zero())
}

/// The error that [`wait`] returns when `--timeout` expires. The timeout does not cancel the operation in the cluster.
#[derive(Debug)]
pub struct TimedOut {
    title: String,
    message: String,
}

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timed out waiting for {}: {}", self.title, self.message)
    }
}

impl std::error::Error for TimedOut {}

/// Waits until the run ends, successfully or not. With `verbose`, changes are reported even without a terminal.
///
/// # Errors
/// Returns [`TimedOut`] if `deadline` passes. Returns another error if the object is deleted or the API server stays unreachable.
pub async fn wait<K: Run>(
    connection: &Connection,
    object: K,
    deadline: Option<Instant>,
    verbose: bool,
) -> Result<K> {
    wait_unless(connection, object, deadline, verbose, |_| false).await
}

/// Like [`wait`], but returns the unfinished object as soon as `gives_up` is true. It is asked at least once per second.
pub async fn wait_unless<K: Run>(
    connection: &Connection,
    mut object: K,
    deadline: Option<Instant>,
    verbose: bool,
    mut gives_up: impl FnMut(&K) -> bool,
) -> Result<K> {
    let title = title(&object);
    let namespace = object.namespace();
    let api = scoped::<K>(connection, namespace.as_deref());
    let bar = ProgressBar::new_spinner()
        .with_prefix(title.clone())
        .with_finish(ProgressFinish::AndClear);
    bar.set_style(ProgressStyle::with_template(
        "{spinner} {prefix} {elapsed}\n  {msg}",
    )?);
    bar.enable_steady_tick(Duration::from_millis(120));
    let mut errors = 0;
    let mut estimate = None;
    loop {
        transcript::update(|transcript| transcript.needs_quota = needs_quota(&object));
        if object.outcome().is_some() || gives_up(&object) {
            return Ok(object);
        }
        let message = message(&object);
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            bail!(TimedOut { title, message });
        }
        if verbose && bar.is_hidden() && bar.message() != message {
            eprintln!("{title}: {message}");
        }
        transcript::record(format!("{title}: {message}"));
        bar.set_message(message);
        if !bar.is_hidden()
            && let Some((done, total)) = object.progress(connection).await
        {
            if estimate.is_none() {
                estimate = Some(object.estimate(connection).await);
            }
            show_bytes(&bar, done, total, estimate.flatten())?;
        }
        objects::changed(&api, &object, Duration::from_secs(1)).await;
        match api.get_opt(&object.name_any()).await {
            Ok(found) => {
                let same = found.filter(|found| found.uid() == object.uid());
                object = same.with_context(|| format!("{title} was deleted before it finished"))?;
                errors = 0;
            }
            Err(_) if errors < MAX_POLL_ERRORS => errors += 1,
            Err(error) => {
                return Err(objects::failed(
                    "get",
                    &K::plural(&()),
                    namespace.as_deref(),
                    error,
                ));
            }
        }
    }
}

fn show_bytes(bar: &ProgressBar, done: i64, total: Option<i64>, estimate: Option<i64>) -> Result<()> {
    let (length, template) = match (total, estimate) {
        (Some(total), _) => (
            total,
            "{prefix} {bar:24} {bytes} of {total_bytes}, {elapsed}\n  {msg}",
        ),
        // Allow for some growth, and for kopia rounding its counts.
        (None, Some(estimate)) if done - done / 10 <= estimate => (
            estimate,
            "{prefix} {bar:24} {bytes} of about {total_bytes}, {elapsed}\n  {msg}",
        ),
        (None, _) => (done, "{spinner} {prefix} {bytes}, {elapsed}\n  {msg}"),
    };
    bar.set_style(ProgressStyle::with_template(template)?);
    bar.set_length(length.unsigned_abs());
    bar.set_position(done.unsigned_abs());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use indicatif::{ProgressDrawTarget, TermLike};

    use super::*;

    /// A terminal that records the text written to it.
    #[derive(Debug, Clone, Default)]
    struct Screen(Arc<Mutex<String>>);

    impl TermLike for Screen {
        fn width(&self) -> u16 {
            100
        }
        fn write_str(&self, text: &str) -> io::Result<()> {
            self.0.lock().unwrap().push_str(text);
            Ok(())
        }
        fn write_line(&self, text: &str) -> io::Result<()> {
            self.write_str(&format!("{text}\n"))
        }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn clear_line(&self) -> io::Result<()> {
            Ok(())
        }
        fn flush(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn progress_bar_shows_the_total_or_a_plausible_estimate() {
        const MIB: i64 = 1 << 20;
        // The bar has 24 cells.
        for (done, total, estimate, filled, text) in [
            (MIB, Some(4 * MIB), Some(MIB), 6, " 1.00 MiB of 4.00 MiB, "),
            (MIB, None, Some(2 * MIB), 12, " 1.00 MiB of about 2.00 MiB, "),
            (
                21 * MIB,
                None,
                Some(20 * MIB),
                24,
                " 21.00 MiB of about 20.00 MiB, ",
            ),
            (3 * MIB, None, Some(2 * MIB), 0, " snapshot/x 3.00 MiB, "),
            (MIB, None, None, 0, " snapshot/x 1.00 MiB, "),
        ] {
            let screen = Screen::default();
            let target = ProgressDrawTarget::term_like(Box::new(screen.clone()));
            let bar = ProgressBar::with_draw_target(None, target)
                .with_prefix("snapshot/x")
                .with_message("Job x is running.");
            show_bytes(&bar, done, total, estimate).unwrap();
            screen.0.lock().unwrap().clear();
            bar.force_draw();
            let drawn = screen.0.lock().unwrap().clone();
            assert!(
                drawn.contains(text) && drawn.contains("Job x is running."),
                "{drawn}"
            );
            assert_eq!(drawn.matches('█').count(), filled, "{drawn}");
        }
    }
}
