//! Reads the recordings in `dev/formats`, and compares JSON with what they contain.

use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

/// Each is also the name of a namespace, of its repository object, and of the repository's directory.
pub const ENGINES: [&str; 2] = ["kopia", "restic"];
/// The namespace with Cozystack's backups, which format 1 lacks.
pub const COZYSTACK: &str = "cozystack";
pub const PASSWORD: &str = "format";

/// What `cargo xtask record-format` has written.
pub struct Recording {
    directory: PathBuf,
    pub time: Timestamp,
    pub objects: Vec<Value>,
    /// Termination messages, by `ENGINE/OPERATION` or `ENGINE/OPERATION/failed`.
    pub results: Value,
    /// The literal values in `NUMBER.yaml`.
    pub expected: Value,
}

impl Recording {
    /// Every recorded format. Prints the number of each when it is taken, for the output of a failed test.
    pub fn all() -> impl Iterator<Item = Self> {
        let numbers = fs::read_dir(workspace().join("dev/formats")).unwrap();
        let mut directories: Vec<_> = numbers.map(|entry| entry.unwrap().path()).collect();
        directories.retain(|path| path.is_dir());
        directories.sort();
        assert!(directories[0].ends_with("1"), "format 1 is missing");
        directories.into_iter().map(Self::read)
    }

    fn read(directory: PathBuf) -> Self {
        eprintln!("opening {}", directory.display());
        let read = |path: PathBuf| {
            fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        };
        let mut about = parse(&read(directory.join("recording.json")));
        Self {
            time: text(&about["recordedAt"]).parse().unwrap(),
            objects: read(directory.join("objects.jsonl")).lines().map(parse).collect(),
            results: about["results"].take(),
            expected: serde_saphyr::from_str(&read(directory.with_extension("yaml"))).unwrap(),
            directory,
        }
    }

    pub fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.objects.iter().filter(move |object| object["kind"] == kind)
    }

    /// Copies a repository to the directory `to`, because even a reader may write a lock.
    pub fn copy_repository(&self, engine: &str, to: &Path) {
        let from = self.directory.join(engine);
        for file in files(&from) {
            let copy = to.join(file.strip_prefix(&from).unwrap());
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            fs::write(copy, fs::read(file).unwrap()).unwrap();
        }
    }

    /// Asserts that `actual` has the literal values at this JSON pointer in `NUMBER.yaml`.
    #[track_caller]
    pub fn assert_has(&self, pointer: &str, actual: &Value) {
        let mut differences = Vec::new();
        compare(
            pointer,
            self.expected.pointer(pointer).expect(pointer),
            actual,
            &mut differences,
        );
        assert!(differences.is_empty(), "{}\nin {actual}", differences.join("\n"));
    }

    /// Like [`Self::assert_has`], and `actual` may have nothing else.
    #[track_caller]
    pub fn assert_is(&self, pointer: &str, actual: &Value) {
        self.assert_has(pointer, actual);
        assert_eq!(self.expected.pointer(pointer), Some(actual), "{pointer}");
    }
}

/// Decodes a stored record and returns it encoded again. Asserts that this loses no key and changes no value.
#[track_caller]
pub fn reencode<T: Serialize>(name: &str, stored: &Value, decode: impl Fn(&str) -> Option<T>) -> Value {
    let [_, encoded] = [with_flags_set(stored), stored.clone()].map(|stored| {
        let decoded = decode(&stored.to_string());
        let encoded = json!(decoded.unwrap_or_else(|| panic!("cannot decode {name}: {stored}")));
        let mut differences = Vec::new();
        compare(name, &stored, &encoded, &mut differences);
        assert!(differences.is_empty(), "{}", differences.join("\n"));
        encoded
    });
    encoded
}

/// An encoder may omit `false`, so only `true` shows that a key is still read.
fn with_flags_set(value: &Value) -> Value {
    match value {
        Value::Bool(_) => json!(true),
        Value::Array(items) => items.iter().map(with_flags_set).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| (key.clone(), with_flags_set(value)))
            .collect(),
        Value::Null | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

/// Fields that are no longer stored, because the operator derives them from the others.
const DERIVED: [&str; 1] = ["/status/retention/exemptBackups"];

/// Describes each value of `expected` that `actual` lacks. An absent value equals `false` and an empty collection.
fn compare(path: &str, expected: &Value, actual: &Value, differences: &mut Vec<String>) {
    match (expected, actual) {
        (Value::Object(fields), Value::Object(_) | Value::Null) => {
            for (key, value) in fields {
                compare(&format!("{path}/{key}"), value, &actual[key], differences);
            }
        }
        (Value::Array(values), Value::Array(_) | Value::Null) if values.len() == items(actual).len() => {
            for (index, value) in values.iter().enumerate() {
                compare(&format!("{path}/{index}"), value, &actual[index], differences);
            }
        }
        (Value::Bool(false), Value::Null) => {}
        (_, Value::Null) if DERIVED.iter().any(|field| path.ends_with(field)) => {}
        _ if expected == actual => {}
        _ => differences.push(format!("{path} is {actual} instead of {expected}")),
    }
}

/// Asserts that a constant of Holdfast still has each of these values.
#[track_caller]
pub fn assert_defined<'a>(names: impl IntoIterator<Item = &'a str>) {
    let sources =
        ["api", "engine", "protocol"].map(|name| files(&workspace().join("crates").join(name).join("src")));
    let code: String = sources
        .iter()
        .flatten()
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    for name in names {
        assert!(code.contains(&format!(" \"{name}\";")), "no constant is {name}");
    }
}

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap()
}

/// The files and symbolic links in a directory and below it.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found
}

pub fn parse(json: &str) -> Value {
    serde_json::from_str(json).unwrap()
}

/// A JSON string, or the empty string for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The elements of a JSON array, or none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The fields of a JSON object, or none for any other value.
pub fn fields(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let fields = value.as_object().into_iter().flatten();
    fields.map(|(key, value)| (key.as_str(), value))
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}
