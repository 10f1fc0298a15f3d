//! Lists the commands in `--help` by task, as kubectl does. clap has headings only for flags.

use std::process::ExitCode;

use anyhow::Result;
use clap::Command;

use crate::terminal::output;
use crate::terminal::style::Style;

/// Each heading with the names of its commands.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Backup Commands",
        &["init", "protect", "backup", "verify", "suspend", "resume"],
    ),
    (
        "Status Commands",
        &["status", "snapshots", "doctor", "logs", "quota", "ui"],
    ),
    ("File Commands", &["ls", "cat", "download", "find", "diff"]),
    ("Restore Commands", &["restore", "rollback", "accept"]),
    (
        "Deletion Commands",
        &["deletions", "undelete", "approve", "purge", "forecast"],
    ),
    ("Other Commands", &["completion", "version"]),
];

/// Replaces the list of commands in the help of `root`.
pub fn with_groups(root: Command) -> Command {
    let styles = root.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let width = root
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or(0);

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        template.push_str(&format!("{header}{heading}:{header:#}\n"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template.push_str(&format!(
                "  {literal}{:width$}{literal:#}  {about}\n",
                command.get_name()
            ));
        }
        template.push('\n');
    }

    template.push_str(&format!("{header}Options:{header:#}\n{{options}}{{after-help}}"));
    root.help_template(template)
}

/// Prints the help, version or usage error that ended the parsing. clap's own wrapping would break the examples.
pub fn print(error: &clap::Error) -> Result<ExitCode> {
    if error.use_stderr() {
        output::print_stderr(&Style::of(&std::io::stderr()).help(&error.render()));
    } else {
        output::print(&Style::of(&std::io::stdout()).help(&error.render()))?;
    }
    Ok(u8::try_from(error.exit_code())?.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn help_lists_each_visible_command_once() {
        let help = with_groups(Cli::command()).render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let row = format!("\n  {} ", command.get_name());
            assert_eq!(
                help.matches(&row).count(),
                usize::from(!command.is_hide_set()),
                "{row}: {help}"
            );
        }
        assert!(
            help.contains("--namespace") && help.contains("Exit codes"),
            "{help}"
        );
    }
}
