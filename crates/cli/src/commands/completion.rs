//! Shell completion through kubectl, for bash, zsh, fish and PowerShell.
//!
//! kubectl runs the executable `kubectl_complete-holdfast` with the words typed so far. That script calls this
//! command, which prints one candidate per line and then a Cobra directive.

use std::time::Duration;

use anyhow::Result;
use clap::{Command, FromArgMatches as _};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use kube::{Api, ResourceExt as _};

use crate::client::kinds::Kind;
use crate::client::{connect, objects};

const SCRIPT: &str = "#!/bin/sh\nexec kubectl-holdfast completion -- \"$@\"\n";

/// The Cobra directives that turn the completion of file names on and off.
const COMPLETE_FILES: &str = ":0\n";
const NO_FILES: &str = ":4\n";

/// How long the shell waits for names from the cluster.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

const SETUP: &str = "With kubectl's own completion enabled, save the script in a directory on your PATH:
  kubectl holdfast completion > ~/.local/bin/kubectl_complete-holdfast
  chmod +x ~/.local/bin/kubectl_complete-holdfast";

#[derive(Debug, clap::Args)]
#[command(after_help = SETUP)]
pub struct Args {
    /// The words to complete.
    #[arg(last = true, hide = true)]
    words: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Candidates {
    Words(Vec<String>),
    /// Object names for the argument with this ID.
    Names(String),
    Files,
}

/// Completes a command line of `root`. An unreachable cluster yields no candidates.
pub async fn run(root: Command, args: &Args) -> String {
    let Some((partial, before)) = args.words.split_last() else {
        return SCRIPT.to_owned();
    };

    let mut words = match candidates(root.clone(), before, partial) {
        Candidates::Files => return COMPLETE_FILES.to_owned(),
        Candidates::Words(words) => words,
        Candidates::Names(id) => {
            let found = tokio::time::timeout(LIST_TIMEOUT, names(root, before, &id, partial)).await;
            found.ok().and_then(Result::ok).unwrap_or_default()
        }
    };

    words.retain(|word| word.starts_with(partial.as_str()));
    words.push(NO_FILES.to_owned());
    words.join("\n")
}

/// Whether `word` is this flag, and the next word is its value.
fn takes_next_word(flag: &clap::Arg, word: &str) -> bool {
    let is_long = flag.get_long().is_some_and(|long| word == format!("--{long}"));
    let is_short = flag.get_short().is_some_and(|short| word == format!("-{short}"));
    (is_long || is_short) && flag.get_action().takes_values() && !flag.is_require_equals_set()
}

fn candidates(mut root: Command, before: &[String], partial: &str) -> Candidates {
    root.build();
    let mut command = &root;
    let mut positionals = 0;
    let mut awaits_value: Option<&clap::Arg> = None;

    for word in before {
        if awaits_value.take().is_some() {
            continue;
        }
        if word.starts_with('-') {
            awaits_value = command.get_arguments().find(|flag| takes_next_word(flag, word));
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else {
            positionals += 1;
        }
    }

    if partial.starts_with('-') {
        return Candidates::Words(
            command
                .get_arguments()
                .filter_map(|arg| Some(format!("--{}", arg.get_long()?)))
                .collect(),
        );
    }

    let Some(arg) = awaits_value.or_else(|| command.get_positionals().nth(positionals)) else {
        return Candidates::Words(
            command
                .get_subcommands()
                .filter(|command| !command.is_hide_set())
                .map(|command| command.get_name().to_owned())
                .collect(),
        );
    };

    match arg.get_id().as_str() {
        "filename" | "kubeconfig" | "destination" => Candidates::Files,
        id @ ("namespace" | "to" | "pvc" | "policy" | "source" | "other" | "object") => {
            Candidates::Names(id.to_owned())
        }
        _ => Candidates::Words(
            arg.get_possible_values()
                .iter()
                .map(|value| value.get_name().to_owned())
                .collect(),
        ),
    }
}

async fn names(root: Command, before: &[String], id: &str, partial: &str) -> Result<Vec<String>> {
    let line = before.iter().map(String::as_str).chain(["placeholder"]);
    let matches = root
        .no_binary_name(true)
        .ignore_errors(true)
        .try_get_matches_from(line)?;
    let connection = connect::Args::from_arg_matches(&matches)?.connect()?;
    let namespace = Some(connection.namespace.as_str());

    if id == "namespace" {
        let all = connect::list(&Api::<Namespace>::all(connection.client.clone())).await?;
        return Ok(all.iter().map(|found| found.name_any()).collect());
    }
    if id == "to" || id == "pvc" {
        let all = objects::list::<PersistentVolumeClaim>(&connection, namespace, None).await?;
        return Ok(all.iter().map(|found| found.name_any()).collect());
    }

    let kind = partial.split_once('/').map(|(kind, _)| kind);
    let prefix = kind.map(|kind| format!("{kind}/")).unwrap_or_default();
    let all = connect::list(&Kind::named(kind.unwrap_or("policy"))?.api(&connection, namespace)).await?;
    Ok(all
        .iter()
        .map(|found| format!("{prefix}{}", found.name_any()))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;
    use clap::CommandFactory as _;

    #[tokio::test]
    async fn completes_commands_flags_and_values() {
        for (line, expected) in [
            ("-n status res", "restore\nresume\n:4\n"),
            ("quota wr", "write-off\n:4\n"),
            ("restore photos --sk", "--skip-existing\n:4\n"),
            ("status -A -o y", "yaml\n:4\n"),
            ("doctor -f ", ":0\n"),
        ] {
            let words = line.split(' ').map(str::to_owned).collect();
            assert_eq!(run(Cli::command(), &Args { words }).await, expected, "{line}");
        }
        assert_eq!(
            candidates(Cli::command(), &["backup".into(), "--dry-run".into()], ""),
            Candidates::Names("policy".into())
        );
    }
}
