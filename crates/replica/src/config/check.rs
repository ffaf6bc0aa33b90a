//! Reads keys with their types, defaults and bounds, and collects all problems.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::config::Value;
use humantime_serde::re::humantime::format_duration;
use serde::de::DeserializeOwned;

use super::error::{ConfigError, Fault, Problem};
use super::source::{Layers, sorted, table_of};
use super::units::{ByteSize, Period, Texts};
use super::{keys, secret, strict};

/// Reads and checks values. A value of the wrong type counts as absent, so that one run finds all
/// problems.
///
/// A key is known because it was read. So read every key of a section, even after a problem.
pub(super) struct Checker<'a> {
    layers: &'a Layers,
    known: BTreeSet<&'static str>,
    wrong_types: Vec<Problem>,
    problems: Vec<Problem>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(layers: &'a Layers) -> Self {
        Self { layers, known: [keys::APP].into(), wrong_types: Vec::new(), problems: Vec::new() }
    }

    /// The keys that were read.
    pub(super) fn known_keys(&self) -> &BTreeSet<&'static str> {
        &self.known
    }

    /// Call this after all keys were read. Unknown keys and wrong types hide the other problems,
    /// which may be their consequences.
    pub(super) fn finish(self) -> Result<(), ConfigError> {
        let mut unreadable = keys::unknown(self.layers, &self.known);
        unreadable.extend(self.wrong_types);
        ConfigError::check(unreadable)?;
        ConfigError::check(self.problems)
    }

    pub(super) fn into_problems(self) -> Vec<Problem> {
        self.problems
    }

    pub(super) fn get<T: DeserializeOwned>(&mut self, key: &'static str) -> Option<T> {
        self.known.insert(key);
        self.convert(key, self.layers.find(key)?)
    }

    pub(super) fn is_set(&self, key: &str) -> bool {
        self.layers.find(key).is_some()
    }

    /// True unless all values come from the environment.
    pub(super) fn has_files(&self) -> bool {
        self.layers.has_files()
    }

    /// A list of strings, or one string with commas.
    pub(super) fn texts(&mut self, key: &'static str) -> Option<Vec<String>> {
        self.get(key).map(|Texts(texts)| texts)
    }

    /// A table with keys of any name, and strings as values.
    pub(super) fn table(&mut self, key: &'static str) -> BTreeMap<String, String> {
        let Some(table) = self.layers.find(key).and_then(table_of) else {
            return self.get(key).unwrap_or_default();
        };
        self.known.insert(key);
        let entry = |(name, value): (&String, _)| {
            Some((name.clone(), self.convert(&keys::join(key, name), value)?))
        };
        sorted(table).into_iter().filter_map(entry).collect()
    }

    fn convert<T: DeserializeOwned>(&mut self, key: &str, value: &Value) -> Option<T> {
        strict::read(self.layers, key, value).map_err(|wrong| self.wrong_types.push(*wrong)).ok()
    }

    /// A string with a syntax of its own.
    pub(super) fn parse<T, E: Into<Fault>>(
        &mut self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text: String = self.get(key)?;
        if secret::contains_secret(&text) {
            // The error of the parser may quote the text.
            self.refuse(
                key,
                Fault::Refused("the value is a secret, which belongs in cluster.secret"),
            );
            return None;
        }
        if secret::contains_password(&text) {
            let expected = "without a password; the URL of a Redis belongs in resp.move_from";
            self.refuse(key, Fault::must_be(expected));
            return None;
        }
        self.accept(key, parse(&text))
    }

    pub(super) fn count(
        &mut self,
        key: &'static str,
        bounds: RangeInclusive<usize>,
    ) -> Option<usize> {
        let count = self.get(key)?;
        Some(self.within(key, count, &bounds, |count| count))
    }

    pub(super) fn duration(
        &mut self,
        key: &'static str,
        default: Duration,
        bounds: RangeInclusive<Duration>,
    ) -> Duration {
        let Some(Period(duration)) = self.get(key) else { return default };
        self.within(key, duration, &bounds, format_duration)
    }

    pub(super) fn bytes(&mut self, key: &'static str, bounds: RangeInclusive<u64>) -> Option<u64> {
        let ByteSize(bytes) = self.get(key)?;
        Some(self.within(key, bytes, &bounds, ByteSize))
    }

    /// Like `bytes`, for a size in memory.
    pub(super) fn size(&mut self, key: &'static str, bounds: RangeInclusive<u64>) -> Option<usize> {
        self.bytes(key, bounds)?.try_into().ok()
    }

    pub(super) fn optional_path(&mut self, key: &'static str) -> Option<PathBuf> {
        let path: String = self.get(key)?;
        if path.is_empty() {
            self.refuse(key, Fault::must_be("a path"));
        }
        Some(self.layers.resolve(key, &path))
    }

    pub(super) fn path(&mut self, key: &'static str, default: &str) -> PathBuf {
        self.optional_path(key).unwrap_or_else(|| self.layers.resolve(key, default))
    }

    /// Makes a path that is a part of the value of `key` relative to the place of that key.
    pub(super) fn resolve(&self, key: &str, path: &Path) -> PathBuf {
        self.layers.resolve(key, &path.to_string_lossy())
    }

    fn within<T: PartialOrd + Copy, S: Display>(
        &mut self,
        key: &str,
        value: T,
        bounds: &RangeInclusive<T>,
        show: fn(T) -> S,
    ) -> T {
        if !bounds.contains(&value) {
            self.refuse(key, Fault::out_of_bounds(show(*bounds.start()), show(*bounds.end())));
        }
        value
    }

    /// Returns the parsed value, or reports the error.
    pub(super) fn accept<T, E: Into<Fault>>(
        &mut self,
        key: &str,
        parsed: Result<T, E>,
    ) -> Option<T> {
        parsed.map_err(|error| self.refuse(key, error.into())).ok()
    }

    /// Reports a key that is not set. `example` is a line that would set it.
    pub(super) fn require(&mut self, key: &str, example: &'static str) {
        if !self.is_set(key) {
            self.refuse(key, Fault::Missing { example });
        }
    }

    /// Reports a problem with the value of a key.
    pub(super) fn refuse(&mut self, key: &str, fault: Fault) {
        self.refuse_value(key, self.layers.shown(key), fault);
    }

    /// Like `refuse`, for a value that may be the default.
    pub(super) fn refuse_with_default(&mut self, key: &str, default: impl Display, fault: Fault) {
        self.refuse_value(key, Some(self.layers.shown_or(key, default)), fault);
    }

    /// Like `refuse`, with another text for the value.
    pub(super) fn refuse_value(&mut self, key: &str, value: Option<String>, fault: Fault) {
        self.problems.push(self.layers.problem(key, value, fault));
    }

    /// Reports that two values contradict each other, at a key that was set. `relation` describes
    /// the first relative to the second, `inverse` the second relative to the first.
    pub(super) fn contradict(
        &mut self,
        (key, value, relation): (&str, &dyn Display, &'static str),
        (other, other_value, inverse): (&str, &dyn Display, &'static str),
        remedy: &'static str,
    ) {
        let swap = self.layers.find(key).is_none() && self.layers.find(other).is_some();
        if swap {
            return self.contradict((other, other_value, inverse), (key, value, relation), remedy);
        }
        let other = format!("{other} = {}", self.layers.shown_or(other, other_value));
        self.refuse_with_default(key, value, Fault::Contradiction { relation, other, remedy });
    }
}
