//! Evaluates the user-supplied CEL expressions that compute a snapshot's username or hostname, or decide whether
//! a verification passed.
//!
//! Expressions are untrusted. Length, operator count and nesting are limited and loops are rejected, which
//! bounds stack, time and memory. Panics in the CEL library become errors. Evaluation is deterministic.

use super::PolicyContext;
use cel::common::ast::{EntryExpr, Expr, IdedExpr};
use cel::{Context, Env, Program, Value};
use std::collections::{BTreeMap, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Maximum expression length in bytes.
pub const MAX_BYTES: usize = 1024;
/// Maximum number of operators, dots and brackets. Each can add a level to the syntax tree.
pub const MAX_OPERATORS: usize = 24;
/// Maximum nesting of brackets and conditionals. The parser recurses on the caller's stack.
pub const MAX_DEPTH: usize = 8;
/// Maximum length of a quoted error of the CEL library.
const MAX_ERROR_CHARS: usize = 200;

/// Variables available to identity expressions.
pub const VARIABLES: [&str; 5] = [NAMESPACE, "policyName", "labels", "annotations", "cluster"];

const NAMESPACE: &str = "namespace";
/// Internal alias for [`NAMESPACE`], which is a reserved word in CEL.
const NAMESPACE_ALIAS: &str = "__namespace__";

/// Why an expression was rejected. The caller prefixes the message with the field path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    /// The expression has only whitespace.
    #[error("is empty: remove the field or enter a CEL expression")]
    Empty,
    /// The length exceeds [`MAX_BYTES`].
    #[error("has {0} bytes, at most {MAX_BYTES} are allowed")]
    TooLong(usize),
    /// The number of operators exceeds [`MAX_OPERATORS`].
    #[error(
        "has {0} operators, dots and brackets, at most {MAX_OPERATORS} are allowed: simplify the expression"
    )]
    TooManyOperators(usize),
    /// The nesting exceeds [`MAX_DEPTH`].
    #[error("nests brackets and conditionals (? :) deeper than {MAX_DEPTH}: simplify the expression")]
    TooDeep,
    /// The expression has text that would defeat the aliasing of `namespace`.
    #[error("must not contain triple quotes or {NAMESPACE_ALIAS}")]
    ReservedText,
    /// The parser rejected the expression.
    #[error("is not valid CEL: {0}")]
    Syntax(String),
    /// The expression has a comprehension, whose cost has no bound.
    #[error(
        "uses a loop (all, exists, exists_one, map, filter), which is not supported: look up the label by its key"
    )]
    Loop,
    /// The expression uses a variable that its field does not define.
    #[error("uses the unknown variable {name}; available variables: {available}")]
    UnknownVariable {
        /// The first unknown variable, in alphabetical order.
        name: String,
        /// The defined variables, separated by commas.
        available: String,
    },
    /// The result has another type than the field needs.
    #[error("must return a {expected}, but returns a {actual}")]
    WrongType {
        /// The CEL type that the field needs.
        expected: &'static str,
        /// The CEL type of the result.
        actual: String,
    },
    /// The evaluation failed, for example because a label is missing.
    #[error("cannot be evaluated: {0}")]
    Evaluation(String),
    /// The CEL library panicked.
    #[error("could not be processed by the CEL library: rewrite the expression")]
    Panicked,
}

/// Validates an expression without evaluating it.
///
/// # Errors
/// If the expression is invalid or exceeds a limit.
pub fn check(text: &str) -> Result<(), ExpressionError> {
    catch_panic(|| compile(text, &Arc::new(Env::stdlib()), &VARIABLES).map(drop))
}

/// Whether the expression uses `variable`; false for an invalid expression.
#[must_use]
pub fn references_variable(text: &str, variable: &str) -> bool {
    let compiled = catch_panic(|| compile(text, &Arc::new(Env::stdlib()), &VARIABLES));
    compiled.is_ok_and(|program| program.references().variables().contains(&variable))
}

/// Evaluates the expression for a policy.
///
/// # Errors
/// As for [`check`], or if evaluation fails or does not return a string.
pub fn evaluate(text: &str, policy: &PolicyContext<'_>) -> Result<String, ExpressionError> {
    catch_panic(|| {
        let env = Arc::new(Env::stdlib());
        let program = compile(text, &env, &VARIABLES)?;

        let mut context = Context::with_env(env);
        context.add_variable_from_value(NAMESPACE_ALIAS, policy.namespace);
        context.add_variable_from_value("policyName", policy.policy);
        context.add_variable_from_value("cluster", policy.cluster.unwrap_or_default());
        context.add_variable_from_value("labels", map(policy.labels));
        context.add_variable_from_value("annotations", map(policy.annotations));

        match program.execute(&context) {
            Ok(Value::String(value)) => Ok(value.as_str().to_owned()),
            Ok(other) => Err(ExpressionError::WrongType {
                expected: "string",
                actual: other.type_of().to_string(),
            }),
            Err(error) => Err(ExpressionError::Evaluation(one_line(&error.to_string()))),
        }
    })
}

/// Evaluates a boolean expression over the named values, with the same limits as [`evaluate`].
pub(crate) fn evaluate_bool(
    text: &str,
    variables: &[(&'static str, Value)],
) -> Result<bool, ExpressionError> {
    catch_panic(|| {
        let env = Arc::new(Env::stdlib());
        let names: Vec<&str> = variables.iter().map(|(name, _)| *name).collect();
        let program = compile(text, &env, &names)?;

        let mut context = Context::with_env(env);
        for (name, value) in variables {
            context.add_variable_from_value(*name, value.clone());
        }

        match program.execute(&context) {
            Ok(Value::Bool(value)) => Ok(value),
            Ok(other) => Err(ExpressionError::WrongType {
                expected: "bool",
                actual: other.type_of().to_string(),
            }),
            Err(error) => Err(ExpressionError::Evaluation(one_line(&error.to_string()))),
        }
    })
}

fn map(entries: Option<&BTreeMap<String, String>>) -> HashMap<String, String> {
    entries
        .into_iter()
        .flatten()
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Converts a panic in the CEL library into an error.
fn catch_panic<T>(operation: impl FnOnce() -> Result<T, ExpressionError>) -> Result<T, ExpressionError> {
    catch_unwind(AssertUnwindSafe(operation)).unwrap_or(Err(ExpressionError::Panicked))
}

/// Applies the limits that must hold before the parser sees the text.
fn check_limits(text: &str) -> Result<(), ExpressionError> {
    if text.trim().is_empty() {
        return Err(ExpressionError::Empty);
    }
    if text.len() > MAX_BYTES {
        return Err(ExpressionError::TooLong(text.len()));
    }

    let signs = text.chars().filter(|c| ".+-*/%<>=!&|?:[]{}(),".contains(*c));
    let operators = signs.count() + count_in_operators(text);
    if operators > MAX_OPERATORS {
        return Err(ExpressionError::TooManyOperators(operators));
    }
    if depth(text) > MAX_DEPTH {
        return Err(ExpressionError::TooDeep);
    }
    if text.contains("'''") || text.contains("\"\"\"") || text.contains(NAMESPACE_ALIAS) {
        return Err(ExpressionError::ReservedText);
    }
    Ok(())
}

/// Compiles an expression that may use only `variables`.
fn compile(text: &str, env: &Arc<Env>, variables: &[&str]) -> Result<Program, ExpressionError> {
    check_limits(text)?;

    let program = env
        .compile(&alias_namespace(text))
        .map_err(|error| ExpressionError::Syntax(one_line(&error.to_string())))?;
    if has_loop(program.expression()) {
        return Err(ExpressionError::Loop);
    }

    let references = program.references();
    let unknown = references
        .variables()
        .into_iter()
        .map(|name| if name == NAMESPACE_ALIAS { NAMESPACE } else { name })
        .filter(|name| !variables.contains(name))
        .min();
    if let Some(unknown) = unknown {
        return Err(ExpressionError::UnknownVariable {
            name: unknown.to_owned(),
            available: variables.join(", "),
        });
    }
    Ok(program)
}

/// Replaces the variable `namespace` with [`NAMESPACE_ALIAS`], except in strings, comments and field names.
fn alias_namespace(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + NAMESPACE_ALIAS.len());
    let mut rest = text;
    // The last non-whitespace character before `rest`.
    let mut before = ' ';
    while let Some(c) = rest.chars().next() {
        let length = if c.is_ascii_alphabetic() || c == '_' {
            rest.find(|c: char| !is_word_char(c)).unwrap_or(rest.len())
        } else if c == '\'' || c == '"' {
            let kind = if before.eq_ignore_ascii_case(&'r') {
                Literal::Raw
            } else {
                Literal::Escaped
            };
            string_length(rest, c, kind)
        } else if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else {
            c.len_utf8()
        };

        let (token, after) = rest.split_at(length);
        out.push_str(if token == NAMESPACE && before != '.' {
            NAMESPACE_ALIAS
        } else {
            token
        });
        before = token
            .chars()
            .next_back()
            .filter(|c| !c.is_whitespace())
            .unwrap_or(before);
        rest = after;
    }

    out
}

/// Whether a backslash escapes the next character of a string literal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Literal {
    Escaped,
    Raw,
}

/// Byte length of the string literal at the start of `text`, or of all of `text` if unterminated.
fn string_length(text: &str, quote: char, kind: Literal) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        if c == quote && !escaped {
            return at + c.len_utf8();
        }
        escaped = c == '\\' && !escaped && kind == Literal::Escaped;
    }
    text.len()
}

/// Upper bound on the number of `in` operators. Counts every word ending in `in`, because CEL also finds the
/// operator in `0x1in` and `1uin`.
fn count_in_operators(text: &str) -> usize {
    text.match_indices("in")
        .filter(|(at, word)| !text[at + word.len()..].starts_with(is_word_char))
        .count()
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Upper bound on the nesting depth; brackets in string literals count too.
fn depth(text: &str) -> usize {
    let mut open = 0usize;
    let mut conditionals = 0usize;
    let mut deepest = 0usize;

    for c in text.chars() {
        match c {
            '(' | '[' | '{' => open += 1,
            ')' | ']' | '}' => open = open.saturating_sub(1),
            '?' => conditionals += 1,
            _ => {}
        }
        deepest = deepest.max(open + conditionals);
    }
    deepest
}

fn one_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let line = line.trim_start_matches("ERROR: <input>:");
    line.replace(NAMESPACE_ALIAS, NAMESPACE)
        .chars()
        .take(MAX_ERROR_CHARS)
        .collect()
}

fn has_loop(expression: &IdedExpr) -> bool {
    match &expression.expr {
        Expr::Comprehension(_) => true,
        Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => false,
        Expr::Call(call) => call.target.iter().any(|t| has_loop(t)) || call.args.iter().any(has_loop),
        Expr::List(list) => list.elements.iter().any(has_loop),
        Expr::Select(select) => has_loop(&select.operand),
        Expr::Map(map) => map.entries.iter().any(|entry| entry_has_loop(&entry.expr)),
        Expr::Struct(object) => object.entries.iter().any(|entry| entry_has_loop(&entry.expr)),
    }
}

fn entry_has_loop(entry: &EntryExpr) -> bool {
    match entry {
        EntryExpr::StructField(field) => has_loop(&field.value),
        EntryExpr::MapEntry(entry) => has_loop(&entry.key) || has_loop(&entry.value),
    }
}
