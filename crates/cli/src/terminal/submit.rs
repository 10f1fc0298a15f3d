//! The flags and report of the commands that create an object and wait for it.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::conditions;
use holdfast_core::command::Command;
use jiff::SignedDuration;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde::Serialize;
use tokio::time::Instant;

use crate::backups::runs::{Outcome, Run, create, message, needs_quota, title, validate};
use crate::client::clock;
use crate::client::connect::{Connection, scoped};
use crate::client::failure::{Code, failure};
use crate::client::manifest::Manifest;
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::terminal::output::{self, Output, print};
use crate::terminal::progress::ProgressDisplay;
use crate::terminal::transcript;

/// The most characters of a default name before its random or time suffix.
const MAX_NAME_PREFIX: usize = 40;

/// Flags of the commands that create an object.
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    /// Name of the object to create, instead of the default one.
    #[arg(long)]
    pub name: Option<String>,
    /// Create nothing. Add -o yaml to print the manifest; `server` also runs admission checks.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "client", value_enum, value_name = "MODE")]
    pub dry_run: Option<DryRun>,
    /// Wait for the result. Interrupting the wait does not cancel the work.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    pub wait: bool,
    /// How long to wait, such as 30m. Unlimited by default. A timeout does not cancel the work.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
    /// Output format.
    #[arg(short, long, value_parser = Output::parser_with_name(), default_value = "table")]
    pub output: Output,
}

/// Where a dry run checks the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum DryRun {
    Client,
    Server,
}

impl Flags {
    /// The metadata of a new object whose default name starts with `base`.
    pub fn metadata(&self, namespace: &str, base: &str) -> ObjectMeta {
        let base: String = base.chars().take(MAX_NAME_PREFIX).collect();
        let base = base.trim_end_matches(['-', '.']);

        match (&self.name, &self.dry_run) {
            (Some(name), _) => objects::metadata(namespace, name),
            // `kubectl apply` rejects `generateName`.
            (None, Some(_)) => {
                let time = clock::now().strftime("%Y%m%d-%H%M%S");
                objects::metadata(namespace, &format!("{base}-{time}"))
            }
            (None, None) => ObjectMeta {
                generate_name: Some(format!("{base}-")),
                namespace: Some(namespace.to_owned()),
                ..ObjectMeta::default()
            },
        }
    }

    /// The output of `--dry-run`. Fails if an object is invalid.
    pub async fn preview<K: Run>(&self, connection: &Connection, objects: &[K]) -> Result<String> {
        let mut lines = String::new();
        let mut manifests = Vec::new();
        for object in objects {
            validate(object)?;
            if self.dry_run == Some(DryRun::Server) {
                create(connection, object, RequestMode::DryRun).await?;
            }
            lines.push_str(&format!("{} created (dry run)\n", title(object)));
            manifests.push(Manifest::of(object)?);
        }

        self.render(&manifests, lines)
    }

    /// Prints the results. Fails if an object did not succeed, with [`Code::Partial`] if another did.
    pub fn report<K: Run>(&self, objects: &[K]) -> Result<String> {
        self.report_with(objects, Vec::new())
    }

    /// Like [`Self::report`]. The `errors` are about further objects.
    pub fn report_with<K: Run>(&self, objects: &[K], mut errors: Vec<String>) -> Result<String> {
        let mut lines = String::new();
        for object in objects {
            let title = title(object);
            let message = message(object);
            match object.outcome() {
                None => lines.push_str(&format!("{title} created\n")),
                Some(Outcome::Succeeded) => {
                    lines.push_str(&format!("{title} succeeded. {message}\n"));
                    let hooks = conditions::get(object.conditions(), conditions::HOOKS_SUCCEEDED);
                    if let Some(failed) = hooks.filter(|hooks| hooks.status == "False") {
                        transcript::warn(&printable(&failed.message));
                    }
                }
                Some(Outcome::Failed) if !object.keeps_log() => {
                    errors.push(format!("{title} failed: {message}"))
                }
                Some(Outcome::Failed) => errors.push(format!(
                    "{title} failed: {message}\nSee the log: {}",
                    Command::new("logs")
                        .arg(&title)
                        .namespace(object.namespace().unwrap_or_default())
                )),
            }
        }

        let is_partial = !lines.is_empty();
        let text = self.render(objects, lines)?;
        if errors.is_empty() {
            return Ok(text);
        }
        print(&text)?;
        if is_partial {
            transcript::update(|transcript| transcript.has_result = true);
            return Err(failure(Code::Partial, errors.join("\n")));
        }
        bail!("{}", errors.join("\n"))
    }

    fn render(&self, objects: &[impl Serialize], lines: String) -> Result<String> {
        if !self.output.is_structured() {
            return Ok(lines);
        }

        match objects {
            [only] => self.output.serialize(only),
            several => self.output.serialize(&output::list(several)),
        }
    }

    /// The output of `--dry-run` for manifests of different kinds: YAML documents, a JSON List, or one line for each.
    pub fn preview_all(&self, manifests: &[Manifest]) -> Result<String> {
        match self.output {
            Output::Yaml => manifests
                .iter()
                .map(|manifest| Ok(format!("---\n{}", self.output.serialize(manifest)?)))
                .collect(),
            Output::Json | Output::Name => self.output.serialize(&output::list(manifests)),
            Output::Table | Output::Wide => Ok(manifests
                .iter()
                .map(|manifest| format!("{} created (dry run)\n", manifest.title()))
                .collect()),
        }
    }

    /// Prints a paragraph at once. It goes to stderr if stdout is for JSON or YAML.
    pub fn say(&self, text: &str) -> Result<()> {
        if self.output.is_structured() {
            transcript::tell!("{text}");
            return Ok(());
        }
        print(&format!("{text}\n"))
    }

    /// Like [`Self::say`], but keeps the lines as they are, because a line break changes a script.
    pub fn say_verbatim(&self, text: &str) -> Result<()> {
        transcript::record(text.trim_end().to_owned());
        if self.output.is_structured() {
            output::print_stderr_verbatim(&format!("{text}\n"));
            return Ok(());
        }
        output::print_verbatim(&format!("{text}\n"))
    }

    /// Whether the command may ask a question that `yes` does not answer.
    pub fn can_ask(&self, yes: bool) -> bool {
        !yes && self.dry_run.is_none() && super::prompt::is_possible()
    }

    /// The end of `--timeout`, counted from now.
    pub fn deadline(&self) -> Option<Instant> {
        deadline(self.timeout?)
    }
}

/// The end of a timeout. As in kubectl, 0 means unlimited.
pub fn deadline(timeout: SignedDuration) -> Option<Instant> {
    if timeout.is_zero() {
        return None;
    }
    Instant::now().checked_add(timeout.unsigned_abs())
}

/// The error that [`wait`] returns when the object with this title is deleted, which cancels the operation.
#[derive(Debug)]
pub struct Deleted(String);

impl fmt::Display for Deleted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} was deleted before it finished", self.0)
    }
}

/// The error that [`wait`] returns if it cannot read the object, whose result is then unknown. The field names the object
/// as it is shown to the user.
#[derive(Debug)]
pub struct OutOfSight(pub String);

impl fmt::Display for OutOfSight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stopped waiting for {}, which may still be running", self.0)
    }
}

/// Waits until the run ends, successfully or not.
///
/// # Errors
/// If `deadline` passes, which cancels nothing, if the object is deleted, or if it cannot be read.
pub async fn wait<K: Run>(connection: &Connection, object: K, deadline: Option<Instant>) -> Result<K> {
    wait_unless(connection, object, deadline, |_| false).await
}

/// Like [`wait`], but returns the unfinished object as soon as `gives_up` is true. It is asked at least once per second.
pub async fn wait_unless<K: Run>(
    connection: &Connection,
    mut object: K,
    deadline: Option<Instant>,
    mut gives_up: impl FnMut(&K) -> bool,
) -> Result<K> {
    let title = title(&object);
    let name = object.name_any();
    let connection = connection.in_namespace(&object.namespace().unwrap_or_default());
    let api = scoped::<K>(&connection, Some(&connection.namespace));
    let mut display = ProgressDisplay::new(title.clone());
    let wait = Wait::until(deadline);

    loop {
        transcript::update(|transcript| transcript.needs_quota = needs_quota(&object));
        if object.outcome().is_some() || gives_up(&object) {
            return Ok(object);
        }

        let message = message(&object);
        ensure!(!wait.is_over(), "timed out waiting for {title}: {message}");
        display.show(message, object.progress())?;

        wait.changed(&api, &object).await;
        let found = wait
            .read(async || objects::find::<K>(&connection, &name).await)
            .await;
        let found = found.with_context(|| OutOfSight(title.clone()))?;
        let same = found.filter(|found| found.uid() == object.uid());
        object = same.with_context(|| Deleted(title.clone()))?;
    }
}
