//! Builds the `kubectl holdfast` commands that messages suggest.
//!
//! Users paste these commands into a shell, and tenants control many of their values, so every value is quoted. A test
//! of the plugin finds each use of [`Command::new`] in the source, and checks that the plugin parses that command.

use std::fmt::{self, Display};

use crate::deletion::RepositoryKey;
use crate::text::{is_control, printable};

/// An object that a command can name.
pub trait Operand {
    /// The object as `kind/name`.
    fn kind_and_name(&self) -> String;

    /// The namespace, unless the object is cluster-scoped.
    fn namespace(&self) -> Option<&str>;

    /// The object as a user would type it: `kind/name`, followed by `-n NAMESPACE` if it has one. Nothing is quoted.
    fn arguments(&self) -> String {
        match self.namespace() {
            Some(namespace) => format!("{} -n {namespace}", self.kind_and_name()),
            None => self.kind_and_name(),
        }
    }
}

impl Operand for RepositoryKey {
    fn kind_and_name(&self) -> String {
        format!("{}/{}", self.kind().to_lowercase(), self.name())
    }

    fn namespace(&self) -> Option<&str> {
        RepositoryKey::namespace(self)
    }
}

/// A command line of the plugin. It is displayed as `kubectl holdfast WORDS [-n NAMESPACE | -A] [-- ARGUMENTS]  [# COMMENT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Command {
    words: String,
    scope: Option<String>,
    /// The positional arguments that follow `--`, each with a leading space.
    trailing: String,
    comment: Option<String>,
}

impl Command {
    /// Starts a command with its fixed words: the subcommand, and any flags or placeholders, as in `restore --all`.
    pub fn new(words: &'static str) -> Self {
        Self {
            words: words.to_owned(),
            scope: None,
            trailing: String::new(),
            comment: None,
        }
    }

    /// The command that connects to existing storage. It creates a Repository in `namespace`, or a ClusterRepository for
    /// `None`. Without a `name`, the object gets the default name.
    pub fn init_existing(name: Option<&str>, namespace: Option<&str>) -> Self {
        let init = Self::new("init URL --existing --password-file FILE").options("--name", name);
        match namespace {
            Some(namespace) => init.namespace(namespace),
            None => init.flag("--cluster"),
        }
    }

    /// Adds a positional argument. From the first that starts with `-`, they follow `--`, so that none is read as a flag.
    pub fn arg(mut self, value: impl Display) -> Self {
        let value = value.to_string();
        if !value.starts_with('-') && self.trailing.is_empty() {
            return self.push(&quote(&value));
        }
        self.trailing += &format!(" {}", quote(&value));
        self
    }

    /// Adds a positional argument for each value.
    pub fn args(self, values: impl IntoIterator<Item: Display>) -> Self {
        values.into_iter().fold(self, Self::arg)
    }

    /// Adds an object as `KIND/NAME`, and selects its namespace if it has one.
    pub fn object(self, object: &impl Operand) -> Self {
        let command = self.arg(object.kind_and_name());
        match object.namespace() {
            Some(namespace) => command.namespace(namespace),
            None => command,
        }
    }

    /// Adds a flag without a value, such as `--yes`.
    pub fn flag(self, name: &'static str) -> Self {
        self.push(name)
    }

    /// Adds a flag without a value if `condition` is true.
    pub fn flag_if(self, name: &'static str, condition: bool) -> Self {
        if condition { self.flag(name) } else { self }
    }

    /// Adds a flag with a value, such as `--name app`.
    pub fn option(self, name: &'static str, value: impl Display) -> Self {
        let value = value.to_string();
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.push(&format!("{name}{separator}{}", quote(&value)))
    }

    /// Adds the flag once for each value. An `Option` adds it at most once.
    pub fn options(self, name: &'static str, values: impl IntoIterator<Item: Display>) -> Self {
        let values = values.into_iter();
        values.fold(self, |command, value| command.option(name, value))
    }

    /// Selects a namespace.
    pub fn namespace(mut self, namespace: impl Display) -> Self {
        self.scope = Some(format!("-n {}", quote(&namespace.to_string())));
        self
    }

    /// Selects all namespaces.
    pub fn all_namespaces(mut self) -> Self {
        self.scope = Some("-A".to_owned());
        self
    }

    /// Selects a namespace, or all namespaces for `None`.
    pub fn scope(self, namespace: Option<&str>) -> Self {
        match namespace {
            Some(namespace) => self.namespace(namespace),
            None => self.all_namespaces(),
        }
    }

    /// Ends the line with a shell comment that says what the command does.
    pub fn comment(mut self, text: impl Display) -> Self {
        self.comment = Some(printable(&text.to_string()));
        self
    }

    fn push(mut self, word: &str) -> Self {
        self.words.push(' ');
        self.words.push_str(word);
        self
    }
}

impl Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kubectl holdfast {}", self.words)?;
        if let Some(scope) = &self.scope {
            write!(f, " {scope}")?;
        }
        if !self.trailing.is_empty() {
            write!(f, " --{}", self.trailing)?;
        }
        match &self.comment {
            Some(comment) => write!(f, "  # {comment}"),
            None => Ok(()),
        }
    }
}

impl From<Command> for String {
    fn from(command: Command) -> Self {
        command.to_string()
    }
}

/// Returns `text` as one literal word of a POSIX shell. Control characters other than newlines become spaces, because
/// a terminal acts on them even inside quotes.
pub fn quote(text: &str) -> String {
    let text = text.replace(|c: char| is_control(c) && c != '\n', " ");
    if text.chars().all(is_plain) && !text.is_empty() && !text.starts_with('=') {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Whether a character needs no quoting inside a shell word.
fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_./:@=,+".contains(c)
}
