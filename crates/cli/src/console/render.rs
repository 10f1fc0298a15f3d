//! Renders the embedded templates. Every value is escaped, and an undefined value is an error.

use anyhow::Result;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use holdfast_core::command::quote;
use jiff::Timestamp;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior, escape_formatter};
use serde_json::{Value, json};

use super::http::Params;
use crate::client::clock;
use crate::client::text::{is_control, typable};
use crate::terminal::style;

/// Rows of a table on one page.
pub const PAGE_SIZE: usize = 50;

macro_rules! templates {
    ($($name:literal),+ $(,)?) => { &[$(($name, include_str!(concat!("templates/", $name)))),+] };
}

const TEMPLATES: &[(&str, &str)] = templates![
    "activity.html",
    "approve.html",
    "deletions.html",
    "diff.html",
    "error.html",
    "file.html",
    "files.html",
    "find.html",
    "history.html",
    "layout.html",
    "macros.html",
    "overview.html",
    "quota.html",
    "recovery.html",
    "restore.html",
    "waiting.html",
];

/// A template and the JSON object that fills it.
#[derive(Debug, Clone)]
pub struct Page {
    template: &'static str,
    data: Value,
}

impl Page {
    /// `template` is a file in `templates/`.
    pub fn new(template: &'static str, data: Value) -> Self {
        Self { template, data }
    }
}

/// Compiles the templates. `flags` end each command that they show.
pub fn environment(flags: Vec<String>) -> Result<Environment<'static>> {
    let mut environment = Environment::new();
    environment.set_syntax(
        SyntaxConfig::builder()
            .trim_blocks(true)
            .lstrip_blocks(true)
            .build()?,
    );
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_formatter(|out, state, value| match value.as_str() {
        Some(text) if !value.is_safe() && text.contains(is_deceptive) => escape_formatter(
            out,
            state,
            &minijinja::Value::from(text.replace(is_deceptive, "\u{fffd}")),
        ),
        Some(_) | None => escape_formatter(out, state, value),
    });

    environment.add_filter("bytes", |number: i128| style::bytes(number));
    environment.add_filter("duration", holdfast_core::units::duration);
    environment.add_filter("shell", |word: &str| quote(&typable(word)));
    environment.add_filter("typable", |path: &str| typable(path));
    environment.add_filter("time", |text: String, format: Option<String>| {
        let format = format.as_deref().unwrap_or("%F %TZ");
        text.parse::<Timestamp>()
            .map_or(text, |time| time.strftime(format).to_string())
    });
    environment.add_filter("ago", |text: String| {
        text.parse::<Timestamp>()
            .map_or(text, |time| style::ago(time, clock::now()))
    });
    environment.add_global("flags", Serde(flags));

    for &(name, source) in TEMPLATES {
        environment.add_template(name, source)?;
    }
    Ok(environment)
}

/// Whether the character can disguise a text, such as the contents of a file. Ordinary Hebrew and Arabic have direction marks.
pub fn is_deceptive(c: char) -> bool {
    is_control(c) && !matches!(c, '\n' | '\t' | '\u{200e}' | '\u{200f}' | '\u{61c}')
}

/// Renders a page. `shared` is the object with the values that the layout needs.
pub fn respond(templates: &Environment<'_>, status: StatusCode, page: Page, mut shared: Value) -> Response {
    if let (Some(all), Value::Object(page_data)) = (shared.as_object_mut(), page.data) {
        all.extend(page_data);
    }

    match templates
        .get_template(page.template)
        .and_then(|template| template.render(Serde(&shared)))
    {
        Ok(html) => (status, Html(html)).into_response(),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("cannot render the page: {error:#}"),
        )
            .into_response(),
    }
}

/// The page of `all` that the field `p` selects: `rows`, `number`, `pages` and `total`.
pub fn paged<T>(all: &[T], params: &Params, row: impl FnMut(&T) -> Value) -> Value {
    let pages = all.len().div_ceil(PAGE_SIZE).max(1);
    let requested = params.get("p").and_then(|text| text.parse::<usize>().ok());
    let number = requested.unwrap_or(1).clamp(1, pages);

    let rows: Vec<_> = all
        .iter()
        .skip((number - 1) * PAGE_SIZE)
        .take(PAGE_SIZE)
        .map(row)
        .collect();
    json!({ "rows": rows, "number": number, "pages": pages, "total": all.len() })
}
