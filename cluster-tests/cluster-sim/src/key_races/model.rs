//! One key as Redis has it. All values, fields, members and scores are positive integers.

use std::collections::{BTreeMap, BTreeSet};

use super::families::Step;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Model {
    /// As `TYPE` names it; `None` if the key does not exist.
    kind: Option<&'static str>,
    /// Fields with values, or members with scores. A string is the value of the item 0.
    items: BTreeMap<i64, i64>,
    expiry: Option<i64>,
}

impl Model {
    /// Returns the reply as the test client shows it.
    pub(super) fn run(&mut self, step: &Step) -> String {
        match step {
            Step::Single(command) => self.run_command(command),
            Step::Transaction(commands) | Step::Script(commands) => {
                list(commands.iter().map(|command| self.run_command(command)))
            }
        }
    }

    fn run_command(&mut self, command: &str) -> String {
        let words = Vec::from_iter(command.split(' '));
        let numbers: Vec<i64> = words.iter().filter_map(|word| word.parse().ok()).collect();
        let kind = match words[0] {
            "DEL" | "EXISTS" | "TYPE" | "PERSIST" | "PEXPIREAT" | "PEXPIRETIME" | "PASS" => {
                return self.run_for_any_kind(&words, &numbers);
            }
            "SADD" | "SREM" | "SMEMBERS" => "set",
            name if name.starts_with('H') => "hash",
            name if name.starts_with('Z') => "zset",
            _ => "string",
        };
        if self.kind.is_some_and(|held| held != kind) {
            return "-WRONGTYPE Operation against a key holding the wrong kind of value".to_owned();
        }
        let reply = match kind {
            "string" => self.run_for_string(&words, &numbers),
            _ => self.run_for_items(&words, &numbers),
        };
        self.kind = Some(kind);
        if self.items.is_empty() {
            *self = Self::default();
        }
        reply
    }

    fn run_for_any_kind(&mut self, words: &[&str], numbers: &[i64]) -> String {
        let exists = self.kind.is_some();
        let number = match words[0] {
            "TYPE" => return self.kind.unwrap_or("none").to_owned(),
            "EXISTS" => exists.into(),
            "DEL" => std::mem::take(self).kind.is_some().into(),
            "PERSIST" => self.expiry.take().is_some().into(),
            "PEXPIRETIME" => self.expiry.unwrap_or(if exists { -1 } else { -2 }),
            "PEXPIREAT" => {
                let is_refused = !exists
                    || (words.contains(&"NX") && self.expiry.is_some())
                    || (words.contains(&"XX") && self.expiry.is_none())
                    || (words.contains(&"GT") && self.expiry.is_none_or(|it| numbers[0] <= it));
                if !is_refused {
                    self.expiry = Some(numbers[0]);
                }
                i64::from(!is_refused)
            }
            // This time passes.
            _ => {
                if self.expiry == Some(numbers[0]) {
                    *self = Self::default();
                }
                0
            }
        };
        number.to_string()
    }

    fn run_for_string(&mut self, words: &[&str], numbers: &[i64]) -> String {
        let before = self.items.get(&0).copied();
        let shown = before.map_or_else(|| "nil".to_owned(), |value| value.to_string());
        let (value, reply) = match words[0] {
            "GET" => (before, shown),
            "GETDEL" => (None, shown),
            "GETSET" => {
                self.expiry = None;
                (Some(numbers[0]), shown)
            }
            "SET" if words.contains(&if before.is_some() { "NX" } else { "XX" }) => {
                (before, "nil".to_owned())
            }
            "SET" => {
                if !words.contains(&"KEEPTTL") {
                    self.expiry = numbers.get(1).copied();
                }
                (Some(numbers[0]), "OK".to_owned())
            }
            "APPEND" => {
                let value = 10 * before.unwrap_or(0) + numbers[0];
                (Some(value), value.to_string().len().to_string())
            }
            "INCRBY" => {
                let sum = before.unwrap_or(0) + numbers[0];
                (Some(sum), sum.to_string())
            }
            "REWRITE" => {
                self.expiry = None;
                let sum = before.unwrap_or(0) + 1;
                (Some(sum), sum.to_string())
            }
            "RENEW" | "RELEASE" if before != Some(numbers[0]) => (before, "0".to_owned()),
            "RENEW" => {
                self.expiry = Some(numbers[1]);
                (before, "1".to_owned())
            }
            "RELEASE" => (None, "1".to_owned()),
            other => unreachable!("the model lacks {other}"),
        };
        self.items = value.map(|value| (0, value)).into_iter().collect();
        reply
    }

    fn run_for_items(&mut self, words: &[&str], numbers: &[i64]) -> String {
        let items = &mut self.items;
        let before = items.len();
        match words[0] {
            "HGETALL" => return list(items.iter().flat_map(|(field, value)| [field, value])),
            "SMEMBERS" => return list(BTreeSet::from_iter(items.keys().map(i64::to_string))),
            "ZRANGE" => {
                let mut ranked = Vec::from_iter(items.iter());
                ranked.sort_by_key(|(member, score)| (**score, member.to_string()));
                return list(ranked.into_iter().flat_map(|(member, score)| [member, score]));
            }
            "ZCARD" => return before.to_string(),
            "ZADD" => return self.add_scores(words, numbers).to_string(),
            "HINCRBY" => {
                let value = items.entry(numbers[0]).or_default();
                *value += numbers[1];
                return value.to_string();
            }
            "HSET" | "HMSET" => items.extend(numbers.chunks(2).map(|pair| (pair[0], pair[1]))),
            "SADD" => items.extend(numbers.iter().map(|member| (*member, 0))),
            "HDEL" | "SREM" | "ZREM" => items.retain(|item, _| !numbers.contains(item)),
            "ZREMRANGEBYSCORE" => items.retain(|_, it| !(numbers[0]..=numbers[1]).contains(it)),
            other => unreachable!("the model lacks {other}"),
        }
        if words[0] == "HMSET" { "OK".to_owned() } else { items.len().abs_diff(before).to_string() }
    }

    fn add_scores(&mut self, words: &[&str], numbers: &[i64]) -> usize {
        let mut count = 0;
        for &[score, member] in numbers.as_chunks().0 {
            let before = self.items.get(&member).copied();
            let is_refused = match before {
                Some(held) => words.contains(&"NX") || (words.contains(&"GT") && score < held),
                None => words.contains(&"XX"),
            };
            if !is_refused && before != Some(score) {
                self.items.insert(member, score);
                count += usize::from(before.is_none() || words.contains(&"CH"));
            }
        }
        count
    }
}

fn list(parts: impl IntoIterator<Item = impl ToString>) -> String {
    format!("[{}]", Vec::from_iter(parts.into_iter().map(|part| part.to_string())).join(" "))
}
