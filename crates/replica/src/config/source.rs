//! Merges files and environment variables into one tree that remembers the origin of every value.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::{self, Display};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use ::config::{Environment, FileFormat, Format, Map, Source, Value, ValueKind};

use super::error::{ConfigError, Fault, Problem, ValueSource};
use super::keys::{APP, TABLES};
use super::secret;

/// Prefix of the environment variables that set keys: `REPLICA__SESSION__IDLE_TIMEOUT`.
const PREFIX: &str = "REPLICA";

/// Separates the parts of a key in the name of a variable.
const SEPARATOR: &str = "__";

/// The name of the environment in [`Value::origin`], given by the `config` crate.
const ENVIRONMENT: &str = "the environment";

/// Size limit of a configuration file, in bytes. Typical files have a few thousand.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Longest value shown in a message, in characters.
const SHOWN_CHARS_MAX: usize = 80;

/// Maximum number of parts of a key. Each part is a nested table, and tables are processed
/// recursively.
const KEY_PARTS_MAX: usize = 16;

/// A TOML text and its origin.
#[derive(Clone, Debug)]
pub(super) struct Text {
    /// Its name in messages.
    label: String,
    /// Relative paths start from this folder.
    folder: PathBuf,
    toml: String,
}

impl Text {
    pub(super) fn new(label: &str, folder: &Path, toml: &str) -> Self {
        Self { label: label.to_owned(), folder: folder.to_owned(), toml: toml.to_owned() }
    }

    pub(super) fn read(path: &Path) -> Result<Self, ConfigError> {
        let label = path.display().to_string();
        let folder = path.parent().map(Path::to_owned).unwrap_or_default();
        match read_bounded(path, FILE_BYTES_MAX) {
            Ok(toml) => Ok(Self { label, folder, toml }),
            Err(fault) => {
                // The working directory of a service is seldom the one that its operator expects.
                let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
                Err(file_problem(path.display().to_string(), fault).into())
            }
        }
    }

    fn parse(&self) -> Result<Map<String, Value>, Fault> {
        if let Some(line) = self.toml.lines().position(has_deep_key) {
            let line = line + 1;
            return Err(Fault::Syntax(format!(
                "line {line}: a key of more than {KEY_PARTS_MAX} parts"
            )));
        }
        Format::parse(&FileFormat::Toml, Some(&self.label), &self.toml)
            .map_err(|error| Fault::Syntax(one_line(&error.to_string())))
    }
}

/// True if a key in this line has too many parts. The parser limits the nesting of tables and
/// lists, but not the parts of a key.
fn has_deep_key(line: &str) -> bool {
    let mut quote = None;
    let mut escaped = false;
    let mut parts = 1;
    for character in line.chars() {
        match (quote, character) {
            (Some('"'), '\\') if !escaped => {
                escaped = true;
                continue;
            }
            (Some(open), _) if open == character && !escaped => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '#') => return false,
            (None, '.') => parts += 1,
            (None, '=' | ',' | '[' | '{') => parts = 1,
            _ => {}
        }
        escaped = false;
        if parts > KEY_PARTS_MAX {
            return true;
        }
    }
    false
}

/// Reads a text file without its byte order mark, unless it is too long or not UTF-8.
pub(super) fn read_bounded(path: &Path, bytes_max: u64) -> Result<String, Fault> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(Fault::Unreadable)?;
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(Fault::Unreadable)?;
    if bytes.len() as u64 > bytes_max {
        return Err(Fault::TooLong { bytes_max });
    }
    let text = str::from_utf8(&bytes).map_err(|_| Fault::NotUtf8)?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn file_problem(label: String, fault: Fault) -> Problem {
    Problem { value_source: ValueSource::File(label), key: String::new(), value: None, fault }
}

/// Shortens a parser error, which is `TOML parse error at line 3, column 5`, a source excerpt, and
/// the reason in the last line.
fn one_line(error: &str) -> String {
    let mut lines = error.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    let is_typographic = |letter| "\u{a0}\u{202f}\u{200b}“”„‘’".contains(letter);
    let reason = if error.contains(is_typographic) {
        Some("the line has a no-break space or a typographic quote")
    } else {
        lines.next_back()
    };
    match (first.strip_prefix("TOML parse error at "), reason) {
        (Some(position), Some(reason)) => format!("{position}: {reason}"),
        _ => first.to_owned(),
    }
}

/// Merges one table into another. The new values win.
fn merge(into: &mut Value, from: &Map<String, Value>) {
    if !matches!(into.kind, ValueKind::Table(_)) {
        into.kind = ValueKind::Table(Map::new());
    }
    let ValueKind::Table(table) = &mut into.kind else { return };
    for (key, value) in from {
        match (&value.kind, table.get_mut(key)) {
            (ValueKind::Table(inner), Some(present)) => merge(present, inner),
            _ => drop(table.insert(key.clone(), value.clone())),
        }
    }
}

/// All values from files and the environment. Later files win, and the environment wins over all.
#[derive(Clone, Default)]
pub(super) struct Layers {
    root: Value,
    /// Label and folder of each text, in order.
    files: Vec<(String, PathBuf)>,
    /// Names of the variables that begin like ours, but set no key. Sorted.
    similar_variables: Vec<String>,
}

/// Shows only the keys of `[app]`, because values may be secret.
impl fmt::Debug for Layers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let app = self.find(APP).and_then(table_of);
        let keys: BTreeSet<_> = app.into_iter().flat_map(Map::keys).collect();
        f.debug_struct("Layers").field("app", &keys).finish_non_exhaustive()
    }
}

impl Layers {
    pub(super) fn new(
        texts: &[Text],
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let mut root = Value::new(None, Map::<String, Value>::new());
        let mut problems = Vec::new();
        for text in texts {
            match text.parse() {
                Ok(parsed) => merge(&mut root, &parsed),
                Err(fault) => problems.push(file_problem(text.label.clone(), fault)),
            }
        }
        let variables: Vec<_> = variables.into_iter().collect();
        let similar_variables = similar_names(&variables);
        let variables = own_variables(variables, &mut problems);
        let environment = Environment::with_prefix(PREFIX)
            .prefix_separator(SEPARATOR)
            .separator(SEPARATOR)
            .source(Some(variables.into_iter().collect()));
        match environment.collect() {
            Ok(overrides) => merge_variables(&mut root, overrides),
            Err(error) => {
                let fault = Fault::App(one_line(&error.to_string()));
                problems.push(file_problem(ENVIRONMENT.to_owned(), fault));
            }
        }
        ConfigError::check(problems)?;
        let files = texts.iter().map(|text| (text.label.clone(), text.folder.clone())).collect();
        Ok(Self { root, files, similar_variables })
    }

    pub(super) fn similar_variables(&self) -> &[String] {
        &self.similar_variables
    }

    pub(super) fn root(&self) -> &Value {
        &self.root
    }

    pub(super) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// The value of a full key.
    pub(super) fn find(&self, key: &str) -> Option<&Value> {
        key.split('.').try_fold(&self.root, |value, part| table_of(value)?.get(part))
    }

    /// A problem at the place where `key` was set. If it is not set, the remedy is to set it in a
    /// file.
    pub(super) fn problem(&self, key: &str, value: Option<String>, fault: Fault) -> Problem {
        let value_source = match self.find(key) {
            Some(value) => self.source_of(key, value),
            None => self.file_source(),
        };
        Problem { value_source, key: key.to_owned(), value, fault }
    }

    /// Where the value of `key` was set; for a table, where its first value was set.
    pub(super) fn source_of(&self, key: &str, value: &Value) -> ValueSource {
        if let Some(table) = table_of(value)
            && let Some((first, inner)) = sorted(table).first()
        {
            return self.source_of(&format!("{key}.{first}"), inner);
        }
        match value.origin() {
            Some(ENVIRONMENT) => ValueSource::Variable(variable(key)),
            Some(label) => ValueSource::File(label.to_owned()),
            None => self.file_source(),
        }
    }

    /// The files that could contain a missing key.
    fn file_source(&self) -> ValueSource {
        if self.files.is_empty() {
            return ValueSource::File(ENVIRONMENT.to_owned());
        }
        let labels: Vec<&str> = self.files.iter().map(|(label, _)| label.as_str()).collect();
        ValueSource::File(labels.join(", "))
    }

    /// The value of a key as written, unless it is a secret.
    pub(super) fn shown(&self, key: &str) -> Option<String> {
        let is_secret = |value: &&Value| {
            secret::HIDDEN.contains(&key)
                || matches!(&value.kind, ValueKind::String(text) if secret::must_be_hidden(text))
        };
        self.find(key).filter(|value| !is_secret(value)).map(shown)
    }

    /// The value of a key as written, or its default.
    pub(super) fn shown_or(&self, key: &str, default: impl Display) -> String {
        match self.find(key) {
            Some(_) => self.shown(key).unwrap_or_else(|| "(hidden)".to_owned()),
            None => format!("{default} (the default)"),
        }
    }

    /// Resolves a relative path. It starts from the folder of the file that contains it; a default,
    /// from the folder of the first file; a path from a variable, from the working directory.
    pub(super) fn resolve(&self, key: &str, path: &str) -> PathBuf {
        let folder = match self.find(key) {
            Some(value) => self.files.iter().find(|(label, _)| value.origin() == Some(label)),
            None => self.files.first(),
        };
        folder.map_or_else(|| PathBuf::from(path), |(_, folder)| folder.join(path))
    }
}

/// Merges the variables into `root`. Does not use the `config` crate for this: it would read
/// `LIST[7]` as an expression that creates a list of eight elements.
fn merge_variables(root: &mut Value, overrides: Map<String, Value>) {
    for (key, value) in overrides {
        let (path, last) =
            key.rsplit_once('.').map_or((None, &*key), |(path, last)| (Some(path), last));
        let leaf = Map::from([(last.to_owned(), value)]);
        let parts = path.into_iter().flat_map(|path| path.rsplit('.'));
        let within = |inner, part: &str| Map::from([(part.to_owned(), Value::new(None, inner))]);
        merge(root, &parts.fold(leaf, within));
    }
}

/// The entries of a table; `None` for other values.
pub(super) fn table_of(value: &Value) -> Option<&Map<String, Value>> {
    if let ValueKind::Table(table) = &value.kind { Some(table) } else { None }
}

/// True if the value comes from an environment variable.
pub(super) fn is_variable(value: &Value) -> bool {
    value.origin() == Some(ENVIRONMENT)
}

/// The entries of a table, sorted by key, so that messages are deterministic.
pub(super) fn sorted(table: &Map<String, Value>) -> Vec<(&String, &Value)> {
    let mut entries: Vec<_> = table.iter().collect();
    entries.sort_by_key(|(key, _)| *key);
    entries
}

/// Formats a value for a message.
fn shown(value: &Value) -> String {
    let text = match &value.kind {
        ValueKind::Table(_) => "a table".to_owned(),
        ValueKind::Array(_) => "a list".to_owned(),
        ValueKind::String(text) => format!("{text:?}"),
        ValueKind::Float(number) => format!("{number:?}"),
        ValueKind::Nil => "nothing".to_owned(),
        ValueKind::Boolean(_)
        | ValueKind::I64(_)
        | ValueKind::I128(_)
        | ValueKind::U64(_)
        | ValueKind::U128(_) => value.to_string(),
    };
    truncate(&text)
}

/// Truncates a string for a message.
pub(super) fn truncate(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The environment variable that sets a key.
pub(super) fn variable(key: &str) -> String {
    format!("{PREFIX}{SEPARATOR}{}", key.replace('.', SEPARATOR).to_uppercase())
}

/// The variables with our prefix, by name. Unreadable ones are added to `problems`.
fn own_variables(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    problems: &mut Vec<Problem>,
) -> BTreeMap<String, String> {
    let mut own = BTreeMap::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().map(str::to_uppercase) else { continue };
        let Some(key) = key_of(&name) else { continue };
        let is_deep = key.split('.').count() > KEY_PARTS_MAX;
        match value.into_string() {
            _ if is_deep => {
                let fault = Fault::TooDeep { parts_max: KEY_PARTS_MAX };
                problems.push(variable_problem(truncate(&name), truncate(&key), fault));
            }
            // Blanks may belong to a text of the application, but to none of ours.
            Ok(value) if is_within(&key, APP) => drop(own.insert(name, (key, value))),
            Ok(value) => drop(own.insert(name, (key, value.trim().to_owned()))),
            Err(_) => problems.push(variable_problem(name, key, Fault::NotUtf8)),
        }
    }
    // A variable for a table and one for a key in it would overwrite each other in random order.
    for (name, (key, _)) in &own {
        let inner = own.values().find(|(other, _)| is_within(other, key)).map(|(other, _)| other);
        if TABLES.contains(&key.as_str()) || inner.is_some() {
            let example =
                inner.map_or_else(|| format!("{name}{SEPARATOR}KEY"), |key| variable(key));
            problems.push(variable_problem(name.clone(), key.clone(), Fault::Table { example }));
        }
    }
    own.into_iter().map(|(name, (_, value))| (name, value)).collect()
}

fn similar_names(variables: &[(OsString, OsString)]) -> Vec<String> {
    let mut names: Vec<String> = variables
        .iter()
        .filter_map(|(name, _)| name.to_str().map(str::to_uppercase))
        .filter(|name| name.starts_with(PREFIX) && key_of(name).is_none())
        .collect();
    names.sort();
    names
}

fn key_of(name: &str) -> Option<String> {
    let rest = name.strip_prefix(PREFIX)?.strip_prefix(SEPARATOR)?;
    Some(rest.replace(SEPARATOR, ".").to_lowercase())
}

fn is_within(key: &str, table: &str) -> bool {
    key.strip_prefix(table).is_some_and(|rest| rest.starts_with('.'))
}

pub(super) fn variable_problem(name: String, key: String, fault: Fault) -> Problem {
    Problem { value_source: ValueSource::Variable(name), key, value: None, fault }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_of_many_parts_are_deep() {
        let dots = "a.".repeat(KEY_PARTS_MAX);
        for deep in [format!("{dots}a = 1"), format!("[{dots}a]"), format!("x = {{ {dots}a = 1 }}")]
        {
            assert!(has_deep_key(&deep), "{deep}");
        }
        for flat in [
            format!("a = \"{dots}a\""),
            format!("a = \"\\\"{dots}a\""),
            format!("a = '{dots}a'"),
            format!("# {dots}a"),
            format!("{}a = 1", "a.".repeat(KEY_PARTS_MAX - 1)),
            "x = { a.b = 1.5, c.d = 1.5 }".repeat(20),
        ] {
            assert!(!has_deep_key(&flat), "{flat}");
        }
    }

    #[test]
    fn long_strings_are_truncated_at_a_character_boundary() {
        assert_eq!(truncate("ä"), "ä");
        assert_eq!(truncate(&"ä".repeat(100)).chars().count(), SHOWN_CHARS_MAX + 1);
    }
}
