//! Checks that the plugin parses every command that Holdfast prints.

use std::path::Path;

use clap::Parser as _;
use clap::error::ErrorKind;
use holdfast_core::command::Command;
use holdfast_core::reasons::{Reason, Remedy};

use crate::Cli;

/// Stands for a value that is only known at run time.
const VALUE: &str = "VALUE";

/// The code of the files in `directory`, without comments and tests, and with continued string literals joined.
fn code_in(directory: &Path) -> String {
    let mut code = String::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            code.push_str(&code_in(&path));
        } else if path.extension().is_some_and(|end| end == "rs")
            && !path.ends_with("tests.rs")
            && !path.ends_with("printed_commands.rs")
        {
            let text = std::fs::read_to_string(path).unwrap();
            let lines = text
                .lines()
                .take_while(|line| *line != "mod tests {")
                .map(str::trim);
            for line in lines.filter(|line| !line.starts_with("//")) {
                code.push_str(
                    &line
                        .strip_suffix('\\')
                        .map_or_else(|| format!("{line}\n"), str::to_owned),
                );
            }
        }
    }
    code
}

fn shipped_code() -> String {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    ["cli", "mover", "operator", "quota", "quota-core"]
        .map(|name| code_in(&crates.join(name).join("src")))
        .concat()
}

/// The commands that `text` spells out, each up to the end of its line, quotation or string.
fn literal_commands(text: &str) -> impl Iterator<Item = &str> {
    let starts = text.split("kubectl holdfast ").skip(1);
    starts.filter_map(|rest| rest.split(['`', '"', '#', '>', '\\', '\n']).next())
}

/// Splits the code after an opening parenthesis at the matching one.
fn split_at_closing(code: &str) -> (&str, &str) {
    let mut depth = 0;
    for (at, c) in code.char_indices() {
        match c {
            '(' => depth += 1,
            ')' if depth == 0 => return (&code[..at], &code[at + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    (code, "")
}

/// The command lines of the method chain that follows `Command::new(`: one without optional flags, and one for each.
fn built_commands(code: &str) -> Vec<String> {
    let literal = |arguments: &str| arguments.split('"').nth(1).unwrap_or_default().to_owned();
    let (first, mut rest) = split_at_closing(code);
    let mut line = literal(first);
    let mut optional = vec![String::new()];
    while let Some((method, call)) = rest
        .trim_start()
        .strip_prefix('.')
        .and_then(|call| call.split_once('('))
    {
        let arguments;
        (arguments, rest) = split_at_closing(call);
        match method {
            "arg" | "args" | "object" => line += &format!(" {VALUE}"),
            "flag" => line += &format!(" {}", literal(arguments)),
            "option" => line += &format!(" {} {VALUE}", literal(arguments)),
            "namespace" => line += " -n a",
            "all_namespaces" | "scope" => line += " -A",
            "flag_if" => optional.push(literal(arguments)),
            "options" => optional.push(format!("{} {VALUE}", literal(arguments))),
            _ => {}
        }
    }
    optional.iter().map(|flag| format!("{line} {flag}")).collect()
}

fn parse_error(line: &str) -> Option<String> {
    // Every second part is a quoted value.
    let parts = line.split('\'').enumerate();
    let line: String = parts
        .map(|(index, part)| if index % 2 == 1 { VALUE } else { part })
        .collect();
    let words: Vec<_> = ["kubectl-holdfast"]
        .into_iter()
        .chain(line.split_whitespace())
        .collect();
    let error = Cli::try_parse_from(&words).err()?;
    let kind = error.kind();
    let is_placeholder = matches!(kind, ErrorKind::ValueValidation | ErrorKind::InvalidValue)
        && error.to_string().contains(&format!("'{VALUE}'"));
    let is_expected = is_placeholder || kind == ErrorKind::DisplayHelp;
    (!is_expected).then(|| format!("{line}: {error}"))
}

#[test]
fn every_printed_command_parses() {
    let code = shipped_code();
    let chains = code.split("Command::new(").skip(1);
    let mut lines: Vec<String> = chains.flat_map(built_commands).collect();
    assert!(lines.len() > 50);
    lines.extend(literal_commands(&code).map(str::to_owned));
    let init = Command::init_existing(Some("nas"), None).to_string();
    lines.extend(literal_commands(&init).map(str::to_owned));
    for reason in Reason::ALL {
        if let Remedy::Run(templates) = reason.remedy() {
            let commands = templates.iter().flat_map(|(line, _)| literal_commands(line));
            lines.extend(commands.map(|command| command.replace("{scope}", "-A")));
        }
    }
    lines.retain(|line| !line.is_empty());
    let errors: Vec<_> = lines.iter().filter_map(|line| parse_error(line)).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn only_the_builder_puts_values_into_commands() {
    let code = shipped_code();
    let formatted: Vec<_> = literal_commands(&code)
        .filter(|command| command.contains('{'))
        .collect();
    assert!(
        formatted.is_empty(),
        "use holdfast_core::command::Command: {formatted:#?}"
    );
}

/// Only the builder adds the namespace, without which a suggestion would act on the default one.
#[test]
fn plugin_suggests_no_literal_command() {
    let code = code_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let quoted: Vec<_> = code
        .lines()
        .filter(|line| line.contains("`kubectl holdfast "))
        .collect();
    assert!(
        quoted.is_empty(),
        "use holdfast_core::command::Command: {quoted:#?}"
    );
}
